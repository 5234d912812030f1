//! The list of SQL functions, and calls of them with wrong arguments.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::support::harness::{Reply, Server, wait};

fn ask(server: &Server, statement: &str) -> Reply {
    let headers = [("X-Scope-OrgID", "shop"), ("Content-Type", "application/sql")];
    wait(server.client().request("POST", "/api/sql", &[], &headers, statement.as_bytes().to_vec()))
}

fn rows(server: &Server, statement: &str) -> Vec<Value> {
    let reply = ask(server, statement);
    assert_eq!(reply.status, 200, "{statement}: {}", reply.text());
    reply.json().as_array().unwrap().clone()
}

fn names(server: &Server, statement: &str) -> BTreeSet<String> {
    let name = |row: &Value| row["function_name"].as_str().unwrap().to_owned();
    rows(server, statement).iter().map(name).collect()
}

#[test]
fn show_functions_lists_all_functions() {
    let server = Server::start(json!({}));
    let shown = names(&server, "SHOW FUNCTIONS");
    let all = "SELECT routine_name AS function_name FROM information_schema.routines";
    assert_eq!(shown, names(&server, all));
    for name in ["count", "max", "coalesce", "now", "row_number", "percentile_sketch", "traceql"] {
        assert!(shown.contains(name), "{name}");
    }

    let [attr] = &rows(&server, "SHOW FUNCTIONS LIKE 'attr'")[..] else { panic!("not one row") };
    assert_eq!(
        [&attr["return_type"], &attr["parameter_types"], &attr["syntax_example"]],
        [&json!("String"), &json!(["String"]), &json!("attr(key)")]
    );
}

#[test]
fn show_functions_takes_a_pattern() {
    let server = Server::start(json!({}));
    for (filter, expected) in [
        ("LIKE 'attr%'", &["attr", "attr_list"][..]),
        ("LIKE 'COUNT'", &[]),
        ("ILIKE 'COUNT'", &["count"]),
        ("LIKE 'it''s'", &[]),
        ("LIKE 'count'' OR ''a'' = ''a'", &[]),
    ] {
        let found = names(&server, &format!("SHOW FUNCTIONS {filter}"));
        assert_eq!(Vec::from_iter(found), expected, "{filter}");
    }
    let reply = ask(&server, "SHOW FUNCTIONS WHERE true");
    assert!(reply.status == 400 && reply.text().contains("LIKE 'array%'"), "{}", reply.text());
}

#[test]
fn nth_value_refuses_position_zero() {
    let server = Server::start(json!({}));
    let statement = |arguments| format!("SELECT nth_value({arguments}) AS n FROM range(3)");
    for arguments in ["value, 0", "value, 1 - 1 ORDER BY value"] {
        let reply = ask(&server, &statement(arguments));
        assert!(reply.status == 400 && reply.text().contains("no position 0"), "{}", reply.text());
    }
    assert_eq!(rows(&server, &statement("value, 1 ORDER BY value")), [json!({ "n": 0 })]);
    assert_eq!(rows(&server, &statement("value, -1 ORDER BY value")), [json!({ "n": 2 })]);
}

#[cfg(feature = "soak")]
mod soak {
    use super::*;

    const VALUES: &str = "SELECT value AS n, to_hex(value) AS t, [value] AS l, \
        to_timestamp(value) AS ts FROM range(3)";
    const ARGUMENTS: &str = "; n; t; l; ts; NULL; true; *; n, 0; n, -1; n, 1.5; n, NULL; n, n; \
        n, t; t, 0; t, t; t, ''; t, NULL; l, 0; l, NULL; l, t; 'x', ts; ts, t; NULL, NULL; \
        n, 0, 0; n, n, n; t, 0, -1; t, t, t; t, NULL, NULL; l, 0, 0";

    #[test]
    fn wrong_arguments_are_never_an_internal_error() {
        let server = Server::start(json!({}));
        let mut failures = Vec::new();
        for name in names(&server, "SHOW FUNCTIONS") {
            for arguments in ARGUMENTS.split(';') {
                for window in ["", "OVER (ORDER BY n)"] {
                    let call = format!("{name}({arguments}) {window}");
                    let status = ask(&server, &format!("SELECT {call} FROM ({VALUES})")).status;
                    if !matches!(status, 200 | 400) {
                        failures.push(format!("{status} {call}"));
                    }
                }
            }
        }
        assert!(failures.is_empty(), "{failures:#?}");
    }
}

#[test]
fn ilike_in_columns_and_aggregates_agrees_with_a_computed_pattern() {
    let server = Server::start(json!({}));
    let texts = r"(VALUES ('Größe 5%'), ('GRÖSSE'), ('a_b'), ('A\B'), (''), (NULL)) AS t(plain)";
    for text in ["plain", "arrow_cast(plain, 'Dictionary(Int32, Utf8)')"] {
        for pattern in ["%RÖ%", "grö_e%", r"%5\%", r"A\_B", "a_b", "%", "", "%.%"] {
            let ask = |pattern: &str| {
                let columns = format!(
                    "SELECT {text} ILIKE {pattern} AS yes, {text} NOT ILIKE {pattern} AS no \
                     FROM {texts} ORDER BY plain"
                );
                let groups = format!(
                    "SELECT {text} ILIKE {pattern} AS yes, count(*) AS n, \
                     bool_or(upper(plain) ILIKE {pattern}) AS some FROM {texts} GROUP BY 1 ORDER BY 1"
                );
                [rows(&server, &columns), rows(&server, &groups)]
            };
            let computed = format!("concat('{pattern}', left(plain, 0))");
            assert_eq!(ask(&format!("'{pattern}'")), ask(&computed), "{text} {pattern}");
        }
    }
    let plan = rows(&server, &format!("EXPLAIN SELECT bool_or(plain ILIKE '%b%') FROM {texts}"));
    assert!(json!(plan).to_string().contains("matches_pattern"), "{plan:?}");
}
