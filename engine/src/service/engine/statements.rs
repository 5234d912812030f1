//! Plans a SQL statement over the blocks that it needs, see [`block_choice`](crate::sql::block_choice).
//!
//! If a value depends on the whole trace, its [distant parts](super::distant_parts) are read too, as in
//! a search. If a tenant is so small that its blocks are open anyway, all are read for such a value,
//! including Tempo blocks.

use std::sync::Arc;

use futures::future::{BoxFuture, try_join_all};
use skein_base::{
    clock::{Clock, SystemClock},
    error::{ErrorKind, Result},
    store_reads::StoreReads,
    tenant::TenantId,
    time::Window,
};
use skein_catalog::{manifest::Manifest, meta::BlockMeta};
use skein_query::{
    QueryService, TagValuesRequest, ValueLimits, history::Language, warning::Warning,
};
use skein_source::{SourceRef, live::RemoteLive, set::SourceSet};

use super::{
    Engine, Evaluated, block_finder::SLACK_NANOS, block_opener::Keeping,
    concurrency::REQUESTS_AT_ONCE,
};
use crate::sql::{
    SqlStatement,
    attribute_types::{StoredAttribute, TypedAttribute, stored_attributes},
    block_choice::{
        BlockNeed, Premises, attributes_named_in, attributes_of, attributes_with, lacking,
    },
    columns::{Content, SqlColumn, SqlType, add_columns},
    session::{Distribution, SessionParts},
};

/// The search for an attribute begins with this many blocks, and doubles their number.
const FIRST_BLOCKS: usize = 4;

/// The most attributes of a statement whose types are decided by a scan.
const PROBED_ATTRIBUTES_MAX: usize = 32;
const PROBES_AT_ONCE: usize = 4;

/// Opens the sources of statements, in one process or on a cluster.
pub trait StatementSources: Sync {
    /// Opens all live spans and the blocks of `needs`. Errors: those of the sources, `Exhausted`.
    fn open<'a>(
        &'a self,
        tenant: &'a TenantId,
        needs: &'a [BlockNeed],
        evaluated: Evaluated<'a>,
    ) -> BoxFuture<'a, Result<Arc<SourceSet>>>;

    /// On a cluster, returns how plans are distributed, and the live spans of the other processes.
    fn cluster(&self) -> Option<(&Distribution, &dyn RemoteLive)> {
        None
    }
}

impl StatementSources for Engine {
    fn open<'a>(
        &'a self,
        tenant: &'a TenantId,
        needs: &'a [BlockNeed],
        evaluated: Evaluated<'a>,
    ) -> BoxFuture<'a, Result<Arc<SourceSet>>> {
        self.sources_for(tenant, needs.to_vec(), evaluated)
    }
}

impl Engine {
    /// Parses, checks and plans `text`. Errors: `Invalid` if the text is not exactly one reading
    /// statement or cannot be planned, and those of `sources`.
    pub fn prepare_over<'a>(
        &'a self,
        sources: &'a dyn StatementSources,
        tenant: &'a TenantId,
        text: &'a str,
    ) -> BoxFuture<'a, Result<SqlStatement>> {
        Box::pin(async move {
            let running = self.log.begin(tenant, Language::Sql, text);
            let now_unix_nano = SystemClock.now_unix_nano();
            let named = lacking(&attributes_named_in(text), &attributes_of(&[]));
            let planning = Planning { engine: self, sources, tenant, text, named, now_unix_nano };
            let reads = StoreReads::default();
            let statement = reads.count(Box::pin(planning.statement())).await;
            match &statement {
                // A coordinator tries again and again while a process is away.
                Err(error) if error.kind() != ErrorKind::Unavailable => running.end(Some(error)),
                _ => running.forget(),
            }
            let statement = statement?;
            statement.add_planning_reads(reads.requests(), reads.bytes());
            let withheld = self.core.catalog.snapshot(tenant).withheld_in(None);
            Ok(statement.with_warning(withheld.map(Warning::WithheldBlock)))
        })
    }

    /// Returns the attribute columns of the live spans of this process, and of the newest blocks up
    /// to those that have the last of `wanted`. Errors: those of the store, `Exhausted`.
    pub(crate) async fn newest_attributes(
        &self,
        tenant: &TenantId,
        wanted: &[SqlColumn],
    ) -> Result<Vec<SqlColumn>> {
        let sources = self.core.plain_sources(tenant, None)?;
        let found = attributes_of(&sources.live);
        let found = self.find_attributes(wanted, found, &sources.blocks).await?;
        self.find_indexed_attributes(tenant, wanted, found, sources.manifest.as_deref()).await
    }

    /// Adds the attribute columns of the newest index segments to `found`, until all of `wanted`
    /// are there.
    async fn find_indexed_attributes(
        &self,
        tenant: &TenantId,
        wanted: &[SqlColumn],
        mut found: Vec<SqlColumn>,
        manifest: Option<&Manifest>,
    ) -> Result<Vec<SqlColumn>> {
        let (mut segments, mut together) =
            (manifest.map_or(&[][..], |manifest| &manifest.segments), 1);
        while !segments.is_empty() {
            let (older, some) = segments.split_at(segments.len().saturating_sub(together));
            (segments, together) = (older, 4 * together);
            let reading: Vec<_> =
                some.iter().map(|it| self.core.segments.blocks(tenant, it)).collect();
            for blocks in try_join_all(reading).await? {
                add_columns(&mut found, attributes_with(&[], &blocks.columns));
            }
            if lacking(wanted, &found).is_empty() {
                break;
            }
        }
        Ok(found)
    }

    /// Adds the attribute columns of the first `blocks` to `found`, until all of `wanted` are there.
    /// No block stays open for this.
    async fn find_attributes(
        &self,
        wanted: &[SqlColumn],
        mut found: Vec<SqlColumn>,
        mut blocks: &[Arc<BlockMeta>],
    ) -> Result<Vec<SqlColumn>> {
        let mut together = FIRST_BLOCKS;
        loop {
            let bytes = blocks.first().map_or(1, |meta| self.core.opener.expected_bytes(meta));
            let fitting = (self.core.few_bytes_max as usize / bytes).max(FIRST_BLOCKS);
            let (some, later) = blocks.split_at(together.min(fitting).min(blocks.len()));
            (blocks, together) = (later, REQUESTS_AT_ONCE.min(2 * together));
            let reading: Vec<_> = some.iter().map(|meta| self.attributes_in(meta)).collect();
            add_columns(&mut found, try_join_all(reading).await?.concat());
            if blocks.is_empty() || lacking(wanted, &found).is_empty() {
                return Ok(found);
            }
        }
    }

    async fn attributes_in(&self, meta: &Arc<BlockMeta>) -> Result<Vec<SqlColumn>> {
        match self.core.opener.open_once(meta, Keeping::OneOfMany).await {
            // A statement that needs the spans of this block fails when it opens its sources.
            Err(error) if error.is_damage() && meta.tempo.is_some() => Ok(Vec::new()),
            opened => Ok(attributes_of(&[opened? as SourceRef])),
        }
    }
}

async fn known_attributes(sources: &SourceSet) -> Result<Vec<SqlColumn>> {
    Ok(attributes_with(sources.known_sources().await?, &sources.indexed_columns().await?))
}

/// One statement on its way to a plan.
struct Planning<'a> {
    engine: &'a Engine,
    sources: &'a dyn StatementSources,
    tenant: &'a TenantId,
    text: &'a str,
    /// The attributes in the text that not every table has.
    named: Vec<SqlColumn>,
    now_unix_nano: u64,
}

impl Planning<'_> {
    async fn statement(&self) -> Result<SqlStatement> {
        let listed = self.engine.core.catalog.snapshot(self.tenant);
        let blocks = self.engine.core.served_blocks(self.tenant, &listed, None);
        let all = [BlockNeed::around(None)];
        let bytes: usize =
            blocks.iter().map(|meta| self.engine.core.opener.expected_bytes(meta)).sum();
        let segments = listed.manifest.as_ref().map_or(&[][..], |manifest| &manifest.segments);
        let mut is_small = segments.is_empty()
            && listed.corrupt_metas.is_empty()
            && listed.rejected.is_empty()
            && bytes as u64 <= self.engine.core.few_bytes_max;
        let ends = blocks.first().zip(blocks.last());
        let (newest, oldest) =
            ends.map_or((0, 0), |(a, b)| (a.max_end_unix_nano, b.max_end_unix_nano));
        // A search reads all blocks of one hour too, so a draft would cost more than it saves.
        let is_short = newest - oldest <= SLACK_NANOS;
        // A Tempo block can have spans far outside the times in its meta.
        let has_tempo_blocks = blocks.iter().any(|meta| meta.tempo.is_some());
        if is_small && (is_short || has_tempo_blocks) {
            match self.over(&all).await {
                // The statement's time range may exclude the corrupt block.
                Err(error) if error.is_damage() && has_tempo_blocks => is_small = false,
                planned => return planned,
            }
        }
        let widened = |needs: Vec<BlockNeed>| {
            let needs_all = |need: &BlockNeed| {
                is_small && need.whole_traces || need.window.is_none() && need.traces.is_none()
            };
            if needs.iter().any(needs_all) { all.to_vec() } else { needs }
        };
        let named = &self.named;
        let mut drafted = self.needs_of_draft(named.clone()).await;
        if drafted.is_err() && !named.is_empty() {
            // Some functions of numbers refuse an argument of unknown type.
            let numbers = named.iter().map(|it| SqlColumn { kind: SqlType::Float, ..it.clone() });
            let numbers: Vec<SqlColumn> = numbers.collect();
            drafted = self.needs_of_draft(numbers).await;
        }
        let needs = match drafted {
            Err(error) if matches!(error.kind(), ErrorKind::Invalid | ErrorKind::Internal) => {
                // The statement is wrong, or its attributes must be of several types. The
                // real columns of the newest spans tell which, and give the better message.
                let indexed_end = segments.last().and_then(|segment| segment.times.hull());
                let newest = indexed_end.map_or(0, |it| it.end - 1).max(newest / 1_000_000_000);
                let since = u32::try_from(newest).unwrap_or(u32::MAX);
                let recent = widened(vec![BlockNeed::around(Some(Window::since(since)))]);
                let statement = self.over(&recent).await?;
                if recent == all {
                    return Ok(statement);
                }
                let typed = self.needs_of_draft(statement.attributes().await?).await;
                // The plan may be impossible to optimise until its parameters have values.
                typed.unwrap_or_else(|_| all.to_vec())
            }
            needs => needs?,
        };
        let chosen = widened(needs.clone());
        let statement = self.over(&chosen).await?;
        // With the real types, the optimiser might keep a scan that it has removed from the draft.
        let is_covered = |real: Vec<BlockNeed>| real.iter().all(|need| needs.contains(need));
        if chosen == all || named.is_empty() || statement.block_needs().is_ok_and(is_covered) {
            return Ok(statement);
        }
        self.over(&all).await
    }

    async fn needs_of_draft(&self, attributes: Vec<SqlColumn>) -> Result<Vec<BlockNeed>> {
        self.plan(None, attributes, &[]).await?.block_needs()
    }

    /// Plans over the blocks of `needs`.
    async fn over(&self, needs: &[BlockNeed]) -> Result<SqlStatement> {
        if needs.is_empty() {
            return self.plan(None, Vec::new(), &[]).await;
        }
        let sources = self.sources.open(self.tenant, needs, Evaluated::Traces).await?;
        let mut statement = self.typed_over(&sources, needs).await?;
        // Only the plan shows which columns are read, and a large trace may fit with these alone.
        if !sources.oversized.is_empty()
            && let Some(columns) = statement.columns_of_whole_traces()
        {
            let merging =
                self.sources.open(self.tenant, needs, Evaluated::Columns(&columns)).await?;
            if merging.oversized != sources.oversized {
                statement = Box::pin(self.typed_over(&merging, needs)).await?;
            }
        }
        statement.with_checked_names().await.with_checked_sums().await
    }

    /// Plans over `sources`, with the types that the attributes have in the time range of `needs`.
    async fn typed_over(
        &self,
        sources: &Arc<SourceSet>,
        needs: &[BlockNeed],
    ) -> Result<SqlStatement> {
        let (named, mut typed) = (&self.named, Vec::new());
        if !named.is_empty() {
            let known = known_attributes(sources).await?;
            let with_type =
                |it: &SqlColumn| known.iter().find(|own| own.name == it.name).unwrap_or(it).clone();
            let mut stored =
                stored_attributes(sources, named.iter().map(with_type).collect()).await?;
            stored.retain(|it| it.is_in_doubt(sources));
            typed = self.decide_types(sources, stored).await?;
        }
        let mut statement = self.with_fitting_types(sources, needs, &mut typed).await?;
        // Only the plan shows which further attributes `*` returns.
        let schema = statement.schema();
        let returned =
            schema.fields().iter().filter_map(|it| SqlColumn::of_name(it.name(), SqlType::Unknown));
        let unnamed = lacking(&lacking(&returned.collect::<Vec<_>>(), named), &attributes_of(&[]));
        if !unnamed.is_empty() {
            let mut stored = stored_attributes(sources, unnamed).await?;
            stored.retain(StoredAttribute::is_mixed);
            if !stored.is_empty() {
                typed.extend(self.decide_types(sources, stored).await?);
                statement = self.with_types(sources, needs, &typed).await?;
            }
        }
        Ok(statement)
    }

    async fn decide_types(
        &self,
        sources: &Arc<SourceSet>,
        mut stored: Vec<StoredAttribute>,
    ) -> Result<Vec<TypedAttribute>> {
        if stored.is_empty() {
            return Ok(Vec::new());
        }
        // The sources of a small tenant are wider than the statement's time range.
        let mut needs = Vec::new();
        for kind in [SqlType::Unknown, SqlType::Float, SqlType::Text] {
            let named = self.named.iter().map(|it| SqlColumn { kind, ..it.clone() });
            if let Ok(drafted) = self.needs_of_draft(named.collect()).await {
                needs = drafted;
                break;
            }
        }
        stored.sort_by_key(|it| (it.column.kind != SqlType::Unknown, !it.is_mixed()));
        stored.truncate(PROBED_ATTRIBUTES_MAX);
        let (parts, mut typed) =
            (self.session_parts(Some(sources.clone()), Vec::new(), &[]), Vec::new());
        for some in stored.chunks(PROBES_AT_ONCE) {
            let deciding: Vec<_> = some.iter().map(|it| it.decide(&parts, &needs)).collect();
            typed.extend(try_join_all(deciding).await?.into_iter().flatten());
        }
        Ok(typed)
    }

    /// If a statement such as `WHERE "span.code" = 'timeout'` does not fit the type of most values,
    /// plans it with strings, which can show all values.
    async fn with_fitting_types(
        &self,
        sources: &Arc<SourceSet>,
        needs: &[BlockNeed],
        typed: &mut Vec<TypedAttribute>,
    ) -> Result<SqlStatement> {
        let planned = self.with_types(sources, needs, typed).await;
        let fits = |planned: &Result<SqlStatement>| {
            planned.as_ref().is_ok_and(|it| it.check_types().is_ok())
        };
        let mixed: Vec<usize> = (0..typed.len()).filter(|&at| typed[at].may_be_strings).collect();
        if mixed.is_empty() || fits(&planned) {
            return planned;
        }
        // One attribute is tried at a time, so that the others keep their types if they can.
        let mut choices: Vec<&[usize]> = mixed.chunks(1).collect();
        choices.extend((mixed.len() > 1).then_some(&mixed[..]));
        for chosen in choices {
            let mut changed = typed.clone();
            chosen.iter().for_each(|&at| changed[at].use_strings());
            let with_strings = self.with_types(sources, needs, &changed).await;
            if fits(&with_strings) {
                *typed = changed;
                return with_strings;
            }
        }
        planned
    }

    /// If `sources` lack some of the named attributes, takes the types of these from other blocks: a
    /// statement must not fail because its window was a quiet one.
    async fn with_types(
        &self,
        sources: &Arc<SourceSet>,
        needs: &[BlockNeed],
        typed: &[TypedAttribute],
    ) -> Result<SqlStatement> {
        let error = match self.plan(Some(sources.clone()), Vec::new(), typed).await {
            Err(error) if error.kind() == ErrorKind::Invalid => error,
            planned => return planned,
        };
        let mut known = known_attributes(sources).await?;
        known.extend(typed.iter().map(|it| it.column.clone()));
        let missing = lacking(&self.named, &known);
        if missing.is_empty() || needs == [BlockNeed::around(None)] {
            return Err(error);
        }
        let recent = match self.sources.cluster() {
            Some((_, remote)) => remote.list(self.tenant).await?.recent_blocks,
            None => Vec::new(),
        };
        let Self { engine, tenant, .. } = *self;
        let view = engine.core.reader.view_with(tenant, &recent).await?;
        let blocks = engine.core.served_blocks(tenant, &view, None);
        let found = engine.find_attributes(&missing, Vec::new(), &blocks).await?;
        let mut found = engine
            .find_indexed_attributes(tenant, &missing, found, view.manifest.as_deref())
            .await?;
        let mut rare = lacking(&missing, &found);
        rare.retain(|it| it.name.starts_with("span."));
        rare.truncate(PROBED_ATTRIBUTES_MAX);
        for attribute in rare {
            let Some(kind) = self.type_elsewhere(&attribute).await? else { continue };
            found.push(SqlColumn { kind, ..attribute });
        }
        self.plan(Some(sources.clone()), found, typed).await
    }

    /// Returns the type of any one value of a span attribute that the statement's blocks lack.
    async fn type_elsewhere(&self, attribute: &SqlColumn) -> Result<Option<SqlType>> {
        let Content::Field(field) = &attribute.content else { return Ok(None) };
        let tag = field.to_string();
        let limits = ValueLimits { count_max: Some(1), bytes_max: None };
        let request = TagValuesRequest { tag, filter: None, window: None, limits };
        let values = match self.engine.tag_values(self.tenant, request, None).await {
            // The error about the unknown column has the better advice.
            Err(error) if matches!(error.kind(), ErrorKind::Invalid | ErrorKind::Exhausted) => {
                return Ok(None);
            }
            listed => listed?.values,
        };
        Ok(values.first().map(|value| match value.r#type.as_str() {
            "int" => SqlType::Int,
            "float" => SqlType::Float,
            "bool" => SqlType::Bool,
            _ => SqlType::Text,
        }))
    }

    /// Plans over `sources`. Without any, the plan is for this process alone.
    async fn plan(
        &self,
        sources: Option<Arc<SourceSet>>,
        attributes: Vec<SqlColumn>,
        typed: &[TypedAttribute],
    ) -> Result<SqlStatement> {
        SqlStatement::prepare(
            self.tenant,
            self.session_parts(sources, attributes, typed),
            self.text,
        )
        .await
    }

    fn session_parts(
        &self,
        sources: Option<Arc<SourceSet>>,
        attributes: Vec<SqlColumn>,
        typed: &[TypedAttribute],
    ) -> SessionParts {
        let Self { engine, tenant, .. } = *self;
        let cluster = self.sources.cluster().filter(|_| sources.is_some());
        let none =
            || Arc::new(SourceSet::in_memory(tenant.clone(), Vec::new(), None, engine.resolver()));
        SessionParts {
            sources: sources.unwrap_or_else(none),
            premises: Arc::new(Premises {
                attributes,
                typed: typed.to_vec(),
                now_unix_nano: Some(self.now_unix_nano),
                prices: engine.prices.clone(),
            }),
            runtime: engine.pools().new_runtime_for(Some(tenant)),
            partitions: engine.partitions(),
            distribution: cluster.map(|(distribution, _)| distribution.clone()),
            log: engine.log.clone(),
        }
    }
}
