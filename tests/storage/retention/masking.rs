//! A mask leaves JSON valid, and masks the spans that its traces get later.

use serde_json::{Value, json};
use skein_proto::otlp::trace::v1::Span;

use super::{
    START_UNIX_NANO, Skein,
    deleting::{receipts, succeed},
    id,
};
use crate::{
    storage::erasure::files::places_with,
    support::{
        harness::{Compression, PATIENCE, Server, Transport, merge, until, wait},
        otlp::{self, attribute, text},
    },
};

const MAIL: &str = "jo@example.com";
const ANY_MAIL: &str = r"--pattern=[\w.+-]+@[\w-]+\.[\w.]+";

fn span(trace: u64, number: u64, name: &str, value: &str) -> Span {
    let parent = u64::from(number != 1);
    let span = otlp::span(id(trace), number, parent, name, START_UNIX_NANO + number, 1_000_000);
    Span { attributes: vec![attribute("value", text(value))], ..span }
}

/// All spans of a request share one resource.
fn send(skein: &Skein, owner: &str, spans: Vec<Span>) {
    let mut request = otlp::request("shop", spans);
    let resource = request.resource_spans[0].resource.as_mut().unwrap();
    resource.attributes.push(attribute("owner", text(owner)));
    wait(skein.client.send(Transport::Grpc, Compression::None, "shop", &request)).unwrap();
}

/// Returns the name, the value and the owner of each span.
fn stored(skein: &Skein) -> Value {
    let statement = r#"SELECT name, "span.value" AS v, "resource.owner" AS o FROM spans ORDER BY trace_id, span_id"#;
    skein
        .rows("shop", statement)
        .iter()
        .map(|row| json!([row["name"], row["v"], row["o"]]))
        .collect()
}

#[test]
fn a_pattern_masks_inside_json_and_the_dry_run_agrees() {
    let skein = Skein::single();
    let before = r#"{"text": "I am\njo@example.com", "call": "{\"to\":\"jo\\u0040example.com\",\"pin\":4711}"}"#;
    let after =
        r#"{"text": "I am\n[redacted]", "call": "{\"to\":\"[redacted]\",\"pin\":\"[redacted]\"}"}"#;
    send(&skein, "team", vec![span(1, 1, "chat", before), span(1, 2, "quote", r#"["\u4711"]"#)]);
    let pattern = format!("{ANY_MAIL}|4711");
    let dry_run = succeed(&skein, &["mask", "--id=1", &pattern]);
    assert!(dry_run.contains("changes 1 value in 1 trace"), "{dry_run}");
    succeed(&skein, &["mask", "--id=1", &pattern, "--yes", "--wait"]);
    assert_eq!(
        stored(&skein),
        json!([["chat", after, "team"], ["quote", r#"["\u4711"]"#, "team"]])
    );
}

#[test]
fn a_finished_mask_keeps_and_masks_late_and_resent_spans() {
    let skein = Skein::single();
    let literal = format!("--pattern={MAIL}");
    let letter = format!("to {MAIL}, cc al@invalid.org");
    let masks = [
        ("--attribute=value", "[redacted]"),
        (ANY_MAIL, "to [redacted], cc [redacted]"),
        (literal.as_str(), "to [redacted], cc al@invalid.org"),
    ];
    let steps = || Vec::from_iter((1..=3).map(|trace| span(trace, 2, "step", &letter)));
    send(&skein, "team", steps());
    for (trace, (how, _)) in (1..).zip(masks) {
        succeed(&skein, &["mask", &format!("--id={trace}"), how, "--yes"]);
    }
    until("the masks", PATIENCE, || receipts(&skein).iter().all(|it| it["state"] == "erased"));

    // A root starts first and is sent last. The patterns have not matched in a name before.
    let names = ["job".to_owned(), format!("job of {MAIL}"), format!("job of {MAIL}")];
    let roots = (1..).zip(&names).map(|(trace, name)| span(trace, 1, name, &letter));
    send(&skein, "team", steps().into_iter().chain(roots).collect());
    let rows = names.iter().zip(masks).flat_map(|(name, (_, value))| {
        [json!([name.replace(MAIL, "[redacted]"), value, "team"]), json!(["step", value, "team"])]
    });
    let expected: Value = rows.collect();
    let directory = skein.single.as_ref().unwrap().blocks();
    for _ in 0..2 {
        assert_eq!(stored(&skein), expected);
        assert_eq!(places_with(MAIL, directory.parent().unwrap(), None), Default::default());
        skein.run_indexing();
    }
}

#[test]
fn spans_that_were_also_sent_during_a_cancelled_mask_count_once() {
    let (dir, mut settings) = Skein::settings();
    let undoable = json!({ "compactor": { "compaction": { "compacted_block_retention": "1h" } } });
    merge(&mut settings, undoable);
    let server = Server::start(settings);
    let client = server.client().clone();
    let ingesters = vec![client.clone()];
    let skein = Skein { ingesters, client, single: Some(server), _cluster: None, dir };
    let [before, after, during] = [1, 2, 3].map(|number| span(1, number, "step", MAIL));

    send(&skein, MAIL, vec![before.clone()]);
    succeed(&skein, &["mask", "--id=1", ANY_MAIL, "--yes"]);
    until("the rewrite", PATIENCE, || receipts(&skein)[0]["state"] == "rewritten");
    send(&skein, MAIL, vec![before, after.clone(), during]);
    let request = receipts(&skein)[0]["id"].as_str().unwrap().to_owned();
    succeed(&skein, &["deletions", &request, "--cancel", "--wait"]);
    send(&skein, MAIL, vec![after]);

    let original = json!(["step", MAIL, MAIL]);
    let expected = json!([original, original, ["step", "[redacted]", "[redacted]"]]);
    for _ in 0..2 {
        assert_eq!(stored(&skein), expected);
        skein.run_indexing();
    }
}

#[test]
fn a_sender_cannot_hide_a_value_by_resending_its_span_masked() {
    let skein = Skein::single();
    send(&skein, "team", vec![span(1, 1, "step", MAIL), span(2, 1, "step", MAIL)]);
    send(&skein, "team", vec![span(1, 1, "step", "[redacted]"), span(2, 1, "twin", "[redacted]")]);
    let original = json!(["step", MAIL, "team"]);
    let twin = json!(["twin", "[redacted]", "team"]);
    for _ in 0..2 {
        let mut rows = stored(&skein).as_array().unwrap().clone();
        rows.sort_by_key(Value::to_string);
        assert_eq!(rows, [original.clone(), original.clone(), twin.clone()]);
        skein.run_indexing();
    }
}

fn masks_from_acceptance(skein: &Skein) {
    send(skein, "team", vec![span(1, 2, "step", MAIL)]);
    succeed(skein, &["mask", "--id=1", ANY_MAIL, "--yes"]);
    send(skein, MAIL, vec![span(1, 3, "late", "al@invalid.org"), span(2, 1, "other", MAIL)]);
}

#[test]
fn an_accepted_mask_keeps_late_secrets_out_of_the_wal_and_leaves_other_traces() {
    let (dir, mut settings) = Skein::settings();
    // No poll and no job tells the ingester of the mask.
    let slow = json!({ "compactor": { "disabled": true }, "storage": { "trace": { "blocklist_poll": "1h" } } });
    merge(&mut settings, slow);
    let server = Server::start(settings);
    let client = server.client().clone();
    let directory = server.blocks();
    let skein = Skein { ingesters: Vec::new(), client, single: Some(server), _cluster: None, dir };
    masks_from_acceptance(&skein);
    assert_eq!(places_with("al@invalid", directory.parent().unwrap(), None), Default::default());
    assert_eq!(stored(&skein), json!([["other", MAIL, MAIL]]), "the masked trace is hidden");
}

#[cfg(feature = "system")]
mod system {
    use super::*;

    #[test]
    fn a_cluster_announces_a_mask_to_all_ingesters() {
        let skein = Skein::cluster();
        masks_from_acceptance(&skein);
        for ingester in &skein.ingesters {
            let metrics = wait(ingester.get("", "/metrics", &[])).text();
            assert!(metrics.contains("\"skein.refresh_erasures\"} 1"), "{metrics}");
        }
        until("the mask", PATIENCE, || receipts(&skein)[0]["state"] == "erased");
        let expected = json!([
            ["step", "[redacted]", "team"],
            ["late", "[redacted]", "[redacted]"],
            ["other", MAIL, MAIL]
        ]);
        until("the masked trace", PATIENCE, || stored(&skein) == expected);
    }
}
