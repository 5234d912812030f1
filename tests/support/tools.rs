//! The programs of other projects that system tests run. `.ci/setup` installs them from the lists in
//! `tests/tools`. A test fails if one is missing.

use std::{
    io::{Seek, Write},
    net::{SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, Output, Stdio},
    sync::OnceLock,
};

use crate::support::{
    children,
    harness::{PATIENCE, tests_dir, until},
    ports::free_port,
};

/// Azurite's account and its published key.
pub const AZURE_ACCOUNT: &str = "devstoreaccount1";
pub const AZURE_KEY: &str =
    "Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw==";

fn run(command: &mut Command) -> Result<Output, String> {
    let output = children::output(command, Stdio::null())
        .map_err(|error| format!("{command:?} did not start: {error}"))?;
    if output.status.success() {
        return Ok(output);
    }
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    let tail: Vec<_> = stderr.lines().rev().take(5).collect();
    let tail = tail.into_iter().rev().collect::<Vec<_>>().join(" / ");
    Err(format!("{command:?} failed ({}): {tail}", output.status))
}

/// Returns the result of finding or starting a program. Fails with the command that installs it.
#[track_caller]
pub fn required<T>(found: Result<T, String>) -> T {
    super::assert_system_test();
    match found {
        Ok(found) => found,
        Err(reason) => {
            panic!("{reason}\nRun .ci/setup to install the programs of the system tests")
        }
    }
}

/// Fails unless all these programs are in the search path.
#[track_caller]
pub fn require(programs: &[&str]) {
    for program in programs {
        let found = Command::new(program).arg("--version").output();
        required(found.map_err(|error| format!("{program} did not start: {error}")));
    }
}

/// Returns the directory of an environment, which must have been installed from today's `list`.
fn installed(name: &str, list: &Path) -> PathBuf {
    let default = || std::env::home_dir().unwrap().join(".cache/skein/tools");
    let directory =
        std::env::var_os("SKEIN_TEST_TOOLS").map_or_else(default, PathBuf::from).join(name);
    let wanted = std::fs::read(list).unwrap();
    let is_current = std::fs::read(directory.join(".installed")).is_ok_and(|found| found == wanted);
    let reason = format!("{} is missing or out of date", directory.display());
    required(is_current.then_some(directory).ok_or(reason))
}

fn environment(list: &str) -> PathBuf {
    installed(list, &tests_dir().join("tools").join(list))
}

/// Returns a Python interpreter with the packages of `tests/tools/clients.pip`.
pub fn python() -> PathBuf {
    python_with("clients.pip")
}

/// Returns a Python interpreter with the packages of another list.
pub fn python_with(list: &str) -> PathBuf {
    environment(list).join("bin/python")
}

/// Returns a program from `tests/tools/programs.conda`.
pub fn program(name: &str) -> PathBuf {
    let paths = ["sbin", "bin"].map(|it| environment("programs.conda").join(it).join(name));
    required(paths.into_iter().find(|path| path.exists()).ok_or(format!("{name} is missing")))
}

/// Returns the directory in which Node.js finds the packages of `tests/tools/packages.npm`.
pub fn node_packages() -> PathBuf {
    environment("packages.npm")
}

/// Runs a program with `input` on its standard input. Returns its output.
pub fn run_with_input(command: &mut Command, input: &[u8]) -> String {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(input).unwrap();
    file.rewind().unwrap();
    let output = children::output(command, file).unwrap_or_else(|e| panic!("{command:?}: {e}"));
    let problem = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {problem}");
    String::from_utf8(output.stdout).unwrap()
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
    let python = python();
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
    let script = node_packages().join("node_modules/azurite/dist/src/blob/main.js");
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

/// Returns the directory with the web UI's packages. `sources` are copied there once per run.
pub fn node_project(source: &Path, sources: &[&str]) -> &'static Path {
    static FOUND: OnceLock<PathBuf> = OnceLock::new();
    FOUND.get_or_init(|| {
        let folder = installed("ui", &source.join("package-lock.json"));
        // A source that is gone must not stay in the copy.
        let old = sources.iter().map(|name| folder.join(name));
        run(Command::new("rm").args(["-rf", "--"]).args(old)).unwrap();
        let from = sources.iter().map(|name| source.join(name));
        run(Command::new("cp").args(["-R", "--"]).args(from).arg(&folder)).unwrap();
        folder
    })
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
