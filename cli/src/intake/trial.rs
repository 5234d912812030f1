//! Runs `try_rules()` on a sample, and on all spans in parts that each fit into the time limit of a statement.

use serde::{Deserialize, Serialize};
use skein_base::{clock::parse_rfc3339, error::Result};
use skein_intake::{
    rules::Example,
    stored::trial::{EXAMPLES_MAX, SAMPLE_SPANS},
};

use crate::{http::Api, server::Seconds, sql, table};

/// The most spans that one statement reads, unless their traces all start in the same second.
const PART_SPANS_MAX: u64 = 2_000_000;
/// A time range is divided into at most this many parts at a time.
const PARTS_MAX: u64 = 1_000;

/// A row of `try_rules()`. The one without a rule is for all rules together.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Row {
    pub(super) rule: Option<String>,
    pub(super) action: Option<String>,
    pub(super) matched_spans: u64,
    pub(super) matched_values: u64,
    pub(super) orphaned_spans: u64,
    pub(super) saved_bytes: Option<i64>,
    #[serde(deserialize_with = "examples")]
    pub(super) examples: Vec<Example>,
    pub(super) spans: u64,
    pub(super) read_spans: u64,
    pub(super) sampled: bool,
    pub(super) stored_bytes: Option<u64>,
    start_time: Option<String>,
    end_time: Option<String>,
    pub(super) pending_deletions: u64,
}

fn examples<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Vec<Example>, D::Error> {
    serde_json::from_str(&String::deserialize(from)?).map_err(serde::de::Error::custom)
}

impl Row {
    pub(super) fn has_matches(&self) -> bool {
        self.matched_spans > 0 || self.matched_values > 0
    }

    /// Forgets the estimated counts. The saving stays, because only a sample measures it.
    fn reset(&mut self) {
        self.matched_spans = 0;
        self.matched_values = 0;
        self.orphaned_spans = 0;
        self.examples.clear();
        self.read_spans = 0;
        self.sampled = false;
    }

    fn add(&mut self, part: Self) {
        self.matched_spans += part.matched_spans;
        self.matched_values += part.matched_values;
        self.orphaned_spans += part.orphaned_spans;
        self.examples.extend(part.examples);
        self.examples.truncate(EXAMPLES_MAX);
        self.read_spans += part.read_spans;
        self.spans = self.read_spans;
        self.pending_deletions = self.pending_deletions.max(part.pending_deletions);
    }
}

/// The result of a trial.
pub(super) struct Trial {
    pub(super) rows: Vec<Row>,
    /// The parts of the time range in which a match was read.
    pub(super) matching_parts: Vec<Seconds>,
}

/// Tries `rules`, a JSON list. With `reads_all`, the counts are those of all spans. Errors: those of the server.
pub(super) async fn run(api: &Api, rules: &str, window: Seconds, reads_all: bool) -> Result<Trial> {
    let mut rows = ask(api, rules, window, SAMPLE_SPANS).await?;
    let Some(sample) = rows.first().filter(|row| row.sampled && reads_all) else {
        let matching_parts = Vec::from_iter(rows.iter().any(Row::has_matches).then_some(window));
        return Ok(Trial { rows, matching_parts });
    };
    let all_spans = sample.spans;
    let mut parts = if all_spans <= PART_SPANS_MAX {
        vec![(window, PART_SPANS_MAX)]
    } else {
        divided(window, sample)
    };
    rows.iter_mut().for_each(Row::reset);
    let mut matching_parts = Vec::new();
    // The newest part comes first. Compaction may unite the parts of a trace meanwhile, which moves spans only
    // to an earlier start.
    while let Some((part, spans_max)) = parts.pop() {
        let found = ask(api, rules, part, spans_max).await?;
        if let Some(sample) = found.first().filter(|row| row.sampled) {
            parts.extend(divided(part, sample));
            continue;
        }
        matching_parts.extend(found.iter().any(Row::has_matches).then_some(part));
        rows.iter_mut().zip(found).for_each(|(sum, row)| sum.add(row));
        if !parts.is_empty() {
            let read = table::grouped(rows[0].read_spans);
            eprintln!("skein: read {read} of about {}", table::count(all_spans, "span"));
        }
    }
    Ok(Trial { rows, matching_parts })
}

async fn ask(api: &Api, rules: &str, window: Seconds, spans_max: u64) -> Result<Vec<Row>> {
    let arguments = format!("{}, {}, {spans_max}", sql::text(rules), window.for_sql());
    sql::records(api, &format!("SELECT * FROM try_rules({arguments})")).await
}

/// Divides `window`, whose spans `sample` describes. Each part comes with the most spans to read of it.
fn divided(window: Seconds, sample: &Row) -> Vec<(Seconds, u64)> {
    let second = |time: &Option<String>| {
        let unix_nano = time.as_deref().and_then(parse_rfc3339).unwrap_or(0);
        (unix_nano / 1_000_000_000).min(u64::from(u32::MAX) - 1)
    };
    let count = (2 * sample.spans).div_ceil(PART_SPANS_MAX).clamp(2, PARTS_MAX);
    match window.cut(second(&sample.start_time), second(&sample.end_time), count)[..] {
        [whole] => vec![(whole, i64::MAX.unsigned_abs())],
        ref parts => parts.iter().map(|&part| (part, PART_SPANS_MAX)).collect(),
    }
}
