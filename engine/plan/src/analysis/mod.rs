//! Reads counts and traces for the analysis of [`skein_changes`]: what changed in a window, and how
//! selected traces differ from others.
//!
//! An analysis reads one [`SourceSet`] in the process that was asked, so its counts and its traces
//! are of the same spans. Only the search for an old fault opens a second one. Routes and SQL
//! functions, in one process and on a cluster, all run [`Analysis`].
//!
//! Downsampled times are left out. Their traces were chosen by their errors and durations, so the end of
//! the downsampling would look like an incident.
//!
//! | file | owns |
//! |---|---|
//! | `counts` | spans per step of time and operation |
//! | `cache` | what one analysis leaves for the next |
//! | `group_cache` | what it has found and loaded in each row group |
//! | `answers` | when an earlier answer is reused |
//! | `wanted` | which traces a read asks for, and finding them in a row group |
//! | `sample` | which blocks and row groups are read, so that the cost has a bound |
//! | `lowest_ranks` | which of the found traces are kept |
//! | `large_columns` | which attributes are too large to read as evidence |
//! | `fill`, `attribute_columns` | turn the rows of these traces into the analysis' own table |

mod answers;
mod attribute_columns;
mod cache;
mod counts;
mod fill;
mod group_cache;
mod large_columns;
mod lowest_ranks;
mod sample;
mod wanted;

use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use datafusion::execution::TaskContext;
use futures::future::BoxFuture;
use skein_base::{error::Result, memory::Reservation, stop, time::Window};
use skein_catalog::ranges::Ranges;
use skein_changes::{
    Changes, CountSeries, Differences, Key, SPANS_MAX, Selection, SelectionSize, Source, Spans,
    Steps, TraceId,
};
use skein_source::{indexed::ALL_SECONDS, set::SourceSet, stats::ScanMetrics};
use tokio::sync::OnceCell;

use self::{
    answers::AnswerSlot,
    cache::AnalysisCache,
    counts::Counter,
    large_columns::LargeColumns,
    sample::Sampler,
    wanted::{Timing, Wanted, search},
};
use crate::memory::pool_of;

/// The most spans on each side of a comparison.
const COMPARED_SPANS_MAX: usize = 60_000;

/// The analysis sorts and indexes a sample. With that, the sample takes this many times its size.
const WORKING_FACTOR: usize = 3;

/// Steps of counts and linked traces reach beyond a window: by this time, and a tenth of its length.
const MARGIN_SECONDS: u32 = 15 * 60;

/// The row groups or blocks that are read at the same time: per partition, and at most.
const READS_PER_PARTITION: usize = 4;
const READS_AT_ONCE_MAX: usize = 16;

/// The length of the window if a client names none.
pub const DEFAULT_WINDOW_SECONDS: u32 = 3600;

/// A request to compare the traces that a query selects with others.
#[derive(Debug, Clone)]
pub struct DifferencesRequest {
    /// A TraceQL search. It selects traces, and spans in them.
    pub query: String,
    /// A TraceQL search for the other traces. None takes those with the same operations. Selected
    /// traces are never among the others.
    pub against: Option<String>,
    /// The time of all traces.
    pub window: Window,
    /// The part of `window` in which `query` selects. Its matches at other times count as others.
    pub selected_window: Option<Window>,
    /// The most differences to return.
    pub limit: usize,
}

impl DifferencesRequest {
    /// Checks the queries. Errors: `Invalid` if one of them is not a TraceQL search.
    pub fn check(&self) -> Result<()> {
        search(&self.query)?;
        let against = self.against.as_deref().map(search).transpose();
        against.map(drop).map_err(|error| error.context("against"))
    }
}

/// Returns `window` without its part after now. Otherwise all services would seem to have stopped.
pub fn until_now(window: Window, now_unix_nano: u64) -> Window {
    let now = u32::try_from(now_unix_nano.div_ceil(1_000_000_000)).unwrap_or(u32::MAX);
    Window { end_seconds: window.end_seconds.min(now).max(window.start_seconds), ..window }
}

/// Returns the times whose sources [`Analysis::changes`] always needs for `window`, the latest first.
pub fn times_of_changes(window: Window) -> [Window; 3] {
    skein_changes::windows_read(window).map(|times| with_margin(times, window))
}

/// Returns the time whose sources it needs if there is an old fault.
pub fn time_of_old_faults(window: Window) -> Window {
    with_margin(skein_changes::longest_window_read(window), window)
}

/// Opens days of sources on demand. Most analyses need none, and each unindexed block is costly to open.
#[async_trait]
pub trait OlderSources: Sync {
    /// Opens the sources of `times`. Errors: those of the store, `Exhausted`.
    async fn open(&self, times: Window) -> Result<Arc<SourceSet>>;
}

fn with_margin(times: Window, window: Window) -> Window {
    let margin = MARGIN_SECONDS + window.end_seconds.saturating_sub(window.start_seconds) / 10;
    Window {
        start_seconds: times.start_seconds.saturating_sub(margin),
        end_seconds: times.end_seconds.saturating_add(margin),
    }
}

/// One analysis over the sources of a query.
pub struct Analysis {
    sources: Arc<SourceSet>,
    unmerged: OnceCell<Arc<SourceSet>>,
    context: Arc<TaskContext>,
    partitions: usize,
    metrics: Arc<ScanMetrics>,
    /// The memory of all counts so far. The analysis may keep them to its end.
    memory: Reservation,
    sample_memory: Reservation,
}

impl Analysis {
    /// Prepares an analysis that takes its memory from `context`, and counts its reads in `metrics`.
    pub fn new(
        sources: Arc<SourceSet>,
        context: Arc<TaskContext>,
        partitions: usize,
        metrics: Arc<ScanMetrics>,
    ) -> Self {
        let memory = Reservation::new("analysis counts and traces", &pool_of(&context));
        let sample_memory = memory.another();
        Self {
            sources,
            unmerged: OnceCell::new(),
            context,
            partitions,
            metrics,
            memory,
            sample_memory,
        }
    }

    /// Finds the incidents of `window`. The sources must cover [`times_of_changes`], and without
    /// `older` also [`time_of_old_faults`]. Errors: those of the sources, `Exhausted`.
    pub fn changes(
        self,
        window: Window,
        older: Option<&dyn OlderSources>,
    ) -> BoxFuture<'_, Result<Changes>> {
        Box::pin(async move {
            let asked = window;
            let Window { start_seconds: start, end_seconds: end } = asked;
            let downsampled_until = self.downsampled_until(asked);
            let window = Window { start_seconds: downsampled_until.unwrap_or(start), ..asked };
            if downsampled_until.is_some_and(|until| until >= end) {
                return Ok(Changes { start, end, downsampled_until, ..Changes::default() });
            }
            let recent = WithinReach::new(self, times_of_changes(window)[0], window);
            let (counter, extended) = (Counter::new(window), OnceLock::new());
            let source = Reads { window, counter, recent, older, extended };
            let slot = AnswerSlot::of(&source.recent.analysis, asked).await?;
            if let Some(slot) = &slot
                && let Some(kept) = slot.get()
            {
                return Ok(kept);
            }
            let found = skein_changes::changes(&source, window, SPANS_MAX).await?;
            let found = Changes { start, downsampled_until, ..found };
            // The next analysis may have the memory that this one has lacked.
            let is_complete = !found.partial_history && !source.counter.is_degraded();
            // The slot would not notice a change in the older sources.
            let has_older_sources = source.extended.get().is_some();
            if let Some(slot) = slot.filter(|_| is_complete && !has_older_sources) {
                slot.put(&found);
            }
            Ok(found)
        })
    }

    /// Compares traces. Errors: `Invalid` for wrong queries, those of the sources, `Exhausted`.
    pub fn differences(self, request: &DifferencesRequest) -> BoxFuture<'_, Result<Differences>> {
        Box::pin(async move {
            let downsampled_until = self.downsampled_until(request.window);
            let full = |window: Window| Window {
                start_seconds: window.start_seconds.max(downsampled_until.unwrap_or(0)),
                ..window
            };
            let chosen = request.selected_window.unwrap_or(request.window);
            let (window, selection) =
                (full(request.window), (search(&request.query)?, full(chosen)));
            if downsampled_until.is_some_and(|until| until >= chosen.end_seconds) {
                return Ok(Differences { downsampled_until, ..Differences::default() });
            }
            let marked = |search, window| Wanted {
                marks_matches: true,
                ..Wanted::matching(search, Timing::Overlap(window))
            };
            let selected =
                self.sample(marked(selection.0.clone(), selection.1), COMPARED_SPANS_MAX).await?;
            let others_of = |wanted| {
                let wanted = Wanted { without: Some(selection.clone()), ..wanted };
                self.sample(wanted, COMPARED_SPANS_MAX)
            };
            let against = request.against.clone().or_else(|| skein_changes::comparable(&selected));
            let mut others = match &against {
                Some(against) => others_of(marked(search(against)?, window)).await?,
                None => Spans::default(),
            };
            // A query such as `{ name = "pay" }` leaves no other trace with the same operation.
            if others.is_empty() && request.against.is_none() && !selected.is_empty() {
                others = others_of(Wanted::all(Timing::Overlap(window))?).await?;
            }
            stop::check()?;
            let query = skein_traceql::parse(&request.query)?;
            let found = skein_changes::differences(&query, selected, &others, request.limit);
            Ok(Differences { downsampled_until, ..found })
        })
    }

    /// Returns the end of the downsampled part of `window`, in Unix seconds. None if it has no such part.
    fn downsampled_until(&self, window: Window) -> Option<u32> {
        let last = self.sources.last_downsampled_second(&Ranges::seconds_of(window))?;
        Some((last + 1).min(window.end_seconds.into()) as u32)
    }

    /// Returns the sources as a set that merges only the traces with duplicate spans.
    async fn unmerged(&self) -> Result<&Arc<SourceSet>> {
        self.sources.sources().await?;
        let pool = pool_of(&self.context);
        self.unmerged.get_or_try_init(|| self.sources.for_single_spans(ALL_SECONDS, &pool)).await
    }

    fn reads_at_once(&self) -> usize {
        (self.partitions * READS_PER_PARTITION).clamp(1, READS_AT_ONCE_MAX)
    }

    async fn sample(&self, wanted: Wanted, spans_max: usize) -> Result<Spans> {
        let sampler = Sampler::new(self, wanted, spans_max).await?;
        Ok(self.read_samples(vec![sampler]).await?.0)
    }

    async fn read_samples(
        &self,
        samplers: Vec<Arc<Sampler>>,
    ) -> Result<(Spans, Vec<Vec<TraceId>>)> {
        let (spans, ids) = Sampler::read_together(samplers, self.reads_at_once()).await?;
        self.sample_memory.grow(WORKING_FACTOR * spans.bytes())?;
        Ok((spans, ids))
    }

    /// Reads spans that replace some of a sample. Their working memory is reserved already, and is
    /// unused during the read.
    async fn read_replacements(&self, samplers: Vec<Arc<Sampler>>) -> Result<Spans> {
        let reserved = self.sample_memory.bytes();
        self.sample_memory.settle(reserved / WORKING_FACTOR)?;
        let (spans, _) = Sampler::read_together(samplers, self.reads_at_once()).await?;
        self.sample_memory.settle(reserved + spans.bytes())?;
        Ok(spans)
    }
}

/// Sources, and the time in which their traces are read.
struct WithinReach {
    analysis: Analysis,
    reach: Window,
}

impl WithinReach {
    fn new(analysis: Analysis, mut reach: Window, window: Window) -> Self {
        let earlier = Window { end_seconds: window.start_seconds, ..reach };
        reach.start_seconds = analysis.downsampled_until(earlier).unwrap_or(reach.start_seconds);
        Self { analysis, reach }
    }
}

/// The reads of [`Analysis::changes`].
struct Reads<'a> {
    window: Window,
    counter: Counter,
    recent: WithinReach,
    older: Option<&'a dyn OlderSources>,
    /// Replaces `recent` once the older sources are open.
    extended: OnceLock<WithinReach>,
}

impl Reads<'_> {
    fn current(&self) -> &WithinReach {
        self.extended.get().unwrap_or(&self.recent)
    }

    fn cache(&self) -> Option<AnalysisCache<'_>> {
        AnalysisCache::of(&self.recent.analysis.sources, self.window)
    }

    /// Prepares one read of `selections`. See [`Wanted::keys`] and [`Wanted::read_ids`].
    async fn samplers(
        &self,
        selections: &[(Selection, usize)],
        keys: Option<&[Key<'static>]>,
        read_ids: Option<Arc<[TraceId]>>,
    ) -> Result<Vec<Arc<Sampler>>> {
        let mut samplers = Vec::new();
        for (selection, spans_max) in selections {
            let wanted = Wanted {
                keys: keys.map(Vec::from),
                large: keys.is_none().then(LargeColumns::default),
                read_ids: read_ids.clone(),
                cached_for: Some(self.current().analysis.sources.clone()),
                ..self.wanted(selection)?
            };
            samplers.push(Sampler::new(&self.current().analysis, wanted, *spans_max).await?);
        }
        Ok(samplers)
    }

    fn wanted(&self, selection: &Selection) -> Result<Wanted> {
        // The sources have some spans beyond the reach, but which ones depends on their blocks.
        let overlap = |nanos: &std::ops::Range<u64>| {
            let Window { start_seconds, end_seconds } = self.current().reach;
            let within =
                |seconds: u64| seconds.clamp(start_seconds.into(), end_seconds.into()) as u32;
            Timing::Overlap(Window {
                start_seconds: within(nanos.start / 1_000_000_000),
                end_seconds: within(nanos.end.div_ceil(1_000_000_000)),
            })
        };
        Ok(match selection {
            Selection::Window(nanos) => Wanted::all(overlap(nanos))?,
            Selection::Slices(slices) => Wanted::all(Timing::TraceStart(slices.clone()))?,
            Selection::Matches { filter, slices } => {
                Wanted::matching(search(filter)?, Timing::SpanStart(slices.clone()))
            }
            Selection::Ids { ids, within } => {
                let ids = ids.iter().copied().map(u128::from_be_bytes).collect();
                Wanted { ids: Some(ids), ..Wanted::all(overlap(within))? }
            }
        })
    }
}

#[async_trait]
impl Source for Reads<'_> {
    async fn open_older(&self) -> Result<()> {
        let Analysis { sources, context, partitions, metrics, .. } = &self.recent.analysis;
        let times = time_of_old_faults(self.window);
        let sources = match self.older {
            Some(older) => older.open(times).await?,
            None => sources.clone(),
        };
        let analysis = Analysis::new(sources, context.clone(), *partitions, metrics.clone());
        self.extended.get_or_init(|| WithinReach::new(analysis, times, self.window));
        Ok(())
    }

    async fn counts(&self, steps: Steps) -> Result<Vec<CountSeries>> {
        self.counter.read(&self.current().analysis, steps).await
    }

    fn expects_changes(&self) -> bool {
        self.cache().is_some_and(|cache| cache.had_changes())
    }

    fn note_outcome(&self, has_changes: bool) {
        if let Some(cache) = self.cache() {
            cache.put_outcome(has_changes);
        }
    }

    fn release_traces(&self) -> Result<()> {
        self.recent.analysis.sample_memory.settle(0)?;
        self.current().analysis.sample_memory.settle(0)
    }

    fn complete_since(&self, window: Window) -> u32 {
        self.current().analysis.downsampled_until(window).unwrap_or(window.start_seconds)
    }

    async fn traces(&self, selection: &Selection, spans_max: usize) -> Result<Spans> {
        let selections = [(selection.clone(), spans_max)];
        Ok(self.traces_of_several(&selections, None).await?.0)
    }

    async fn traces_of_several(
        &self,
        selections: &[(Selection, usize)],
        keys: Option<Vec<Key<'static>>>,
    ) -> Result<(Spans, Vec<Vec<TraceId>>)> {
        let samplers = self.samplers(selections, keys.as_deref(), None).await?;
        let (mut spans, ids) = self.current().analysis.read_samples(samplers).await?;
        if keys.is_some() {
            spans.set_lacks_attributes();
        }
        Ok((spans, ids))
    }

    async fn evidence(&self, selections: &[(Selection, usize)], ids: &[TraceId]) -> Result<Spans> {
        let samplers = self.samplers(selections, None, Some(Arc::from(ids))).await?;
        self.current().analysis.read_replacements(samplers).await
    }

    async fn measure(
        &self,
        selection: &Selection,
        spans_max: usize,
    ) -> Result<Option<SelectionSize>> {
        let analysis = &self.current().analysis;
        let wanted = self.wanted(selection)?;
        let sampler = Sampler::new(analysis, wanted, spans_max).await?;
        Ok(Some(sampler.measure(analysis.reads_at_once()).await?))
    }
}
