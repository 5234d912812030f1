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

/// Runs a script of `package.json`. If it fails, the panic has its output.
fn npm(folder: &Path, script: &str, variables: &[(&str, &str)]) {
    let output = Command::new("npm")
        .args(["run", "--silent", script])
        .current_dir(folder)
        .envs(variables.iter().copied())
        .output()
        .unwrap();
    let text = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "npm run {script}:\n{}", String::from_utf8_lossy(&text));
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
    npm(folder, "test", &[]);
    npm(folder, "build", &[]);
    let (built, committed) = (files(&folder.join("dist")), files(&source().join("dist")));
    let names = |files: &[(String, Vec<u8>)]| -> Vec<String> {
        files.iter().map(|(name, _)| name.clone()).collect()
    };
    assert_eq!(names(&built), names(&committed), "run `npm run build` in ui/ and commit dist/");
    assert!(built == committed, "run `npm run build` in ui/ and commit dist/");
}

#[test]
fn people_find_the_cause_with_the_page() {
    let folder = tools::node_project(&source(), &SOURCES);
    let chromium = tools::required(tools::chromium());
    let server = Server::start(json!({ "multitenancy_enabled": false }));
    let addresses = server.client().addresses;
    let variables = [
        ("SKEIN_URL", format!("http://{}", addresses.http)),
        ("SKEIN_OTLP", format!("http://{}", addresses.otlp_http)),
        ("CHROMIUM", chromium),
        // Tests that need other settings start a server of their own.
        ("SKEIN", binary().display().to_string()),
    ];
    let variables = variables.each_ref().map(|(name, value)| (*name, value.as_str()));
    npm(folder, "browse", &variables);
}
