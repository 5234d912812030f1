//! Counts spans per step, operation, status and size of duration.
//!
//! Before its window, an analysis needs only a baseline. For a busy tenant, each step of it is counted
//! once and then cached, so a rule does not read the same six hours in every evaluation. Spans that
//! arrive later are missing from such a step. The counts of the window itself are always current.
//!
//! | module | job |
//! |---|---|
//! | `table` | the counts, with a bounded number of operations |
//! | `unindexed` | counts head blocks, unindexed blocks and merged traces, in one scan |
//! | `indexed` | counts indexed blocks, with metrics queries that rollups answer |
//! | `sliding` | counts only the changed steps of a rule's window |

mod indexed;
mod sliding;
mod table;
mod unindexed;

use std::sync::{Arc, OnceLock};

use skein_base::{
    error::Result,
    time::{Window, intervals::Intervals},
};
use skein_changes::{CountSeries, Steps};
use skein_series::cache::PartialCache;

use self::table::CountTable;
use super::{Analysis, rule_cache::RuleCache};

/// A tenant is busy if the window has this many spans per second.
const BUSY_RATE_MIN: u64 = 1000;
/// Spans may still arrive for a step that ends less than this before the end of the window.
const LATE_SECONDS: u32 = 600;
/// With too many operations, rollups may be missing. The baseline is then counted in parts of this
/// many steps, so that the next analysis continues where one has timed out.
const STEPS_AT_ONCE: usize = 12;

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// The counts of one analysis. Its first read must be that of the window.
pub(super) struct Counter {
    window: Window,
    traffic: OnceLock<Traffic>,
}

/// The volume and folded services of the analysed window, which later counts reuse.
#[derive(Clone, Default)]
struct Traffic {
    is_busy: bool,
    folded_services: Vec<Arc<str>>,
}

impl Counter {
    pub(super) fn new(window: Window) -> Self {
        Self { window, traffic: OnceLock::new() }
    }

    /// Returns the counts of `steps`. If there are too many operations, the services with most of them
    /// are counted as a whole. Errors: those of the sources, `Exhausted`.
    pub(super) async fn read(&self, analysis: &Analysis, steps: Steps) -> Result<Vec<CountSeries>> {
        if steps.len == 0 {
            return Ok(Vec::new());
        }
        let Traffic { is_busy, folded_services } = self.traffic.get().cloned().unwrap_or_default();
        let cache = analysis.sources.resolver().result_cache();
        let cache = cache.and_then(|it| it.downcast_ref::<PartialCache>());
        let table = match (cache, RuleCache::of(analysis)) {
            (_, Some(cache)) if self.traffic.get().is_none() && sliding::fits(steps) => {
                sliding::count(analysis, steps, &cache).await?
            }
            (Some(cache), _) if is_busy => {
                self.count_cached(analysis, steps, &folded_services, cache).await?
            }
            _ => count(analysis, steps, &folded_services).await?,
        };
        self.traffic.get_or_init(|| Traffic {
            is_busy: !table.is_degraded
                && table.spans()
                    >= BUSY_RATE_MIN * u64::from(steps.step_seconds) * steps.len as u64,
            folded_services: table.folded_services(),
        });
        table.into_series(steps.len, &analysis.memory)
    }

    async fn count_cached(
        &self,
        analysis: &Analysis,
        steps: Steps,
        folded: &[Arc<str>],
        cache: &PartialCache,
    ) -> Result<CountTable> {
        let Steps { start_seconds, step_seconds, len } = steps;
        let until =
            self.window.start_seconds.min(self.window.end_seconds.saturating_sub(LATE_SECONDS));
        let start_of = |step: usize| start_seconds + step as u32 * step_seconds;
        let (tenant, deletions) = (analysis.sources.tenant(), analysis.sources.deletions());
        // A longer window may fold services that a rule still counts by name.
        let has_names = folded.is_empty();
        let key = |step: usize| {
            (start_of(step).saturating_add(step_seconds) <= until).then(|| {
                format!("{tenant} {deletions:?} {} {step_seconds} {has_names}", start_of(step))
            })
        };
        let (mut table, mut missing) = (CountTable::new(folded, &analysis.memory), Vec::new());
        for step in 0..len {
            match key(step).and_then(|key| cache.baseline(&key)) {
                Some(bytes) => table.add_encoded(step, &bytes)?,
                None => missing.push(step),
            }
        }
        let at_once = if has_names { len } else { STEPS_AT_ONCE };
        let runs = missing.chunk_by(|a, b| a + 1 == *b).flat_map(|run| run.chunks(at_once));
        let parts: Vec<(usize, usize)> = runs.map(|part| (part[0], part.len())).collect();
        for (first, len) in parts {
            let part = Steps { start_seconds: start_of(first), step_seconds, len };
            let counted = count(analysis, part, folded).await?;
            for step in first..first + len {
                let bytes = counted.encode(step - first);
                table.add_encoded(step, &bytes)?;
                // An empty step costs little, and an import may still fill it.
                if let Some(key) = key(step).filter(|_| !bytes.is_empty() && !counted.is_degraded) {
                    cache.put_baseline(&key, bytes.into());
                }
            }
        }
        table.limit_operations();
        Ok(table)
    }
}

/// Counts all sources. The `folded` services are counted as a whole.
async fn count(analysis: &Analysis, steps: Steps, folded: &[Arc<str>]) -> Result<CountTable> {
    let mut table = CountTable::new(folded, &analysis.memory);
    count_into(analysis, steps, &mut table).await?;
    Ok(table)
}

async fn count_into(analysis: &Analysis, steps: Steps, table: &mut CountTable) -> Result<()> {
    let intervals = intervals_of(steps)?;
    unindexed::count(analysis, intervals, table).await?;
    table.limit_operations();
    Box::pin(indexed::count(analysis, intervals, table)).await
}

fn intervals_of(steps: Steps) -> Result<Intervals> {
    let step = u64::from(steps.step_seconds) * NANOS_PER_SECOND;
    let start = u64::from(steps.start_seconds) * NANOS_PER_SECOND;
    let end = start + step * steps.len as u64;
    Intervals::ending_at(start, end, step)
}
