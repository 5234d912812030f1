//! Runs ingestion rules over stored spans, without changing them.
//!
//! The saving is measured: the sample is encoded as a block before and after the rules. The structures of the
//! catalog are not built, and shrink like the numbers that they grow with.

use std::{collections::BTreeSet, ops::Range};

use futures::{FutureExt, future::BoxFuture};
use hashbrown::HashSet;
use skein_base::{
    error::{Error, Result},
    stop,
};
use skein_blocks::native::writer::write_block;
use skein_spans::{
    builder::SpanBuilder,
    gather::OrderedSpans,
    otlp::decode::{DecodeError, decode},
    schema::ColumnPolicy,
};
use skein_store::Secret;

use super::{
    Reading,
    footprint::Footprint,
    population::Population,
    profile::Profile,
    sample::{Sample, Slice},
};
use crate::rules::{Action, Definition, Example, Rules};

/// The size of the sample. Savings are measured only on this many spans.
pub const SAMPLE_SPANS: u64 = 65_536;

/// The most examples of a rule.
pub const EXAMPLES_MAX: usize = 3;

/// The memory for the changed requests, the profiles and the blocks of a slice, relative to its requests.
const MEMORY_FACTOR: usize = 5;

/// Hashes have the same size with any key, so a trial needs no real one.
const TRIAL_KEY: &str = "a key that is only for trials";

/// What a rule, or a list of rules, would change.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Effect {
    /// The spans that are dropped or changed.
    pub spans: f64,
    /// The values that are dropped, hashed or redacted.
    pub values: f64,
    /// The spans that stay, while their parent is dropped.
    pub orphans: f64,
    /// The bytes that the store would not have. Negative if the result is larger, as when children must store the
    /// id of a dropped parent.
    pub saved_bytes: f64,
    /// The first changes.
    pub examples: Vec<Example>,
}

/// The result of [`trial`]. Numbers are scaled from the spans that were read to all.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Trial {
    /// The effect of each rule by itself.
    pub of_rules: Vec<Effect>,
    /// The effect of all rules together.
    pub together: Effect,
    /// The spans in the time range.
    pub spans: u64,
    /// The spans that were read.
    pub read_spans: u64,
    /// True if not all were read.
    pub is_sampled: bool,
    /// The deletions and masks whose traces are still stored, but were not read. They may be of any time.
    pub pending_deletions: u64,
    /// The bytes of all spans, as if the live ones were flushed. None if savings were not measured.
    pub stored_bytes: Option<f64>,
    /// The Unix nanoseconds in which the traces start, or a few more.
    pub times: Option<Range<u64>>,
}

/// Compiles a YAML or JSON list of rules for a trial. Errors: `Invalid`.
pub fn parse_rules(text: &str) -> Result<Rules> {
    let mut definitions: Vec<Definition> = skein_base::yaml::parse(text)?;
    if definitions.is_empty() {
        return Err(Error::invalid("the list of rules is empty"));
    }
    for definition in definitions.iter_mut().filter(|it| it.action == Action::Hash) {
        definition.key = Some(Secret::new(TRIAL_KEY));
    }
    Rules::new(definitions)
}

/// Runs `rules` over all spans if there are at most `complete_spans_max`, and otherwise over a sample.
/// Errors: those of the sources and of the store, `Exhausted`.
pub fn trial(
    reading: Reading,
    rules: Rules,
    complete_spans_max: u64,
) -> BoxFuture<'static, Result<Trial>> {
    async move {
        let population = Population::of(&reading).await?;
        let sample = Sample::of(&population, complete_spans_max.max(SAMPLE_SPANS), SAMPLE_SPANS);
        let spans = population.spans().round() as u64;
        let measures = !sample.is_complete || spans <= SAMPLE_SPANS;
        let footprint =
            if measures { Footprint::of(&population).await? } else { Footprint::default() };
        let mut trial = Trial {
            of_rules: rules.iter().map(|_| Effect::default()).collect(),
            spans,
            is_sampled: !sample.is_complete,
            pending_deletions: reading.sources.deletions().len() as u64,
            stored_bytes: measures.then(|| footprint.total()),
            times: population.times.clone(),
            ..Trial::default()
        };
        for pick in &sample.picks {
            trial.add(&pick.read(&population, &footprint).await?, &rules)?;
        }
        Ok(trial)
    }
    .boxed()
}

/// Runs `rules` over all spans, and returns the ids of the traces that they change, in hexadecimal and ascending.
/// Errors: those of the sources, `Exhausted`.
pub fn matching_traces(reading: Reading, rules: Rules) -> BoxFuture<'static, Result<Vec<String>>> {
    /// The memory of an id in the set, and then as a text.
    const ID_BYTES: usize = 96;
    async move {
        let population = Population::of(&reading).await?;
        let sample = Sample::of(&population, u64::MAX, u64::MAX);
        let footprint = Footprint::default();
        let mut traces: BTreeSet<[u8; 16]> = BTreeSet::new();
        for pick in &sample.picks {
            let slice = pick.read(&population, &footprint).await?;
            let known = traces.len();
            for request in &slice.requests {
                stop::check()?;
                traces.extend(rules.trial(request, 0).map_err(corrupt)?.traces);
            }
            reading.memory.grow((traces.len() - known) * ID_BYTES)?;
        }
        Ok(traces.into_iter().map(hex::encode).collect())
    }
    .boxed()
}

impl Trial {
    fn add(&mut self, slice: &Slice, rules: &Rules) -> Result<()> {
        self.read_spans += slice.spans as u64;
        slice.memory.grow(MEMORY_FACTOR * slice.memory.bytes())?;
        let mut original = Original { slice, measure: None, profile: None };
        if let Some(stored_bytes) = &mut self.stored_bytes {
            let sizes = sizes_of(&slice.requests)?;
            let mut footprint = slice.footprint;
            if slice.source.block().is_none() {
                footprint.data = slice.weight * sizes.data;
                footprint.block_indexes = slice.weight * sizes.block_indexes;
                *stored_bytes += footprint.total();
            }
            original.measure = Some((sizes, footprint));
        }
        let mut changing = Vec::new();
        for (alone, sum) in rules.each_alone().zip(&mut self.of_rules) {
            if let Some(effect) = original.effect_of(&alone)? {
                sum.add(&effect);
                changing.push(effect);
            }
        }
        let together = if changing.len() > 1 { original.effect_of(rules)? } else { changing.pop() };
        if let Some(effect) = together {
            self.together.add(&Effect { examples: Vec::new(), ..effect });
        }
        Ok(())
    }
}

impl Effect {
    fn add(&mut self, other: &Self) {
        self.spans += other.spans;
        self.values += other.values;
        self.orphans += other.orphans;
        self.saved_bytes += other.saved_bytes;
        let room = EXAMPLES_MAX.saturating_sub(self.examples.len());
        self.examples.extend(other.examples.iter().take(room).cloned());
    }
}

/// A slice before the rules.
struct Original<'a> {
    slice: &'a Slice,
    /// Its [sizes](sizes_of), and the bytes that it stands for. None if savings are not measured.
    measure: Option<(Footprint, Footprint)>,
    /// Made when the first rule drops a span.
    profile: Option<Profile>,
}

impl Original<'_> {
    /// Returns None if `rules` change nothing.
    fn effect_of(&mut self, rules: &Rules) -> Result<Option<Effect>> {
        let Slice { requests, weight, .. } = self.slice;
        let mut effect = Effect::default();
        let mut drops_spans = false;
        let mut changed = Vec::new();
        for request in requests {
            stop::check()?;
            let room = EXAMPLES_MAX.saturating_sub(effect.examples.len());
            let outcome = rules.trial(request, room).map_err(corrupt)?;
            effect.spans += weight * outcome.traces.len() as f64;
            for (rule, counts) in rules.iter().zip(&outcome.counts) {
                effect.values += weight * counts.values as f64;
                drops_spans |= rule.action() == Action::DropSpan && counts.spans > 0;
            }
            effect.examples.extend(outcome.examples);
            changed.push(outcome.request);
        }
        if changed.iter().all(Option::is_none) {
            return Ok(None);
        }
        let pairs = changed.into_iter().zip(requests);
        let after: Vec<Vec<u8>> =
            pairs.map(|(new, old)| new.unwrap_or_else(|| old.clone())).collect();
        if drops_spans {
            effect.orphans = weight * self.orphans_in(&after)? as f64;
        }
        if let Some((before, footprint)) = &self.measure {
            let sizes = before.parts().into_iter().zip(sizes_of(&after)?.parts());
            let saved = sizes.map(|(old, new)| if old > 0.0 { 1.0 - new / old } else { 0.0 });
            effect.saved_bytes = saved.zip(footprint.parts()).map(|(part, all)| part * all).sum();
        }
        Ok(Some(effect))
    }

    /// Counts the spans of `after` whose parent is in the slice, but not in `after`.
    fn orphans_in(&mut self, after: &[Vec<u8>]) -> Result<usize> {
        let before = match self.profile.take() {
            Some(profile) => profile,
            None => Profile::of(&self.slice.requests, None)?,
        };
        let mut dropped: HashSet<_> = before.spans.iter().map(|it| (it.trace_id, it.id)).collect();
        self.profile = Some(before);
        let kept = Profile::of(after, None)?.spans;
        for span in &kept {
            dropped.remove(&(span.trace_id, span.id));
        }
        Ok(kept.iter().filter(|span| dropped.contains(&(span.trace_id, span.parent_id))).count())
    }
}

/// Returns the size of `requests` as a block. For each structure of the catalog, it returns the number that
/// the structure grows with.
fn sizes_of(requests: &[Vec<u8>]) -> Result<Footprint> {
    let profile = Profile::of(requests, None)?.measured()?;
    if profile.spans.is_empty() {
        return Ok(Footprint::default());
    }
    let mut builder = SpanBuilder::default();
    for request in requests {
        decode(request, &mut builder).map_err(corrupt)?;
    }
    let block = write_block(&OrderedSpans::of(builder.snapshot(), ColumnPolicy::BLOCK))?;
    let blooms: usize = block.blooms.iter().map(|bloom| bloom.len()).sum();
    let mut sizes = Footprint {
        data: block.data.len() as f64,
        block_indexes: (block.index.len() + blooms) as f64,
        trace_postings: profile.traces.len() as f64,
        rollups: profile.spans.len() as f64,
        ..Footprint::default()
    };
    for weights in profile.entries.iter().map(|entry| profile.weights(entry)) {
        sizes.value_postings += weights.postings;
        sizes.names += weights.names;
    }
    Ok(sizes)
}

fn corrupt(error: DecodeError) -> Error {
    Error::internal("reading a sample").with_source(error)
}
