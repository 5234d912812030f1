//! Looks up attribute names and values in a list of sources, and reports progress while it reads.
//!
//! The look-up itself is in [`tags`]. This module adds filters, scopes and counters as the API
//! needs them. It asks the [attribute index](crate::service::attribute_index) first, and opens only
//! the blocks for which the index has no answer.

use std::{collections::BTreeSet, sync::Arc};

use futures::future::BoxFuture;
use skein_base::{error::Result, tenant::TenantId};
use skein_catalog::meta::BlockMeta;
use skein_query::{
    ScanStats, TagNames, TagNamesRequest, TagScope, TagValues, TagValuesRequest,
    progress::{PartialAnswer, Progress, ProgressTimer},
};
use skein_source::{SourceRef, set::set_block_totals, stats::ScanMetrics};
use skein_traceql::{FieldExpr, FieldRef};

use super::{Engine, sources::PlainSources};
use crate::{
    plan::run_metrics::row_groups_of,
    service::{
        tags,
        tags::{FoundValues, NamesByScope},
    },
};

impl Engine {
    /// Returns the attribute names in `sources` of a tenant. Errors: those of the sources,
    /// `Exhausted`.
    pub(super) async fn names_over(
        &self,
        tenant: &TenantId,
        mut sources: PlainSources,
        request: &TagNamesRequest,
        progress: Option<&Progress<TagNames>>,
    ) -> Result<TagNames> {
        let mut indexed = TagNames::default();
        if names_filter(request).is_none() {
            let index = self.core.attribute_index(tenant, &sources.blocks).await;
            let answer = index.names(sources.blocks);
            self.core.attribute_indexes.hits.inc_by(answer.answered.len() as u64);
            let has_spans = !answer.answered.is_empty();
            indexed = listed_names(answer.found, has_spans, request, totals(&answer.answered));
            sources.blocks = answer.others;
        }
        let sources = self.core.open_plain(sources).await?;
        let read = self.names_in(&sources, request, &ScanMetrics::default(), progress).await?;
        Ok(united_names(read, indexed))
    }

    /// Returns the values of an attribute in `sources` of a tenant. Errors: those of
    /// [`values_in`](Self::values_in).
    pub(super) async fn values_over(
        &self,
        tenant: &TenantId,
        mut sources: PlainSources,
        request: &TagValuesRequest,
        progress: Option<&Progress<TagValues>>,
    ) -> Result<TagValues> {
        let field = skein_traceql::parse_identifier(&request.tag)?;
        let mut indexed = TagValues::default();
        if tags::has_fixed_values(&field) {
            indexed.stats = totals(&std::mem::take(&mut sources.blocks));
        } else if values_filter(request, &field).is_none() {
            // The index does not know the times of values. So a block that reaches beyond the
            // window must be read.
            let (within, cut): (Vec<_>, Vec<_>) = sources
                .blocks
                .into_iter()
                .partition(|block| tags::is_within(block, request.window));
            let answer = self.core.attribute_index(tenant, &within).await.values(&field, within);
            self.core.attribute_indexes.hits.inc_by(answer.answered.len() as u64);
            indexed = TagValues { values: answer.found, stats: totals(&answer.answered) };
            sources.blocks = [cut, answer.others].concat();
        }
        let sources = self.core.open_plain(sources).await?;
        let read = self.values_in(&sources, request, &ScanMetrics::default(), progress).await?;
        Ok(united_values(read, indexed))
    }

    /// Returns the attribute names in `sources`. Errors: those of the sources, `Exhausted`.
    pub(super) async fn names_in(
        &self,
        sources: &[SourceRef],
        request: &TagNamesRequest,
        metrics: &ScanMetrics,
        progress: Option<&Progress<TagNames>>,
    ) -> Result<TagNames> {
        let names = match names_filter(request) {
            Some(filter) => {
                let mut reporter = progress
                    .map(|progress| NamesProgress::new(progress, request.scope, sources, metrics));
                let mut report = |found: &NamesByScope| reporter.as_mut()?.report(found);
                let (window, pool) = (request.window, self.core.pools.new_pool());
                tags::names_where(sources, &filter, window, metrics, &pool, &mut report).await?
            }
            None => tags::all_names(sources),
        };
        Ok(listed_names(names, !sources.is_empty(), request, cost(sources, metrics)))
    }

    /// Returns the values of an attribute in `sources`. Errors: those of the sources, `Exhausted`,
    /// and `Invalid` if the tag is not an identifier.
    pub(super) async fn values_in(
        &self,
        sources: &[SourceRef],
        request: &TagValuesRequest,
        metrics: &ScanMetrics,
        progress: Option<&Progress<TagValues>>,
    ) -> Result<TagValues> {
        let field = skein_traceql::parse_identifier(&request.tag)?;
        let filter = values_filter(request, &field);
        let mut reporter = progress.map(|progress| ValuesProgress::new(progress, sources, metrics));
        let mut report = |found: &FoundValues| reporter.as_mut()?.report(found);
        let (window, pool) = (request.window, self.core.pools.new_pool());
        let values =
            tags::values_of(sources, &field, filter.as_ref(), window, metrics, &pool, &mut report)
                .await?;
        Ok(TagValues { values, stats: cost(sources, metrics) })
    }
}

/// Returns the filter of a request, or None if all spans count.
fn names_filter(request: &TagNamesRequest) -> Option<FieldExpr> {
    skein_traceql::tag_filter(request.filter.as_deref()?).filter(|filter| !tags::is_trivial(filter))
}

/// Returns the filter of a request for the values of `field`, or None if all spans count.
fn values_filter(request: &TagValuesRequest, field: &FieldRef) -> Option<FieldExpr> {
    let filter = skein_traceql::values_filter(request.filter.as_deref()?, field);
    filter.filter(|filter| !tags::is_trivial(filter))
}

/// Returns the names in the scope of `request`. If there are any spans, `service.name` is always
/// among the names of resources.
fn listed_names(
    mut names: NamesByScope,
    has_spans: bool,
    request: &TagNamesRequest,
    stats: ScanStats,
) -> TagNames {
    if has_spans {
        names.entry(TagScope::Resource).or_default().insert("service.name".to_owned());
    }
    names.retain(|&scope, _| request.scope.is_none_or(|only| only == scope));
    TagNames { scopes: as_lists(names), stats }
}

fn as_lists(names: NamesByScope) -> Vec<(TagScope, Vec<String>)> {
    names.into_iter().map(|(scope, names)| (scope, names.into_iter().collect())).collect()
}

/// Returns the names of two answers about different sources.
pub(super) fn united_names(one: TagNames, other: TagNames) -> TagNames {
    let mut all = NamesByScope::new();
    for (scope, names) in one.scopes.into_iter().chain(other.scopes) {
        all.entry(scope).or_default().extend(names);
    }
    TagNames { scopes: as_lists(all), stats: one.stats.plus(&other.stats) }
}

/// Returns the values of two answers about different sources.
pub(super) fn united_values(one: TagValues, other: TagValues) -> TagValues {
    let mut values = one.values;
    values.extend(other.values);
    values.sort_by(|a, b| (&a.r#type, &a.value).cmp(&(&b.r#type, &b.value)));
    values.dedup();
    TagValues { values, stats: one.stats.plus(&other.stats) }
}

/// Returns the figures of blocks that are part of an answer although they were not opened.
fn totals(blocks: &[Arc<BlockMeta>]) -> ScanStats {
    let block_bytes = blocks.iter().map(|block| block.data_bytes).sum();
    ScanStats { blocks: blocks.len() as u64, block_bytes, ..ScanStats::default() }
}

fn cost(sources: &[SourceRef], metrics: &ScanMetrics) -> ScanStats {
    let mut stats = metrics.snapshot();
    set_block_totals(&mut stats, sources);
    stats
}

/// Reports the names that are new since the last report, whenever a report is due.
struct NamesProgress<'a> {
    progress: &'a Progress<TagNames>,
    timer: ProgressTimer,
    scope: Option<TagScope>,
    sources: &'a [SourceRef],
    metrics: &'a ScanMetrics,
    reported: NamesByScope,
}

impl<'a> NamesProgress<'a> {
    fn new(
        progress: &'a Progress<TagNames>,
        scope: Option<TagScope>,
        sources: &'a [SourceRef],
        metrics: &'a ScanMetrics,
    ) -> Self {
        let timer = progress.pace().timer();
        Self { progress, timer, scope, sources, metrics, reported: NamesByScope::new() }
    }

    fn report(&mut self, found: &NamesByScope) -> Option<BoxFuture<'static, ()>> {
        if !self.timer.is_due() {
            return None;
        }
        let mut scopes = Vec::new();
        for (&scope, names) in
            found.iter().filter(|(scope, _)| self.scope.is_none_or(|only| only == **scope))
        {
            let reported = self.reported.entry(scope).or_default();
            let new: Vec<String> = names.difference(reported).cloned().collect();
            reported.extend(new.iter().cloned());
            if !new.is_empty() {
                scopes.push((scope, new));
            }
        }
        let found = TagNames { scopes, stats: cost(self.sources, self.metrics) };
        let row_groups = row_groups_of(self.sources);
        Some(self.progress.report(PartialAnswer { found, row_groups }))
    }
}

/// Reports the values that are new since the last report, whenever a report is due.
struct ValuesProgress<'a> {
    progress: &'a Progress<TagValues>,
    timer: ProgressTimer,
    sources: &'a [SourceRef],
    metrics: &'a ScanMetrics,
    reported: BTreeSet<(&'static str, String)>,
}

impl<'a> ValuesProgress<'a> {
    fn new(
        progress: &'a Progress<TagValues>,
        sources: &'a [SourceRef],
        metrics: &'a ScanMetrics,
    ) -> Self {
        let timer = progress.pace().timer();
        Self { progress, timer, sources, metrics, reported: BTreeSet::new() }
    }

    fn report(&mut self, found: &FoundValues) -> Option<BoxFuture<'static, ()>> {
        if !self.timer.is_due() {
            return None;
        }
        let values = found.take_new(&mut self.reported);
        let found = TagValues { values, stats: cost(self.sources, self.metrics) };
        let row_groups = row_groups_of(self.sources);
        Some(self.progress.report(PartialAnswer { found, row_groups }))
    }
}
