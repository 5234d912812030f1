//! Finds out what a request would do, and what it would miss. A dry run returns this report, and a
//! real request is refused on the strength of the same one.
//!
//! No sentence here quotes the query or the pattern, because receipts keep some for ever.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use serde_json::{Value, json};
use skein_base::{error::Result, tenant::TenantId, time::Window};
use skein_catalog::{
    deletions::{Action, Deletion},
    manifest::Totals,
    ranges::Ranges,
    redaction::{Effect, Preview, Redaction},
};
use skein_compact::recoverable::Recoverable;
use skein_engine::service::engine::Engine;
use skein_query::TagNamesRequest;
use skein_traceql::Query;
use tokio::time::{Instant, timeout_at};

use super::{
    inspection::{Inspection, flaws, reason_name},
    matches::{self, Matches},
    near_misses::{NamedValue, NearMiss, anywhere, named_values},
    request::{Request, Traces},
    retry::retry_on_deleted_blocks,
};
use crate::{Frontend, text::table};

/// The time for applying a mask to all its traces.
const MASK_CHECK_TIME: Duration = Duration::from_secs(300);
/// The time for each of the other checks.
const CHECK_TIME: Duration = Duration::from_secs(30);
/// The traces of a tenant with more stored spans are not counted, but taken from the catalog.
const COUNTED_SPANS_MAX: u64 = 5_000_000;

/// The consequence of a finding.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Severity {
    Remark,
    /// Data that the user may mean stays. The receipt says so.
    Leaves,
    /// The same, and the request needs `allow_partial`.
    Refuses,
}

/// The traces of a request, and all that its checks have found.
pub(crate) struct Report {
    pub(super) found: Matches,
    /// The number of the tenant's traces, and whether it is an estimate.
    all_traces: Option<(u64, bool)>,
    kept_traces: Option<u64>,
    /// Of listed traces, those that are stored.
    stored_traces: Option<u64>,
    effect: Option<Effect>,
    findings: Vec<(Severity, String)>,
    /// Why the request is refused, or would be if it were not a dry run.
    pub(crate) refusal: Option<String>,
    /// True if the traces are too many or not all known. Then a dry run is refused too.
    pub(crate) lacks_traces: bool,
}

impl Report {
    /// Returns the sentences for the user. Those that are part of the refusal are not repeated.
    pub(crate) fn warnings(&self) -> Vec<&str> {
        let is_told = |severity| severity == Severity::Refuses && self.refusal.is_some();
        self.findings.iter().filter(|it| !is_told(it.0)).map(|it| it.1.as_str()).collect()
    }

    /// Returns the sentences for the receipt.
    pub(super) fn left(&self) -> Vec<String> {
        let left = self.findings.iter().filter(|it| it.0 >= Severity::Leaves);
        left.map(|it| it.1.clone()).collect()
    }

    /// Returns the answer to a request that has changed nothing.
    pub(crate) fn json(&self, request: &Request) -> Value {
        let selected = self.stored_traces.unwrap_or(self.found.count);
        // Traces may have expired between the two counts.
        let all = self.all_traces.map(|(all, _)| all.max(selected));
        let mut answer = json!({
            "dry_run": request.is_dry_run,
            "traces": self.found.count,
            "examples": self.found.examples(),
            "stored_traces": self.stored_traces,
            "all_traces": all,
            "all_traces_estimated": self.all_traces.is_some_and(|(_, is_estimate)| is_estimate),
            "fraction": all.map(|all| selected as f64 / all.max(1) as f64),
            "kept_traces": self.kept_traces,
            "warnings": self.warnings(),
            "refusal": self.refusal,
        });
        if let Some(effect) = &self.effect {
            let changes = effect.changes.iter();
            let leftovers = effect.leftovers.iter().map(|((key, reason), values)| {
                json!({ "key": key, "values": values, "reason": reason_name(*reason) })
            });
            answer["changed_traces"] = json!(effect.changed_traces);
            answer["changes"] =
                changes.map(|(key, values)| json!({ "key": key, "values": values })).collect();
            answer["leftovers"] = leftovers.collect();
        }
        answer
    }

    fn add(&mut self, severity: Severity, sentence: String) {
        self.findings.push((severity, sentence));
    }

    /// Adds a finding that only `allow_partial` gets past, if the request is a mask.
    fn add_unchecked(&mut self, traces: u64, reason: &str) {
        let severity = if self.effect.is_some() { Severity::Refuses } else { Severity::Remark };
        self.add(severity, format!("failed to check {}: {reason}", table::count(traces, "trace")));
    }

    /// Returns the reason why a mask is refused. `has_seen_all` is false if it may change traces that
    /// were not read.
    fn refusal_of_mask(&self, allows_partial: bool, has_seen_all: bool) -> Option<String> {
        let is_useless = self.effect.as_ref()?.changes.is_empty();
        let reasons = self.findings.iter().filter(|it| it.0 == Severity::Refuses);
        let reasons: String = reasons.map(|it| format!("\n- {}", it.1)).collect();
        let summary = match () {
            () if self.found.count == 0 => "the mask changes nothing, since no trace matches",
            () if is_useless && has_seen_all && reasons.is_empty() => {
                "the mask changes nothing: the selected traces have no match, or are already masked"
            }
            () if is_useless && has_seen_all => "the mask changes nothing",
            () if allows_partial => return None,
            () if is_useless => {
                "the mask changes nothing in the traces that could be read; allow_partial stores it anyway"
            }
            () if reasons.is_empty() => return None,
            () => "the mask is incomplete; allow_partial runs it anyway",
        };
        Some(format!("{summary}{}{reasons}", if reasons.is_empty() { "" } else { ":" }))
    }
}

/// What a request says about the values that its mask replaces.
#[derive(Default)]
struct Secrets {
    /// True if the query searches for one of them.
    are_in_query: bool,
    /// A TraceQL pattern for the strings that contain one.
    pattern: Option<String>,
}

/// The checks of one request.
pub(super) struct Checks<'a> {
    frontend: &'a Frontend,
    tenant: &'a TenantId,
    request: &'a Request,
    /// All checks end by then, so that the request stays within `api_timeout`.
    last_deadline: Option<Instant>,
}

impl<'a> Checks<'a> {
    pub(super) fn new(frontend: &'a Frontend, tenant: &'a TenantId, request: &'a Request) -> Self {
        let limit = frontend.settings.api_timeout;
        let last_deadline = Instant::now().checked_add(limit / 4 * 3).filter(|_| !limit.is_zero());
        Self { frontend, tenant, request, last_deadline }
    }

    /// Runs the search and all checks. Errors: those of the search.
    pub(super) async fn run(&self) -> Result<Report> {
        let Self { frontend, tenant, request, .. } = *self;
        let before = frontend.catalog.snapshot(tenant).deletions.clone();
        let kept = frontend.kept(tenant).await;
        let kept_ids: Vec<u128> = kept.iter().flatten().map(|trace| trace.id).collect();
        let (found, search) = match &request.traces {
            Traces::Listed(ids) => (Matches::of_ids(ids, &kept_ids), None),
            Traces::Matching { query, window } => {
                let ids_max = request.traces_max;
                let found = Matches::search(
                    &*frontend.sql,
                    tenant,
                    query,
                    *window,
                    ids_max,
                    &kept_ids,
                    &|_| true,
                );
                (found.await?, Some((query.as_str(), skein_traceql::parse(query)?, *window)))
            }
        };
        let mut unsearched =
            search.as_ref().and_then(|(.., window)| frontend.unsearched(tenant, *window, &before));
        let mut invisible = None;
        if found.count <= request.traces_max {
            match Box::pin(self.search_recoverable(&before, &found, &kept_ids)).await {
                Ok(matches) => invisible = matches.filter(|it| it.count > 0),
                Err(error) => {
                    unsearched.get_or_insert(format!("failed to search the traces that a cancellation or a restore can bring back ({error}). Retry when earlier requests and the grace period have ended"));
                }
            }
        }
        let count = found.count + invisible.as_ref().map_or(0, |it| it.count);
        let mut report = Report {
            kept_traces: kept.is_ok().then_some(found.kept),
            found,
            all_traces: None,
            stored_traces: None,
            effect: None,
            findings: Vec::new(),
            refusal: None,
            lacks_traces: false,
        };
        if let Err(error) = kept {
            report.add(Severity::Remark, format!("failed to read the kept traces: {error}"));
        }
        let window = search.as_ref().and_then(|(.., window)| *window);
        if let Some(expired) = frontend.expired_tempo_blocks(tenant, window) {
            report.add(Severity::Leaves, expired);
        }
        match unsearched {
            Some(reason) if request.allows_partial => report.add(Severity::Leaves, reason),
            Some(reason) => {
                report.refusal =
                    Some(format!("{reason}; allow_partial continues without these traces"));
            }
            None => {}
        }
        if count > request.traces_max {
            report.refusal.get_or_insert(format!(
                "{count} traces match, more than max_traces ({}): narrow the request, or raise max_traces",
                request.traces_max
            ));
        }
        let is_complete = report.refusal.is_none();
        report.lacks_traces = !is_complete;

        let named = search.as_ref().map(|(_, parsed, _)| named_values(parsed)).unwrap_or_default();
        let mut secrets = Secrets::default();
        let mut has_seen_all = true;
        match &request.action {
            Action::Mask { attributes, pattern, detectors } => {
                let redaction =
                    Redaction::with_detectors(attributes, pattern.as_deref(), detectors)?;
                let values = named.iter().filter(|it| !it.is_pattern);
                secrets.pattern = redaction.search_pattern(values.map(|it| (&*it.key, &*it.text)));
                secrets.are_in_query =
                    named.iter().any(|it| redaction.attribute_text(&it.key, &mut it.text.clone()));
                has_seen_all =
                    self.try_mask(&redaction, attributes, &named, &before, &mut report).await?;
            }
            Action::Delete if search.is_none() && is_complete => {
                let (ids, deadline) = (report.found.ids.clone(), self.deadline(CHECK_TIME));
                let read =
                    Inspection::of(frontend, tenant, &ids, &mut report.found, None, deadline);
                let inspection = read.await?;
                self.note_unread(&inspection, &before, &mut report);
            }
            Action::Delete => {}
        }
        if let Some(invisible) = invisible {
            let traces = table::count(invisible.count, "trace");
            report.add(Severity::Remark, format!("also covers {traces} that queries no longer find, but that a cancellation or a restore can bring back"));
            let visible = report.found.count;
            report.found.add(invisible);
            if request.action != Action::Delete && visible > 0 {
                // A mask counts the traces that it changes now. The others change only if they return.
                report.found.count = visible;
            }
            report.kept_traces = report.kept_traces.and(Some(report.found.kept));
            has_seen_all = false;
        }
        if request.is_dry_run || !is_complete {
            report.all_traces = Some(self.all_traces().await);
        }
        if is_complete {
            if let Some((query, parsed, window)) = &search {
                self.find_near_misses(query, parsed, *window, &secrets, &mut report).await;
            }
            report.refusal = report.refusal_of_mask(request.allows_partial, has_seen_all);
        }
        Ok(report)
    }

    /// Returns the matches beyond those `found` among the traces that can still come back. `before` has
    /// the open deletions at the start of the first search. Errors: those of the store and of SQL.
    async fn search_recoverable(
        &self,
        before: &[Arc<Deletion>],
        found: &Matches,
        kept_ids: &[u128],
    ) -> Result<Option<Matches>> {
        let Self { frontend, tenant, request, .. } = *self;
        let Traces::Matching { query, window } = &request.traces else { return Ok(None) };
        let mut open = [before, &frontend.catalog.snapshot(tenant).deletions].concat();
        open.sort_by_key(|it| it.id);
        open.dedup_by_key(|it| it.id);
        open.retain(|it| {
            window.is_none_or(|window| it.times.overlaps(&Ranges::seconds_of(window)))
        });
        if open
            .iter()
            .any(|it| it.action == Action::Delete && it.receipt.rewritten_unix_nano.is_none())
        {
            frontend.operations.flush_ingesters().await?;
        }
        let search = || async {
            let recoverable =
                Recoverable::find(&frontend.store, tenant, &open, &request.action).await?;
            let Some(recoverable) = recoverable else { return Ok(None) };
            let engine = Engine::temporary(
                frontend.store.clone(),
                recoverable.catalog.clone(),
                frontend.memory.clone(),
            );
            let is_meant = |id| recoverable.has(id) && !found.ids.contains(&id);
            Matches::search(
                &engine,
                tenant,
                query,
                *window,
                request.traces_max,
                kept_ids,
                &is_meant,
            )
            .await
            .map(Some)
        };
        retry_on_deleted_blocks(self.deadline(CHECK_TIME), search).await
    }

    fn deadline(&self, time: Duration) -> Instant {
        let own = Instant::now() + time;
        self.last_deadline.map_or(own, |last| last.min(own))
    }

    /// Applies the mask to copies of its traces. Returns true if all of them were read. Errors:
    /// `Internal`.
    async fn try_mask(
        &self,
        redaction: &Redaction,
        attributes: &[String],
        named: &[NamedValue],
        before: &[Arc<Deletion>],
        report: &mut Report,
    ) -> Result<bool> {
        let mut preview = Preview::new(redaction);
        for value in named.iter().filter(|value| !value.is_pattern) {
            preview.add_named(&value.key, &value.text);
        }
        // Of a request that is already refused, only the examples are read, to remove their secrets.
        let is_refused = report.refusal.is_some();
        let ids = if is_refused { BTreeSet::new() } else { report.found.ids.clone() };
        let (found, deadline) = (&mut report.found, self.deadline(MASK_CHECK_TIME));
        let inspection =
            Inspection::of(self.frontend, self.tenant, &ids, found, Some(&mut preview), deadline)
                .await?;
        if is_refused {
            return Ok(false);
        }
        let effect = preview.finish();
        if inspection.stored > 0 {
            flaws(&effect, attributes).into_iter().for_each(|it| report.add(Severity::Refuses, it));
        }
        report.effect = Some(effect);
        self.note_unread(&inspection, before, report);
        Ok(inspection.stored == report.found.count)
    }

    /// Adds findings for the traces that are not stored, or could not be read.
    fn note_unread(&self, inspection: &Inspection, before: &[Arc<Deletion>], report: &mut Report) {
        let is_being_masked = |id: &&u128| {
            before.iter().any(|it| it.action != Action::Delete && it.hides() && it.has(**id))
        };
        let hidden = inspection.missing.iter().filter(is_being_masked).count() as u64;
        let absent = inspection.missing.len() as u64 - hidden;
        let unread = report.found.count.saturating_sub(inspection.stored + hidden + absent);
        if hidden > 0 && report.effect.is_some() {
            report.add_unchecked(hidden, "hidden by another mask until that is rewritten");
        }
        if let Some(reason) = inspection.failure.as_ref().filter(|_| unread > 0) {
            report.add_unchecked(unread, reason);
        }
        if matches!(self.request.traces, Traces::Listed(_)) && unread == 0 {
            report.stored_traces = Some(inspection.stored + hidden);
        }
        if absent > 0 {
            let is_useless = report.effect.as_ref().is_some_and(|it| it.changes.is_empty());
            let (absent, all) = (table::grouped(absent), table::count(report.found.count, "id"));
            report.add(
                if is_useless { Severity::Refuses } else { Severity::Remark },
                format!("no trace is stored for {absent} of {all}. Check the tenant, and that these are trace ids"),
            );
        }
    }

    /// Returns the number of the tenant's traces, and whether it is an estimate. Cost: scans at most
    /// [`COUNTED_SPANS_MAX`] stored spans.
    async fn all_traces(&self) -> (u64, bool) {
        let view = self.frontend.catalog.snapshot(self.tenant);
        let indexed = view
            .manifest
            .iter()
            .flat_map(|manifest| &manifest.segments)
            .map(|segment| segment.totals);
        let all = indexed.chain(view.blocklist.live().iter().map(|block| Totals::of(block)));
        let (traces, spans) = all.fold((0, 0), |sum, it| (sum.0 + it.traces, sum.1 + it.spans));
        if spans <= COUNTED_SPANS_MAX {
            let counted = matches::count_all(self.frontend, self.tenant);
            if let Ok(Ok(count)) = timeout_at(self.deadline(CHECK_TIME), counted).await {
                return (count, false);
            }
        }
        (traces, true)
    }

    /// Adds findings for the traces that a wider query finds. Cost: up to six searches.
    async fn find_near_misses(
        &self,
        query: &str,
        parsed: &Query,
        window: Option<Window>,
        secrets: &Secrets,
        report: &mut Report,
    ) {
        let severity = if secrets.are_in_query { Severity::Refuses } else { Severity::Leaves };
        let mut searches = Vec::new();
        if window.is_some() {
            searches.push((
                Some(query.to_owned()),
                None,
                Severity::Leaves,
                "outside the time range",
            ));
        }
        for miss in NearMiss::ALL {
            let search = |wider| (Some(wider), window, severity, miss.explanation());
            searches.extend(miss.widened(parsed).map(search));
        }
        if let Some(pattern) = &secrets.pattern {
            let request = TagNamesRequest { window, ..TagNamesRequest::default() };
            let names = self.frontend.queries.tag_names(self.tenant, request, None);
            let names = timeout_at(self.deadline(CHECK_TIME), names).await;
            let wider = names.ok().and_then(|names| anywhere(pattern, &names.ok()?));
            let explanation = "the masked value in some attribute, name or status message. Widen the query, and use a pattern";
            searches.push((wider, window, Severity::Leaves, explanation));
        }
        let mut misses = Vec::new();
        for (wider, window, severity, explanation) in searches {
            let ids = match wider {
                Some(wider) => self.other_ids(&wider, window, &report.found.ids).await,
                None => None,
            };
            match ids {
                Some(ids) if ids.is_empty() => {}
                Some(ids) => misses.push((ids, severity, explanation)),
                None => report.add(
                    Severity::Remark,
                    format!("failed to check whether more traces match {explanation}"),
                ),
            }
        }
        if misses.is_empty() {
            return;
        }
        // Traces that have arrived since the first search match the query itself.
        let mut counted =
            self.other_ids(query, window, &report.found.ids).await.unwrap_or_default();
        for (ids, severity, explanation) in misses {
            let at_least = if ids.len() >= matches::OTHER_IDS_MAX { "at least " } else { "" };
            let traces = match ids.into_iter().filter(|id| counted.insert(*id)).count() as u64 {
                0 => continue,
                1 => "1 trace that is not selected matches".to_owned(),
                count => format!("{} traces that are not selected match", table::grouped(count)),
            };
            report.add(severity, format!("{at_least}{traces} {explanation}"));
        }
    }

    /// Returns None if the search fails or takes too long. Its error could quote the query.
    async fn other_ids(
        &self,
        query: &str,
        window: Option<Window>,
        known: &BTreeSet<u128>,
    ) -> Option<BTreeSet<u128>> {
        let search = matches::other_ids(self.frontend, self.tenant, query, window, known);
        timeout_at(self.deadline(CHECK_TIME), search).await.ok()?.ok()
    }
}
