//! `/api/advice`. `first_hour` has the sentences that the command line shows of it.

use serde_json::{Value, json};

use super::{SECOND, START, Shop, TENANT, start_shop};
use crate::support::{harness::wait, otlp};

const WINDOW: [(&str, &str); 2] =
    [("start", "2023-11-14T22:00:00Z"), ("end", "2023-11-14T22:10:00Z")];

fn advice(shop: &Shop, tenant: &str, query: &str, window: &[(&str, &str)]) -> Vec<Value> {
    let params = [&[("q", query)][..], window].concat();
    let answer = wait(shop.client().get(tenant, "/api/advice", &params)).json();
    assert_eq!(answer["complete"], true, "{query}: {answer}");
    answer["advice"].as_array().unwrap().clone()
}

#[test]
fn a_corrected_query_has_matches() {
    let shop = start_shop();
    let cases = [
        (r#"{ resource.service.name = "Orders" }"#, "did you mean \"orders\"?"),
        (r#"{ span.service.name = "orders" }"#, "did you mean resource.service.name?"),
        ("{ span.http.status_code = 500 }", "did you mean span.http.response.status_code?"),
        (r#"{ span.http.response.status_code = "500" }"#, "write 500 without quotes"),
        (r#"{ kind = server && name =~ "charge" }"#, "did you mean name =~ \".*charge.*\"?"),
        (r#"{ name = "POST *" }"#, "= does not support wildcards"),
        // There are more paths than the server reads of their list.
        (r#"{ span.url.path = "/1199/" }"#, "did you mean span.url.path =~ \".*1199.*\"?"),
        (r#"{ span.url.path =~ "1199/PAY" }"#, "=~ \"(?i).*1199/PAY.*\"?"),
        (r#"{ name = "POST" && duration > 1s }"#, "without duration > 1s there are matches"),
        (r#"{ name = "POST" && kind = server }"#, "without kind = server there are matches"),
        (r#"{ name !~ "charge" }"#, "excludes nothing"),
    ];
    for place in ["live", "in blocks"] {
        for (query, expected) in cases {
            let all = advice(&shop, TENANT, query, &WINDOW);
            let found =
                all.iter().find(|advice| advice["text"].as_str().unwrap().contains(expected));
            let better = found.and_then(|advice| advice["query"].as_str());
            let better = better.unwrap_or_else(|| panic!("{place}, {query}: {all:?}"));
            let params = [&[("q", better)][..], &WINDOW].concat();
            let answer = wait(shop.client().get(TENANT, "/api/search", &params)).json();
            assert!(answer["traces"][0].is_object(), "{place}, {query}: {better} finds nothing");
        }
        shop.client().flush();
    }
}

#[test]
fn each_reason_is_named_and_a_good_query_has_none() {
    let shop = start_shop();
    let yesterday = otlp::span([7; 16], 1, 0, "GET /old", START - 86_400 * SECOND, SECOND);
    shop.send(&otlp::request("legacy", vec![yesterday]));
    let texts = |query: &str, window: &[(&str, &str)]| -> Vec<String> {
        let all = advice(&shop, TENANT, query, window);
        all.iter().map(|advice| advice["text"].as_str().unwrap().to_owned()).collect()
    };
    for (query, expected) in [
        (r#"{ name = "POST" } | select(span.region)"#, &[][..]),
        ("{ } | quantile_over_time(duration, .9) by (resource.service.name)", &[]),
        (r#"{ name !~ "POST" && span.url.path !~ "/orders/1199/pay" }"#, &[]),
        (
            r#"{ span.http.response.status_code =~ "500|502" }"#,
            &[
                "span.http.response.status_code is numeric, and a regular expression matches only strings: write \
               span.http.response.status_code = 500 || span.http.response.status_code = 502",
            ],
        ),
        (r#"{ name = "a" } || { name = "b" }"#, &["no span at any time matches this query"]),
        (
            r#"({ span.regoin = "east" } | rate()) / ({ } | rate())"#,
            &["no span has the attribute span.regoin: did you mean span.region?"],
        ),
        (
            "{ } | rate() by (span.regoin)",
            &["no span has the attribute span.regoin: did you mean span.region?"],
        ),
        (
            "{ } | sum_over_time(span.region)",
            &["spans match, but none has a number in span.region"],
        ),
        (
            r#"{ kind = server && name = "POST /charge" } | count() > 1"#,
            &["spans match, but no trace has count() > 1"],
        ),
        (
            r#"{ resource.service.name = "legacy" && kind = server }"#,
            &[
                "no span in this time range has resource.service.name = \"legacy\", but spans outside it do",
                "without resource.service.name = \"legacy\" there are matches",
            ],
        ),
    ] {
        assert_eq!(texts(query, &WINDOW), expected, "{query}");
    }
    let no_spans =
        ["there are no spans in this time range", "no span at any time matches this query"];
    assert_eq!(texts(r#"{ name = "a" }"#, &[]), no_spans);

    let hour = |text: &str| {
        let end = START / SECOND + 600;
        vec![json!({ "text": text, "query": null, "start": end - 3600, "end": end })]
    };
    let query = r#"{ name = "POST" }"#;
    assert_eq!(advice(&shop, TENANT, query, &[]), hour("the newest match is older"));
    assert_eq!(advice(&shop, "other|shop", query, &[]), hour("the newest match is older"));
    let before = [("start", "2020-01-01"), ("end", "2020-01-02")];
    assert_eq!(advice(&shop, TENANT, query, &before), hour("the newest match is later"));
    assert_eq!(advice(&shop, "other", query, &WINDOW)[0]["text"], "there are no spans yet");

    for (params, expected) in [
        (&[][..], "parameter q"),
        (&[("q", "{ name = }")], "parse error"),
        (&[("q", "{ }"), ("start", "1h"), ("end", "2h")], "start must be before end"),
    ] {
        let reply = wait(shop.client().get(TENANT, "/api/advice", params));
        assert!(reply.status == 400 && reply.text().contains(expected), "{}", reply.text());
    }
}
