//! The rows of `usage()`, `try_rules()` and `rule_matches()`.

use std::sync::Arc;

use arrow::{
    array::{ArrayRef, BooleanArray, Int64Array, StringViewArray, TimestampNanosecondArray},
    record_batch::RecordBatch,
};
use skein_intake::{
    rules::{Rule, Rules},
    stored::{
        trial::{Effect, Trial},
        usage::Usage,
    },
};

use super::{
    analysis_scan::{batch_of, counts, numbers, texts},
    columns::UTC,
};

pub(super) fn usage_rows(usage: &Usage) -> RecordBatch {
    let rows = &usage.rows[..];
    let all: u64 = rows.iter().map(|row| row.stored_bytes).sum();
    batch_of([
        ("value", texts(rows, |it| it.value.as_deref()), true),
        ("spans", counts(rows, |it| it.spans), false),
        ("received_bytes", counts(rows, |it| it.received_bytes), false),
        ("stored_bytes", counts(rows, |it| it.stored_bytes), false),
        ("share", numbers(rows, |it| it.stored_bytes as f64 / all.max(1) as f64), false),
        ("rule", texts(rows, |it| it.rule.as_deref()), true),
        ("sampled", flags(rows.len(), usage.is_sampled), false),
        ("live_spans", counts(rows, |_| usage.live_spans), false),
    ])
}

/// Returns a row for each rule, and a last one without a name for all rules together.
pub(super) fn trial_rows(rules: &Rules, trial: &Trial) -> RecordBatch {
    let own = rules.iter().map(Some).zip(&trial.of_rules);
    let rows: Vec<(Option<&Rule>, &Effect)> = own.chain([(None, &trial.together)]).collect();
    let rows = &rows[..];
    let time = |unix_nano: Option<u64>| -> ArrayRef {
        let nanos = unix_nano.map(|it| i64::try_from(it).unwrap_or(i64::MAX));
        Arc::new(TimestampNanosecondArray::from(vec![nanos; rows.len()]).with_timezone(UTC))
    };
    let examples = rows.iter().map(|(_, effect)| serde_json::to_string(&effect.examples).ok());
    let examples: ArrayRef = Arc::new(examples.collect::<StringViewArray>());
    batch_of([
        ("rule", texts(rows, |it| it.0.map(Rule::name)), true),
        ("action", texts(rows, |it| it.0.map(|rule| rule.action().name())), true),
        ("matched_spans", rounded(rows, |it| Some(it.1.spans)), false),
        ("matched_values", rounded(rows, |it| Some(it.1.values)), false),
        ("orphaned_spans", rounded(rows, |it| Some(it.1.orphans)), false),
        ("saved_bytes", rounded(rows, |it| trial.stored_bytes.map(|_| it.1.saved_bytes)), true),
        ("examples", examples, true),
        ("spans", counts(rows, |_| trial.spans), false),
        ("read_spans", counts(rows, |_| trial.read_spans), false),
        ("sampled", flags(rows.len(), trial.is_sampled), false),
        ("stored_bytes", rounded(rows, |_| trial.stored_bytes), true),
        ("start_time", time(trial.times.as_ref().map(|times| times.start)), true),
        ("end_time", time(trial.times.as_ref().map(|times| times.end)), true),
        ("pending_deletions", counts(rows, |_| trial.pending_deletions), false),
    ])
}

pub(super) fn match_rows(trace_ids: &[String]) -> RecordBatch {
    batch_of([("trace_id", texts(trace_ids, |id| Some(id.as_str())), false)])
}

fn flags(rows: usize, flag: bool) -> ArrayRef {
    Arc::new(BooleanArray::from(vec![flag; rows]))
}

fn rounded<T>(rows: &[T], number: impl Fn(&T) -> Option<f64>) -> ArrayRef {
    Arc::new(rows.iter().map(|row| number(row).map(|it| it.round() as i64)).collect::<Int64Array>())
}
