//! Tests of the whole front end: text in, printed tree or error out.
#![allow(clippy::unwrap_used)]

use proptest::prelude::*;
use skein_base::error::ErrorKind;

use super::{ast::INTRINSICS, fold::fold_query, lexer::parse_duration, parser::STEPS, *};

mod bounds;
mod errors;
mod printing;
mod validation;
mod words;

/// Parses `query` and compares the printed tree, which must parse to the same tree again. If
/// `expected` begins with `!`, it is the start of the expected error.
#[track_caller]
fn check(query: &str, expected: &str) {
    match (parse(query), expected.strip_prefix('!')) {
        (Ok(parsed), None) => {
            assert_eq!(parsed.to_string(), expected, "printed form of {query}");
            assert_eq!(parse(expected).unwrap(), parsed, "parsed again: {expected}");
        }
        (Ok(parsed), Some(error)) => panic!("{query} gave {parsed}, expected the error {error}"),
        (Err(error), None) => panic!("{query} failed: {error}"),
        (Err(error), Some(expected)) => {
            assert_eq!(error.kind(), ErrorKind::Invalid);
            assert!(
                error.to_string().starts_with(expected),
                "error of {query}:\n{error}\nexpected\n{expected}"
            );
        }
    }
}

#[track_caller]
fn check_same(query: &str) {
    check(query, query);
}

#[track_caller]
fn check_filter(expr: &str, expected: &str) {
    check(
        &format!("{{ {expr} }}"),
        &if expected.starts_with('!') { expected.to_owned() } else { format!("{{ {expected} }}") },
    );
}

/// Checks that `query` has a syntax error.
#[track_caller]
fn check_syntax_error(query: &str) {
    check(query, "!parse error at line ");
}

/// Checks that `query` is refused by validation and not by the parser.
#[track_caller]
fn check_refused(query: &str, error: &str) {
    check(query, &format!("!{error}"));
    assert!(!parse(query).unwrap_err().to_string().contains("parse error"), "{query}");
}

#[track_caller]
fn only_expr(query: &str) -> FieldExpr {
    match parse(query).unwrap().body {
        QueryBody::Search(Pipeline { mut stages }) if stages.len() == 1 => match stages.remove(0) {
            Stage::Spansets(SpansetExpr::Filter(expr)) => expr,
            other => panic!("{query}: {other}"),
        },
        _ => panic!("{query}"),
    }
}

// ---- field expressions

#[test]
fn precedence() {
    check_filter(".a || .b && .c", "(.a || .b) && .c");
    check_filter(".a && .b || .c", "(.a && .b) || .c");
    check_filter(".a && .b = 1", ".a && (.b = 1)");
    check_filter(".a = 1 = true", "(.a = 1) = true");
    check_filter(".a = .b + 1", ".a = (.b + 1)");
    check_filter("-.a * 2 < 0", "(-(.a * 2)) < 0");
    check_filter("-.a + 2 > 0", "((-.a) + 2) > 0");
    check_filter("!.a = .b", "(!.a) = .b");
    assert_eq!(only_expr("{ !.a * .b }").to_string(), "!(.a * .b)");
    check_filter("!.a + .b = 1", "!illegal operation for the given types: (!.a) + .b");
    check_filter(".a - .b - .c > 0", "((.a - .b) - .c) > 0");
    check_filter(".a / .b * .c % .d > 0", "(((.a / .b) * .c) % .d) > 0");
    check_filter(".a + .b * .c > 0", "(.a + (.b * .c)) > 0");
    check_filter(".a * .b ^ .c > 0", "(.a * (.b ^ .c)) > 0");
    check_filter(".a ^ .b ^ .c > 0", "(.a ^ (.b ^ .c)) > 0");
    check_filter("-.a ^ 2 < 0", "(-(.a ^ 2)) < 0");
    check_filter(".a ^ -.b * .c > 0", "(.a ^ (-(.b * .c))) > 0");
    check_filter("2 * -.a + 1 > 0", "((2 * (-.a)) + 1) > 0");
    check_filter("- - .a > 0", "(-(-.a)) > 0");
    assert_eq!(only_expr("{ !!.a }").to_string(), "!(!.a)");
    check_filter("(.a || .b) && (.c || .d)", "(.a || .b) && (.c || .d)");
    check_filter(".a =~ \"x\" && .b !~ `y`", "(.a =~ `x`) && (.b !~ `y`)");
    check_filter(".a =~ \"x\" = false", "(.a =~ `x`) = false");
    check_filter(".a && .b + 1 = 2", ".a && ((.b + 1) = 2)");
}

#[test]
fn all_comparisons_and_arithmetic() {
    for op in ["=", "!=", "<", "<=", ">", ">="] {
        check_same(&format!("{{ .a {op} 1 }}"));
        check_same(&format!("{{ 1 {op} .a }}"));
    }
    for op in ["+", "-", "*", "/", "%", "^"] {
        check_same(&format!("{{ (.a {op} 1) = .b }}"));
        check_same(
            &format!("{{ ((-1) {op} .a) = .b }}")
                .replace("(-1) +", "-1 +")
                .replace("(-1) -", "-1 -"),
        );
    }
}

#[test]
fn constants_fold() {
    check_filter("2 + 2 = 4", "true");
    check_filter("1 = 2", "false");
    check_filter("1 = 1.0", "true");
    check_filter(".a = 1 + 2 * 3 - 4", ".a = 3");
    check_filter(".a = 7 / 2", ".a = 3");
    check_filter(".a = -7 % 3", ".a = -1");
    check_filter(".a = 2 ^ 10", ".a = 1024");
    check_filter(".a = 2 ^ -1", ".a = 0");
    check_filter(".a = 1 / 0", ".a = (1 / 0)");
    check_filter(".a = 1.0 / 0", ".a = (1.0 / 0)");
    check_filter(".a = maxInt + 1", ".a = minInt");
    check_filter("1s + 500ms = 1500ms", "true");
    check_filter("duration > 1s + 500ms", "duration > 1.5e+09");
    check_filter("!true", "false");
    check_filter("true && false || true", "true");
    check_filter("\"abc\" =~ \"a.c\"", "true");
    check_filter("\"abc\" !~ \"b\"", "true");
    check_filter("\"a\" < \"b\"", "true");
    check_filter("error = ok", "false");
    check_filter(".a && 1 = 1", ".a && true");
    check("{}", "{ true }");
    check("{ }", "{ true }");
    check("{ false }", "{ false }");
}

#[test]
fn ids_are_written_as_answers_write_them() {
    check_filter("trace:id = \"00ab\"", "trace:id = `ab`");
    check_filter("\"00ab\" != trace:id", "`ab` != trace:id");
    check_filter("trace:id = \"0000\"", "trace:id = ``");
    check_filter("trace:id < \"00AB\"", "trace:id < `ab`");
    check_filter("link:traceID = \"00AB\"", "link:traceID = `ab`");
    check_filter("trace:id =~ \"00.*\"", "trace:id =~ `00.*`");
    check_filter("span:id = \"00Ab\"", "span:id = `00000000000000ab`");
    check_filter("span:id >= \"8A\"", "span:id >= `8a`");
    check_filter("span:parentID != \"no id\"", "span:parentID != `no id`");
}

#[test]
fn fields_know_their_key() {
    assert_eq!(parse_identifier("span.http.url").unwrap().attribute_key(), "http.url");
    assert_eq!(parse_identifier("trace:rootService").unwrap().attribute_key(), "rootServiceName");
    let query = parse("{ .a = 1 } >> { name = rootName } | by(span.b) | select(kind, resource.c) | avg(duration) > 1s").unwrap();
    let mut fields = Vec::new();
    query.visit_fields(&mut |field| fields.push(field.to_string()));
    assert_eq!(fields, [".a", "name", "rootName", "span.b", "kind", "resource.c", "duration"]);
    let query = parse("({ .a } | max_over_time(span.b) by (name)) / ({ } | compare({ .c }))");
    assert!(query.is_err());
    let query = parse("({ .a } | max_over_time(span.b) by (name)) / ({ .c } | rate())").unwrap();
    let mut fields = Vec::new();
    query.visit_fields(&mut |field| fields.push(field.to_string()));
    assert_eq!(fields, [".a", "span.b", "name", ".c"]);
}

// ---- spansets and pipelines

#[test]
fn spanset_operators() {
    for op in [
        ">>", ">", "<<", "<", "~", "!>>", "!>", "!<<", "!<", "!~", "&>>", "&>", "&<<", "&<", "&~",
        "&&", "||",
    ] {
        check_same(&format!("{{ .a }} {op} {{ .b }}"));
        check(&format!("{{.a}}{op}{{.b}}"), &format!("{{ .a }} {op} {{ .b }}"));
    }
    check("{ .a } || { .b } && { .c }", "({ .a } || { .b }) && { .c }");
    check("{ .a } && { .b } >> { .c }", "{ .a } && ({ .b } >> { .c })");
    check("{ .a } > { .b } >> { .c }", "({ .a } > { .b }) >> { .c }");
    check("{ .a } > ({ .b } >> { .c })", "{ .a } > ({ .b } >> { .c })");
    check("(({ .a }))", "{ .a }");
    check("({ .a } && { .b }) | count() > 1", "{ .a } && { .b } | count() > 1");
    check("{ .a } && { .b } | count() > 1", "{ .a } && { .b } | count() > 1");
    for wrong in [
        "!{ .a }",
        "{ .a } = { .b }",
        "{ .a } + { .b }",
        "{ .a } && 1",
        "{ .a } && count() > 1",
        "{ .a } >>",
        ">> { .a }",
        "({ .a }",
        "()",
        "{ .a } )",
    ] {
        check_syntax_error(wrong);
    }
}

#[test]
fn parenthesised_pipelines() {
    check_same("({ .a } | count() > 2) >> ({ .b })");
    check_same("({ .a }) && ({ .b } | count() > 1)");
    check("(({ .a })) && ({ .b } | count() > 1)", "({ .a }) && ({ .b } | count() > 1)");
    check_same("({ .a } && { .b }) || ({ .c } | by(.d))");
    check(
        "({ .a }) && ({ .b }) && ({ .c } | count() > 1)",
        "({ .a } && { .b }) && ({ .c } | count() > 1)",
    );
    check_same("(({ .a } | count() > 2) && ({ .b })) || ({ .c } | select(.d))");
    check_same("(count() > 1) && (by(.a))");
    check_same("({ .a } | count() > 2)");
    for wrong in [
        "({ .a } | count() > 1) && { .b }",
        "{ .a } && ({ .b } | count() > 1)",
        "({ .a } | count() > 2) >> { .b }",
        "{ .a } && { .b } && ({ .c } | by(.d))",
        "(({ .a } | count() > 2) && ({ .b })) | count() > 1",
        "({ .a } | count() > 1) | rate()",
        "({ .a } | count() > 1) && ({ .b }) | rate()",
        "{ .a } | ({ .b } | count() > 1)",
        "{ .a } | ({ .b } | count() > 1) && ({ .c })",
        "({ .a } | rate()) && ({ .b })",
    ] {
        check_syntax_error(wrong);
    }
}

#[test]
fn pipeline_stages() {
    check_same(
        "{ .a } | { .b } | by(.c) | coalesce() | select(.d, span.e, name) | count() > 1 | avg(duration) >= 1s",
    );
    check_same("by(.a)");
    check_same("select(.a)");
    check_same("count() > 10");
    check_same("by(duration > 1s) | count() > 1");
    check("({ .a }) | { .b } && { .c }", "{ .a } | { .b } && { .c }");
    for aggregate in ["count()", "min(.a)", "max(duration)", "avg(.a + .b)", "sum(span.c)"] {
        for op in ["=", "!=", "<", "<=", ">", ">="] {
            check_same(&format!("{{ .a }} | {aggregate} {op} 3"));
        }
    }
    check("{ } | (count()) > 1", "{ true } | count() > 1");
    check("{ } | count() > (1)", "{ true } | count() > 1");
    check("{ } | count() > 1 + 2 * 3", "{ true } | count() > 7");
    check("{ } | count() > -(1 + 2) - 1", "{ true } | count() > -4");
    check(
        "{ } | count() > -9223372036854775807 - 1",
        "{ true } | count() > (-9223372036854775807 - 1)",
    );
    check("{ } | avg(duration) > -1.5s", "{ true } | avg(duration) > -1.5s");
    check("{ } | avg(.a) > 1.0 / 0", "{ true } | avg(.a) > (1.0 / 0)");
    check(
        "{ } | avg(duration) > 1s + 1s",
        "!parse error at line 1, col 26: duration cannot be used in scalar arithmetic",
    );
    check("{ } | avg(duration) > 1s + 500ms", "!parse error");
    for wrong in [
        "coalesce()",
        "rate()",
        "{ } | coalesce(.a)",
        "{ } | by(.a, .b)",
        "{ } | by()",
        "{ } | by(count())",
        "{ } | count(.x) > 1",
        "{ } | avg() > 1",
        "{ } | select()",
        "{ } | select(.a + 1)",
        "{ } | select(1)",
        "{ } | count() =~ 1",
        "{ } | count() > 1 && count() > 2",
        "{ } | count() > 5 % 2",
        "{ } | count() > 2 ^ 2",
        "{ } | count() > minInt",
        "{ } | count() > \"a\"",
        "{ } | count() > ok",
        "{ } | count() > 1 / 0",
        "{ } | 1 > 2",
        "{ } |",
        "{ } | count()",
        "{ } | 1",
        "| { }",
        "{ } || | { }",
        "{ } | .a",
        "1 + 1",
        "{ } | count() > { .a }",
        "{ } | -count() > 1",
    ] {
        check_syntax_error(wrong);
    }
}

// ---- metrics and hints

#[test]
fn metrics_functions() {
    check_same("{ true } | rate()");
    check_same("{ true } | count_over_time() by (.a, name)");
    for function in ["min", "max", "sum", "avg", "histogram"] {
        check_same(&format!(
            "{{ .a }} | {function}_over_time(duration) by (resource.service.name)"
        ));
        check_syntax_error(&format!("{{ .a }} | {function}_over_time()"));
        check_syntax_error(&format!("{{ .a }} | {function}_over_time(1)"));
    }
    check(
        "{ } | quantile_over_time(duration, .5, .9, 1) by(name)",
        "{ true } | quantile_over_time(duration, 0.5, 0.9, 1.0) by (name)",
    );
    check("{ } | compare({ .a })", "{ true } | compare({ .a }, 10)");
    check("{ } | compare({ }, 20, 100, 200)", "{ true } | compare({ true }, 20, 100, 200)");
    check("({ .a }) | rate()", "{ .a } | rate()");
    check_same("{ .a } && { .b } | by(.c) | count() > 1 | rate()");
    for wrong in [
        "{ } | rate() | { .a }",
        "{ } | rate() | rate()",
        "{ } | rate(.a)",
        "{ } | rate() by ()",
        "{ } | rate() by (.a + 1)",
        "{ } | rate() by .a",
        "{ } | rate() | count() > 1",
        "{ } | compare(.a)",
        "{ } | compare({ }, 1.5)",
    ] {
        check_syntax_error(wrong);
    }
}

#[test]
fn metrics_second_stages() {
    check_same("{ true } | rate() by (name) > 0.5 | topk(3) <= 9 | bottomk(1)");
    check("{ } | rate() > 1 + 2 * -3", "{ true } | rate() > -5");
    check("{ } | max_over_time(duration) > 2500ms", "{ true } | max_over_time(duration) > 2.5s");
    for op in ["=", "!=", "<", "<=", ">", ">="] {
        check_same(&format!("{{ true }} | rate() {op} 1"));
    }
    for wrong in [
        "{ } | rate() | topk()",
        "{ } | rate() | topk(1.5)",
        "{ } | rate() | topk(2) by (name)",
        "{ } | rate() | > 5",
        "{ } | rate() > \"a\"",
        "{ } | rate() > count()",
        "{ } | rate() =~ 5",
    ] {
        check_syntax_error(wrong);
    }
}

#[test]
fn metrics_math() {
    check_same("({ .a } | rate()) / ({ true } | rate())");
    check("(({ .a } | rate()))", "{ .a } | rate()");
    check_same("(({ .a } | rate()) + ({ .b } | rate())) * ({ .c } | rate())");
    check(
        "({ .a } | rate()) + ({ .b } | rate()) * ({ .c } | rate())",
        "({ .a } | rate()) + (({ .b } | rate()) * ({ .c } | rate()))",
    );
    check(
        "({ .a } | rate()) - ({ .b } | rate()) - 1",
        "(({ .a } | rate()) - ({ .b } | rate())) - 1",
    );
    check(
        "100 * ({ .a } | rate()) / ({ .b } | rate())",
        "(100 * ({ .a } | rate())) / ({ .b } | rate())",
    );
    check("1/2 * ({ .a } | rate())", "0 * ({ .a } | rate())");
    check("({ .a } | rate()) * 1/2", "(({ .a } | rate()) * 1) / 2");
    check("-2 * ({ .a } | rate())", "-2 * ({ .a } | rate())");
    check("(1 + 2) * ({ .a } | rate())", "3 * ({ .a } | rate())");
    check("1.0/0 * ({ .a } | rate())", "(1.0 / 0) * ({ .a } | rate())");
    check_same("100 - ({ .a } | rate())");
    check(
        "(({ .a } | rate()) + ({ .b } | rate())) | topk(2)",
        "({ .a } | rate()) + ({ .b } | rate()) | topk(2)",
    );
    check_same("({ .a } | rate()) / ({ .b } | rate()) > 0.1 | topk(3)");
    check_same("({ .a } | rate() by (name) | topk(5)) * 60");
    check("({ .a } | rate() > 1) | topk(5)", "{ .a } | rate() > 1 | topk(5)");
    for wrong in [
        "(({ .a } | rate()) > 5) * 2",
        "((({ .a } | rate()) + 1) | topk(2)) * 2",
        "{ .a } | rate() * 2",
        "{ .a } | rate() + { .b } | rate()",
        "({ .a } | rate()) % 2",
        "({ .a } | rate()) ^ 2",
        "-({ .a } | rate())",
        "({ .a } | rate()) && ({ .b } | rate())",
        "1s * ({ .a } | rate())",
        "({ .a } | rate()) * 1s",
        "1/0 * ({ .a } | rate())",
        "2 > ({ .a } | rate())",
        "({ .a } | rate()) > ({ .b } | rate())",
        "({ .a } | rate()) + { .b }",
        "({ .a } | rate()) + count()",
        "({ .a } | rate() with (a=1)) * 2",
        "({ .a } | rate()) | { .b }",
        "({ .a } | rate()) | rate()",
    ] {
        check_syntax_error(wrong);
    }
}

#[test]
fn hints() {
    check("{ } with (most_recent=true)", "{ true } with (most_recent=true)");
    check(
        "{ } | rate() with(sample=0.1) with (exemplars=5)",
        "{ true } | rate() with (exemplars=5)",
    );
    check(
        "{ } with (a = 1, b=\"x\", c=1s, d=ok, e=client, f=minInt, g=maxInt, h=.5)",
        "{ true } with (a=1, b=`x`, c=1s, d=ok, e=client, f=minInt, g=9223372036854775807, h=0.5)",
    );
    check("{ } with (anything=1)", "{ true } with (anything=1)");
    check_same("({ .a } | rate()) + 1 with (a=1)");
    for wrong in [
        "{ } with",
        "{ } with ()",
        "{ } with (name=\"x\")",
        "{ } with (id=1)",
        "{ } with (a=nil)",
        "{ } with (a=-1)",
        "{ } with (a)",
        "{ } with (a=b)",
        "{ } with (;=1)",
        "with (a=1)",
        "{ } with (a=1) | rate()",
    ] {
        check_syntax_error(wrong);
    }
}

// ---- lenient filters

#[test]
fn lenient_filters_drop_unusable_parts() {
    let check = |text: &str, expected: &str| {
        let printed = tag_filter(text).map_or("-".to_owned(), |expr| expr.to_string());
        assert_eq!(printed, expected, "{text}");
    };
    check("", "-");
    check("{}", "-");
    check("{ }", "-");
    check("{", "-");
    check("{ true }", "-");
    check("{ span.a = 1 }", "span.a = 1");
    check("{ span.a = 1 && resource.b = \"x\" }", "(span.a = 1) && (resource.b = `x`)");
    check("{ span.a = 1 || resource.b = \"x\" }", "(span.a = 1) || (resource.b = `x`)");
    check("{ span.x = && resource.y=\"z\" }", "resource.y = `z`");
    check("{ resource.y=\"z\" && span.x = }", "resource.y = `z`");
    check("{ resource.y=\"z\" && span.x =", "resource.y = `z`");
    check("{ resource.y=\"z\" && name = }", "resource.y = `z`");
    check("{ resource.y=\"z\" && span.x =~ }", "resource.y = `z`");
    check("{ resource.y=\"z\" && ", "resource.y = `z`");
    check("{ resource.y=\"z\" && span.", "resource.y = `z`");
    check("{ resource.y=\"z\" && span.x = \"un", "resource.y = `z`");
    check("{ (resource.y=\"z\" && (span.x = ", "resource.y = `z`");
    check(
        "{ (resource.y=\"z\" || span.x = 1) && (span.z + 1) > ",
        "(resource.y = `z`) || (span.x = 1)",
    );
    check("{ span.x = 1 || span.y = }", "-");
    check("{ .a = 1 }", ".a = 1");
    check("{ .a = 1 && span.b = 2 }", "(.a = 1) && (span.b = 2)");
    check("{ .a = 1 || span.b = 2 }", "(.a = 1) || (span.b = 2)");
    check("{ span.a = 1 } && { span.b = 2 }", "span.a = 1");
    check("({ span.a = 1 }) || { span.b = 2 }", "span.a = 1");
    check("{ span.a = 1 } | count() > ", "span.a = 1");
    check("{ span.a = 1 | count() > 2", "span.a = 1");
    check("{ status = error && kind = server }", "(status = error) && (kind = server)");
    check("{ status = \"error\" }", "-");
    check("{ span.a =~ \"(\" }", "-");
    check("{ status = \"error\" && span.a = 1 }", "span.a = 1");
    check("{ span.a = \"\" && span.b =~ \"\" }", "-");
    check("{ span.a != \"\" }", "span.a != ``");
    check("{ foo = 1 && span.a = 1 }", "span.a = 1");
    check("{ span.b = foo && span.a = 1 }", "span.a = 1");
    check("{ span.b = foo || span.a = 1 }", "-");
    check("{ span.b = minInt && span.a * (2 + foo) = 1 }", "span.b = minInt");
    check("{ span.a = 1 ))", "-");
    check("span.a = 1", "-");
    check("}}}", "-");
    assert_eq!(
        condition_groups(
            &tag_filter("{ (span.a || span.b) && (span.c || span.d) && span.e }").unwrap()
        ),
        4
    );
}
