//! Programs of other projects that tests run: servers of the object stores' protocols, and readers
//! of Parquet. They are installed once into the target folder; a test that cannot have them says
//! why and is skipped, or fails under `SKEIN_REQUIRE_STORES=1`.

use std::{
    io::{Seek, Write},
    net::{SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, Output, Stdio},
    sync::OnceLock,
};

pub use skein_testkit::skip::{or_skip, or_skip_on_this_machine};

use crate::support::{
    harness::{PATIENCE, until},
    ports::free_port,
};

/// The Python packages that the tests need, with the versions for which the tests were written.
const PYTHON_PACKAGES: [&str; 21] = [
    "moto[server]==5.2.5",
    "pyarrow==26.0.1",
    "duckdb==2.0.0",
    "mcp==2.3.0",
    "grpcio-tools==1.85.1",
    "pandas==3.1.1",
    "polars==2.1.0",
    // For Flight SQL.
    "adbc-driver-manager==1.13.0",
    "adbc-driver-flightsql==1.13.0",
    // Superset's driver.
    "flightsql-dbapi==0.2.2",
    "sqlalchemy==1.4.54",
    // For the notebooks and their package.
    "matplotlib==3.11.2",
    "nbclient==0.11.0",
    "ipykernel==7.4.0",
    "opentelemetry-proto==1.45.2",
    "pytest==9.2.0",
    "mypy==2.4.1",
    "ruff==0.17.8",
    "flit_core==4.2.0",
    // Exporters.
    "opentelemetry-exporter-otlp-proto-grpc==1.45.2",
    "opentelemetry-exporter-otlp-proto-http==1.45.2",
];
/// The modules of these packages that several processes import.
const PYTHON_MODULES: &str = "adbc_driver_flightsql.dbapi, duckdb, grpc, ipykernel.kernelapp, \
    matplotlib.backends.backend_agg, matplotlib.pyplot, moto.s3.urls, moto.server, \
    opentelemetry.proto.collector.trace.v1.trace_service_pb2, pandas, polars, pyarrow.dataset, \
    pyarrow.flight, pyarrow.pandas_compat, pyarrow.parquet";
const AZURITE: &str = "azurite@3.35.0";

/// Azurite's account and its published key.
pub const AZURE_ACCOUNT: &str = "devstoreaccount1";
pub const AZURE_KEY: &str =
    "Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw==";

fn target_dir() -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR"))
        .parent()
        .expect("a folder in the target folder")
        .to_owned()
}

fn run(command: &mut Command) -> Result<Output, String> {
    let output = command
        .stdin(Stdio::null())
        .output()
        .map_err(|error| format!("{command:?} did not start: {error}"))?;
    if output.status.success() {
        return Ok(output);
    }
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    let tail: Vec<_> = stderr.lines().rev().take(5).collect();
    let tail = tail.into_iter().rev().collect::<Vec<_>>().join(" / ");
    Err(format!("{command:?} failed ({}): {tail}", output.status))
}

/// Installs into `folder` unless a former run did so with the same `wanted` text.
fn installed(
    folder: &Path,
    wanted: &str,
    install: impl FnOnce() -> Result<(), String>,
) -> Result<(), String> {
    // Tests run at the same time, and two installations into one folder would damage each other.
    let lock = std::fs::File::create(folder.with_extension("lock")).unwrap();
    lock.lock().unwrap();
    let mark = folder.join(".installed");
    if std::fs::read_to_string(&mark).is_ok_and(|found| found == wanted) {
        return Ok(());
    }
    install()?;
    std::fs::write(&mark, wanted).map_err(|error| format!("{}: {error}", mark.display()))
}

/// Returns the interpreter of a Python environment with what the tests need. Modules are run with
/// `-m`: installed scripts name the folder they were installed in, and a target folder may move.
pub fn python() -> Result<PathBuf, String> {
    static FOUND: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    FOUND
        .get_or_init(|| install_python("test-venv", &PYTHON_PACKAGES, Bytecode::Of(PYTHON_MODULES)))
        .clone()
}

/// Returns the interpreter of a separate Python environment, for packages that conflict with
/// others.
pub fn python_with(folder: &str, packages: &[&str]) -> Result<PathBuf, String> {
    install_python(folder, packages, Bytecode::All)
}

/// The modules that an installation compiles. Large packages have thousands that no test imports.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Bytecode {
    All,
    /// These comma-separated modules and their imports.
    Of(&'static str),
    None,
}

/// Works like [`python_with`], but compiles only the modules of `bytecode`.
pub fn install_python(
    folder: &str,
    packages: &[&str],
    bytecode: Bytecode,
) -> Result<PathBuf, String> {
    let folder = target_dir().join(folder);
    let python = folder.join("bin/python");
    installed(&folder, &packages.join(" "), || {
        run(Command::new("python3").args(["-m", "venv"]).arg(&folder))?;
        let pip = ["-m", "pip", "install", "--quiet", "--disable-pip-version-check"];
        let compile = if bytecode == Bytecode::All { "--compile" } else { "--no-compile" };
        run(Command::new(&python).args(pip).arg(compile).args(packages))?;
        if let Bytecode::Of(modules) = bytecode {
            // Tests cannot cache bytecode themselves where PYTHONDONTWRITEBYTECODE is set. `-I` ignores it.
            run(Command::new(&python).args(["-I", "-c"]).arg(format!("import {modules}")))?;
        }
        Ok(())
    })?;
    Ok(python)
}

/// Installs packages of conda-forge. Returns the folder that has their programs.
pub fn conda(folder: &str, packages: &[&str]) -> Result<PathBuf, String> {
    let folder = target_dir().join(folder);
    installed(&folder, &packages.join(" "), || {
        let create = ["create", "--yes", "--quiet", "--channel", "conda-forge", "--prefix"];
        run(Command::new("micromamba").args(create).arg(&folder).args(packages)).map(drop)
    })?;
    Ok(folder.join("bin"))
}

/// Runs a program with `input` on its standard input. Returns its output.
pub fn run_with_input(command: &mut Command, input: &[u8]) -> String {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(input).unwrap();
    file.rewind().unwrap();
    let output = command.stdin(file).output().unwrap_or_else(|e| panic!("{command:?}: {e}"));
    let problem = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {problem}");
    String::from_utf8(output.stdout).unwrap()
}

/// Does `helm template NAME CHART --namespace NAMESPACE --values FILE`, with Helm's library.
const HELM_TEMPLATE: &str = r#"
import sys, helm_python, yaml
_, _, name, chart, _, namespace, _, values = sys.argv
with helm_python.Chart.load(chart) as chart:
    made = chart.render(yaml.safe_load(open(values)), name=name, namespace=namespace)
    print("\n---\n".join(text for path, text in made.items() if path.endswith(".yaml")))
"#;

/// Helm: the one in the search path, one from conda-forge, or at least `helm template` from PyPI.
pub fn helm() -> Result<PathBuf, String> {
    static FOUND: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    let find = || {
        let starts = |name: &str| Command::new(name).arg("version").output().is_ok();
        if starts("helm") {
            return Ok("helm".into());
        }
        if starts("micromamba") {
            return Ok(conda("test-helm", &["kubernetes-helm"])?.join("helm"));
        }
        let python =
            python_with("test-helm-template", &["helm-python-sdk==0.2.2", "pyyaml==6.0.3"])?;
        let program = python.with_file_name("helm");
        let text = format!("#!{}{HELM_TEMPLATE}", python.display());
        std::fs::write(&program, text).map_err(|error| error.to_string())?;
        run(Command::new("chmod").arg("+x").arg(&program))?;
        Ok(program)
    };
    FOUND.get_or_init(find).clone()
}

/// Returns a folder in which Node.js finds packages.
pub fn node_with(folder: &str, packages: &[&str]) -> Result<PathBuf, String> {
    let folder = target_dir().join(folder);
    std::fs::create_dir_all(&folder).map_err(|error| error.to_string())?;
    installed(&folder, &packages.join(" "), || {
        let npm = ["install", "--no-audit", "--no-fund", "--prefix"];
        run(Command::new("npm").args(npm).arg(&folder).args(packages)).map(drop)
    })?;
    Ok(folder)
}

/// Returns the script of Azurite's blob server.
fn azurite() -> Result<PathBuf, String> {
    static FOUND: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    let folder = FOUND.get_or_init(|| node_with("test-azurite", &[AZURITE])).clone()?;
    Ok(folder.join("node_modules/azurite/dist/src/blob/main.js"))
}

/// A server of another project; ends when dropped.
pub struct Helper {
    child: Child,
    pub address: SocketAddr,
    /// Where it keeps its files.
    _dir: tempfile::TempDir,
}

impl Drop for Helper {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Helper {
    /// Starts the command that is made for a free port and a new folder, and waits until it listens.
    pub fn start(command: impl FnOnce(u16, &Path) -> Command) -> Result<Self, String> {
        let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
        let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
        let mut command = command(address.port(), dir.path());
        let log =
            std::fs::File::create(dir.path().join("log")).map_err(|error| error.to_string())?;
        command
            .stdin(Stdio::null())
            .stdout(log.try_clone().map_err(|error| error.to_string())?)
            .stderr(log);
        let child =
            command.spawn().map_err(|error| format!("{command:?} did not start: {error}"))?;
        let mut helper = Self { child, address, _dir: dir };
        until(&format!("{command:?} to listen on {address}"), PATIENCE, || {
            if let Some(status) = helper.child.try_wait().unwrap() {
                let log =
                    std::fs::read_to_string(helper._dir.path().join("log")).unwrap_or_default();
                panic!("{command:?} ended in {status}: {log}");
            }
            TcpStream::connect(address).is_ok()
        });
        Ok(helper)
    }
}

/// Returns an S3 server with an empty bucket.
pub fn start_s3(bucket: &str) -> Result<Helper, String> {
    let python = python()?;
    let helper = Helper::start(|port, dir| {
        let mut command = Command::new(&python);
        command
            .args(["-m", "moto.server", "-H", "127.0.0.1", "-p", &port.to_string()])
            .current_dir(dir);
        command
    })?;
    let script = "import sys, urllib.request as u; u.urlopen(u.Request(sys.argv[1], method='PUT'), timeout=60)";
    run(Command::new(&python).args([
        "-c",
        script,
        &format!("http://{}/{bucket}", helper.address),
    ]))?;
    Ok(helper)
}

/// Returns an Azure blob server with an empty container.
pub fn start_azure(container: &str) -> Result<Helper, String> {
    let script = azurite()?;
    let helper = Helper::start(|port, dir| {
        let mut command = Command::new("node");
        command.arg(script).args(["--blobHost", "127.0.0.1", "--blobPort", &port.to_string()]);
        command
            .args([
                "--inMemoryPersistence",
                "--skipApiVersionCheck",
                "--silent",
                "--disableTelemetry",
            ])
            .current_dir(dir);
        command
    })?;
    run(Command::new("node").args([
        "-e",
        CREATE_CONTAINER,
        &format!("http://{}", helper.address),
        AZURE_ACCOUNT,
        AZURE_KEY,
        container,
    ]))?;
    Ok(helper)
}

/// Creates a container, signed with the account's key (Azure Storage, "Authorize with Shared Key").
const CREATE_CONTAINER: &str = r"
const [base, account, key, container] = process.argv.slice(1);
const date = new Date().toUTCString(), version = '2021-08-06';
const headers = `x-ms-date:${date}\nx-ms-version:${version}`;
const text = 'PUT\n'.padEnd(15, '\n') + `${headers}\n/${account}/${account}/${container}\nrestype:container`;
const signature = require('crypto').createHmac('sha256', Buffer.from(key, 'base64')).update(text).digest('base64');
const http = require('http');
const Authorization = `SharedKey ${account}:${signature}`;
const options = { method: 'PUT', headers: { 'x-ms-date': date, 'x-ms-version': version, 'Content-Length': 0, Authorization } };
http.request(`${base}/${account}/${container}?restype=container`, options, response => {
  response.on('data', data => process.stderr.write(data));
  response.on('end', () => process.exit(response.statusCode === 201 ? 0 : 1));
}).end();
";

/// Runs a Python script. Returns its output.
pub fn run_python(python: &Path, script: &str, arguments: &[&str]) -> String {
    let output = run(Command::new(python).args(["-c", script]).args(arguments))
        .unwrap_or_else(|problem| panic!("{problem}"));
    String::from_utf8(output.stdout).unwrap()
}

/// Runs a JavaScript program that can use the packages of `folder`. Returns its output.
pub fn run_node(folder: &Path, script: &str, arguments: &[&str]) -> String {
    let output =
        run(Command::new("node").current_dir(folder).args(["-e", script, "--"]).args(arguments))
            .unwrap_or_else(|problem| panic!("{problem}"));
    String::from_utf8(output.stdout).unwrap()
}

/// Returns a copy of the page's Node project with its packages installed, in the target folder. The
/// packages stay from run to run; `sources` are copied once per run.
pub fn node_project(source: &Path, sources: &[&str]) -> Result<PathBuf, String> {
    static FOUND: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    let found = FOUND.get_or_init(|| {
        let folder = target_dir().join("test-ui");
        std::fs::create_dir_all(&folder).map_err(|error| error.to_string())?;
        // A source that is gone must not stay in the copy.
        let old = sources.iter().map(|name| folder.join(name));
        run(Command::new("rm").args(["-rf", "--"]).args(old))?;
        let from = sources.iter().map(|name| source.join(name));
        run(Command::new("cp").args(["-R", "--"]).args(from).arg(&folder))?;
        let lock = std::fs::read_to_string(source.join("package-lock.json"))
            .map_err(|error| error.to_string())?;
        installed(&folder, &lock, || {
            run(Command::new("npm").args(["ci", "--no-audit", "--no-fund"]).current_dir(&folder))
                .map(drop)
        })?;
        Ok(folder)
    });
    found.clone()
}

/// Returns the path of Chromium: what `CHROMIUM` names, or the first one in the search path.
pub fn chromium() -> Result<String, String> {
    let names = ["chromium", "chromium-browser", "google-chrome"].map(str::to_owned);
    let names = std::env::var("CHROMIUM").into_iter().chain(names);
    let works = |name: &String| Command::new(name).arg("--version").output().is_ok();
    let name = names.into_iter().find(works).ok_or("Chromium is not installed")?;
    let found = run(Command::new("sh").args(["-c", "command -v \"$0\"", &name]))?;
    Ok(String::from_utf8_lossy(&found.stdout).trim().to_owned())
}
