//! The metrics of the catalog and its polls.

use std::collections::HashMap;

use parking_lot::Mutex;
use prometheus::{Histogram, IntCounterVec, IntGaugeVec, Registry};
use skein_base::{
    error::Result,
    metrics::{Register, TenantLabels},
    tenant::TenantId,
};

use super::{BlockMeta, TenantBlocks, manifest::Totals};

/// The label in the counters of tenants beyond the limit. These tenants have no gauges.
const OTHER_TENANTS: &str = "other-tenants";

/// The most oversized traces of a tenant that have a series.
const OVERSIZED_TRACES_MAX: usize = 10;

/// Counters and gauges of the catalog and its polls.
#[derive(Debug)]
pub struct CatalogMetrics {
    length: IntGaugeVec,
    traces: IntGaugeVec,
    bytes: IntGaugeVec,
    poll_errors: IntCounterVec,
    unreadable: IntGaugeVec,
    oversized: IntGaugeVec,
    /// The trace ids that `oversized` has for each tenant.
    oversized_ids: Mutex<HashMap<TenantId, Vec<String>>>,
    poll_seconds: Histogram,
    tenants: TenantLabels,
}

impl CatalogMetrics {
    /// Registers the metrics. Errors: `Internal` if the registry has them already.
    pub fn new(registry: &Registry) -> Result<Self> {
        Ok(Self {
            length: registry.gauges("tempodb_blocklist_length", "Live blocks", &["tenant"])?,
            traces: registry.gauges(
                "tempodb_backend_objects_total",
                "Traces in blocks",
                &["tenant", "status"],
            )?,
            bytes: registry.gauges(
                "tempodb_backend_bytes_total",
                "Size of block data, in bytes",
                &["tenant", "status"],
            )?,
            poll_errors: registry.counters(
                "tempodb_blocklist_poll_errors_total",
                "Failed listings of a tenant's blocks, and unreadable metas found",
                &["tenant"],
            )?,
            unreadable: registry.gauges(
                "skein_catalog_unreadable_blocks",
                "Blocks that are partly or entirely unreadable",
                &["tenant"],
            )?,
            oversized: registry.gauges(
                "skein_oversized_trace_spans",
                "Indexed spans of the largest traces that are too large to evaluate whole",
                &["tenant", "trace_id"],
            )?,
            oversized_ids: Mutex::default(),
            poll_seconds: registry.histogram(
                "tempodb_blocklist_poll_duration_seconds",
                "Time to poll the blocklist of one tenant, in seconds",
                &[0.1, 0.5, 1., 5., 15., 30., 60., 120., 300.],
            )?,
            tenants: TenantLabels::new(OTHER_TENANTS),
        })
    }

    pub(super) fn set_blocks(&self, tenant: &TenantId, view: &TenantBlocks) {
        let label = tenant.as_str();
        if !self.tenants.admit(label) {
            return;
        }
        self.set_oversized(tenant, view);
        if view.is_empty() {
            // Ignore the error: it only means that the series does not exist.
            let _ = self.length.remove_label_values(&[label]);
            // The list is also empty if the tenant has blocks but none of them can be read. Then
            // keep the gauge that shows how many these are.
            if self.unreadable.with_label_values(&[label]).get() == 0 {
                let _ = self.unreadable.remove_label_values(&[label]);
                self.tenants.remove(label);
            }
            for status in ["live", "compacted"] {
                let _ = self.traces.remove_label_values(&[label, status]);
                let _ = self.bytes.remove_label_values(&[label, status]);
            }
            return;
        }
        let (list, indexed) =
            (&view.blocklist, view.manifest.as_ref().map(|manifest| manifest.totals()));
        let indexed = indexed.unwrap_or_default();
        let length = list.live().len() as u64 + indexed.blocks;
        self.length.with_label_values(&[label]).set(length as i64);
        // This creates the gauge, with the value 0, if the tenant is new.
        self.unreadable.with_label_values(&[label]);
        self.set_sizes(label, "live", indexed, list.live().iter().map(AsRef::as_ref));
        self.set_sizes(
            label,
            "compacted",
            Totals::default(),
            list.superseded()
                .iter()
                .chain(list.compacted().iter().map(|block| &block.meta))
                // A list of parts has no spans itself. Its meta repeats the totals of the parts,
                // which are counted as blocks of their own.
                .filter(|meta| meta.parts.is_empty())
                .map(AsRef::as_ref),
        );
    }

    fn set_oversized(&self, tenant: &TenantId, view: &TenantBlocks) {
        let listed = view.manifest.iter().flat_map(|manifest| &manifest.split);
        let mut largest: Vec<(u64, u128)> =
            listed.filter_map(|it| Some((it.distinct_spans?, it.id))).collect();
        largest.sort_unstable();
        let (mut all, mut shown) = (self.oversized_ids.lock(), Vec::new());
        for (spans, id) in largest.into_iter().rev().take(OVERSIZED_TRACES_MAX) {
            let id = format!("{id:032x}");
            self.oversized.with_label_values(&[tenant.as_str(), &id]).set(spans as i64);
            shown.push(id);
        }
        for id in all.remove(tenant).iter().flatten().filter(|id| !shown.contains(id)) {
            let _ = self.oversized.remove_label_values(&[tenant.as_str(), id]);
        }
        all.extend((!shown.is_empty()).then(|| (tenant.clone(), shown)));
    }

    fn set_sizes<'a>(
        &self,
        tenant: &str,
        status: &str,
        indexed: Totals,
        blocks: impl Iterator<Item = &'a BlockMeta>,
    ) {
        let (traces, bytes) = blocks
            .fold((indexed.traces, indexed.bytes), |(traces, bytes), block| {
                (traces + block.total_traces, bytes + block.data_bytes)
            });
        self.traces.with_label_values(&[tenant, status]).set(traces as i64);
        self.bytes.with_label_values(&[tenant, status]).set(bytes as i64);
    }

    /// Counts a failed listing or a newly found unreadable meta. `tenant` is None if the list of
    /// tenants could not be read.
    pub(super) fn add_poll_error(&self, tenant: Option<&TenantId>) {
        let label = tenant.map_or("", |tenant| self.tenants.label(tenant.as_str()));
        self.poll_errors.with_label_values(&[label]).inc();
    }

    pub(super) fn set_unreadable(&self, tenant: &TenantId, blocks: usize) {
        let label = tenant.as_str();
        // The store may have folders that belong to no tenant, such as `overrides/`. Without this
        // check, each of them would get a label.
        if blocks == 0 && !self.tenants.contains(label) {
            return;
        }
        if self.tenants.admit(label) {
            self.unreadable.with_label_values(&[label]).set(blocks as i64);
        }
    }

    pub(super) fn observe_poll(&self, seconds: f64) {
        self.poll_seconds.observe(seconds);
    }

    /// Returns the number of failed listings of a tenant plus the number of its unreadable metas.
    pub fn poll_errors(&self, tenant: &TenantId) -> u64 {
        self.poll_errors.with_label_values(&[self.tenants.label(tenant.as_str())]).get()
    }
}
