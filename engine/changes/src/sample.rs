//! Decides which traces are read. A small window is read whole. Of a large one, thin slices of time
//! give an overview, and further reads follow up the candidates that the counts show.

use std::ops::Range;

use hashbrown::{HashMap, HashSet};
use skein_base::{error::Result, time::Window};

use crate::{
    answers::Operation,
    counts::{Candidate, Counts},
    forest::Trace,
    slices::{EvenSteps, Grid, merged, rounded_share},
    source::{Selection, SelectionSize, Source, trace_rank},
    spans::{Key, Row, Spans, TraceId},
    text::operation_condition,
};

/// About this many slices form the overview.
const SLICES: usize = 240;

/// The rates of the overview are compared in about this many steps, or in one per slice.
const RATE_STEPS: usize = 120;

/// The size of the overview if no candidate depends on it. It then only has to find what counts
/// cannot show, such as waiting messages.
const QUIET_SPANS_MAX: usize = 40_000;

/// An operation is rare if the largest overview would have fewer of its spans. The read for a
/// candidate finds more than that.
const RARE_SPANS: f64 = 100.0;

/// The slices of a candidate.
const CANDIDATE_SLICES: usize = 80;

/// A slice, however thin, costs a row group. Up to this number of spans, many slices share one.
/// Above it, a read has a fifth of the slices.
const SPANS_MANY: u64 = 4_000_000;

/// The most reads for candidates.
const CANDIDATE_READS_MAX: usize = 6;

/// The read for a candidate aims at this fraction of the spans that may be read.
const CANDIDATE_PART: usize = 16;

/// A candidate needs no read of its own if this many of its hits have been read.
const HITS_ENOUGH: usize = 30;

/// The most traces that are read because links lead to them.
const LINKED_MAX: usize = 500;

/// How often the counts are read again for the part of the window that has spans.
const ZOOMS_MAX: usize = 3;

pub(crate) struct Sample {
    pub(crate) spans: Spans,
    pub(crate) spans_in_window: u64,
    /// The part of the traces that the overview has. It is 1 if the window was read whole.
    pub(crate) share: f64,
    /// The Unix seconds that the overview covers.
    pub(crate) times: Range<f64>,
    pub(crate) counts: Counts,
    pub(crate) candidates: Vec<Candidate>,
    /// The traces of the overview start in these Unix nanoseconds.
    slices: Vec<Range<u64>>,
    /// The traces that were added after the overview.
    added: HashMap<TraceId, Added>,
    /// The selections of each read. The first read has the overview.
    reads: Vec<Vec<(Selection, usize)>>,
}

#[derive(Clone, Copy)]
struct Added {
    /// The number of the read that has returned the trace.
    read: usize,
    /// The slow candidate that it is for.
    candidate: Option<usize>,
}

/// Traces that were read for candidates before it was certain that they are needed.
struct Prefetched {
    /// They refer to the texts and attributes of the sample, which does not have them yet.
    rows: Vec<Row>,
    reads: Vec<CandidateRead>,
}

struct CandidateRead {
    candidate: usize,
    selection: Selection,
    ids: Vec<TraceId>,
}

impl Prefetched {
    /// `ids` has the traces of the first of the `aimed` selections, or of all.
    fn new(rows: Vec<Row>, aimed: Vec<(usize, Selection)>, ids: Vec<Vec<TraceId>>) -> Self {
        let reads = aimed.into_iter().zip(ids).map(|((candidate, selection), ids)| CandidateRead {
            candidate,
            selection,
            ids,
        });
        Self { rows, reads: reads.collect() }
    }

    fn ids_of(&self, selection: &Selection) -> Option<&[TraceId]> {
        self.reads.iter().find(|it| it.selection == *selection).map(|it| it.ids.as_slice())
    }
}

/// Why a trace was read.
pub(crate) enum Purpose<'a> {
    /// Only its time has selected it.
    Overview,
    /// It has a span of this operation.
    Candidate(&'a Operation),
    /// It has failed, or a link leads to it.
    Example,
}

impl Sample {
    /// Candidates that ended before the Unix second `since` get no reads of their own. If a large
    /// window seems quiet, the sample may have only the attributes that detection needs.
    /// Earlier samples must have been dropped.
    pub(crate) async fn read(
        source: &dyn Source,
        window: Window,
        since: u32,
        spans_max: usize,
    ) -> Result<Self> {
        source.release_traces()?;
        let (counts, times) = zoom(source, window, spans_max).await?;
        let candidates = (counts.spans() > spans_max as f64).then(|| counts.candidates());
        let total = counts.spans();
        let mut sample = Self {
            spans: Spans::default(),
            spans_in_window: total as u64,
            share: 1.0,
            times,
            counts,
            candidates: Vec::new(),
            slices: Vec::new(),
            added: HashMap::new(),
            reads: Vec::new(),
        };
        if total == 0.0 {
            return Ok(sample);
        }
        let selection = if let Some(found) = &candidates {
            sample.share = rounded_share(overview_share(&sample.counts, found, spans_max));
            sample.slices = sample.grid().slices(sample.share);
            Selection::Slices(sample.slices.clone())
        } else {
            let all = window.start_unix_nano()..window.end_unix_nano() + 1;
            sample.slices.push(all.clone());
            Selection::Window(all)
        };
        // A wider window is read only for a fault.
        let needs_evidence = window.start_seconds < since;
        let is_quiet = !needs_evidence
            && candidates.as_ref().is_some_and(|it| it.is_empty() || !source.expects_changes());
        let is_whole = candidates.is_none();
        sample.candidates = candidates.unwrap_or_default();
        let prefetched =
            sample.read_overview(source, selection, since, spans_max, is_quiet).await?;
        if sample.spans.is_downsampled() {
            sample.share = sample.share.min(sample.spans.len().max(1) as f64 / (total + 1.0));
        }

        let runs = sample.spans.rows.chunk_by(|a, b| a.trace_id == b.trace_id);
        let mut known: HashSet<TraceId> = runs.map(|run| run[0].trace_id).collect();
        if sample.share < 1.0 {
            if is_whole {
                sample.candidates = sample.counts.candidates();
            }
            sample.follow_candidates(source, prefetched, &mut known, since, spans_max).await?;
        } else {
            let starts = sample.spans.rows.iter().map(|row| row.start_unix_nano);
            sample.spans_in_window =
                starts.filter(|it| sample.slices[0].contains(it)).count() as u64;
        }
        sample.follow_links(source, &mut known, window, spans_max / 4).await?;
        sample.interpret_attributes();
        Ok(sample)
    }

    /// Gives the traces `ids` all their attributes. The sample keeps the same spans, so a new forest
    /// numbers them as before. After an error, or if this returns false because the source has returned
    /// other spans, the spans of the sample are unusable.
    pub(crate) async fn add_evidence(
        &mut self,
        source: &dyn Source,
        ids: &HashSet<TraceId>,
    ) -> Result<bool> {
        let mut by_read: Vec<Vec<TraceId>> = vec![Vec::new(); self.reads.len()];
        for id in ids {
            by_read[self.added.get(id).map_or(0, |it| it.read)].push(*id);
        }
        let len = self.spans.len();
        self.spans.rows.retain(|row| !ids.contains(&row.trace_id));
        // A read without such traces is repeated too, because it tells which keys are incomplete.
        for (selections, mut own) in self.reads.iter().zip(by_read) {
            own.sort_unstable();
            let spans = source.evidence(selections, &own).await?.with_folded_names();
            self.spans.append(&spans, |id| own.binary_search(id).is_ok());
        }
        self.interpret_attributes();
        Ok(self.spans.len() == len)
    }

    fn interpret_attributes(&mut self) {
        crate::targets::set_addresses(&mut self.spans);
        crate::labels::clear_false_errors(&mut self.spans);
    }

    fn affordable(&self, slices: usize) -> usize {
        if self.spans_in_window > SPANS_MANY { slices / 5 } else { slices }
    }

    fn grid(&self) -> Grid {
        Grid::new(&self.times, self.affordable(SLICES))
    }

    /// Returns steps of which the overview has the same part each. If the window was read whole, they
    /// divide the Unix seconds `filled`. Otherwise they leave out the ends of `times` that fill no step.
    pub(crate) fn even_steps(&self, filled: Range<f64>) -> EvenSteps {
        let slices = self.affordable(SLICES);
        let len = slices.min(RATE_STEPS);
        if self.share < 1.0 {
            return self.grid().steps(slices / len);
        }
        let step_seconds = ((filled.end - filled.start) / len as f64).max(1e-3);
        EvenSteps { start: filled.start, step_seconds, len }
    }

    pub(crate) fn purpose(&self, trace: &Trace) -> Purpose<'_> {
        let slice = self.slices.partition_point(|slice| slice.end <= trace.start_unix_nano);
        let is_in_slice =
            self.slices.get(slice).is_some_and(|it| it.start <= trace.start_unix_nano);
        match self.added.get(&trace.id) {
            Some(&Added { candidate: Some(at), .. }) => {
                Purpose::Candidate(&self.candidates[at].operation)
            }
            None if is_in_slice => Purpose::Overview,
            _ => Purpose::Example,
        }
    }

    /// Reads the overview. The traces of the candidates lie in the same row groups, so those that will
    /// probably be needed are read with it, and returned.
    async fn read_overview(
        &mut self,
        source: &dyn Source,
        overview: Selection,
        since: u32,
        spans_max: usize,
        is_for_detection: bool,
    ) -> Result<Prefetched> {
        let likely = self.likely_reads(since);
        let mut aimed = Vec::new();
        if !likely.is_empty()
            && let Some(size) = source.measure(&overview, spans_max).await?
        {
            aimed = self.aim_at_each(likely, size.traces_for(spans_max / CANDIDATE_PART));
        }
        let mut selections = vec![(overview, spans_max)];
        selections.extend(with_limits(&aimed, spans_max));
        let (spans, mut ids) = read_traces(source, &selections, is_for_detection).await?;
        self.spans = spans;
        self.reads.push(selections);

        let of_candidates = ids.split_off(ids.len().min(1));
        let mut further: HashSet<TraceId> = of_candidates.iter().flatten().copied().collect();
        let mut rows = Vec::new();
        if !further.is_empty() {
            for id in ids.iter().flatten() {
                further.remove(id);
            }
            rows.extend(self.spans.rows.extract_if(.., |row| further.contains(&row.trace_id)));
        }
        Ok(Prefetched::new(rows, aimed, of_candidates))
    }

    /// Returns the first candidates of which the overview is expected to have too few hits.
    fn likely_reads(&self, since: u32) -> Vec<usize> {
        if self.spans_in_window > SPANS_MANY {
            return Vec::new();
        }
        let is_likely = |&at: &usize| {
            let candidate = &self.candidates[at];
            !is_over(candidate, since)
                && candidate.episode.inside.hits * self.share < HITS_ENOUGH as f64
        };
        (0..self.candidates.len()).filter(is_likely).take(CANDIDATE_READS_MAX).collect()
    }

    /// Adds the traces of the first candidates of which the sample has too few hits.
    async fn follow_candidates(
        &mut self,
        source: &dyn Source,
        mut prefetched: Prefetched,
        known: &mut HashSet<TraceId>,
        since: u32,
        spans_max: usize,
    ) -> Result<()> {
        let size = SelectionSize { traces: known.len(), spans: self.spans.len() };
        let traces = size.traces_for(spans_max / CANDIDATE_PART);
        let mut reads_left = CANDIDATE_READS_MAX;
        let mut at_once = CANDIDATE_READS_MAX;
        for at in 0..self.candidates.len() {
            if reads_left == 0 {
                break;
            }
            if !self.needs_read(at, since) {
                // The traces of an earlier candidate were enough, as in a cascade. That may
                // happen again, so the others are read one by one.
                if prefetched.reads.iter().any(|it| it.candidate == at) {
                    at_once = 1;
                }
                continue;
            }
            let selection = self.aim_at(&self.candidates[at], traces);
            if prefetched.ids_of(&selection).is_none() {
                let open = (at..self.candidates.len()).filter(|&it| self.needs_read(it, since));
                let open: Vec<usize> = open.take(at_once.min(reads_left)).collect();
                let aimed = self.aim_at_each(open, traces);
                let selections = with_limits(&aimed, spans_max);
                let (rows, ids) = self.read_further(source, &selections, known).await?;
                prefetched = Prefetched::new(rows, aimed, ids);
            }
            reads_left -= 1;
            let ids = prefetched.ids_of(&selection).unwrap_or_default();
            let purpose = self.candidates[at].slow_nanos.map(|_| at);
            self.add(&prefetched.rows, ids.iter().copied(), known, purpose);
        }
        Ok(())
    }

    fn needs_read(&self, candidate: usize, since: u32) -> bool {
        let candidate = &self.candidates[candidate];
        !is_over(candidate, since) && !self.has_enough_of(candidate)
    }

    fn has_enough_of(&self, candidate: &Candidate) -> bool {
        let service = self.spans.find_text(&candidate.operation.service);
        let name = self.spans.find_text(&candidate.operation.operation);
        let is_any_name = candidate.operation.operation.is_empty();
        let hits = self.spans.rows.iter().filter(|row| {
            Some(row.service) == service
                && (is_any_name || Some(row.name) == name)
                && candidate.slow_nanos.map_or(row.failed, |nanos| row.duration_nanos > nanos)
                && candidate.episode.period.contains(row.start_unix_nano as f64 / 1e9)
        });
        let traces: HashSet<_> = hits.map(|row| row.trace_id).collect();
        traces.len() >= HITS_ENOUGH
    }

    fn aim_at_each(&self, candidates: Vec<usize>, traces: f64) -> Vec<(usize, Selection)> {
        candidates.into_iter().map(|at| (at, self.aim_at(&self.candidates[at], traces))).collect()
    }

    /// The counts have the figures of errors, so failed traces are enough to find their origin. Own
    /// times are in no count, so a slow operation is sampled fairly, in its period and outside.
    fn aim_at(&self, candidate: &Candidate, traces: f64) -> Selection {
        let Candidate { operation, episode, .. } = candidate;
        let condition = operation_condition(&operation.service, &operation.operation);
        let within = |time: f64| time.clamp(self.times.start, self.times.end);
        let inside = within(episode.period.earliest)..within(episode.period.last);
        let count = self.affordable(CANDIDATE_SLICES);
        if candidate.slow_nanos.is_none() {
            let slices = Grid::new(&inside, count).slices(traces / episode.inside.hits);
            return Selection::Matches {
                filter: format!("{{ {condition} && status = error }}"),
                slices,
            };
        }
        // The dense slices reach beyond the period, so that they show where it begins and ends.
        let margin = f64::from(self.counts.steps.step_seconds);
        let inside = within(inside.start - margin)..within(inside.end + margin);
        let (before, after) = (self.times.start..inside.start, inside.end..self.times.end);
        let slices =
            [(before, 3), (inside, 4), (after, 1)].into_iter().flat_map(|(times, eighths)| {
                let share =
                    traces * eighths as f64 / 8.0 / self.counts.between(operation, &times).max(1.0);
                Grid::new(&times, count * eighths / 8).slices(share)
            });
        Selection::Matches { filter: format!("{{ {condition} }}"), slices: merged(slices) }
    }

    async fn follow_links(
        &mut self,
        source: &dyn Source,
        known: &mut HashSet<TraceId>,
        window: Window,
        spans_max: usize,
    ) -> Result<()> {
        // One link of a span is enough, so that a batch does not use up the read.
        let links = self.spans.rows.iter().filter_map(|row| self.spans.links_of(row).iter().min());
        let mut ids: Vec<_> = links.map(|link| link.0).filter(|id| !known.contains(id)).collect();
        ids.sort_unstable_by_key(|id| (trace_rank(id), *id));
        ids.dedup();
        ids.truncate(LINKED_MAX);
        ids.sort_unstable();
        if !ids.is_empty() {
            // A message may have been sent before the window.
            let (start, end) = (window.start_unix_nano(), window.end_unix_nano());
            let within = start.saturating_sub(end.saturating_sub(start))..end + 1;
            let selections = [(Selection::Ids { ids, within }, spans_max)];
            let (rows, _) = self.read_further(source, &selections, known).await?;
            self.add(&rows, rows.iter().map(|row| row.trace_id), known, None);
        }
        Ok(())
    }

    /// Returns the rows of the selected traces that are not `known`, and the ids of each selection that
    /// was read.
    async fn read_further(
        &mut self,
        source: &dyn Source,
        selections: &[(Selection, usize)],
        known: &HashSet<TraceId>,
    ) -> Result<(Vec<Row>, Vec<Vec<TraceId>>)> {
        let (spans, ids) = read_traces(source, selections, self.spans.lacks_attributes).await?;
        self.reads.push(selections.to_vec());
        let first = self.spans.len();
        self.spans.append(&spans, |id| !known.contains(id));
        Ok((self.spans.rows.split_off(first), ids))
    }

    /// Adds those of the traces `ids` that are not `known`. `rows` are those of the last read.
    fn add(
        &mut self,
        rows: &[Row],
        ids: impl IntoIterator<Item = TraceId>,
        known: &mut HashSet<TraceId>,
        candidate: Option<usize>,
    ) {
        let new: HashSet<TraceId> = ids.into_iter().filter(|id| known.insert(*id)).collect();
        self.spans.rows.extend(rows.iter().filter(|row| new.contains(&row.trace_id)).cloned());
        let added = Added { read: self.reads.len() - 1, candidate };
        self.added.extend(new.into_iter().map(|id| (id, added)));
    }
}

/// Returns the part of the traces that the overview of a large window has.
///
/// Among thousands of rare operations, a few are candidates by chance in most windows. Each gets a read
/// of its own, to which a larger overview would add little.
fn overview_share(counts: &Counts, candidates: &[Candidate], spans_max: usize) -> f64 {
    let total = counts.spans();
    let largest = spans_max as f64 / 2.0 / total;
    let is_rare = |candidate: &Candidate| {
        let own = counts.operations.get(&candidate.operation);
        own.is_some_and(|it| it.all.iter().sum::<f64>() * largest < RARE_SPANS)
    };
    if candidates.len() <= CANDIDATE_READS_MAX && candidates.iter().all(is_rare) {
        largest.min(QUIET_SPANS_MAX as f64 / total)
    } else {
        largest
    }
}

fn is_over(candidate: &Candidate, since: u32) -> bool {
    candidate.episode.period.end.is_some_and(|end| end < f64::from(since))
}

/// Returns the selections of candidates. Each may have twice the spans at which it aims.
fn with_limits(aimed: &[(usize, Selection)], spans_max: usize) -> Vec<(Selection, usize)> {
    aimed.iter().map(|it| (it.1.clone(), 2 * (spans_max / CANDIDATE_PART))).collect()
}

async fn read_traces(
    source: &dyn Source,
    selections: &[(Selection, usize)],
    is_for_detection: bool,
) -> Result<(Spans, Vec<Vec<TraceId>>)> {
    let keys = is_for_detection.then(detection_keys);
    let (spans, ids) = source.traces_of_several(selections, keys).await?;
    Ok((spans.with_folded_names(), ids))
}

/// Returns the attributes that findings depend on. Only their evidence compares the others.
pub fn detection_keys() -> Vec<Key<'static>> {
    let of_targets = crate::targets::naming_keys().map(|it| Key::Span(it.0));
    let of_labels = crate::labels::keys().into_iter().map(|it| it.1);
    of_labels.chain(of_targets).chain([crate::exceptions::LOGGED]).collect()
}

/// Returns the counts, and the Unix seconds of the window that have spans. If these are a small part
/// of the window, it counts them again in finer steps.
async fn zoom(
    source: &dyn Source,
    mut window: Window,
    spans_max: usize,
) -> Result<(Counts, Range<f64>)> {
    let mut zooms = 0;
    loop {
        let counts = Counts::read(source, window).await?;
        let (filled, steps) = (counts.filled(), counts.steps);
        let start = steps.time(filled.start).max(f64::from(window.start_seconds));
        let end = steps.time(filled.end).min(f64::from(window.end_seconds)).max(start);
        let is_coarse = steps.step_seconds > 60 && filled.len() <= steps.len / 4;
        if !is_coarse || zooms == ZOOMS_MAX || counts.spans() <= spans_max as f64 {
            return Ok((counts, start..end));
        }
        window = Window { start_seconds: start as u32, end_seconds: end as u32 };
        zooms += 1;
    }
}
