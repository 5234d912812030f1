//! The Python package and the notebooks, against a server with the recorded traces. The expected
//! values are in `notebooks/tests`. They are computed in Python from the recorded files.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::json;

use crate::support::{
    harness::{Server, Transport, binary, nothing_is_cut, tests_dir},
    tools,
};

/// The datasets that the notebooks query.
const DATASETS: [&str; 4] = ["genai", "shellci", "trainticket", "onlineboutique"];

fn notebooks() -> PathBuf {
    tests_dir().with_file_name("notebooks")
}

/// An environment with the package; in a folder of its own, so that the shared environment stays as
/// it is.
struct Package {
    python: PathBuf,
    dir: tempfile::TempDir,
}

impl Package {
    fn install() -> Self {
        let python = tools::python();
        let package = Self { python, dir: tempfile::tempdir().unwrap() };
        let pip =
            ["-m", "pip", "install", "--quiet", "--no-deps", "--no-build-isolation", "--target"];
        package.check(
            "pip",
            package.python_command().args(pip).arg(package.dir.path()).arg(notebooks()),
        );
        package
    }

    /// Python with the package, which leaves nothing beside the sources.
    fn python_command(&self) -> Command {
        let mut command = Command::new(&self.python);
        command
            .env("PYTHONPATH", self.dir.path())
            .env("PYTHONDONTWRITEBYTECODE", "1")
            .env("MPLBACKEND", "agg");
        command
    }

    /// Runs a command. If it fails, its output is shown.
    fn check(&self, what: &str, command: &mut Command) {
        let output =
            command.output().unwrap_or_else(|error| panic!("{what} did not start: {error}"));
        let printed = format!(
            "{}{}",
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        );
        assert!(output.status.success(), "{what} ended in {}:\n{printed}", output.status);
        println!("{what}:\n{printed}");
    }

    fn pytest(&self, folder: &Path, server: &Server) {
        let addresses = server.client().addresses;
        let mut command = self.python_command();
        command.args(["-m", "pytest", "-q", "-p", "no:cacheprovider", "--durations=8"]).arg(folder);
        command
            .env("SKEIN_URL", format!("http://{}", addresses.http))
            .env("SKEIN_FLIGHT_URL", format!("grpc://{}", addresses.grpc));
        command.env("SKEIN_OTLP_URL", format!("http://{}", addresses.otlp_http));
        self.check("pytest", &mut command);
    }
}

#[test]
fn the_package_and_the_notebooks_agree_with_the_recorded_traces() {
    let package = Package::install();
    let mut settings = nothing_is_cut();
    // The same limit as in notebooks/open.py, since one test reaches the default.
    settings["overrides"] = json!({ "defaults": { "read": { "max_sql_rows": 10_000_000 } } });
    let prices = std::fs::read(notebooks().join("prices.json")).unwrap();
    settings["llm"]["prices"] = serde_json::from_slice(&prices).unwrap();
    let server = Server::start(settings);
    for dataset in DATASETS {
        server.client().load(Transport::HttpProtobuf, dataset);
    }
    server.client().flush();
    package.pytest(&notebooks().join("tests"), &server);
}

#[test]
fn the_package_does_not_send_derived_columns() {
    let source = std::fs::read_to_string(notebooks().join("skein/outgoing.py")).unwrap();
    let (_, list) = source.split_once("DERIVED = (").unwrap();
    let (list, _) = list.split_once(')').unwrap();
    let listed: Vec<&str> = list.split('"').skip(1).step_by(2).collect();
    assert_eq!(listed, skein_spans::arrow::DERIVED);
}

#[test]
fn one_command_opens_the_notebooks() {
    let package = Package::install();
    let script = "import os, skein; print(skein.connect(tenant='genai').sql('SELECT count(*) AS spans FROM spans').to_pylist())";
    let mut command = package.python_command();
    command
        .arg(notebooks().join("open.py"))
        .arg("--binary")
        .arg(binary())
        .arg("--python")
        .arg(&package.python);
    command.args([
        "--datasets",
        "genai",
        "--",
        "python",
        "-c",
        &format!("{script}; assert os.environ['SKEIN_FLIGHT_URL'].startswith('grpc://')"),
    ]);
    let output = command.output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{printed}{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(printed.trim(), "[{'spans': 47}]");
}
