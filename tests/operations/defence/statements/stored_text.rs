//! Stored text is never run by a spreadsheet or a terminal.

use std::process::{Command, Stdio};

use serde_json::json;

use super::{START, TENANT, ask};
use crate::support::{
    harness::{Compression, Server, Transport, binary, wait},
    otlp::{self, attribute, text},
    tools,
};

/// Starts a server with one span that has `stored` in its name, its service and an attribute.
fn server_with(stored: &str) -> Server {
    let server = Server::start(json!({}));
    let mut span = otlp::span(1_u128.to_be_bytes(), 1, 0, stored, START, 1_000);
    span.attributes = vec![attribute(&format!("customer_number{stored}"), text(stored))];
    let request = otlp::request(stored, vec![span]);
    wait(server.client().send(Transport::HttpProtobuf, Compression::None, TENANT, &request))
        .unwrap();
    server
}

/// Returns the standard output and the standard error of a client of `server`.
fn output_of(command: &mut Command, server: &Server) -> Result<(String, String), String> {
    let url = format!("http://{}", server.client().addresses.http);
    command.env("SKEIN_URL", url).env("SKEIN_TENANT", TENANT).env("NO_COLOR", "1");
    let output =
        command.stdin(Stdio::null()).output().map_err(|error| format!("{command:?}: {error}"))?;
    Ok((String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap()))
}

#[test]
fn formulas_in_csv_get_a_warning_or_are_escaped() {
    let server = server_with("=1+1");
    let skein =
        |arguments: &[&str]| output_of(Command::new(binary()).args(arguments), &server).unwrap();
    let statement = "SELECT name, -5 AS n FROM spans";
    for (choice, cell) in [(None, "=1+1"), (Some("keep"), "=1+1"), (Some("escape"), "'=1+1")] {
        let expected = format!("name,n\n{cell},-5\n");
        let mut parameters = vec![("query", statement), ("format", "csv")];
        parameters.extend(choice.map(|choice| ("formulas", choice)));
        let reply = wait(server.client().get(TENANT, "/api/sql", &parameters));
        assert_eq!(reply.text(), expected);
        assert_eq!(reply.header("x-skein-warning").contains("formulas=escape"), choice.is_none());

        let mut flags = vec!["--format", "csv"];
        flags.extend(choice.into_iter().flat_map(|choice| ["--formulas", choice]));
        let (rows, remarks) = skein(&[&["sql", statement], &flags[..]].concat());
        assert_eq!((rows, remarks.lines().count()), (expected, usize::from(choice.is_none())));
        let (rows, remarks) = skein(&[&["query", "{ }"], &flags[..]].concat());
        assert!(rows.contains(&format!(",{cell},")), "{rows}");
        assert_eq!(remarks.contains("--formulas escape"), choice.is_none(), "{remarks}");
    }
    let late =
        "SELECT CASE value WHEN 30000 THEN '@a' ELSE 'a' END AS t FROM range(30001) ORDER BY value";
    assert!(skein(&["sql", late, "--format", "csv"]).1.contains("--formulas escape"));
    assert_eq!(skein(&["sql", "SELECT -1.5 AS n", "--format", "csv"]).1, "");
}

#[cfg(feature = "system")]
mod system {
    use super::*;

    #[test]
    fn escape_sequences_do_not_reach_a_terminal() {
        const STORED: &str = "\x1b\u{9b}";
        let server = server_with(STORED);
        let is_clean = |text: &str| !text.contains(['\x1b', '\u{9b}']);
        let (_, near, _) = ask(server.client(), "SELECT customer_number FROM spans", "json");
        assert!(
            near.contains(r#"similar names are "span.customer_number\u001b\u009b""#),
            "{near:?}"
        );
        let arguments = ["sql", "SELECT name FROM spans", "--format", "csv"];
        let (piped, _) = output_of(Command::new(binary()).args(arguments), &server).unwrap();
        assert_eq!(piped, format!("name\n{STORED}\n"), "a pipe gets the stored bytes");
        let window = "--start 2023-11-14T22:10:00Z --end 2023-11-14T22:20:00Z";
        for (arguments, part) in [
            ("sql 'SELECT CAST(name AS INT) FROM spans'", "is not a number"),
            ("sql 'SELECT * FROM spans'", "1 row"),
            ("sql 'SELECT * FROM spans' --format csv", r"\u001b"),
            ("sql 'SELECT * FROM spans' --format json", r"\u009b"),
            ("query '{ }'", "1 trace"),
            ("query '{ }' --format csv", r"\u001b"),
            ("query '{ span.customer_number = 1 }'", "did you mean"),
            (&format!("query '{{ }} | rate() by (name)' {window}"), "name"),
            ("trace 1 --verbose", "customer_number"),
            ("trace 1 --json", r"\u009b"),
        ] {
            let command = format!("exec '{}' {arguments}", binary().display());
            let shown = output_of(
                Command::new("script").args(["--quiet", "--command", &command, "/dev/null"]),
                &server,
            );
            let (shown, _) = tools::required(shown);
            assert!(is_clean(&shown) && shown.contains(part), "{arguments}: {shown:?}");
        }
    }
}
