//! A large pattern is refused before it takes memory, wherever it stands.

use super::*;

const TOO_LARGE: &str = "the pattern is too large";
/// The most that the peak of the process may grow. Unchecked, one pattern takes 200 MB or more.
const GROWTH_BYTES_MAX: u64 = 128 << 20;

fn post(client: &Client, path: &str, body: &Value) -> (u16, String) {
    let headers = [("X-Scope-OrgID", TENANT), ("Content-Type", "application/json")];
    let reply = wait(client.request("POST", path, &[], &headers, body.to_string().into_bytes()));
    (reply.status, reply.text())
}

#[test]
fn computed_patterns_keep_their_results_and_column_names() {
    let server = small_server(30, json!({}));
    for (condition, count) in [
        ("name ~ ('^' || 'a')", "10"),
        ("name ~ concat('^', name, '$')", "30"),
        ("name LIKE name", "30"),
        ("name LIKE (SELECT 'b%')", "10"),
        ("regexp_count(name, 'a|b', 2 - 1, lower('I')) = 1", "20"),
    ] {
        answers(server.client(), &format!("SELECT count(*) FROM spans WHERE {condition}"), count);
    }
    let (_, text, _) = ask(server.client(), "SELECT name ~ name FROM spans GROUP BY 1", "csv");
    assert_eq!(text, "spans.name ~ spans.name\ntrue\n");
}

#[cfg(feature = "soak")]
mod soak {
    use super::*;

    #[test]
    fn large_patterns_are_refused_with_little_memory() {
        let server = small_server(30, json!({}));
        let client = server.client();
        answers(client, "SELECT count(*) FROM spans WHERE name ~ '^(a|b)$'", "20");
        let before = server.peak_bytes();
        let places = [
            "SELECT 1 FROM spans WHERE name ~ #",
            "SELECT 1 FROM spans WHERE name !~* #",
            "SELECT 1 FROM spans WHERE name SIMILAR TO #",
            "SELECT 1 FROM spans WHERE REGEXP_LIKE(name, #)",
            "SELECT regexp_like(name, 'a', #) FROM spans",
            "SELECT regexp_match(name, #) FROM spans",
            "SELECT regexp_replace(name, #, 'x', 'g') FROM spans",
            "SELECT regexp_count(name, #) FROM spans",
            "SELECT regexp_instr(name, #) FROM spans",
            "SELECT 'a' ~ #",
        ];
        let words = r"\w".repeat(65_000);
        for place in places {
            let computed = [r"repeat('\w', 32000)", r"(SELECT repeat('\w', 32000))"];
            for pattern in [&format!("'{words}'"), computed[0], computed[1]] {
                refuses(client, &place.replace('#', pattern), 400, TOO_LARGE);
            }
            let body = json!({ "query": place.replace('#', "$1"), "parameters": [words] });
            let (status, text) = post(client, "/api/sql", &body);
            assert!(status == 400 && text.contains(TOO_LARGE), "{place}: {status} {text:.300}");
        }
        for statement in [
            r"SELECT 1 FROM spans WHERE name ~ repeat('\w', 30000 + length(name))",
            r"SELECT 1 FROM spans WHERE name ~ '\w{1000}'",
        ] {
            refuses(client, statement, 400, TOO_LARGE);
        }
        for statement in [
            r"SELECT 1 FROM spans WHERE name ~ ANY (SELECT repeat('\w', 32000))",
            r"SELECT * FROM generate_series(1, regexp_count('a', repeat('\w', 32000)))",
        ] {
            refuses(client, statement, 400, "");
        }
        let like = "SELECT 1 FROM spans WHERE name ILIKE $1";
        let letters = |count| format!("{{ name =~ `{}` }}", r"\pL".repeat(count));
        let mask =
            |pattern: String| json!({ "action": "mask", "query": "{ }", "pattern": pattern });
        for (path, body) in [
            ("/api/sql", json!({ "query": like, "parameters": ["a_".repeat(500_000)] })),
            ("/api/deletions", mask(r"\w".repeat(200_000))),
            ("/api/deletions", mask(words)),
            ("/api/deletions", mask(r"\pL".repeat(80_000))),
            ("/api/deletions", json!({ "action": "delete", "query": letters(200_000) })),
            ("/api/deletions", json!({ "action": "delete", "query": letters(40_000) })),
        ] {
            let (status, text) = post(client, path, &body);
            assert!(status == 400 && text.contains(TOO_LARGE), "{path}: {status} {text:.300}");
            assert!(text.len() < 1_000, "the error quotes {} bytes", text.len());
        }
        let after = server.peak_bytes();
        println!("the peak has grown from {before} to {after} bytes");
        assert!(after - before < GROWTH_BYTES_MAX);
    }
}
