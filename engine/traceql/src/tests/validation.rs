//! Queries with the right form whose types or limits are wrong.

use super::*;

#[test]
fn operands_must_have_one_type() {
    for filter in [
        "duration = \"2s\"",
        "kind = \"client\"",
        "status = 1",
        "name > 7",
        "name =~ 4",
        "duration =~ \"5\"",
        "true && 1",
        "1 = \"a\"",
        "ok = 1",
    ] {
        let error = parse(&format!("{{ {filter} }}")).unwrap_err().to_string();
        let expected = if filter == "name =~ 4" {
            "pattern must be"
        } else {
            "binary operations must operate on the same type: "
        };
        assert!(error.starts_with(expected), "{filter}: {error}");
    }
}

#[test]
fn operators_must_fit_the_type() {
    check_refused("{ name + \"x\" = \"y\" }", "illegal operation for the given types: name + `x`");
    check_refused("{ status > ok }", "illegal operation for the given types: status > ok");
    check_refused("{ true < false }", "illegal operation for the given types: true < false");
    check_refused("{ .lo < 5 < .hi }", "illegal operation for the given types: (.lo < 5) < .hi");
    check_refused("{ .a && 1 }", "illegal operation for the given types: .a && 1");
    check_refused("{ !7 }", "illegal operation for the given type: !7");
    check_refused("{ -\"a\" = 1 }", "illegal operation for the given type: -`a`");
    check_refused("{ -true }", "illegal operation for the given type: -true");
}

#[test]
fn filters_must_be_boolean() {
    for filter in ["5", "\"a\"", ".a + 1", "duration", "name", "-.a + 1", "ok"] {
        check_refused(
            &format!("{{ {filter} }}"),
            "span filter field expressions must resolve to a boolean: {",
        );
    }
    check_same("{ .a }");
    check_same("{ .a + .b }");
    check_same("{ instrumentation:name }");
}

#[test]
fn patterns_must_be_valid_literals() {
    check_refused("{ .a =~ .b }", "pattern must be a literal string: .a =~ .b");
    check_refused("{ .a !~ 4 }", "pattern must be a literal string: .a !~ 4");
    check_refused("{ \"x\" =~ .a }", "pattern must be a literal string");
    check_refused("{ .a =~ \"(\" }", "invalid regex: `(`");
    check_refused("{ .a =~ `(?=x)` }", "invalid regex: `(?=x)`");
    check_same("{ .a =~ `(?i)x|y` }");
    let many = vec![".a =~ `x`"; 257].join(" || ");
    check_refused(&format!("{{ {many} }}"), "more than 256 regular expressions");
}

#[test]
fn some_fields_are_never_nil() {
    check_refused("{ name = nil }", "name=nil is not valid because intrinsics cannot be nil");
    check_refused(
        "{ resource.service.name = nil }",
        "resource.service.name=nil is not valid because",
    );
    check_same("{ name != nil }");
    check_same("{ .service.name = nil }");
    check_same("{ resource.env = nil }");
}

#[test]
fn parent_is_refused() {
    for query in [
        "{ parent = 1 }",
        "{ parent.a = 1 }",
        "{ parent.span.a = 1 }",
        "{ parent.resource.a }",
        "{ parent != nil }",
        "{ } | by(parent.a)",
        "{ } | select(parent.a)",
        "{ } | max(parent.a) > 1",
        "{ } | max_over_time(parent.a)",
        "{ } | rate() by (parent)",
    ] {
        check_refused(query, "parent not yet supported");
    }
    check_same(
        "{ true } | rate() by (parent.h, parent.span.h, parent.resource.h, parent.\"span.h\")",
    );
}

#[test]
fn accepted_though_surprising() {
    for filter in [
        "duration > 1",
        "traceDuration = 1.5",
        "instrumentation:version > 3",
        ".a = ok",
        "event:timeSinceStart < 0s",
        "name > `m`",
    ] {
        check_filter(filter, filter);
    }
}

#[test]
fn aggregates_are_checked() {
    check_refused(
        "{ } | max(name) > 1",
        "aggregate field expressions must resolve to a number type: max(name)",
    );
    check_refused(
        "{ } | sum(3) > 1",
        "aggregate field expressions must reference the span: sum(3)",
    );
    check_refused("{ } | by(3)", "grouping field expressions must reference the span: by(3)");
    check_refused("{ } | 3 < count()", "scalar filter lhs of type (3) not yet supported");
    check_refused(
        "{ } | max(.a) > min(.a)",
        "scalar filter rhs of type (min(.a)) not yet supported",
    );
    check_refused(
        "{ } | count() + 1 > 2",
        "scalar filter lhs of type ((count()) + (1)) not yet supported",
    );
    check_refused("{ } | 1 + count() > 2", "scalar filter lhs");
    check_refused("{ } | count() ^ 2 > 2", "scalar filter lhs");
    check_refused("{ } | 2 % count() > 2", "scalar filter lhs");
    check_syntax_error("({ } | count()) > 1");
}

#[test]
fn metrics_are_checked() {
    check_same("{ true } | rate() by (.a, .b, .c, .d, .e)");
    check_refused(
        "{ } | rate() by (.a, .b, .c, .d, .e, .f)",
        "metrics group by 6 values not yet supported",
    );
    check_refused(
        "{ } | max_over_time(.x) by (.a, .b, .c, .d, .e, .f)",
        "metrics group by 6 values not yet supported",
    );
    for function in ["avg_over_time(.x)", "histogram_over_time(.x)", "quantile_over_time(.x, 0.5)"]
    {
        check_same(&format!("{{ true }} | {function} by (.a, .b, .c, .d)"));
        check_refused(
            &format!("{{ }} | {function} by (.a, .b, .c, .d, .e)"),
            "metrics group by 5 values not yet supported",
        );
    }
    check_refused(
        "{ } | quantile_over_time(duration, 1.2)",
        "quantile must be between 0 and 1: 1.2",
    );
    check_syntax_error("{ } | quantile_over_time(duration, -0.1)");
    for arguments in ["0", "1001", "10, 0, 5", "10, 5, 5", "10, 6, 5"] {
        check_refused(&format!("{{ }} | compare({{ }}, {arguments})"), "compare()");
    }
    check_syntax_error("{ } | compare({ }, 10, 5)");
    check_refused("{ } | compare({ 1 })", "span filter field expressions");
    check_refused("{ } | compare({ }) | topk(2)", "compare() cannot be combined");
    check_refused("{ } | compare({ }) > 2", "compare() cannot be combined");
    check_refused("({ } | compare({ })) * 2", "compare() cannot be combined");
    check_syntax_error("{ } | compare({ }) by (.a)");
    check_refused("{ } | rate() | topk(0)", "the limit must be greater than 0: | topk(0)");
    check_syntax_error("{ } | rate() | topk(-1)");
    check_syntax_error("{ } | topk(2)");
}
