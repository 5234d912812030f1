//! Long, deep and corrupt queries: parsing stays fast and never panics.

use skein_testkit::{
    effort::{sample_or_all, scaled},
    random::{Random, fuzz_rounds, seed},
};

use super::*;

#[track_caller]
fn check_linear(query: &str) {
    let before = STEPS.get();
    let _ = parse(query);
    let _ = tag_filter(query);
    let _ = parse_identifier(query);
    // Three functions parse the text, and repairing an unfinished filter adds tokens. So allow five
    // steps per byte.
    let steps = STEPS.get() - before;
    assert!(steps <= 5 * (query.len() + 10), "{} bytes took {steps} steps", query.len());
}

#[test]
fn nesting_is_bounded() {
    for unit in [
        "(",
        "!",
        "-",
        "{ (",
        "({",
        "- (",
        "1 ^ ",
        "nil = ",
        ".a + ",
        ".a = ",
        "!(",
        "{ } > ",
        "{ } && ",
        "({ }) && ({ } | count() > 1) || ",
        "1 - ",
        "({ } | rate()) + ",
    ] {
        for (before, after) in
            [("", ""), ("{ ", ".a }"), ("{ } | ", "{ }"), ("{ } | count() > ", "1")]
        {
            let query = format!(
                "{before}{}{after}",
                unit.repeat(sample_or_all(10_000, 100_000) / unit.len())
            );
            check_linear(&query);
        }
    }
    let deep = |levels: usize| format!("{{ {}.a{} }}", "(".repeat(levels), ")".repeat(levels));
    check(&deep(128), "{ .a }");
    check(&deep(129), "!parse error at line 1, col 132: expression nested deeper than 128 levels");
    let sum = |terms: usize| format!("{{ {} = 1 }}", vec![".a"; terms].join(" + "));
    assert!(parse(&sum(127)).is_ok());
    check(&sum(200), "!parse error");
    let chain = |terms: usize| vec!["{ .a }"; terms].join(" > ");
    assert!(parse(&chain(128)).is_ok());
    check(&chain(129), "!parse error");
}

#[test]
fn long_chains_of_and_and_or_are_fine() {
    for op in ["&&", "||"] {
        let terms: Vec<String> = (0..5000).map(|id| format!("trace:id = \"{id:x}\"")).collect();
        let query = format!("{{ {} }}", terms.join(&format!(" {op} ")));
        let parsed = parse(&query).unwrap();
        assert_eq!(parse(&parsed.to_string()).unwrap(), parsed);
        let mut fields = 0;
        parsed.visit_fields(&mut |_| fields += 1);
        assert_eq!(fields, 5000);
        assert!(parse(&vec!["{ .a }"; 5000].join(op)).is_ok());
    }
    check("{ 1 = 2 || .a || .b }", "{ (false || .a) || .b }");
}

#[test]
fn the_largest_query_parses_in_linear_time() {
    check_linear(&format!("{{ .a = \"{}\" }}", "x".repeat(130_000)));
    check_linear(&format!("{{ .{} }}", "x".repeat(130_000)));
    check_linear(&format!("{{ .a }} {}", "| { .a } ".repeat(14_000)));
    check_linear(&"/**/".repeat(32_000));
    check_linear(&format!("{{ {} }}", "\"a\"".repeat(40_000)));
    check_linear(&format!("{{ }} | select({}", ".a,".repeat(40_000)));
    check_linear(&format!("{{ }} | rate() {}", "> 1 ".repeat(30_000)));
    check_linear(&"9".repeat(130_000));
    check_linear(&"1s".repeat(65_000));
    check_linear(&format!("{{ .a =~ \"{}\" }}", "(a{900}){900}|".repeat(10_000)));
}

/// Queries that together use every construct.
const CORPUS: &[&str] = &[
    "{ }",
    "{ .a = 1 }",
    "{ span.\"user agent\" =~ `(?i)moz.*` && resource.service.name != \"x\\n\" }",
    "{ .a || .b && !.c }",
    "{ -.a * 2 < 0 && .b ^ 2 > 1.5e-3 }",
    "{ span.a + span.b % 3 - 1 / .c >= 9223372036854775807 }",
    "{ duration > 1d12h || traceDuration <= 1.5s }",
    "{ status = error && kind = server && statusMessage != \"\" }",
    "{ .a = nil && nil != .b }",
    "{ trace:id = \"00ab\" && span:id = \"0011223344556677\" && span:parentID != \"\" }",
    "{ event:name = \"exception\" && event:timeSinceStart > 2ms && event.k = 1 }",
    "{ link:traceID = \"a\" || link:spanID = \"b\" || link.c }",
    "{ instrumentation:name = \"x\" && instrumentation:version =~ \"1.*\" && instrumentation.z = true }",
    "{ nestedSetParent < 0 && nestedSetLeft > 1 && nestedSetRight < 9 && span:childCount > 2 }",
    "{ rootName = \"a\" && rootServiceName = trace:rootService && trace:rootName = name }",
    "{ name =~ \"a|b\" && name !~ \"c\" }",
    "{ parent.span.a = 1 && parent.resource.b = parent.c }",
    "{ .a } && { .b } || { .c }",
    "{ .a } >> { .b } > { .c }",
    "{ .a } << { .b } < { .c } ~ { .d }",
    "{ .a } !>> { .b } !> { .c } !<< { .d } !< { .e } !~ { .f }",
    "{ .a } &>> { .b } &> { .c } &<< { .d } &< { .e } &~ { .f }",
    "({ .a } && { .b }) | { .c }",
    "({ .a } | count() > 2) && ({ .b } | max(duration) > 1s)",
    "({ .a }) || ({ .b } | by(.c)) >> ({ .d } | select(.e))",
    "{ .a } | by(resource.service.name) | count() > 5 | coalesce()",
    "{ .a } | avg(duration) > 100ms | min(span.x) = 1 | sum(.y) < 3.5 | max(.z) != -2",
    "{ .a } | select(.b, span.c, name, trace:rootService)",
    "by(duration > 1s) | count() >= 1 + 2 * 3",
    "count() > 10",
    "select(name)",
    "{ } | 3 < count() + 1",
    "{ } | rate()",
    "{ } | count_over_time() by (name, span.b)",
    "{ } | min_over_time(duration) by (.a)",
    "{ } | max_over_time(span.x) > 2500ms",
    "{ } | sum_over_time(.x) | topk(5)",
    "{ } | avg_over_time(.x) by (kind) | bottomk(2) <= 9",
    "{ } | histogram_over_time(duration) by (status)",
    "{ } | quantile_over_time(duration, .5, 0.99, 1) by (name)",
    "{ } | compare({ status = error }, 10, 1, 2)",
    "({ status = error } | rate() by (name)) / ({ } | rate() by (name)) > 0.1",
    "100 * ({ .a } | rate()) - -2.5 + (1 + 2)",
    "(({ .a } | rate()) + ({ .b } | rate() | topk(3))) | topk(2)",
    "{ } with (most_recent=true)",
    "{ } | rate() with (sample=0.1, exemplars=5) with (a=\"b\")",
    "{ /* c */ .a // d\n }",
    "{ \"\\x41\\101\\u00e4\" = `raw` }",
    "{ .a = minInt && .b = maxInt && .c = -minInt }",
    "{ 2 + 2 = 4 && (1 = nil) = false }",
    "{ .ä🎉 = 'x' }",
    "{ span.list[0] = 1 && span.p/2 = 2 && span.k^2 > 4 }",
    "{ .lo < 5 < .hi }",
    "{ .a =~ `[[:alpha:]]+\\d{2,3}\\Q.\\E` }",
    "{ span. = 1 }",
    "{ foo }",
    "{ .a = \"unterminated }",
    "{ .a in [1, 2] }",
    "{ ((((((((.a)))))))) }",
    "{ !!!!!!!!.a = ------1 }",
    "{ .a > 1 && .a < 5 } || { name = \"GET /api\" && span.http.status_code >= 500 }",
    "",
];

/// Fragments that mutations insert.
const FRAGMENTS: &[&str] = &[
    "{",
    "}",
    "(",
    ")",
    "|",
    "&&",
    "||",
    "!",
    "-",
    "=",
    "=~",
    "!~",
    ">>",
    "&>",
    "\"",
    "`",
    "'",
    "\\",
    "//",
    "/*",
    "*/",
    " ",
    "\n",
    ".",
    "span.",
    "parent.",
    ":",
    "nil",
    "1s",
    "1.5",
    "08",
    "µ",
    "ä",
    "\u{0}",
    "🎉",
    "rate()",
    "by(",
    "with (",
    "count()",
    "topk(1)",
    "^",
    ",",
    "minInt",
    "name",
    "true",
    "9999999999999999999",
];

fn random_boundary(random: &mut Random, text: &str) -> usize {
    let mut at = random.index(text.len() + 1);
    while !text.is_char_boundary(at) {
        at += 1;
    }
    at
}

fn mutate(random: &mut Random, text: &mut String) {
    let (a, b) = (random_boundary(random, text), random_boundary(random, text));
    let (start, end) = (a.min(b), a.max(b));
    match random.index(6) {
        0 => text.insert_str(start, random.pick(FRAGMENTS)),
        1 => text.replace_range(start..end, ""),
        2 => {
            let copy = text[start..end].to_owned();
            text.insert_str(end, &copy);
        }
        3 => {
            let other = random.pick(CORPUS);
            text.insert_str(start, other);
        }
        4 => text.truncate(end),
        _ => {
            let c = char::from_u32(random.index(0x180) as u32).unwrap_or('x');
            text.insert(start, c);
        }
    }
}

#[test]
fn fuzz_mutated_queries_never_panic() {
    let mut random = Random::new(seed("fuzz_mutated_queries_never_panic"));
    let mut parsed = 0;
    for round in fuzz_rounds(12_000) {
        let mut query = random.pick(CORPUS).to_owned();
        for _ in 0..=random.index(3) {
            mutate(&mut random, &mut query);
        }
        if let Ok(tree) = parse(&query) {
            parsed += 1;
            let printed = tree.to_string();
            let again = parse(&printed).unwrap_or_else(|error| {
                panic!("round {round}: {query:?} printed {printed}: {error}")
            });
            assert_eq!(again.to_string(), printed, "round {round}: {query:?}");
        }
        let _ = tag_filter(&query);
        let _ = parse_identifier(&query);
    }
    assert!(
        parsed > scaled(500),
        "only {parsed} mutants parse: the mutation is too wild to test anything"
    );
}
