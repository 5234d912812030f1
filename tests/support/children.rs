//! Waits for child processes with a deadline, so that a program that hangs fails its test.

use std::{
    fs,
    io::{self, Read},
    process::{Child, Command, ExitStatus, Output, Stdio},
    sync::mpsc,
    time::{Duration, Instant},
};

use super::harness::hang_timeout;

/// Works like [`Command::output`]. After [`hang_timeout`], it kills the program and fails with what
/// that has printed.
pub fn output(command: &mut Command, stdin: impl Into<Stdio>) -> io::Result<Output> {
    output_within(command.stdin(stdin), hang_timeout())
}

fn output_within(command: &mut Command, timeout: Duration) -> io::Result<Output> {
    let deadline = Instant::now() + timeout;
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let pipes: [Box<dyn Read + Send>; 2] =
        [Box::new(child.stdout.take().unwrap()), Box::new(child.stderr.take().unwrap())];
    let (sender, chunks) = mpsc::channel();
    for (at, mut pipe) in pipes.into_iter().enumerate() {
        let sender = sender.clone();
        std::thread::spawn(move || {
            let mut buffer = [0; 8192];
            while let Ok(length @ 1..) = pipe.read(&mut buffer) {
                let _ = sender.send((at, buffer[..length].to_vec()));
            }
        });
    }
    drop(sender);
    let mut printed = [Vec::new(), Vec::new()];
    // A process that the program has left behind can keep the pipes open after its end.
    let is_closed = loop {
        let Some(left) = deadline.checked_duration_since(Instant::now()) else { break false };
        match chunks.recv_timeout(left) {
            Ok((at, chunk)) => printed[at].extend(chunk),
            Err(error) => break error == mpsc::RecvTimeoutError::Disconnected,
        }
    };
    let problem = match wait_until(&mut child, deadline) {
        Ok(status) if is_closed => {
            let [stdout, stderr] = printed;
            return Ok(Output { status, stdout, stderr });
        }
        Ok(status) => format!("it has ended ({status}), but another process holds its output open"),
        Err(killed) => killed,
    };
    let [stdout, stderr] = printed
        .map(|it| String::from_utf8_lossy(&it[it.len().saturating_sub(4000)..]).into_owned());
    panic!(
        "a program hung for {timeout:?}: {problem}\nstderr: {stderr}\nstdout: {stdout}\n{command:?}"
    );
}

/// Waits for a process that was asked to stop. Errors: it was killed after [`hang_timeout`].
pub fn wait_for_exit(child: &mut Child) -> Result<ExitStatus, String> {
    wait_until(child, Instant::now() + hang_timeout())
}

/// At the deadline, kills the process and its descendants, and returns their command lines.
fn wait_until(child: &mut Child, deadline: Instant) -> Result<ExitStatus, String> {
    loop {
        if let Some(status) = child.try_wait().unwrap() {
            return Ok(status);
        }
        if Instant::now() > deadline {
            break;
        }
        std::thread::park_timeout(Duration::from_millis(5));
    }
    let pids = with_descendants(child.id().to_string());
    let mut killed = "killed these processes:".to_owned();
    for pid in &pids {
        let arguments = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        killed += &format!("\n{pid} {:.200}", arguments.replace(['\0', '\n'], " "));
    }
    // A minimal system has `kill` only in its shell.
    drop(Command::new("sh").args(["-c", &format!("kill -KILL {}", pids.join(" "))]).status());
    drop(child.wait());
    Err(killed)
}

fn with_descendants(pid: String) -> Vec<String> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let lists = threads.filter_map(|it| fs::read_to_string(it.path().join("children")).ok());
    let mut all = vec![pid];
    for list in lists {
        all.extend(list.split_whitespace().flat_map(|it| with_descendants(it.to_owned())));
    }
    all
}

#[test]
#[should_panic(expected = "killed these processes")]
fn a_program_that_hangs_fails_its_test() {
    drop(output_within(Command::new("sleep").arg("600"), Duration::ZERO));
}
