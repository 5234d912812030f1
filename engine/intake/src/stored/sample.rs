//! Chooses the traces that stand for a time range, and reads them as OTLP requests.
//!
//! Reading a few rows of a row group costs nearly as much as reading all of them. So the sample has two
//! stages: row groups at even distances, each with a chance that follows its spans and bytes, and then
//! traces of these by a hash of their ids.
//!
//! A few traces may have much of the bytes, and an even sample would miss them. So the row groups with far more
//! bytes than spans are always read, and a trace can get a chance that follows its size. It then stands for fewer
//! other traces.

use std::ops::Range;

use hashbrown::HashMap;
use skein_base::{error::Result, memory::Reservation};
use skein_source::{SourceRef, row_sizes::large_value_bytes};
use twox_hash::XxHash64;

use super::{
    footprint::Footprint,
    population::{Population, Trace, Unit, rows_of},
    requests::read_requests,
};

/// A sample has a row group for this many of its spans, but at least [`GROUPS_MIN`].
const SPANS_PER_GROUP: f64 = 8192.0;
const GROUPS_MIN: f64 = 8.0;
/// Small row groups are cheap, so up to [`SMALL_GROUPS_MAX`] are read if they have this many rows together.
const SMALL_GROUPS_ROWS: f64 = 400_000.0;
const SMALL_GROUPS_MAX: f64 = 64.0;

/// A row group is heavy if its share of the bytes exceeds its share of the spans by this much.
const HEAVY_GROUP_EXCESS: f64 = 0.02;
/// A trace is certain to be read if its large values have one part in this many of its row group. So a row group
/// gives about this many further traces at most.
const HEAVY_TRACES_MAX: f64 = 128.0;
/// The stored bytes of a span without large values, roughly.
const USUAL_SPAN_BYTES: f64 = 64.0;

/// A chosen row group.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pick {
    unit: Unit,
    /// The number of spans that it stands for. None in a complete sample, where it stands for its own.
    spans: Option<f64>,
    /// The fraction of all stored bytes that it stands for.
    share: f64,
    /// Traces are read until they have this many spans.
    quota: usize,
    /// If true, traces with large values are read beyond the quota.
    favours_large: bool,
}

/// The row groups to read.
#[derive(Debug)]
pub(super) struct Sample {
    pub(super) picks: Vec<Pick>,
    /// True if all spans are read.
    pub(super) is_complete: bool,
}

/// The spans that were read of one row group.
pub(super) struct Slice {
    pub(super) source: SourceRef,
    pub(super) group: usize,
    /// Encoded `ExportTraceServiceRequest` messages.
    pub(super) requests: Vec<Vec<u8>>,
    pub(super) spans: usize,
    /// The number of spans that each of its spans stands for, times its entry in `discounts`.
    pub(super) weight: f64,
    /// A factor below 1 for each trace that had a higher chance than the others.
    pub(super) discounts: HashMap<[u8; 16], f64>,
    /// The stored bytes that it stands for. Live spans have none.
    pub(super) footprint: Footprint,
    /// The memory of the requests.
    pub(super) memory: Reservation,
}

impl Sample {
    /// Chooses all spans if there are at most `complete_spans_max`, and otherwise about `spans`.
    pub(super) fn of(population: &Population<'_>, complete_spans_max: u64, spans: u64) -> Self {
        let all_spans = population.spans();
        let is_complete = all_spans <= complete_spans_max as f64;
        let mut units: Vec<Unit> = population.units.clone();
        units.retain(|unit| unit.spans > 0.0);
        let weighted = if is_complete { with_equal_weights(units) } else { chosen(units, spans) };
        let chosen_spans: f64 = weighted.iter().map(|(unit, weight)| unit.spans * weight).sum();
        let chosen_bytes: f64 = weighted.iter().map(|(unit, it)| unit.data_bytes * it).sum();
        let pick = |(unit, weight): (Unit, f64)| {
            let fraction = unit.spans * weight / chosen_spans;
            let share = unit.data_bytes * weight / chosen_bytes.max(f64::MIN_POSITIVE);
            Pick {
                unit,
                spans: (!is_complete).then_some(fraction * all_spans),
                share,
                favours_large: false,
                quota: if is_complete {
                    usize::MAX
                } else {
                    (fraction.max(share) * spans as f64) as usize + 1
                },
            }
        };
        Self { picks: weighted.into_iter().map(pick).collect(), is_complete }
    }

    /// Gives the traces with large values a chance that follows their size.
    pub(super) fn favouring_large_traces(mut self) -> Self {
        self.picks.iter_mut().for_each(|pick| pick.favours_large = true);
        self
    }
}

fn with_equal_weights(units: Vec<Unit>) -> Vec<(Unit, f64)> {
    units.into_iter().map(|unit| (unit, 1.0)).collect()
}

/// Returns the row groups for a sample of `spans`, each with the inverse of its chance.
fn chosen(units: Vec<Unit>, spans: u64) -> Vec<(Unit, f64)> {
    let all_spans: f64 = units.iter().map(|unit| unit.spans).sum();
    let all_bytes: f64 = units.iter().map(|unit| unit.data_bytes).sum();
    let cheap = (SMALL_GROUPS_ROWS * units.len() as f64 / all_spans).min(SMALL_GROUPS_MAX);
    let count = (spans as f64 / SPANS_PER_GROUP).max(GROUPS_MIN).max(cheap).floor();
    if units.len() as f64 <= count {
        return with_equal_weights(units);
    }
    let excess = |unit: &Unit| unit.data_bytes / all_bytes.max(1.0) - unit.spans / all_spans;
    let mut excesses: Vec<f64> = units.iter().map(excess).collect();
    excesses.sort_by(|one, other| other.total_cmp(one));
    // At most half of the row groups that are read are chosen in this way.
    let bound = excesses[count as usize / 2].max(HEAVY_GROUP_EXCESS);
    let (heavy, units): (Vec<Unit>, Vec<Unit>) =
        units.into_iter().partition(|unit| excess(unit) > bound);
    let size = |unit: &Unit| unit.spans / all_spans + unit.data_bytes / all_bytes.max(1.0);
    let step = units.iter().map(size).sum::<f64>() / (count - heavy.len() as f64);
    let mut position = step / 2.0;
    let mut picked = with_equal_weights(heavy);
    for unit in &units {
        let before = (position / step).floor();
        position += size(unit);
        if (position / step).floor() > before {
            picked.push((*unit, (step / size(unit)).max(1.0)));
        }
    }
    picked
}

impl Pick {
    /// Reads its traces. `all` are the bytes of the population. Errors: those of the source, `Exhausted`.
    pub(super) async fn read(&self, population: &Population<'_>, all: &Footprint) -> Result<Slice> {
        let group = self.unit.group;
        let opened = population.open(self.unit.place).await?;
        let mut visible = population.traces(&opened, group).await?;
        visible.retain(|trace| !trace.is_hidden);
        let source = opened.source;
        let memory = population.reading.memory.another();
        let metrics = &population.reading.metrics;
        let mut row_bytes = Vec::new();
        if self.favours_large && rows_of(visible.iter()) > self.quota {
            row_bytes = large_value_bytes(&memory, &source, group, metrics).await?;
        }
        let (traces, discounts) = within_quota(visible, self.quota, &row_bytes);
        let spans = rows_of(traces.iter());
        let rows = joined(&traces);
        let requests = read_requests(&memory, &source, group, &rows, metrics).await?;
        let discounted = |trace: &Trace| {
            trace.rows.len() as f64 * discounts.get(&trace.id.0).copied().unwrap_or(1.0)
        };
        let counted = if spans == 0 { 1.0 } else { traces.iter().map(discounted).sum::<f64>() };
        let weight = self.spans.map_or(1.0, |all| all / counted);
        let footprint = all.scaled(self.share);
        Ok(Slice { source, group, requests, spans, weight, discounts, footprint, memory })
    }
}

/// Returns the traces with the lowest hashes, in the order of their rows, and their [`Slice::discounts`].
/// `row_bytes` has the sizes by which further traces are chosen, or is empty.
fn within_quota(
    mut traces: Vec<Trace>,
    quota: usize,
    row_bytes: &[f64],
) -> (Vec<Trace>, HashMap<[u8; 16], f64>) {
    let mut discounts = HashMap::new();
    let all_rows = rows_of(traces.iter());
    if all_rows <= quota {
        return (traces, discounts);
    }
    let bytes = |trace: &Trace| {
        row_bytes.get(trace.rows.clone()).map_or(0.0, |own| own.iter().sum::<f64>())
    };
    let all_bytes = traces.iter().map(bytes).sum::<f64>() + all_rows as f64 * USUAL_SPAN_BYTES;
    let hash = |trace: &Trace| XxHash64::oneshot(0, &trace.id.0);
    traces.sort_by_cached_key(hash);
    let mut rows = 0;
    let mut count = 0;
    while rows < quota {
        rows += traces[count].rows.len();
        count += 1;
    }
    let usual_chance = rows as f64 / all_rows as f64;
    let mut taken = Vec::new();
    for (at, trace) in traces.into_iter().enumerate() {
        let chance = (HEAVY_TRACES_MAX * bytes(&trace) / all_bytes).min(1.0);
        if chance <= usual_chance {
            taken.extend((at < count).then_some(trace));
        } else if at < count || hash(&trace) as f64 <= chance * u64::MAX as f64 {
            discounts.insert(trace.id.0, usual_chance / chance);
            taken.push(trace);
        }
    }
    taken.sort_by_key(|trace| trace.rows.start);
    (taken, discounts)
}

fn joined(traces: &[Trace]) -> Vec<Range<usize>> {
    let runs = traces.chunk_by(|one, next| one.rows.end == next.rows.start);
    runs.map(|run| run[0].rows.start..run[run.len() - 1].rows.end).collect()
}
