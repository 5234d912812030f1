//! Says what to write instead of functions and operators that other databases and TraceQL have, and
//! DataFusion has not. DataFusion's own errors suggest the function with the most similar name,
//! which often does something else.

/// The names of functions in other databases, each with an expression over `spans` that does the
/// same.
pub const FUNCTIONS: [(&[&str], &str); 13] = [
    (&["approx_percentile", "p50", "p90", "p95", "p99"], "percentile_cont(duration_nanos, 0.95)"),
    (&["formatdatetime", "format_timestamp"], "to_char(start_time, '%H:%M')"),
    (&["age", "timestampdiff"], "end_time - start_time"),
    (&["dateadd", "date_sub", "timestampadd"], "start_time + INTERVAL '1 hour'"),
    (&["unix_timestamp"], "to_unixtime(start_time)"),
    (&["iif", "iff"], "CASE WHEN status = 'error' THEN 1 ELSE 0 END"),
    (&["isnull"], "status_message IS NULL"),
    (&["std", "stdev"], "stddev(duration_nanos)"),
    (&["regexp_contains"], "regexp_like(name, '^GET')"),
    (&["regexp_substr", "regexp_extract_all"], "regexp_extract(name, '[0-9]+')"),
    (&["format", "printf"], "concat(name, ': ', round(duration_nanos / 1e6, 2))"),
    (&["json_agg", "jsonb_agg", "json_group_array"], "array_agg(name)"),
    (&["uniq", "nunique"], "count(DISTINCT name)"),
];

pub(super) const MISPLACED_SUBQUERY: &str =
    "a subquery is not supported here: use a LEFT JOIN, or move it to WHERE";

/// How alike an unknown and a known function must be for a suggestion. 1 is the same name.
const NEARNESS_MIN: f64 = 0.6;

/// Returns what to write instead, if `text` is a message of DataFusion about a function or an
/// operator that it does not have.
pub(super) fn advice(text: &str) -> Option<String> {
    unknown_function(text)
        .or_else(|| wrong_arguments(text))
        .or_else(|| refused_types(text))
        .or_else(|| wrong_step(text))
        .or_else(|| wrong_position(text).map(str::to_owned))
        .or_else(|| wrong_operands(text).map(str::to_owned))
}

fn unknown_function(text: &str) -> Option<String> {
    let (_, rest) = text.split_once("Invalid function '")?;
    let (name, rest) = rest.split_once('\'')?;
    let instead = FUNCTIONS.iter().find(|(names, _)| names.contains(&name));
    if let Some((_, instead)) = instead {
        return Some(format!("unknown function {name}: use {instead}"));
    }
    let near = rest.split('\'').nth(1);
    let near = near.filter(|near| strsim::normalized_levenshtein(name, near) >= NEARNESS_MIN);
    let near = near.map(|near| format!("did you mean {near}? ")).unwrap_or_default();
    Some(format!("unknown function {name}: {near}SHOW FUNCTIONS lists all functions"))
}

/// Returns the message for an aggregate function that does not take the type of its argument, such
/// as `sum()` of booleans. DataFusion reports this as a bug in DataFusion.
fn wrong_arguments(text: &str) -> Option<String> {
    let (_, rest) = text.split_once("failed to match any signature")?;
    let (_, rest) = rest.split_once("given name and argument types '")?;
    let (call, rest) = rest.split_once("'. ")?;
    let (_, forms) = rest.split_once("Candidate functions:")?;
    let forms = forms.split_whitespace().collect::<Vec<_>>().join(", ");
    let count = if call.ends_with("(Boolean)") {
        ". Count rows with count(*) FILTER (WHERE status = 'error')"
    } else {
        ""
    };
    Some(format!("unsupported call {call}: use {forms}{count}"))
}

/// Returns the message of one of our own functions that refuses the types of its arguments.
/// DataFusion wraps the message in two sentences about its internals.
fn refused_types(text: &str) -> Option<String> {
    let (_, rest) =
        text.split_once("user-defined coercion failed with: Error during planning: ")?;
    let (message, _) = rest.split_once(". No function matches")?;
    message.contains("() takes ").then(|| message.to_owned())
}

/// Returns the message for a `date_trunc()` with a step that it does not know, such as 5 minutes.
fn wrong_step(text: &str) -> Option<String> {
    let (_, rest) = text.split_once("Unsupported date_trunc granularity: '")?;
    let (step, _) = rest.split_once('\'')?;
    let interval =
        if step.starts_with(|first: char| first.is_ascii_digit()) { step } else { "5 minutes" };
    Some(format!(
        "date_trunc does not support '{step}'. It truncates to a unit such as 'minute', 'hour' or \
         'day': for other intervals, use date_bin(INTERVAL '{interval}', start_time)"
    ))
}

/// Returns the message for the aggregate `nth_value(x, 0)`. DataFusion reports this as its own bug.
fn wrong_position(text: &str) -> Option<&'static str> {
    text.contains("Nth value indices are 1 based")
        .then_some("nth_value() has no position 0: use 1 for the first value, or -1 for the last")
}

fn wrong_operands(text: &str) -> Option<&'static str> {
    if text.contains("Unsupported binary operator: PGOverlap") {
        return Some("use AND to combine conditions: && is TraceQL");
    }
    if text.contains("feature is not implemented: TOP") {
        return Some("TOP is not supported: end the statement with LIMIT 10");
    }
    if text.contains("not support logical expression OuterReferenceColumn") {
        return Some(
            "this reference to an outer table is not supported: use a join, or put unnest() \
             directly after its table, as in FROM traces, unnest(services) AS u(service)",
        );
    }
    if text.contains("not support undecorrelated Subquery") {
        return Some("this LATERAL subquery is not supported: use a join with GROUP BY or QUALIFY");
    }
    let subqueries = ["InSubquery", "Exists", "ScalarSubquery"];
    if text.contains("subquery can only be used in")
        || text.contains("single expression required")
        || subqueries
            .iter()
            .any(|kind| text.contains(&format!("support logical expression {kind}")))
    {
        return Some(MISPLACED_SUBQUERY);
    }
    if text.contains("Correlated scalar subquery must be aggregated") {
        return Some("a correlated scalar subquery needs an aggregate function or LIMIT 1");
    }
    let as_of = ["Expected: MATCH_CONDITION", "Expected: JOIN, found: LEFT", "JOIN operator AsOf"];
    if as_of.iter().any(|message| text.contains(message)) {
        return Some(
            "ASOF JOIN is not supported: write FROM spans a, LATERAL (SELECT b.name FROM spans b \
             WHERE b.trace_id = a.trace_id AND b.start_time <= a.start_time \
             ORDER BY b.start_time DESC LIMIT 1) latest",
        );
    }
    if text.contains("Too many columns! The subquery should only return one column") {
        return Some(
            "this subquery must return one column. For (a, b) [NOT] IN (SELECT x, y FROM t), write \
             [NOT] EXISTS (SELECT 1 FROM t WHERE t.x = s.a AND t.y = s.b), where s is the outer \
             table. Unlike NOT IN, NOT EXISTS treats a null as a mismatch",
        );
    }
    if text.contains("Aggregate ORDER BY is not implemented for window") {
        return Some(
            "an ordered aggregate such as arg_max() does not support OVER: use first_value(name) \
             OVER (PARTITION BY trace_id ORDER BY duration_nanos DESC)",
        );
    }
    if text.contains("'percentile_cont' requires Float64, but received List") {
        return Some(
            "a percentile takes a number and constant fractions: write 0.5 or [0.5, 0.95]",
        );
    }
    if text.contains("only support Literal types for field") {
        return Some(
            "offsets and defaults of window functions must be constants: use coalesce(lag(x) OVER (…), y)",
        );
    }
    if text.contains("which would be ambiguous")
        || text.contains("duplicate unqualified field name")
    {
        return Some(
            "two columns or aggregates get the same name: give each an alias that no table column \
             has, or compute one in a subquery",
        );
    }
    if text.contains("does not satisfy order requirements") {
        return Some("this sort key is not supported: select it with an alias, and sort by that");
    }
    if text.contains("ANY in LIKE expression") {
        return Some("LIKE ANY is not supported: combine the patterns with OR");
    }
    if text.contains("Unsupported SQL unary operator BitwiseNot") {
        return Some("use ~ to match a regular expression: =~ is TraceQL");
    }
    let types = |message| text.split_once(message).map(|(_, types)| types);
    if let Some(types) = types("Cannot coerce arithmetic expression ")
        && types.contains("Timestamp(")
    {
        return Some("use an interval for a relative time, as in now() - INTERVAL '1 hour'");
    }
    let types = types("Cannot infer common argument type for comparison operation ")?;
    if types.contains("Interval(") {
        return Some("durations are in nanoseconds: write 1000000000 for a second");
    }
    types.contains("List(").then_some("use ANY to search a list: 'cart' = ANY(services)")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_functions_are_answered_with_similar_names_only() {
        let check = |name: &str, nearest: &str, expected: &str| {
            let text = format!(
                "Error during planning: Invalid function '{name}'.\nDid you mean '{nearest}'?"
            );
            assert_eq!(advice(&text).as_deref(), Some(expected));
        };
        check(
            "percentile",
            "percentile_cont",
            "unknown function percentile: did you mean percentile_cont? SHOW FUNCTIONS lists all functions",
        );
        check(
            "histogram",
            "list_sum",
            "unknown function histogram: SHOW FUNCTIONS lists all functions",
        );
        check(
            "iif",
            "sin",
            "unknown function iif: use CASE WHEN status = 'error' THEN 1 ELSE 0 END",
        );
    }
}
