//! All artifacts have one version, and the binary knows its commit however it is built.

use std::{fs, path::Path, process::Command};

use serde_json::json;

use crate::support::{
    harness::{self, Server, tests_dir, wait},
    ports::free_port,
    tools,
};

/// Runs a script in `dir`, outside of the build that runs this test. Returns its trimmed output.
fn shell(dir: &Path, script: &str) -> String {
    let mut command = Command::new("sh");
    command.args(["-ec", script]).current_dir(dir);
    for variable in ["SKEIN_COMMIT", "CARGO_TARGET_DIR", "RUSTC_WORKSPACE_WRAPPER"] {
        command.env_remove(variable);
    }
    command.env("GIT_CONFIG_GLOBAL", "/dev/null").env("ROOT", tests_dir().with_file_name(""));
    tools::run_with_input(&mut command, b"").trim().to_owned()
}

#[test]
fn the_chart_and_the_wheel_have_the_version_of_the_binary() {
    tools::require(&["python3"]);
    let checked = shell(&tests_dir(), "python3 -B ../deploy/packages/version.py");
    assert_eq!(checked, env!("CARGO_PKG_VERSION"));
}

#[test]
fn a_process_names_its_version_and_commit_everywhere() {
    let printed = crate::clients::cli::stdout(&crate::clients::cli::run(&["-version"]));
    let number = env!("CARGO_PKG_VERSION");
    let commit = printed.strip_prefix(&format!("skein, version {number} (revision: ")).unwrap();
    let commit = commit.strip_suffix(")\n").unwrap();
    // `.ci/cargo` sets the variable.
    let given = std::env::var("SKEIN_COMMIT").unwrap_or_default();
    assert!(given.is_empty() || given.starts_with(commit), "{printed}");
    let full = if commit == "unknown" { number.to_owned() } else { format!("{number}+{commit}") };

    let gossip = free_port();
    let server = Server::start(json!({
        "target": "scalable-single-binary",
        "memberlist": {
            "bind_addr": ["127.0.0.1"], "bind_port": gossip, "advertise_addr": "127.0.0.1",
            "join_members": [format!("127.0.0.1:{gossip}")],
        },
        "cluster": { "listen_address": "127.0.0.1", "listen_port": 0, "timer_speedup": harness::TIMER_SPEEDUP },
    }));
    let page = |path: &str| wait(server.client().get("", path, &[]));
    for path in ["/memberlist", "/metrics", "/status/version"] {
        assert!(page(path).text().contains(&full), "{path} lacks {full}");
    }
    // Grafana enables features by `version`, so it stays a version of Tempo.
    let info = page("/api/status/buildinfo").json();
    assert!(info["version"].as_str().unwrap().starts_with("2."), "{info}");
    assert_eq!(info["revision"], format!("skein-{full}"));
}

/// Makes a repository with the real macro, a program that prints its commit, and a test.
const REPOSITORY: &str = r#"
mkdir -p repo/src repo/tests repo/server/commit && cd repo
cp -R "$ROOT/server/commit/src" server/commit && cp "$ROOT/.gitattributes" "$ROOT/.gitignore" .
package() { printf '[package]\nname = "%s"\nedition = "2024"\n%b\n' "$1" "$2"; }
package skein-commit '[lib]\nproc-macro = true' > server/commit/Cargo.toml
package probe '[workspace]\n[dependencies]\nskein-commit.path = "server/commit"' > Cargo.toml
echo 'fn main() { println!("{}", skein_commit::commit!()) }' > src/main.rs
touch tests/black_box.rs
git init --quiet . && git config user.name test && git config user.email test@localhost
git add . && git commit --quiet --message first
"#;

#[test]
fn the_commit_follows_head_and_rebuilds_only_the_binary() {
    tools::require(&["git"]);
    let dir = tempfile::tempdir().unwrap();
    shell(dir.path(), REPOSITORY);
    let repo = dir.path().join("repo");
    let head = || shell(&repo, "git rev-parse HEAD")[..8].to_owned();
    let build = "cargo test --offline --quiet --test black_box --no-run --message-format=json";
    shell(&repo, build);
    let commit = "git commit --quiet --allow-empty --message next";
    for step in [commit, "git pack-refs --all", commit, "git checkout --quiet --detach HEAD~"] {
        let messages = shell(&repo, &format!("{step}; {build}"));
        let mut rebuilt = messages.lines().filter(|line| line.contains(r#""fresh":false"#));
        assert!(rebuilt.all(|line| line.contains(r#""kind":["bin"]"#)), "{step}: {messages}");
        assert_eq!(shell(&repo, "target/debug/probe"), head(), "{step}");
    }
    assert!(!shell(&repo, build).contains(r#""fresh":false"#));
    let given = format!("SKEIN_COMMIT=0123456789 {build} >/dev/null; target/debug/probe");
    assert_eq!(shell(&repo, &given), "01234567");

    let install = "CARGO_HOME=${PWD%/*}/home cargo install -q --debug --git file://$PWD probe";
    assert_eq!(shell(&repo, &format!("{install}; ../home/bin/probe")), head());

    // The unpacked sources lie inside a repository, which must not count as theirs.
    let run = "cargo build --offline --quiet; target/debug/probe";
    let archive = format!("mkdir archive; git archive HEAD | tar -xC archive; cd archive; {run}");
    assert_eq!(shell(&repo, &archive), head());
    let placeholder = "server/commit/src/archived-commit";
    fs::write(repo.join("archive").join(placeholder), "$Format:%H$").unwrap();
    assert_eq!(shell(&repo.join("archive"), run), "");
}
