//! Generated statements give the same rows in Skein and in DuckDB. `sql_dialect/grammar.py` has their
//! forms. The spans of two days are indexed, those of one are in a new block, and the rest is live.
//!
//! A failure lists each wrong statement with its number. With the same `SKEIN_TEST_SEED`,
//! `SKEIN_TEST_STATEMENTS=7,900-999` runs only those statements.

use std::process::Command;

use serde::Deserialize;
use skein_engine::sql::{accepted_constructs, constructs_in};
use skein_testkit::{
    effort::{sample_or_all, scaled},
    random::seed,
};

use crate::support::{
    harness::{Server, nothing_is_cut, tests_dir},
    tools,
};

/// The functions that no statement calls by name.
const NOT_CALLED: [&str; 10] = [
    // The parser has a kind of expression for each of these.
    "ceil",
    "floor",
    "overlay",
    "struct",
    "substr",
    // Only translations call these.
    "json_contains",
    "checked_regex",
    "checked_like_pattern",
    // No column and no function has a value of a union type.
    "union_extract",
    "union_tag",
];

#[derive(Deserialize)]
struct Outcome {
    agreed: Vec<String>,
    refused: Vec<String>,
    /// The statements that DuckDB has refused.
    without_oracle: Vec<String>,
    wrong: Vec<String>,
}

#[test]
fn generated_statements_agree_with_duckdb() {
    let name = "generated_statements_agree_with_duckdb";
    let python = tools::python();
    let count: usize = scaled(sample_or_all(200, 1000));
    let (seed, server) = (seed(name), Server::start(nothing_is_cut()));
    let client = server.client();
    let compare = |action: &str, url: String, numbers: String| {
        let mut command = Command::new(&python);
        command.arg("-B").arg(tests_dir().join("system/sql_dialect/compare.py")).arg(action);
        command.args([url, seed.to_string(), numbers]);
        tools::run_with_input(&mut command, b"")
    };
    for day in 0..4 {
        compare("send", format!("http://{}", client.addresses.otlp_http), day.to_string());
        if day < 3 {
            client.flush();
        }
        if day < 2 {
            client.run_indexing();
        }
    }
    let url = format!("http://{}", client.addresses.http);
    let chosen = std::env::var("SKEIN_TEST_STATEMENTS").ok();
    let printed = match &chosen {
        Some(numbers) => compare("replay", url, numbers.clone()),
        None => compare("run", url, count.to_string()),
    };
    let Outcome { agreed: statements, refused, without_oracle, mut wrong } =
        serde_json::from_str(&printed).unwrap();
    let (agreed, refused) = (statements.len(), refused.len());
    let count = agreed + refused + without_oracle.len() + wrong.len();
    println!("of {count} statements, {agreed} agree and {refused} are refused with advice");
    wrong.sort_by_key(String::len);
    assert!(wrong.is_empty(), "{} are wrong with seed {seed}:\n{}", wrong.len(), wrong.join("\n"));
    if chosen.is_some() {
        return;
    }
    let mut untested = accepted_constructs();
    untested.retain(|(_, name)| !NOT_CALLED.contains(&name.as_str()));
    for statement in &statements {
        if untested.is_empty() {
            break;
        }
        for construct in constructs_in(statement).unwrap() {
            untested.remove(&construct);
        }
    }
    assert!(untested.is_empty(), "no compared statement has these: {untested:?}");
    assert!(10 * agreed >= 9 * count, "too few were compared:\n{}", without_oracle.join("\n"));
}
