//! Sorts the spans of a frame into exemplar slots (see [`exemplars`](super::exemplars)), and finds
//! the span in each slot whose trace has the smallest hash.

use std::ops::Range;

use hashbrown::HashMap;

use super::{
    chosen::{Chosen, ChosenTrace},
    exemplars::{Stretches, class_of, hash_in, hash_of_start},
    grid::Grid,
    numbers::{Number, Numbers},
    traces::FrameTraces,
    weighted::BucketOf,
};

/// If a frame has more slots than this, the spans with the smallest hashes are kept in a hash map.
/// A table would take memory for every empty slot.
const TABLE_MAX: usize = 1 << 16;

/// The chosen spans of a frame, by group. All spans of a group belong to the same series.
pub struct Grouped<'a> {
    /// The spans.
    pub chosen: &'a Chosen,
    /// The group of each span.
    pub groups: &'a [u32],
    /// The number of groups.
    pub count: usize,
    /// The number of spans by group and interval. None if the function takes values from spans, or
    /// if there would be too many cells.
    pub grid: Option<Grid>,
}

/// The span that wins a slot: of all spans in the slot, its trace has the smallest hash.
pub struct Winner {
    /// The group of the slot.
    pub group: usize,
    /// The stretch of time of the slot.
    pub stretch: u64,
    /// The class of values of the slot.
    pub class: i32,
    /// The hash of the span's trace in the slot.
    pub hash: u64,
    /// The position of the span among the chosen ones.
    pub at: usize,
}

/// Returns the winner of each slot, in the order of the spans. Spans with a hash above `ceiling`
/// are left out. `traces` are the traces of the frame. `values` has the values that the function
/// takes from spans, or is None if it takes none. For functions that count by buckets, it also says
/// how to find the bucket of a value. Values without a bucket do not count.
pub fn winners(
    stretches: &Stretches,
    grouped: &Grouped<'_>,
    traces: &FrameTraces<'_>,
    values: Option<(&Numbers, Option<BucketOf>)>,
    ceiling: u64,
) -> Vec<Winner> {
    let classes = values.map(|(values, bucket_of)| Classes::of(grouped.chosen, values, bucket_of));
    let slots = Slots::of(stretches, grouped.chosen, classes.as_ref());
    let of_group = slots.salts.len();
    let mut best = Best::new(grouped.count * of_group);
    let offers = Offers { slots: &slots, grouped, traces };
    match &classes {
        Some(classes) => offers.by_class(&mut best, classes, ceiling),
        None => offers.by_trace(&mut best, ceiling),
    }
    let winner = |(slot, hash, at): (usize, u64, u32)| {
        let (stretch, class) = slots.meaning(slot % of_group);
        Winner { group: slot / of_group, stretch, class, hash, at: at as usize }
    };
    best.by_row().into_iter().map(winner).collect()
}

/// The slots that the chosen spans of a frame can fall in: one per stretch and class. They are the
/// same for each series.
struct Slots {
    /// The first slot of each interval's stretch. The list starts with interval `first_interval`.
    by_interval: Vec<u32>,
    first_interval: u32,
    first_stretch: u64,
    least_class: i32,
    classes: usize,
    /// A number per slot that is combined with the hashes of traces, so that the slots do not all
    /// choose the same traces.
    salts: Vec<u64>,
}

/// The number of classes if the function takes no values from spans, as `rate()` does. The lowest
/// bit of the trace's hash is then the class. Two classes give a stretch two exemplars.
pub(super) const PARITIES: usize = 2;

impl Slots {
    fn of(stretches: &Stretches, chosen: &Chosen, classes: Option<&Classes>) -> Self {
        let (least_class, classes) =
            classes.map_or((0, PARITIES), |classes| (classes.least, classes.count));
        // The rows of a frame are close in time, so only few stretches of the query need slots.
        let (first_interval, width) = chosen.range();
        let last_interval = first_interval + width.saturating_sub(1) as u32;
        let [first_stretch, last_stretch] =
            [first_interval, last_interval].map(|at| stretches.of_interval(at));
        let slot_of = |at: u32| (stretches.of_interval(at) - first_stretch) as u32 * classes as u32;
        let salt = |at: usize| {
            hash_in(0, first_stretch + (at / classes) as u64, least_class + (at % classes) as i32)
        };
        let salts =
            (0..((last_stretch - first_stretch) as usize + 1) * classes).map(salt).collect();
        Self {
            by_interval: (first_interval..=last_interval).map(slot_of).collect(),
            first_interval,
            first_stretch,
            least_class,
            classes,
            salts,
        }
    }

    /// Returns the first slot of the stretch that contains an interval.
    #[inline]
    fn of_interval(&self, at: u32) -> usize {
        self.by_interval[(at - self.first_interval) as usize] as usize
    }

    /// Returns the stretch and class of a slot.
    fn meaning(&self, slot: usize) -> (u64, i32) {
        (
            self.first_stretch + (slot / self.classes) as u64,
            self.least_class + (slot % self.classes) as i32,
        )
    }
}

/// Offers the chosen spans of a frame to their slots.
struct Offers<'a> {
    slots: &'a Slots,
    grouped: &'a Grouped<'a>,
    /// The traces of the frame.
    traces: &'a FrameTraces<'a>,
}

/// [`Offers::by_trace`] first looks only at the traces with the smallest hashes. It takes so many
/// of them that there are on average at least `SPANS_FIRST` spans for each slot of each group, and
/// at least `TRACES_FIRST` traces for each slot of one group.
const SPANS_FIRST: usize = 12;
const TRACES_FIRST: usize = 8;

impl Offers<'_> {
    /// Returns the hash of each trace, its spans, and the interval that contains all of them if it
    /// is known.
    fn traces(&self) -> impl Iterator<Item = (u64, Range<usize>, Option<u32>)> {
        let traces = self.grouped.chosen.traces(self.traces);
        traces.map(|ChosenTrace { start, spans, interval }| (hash_of_start(start), spans, interval))
    }

    /// Offers spans with values, each in its class.
    fn by_class(&self, best: &mut Best, classes: &Classes, ceiling: u64) {
        for (trace, spans, _) in self.traces() {
            for at in spans {
                if let Some(class) = classes.class(at) {
                    self.offer(best, at, trace, class, ceiling);
                }
            }
        }
    }

    /// Offers spans without values. Their class depends on the hash of their trace. Traces with
    /// small hashes come first; the other traces are only looked at if slots are still empty, which
    /// is rare.
    fn by_trace(&self, best: &mut Best, ceiling: u64) {
        let spans = self.grouped.groups.len() / (best.slots() * SPANS_FIRST).max(1);
        let traces = self.traces.count() / (self.slots.salts.len() * TRACES_FIRST);
        // Only one of this many traces is looked at first.
        let one_in = spans.min(traces) as u64;
        let Some(grid) = self.grouped.grid.as_ref().filter(|_| one_in >= 4) else {
            return self.by_trace_below(best, ceiling);
        };
        let bound = u64::MAX / one_in;
        self.by_trace_below(best, ceiling.min(bound));
        if bound < ceiling {
            self.by_open_cell(best, grid, ceiling);
        }
    }

    fn by_trace_below(&self, best: &mut Best, bound: u64) {
        let intervals = &self.grouped.chosen.intervals;
        for (trace, spans, interval) in self.traces() {
            let class = trace as usize % PARITIES;
            let is_below = |interval: u32| {
                trace ^ self.slots.salts[self.slots.of_interval(interval) + class] <= bound
            };
            // Mostly all spans of a trace are in one interval, and then one comparison is enough.
            let may_win = match interval {
                Some(interval) => is_below(interval),
                None => intervals[spans.clone()].iter().any(|&interval| is_below(interval)),
            };
            if may_win {
                spans.for_each(|at| self.offer(best, at, trace, class, bound));
            }
        }
    }

    /// Offers the spans in those cells of `grid` (one per group and interval) whose slots are not
    /// all filled.
    fn by_open_cell(&self, best: &mut Best, grid: &Grid, ceiling: u64) {
        let of_group = self.slots.salts.len();
        let is_open = |group: usize, slot: u32| {
            (0..PARITIES).any(|class| !best.has(group * of_group + slot as usize + class))
        };
        let by_interval = &self.slots.by_interval;
        let groups = 0..self.grouped.count;
        let open: Vec<bool> = groups
            .flat_map(|group| by_interval.iter().map(move |&slot| is_open(group, slot)))
            .collect();
        if !open.contains(&true) {
            return;
        }
        let (mut traces, mut trace, mut until) = (self.traces(), 0, 0);
        for at in grid.spans_in(&open) {
            let at = at as usize;
            while until <= at {
                let Some((next, spans, _)) = traces.next() else { return };
                (trace, until) = (next, spans.end);
            }
            self.offer(best, at, trace, trace as usize % PARITIES, ceiling);
        }
    }

    #[inline]
    fn offer(&self, best: &mut Best, at: usize, trace: u64, class: usize, bound: u64) {
        let slot = self.slots.of_interval(self.grouped.chosen.intervals[at]) + class;
        let hash = trace ^ self.slots.salts[slot];
        if hash <= bound {
            best.keep(
                self.grouped.groups[at] as usize * self.slots.salts.len() + slot,
                hash,
                at as u32,
            );
        }
    }
}

/// The classes of the chosen spans' values.
struct Classes {
    rows: Vec<i16>,
    least: i32,
    count: usize,
}

/// Marks a span without a value.
const NO_CLASS: i16 = i16::MAX;

impl Classes {
    fn of(chosen: &Chosen, values: &Numbers, bucket_of: Option<BucketOf>) -> Self {
        let counts =
            |number: &Number| bucket_of.is_none_or(|bucket_of| bucket_of(*number).is_some());
        let class = |row: &u32| {
            values
                .get(*row as usize)
                .filter(counts)
                .map_or(NO_CLASS, |number| class_of(number.as_f64()) as i16)
        };
        let rows: Vec<i16> = chosen.rows.iter().map(class).collect();
        let present = || rows.iter().copied().filter(|&class| class != NO_CLASS);
        let (least, greatest) = (present().min().unwrap_or(0), present().max().unwrap_or(0));
        Self { rows, least: least.into(), count: (greatest - least) as usize + 1 }
    }

    /// Returns the class of a span, counted from the smallest one, or None if the span has no
    /// value.
    #[inline]
    fn class(&self, at: usize) -> Option<usize> {
        let class = self.rows[at];
        (class != NO_CLASS).then(|| (i32::from(class) - self.least) as usize)
    }
}

/// The smallest hash in each slot of each group, with its span.
enum Best {
    Table(Vec<(u64, u32)>),
    Map { slots: usize, found: HashMap<usize, (u64, u32)> },
}

/// The entry of an empty slot in the table.
const NOTHING: (u64, u32) = (u64::MAX, 0);

impl Best {
    fn new(slots: usize) -> Self {
        if slots <= TABLE_MAX {
            Self::Table(vec![NOTHING; slots])
        } else {
            Self::Map { slots, found: HashMap::new() }
        }
    }

    /// Returns the number of slots.
    fn slots(&self) -> usize {
        match self {
            Self::Table(slots) => slots.len(),
            Self::Map { slots, .. } => *slots,
        }
    }

    fn has(&self, slot: usize) -> bool {
        match self {
            Self::Table(slots) => slots[slot].0 < NOTHING.0,
            Self::Map { found, .. } => found.contains_key(&slot),
        }
    }

    /// Keeps a span if its hash is the smallest of its slot.
    #[inline]
    fn keep(&mut self, slot: usize, hash: u64, at: u32) {
        let known = match self {
            Self::Table(slots) => &mut slots[slot],
            Self::Map { found, .. } => found.entry(slot).or_insert(NOTHING),
        };
        if hash < known.0 {
            *known = (hash, at);
        }
    }

    /// Returns the slots that have a span, in the order of the spans.
    fn by_row(self) -> Vec<(usize, u64, u32)> {
        let list = |(slot, (hash, at)): (usize, (u64, u32))| {
            (hash < NOTHING.0).then_some((slot, hash, at))
        };
        let mut all: Vec<_> = match self {
            Self::Table(slots) => slots.into_iter().enumerate().filter_map(list).collect(),
            Self::Map { found, .. } => found.into_iter().filter_map(list).collect(),
        };
        all.sort_unstable_by_key(|&(slot, _, at)| (at, slot));
        all
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::collections::BTreeMap;

    use proptest::{prelude::*, sample::select};
    use skein_base::time::intervals::Intervals;
    use skein_blocks::native::index::TraceIndex;
    use skein_spans::tree::TraceRows;

    use super::*;

    /// The spans of a frame, one trace after the other.
    #[derive(Debug, Clone)]
    struct Spans {
        traces: Vec<TraceRows>,
        groups: Vec<u32>,
        intervals: Vec<u32>,
    }

    const GROUPS: usize = 3;

    fn spans() -> impl Strategy<Value = Spans> {
        // Most spans are in group 0, and few traces are in two intervals.
        let span = (
            select(vec![0_u32, 0, 0, 0, 0, 0, 0, 1, 1, 2]),
            select(vec![0_u32, 0, 0, 0, 0, 0, 0, 0, 0, 1]),
        );
        let trace = (any::<u8>(), proptest::collection::vec(span, 1..12), 0..4_u32);
        proptest::collection::vec(trace, 1..600).prop_map(|all| {
            let mut spans = Spans { traces: Vec::new(), groups: Vec::new(), intervals: Vec::new() };
            for (id_low, (start, rows, interval)) in (0..).zip(all) {
                let (first, start_unix_nano) =
                    (spans.groups.len() as u32, i64::from(start) << 20 | id_low);
                let trace = TraceRows {
                    id_high: 0,
                    id_low,
                    first,
                    rows: rows.len() as u32,
                    start_unix_nano,
                    duration_nanos: 0,
                    root: None,
                    wire_bytes: 0,
                };
                spans.traces.push(trace);
                spans.groups.extend(rows.iter().map(|(group, _)| group));
                spans.intervals.extend(rows.iter().map(|(_, later)| interval + later));
            }
            spans
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

        #[test]
        fn of_each_slot_the_smallest_hash_wins(spans in spans(), exemplars in select(vec![2, 6]), ceiling in select(vec![u64::MAX, u64::MAX / 3, u64::MAX / 500]), cells: bool, known: bool) {
            let stretches = Stretches::of(&Intervals::of_range(20, 100, 10).unwrap(), exemplars);
            let index = TraceIndex::of(&spans.traces);
            let chosen = Chosen::all_in(spans.intervals.clone());
            let chosen = if known { chosen.with_traces(&FrameTraces::all(&index)) } else { chosen };
            let grid = if cells { Grid::of(&chosen, &spans.groups, GROUPS) } else { None };
            let grouped = Grouped { chosen: &chosen, groups: &spans.groups, count: GROUPS, grid };
            let found = winners(&stretches, &grouped, &FrameTraces::all(&index), None, ceiling);
            let mut expected = BTreeMap::new();
            for trace in &spans.traces {
                for at in trace.first as usize..(trace.first + trace.rows) as usize {
                    let (hash, stretch) = (hash_of_start(trace.start_unix_nano), stretches.of_interval(spans.intervals[at]));
                    let class = (hash & 1) as i32;
                    let own = (hash_in(hash, stretch, class), at);
                    let least = expected.entry((spans.groups[at] as usize, stretch, class)).or_insert(own);
                    *least = own.min(*least);
                }
            }
            expected.retain(|_, (hash, _)| *hash <= ceiling);
            prop_assert!(found.is_sorted_by_key(|winner| winner.at));
            let found: BTreeMap<_, _> = found.iter().map(|winner| ((winner.group, winner.stretch, winner.class), (winner.hash, winner.at))).collect();
            prop_assert_eq!(found, expected);
        }
    }
}
