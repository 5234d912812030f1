//! Messages of refused queries: their beginnings as in Tempo, the place of the fault, and advice.

use super::*;

/// These texts were recorded from Tempo, which returns only the first line. For an empty attribute
/// name Tempo says line 0; here it is line 1.
#[test]
fn syntax_errors_begin_as_in_tempo() {
    check("{ foo }", "!parse error at line 1, col 3: unknown identifier: foo\n");
    check("{ span.a = }", "!parse error at line 1, col 12: syntax error: unexpected }\n");
    check("{ .a = \"x\" ", "!parse error at line 1, col 12: syntax error: unexpected $end\n");
    check("{ .a } | count()", "!parse error at line 1, col 17: syntax error: unexpected $end\n");
    check(
        "{ .a } | foo() > 1",
        "!parse error at line 1, col 10: syntax error: unexpected IDENTIFIER\n",
    );
    check(
        "{ .a } > ",
        "!parse error at line 1, col 10: syntax error: unexpected $end, expecting { or (\n",
    );
    check(
        "{ .a } | rate() | rate()",
        "!parse error at line 1, col 19: syntax error: unexpected rate, expecting topk or bottomk\n",
    );
    check(
        "{ .a } | quantile_over_time(duration)",
        "!parse error at line 1, col 37: syntax error: unexpected ), expecting ,\n",
    );
    check("{ .a } | topk(3)", "!parse error at line 1, col 10: syntax error: unexpected topk\n");
    check("{ kind = banana }", "!parse error at line 1, col 10: unknown identifier: banana\n");
    check("{ .a = 'x' }", "!parse error at line 1, col 8: unknown identifier: 'x'\n");
    check(
        "{ span. = 1 }",
        "!parse error at line 1, col 8: syntax error: unexpected END_ATTRIBUTE, expecting IDENTIFIER\n",
    );
    check(
        "{. a}",
        "!parse error at line 1, col 3: syntax error: unexpected END_ATTRIBUTE, expecting IDENTIFIER\n",
    );
    check("", "!parse error at line 1, col 1: syntax error: unexpected $end\n");
}

#[test]
fn codes_and_words_without_quotes_get_advice() {
    for (query, advice) in [
        ("{ status = 500 }", "span.http.status_code"),
        ("{ 2 = status }", "(status is error, ok or unset)"),
        ("{ kind = 2 }", "(kind is server, client"),
        ("{ resource.service.name = ts-order-service }", "the string \"ts-order-service\"?"),
    ] {
        let error = parse(query).unwrap_err().to_string();
        assert!(error.contains(advice), "{query}: {error}");
    }
}

#[test]
fn validation_errors_have_the_text_of_tempo() {
    check(
        "{ status = \"error\" }",
        "!binary operations must operate on the same type: status = `error` (write error without quotes)",
    );
    check(
        "{ duration > \"5s\" }",
        "!binary operations must operate on the same type: duration > `5s` (write 5s without quotes)",
    );
    check(
        "{ name = \"a\" || \"b\" }",
        "!binary operations must operate on the same type: (name = `a`) || `b` (each side of || and && needs a comparison of its own)",
    );
    check("{ 1 + true = 2 }", "!binary operations must operate on the same type: 1 + true");
    check(
        "{ .a } | avg(name) > 1",
        "!aggregate field expressions must resolve to a number type: avg(name)",
    );
    check(
        "{ .a } | sum(status) > 1",
        "!aggregate field expressions must resolve to a number type: sum(status)",
    );
    check("{ name =~ \"(\" }", "!invalid regex: `(`");
    check("{ .a } | by(1)", "!grouping field expressions must reference the span: by(1)");
    check("{ !duration }", "!illegal operation for the given type: !duration");
    check(
        "{ span:parentID = nil && duration > 1m }",
        "!span:parentID=nil is not valid because intrinsics cannot be nil",
    );
}

#[track_caller]
fn check_error_text(query: &str, expected: &[&str]) {
    assert_eq!(parse(query).unwrap_err().to_string().lines().collect::<Vec<_>>(), expected);
}

#[test]
fn errors_show_the_place_and_advice() {
    check_error_text(
        "{ knd = client }",
        &[
            "parse error at line 1, col 3: unknown identifier: knd",
            "  { knd = client }",
            "    ^^^ did you mean kind?",
        ],
    );
    check_error_text(
        "{ true }\n  && { resouce.app = 1 }\n&& { }",
        &[
            "parse error at line 2, col 8: unknown identifier: resouce",
            "    && { resouce.app = 1 }",
            "         ^^^^^^^ did you mean resource.app?",
        ],
    );
    check_error_text(
        "{ trace:rootServiceName = \"a\" }",
        &[
            "parse error at line 1, col 9: syntax error: unexpected rootServiceName",
            "  { trace:rootServiceName = \"a\" }",
            "          ^^^^^^^^^^^^^^^ did you mean trace:rootService?",
        ],
    );
    let long = format!("{{ .{} = ä ; .b }}", "x".repeat(300));
    let text = parse(&long).unwrap_err().to_string();
    assert!(
        text.starts_with("parse error at line 1, col 307: unknown identifier: ä\n  …xxx"),
        "{text}"
    );
    assert!(text.lines().nth(2).unwrap().starts_with(&format!("{}^", " ".repeat(63))), "{text}");
}

#[track_caller]
fn check_advice(query: &str, advice: &str) {
    let text = parse(query).unwrap_err().to_string();
    assert!(text.ends_with(advice), "{text}");
}

#[test]
fn errors_suggest_the_intended_word() {
    check_advice("{ Status = error }", "did you mean status?");
    check_advice("{ TRUE }", "did you mean true?");
    check_advice("{ kind = sever }", "did you mean server?");
    check_advice("{ trace.rootNam = \"a\" }", "did you mean trace:rootName?");
    check_advice("{ childCount > 1 }", "did you mean span:childCount?");
    check_advice(
        "{ app.user = 1 }",
        "an attribute begins with its scope: did you mean .app.user, span.app.user or resource.app.user?",
    );
    check_advice("{ service = \"shop\" }", "did you mean resource.service.name?");
    check_advice("{ } | rate() by (service)", "did you mean resource.service.name?");
    check_advice("{ latency > 1s }", "did you mean duration?");
    check_advice("{ service.name = \"shop\" }", "did you mean resource.service.name?");
    check_advice("{ http.status_code = 500 }", "did you mean span.http.status_code?");
    check_advice("{ duration > 1 s }", "a duration has no space before its unit, as in 5ms");
    check_advice("{ .a = 1 s }", "a duration has no space before its unit, as in 5ms");
    check_advice("{ .a s }", "expected an operator or }");
    for query in ["{ duration > 1sec }", "{ duration > 1min }", "{ duration > 2 minutes }"] {
        check_advice(query, "the units of durations are ns, us, ms, s, m and h, as in 5ms");
    }
    check_advice("{ duration > 1,5s }", "fractions are written with a point, as in 1.5s");
    check_advice("{ .a = 1, .b = 2 }", "conditions are joined with &&");
    check_advice("{ duration => 1s }", "the operator is >=");
    check_advice("{ name like \"%cart%\" }", "as in name =~ \".*cart.*\"");
    check_advice("{ traceID = \"a\" }", "did you mean trace:id?");
    check_advice("{ trace_id = \"a\" }", "did you mean trace:id?");
    for query in ["SELECT * FROM spans", "select name from spans"] {
        check_advice(query, "this is SQL: `skein sql` and /api/sql take it");
    }
    check_advice("{ } | p95(duration)", "did you mean quantile_over_time(duration, .95)?");
    check_advice("{ } | avg(duration)", "the value itself is avg_over_time(duration)");
    check_advice("{ } | count()", "the value itself is count_over_time()");
    check_advice("{ } | count() + 1", "expected a comparison such as > 1");
    check_advice("shop", "put the condition in braces, as in { name = \"a\" }");
    check_advice("{ .a = 1 and .b = 2 }", "the operator is &&");
    check_advice("{ .a == 1 }", "equality is written with one =");
    check_advice("{ } | cuont() > 1", "did you mean count?");
    check_advice(
        "!{ .a }",
        "whole spansets cannot be negated: put ! inside the braces, or use !> or !>>",
    );
}

#[test]
fn identifiers_of_tags() {
    let check = |name: &str, expected: &str| {
        assert_eq!(parse_identifier(name).unwrap().to_string(), expected)
    };
    check("resource.service.name", "resource.service.name");
    check("span.\"attr name\"", "span.\"attr name\"");
    check(".foo", ".foo");
    check("name", "name");
    check("span:name", "name");
    check("span.\"a\\\"{}\"", "span.\"a\\\"{}\"");
    let fails = |name: &str, error: &str| {
        let text = parse_identifier(name).unwrap_err().to_string();
        assert!(text.starts_with(error), "{text}");
    };
    fails(
        "app.user.id",
        "failed to parse identifier app.user.id: parse error at line 1, col 2: unknown identifier: app\n",
    );
    fails(
        "name = 1",
        "failed to parse identifier name = 1: parse error at line 1, col 7: syntax error: unexpected =",
    );
    fails(
        "",
        "failed to parse identifier : parse error at line 1, col 2: syntax error: unexpected }",
    );
    fails(".a } | {", "failed to parse identifier");
}
