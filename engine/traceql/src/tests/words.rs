//! The words of the language: names, strings, numbers, durations, comments.

use super::*;

#[test]
fn white_space_and_comments_separate() {
    check("{\t.a\r\n=1 }", "{ .a = 1 }");
    check("{ .a = 1 // rest\n}", "{ .a = 1 }");
    check("/* x */ { /* { */ .a /* } */ = 1 } // |", "{ .a = 1 }");
    check("{ .path/*x*/ = 1 }", "{ .path/*x*/ = 1 }");
    check_syntax_error("// only a comment");
    check_syntax_error("/* only */");
    check_syntax_error("{ /* open }");
    check_syntax_error(" \n ");
}

#[test]
fn attribute_names() {
    check_same("{ .a }");
    check_same("{ span.a = resource.b }");
    check_same("{ (event.a && link.b) && instrumentation.c }");
    check_filter("span.resource.tier", "span.resource.tier");
    check_filter(".span.tier", ".span.tier");
    check_filter("span.a+span.b > 1", "span.a+span.b > 1");
    check_filter("span.a + span.b > 1", "(span.a + span.b) > 1");
    check_filter("span.x-1 = 2", "span.x-1 = 2");
    check_filter("span.x -1 = 2", "(span.x - 1) = 2");
    check_filter("span.x^2 = 9", "(span.x ^ 2) = 9");
    check_filter("span.\"user agent\"", "span.\"user agent\"");
    check_filter("resource.a\" b c\"d", "resource.\"a b cd\"");
    check_filter(".\"weird=key\"", ".\"weird=key\"");
    check_filter("span.\"\"", "span.\"\"");
    check_filter("span.\"a\\\\b\\\"\"", "span.\"a\\\\b\\\"\"");
    check_syntax_error("{ span.\"a\\n\" }");
    check_syntax_error("{ span.\"a }");
    check_filter("span.3xx", "span.3xx");
    check_filter(".\"3xx\"", ".\"3xx\"");
    check_syntax_error("{ .3xx }");
    check_filter("span.äöü🎉", "span.äöü🎉");
    check_filter("span.a:b;c[0]#d@e.f'g%h*i/j", "span.a:b;c[0]#d@e.f'g%h*i/j");
    check_filter(
        "span.name && .count && resource.by && span.true",
        "((span.name && .count) && resource.by) && span.true",
    );
    check_filter("..a", "..a");
    check_syntax_error("{ span .a }");
    check_syntax_error("{ span. a }");
    check_syntax_error("{ trace.a }");
    check_syntax_error("{ resource:a }");
}

#[test]
fn intrinsics_have_two_spellings() {
    for (intrinsic, legacy, scoped) in INTRINSICS {
        for spelling in [legacy, scoped].into_iter().flatten() {
            if *intrinsic != Intrinsic::Parent {
                assert_eq!(
                    only_expr(&format!("{{ {spelling} != nil }}")),
                    FieldExpr::Exists(Box::new(FieldExpr::Field(FieldRef::Intrinsic(*intrinsic))))
                );
            }
        }
    }
    check_filter("trace:rootService = span:name", "rootServiceName = name");
    check_filter("span: name = \"a\"", "name = `a`");
    for wrong in [
        "trace:rootServiceName",
        "trace:name",
        "span:nestedSetLeft",
        "span:traceID",
        "childCount",
        "id",
        "rootService",
        "span :name",
        "span:",
    ] {
        check_syntax_error(&format!("{{ {wrong} != nil }}"));
    }
}

#[test]
fn strings() {
    check_filter(r#".a = "\n\t\r\\\"\a\b\f\v""#, ".a = \"\\n\t\\r\\\\\\\"\u{7}\u{8}\u{c}\u{b}\"");
    check_filter(r#".a = "\x41\101\u00e4\U0001F389\xc3\xa4""#, ".a = `AAä🎉ä`");
    check_filter(".a = `\\d+\n\"`", ".a = `\\d+\n\"`");
    check_filter(".a = `a\rb`", ".a = `ab`");
    check_filter(".a = \"`\"", ".a = \"`\"");
    check_filter(".a = \"SELECT 1\r\n\tFROM t\"", ".a = \"SELECT 1\\r\\n\tFROM t\"");
    for wrong in [
        r#""\q""#,
        r#""\'""#,
        "\"a",
        "`a",
        r#""\xZ1""#,
        r#""\ud800""#,
        r#""\400""#,
        r#""\u12""#,
        "'a'",
        "\"\\",
    ] {
        check_syntax_error(&format!("{{ .a = {wrong} }}"));
    }
}

#[test]
fn numbers() {
    check_filter(".a = 010", ".a = 10");
    check_filter(".a = 9223372036854775807", ".a = 9223372036854775807");
    check_filter(".a = maxInt", ".a = 9223372036854775807");
    check_filter(".a = minInt", ".a = minInt");
    check_filter(".a = -minInt", ".a = minInt");
    check_filter(".a = -1", ".a = -1");
    check_filter(".a = 1.", ".a = 1.0");
    check_filter(".a = .5", ".a = 0.5");
    check_filter(".a = 2.5e-3", ".a = 0.0025");
    check_filter(".a = 1e3", ".a = 1000.0");
    check_filter(".a = 1E+9", ".a = 1e+09");
    check_filter(".a = 1234567.5", ".a = 1.2345675e+06");
    check_filter(".a = 0.00001", ".a = 1e-05");
    check_filter(".a = -0.0", ".a = -0.0");
    for wrong in
        ["08", "0x1F", "1_000", "9223372036854775808", "1e999", "NaN", "+1", "1.2.3", "1e", "1e3s"]
    {
        check_syntax_error(&format!("{{ .a = {wrong} }}"));
    }
}

#[test]
fn durations() {
    let check = |text: &str, expected: &str| {
        check_filter(&format!("duration = {text}"), &format!("duration = {expected}"))
    };
    check("1w2d", "216h0m0s");
    check("1d12h", "36h0m0s");
    check("2h45m", "2h45m0s");
    check("1y", "8760h0m0s");
    check("1s500ms", "1.5s");
    check("90m", "1h30m0s");
    check("1.5h", "1h30m0s");
    check("30m1h", "1h30m0s");
    check("1ms250us", "1.25ms");
    check("100µs", "100µs");
    check("1ns", "1ns");
    check("0s", "0s");
    check(".5s", "500ms");
    check("-2s", "-2s");
    check("1.5m", "1m30s");
    check("1.000000001s", "1.000000001s");
    for wrong in [
        "1.5d", "1d12.5h", "2h 45m", "1e3s", "5S", "5M", "1s250", "100μs", "1d1d", "1h1d",
        "300000y", "1mss",
    ] {
        check_syntax_error(&format!("{{ duration = {wrong} }}"));
    }
    assert_eq!(parse_duration("9223372036854775807ns"), Some(i64::MAX));
    assert_eq!(parse_duration("9223372036854775808ns"), None);
    assert_eq!(parse_duration(""), Some(0));
}

#[test]
fn constants_and_nil() {
    check_filter(
        "status = error || status = ok || status = unset",
        "((status = error) || (status = ok)) || (status = unset)",
    );
    for kind in ["unspecified", "internal", "server", "client", "producer", "consumer"] {
        check_filter(&format!("kind != {kind}"), &format!("kind != {kind}"));
    }
    check_filter(".a = true", ".a = true");
    check_filter(".a = nil", ".a = nil");
    check_filter("nil = .a", ".a = nil");
    check_filter("nil != .a", ".a != nil");
    check_filter("nil = nil", "false");
    check_filter("nil != nil", "false");
    check_filter("1 = nil", "false");
    check_filter("\"x\" != nil", "true");
    check_filter("(.a + 1) != nil", "(.a + 1) != nil");
    check_filter(".a = .b = nil", "(.a = .b) = nil");
    for wrong in [".a > nil", "nil", "nil + 1 = 2", ".a =~ nil", "nil > .a", "!nil", "-nil"] {
        check_syntax_error(&format!("{{ {wrong} }}"));
    }
}

#[test]
fn operators_of_other_languages_are_syntax_errors() {
    for query in [
        "{ .a == 1 }",
        "{ .a <> 1 }",
        "{ .a & .b }",
        "{ .a ; }",
        "{ .a ? 1 }",
        "{ .a in 1 }",
        "{ .a not in 1 }",
        "{ .a and .b }",
        "{ .a or .b }",
        "{ not .a }",
        "{ exists .a }",
        "{ .a = [1] }",
        "{ .a = +1 }",
        "{ .a !> 1 }",
        "{ ~.a }",
        "{ } | RATE()",
        "{ Status = error }",
        "{ TRUE }",
        "{ .a ",
        ".a }",
        "{ .a }}",
        "{{ .a }}",
        "{ .a } { .b }",
        "{ () }",
        "{ (.a }",
        "{ .a) }",
        "{ .a = }",
        "{ = 1 }",
        "name = \"a\"",
        "{ .a =! = 1 }",
    ] {
        check_syntax_error(query);
    }
}
