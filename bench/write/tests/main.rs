//! Runs the benchmark as a user does.
#![allow(clippy::unwrap_used)]

use std::{path::Path, process::Command};

fn bench(file: &str, directory: &Path) -> std::process::Output {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(file);
    let mut command = Command::new(env!("CARGO_BIN_EXE_skein-write-bench"));
    command.arg(file).arg("--dir").arg(directory).output().unwrap()
}

fn bytes_below(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.map(|entry| bytes_below(&entry.unwrap().path())).sum(),
        Err(_) => path.metadata().unwrap().len(),
    }
}

#[test]
fn the_listed_bytes_are_those_on_the_disk() {
    let temporary = tempfile::tempdir().unwrap();
    let directory = temporary.path().join("run");
    let output = bench("tests/data/nodedb.otlp.zst", &directory);
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    let number = |line: Option<&str>, at: usize| -> f64 {
        line.unwrap().split_whitespace().nth(at).unwrap().parse().unwrap()
    };
    for stage in ["wal", "flush"] {
        assert!(number(text.lines().find(|line| line.starts_with(stage)), 4) > 0.0, "{text}");
    }
    let listed = number(text.lines().next(), 0) * number(text.lines().last(), 0);
    // The metas and the manifest are not listed.
    let unlisted = bytes_below(&directory.join("blocks")) as f64 - listed;
    assert!((0.0..10_000.0).contains(&unlisted), "{unlisted} bytes\n{text}");
}

#[test]
fn a_file_without_requests_is_named() {
    let temporary = tempfile::tempdir().unwrap();
    let output = bench("README.md", &temporary.path().join("run"));
    let error = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success() && error.contains("README.md"), "{error}");
}
