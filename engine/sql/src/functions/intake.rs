//! The arguments of `usage('grouping' [, start, end [, spans]])`, `try_rules('rules' [, start, end [, spans]])`
//! and `rule_matches('rules' [, start, end])`.

use datafusion::{
    catalog::TableFunctionArgs,
    common::{Result, ScalarValue, plan_err},
};
use skein_base::time::Window;
use skein_intake::stored::{
    trial::{SAMPLE_SPANS, parse_rules},
    usage::{Grouping, SPANS_DEFAULT},
};

use super::arguments;
use crate::analysis_scan::Question;

pub(super) fn usage(args: &TableFunctionArgs<'_, '_>) -> Result<Question> {
    const NAME: &str = "usage";
    let given = arguments::constants(NAME, args, 1, 4)?;
    Ok(Question::Usage {
        grouping: Grouping::parse(&arguments::text(NAME, "the grouping", &given[0])?)?,
        window: window(NAME, &given)?,
        spans: spans(NAME, &given)?.unwrap_or(SPANS_DEFAULT),
    })
}

pub(super) fn try_rules(args: &TableFunctionArgs<'_, '_>) -> Result<Question> {
    const NAME: &str = "try_rules";
    let given = arguments::constants(NAME, args, 1, 4)?;
    Ok(Question::Trial {
        rules: parse_rules(&arguments::text(NAME, "the rules", &given[0])?)?,
        window: window(NAME, &given)?,
        spans: spans(NAME, &given)?.unwrap_or(SAMPLE_SPANS),
    })
}

pub(super) fn rule_matches(args: &TableFunctionArgs<'_, '_>) -> Result<Question> {
    const NAME: &str = "rule_matches";
    let given = arguments::constants(NAME, args, 1, 3)?;
    Ok(Question::Matches {
        rules: parse_rules(&arguments::text(NAME, "the rules", &given[0])?)?,
        window: window(NAME, &given)?,
    })
}

/// A time that is missing or null leaves that end open.
fn window(function: &str, given: &[ScalarValue]) -> Result<Window> {
    let time = |at: usize, what: &str, open: i64| match given.get(at) {
        Some(value) if !value.is_null() => arguments::unix_nanos(function, what, value),
        _ => Ok(open),
    };
    arguments::window(function, time(1, "the start", 0)?, time(2, "the end", i64::MAX)?)
}

fn spans(function: &str, given: &[ScalarValue]) -> Result<Option<u64>> {
    match given.get(3) {
        None => Ok(None),
        Some(ScalarValue::Int64(Some(spans @ 1..))) => Ok(Some(spans.unsigned_abs())),
        Some(other) => plan_err!("{function}() needs the spans as a positive integer, not {other}"),
    }
}
