//! `changes([start, end])` and `differences('query' [, start, end [, 'against']])`: the analyses, with
//! a row per incident or difference.

use std::sync::Arc;

use datafusion::{
    catalog::{TableFunctionArgs, TableFunctionImpl, TableProvider},
    common::{Result, ScalarValue, plan_err},
};
use skein_base::{
    clock::{Clock, SystemClock},
    time::Window,
};
use skein_source::set::SourceSet;

use super::{arguments, intake};
use crate::analysis_scan::{AnalysisTable, Question};
use skein_plan::analysis::{DEFAULT_WINDOW_SECONDS, DifferencesRequest, until_now};

/// One of these functions or of those in [`intake`], over the sources of one statement.
#[derive(Debug)]
pub(crate) struct AnalysisFunction {
    question: fn(&TableFunctionArgs<'_, '_>) -> Result<Question>,
    sources: Arc<SourceSet>,
    partitions: usize,
}

impl AnalysisFunction {
    /// Creates `changes()`.
    pub(crate) fn changes(sources: Arc<SourceSet>, partitions: usize) -> Self {
        Self { question: changes, sources, partitions }
    }

    /// Creates `differences()`.
    pub(crate) fn differences(sources: Arc<SourceSet>, partitions: usize) -> Self {
        Self { question: differences, sources, partitions }
    }

    /// Creates `usage()`.
    pub(crate) fn usage(sources: Arc<SourceSet>) -> Self {
        Self { question: intake::usage, sources, partitions: 1 }
    }

    /// Creates `try_rules()`.
    pub(crate) fn try_rules(sources: Arc<SourceSet>) -> Self {
        Self { question: intake::try_rules, sources, partitions: 1 }
    }

    /// Creates `rule_matches()`.
    pub(crate) fn rule_matches(sources: Arc<SourceSet>) -> Self {
        Self { question: intake::rule_matches, sources, partitions: 1 }
    }
}

impl TableFunctionImpl for AnalysisFunction {
    fn call_with_args(&self, args: TableFunctionArgs) -> Result<Arc<dyn TableProvider>> {
        let (question, sources) = ((self.question)(&args)?, self.sources.clone());
        Ok(Arc::new(AnalysisTable { question, sources, partitions: self.partitions }))
    }
}

fn changes(args: &TableFunctionArgs<'_, '_>) -> Result<Question> {
    const NAME: &str = "changes";
    if !matches!(args.exprs().len(), 0 | 2) {
        return plan_err!("{NAME}() takes no argument, or a start and an end");
    }
    let (times, now) = (arguments::constants(NAME, args, 0, 2)?, now_unix_nano(args));
    Ok(Question::Changes(until_now(window(NAME, &times, now)?, now)))
}

fn differences(args: &TableFunctionArgs<'_, '_>) -> Result<Question> {
    const NAME: &str = "differences";
    let given = arguments::constants(NAME, args, 1, 4)?;
    let against = given.get(3).filter(|against| !against.is_null());
    let request = DifferencesRequest {
        query: arguments::text(NAME, "the query", &given[0])?,
        against: against.map(|it| arguments::text(NAME, "the other query", it)).transpose()?,
        window: window(NAME, &given[1..given.len().min(3)], now_unix_nano(args))?,
        selected_window: None,
        limit: usize::MAX,
    };
    request.check()?;
    Ok(Question::Differences(request))
}

/// Returns the value of `now()` in the statement.
pub(super) fn now_unix_nano(args: &TableFunctionArgs<'_, '_>) -> u64 {
    let began = args.session().execution_props().query_execution_start_time;
    let nanos = began.and_then(|began| u64::try_from(began.timestamp_nanos_opt()?).ok());
    nanos.unwrap_or_else(|| SystemClock.now_unix_nano())
}

/// Reads a start and an end. Without them, returns the same window as the routes do.
fn window(function: &str, times: &[ScalarValue], now_unix_nano: u64) -> Result<Window> {
    if let Some(window) = arguments::optional_window(function, times)? {
        return Ok(window);
    }
    let length = u64::from(DEFAULT_WINDOW_SECONDS) * 1_000_000_000;
    arguments::window(function, now_unix_nano.saturating_sub(length) as i64, now_unix_nano as i64)
}
