//! Compares the output of the command line in terminals of 80, 120 and 200 columns with the
//! pictures in `golden/terminal`.
//!
//! The data are those of the demo at the times of their recording. `SKEIN_TEST_PICTURES=1` writes
//! new pictures. Look at each of them before it is committed: only eyes can tell whether it reads
//! well. `figures` checks a figure in each of them.

mod figures;

use std::{
    path::PathBuf,
    process::{Command, Stdio},
};

use serde_json::json;

use crate::support::{
    harness::{self, Server, nothing_is_cut, tests_dir},
    tools,
};

/// A search for tickets that waits for the network.
const SLOW_TRACE: &str = "5b142b6ba55cfcb1e9c9ae5a238bdf24";
/// A search for tickets that fails.
const FAILED_TRACE: &str = "7a462ee422c70f4aa33a5d6188000cec";
const WINDOW: [&str; 4] = ["--start", "2023-01-29 10:10", "--end", "2023-01-29 10:15"];
const WIDTHS: [usize; 3] = [80, 120, 200];

/// Returns the file with the spans of the demo.
fn shop() -> PathBuf {
    tests_dir().with_file_name("cli/src/demo-data/trainticket.otlp.zst")
}

fn word(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Returns the output of `skein` with `arguments` for a terminal of `columns`, without colours.
fn printed(server: &str, arguments: &[&str], columns: usize) -> Result<String, String> {
    let words: Vec<String> = arguments.iter().map(|argument| word(argument)).collect();
    let binary = word(&harness::binary().display().to_string());
    let command = format!("stty cols {columns} rows 50; exec {binary} {}", words.join(" "));
    let output = Command::new("script")
        .args(["--quiet", "--return", "--command", &command, "/dev/null"])
        .env("NO_COLOR", "1")
        .env("TERM", "xterm")
        .env("SKEIN_URL", server)
        .stdin(Stdio::null())
        .output()
        .map_err(|error| format!("script, of util-linux, did not start: {error}"))?;
    let text = String::from_utf8(output.stdout).unwrap().replace('\r', "");
    assert!(output.status.success(), "{arguments:?}: {text}");
    Ok(text)
}

fn picture(name: &str, columns: usize) -> PathBuf {
    tests_dir().join(format!("golden/terminal/{name}.{columns}.txt"))
}

#[cfg(feature = "system")]
mod system {
    use super::*;

    #[test]
    fn answers_look_as_in_their_pictures() {
        let mut settings = nothing_is_cut();
        harness::merge(&mut settings, json!({ "multitenancy_enabled": false }));
        let server = Server::start(settings);
        let addresses = &server.client().addresses;
        let loaded = Command::new(harness::binary())
            .args(["load", "--url", &format!("http://{}", addresses.otlp_http)])
            .arg(shop())
            .output()
            .unwrap();
        assert!(loaded.status.success(), "{loaded:?}");
        let url = format!("http://{}", addresses.http);

        let of_window = |arguments: &[&'static str]| [arguments, &WINDOW].concat();
        let pictures: [(&str, Vec<&str>); 8] = [
            ("search", vec!["query", "{ status = error }"]),
            (
                "select",
                vec![
                    "query",
                    "{ resource.service.name = \"ts-seat-service\" && duration > 100ms } | select(resource.k8s.pod.name)",
                ],
            ),
            (
                "series",
                of_window(&[
                    "query",
                    "{ name =~ \"/api/.*\" } | quantile_over_time(duration, .95) by (name)",
                    "--step=10s",
                ]),
            ),
            ("chart", of_window(&["query", "{ } | rate()", "--step=10s"])),
            ("comparison", of_window(&["query", "{ } | compare({ status = error })"])),
            ("trace", vec!["trace", SLOW_TRACE]),
            ("failure", vec!["trace", FAILED_TRACE]),
            (
                "sql",
                vec![
                    "sql",
                    "SELECT * FROM spans WHERE duration_nanos > 1000000000 ORDER BY start_time, span_id",
                ],
            ),
        ];
        let mut wrong = Vec::new();
        for (name, arguments) in pictures {
            for columns in WIDTHS {
                let text = tools::required(printed(&url, &arguments, columns));
                let widest = text.lines().map(|line| line.chars().count()).max().unwrap_or(0);
                assert!(widest <= columns, "{name} has {widest} of {columns} columns:\n{text}");
                let path = picture(name, columns);
                if std::env::var_os("SKEIN_TEST_PICTURES").is_some() {
                    std::fs::write(&path, &text).unwrap();
                }
                let expected = std::fs::read_to_string(&path).unwrap_or_default();
                if text != expected {
                    wrong.push(format!("{}:\n{text}\ninstead of\n{expected}", path.display()));
                }
            }
        }
        assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
    }
}
