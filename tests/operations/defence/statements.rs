//! No SQL statement ends the process or keeps its threads and memory.

mod generated;
mod many_groups;
mod patterns;
mod planning;
mod sizes;
mod stored_text;
mod timeouts;
mod wide_rows;

use serde_json::{Value, json};

use crate::support::{
    harness::{Client, Compression, Server, Transport, wait},
    otlp::{self, attribute, text},
};

const TENANT: &str = "shop";
const START: u64 = 1_700_000_000_000_000_000;
/// The memory of the process. Its queries get a quarter.
const LIMIT_BYTES: u64 = 512 << 20;
/// The length of the resource attribute `long`.
const LONG_BYTES: usize = 100_000;

/// Starts a server with little memory and `spans` spans. `read` has the limits of statements.
fn small_server(spans: u64, read: Value) -> Server {
    let server = Server::start(json!({
        "memory": { "limit_bytes": LIMIT_BYTES },
        "overrides": { "defaults": { "read": read } },
    }));
    load(server.client(), spans);
    server
}

/// Sends spans with three names, in traces of ten. They share a resource with a long attribute.
fn load(client: &Client, spans: u64) {
    let span = |at: u64| {
        let name = ["a", "b", "c"][at as usize % 3];
        otlp::span(u128::from(at / 10 + 1).to_be_bytes(), at + 1, 0, name, START + at, at + 1)
    };
    let mut request = otlp::request("shop", (0..spans).map(span).collect());
    let resource = request.resource_spans[0].resource.as_mut().unwrap();
    resource.attributes.push(attribute("long", text(&"X".repeat(LONG_BYTES))));
    wait(client.send(Transport::HttpProtobuf, Compression::None, TENANT, &request)).unwrap();
}

/// Returns the status of the answer, its first bytes as text, and its length. An answer that breaks
/// off has the status 0.
fn ask(client: &Client, statement: &str, format: &str) -> (u16, String, usize) {
    static HTTP: std::sync::LazyLock<reqwest::Client> =
        std::sync::LazyLock::new(|| reqwest::Client::builder().no_proxy().build().unwrap());
    let url = format!("http://{}/api/sql?format={format}", client.addresses.http);
    wait(async {
        let request = HTTP.post(url).header("X-Scope-OrgID", TENANT).body(statement.to_owned());
        let mut answer =
            request.send().await.unwrap_or_else(|error| panic!("{statement}: {error}"));
        let (mut start, mut length) = (Vec::new(), 0);
        let status = loop {
            match answer.chunk().await {
                Ok(Some(piece)) => {
                    start.extend(piece.iter().take(1_000_usize.saturating_sub(length)));
                    length += piece.len();
                }
                Ok(None) => break answer.status().as_u16(),
                Err(_) => break 0,
            }
        };
        (status, String::from_utf8_lossy(&start).into_owned(), length)
    })
}

/// Checks the rows of `statement`, as CSV without the heading.
#[track_caller]
fn answers(client: &Client, statement: &str, expected: &str) {
    let (status, text, _) = ask(client, statement, "csv");
    let rows = text.split_once('\n').map(|(_, rows)| rows.trim_end());
    assert_eq!((status, rows), (200, Some(expected)), "{statement:.300}: {text}");
}

#[track_caller]
fn refuses(client: &Client, statement: &str, expected: u16, part: &str) {
    let (status, text, _) = ask(client, statement, "csv");
    assert!(status == expected && text.contains(part), "{statement:.300}: {status} {text}");
}

#[track_caller]
fn check_peak(server: &Server, statement: &str) {
    let peak = server.peak_bytes();
    assert!(peak < LIMIT_BYTES, "{peak} bytes after {statement:.2000}");
}

/// Puts `core` into `form` in place of `#`, and the result again, `levels` times in all.
fn nested(form: &str, core: &str, levels: usize) -> String {
    (0..levels).fold(core.to_owned(), |inner, _| form.replace('#', &inner))
}

/// Joins `count` copies of `form`, each with its number in place of `#`.
fn listed(form: &str, count: usize, between: &str) -> String {
    (0..count).map(|at| form.replace('#', &at.to_string())).collect::<Vec<_>>().join(between)
}
