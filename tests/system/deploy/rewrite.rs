//! Turns files that are written for containers into files for processes of this machine.

use std::{path::Path, process::Command};

use serde_json::{Value, json};

use crate::support::harness;

/// Returns the first three numbers of addresses for the containers of one test. All of 127.0.0.0/8
/// leads to this machine.
pub fn network() -> String {
    format!("127.{}.{}", rand::random_range(1..255), rand::random_range(0..255))
}

/// Replaces `from` where a word begins with it and `ends` accepts the character behind it. The end
/// of the text is always accepted.
fn replace(text: &str, from: &str, to: &str, ends: impl Fn(char) -> bool) -> String {
    let (mut made, mut rest) = (String::new(), text);
    while let Some(place) = rest.find(from) {
        let (before, after) = (&rest[..place], &rest[place + from.len()..]);
        let begins = !before.ends_with(|c: char| c.is_ascii_alphanumeric() || "-._".contains(c));
        made += before;
        made += if begins && after.chars().next().is_none_or(&ends) { to } else { from };
        rest = after;
    }
    made + rest
}

/// Replaces `host:PORT` by an address. `to` gets the port.
pub fn address(text: &str, host: &str, to: impl Fn(&str) -> String) -> String {
    let (mut made, from) = (text.to_owned(), format!("{host}:"));
    let is_port = |part: &&str| part.starts_with(|c: char| c.is_ascii_digit());
    let ports: Vec<&str> = text.split(&from).skip(1).filter(is_port).collect();
    for port in ports {
        let port = port.split(|c: char| !c.is_ascii_digit()).next().unwrap();
        made = replace(&made, &format!("{from}{port}"), &to(port), |c| !c.is_ascii_digit());
    }
    made
}

/// Moves paths of the container's root folder below `root`.
pub fn paths(text: &str, root: &Path) -> String {
    // `root` itself may begin with one of these folders. So mark all places first, and insert
    // `root` last.
    let folders = ["/etc/", "/var/", "/tmp/", "/conf/", "/runtime-config/", "/tls/", "/access/"];
    let marked = folders.iter().fold(text.to_owned(), |text, folder| {
        replace(&text, folder, &format!("\0{folder}"), |_| true)
    });
    marked.replace('\0', root.to_str().unwrap())
}

/// Returns the command line of a container whose root folder is `root`.
pub fn arguments(arguments: &Value, root: &Path) -> Vec<String> {
    let arguments: Vec<String> = serde_json::from_value(arguments.clone()).unwrap();
    // The other processes of nginx would outlive the first one when a test kills it.
    let single = "daemon off; master_process off;";
    arguments.iter().map(|it| paths(it, root).replace("daemon off;", single)).collect()
}

/// Returns the settings in `text`, with which Skein uses only the address `ip`. Each container has
/// a host name of its own: `name`.
pub fn settings(text: &str, ip: &str, name: &str) -> Value {
    let mut settings: Value = serde_yaml_ng::from_str(text).unwrap();
    harness::merge(
        &mut settings,
        json!({
            "server": { "http_listen_address": ip, "grpc_listen_address": ip, "log_level": "warn" },
            "cluster": { "listen_address": ip },
            "memberlist": { "bind_addr": [ip], "advertise_addr": ip, "node_name": name },
        }),
    );
    settings
}

/// Returns the version of the installed nginx, as a number that can be compared. Errors: it is not
/// installed.
pub fn nginx_version() -> Result<u32, String> {
    let output = Command::new(crate::support::tools::program("nginx")).arg("-v").output();
    let output = output.map_err(|error| format!("nginx does not start: {error}"))?;
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    let numbers = text.split('/').nth(1).unwrap_or_default().trim().split('.');
    let numbers = numbers.map(|number| number.parse::<u32>().unwrap_or_default());
    Ok(numbers.fold(0, |version, number| version * 1000 + number))
}

/// The first version that knows `http2 on`, and speaks HTTP/1 and HTTP/2 on one port without TLS.
pub const NEW_NGINX: u32 = 1_025_001;

/// Has nginx listen on `ip` only. Before [`NEW_NGINX`], `http2` stands in the line of the port, as
/// `deploy/README.md` says.
pub fn nginx(text: &str, ip: &str, version: u32) -> String {
    // By default, some builds of nginx change to a group `nobody`, which Debian does not have.
    let group = Command::new("id").args(["-gn", "nobody"]).output().unwrap().stdout;
    let user = format!("user nobody {};\n", String::from_utf8(group).unwrap().trim());
    let text = user + &text.replace("listen ", &format!("listen {ip}:"));
    if version < NEW_NGINX {
        text.replace(" ssl;", " ssl http2;").replace("http2 on;", "")
    } else {
        text
    }
}

#[test]
fn only_addresses_and_paths_are_replaced() {
    let local = |port: &str| format!("127.0.0.9:{port}");
    let text = "ingester: x\nurl: http://ingester:3200/a, my-ingester:3200, \"ingester:32\"";
    let expected = "ingester: x\nurl: http://127.0.0.9:3200/a, my-ingester:3200, \"127.0.0.9:32\"";
    assert_eq!(address(text, "ingester", local), expected);
    assert_eq!(
        paths("a /etc/b -c=/tmp/d x/etc/e", Path::new("/r")),
        "a /r/etc/b -c=/r/tmp/d x/etc/e"
    );
}
