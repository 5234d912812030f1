//! The page in the binary: it is built from the current sources, and people find what they look for
//! with it. The tests themselves are in `ui/tests`. This file gives them what they need: the
//! packages of Node.js and a running server.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::json;

use crate::support::{
    harness::{Server, binary, tests_dir},
    tools,
};

/// The packages and sources that building and testing the page take.
const SOURCES: [&str; 8] = [
    "package.json",
    "package-lock.json",
    "tsconfig.json",
    "biome.json",
    "build.mjs",
    "dev.mjs",
    "app",
    "tests",
];

fn source() -> PathBuf {
    tests_dir().parent().expect("the folder of the repository").join("ui")
}

/// Runs a command. If it fails, the panic has its output.
fn run(command: &mut Command) {
    let output = command.output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{command:?}:\n{}", String::from_utf8_lossy(&text));
}

/// Runs a script of `package.json`.
fn npm(folder: &Path, script: &str) {
    run(Command::new("npm").args(["run", "--silent", script]).current_dir(folder));
}

/// Returns the command that runs one file of browser tests. Each file is a test of its own here, so that
/// they run concurrently.
fn browse(file: &str) -> Command {
    let mut command = Command::new("node");
    command
        .args(["--test", "--test-reporter=spec", &format!("tests/{file}")])
        .current_dir(tools::node_project(&source(), &SOURCES))
        .env("CHROMIUM", tools::required(tools::chromium()))
        // Tests that need other settings start a server of their own.
        .env("SKEIN", binary());
    command
}

fn files(folder: &Path) -> Vec<(String, Vec<u8>)> {
    let mut files: Vec<_> = fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap())
        .map(|entry| {
            (entry.file_name().to_string_lossy().into_owned(), fs::read(entry.path()).unwrap())
        })
        .collect();
    files.sort();
    files
}

#[test]
fn the_page_is_what_its_sources_build() {
    let folder = tools::node_project(&source(), &SOURCES);
    npm(folder, "test");
    npm(folder, "build");
    let (built, committed) = (files(&folder.join("dist")), files(&source().join("dist")));
    let names = |files: &[(String, Vec<u8>)]| -> Vec<String> {
        files.iter().map(|(name, _)| name.clone()).collect()
    };
    assert_eq!(names(&built), names(&committed), "run `npm run build` in ui/ and commit dist/");
    assert!(built == committed, "run `npm run build` in ui/ and commit dist/");
}

#[test]
fn people_find_the_cause_with_the_page() {
    let server = Server::start(json!({ "multitenancy_enabled": false }));
    let addresses = server.client().addresses;
    run(browse("browser.mjs")
        .env("SKEIN_URL", format!("http://{}", addresses.http))
        .env("SKEIN_OTLP", format!("http://{}", addresses.otlp_http)));
}

#[test]
fn people_follow_messages_models_and_alerts() {
    run(&mut browse("details.mjs"));
}

#[test]
fn figures_and_links_agree_with_the_spans_that_were_sent() {
    run(&mut browse("figures.mjs"));
}

#[test]
fn a_login_ends_completely() {
    run(&mut browse("logins.mjs"));
}

#[test]
fn old_or_partial_data_never_looks_current() {
    run(&mut browse("states.mjs"));
}
