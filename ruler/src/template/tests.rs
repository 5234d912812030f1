//! What `promtool` 2.42 cannot check: newer functions, queries, bounds and the saved form. The rest
//! is compared with it in `system`.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;

use skein_base::{tenant::TenantId, time::Window};
use skein_testkit::random::{Random, fuzz_rounds, seed};

use super::*;
use crate::{
    doubles::{Answers, series},
    labels::Labels,
    results::{Asker, Found},
};

async fn expand(text: &str) -> String {
    let by_zone = vec![series(&[("span.zone", "b")], 2.0), series(&[("span.zone", "a")], 0.5)];
    let answers =
        Answers { series: Box::new(move |_, _| Ok(by_zone.clone())), ..Answers::default() };
    let asker = Asker { queries: &answers, tenant: &TenantId::single() };
    let (window, external) = (Window::since(0), Labels::from_iter([("site", "eu")]));
    let mut expander =
        Expander::new(asker, window, 1_700_000_000, external, "https://a.example/skein");
    let templates = BTreeMap::from([("t".to_owned(), Template::new(text).unwrap())]);
    let labels = Labels::from_iter([("a", "{{ $value }}"), ("host", "db.eu.example:5432")]);
    let found = Found { labels, value: 3725.5, ..Found::default() };
    let texts = expander.expand(&Templates::new(&templates), &Labels::default(), &found).await;
    texts.get("t").unwrap_or_default().to_owned()
}

#[tokio::test]
async fn newer_functions_and_queries_work() {
    for (text, expected) in [
        ("{ {{$labels.a}}: {{ $value }}{{ $labels.b }} }}", "{ {{ $value }}: 3725.5 }}"),
        ("{{ now | humanizeTimestamp }}", "2023-11-14 22:13:20 +0000 UTC"),
        (
            "{{ toDuration $value }} {{ (toDuration $value).Minutes | printf \"%.1f\" }}",
            "1h2m5.5s 62.1",
        ),
        (
            "{{ ((toTime now).Add (\"-1h\" | parseDuration | toDuration)).Format \"15:04\" }}",
            "21:13",
        ),
        ("{{ toDuration $value | humanizeDuration }}", "1h 2m 5s"),
        ("{{ urlQueryEscape \"a b&ü\" }} {{ pathPrefix }}", "a+b%26%C3%BC /skein"),
        ("{{ range 3 }}{{ . }}{{ end }}{{ with 0 }}a{{ else with 7 }}{{ . }}{{ end }}", "0127"),
        ("{{ query \"{ } | rate() by (span.zone)\" | first | value }}", "2"),
        (
            "{{ range query `{}|rate()` | sortByLabel \"span_zone\" }}{{ label \"span_zone\" . }}={{ .Value }} {{ end }}",
            "a=0.5 b=2 ",
        ),
    ] {
        assert_eq!(expand(text).await, expected, "{text}");
    }
}

#[tokio::test]
async fn endless_and_huge_templates_end_with_an_error() {
    let twice = r#"{{ define "t" }}{{ if lt (len .) 60 }}{{ template "t" print . "x" }}{{ template "t" print . "x" }}{{ end }}{{ end }}{{ template "t" "" }}"#;
    for (text, expected) in [
        ("{{ range 9000000000000000000 }}{{ end }}", "steps"),
        (twice, "steps"),
        (r#"{{ define "t" }}{{ template "t" }}{{ end }}{{ template "t" }}"#, "nesting"),
        ("{{ $x := 1 }}{{ range 99 }}{{ $x = args $x $x }}{{ end }}", "nesting"),
        ("{{ $x := `ab` }}{{ range 99 }}{{ $x = print $x $x }}{{ end }}", "longer than 64 KiB"),
        ("{{ range 99 }}{{ printf `%4000s` `` }}{{ end }}", "longer than 64 KiB"),
        ("{{ printf `%999999999999999999999d` 1 }}", "width"),
        ("{{ $x := printf `%999s` `` }}{{ reReplaceAll `` $x $x }}", "longer than 64 KiB"),
        ("{{ match `((a{999}){999}){999}` `a` }}", "too large"),
        (
            "{{ range 999 }}{{ $_ := query (printf `{ .a = %d } | rate()` .) }}{{ end }}",
            "100 queries",
        ),
        ("{{ query `up{job=\"a\"}` }}", "not TraceQL"),
        ("{{ $labels.span.http.route }}", "underscores"),
        ("{{ gt $value 1 }}", "write 1.0"),
    ] {
        let found = expand(text).await;
        let is_error = found.starts_with("<error expanding template: ");
        assert!(is_error && found.contains(expected), "{text}: {found}");
    }
}

#[test]
fn mistakes_are_refused_with_their_place() {
    let (parentheses, long) = (format!("{{{{ {}", "(".repeat(50_000)), "{{ 1 }}".repeat(10_000));
    let chain = format!("{{{{ if 1 }}}}{}{{{{ end }}}}", "{{ else if 1 }}".repeat(4000));
    for (text, expected) in [
        ("a\nü {{ $value | round }}", "function \"round\" not defined at line 2, column 15"),
        ("{{ $value", "has no }}"),
        ("{{ $label.a }}", "undefined variable \"$label\""),
        ("{{ 1_ }}", "bad number syntax: 1_"),
        ("{{ 1__0 }}", "bad number syntax: 1__0"),
        ("{{ 0x_1_F }}{{ 1_0.5 }}{{ 1_.5 }}", "bad number syntax: 1_.5"),
        ("{{ if 1 }}", "missing {{ end }}"),
        ("a{{ end }}b", "unexpected {{ end }}"),
        (parentheses.as_str(), "nesting"),
        (chain.as_str(), "nesting"),
        (long.as_str(), "longer than 64 KiB"),
    ] {
        let error = Template::new(text).unwrap_err();
        assert!(error.message().contains(expected), "{expected}: {error}");
    }
}

#[tokio::test]
async fn fuzz_any_text_is_refused_or_expanded_and_is_saved_for_older_versions() {
    const PIECES: &str = "{{~{{~}}~}}~{{- ~ -}}~{~ ~ ~(~)~|~.~$~$value~$labels~.a~:=~,~if ~else~end~range ~\
        \"~`~'~\\~ü~\u{2060}~%~[1]~*~1~-~e~/*~*/~printf ~slice ~toTime ~.Format ~{{ $value }}~{{$labels.a}}";
    let pieces: Vec<&str> = PIECES.split('~').collect();
    let mut random = Random::new(seed("fuzz_any_text_is_refused_or_expanded"));
    for _ in fuzz_rounds(20_000) {
        let text = random.list(9, |random| random.pick(&pieces)).concat();
        let Ok(template) = Template::new(&text) else { continue };
        expand(&text).await;
        let saved = serde_json::to_value(&template).unwrap();
        // All that version 41e73e2e accepts.
        let mut rest = saved.as_str().unwrap();
        while let Some((_, after)) = rest.split_once("{{") {
            let (action, after) = after.split_once("}}").unwrap();
            let name = action.trim().strip_prefix("$labels.");
            assert!(
                action.trim() == "$value" || name.is_some_and(|it| label_name(it) == it),
                "{text}"
            );
            rest = after;
        }
        assert_eq!(serde_json::from_value::<Template>(saved).unwrap(), template);
    }
}
