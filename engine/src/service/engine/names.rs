//! Answers requests for attribute names and values, and reports progress while it reads.
//!
//! [`tags`] reads the sources. This module adds filters, scopes and counters as the API needs them.
//! Live spans and unindexed blocks are read together. Then
//! [`indexed_names`](super::indexed_names) says which indexed blocks must still be read.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures::future::BoxFuture;
use skein_base::{error::Result, memory::Pool, tenant::TenantId, time::Window};
use skein_catalog::{hidden::HiddenTraces, meta::BlockMeta};
use skein_proto::tempo::TagValue;
use skein_query::{
    ScanStats, TagNames, TagNamesRequest, TagScope, TagValues, TagValuesRequest, ValueLimits,
    progress::{PartialAnswer, Progress, ProgressTimer},
};
use skein_source::{SourceRef, set::set_block_totals, stats::ScanMetrics};
use skein_summary::names::{EVENT, Entry, INSTRUMENTATION, LINK, Question, RESOURCE, SPAN};
use skein_traceql::{FieldExpr, FieldRef};

use super::{Engine, indexed_names::IndexedNames, sources::PlainSources};
use crate::{
    plan::run_metrics::row_groups_of,
    service::{
        found::{Found, united},
        tags::{self, Lookup},
    },
};

/// The scopes of the API, each with its name in an [`Entry`].
const SCOPES: [(TagScope, &str); 5] = [
    (TagScope::Resource, RESOURCE),
    (TagScope::Span, SPAN),
    (TagScope::Event, EVENT),
    (TagScope::Link, LINK),
    (TagScope::Instrumentation, INSTRUMENTATION),
];

impl Engine {
    /// Returns the attribute names in `sources` of a tenant. Errors: those of the sources and of the
    /// index segments, `Exhausted`.
    pub(super) async fn names_over(
        &self,
        tenant: &TenantId,
        sources: PlainSources,
        request: &TagNamesRequest,
        progress: Option<&Progress<TagNames>>,
    ) -> Result<TagNames> {
        let asked = Asked::names(request);
        let mut reading = Reading::new(&asked, sources.hidden.clone(), self.core.pools.new_pool());
        reading.reporter = progress.map(|progress| {
            let scope = request.scope;
            Reporter::new(progress, move |new, stats| listed_names(new, scope, stats))
        });
        let reads = reading.metrics.store.clone();
        reads.count(Box::pin(self.read_all(tenant, sources, &mut reading))).await?;
        Ok(reading.into_names(request.scope))
    }

    /// Returns the values of an attribute in `sources` of a tenant, for [`united_values`]. Errors: those of
    /// the sources and of the index segments, `Exhausted`, and `Invalid` if the tag is not an identifier.
    pub(super) async fn values_over(
        &self,
        tenant: &TenantId,
        sources: PlainSources,
        request: &TagValuesRequest,
        progress: Option<&Progress<TagValues>>,
    ) -> Result<TagValues> {
        let asked = Asked::values(request)?;
        if let Some(values) = asked.fixed_values() {
            let indexed =
                IndexedNames::new(&self.core, tenant, sources.manifest.as_deref(), &asked)
                    .of_shard(sources.shard);
            let metrics = ScanMetrics::default();
            let of_indexed = metrics.store.count(indexed.totals()).await?;
            let stats = totals(&sources.blocks).plus(&of_indexed).plus(&metrics.snapshot());
            return Ok(TagValues { values, stats });
        }
        let mut reading = Reading::new(&asked, sources.hidden.clone(), self.core.pools.new_pool());
        reading.reporter = progress.map(|progress| Reporter::new(progress, listed_values));
        let reads = reading.metrics.store.clone();
        reads.count(Box::pin(self.read_all(tenant, sources, &mut reading))).await?;
        Ok(reading.into_values())
    }

    /// Returns the attribute names in `sources`. Errors: those of the sources, `Exhausted`.
    pub(super) async fn names_in(
        &self,
        sources: &[SourceRef],
        hidden: HiddenTraces,
        request: &TagNamesRequest,
    ) -> Result<TagNames> {
        let asked = Asked::names(request);
        let mut reading = Reading::new(&asked, hidden, self.core.pools.new_pool());
        reading.count(sources);
        reading.read(sources).await?;
        Ok(reading.into_names(request.scope))
    }

    /// Returns the values of an attribute in `sources`, for [`united_values`]. Errors: those of the
    /// sources, `Exhausted`, and `Invalid` if the tag is not an identifier.
    pub(super) async fn values_in(
        &self,
        sources: &[SourceRef],
        hidden: HiddenTraces,
        request: &TagValuesRequest,
    ) -> Result<TagValues> {
        let asked = Asked::values(request)?;
        let mut reading = Reading::new(&asked, hidden, self.core.pools.new_pool());
        reading.count(sources);
        if let Some(values) = asked.fixed_values() {
            return Ok(TagValues { values, stats: reading.blocks });
        }
        reading.read(sources).await?;
        Ok(reading.into_values())
    }

    /// Reads the live spans, the unindexed blocks, and the indexed blocks that may add to the answer.
    async fn read_all(
        &self,
        tenant: &TenantId,
        sources: PlainSources,
        reading: &mut Reading<'_>,
    ) -> Result<()> {
        let manifest = sources.manifest.clone();
        let mut indexed = IndexedNames::new(&self.core, tenant, manifest.as_deref(), reading.asked)
            .of_shard(sources.shard);
        let (opened, totals) =
            futures::try_join!(self.core.open_plain(sources), indexed.start(&mut reading.found))?;
        reading.count(&opened);
        reading.blocks = reading.blocks.plus(&totals);
        reading.has_spans |= totals.blocks > 0;
        reading.read(&opened).await?;
        drop(opened);
        let mut unopened = totals.blocks;
        while let Some(metas) = indexed.next_scan_batch(&mut reading.found).await? {
            let blocks = self.core.opener.open_indexed(&metas, false).await?;
            let scan_batch: Vec<SourceRef> =
                blocks.into_iter().map(|block| block as SourceRef).collect();
            unopened = unopened.saturating_sub(metas.len() as u64);
            reading.row_groups += row_groups_of(&scan_batch);
            reading.read(&scan_batch).await?;
        }
        self.core.names_metrics.hits.inc_by(unopened);
        Ok(())
    }
}

/// A parsed request for names or values.
pub(super) struct Asked {
    /// None asks for names.
    field: Option<FieldRef>,
    scope: Option<TagScope>,
    /// None if all spans count.
    pub(super) filter: Option<FieldExpr>,
    window: Option<Window>,
    limits: ValueLimits,
}

impl Asked {
    fn names(request: &TagNamesRequest) -> Self {
        let filter = request.filter.as_deref().and_then(skein_traceql::tag_filter);
        Self {
            field: None,
            scope: request.scope,
            filter: filter.filter(|filter| !tags::is_trivial(filter)),
            window: request.window,
            limits: ValueLimits::default(),
        }
    }

    /// Errors: `Invalid` if the tag is not an identifier.
    fn values(request: &TagValuesRequest) -> Result<Self> {
        let field = skein_traceql::parse_identifier(&request.tag)?;
        let filter = request.filter.as_deref();
        let filter = filter.and_then(|filter| skein_traceql::values_filter(filter, &field));
        Ok(Self {
            field: Some(field),
            scope: None,
            filter: filter.filter(|filter| !tags::is_trivial(filter)),
            window: request.window,
            limits: request.limits,
        })
    }

    /// Returns the answer if it depends on no span.
    fn fixed_values(&self) -> Option<Vec<TagValue>> {
        match self.field {
            Some(FieldRef::Intrinsic(intrinsic)) => tags::fixed_values(intrinsic),
            _ => None,
        }
    }

    /// Returns the lookup to run on index segments.
    pub(super) fn question(&self) -> Question<'_> {
        Question {
            field: self.field.as_ref(),
            scope: SCOPES.iter().find(|(own, _)| Some(*own) == self.scope).map(|(_, name)| *name),
            window: self.window,
            is_filtered: self.filter.is_some(),
        }
    }
}

/// The state of one request over all its scan batches.
struct Reading<'a> {
    asked: &'a Asked,
    hidden: HiddenTraces,
    pool: Pool,
    found: Found,
    metrics: ScanMetrics,
    /// The number and the size of the blocks in the window, whether they are opened or not.
    blocks: ScanStats,
    /// The row groups of all sources that were opened so far.
    row_groups: u64,
    has_spans: bool,
    reporter: Option<Reporter>,
}

impl<'a> Reading<'a> {
    fn new(asked: &'a Asked, hidden: HiddenTraces, pool: Pool) -> Self {
        Self {
            asked,
            hidden,
            found: Found::new(asked.limits, &pool),
            pool,
            metrics: ScanMetrics::default(),
            blocks: ScanStats::default(),
            row_groups: 0,
            has_spans: false,
            reporter: None,
        }
    }

    /// Starts the counters with the sources that are read in any case.
    fn count(&mut self, sources: &[SourceRef]) {
        set_block_totals(&mut self.blocks, sources);
        self.row_groups = row_groups_of(sources);
        self.has_spans = !sources.is_empty();
    }

    async fn read(&mut self, sources: &[SourceRef]) -> Result<()> {
        let Self { asked, hidden, pool, found, metrics, blocks, row_groups, reporter, .. } = self;
        let (field, filter, metrics) = (asked.field.as_ref(), asked.filter.as_ref(), &*metrics);
        let mut report = |found: &Found| {
            reporter.as_mut()?.report(found, metrics.snapshot().plus(blocks), *row_groups)
        };
        let lookup = Lookup { field, filter, window: asked.window, hidden, metrics, pool };
        lookup.read(sources, found, &mut report).await
    }

    /// If there are any spans, `service.name` is always among the names of resources.
    fn into_names(mut self, scope: Option<TagScope>) -> TagNames {
        if self.has_spans {
            self.found.add((RESOURCE, "service.name".to_owned()));
        }
        listed_names(self.found.into_entries(), scope, self.metrics.snapshot().plus(&self.blocks))
    }

    fn into_values(self) -> TagValues {
        listed_values(self.found.into_ranked(), self.metrics.snapshot().plus(&self.blocks))
    }
}

/// Returns the names in the scope `only`, or in all scopes.
fn listed_names(entries: BTreeSet<Entry>, only: Option<TagScope>, stats: ScanStats) -> TagNames {
    let wanted = SCOPES.into_iter().filter(|(scope, _)| only.is_none_or(|only| only == *scope));
    let scopes = wanted.map(|(scope, kind)| {
        let own = entries.iter().filter(|entry| entry.0 == kind);
        (scope, own.map(|(_, name)| name.clone()).collect::<Vec<_>>())
    });
    TagNames { scopes: scopes.filter(|(_, names)| !names.is_empty()).collect(), stats }
}

fn listed_values(entries: impl IntoIterator<Item = Entry>, stats: ScanStats) -> TagValues {
    let value = |(kind, value): Entry| TagValue { r#type: kind.to_owned(), value };
    TagValues { values: entries.into_iter().map(value).collect(), stats }
}

/// Returns the names of two answers about different sources.
pub fn united_names(one: TagNames, other: TagNames) -> TagNames {
    let mut all: BTreeMap<TagScope, BTreeSet<String>> = BTreeMap::new();
    for (scope, names) in one.scopes.into_iter().chain(other.scopes) {
        all.entry(scope).or_default().extend(names);
    }
    let scopes = all.into_iter().map(|(scope, names)| (scope, names.into_iter().collect()));
    TagNames { scopes: scopes.collect(), stats: one.stats.plus(&other.stats) }
}

/// Returns the values of answers about different sources, each of which has the most frequent and the most
/// recent values first. The result is sorted unless it exceeds `limits`. Then it keeps this order, and the
/// caller sorts it after the cut.
pub fn united_values(answers: Vec<TagValues>, limits: ValueLimits) -> TagValues {
    let stats = answers.iter().fold(ScanStats::default(), |all, answer| all.plus(&answer.stats));
    let lists = answers.into_iter().map(|answer| answer.values).collect();
    TagValues { values: united(lists, limits), stats }
}

/// Returns the figures of blocks that are part of an answer although they were not opened.
pub(super) fn totals<'a>(blocks: impl IntoIterator<Item = &'a Arc<BlockMeta>>) -> ScanStats {
    let mut stats = ScanStats::default();
    for block in blocks {
        stats.blocks += 1;
        stats.block_bytes += block.data_bytes;
    }
    stats
}

/// Sends new entries with the counters and the number of row groups.
type SendEntries = dyn Fn(BTreeSet<Entry>, ScanStats, u64) -> BoxFuture<'static, ()> + Send;

/// Reports the entries that are new since the last report, whenever a report is due.
struct Reporter {
    timer: ProgressTimer,
    reported: BTreeSet<Entry>,
    send: Box<SendEntries>,
}

impl Reporter {
    /// `listed` makes a partial answer of entries.
    fn new<T: 'static>(
        progress: &Progress<T>,
        listed: impl Fn(BTreeSet<Entry>, ScanStats) -> T + Send + 'static,
    ) -> Self {
        let (timer, progress) = (progress.pace().timer(), progress.clone());
        let send = move |new, stats, row_groups| {
            progress.report(PartialAnswer { found: listed(new, stats), row_groups })
        };
        Self { timer, reported: BTreeSet::new(), send: Box::new(send) }
    }

    fn report(
        &mut self,
        found: &Found,
        stats: ScanStats,
        row_groups: u64,
    ) -> Option<BoxFuture<'static, ()>> {
        if !self.timer.is_due() {
            return None;
        }
        // The frontend removes the empty text from the whole answer.
        let new = found.entries().filter(|it| !it.1.is_empty() && !self.reported.contains(*it));
        let new: BTreeSet<Entry> = new.cloned().collect();
        self.reported.extend(new.iter().cloned());
        Some((self.send)(new, stats, row_groups))
    }
}
