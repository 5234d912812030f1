//! Exemplars: a few example spans of each series, spread over time and over the range of values.
//!
//! While spans are observed, a series keeps one span per **slot**. A slot is a stretch of time and
//! a class of values. Functions such as `rate()` take no values from spans, so one bit of the
//! trace's hash is the class there. Of all spans in a slot, the one whose trace has the smallest
//! hash stays. So the choice looks random but is always the same, and slots of partitions,
//! processes and blocks merge in any order. If there are too many slots, spans with hashes above a
//! **ceiling** are dropped. The ceiling only falls, so the result still does not depend on the
//! order. If the series [take turns](super::exemplar_ranks), there is no ceiling: only the slots that the
//! answer can show are kept.
//!
//! At the end [`spread`] orders the spans of a series so that the first `n` of them are well
//! spread, for any `n`.

use std::{cmp::Reverse, collections::BTreeMap, hash::BuildHasher, sync::Arc};

use hashbrown::{DefaultHashBuilder, HashTable, hash_table::Entry};
use skein_base::{error::Result, time::intervals::Intervals};
use skein_proto::otlp::common::v1::KeyValue;
use skein_spans::TraceId;

use super::exemplar_ranks::ExemplarRanks;

/// The most slots in one set of partial series, such as that of a partition or of the whole query.
/// Answers have about a hundred exemplars, and a slot takes about 100 bytes.
pub const SLOTS_MAX: usize = 16_384;

/// Every series may have this many exemplars per stretch of time, as in Tempo's answers. If there
/// are only few stretches, it may have more ([`Stretches::exemplars_each`]).
const EACH_STRETCH: usize = 2;

/// Divides time into stretches of 2ᵏ intervals that begin at a multiple of their length. So queries
/// with the same step and as many intervals share their stretches, even if they begin at different
/// times.
#[derive(Debug, Clone)]
pub struct Stretches {
    /// The length of a stretch in nanoseconds.
    length: u64,
    by_interval: Vec<u64>,
    exemplars: usize,
}

impl Stretches {
    /// Chooses stretches so that there are about `exemplars / 2` of them.
    pub fn of(intervals: &Intervals, exemplars: u32) -> Self {
        let most = (exemplars as usize / EACH_STRETCH).max(1);
        let mut doublings = 0;
        while (intervals.count() >> doublings) + 1 > most && intervals.count() >> doublings > 0 {
            doublings += 1;
        }
        Self::new(intervals, intervals.step().saturating_mul(1 << doublings), exemplars as usize)
    }

    fn new(intervals: &Intervals, length: u64, exemplars: usize) -> Self {
        let last_nanosecond = |at: u64| intervals.start() + intervals.step() * (at + 1) - 1;
        let by_interval =
            (0..intervals.count() as u64).map(|at| last_nanosecond(at) / length).collect();
        Self { length, by_interval, exemplars }
    }

    /// Returns the same stretches for other intervals. These must begin a whole number of steps
    /// before or after the former intervals, or each must lie within one of the former.
    pub fn in_intervals(&self, intervals: &Intervals) -> Self {
        Self::new(intervals, self.length, self.exemplars)
    }

    /// Returns the length of a stretch in nanoseconds.
    pub fn length(&self) -> u64 {
        self.length
    }

    /// Returns true if `intervals` begin at a multiple of their length. Then each interval is part
    /// of one stretch, and queries with the same step have the same stretches. `intervals` must be
    /// those for which the stretches were made.
    pub fn on_grid(&self, intervals: &Intervals) -> bool {
        intervals.start().is_multiple_of(intervals.step())
    }

    /// Returns true if `intervals` begin where a stretch begins, and end where one ends.
    pub fn are_whole(&self, intervals: &Intervals) -> bool {
        intervals.start().is_multiple_of(self.length) && intervals.end().is_multiple_of(self.length)
    }

    /// Returns the number of stretches.
    pub fn count(&self) -> usize {
        self.by_interval
            .last()
            .zip(self.by_interval.first())
            .map_or(0, |(last, first)| (last - first) as usize + 1)
    }

    /// Returns how many exemplars a series may have per stretch. This is more than two if there are
    /// fewer stretches than half the wanted exemplars.
    pub fn exemplars_each(&self) -> usize {
        self.exemplars.div_ceil(self.count().max(1)).max(EACH_STRETCH)
    }

    /// Returns the stretch of interval `at`.
    #[inline]
    pub fn of_interval(&self, at: u32) -> u64 {
        self.by_interval[at as usize]
    }
}

/// Returns the class of a value: its sign and power of two. There are 257 classes. Zero has its
/// own, and values that are too small or too large for the other classes count in the nearest one.
#[inline]
pub fn class_of(value: f64) -> i32 {
    const MOST: i32 = 128;
    if value == 0.0 {
        return 0;
    }
    let exponent = (value.to_bits() >> 52 & 0x7ff) as i32 - 1023;
    let size = (exponent + MOST / 2).clamp(1, MOST);
    if value < 0.0 { -size } else { size }
}

/// Returns the hash of a trace. It uses the start in Unix nanoseconds, because scans have it at
/// hand but not the id. Traces that start at the same time have the same hash; then the smaller id
/// wins.
#[inline]
pub fn hash_of_start(start: i64) -> u64 {
    mix(start as u64 ^ 0x9e37_79b9_7f4a_7c15)
}

/// This many of the highest bits of [`hash_in`] do not depend on the class. So they tell once per
/// trace whether any of its spans is likely to win.
pub const BITS_OF_STRETCH: u32 = 4;

/// Returns the hash of a trace in a slot. The hash differs from slot to slot, so that the slots do
/// not all choose the same traces.
#[inline]
pub fn hash_in(trace: u64, stretch: u64, class: i32) -> u64 {
    let of_stretch = mix(stretch.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    trace ^ of_stretch ^ mix(of_stretch ^ class as u64) >> BITS_OF_STRETCH
}

/// Mixes the bits of a number (the last step of splitmix64).
#[inline]
fn mix(value: u64) -> u64 {
    let value = (value ^ value >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ value >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ value >> 31
}

/// A slot of a series: the position of the series, the stretch of time, and the class of values.
pub type Slot = (u32, u64, i32);

/// A span that may become an exemplar.
#[derive(Debug, Clone, PartialEq)]
pub struct Candidate {
    /// The hash of the span's trace in the slot, see [`hash_in`].
    pub hash: u64,
    /// The interval of the span.
    pub interval: u32,
    /// The trace of the span.
    pub trace: TraceId,
    /// The start of the span in Unix nanoseconds.
    pub start_unix_nano: u64,
    /// The value that the function takes from the span, in the unit of the field. NaN if it takes
    /// none.
    pub value: f64,
    /// The labels of the span besides those of its series.
    pub labels: Arc<[KeyValue]>,
}

/// A slot as one number. These numbers have the same order as the slots.
type Key = u128;

/// The memory of a slot with a span, without labels.
pub const SLOT_BYTES: usize = size_of::<(Key, Candidate)>() + size_of::<u32>() + 1;

fn key_of((place, stretch, class): Slot) -> Key {
    Key::from(place) << 96 | Key::from(stretch) << 32 | Key::from(class as u32 ^ 1 << 31)
}

fn slot_of(key: Key) -> Slot {
    ((key >> 96) as u32, (key >> 32) as u64, (key as u32 ^ 1 << 31) as i32)
}

/// The spans in the slots of all series.
#[derive(Debug, Clone)]
pub struct Exemplars {
    slots: Vec<(Key, Candidate)>,
    /// The positions of the first `indexed` slots, by key. The others are added when a slot must be
    /// looked up.
    places: HashTable<u32>,
    indexed: usize,
    hasher: DefaultHashBuilder,
    ceiling: u64,
    slots_max: usize,
    /// The number of exemplars that the series share by turns, or 0.
    by_turns: u32,
    /// None if no slots are dropped for the sake of turns.
    exemplar_ranks: Option<ExemplarRanks>,
}

impl Default for Exemplars {
    fn default() -> Self {
        let (places, hasher) = (HashTable::new(), DefaultHashBuilder::default());
        Self {
            slots: Vec::new(),
            places,
            indexed: 0,
            hasher,
            ceiling: u64::MAX,
            slots_max: SLOTS_MAX,
            by_turns: 0,
            exemplar_ranks: None,
        }
    }
}

impl Exemplars {
    /// Lets the series share `most` exemplars by turns, from before the first span on. Further calls
    /// change nothing.
    pub fn take_turns(&mut self, most: u32) {
        if self.by_turns == 0 && most > 0 {
            (self.by_turns, self.slots_max) = (most, usize::MAX);
            self.exemplar_ranks = Some(ExemplarRanks::new(most as usize));
        }
    }

    /// Returns the number of exemplars that the series share by turns, or 0.
    pub fn by_turns(&self) -> u32 {
        self.by_turns
    }

    /// Returns a set without spans that has the same rules.
    pub fn emptied(&self) -> Self {
        let exemplar_ranks =
            self.exemplar_ranks.as_ref().map(|_| ExemplarRanks::new(self.by_turns as usize));
        Self {
            slots_max: self.slots_max,
            by_turns: self.by_turns,
            exemplar_ranks,
            ..Self::default()
        }
    }

    /// See [`ExemplarRanks::admit`]. Returns true if no slots are dropped for the sake of turns.
    #[inline]
    pub fn admit(&mut self, place: u32, stretch: u64, labels: &[u8]) -> bool {
        if self.exemplar_ranks.as_ref().is_some_and(ExemplarRanks::is_crowded) {
            self.tighten();
        }
        self.exemplar_ranks
            .as_mut()
            .is_none_or(|exemplar_ranks| exemplar_ranks.admit(place, stretch, labels))
    }

    /// Returns false if [`admit`](Self::admit) would.
    #[inline]
    pub fn wants(&mut self, place: u32, stretch: u64, labels: &[u8]) -> bool {
        self.exemplar_ranks
            .as_mut()
            .is_none_or(|exemplar_ranks| exemplar_ranks.wants(place, stretch, labels))
    }

    /// If the series take turns, drops the slots that the answer cannot show.
    pub fn tighten(&mut self) {
        let Some(exemplar_ranks) = &mut self.exemplar_ranks else { return };
        exemplar_ranks.tighten();
        self.slots.retain(|(key, _)| {
            let (place, stretch, _) = slot_of(*key);
            exemplar_ranks.has(place, stretch)
        });
        self.places.clear();
        self.indexed = 0;
    }

    /// Returns the largest hash that can still be kept. Spans above it need not be offered.
    #[inline]
    pub fn ceiling(&self) -> u64 {
        self.ceiling
    }

    /// Makes room for `count` more slots, up to the limit.
    pub fn reserve(&mut self, count: usize) {
        if self.exemplar_ranks.is_none() {
            self.slots.reserve(count.min(self.slots_max.saturating_sub(self.slots.len())));
        }
    }

    /// Offers a span to its slot. `candidate` builds the exemplar. It runs only if `hash` is
    /// neither above the ceiling nor above the hash of the span in the slot. The argument of
    /// `candidate` is true if the slot is empty. If hashes are equal, the smallest trace id stays,
    /// and of one trace the first span that was offered. Cost: one look-up. Errors: those of
    /// `candidate`.
    pub fn offer(
        &mut self,
        slot: Slot,
        hash: u64,
        candidate: impl FnOnce(bool) -> Result<Candidate>,
    ) -> Result<()> {
        if hash > self.ceiling {
            return Ok(());
        }
        self.index();
        let Self { slots, places, indexed, hasher, .. } = self;
        let key = key_of(slot);
        match places.entry(
            hasher.hash_one(key),
            |&at| slots[at as usize].0 == key,
            |&at| hasher.hash_one(slots[at as usize].0),
        ) {
            Entry::Vacant(free) => {
                let candidate = candidate(true)?;
                debug_assert_eq!(candidate.hash, hash);
                free.insert(slots.len() as u32);
                slots.push((key, candidate));
                *indexed = slots.len();
            }
            Entry::Occupied(taken) => {
                let known = &mut slots[*taken.get() as usize].1;
                if hash > known.hash {
                    return Ok(());
                }
                let candidate = candidate(false)?;
                if (candidate.hash, candidate.trace) < (known.hash, known.trace) {
                    *known = candidate;
                }
            }
        }
        if self.slots.len() > self.slots_max {
            self.lower_ceiling();
        }
        Ok(())
    }

    /// Adds a span to its slot, which must be empty. Cost: no look-up.
    pub fn add(&mut self, slot: Slot, candidate: Candidate) {
        if candidate.hash > self.ceiling {
            return;
        }
        self.slots.push((key_of(slot), candidate));
        if self.slots.len() > self.slots_max {
            self.lower_ceiling();
        }
    }

    /// Completes the index: adds the slots that are not in it yet.
    fn index(&mut self) {
        let Self { slots, places, indexed, hasher, .. } = self;
        if *indexed == slots.len() {
            return;
        }
        let hash_at = |&at: &u32| hasher.hash_one(slots[at as usize].0);
        places.reserve(slots.len() - *indexed, hash_at);
        for at in *indexed as u32..slots.len() as u32 {
            places.insert_unique(hash_at(&at), at, hash_at);
        }
        *indexed = slots.len();
    }

    /// Lowers the ceiling and drops the spans above it, until there are at most `slots_max` slots.
    #[cold]
    fn lower_ceiling(&mut self) {
        while self.slots.len() > self.slots_max {
            self.ceiling /= 2;
            let ceiling = self.ceiling;
            self.slots.retain(|(_, candidate)| candidate.hash <= ceiling);
        }
        self.places.clear();
        self.indexed = 0;
    }

    /// Returns all slots with a span, in any order.
    pub fn iter(&self) -> impl Iterator<Item = (Slot, &Candidate)> {
        self.slots.iter().map(|(key, candidate)| (slot_of(*key), candidate))
    }

    /// Returns all slots with a span, in order.
    pub fn in_order(&self) -> impl Iterator<Item = (Slot, &Candidate)> {
        let mut all: Vec<(Key, &Candidate)> =
            self.slots.iter().map(|(key, candidate)| (*key, candidate)).collect();
        all.sort_unstable_by_key(|(key, _)| *key);
        all.into_iter().map(|(key, candidate)| (slot_of(key), candidate))
    }
}

/// Returns at most `most` of the spans of one series. They are ordered so that the first `n` of
/// them are spread over time and classes of values, for any `n`. There are at most `each` per
/// stretch, and one per trace. `candidates` must be sorted by stretch and class.
pub fn spread<'a>(
    candidates: &[(u64, i32, &'a Candidate)],
    most: usize,
    each: usize,
) -> Vec<&'a Candidate> {
    let stretches: Vec<_> = candidates.chunk_by(|a, b| a.0 == b.0).collect();
    let (mut chosen, mut of_class): (Vec<&Candidate>, BTreeMap<i32, usize>) =
        (Vec::new(), BTreeMap::new());
    let mut traces: Vec<u128> = Vec::new();
    let number_of = |trace: TraceId| u128::from_ne_bytes(trace.0);
    for round in 0..each {
        // Each round takes one span of a stretch, unless all its other spans are of chosen traces.
        // So after as many rounds as a stretch has spans, there is nothing left to take.
        for at in halving(stretches.len()).filter(|&at| stretches[at].len() > round) {
            let mut free = stretches[at]
                .iter()
                .filter(|(.., candidate)| !traces.contains(&number_of(candidate.trace)));
            // Prefer the class that was chosen least often, then the one farthest from all chosen
            // classes, then the largest.
            let rank = |class: &i32| {
                (
                    of_class.get(class).copied().unwrap_or(0),
                    Reverse(distance(&of_class, *class)),
                    Reverse(*class),
                )
            };
            let best = match (free.next(), free.next()) {
                (Some(first), Some(second)) => {
                    [first, second].into_iter().chain(free).min_by_key(|(_, class, _)| rank(class))
                }
                (only, _) => only,
            };
            if let Some((_, class, candidate)) = best {
                *of_class.entry(*class).or_default() += 1;
                chosen.push(candidate);
                traces.push(number_of(candidate.trace));
            }
            if chosen.len() >= most {
                return chosen;
            }
        }
    }
    chosen
}

/// Returns the distance of `class` from the nearest class in `shown`, or the largest number if
/// `shown` is empty.
fn distance(shown: &BTreeMap<i32, usize>, class: i32) -> i32 {
    let below = shown.range(..=class).next_back().map(|(near, _)| class - near);
    let above = shown.range(class..).next().map(|(near, _)| near - class);
    below.into_iter().chain(above).min().unwrap_or(i32::MAX)
}

/// Returns the numbers below `count` in an order that spreads them: each number is about in the
/// middle of the widest gap between the numbers before it.
fn halving(count: usize) -> impl Iterator<Item = usize> {
    let digits = count.next_power_of_two().trailing_zeros();
    let reversed = move |number: usize| {
        if digits == 0 { 0 } else { number.reverse_bits() >> (usize::BITS - digits) }
    };
    (0..1usize << digits).map(reversed).filter(move |&number| number < count)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn candidate(trace: u8, hash: u64, value: f64) -> Candidate {
        Candidate {
            hash,
            interval: 0,
            trace: TraceId([trace; 16]),
            start_unix_nano: 5,
            value,
            labels: Arc::from([]),
        }
    }

    fn offer(exemplars: &mut Exemplars, slot: Slot, candidate: &Candidate) {
        exemplars.offer(slot, candidate.hash, |_| Ok(candidate.clone())).unwrap();
    }

    #[test]
    fn stretches_are_as_many_as_the_exemplars_need_and_do_not_move_with_the_grid() {
        let intervals = |start: u64| Intervals::of_range(start, start + 100, 1).unwrap();
        let distinct = |exemplars| {
            let stretches = Stretches::of(&intervals(1000), exemplars);
            let mut all: Vec<u64> = (0..101).map(|at| stretches.of_interval(at)).collect();
            all.dedup();
            all.len()
        };
        assert_eq!(distinct(1000), 101);
        assert!(
            distinct(1) <= 2 && distinct(2) <= 2,
            "one of 128 intervals, which may begin amid the grid"
        );
        // The 101 intervals end at 1000 to 1100. Each stretch has 4 intervals and ends at a
        // multiple of 4. So the first one has only the interval that ends at 1000, and 25 more have
        // the others.
        assert_eq!(distinct(60), 26);
        let each = |exemplars| Stretches::of(&intervals(1000), exemplars).exemplars_each();
        assert_eq!((each(60), each(1), each(1010)), (3, 2, 10));
        let (early, late) =
            (Stretches::of(&intervals(1000), 60), Stretches::of(&intervals(1010), 60));
        (0..90).for_each(|at| assert_eq!(early.of_interval(at + 10), late.of_interval(at)));
        // Each stretch ends with a multiple of 4. The first interval of a range from 1003 begins at
        // 1002, in the middle of a stretch.
        let part = early.in_intervals(&Intervals::of_range(1003, 1036, 1).unwrap());
        (0..30).for_each(|at| assert_eq!(early.of_interval(at + 3), part.of_interval(at)));
        let whole =
            |start: u64, end: u64| early.are_whole(&Intervals::of_range(start, end, 1).unwrap());
        assert!(whole(1001, 1036) && whole(1005, 1008) && !whole(1003, 1036) && !whole(1001, 1035));
    }

    #[test]
    fn classes_are_signs_and_powers_of_two() {
        assert_eq!(class_of(0.0), 0);
        assert_eq!(class_of(4.0), class_of(7.9));
        assert_eq!(class_of(8.0), class_of(4.0) + 1);
        assert_eq!(class_of(-4.0), -class_of(4.0));
        assert_eq!(
            (class_of(1e-300), class_of(1e300), class_of(f64::NEG_INFINITY)),
            (1, 128, -128)
        );
    }

    #[test]
    fn keys_are_in_the_order_of_slots() {
        let mut slots: Vec<Slot> = Vec::new();
        for place in [0, 1, u32::MAX] {
            for stretch in [0, 7, u64::MAX] {
                slots.extend([i32::MIN, -1, 0, 1, i32::MAX].map(|class| (place, stretch, class)));
            }
        }
        let keys: Vec<Key> = slots.iter().map(|slot| key_of(*slot)).collect();
        assert!(keys.is_sorted() && slots.is_sorted());
        assert_eq!(keys.into_iter().map(slot_of).collect::<Vec<_>>(), slots);
    }

    #[test]
    fn the_smallest_hash_wins_in_any_order_of_offers() {
        let offers: Vec<(Slot, Candidate)> = (0..3000u64)
            .map(|number| {
                (
                    ((number % 7) as u32, number % 50, (number % 3) as i32),
                    candidate(number as u8, mix(number), number as f64),
                )
            })
            .collect();
        for slots_max in [SLOTS_MAX, 100] {
            let empty = || Exemplars { slots_max, ..Exemplars::default() };
            let mut all = empty();
            offers.iter().for_each(|(slot, candidate)| offer(&mut all, *slot, candidate));
            let mut parts = [empty(), empty(), empty()];
            offers.iter().rev().enumerate().for_each(|(at, (slot, candidate))| {
                offer(&mut parts[at * at % 3], *slot, candidate)
            });
            let mut merged = empty();
            parts[0].in_order().for_each(|(slot, candidate)| merged.add(slot, candidate.clone()));
            for part in &parts[1..] {
                part.in_order().for_each(|(slot, candidate)| offer(&mut merged, slot, candidate));
            }
            assert!(all.in_order().eq(merged.in_order()));
            let count = all.in_order().count();
            assert!(count <= slots_max && count > slots_max.min(1050) / 3);
            for (slot, kept) in all.in_order() {
                let least = offers
                    .iter()
                    .filter(|(own, _)| *own == slot)
                    .map(|(_, candidate)| candidate.hash)
                    .min();
                assert_eq!(Some(kept.hash), least);
            }
        }
    }

    #[test]
    fn of_equal_hashes_the_least_trace_stays_and_of_a_trace_the_first() {
        for offers in [
            [(1, 1.0), (1, 2.0), (3, 3.0)],
            [(3, 3.0), (1, 1.0), (1, 2.0)],
            [(1, 1.0), (3, 3.0), (1, 2.0)],
        ] {
            let mut exemplars = Exemplars::default();
            offers.into_iter().for_each(|(trace, value)| {
                offer(&mut exemplars, (0, 0, 0), &candidate(trace, 9, value))
            });
            assert_eq!(exemplars.in_order().map(|(_, kept)| kept.value).collect::<Vec<_>>(), [1.0]);
        }
    }

    #[test]
    fn choices_are_spread_over_time_and_values() {
        assert_eq!(halving(5).collect::<Vec<_>>(), [0, 4, 2, 1, 3]);
        assert_eq!((halving(1).collect::<Vec<_>>(), halving(0).count()), (vec![0], 0));
        // Eight stretches, each with one value of class 1 and one of class 5. Every value is from
        // its own trace.
        let all: Vec<Candidate> = (0..16).map(|number| candidate(number, 0, 0.0)).collect();
        let slots: Vec<(u64, i32, &Candidate)> = (0..16)
            .map(|number| (number as u64 / 2, if number % 2 == 0 { 1 } else { 5 }, &all[number]))
            .collect();
        let traces = |chosen: Vec<&Candidate>| {
            chosen.iter().map(|candidate| candidate.trace.0[0]).collect::<Vec<_>>()
        };
        assert_eq!(
            traces(spread(&slots, 4, 2)),
            [1, 8, 5, 12],
            "stretches 0, 4, 2, 6; classes 5, 1, 5, 1"
        );
        assert_eq!(spread(&slots, 100, 2).len(), 16);
        let crowded: Vec<(u64, i32, &Candidate)> =
            (0..16).map(|number| (0, number as i32, &all[number])).collect();
        assert_eq!(
            traces(spread(&crowded, 100, 2)),
            [15, 0],
            "two in a stretch, as far apart as can be"
        );
        let values: Vec<(u64, i32, &Candidate)> = (0..16)
            .flat_map(|number| {
                [(number as u64, number as i32, &all[number]), (number as u64, 15, &all[15])]
            })
            .collect();
        assert_eq!(
            traces(spread(&values, 3, 2)),
            [15, 8, 4],
            "the largest, then what is farthest in stretches 8 and 4"
        );
        let same: Vec<(u64, i32, &Candidate)> =
            (0..8).map(|stretch| (stretch, 0, &all[3])).collect();
        assert_eq!(traces(spread(&same, 100, 2)), [3], "one of a trace");
    }
}
