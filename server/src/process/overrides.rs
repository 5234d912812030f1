//! The limits in force: those of the configuration, and those per tenant from a file that is read
//! again regularly. Limits are looked up at the time of use.
//!
//! If the file cannot be read, is empty or has a wrong key, the earlier limits stay in force. The
//! failure is counted, and the same failure is logged only once.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::{Mutex, RwLock};
use prometheus::{IntCounter, IntGauge, IntGaugeVec, Registry};
use skein_base::{
    error::{Error, Result},
    metrics::{Register, TENANT_LABELS_MAX},
    tenant::TenantId,
};
use skein_compact::{TenantCompaction, TenantCompactions};
use skein_config::{
    LimitsSection, RateStrategy,
    tenants::{TenantFile, TenantLimits, TenantOverrides},
    walk::Warning,
};
use skein_generator::{
    generator::OverridesSource, settings::GeneratorOverrides, usage::CostAttribution,
};
use skein_ingest::limits::{IngestionLimits, LimitsSource};
use skein_intake::rules::Rules;
use tokio::sync::watch;

use super::{ProcessContext, Task, user_overrides::UserOverrides};

/// New limits apply when the file has had them for this long, or for one period if that is shorter.
const SETTLING: Duration = Duration::from_secs(1);

/// Starts to read the file regularly.
pub fn spawn(shared: &ProcessContext) -> Task {
    let (overrides, period) =
        (shared.overrides.clone(), shared.settings.overrides.per_tenant_override_period);
    Task::spawn_watching("limits", &tokio::runtime::Handle::current(), |stop| async move {
        overrides.run(period, stop).await;
        Ok(())
    })
}

/// The limits of all tenants.
pub struct Overrides {
    defaults: LimitsSection,
    file: Option<TenantFile>,
    tenants: RwLock<Arc<TenantLimits>>,
    /// False while the file has been empty since the start.
    knows_tenants: AtomicBool,
    /// The last error of reading the file, so that it is logged only once.
    complaint: Mutex<Option<String>>,
    metrics: Metrics,
    /// The limits that tenants have set themselves.
    users: UserOverrides,
    /// Counts the distributors of the cluster, which share the rate of each tenant. Not set if each
    /// distributor accepts the whole rate, and in a single process.
    distributors: OnceLock<Box<dyn Fn() -> usize + Send + Sync>>,
}

impl Overrides {
    /// Reads the file, if there is one. This blocks. Errors: `Invalid`, with the file and every
    /// wrong key, and `Internal` if `registry` has the metrics already.
    pub fn open(
        defaults: LimitsSection,
        file: Option<TenantFile>,
        registry: &Registry,
    ) -> Result<Self> {
        let metrics = Metrics::new(registry)?;
        metrics.show_defaults(&defaults);
        let overrides = Self {
            defaults,
            knows_tenants: AtomicBool::new(file.is_none()),
            file,
            tenants: RwLock::default(),
            complaint: Mutex::default(),
            metrics,
            users: UserOverrides::default(),
            distributors: OnceLock::new(),
        };
        if let Some(file) = &overrides.file {
            overrides.take(Ok(file.read()?));
        }
        Ok(overrides)
    }

    /// Returns the current limits of `tenant`.
    pub fn limits(&self, tenant: &TenantId) -> LimitsSection {
        let mut limits = self.tenants.read().of(tenant).unwrap_or(&self.defaults).clone();
        limits.metrics_generator = self.users.over(tenant, limits.metrics_generator);
        limits.cost_attribution = self.cost_attribution(tenant);
        limits.ingestion.rules = self.rules(tenant);
        limits
    }

    /// Returns the cost attribution of `tenant`. Each push asks, so the other limits are not copied.
    pub fn cost_attribution(&self, tenant: &TenantId) -> Arc<CostAttribution> {
        let tenants = self.tenants.read().clone();
        let configured = &tenants.of(tenant).unwrap_or(&self.defaults).cost_attribution;
        self.users.cost_attribution(tenant, configured.clone())
    }

    /// From now on, divides the ingestion rate of each tenant by the number of distributors, if
    /// `rate_strategy` is `global`.
    pub fn share_rates(&self, distributors: impl Fn() -> usize + Send + Sync + 'static) {
        if self.defaults.ingestion.rate_strategy == RateStrategy::Global {
            // An error means that this was called before, with the same cluster.
            let _ = self.distributors.set(Box::new(distributors));
        }
    }

    /// Returns the limits that tenants have set themselves.
    pub fn of_users(&self) -> &UserOverrides {
        &self.users
    }

    /// Returns the limits of tenants without an entry.
    pub fn defaults(&self) -> &LimitsSection {
        &self.defaults
    }

    pub(super) fn has_file(&self) -> bool {
        self.file.is_some()
    }

    /// Returns false while the file has been empty since the start.
    pub(super) fn knows_tenants(&self) -> bool {
        self.knows_tenants.load(Ordering::Acquire)
    }

    /// Returns the entries of the file.
    pub fn tenants(&self) -> Arc<TenantLimits> {
        self.tenants.read().clone()
    }

    /// Reads the file every `period` until `stop` is true or its sender is dropped. Without a file
    /// it only waits.
    pub async fn run(self: Arc<Self>, period: Duration, mut stop: watch::Receiver<bool>) {
        let (mut pause, mut last) = (period, None);
        while tokio::time::timeout(pause, stop.wait_for(|stop| *stop)).await.is_err() {
            let Some(file) = self.file.clone() else { continue };
            let read =
                tokio::task::spawn_blocking(move || file.read()).await.unwrap_or_else(|error| {
                    Err(Error::internal("reading the overrides file").with_source(error))
                });
            last = self.take_if_settled(read, last);
            pause = if last.is_some() { period.min(SETTLING) } else { period };
        }
    }

    /// Applies changed limits only if the `last` reading had them too, and returns them otherwise.
    /// The first half of a file that is being written is often valid, and lacks tenants.
    fn take_if_settled(
        &self,
        read: Result<TenantOverrides>,
        last: Option<TenantLimits>,
    ) -> Option<TenantLimits> {
        match read {
            Ok(new)
                if !new.is_blank
                    && new.limits != *self.tenants()
                    && last.as_ref() != Some(&new.limits) =>
            {
                Some(new.limits)
            }
            read => {
                self.take(read);
                None
            }
        }
    }

    /// Warns about the limits that the new and the changed entries lose: the defaults, and those of
    /// the entry for all other tenants.
    fn warn_of_lost_defaults(&self, overrides: &TenantOverrides) {
        let before = self.tenants();
        let of_others = overrides.limits.iter().find(|(tenant, _)| tenant.as_str() == "*");
        let entries = overrides.limits.iter();
        for (tenant, _) in entries.filter(|(tenant, limits)| before.of(tenant) != Some(*limits)) {
            let lost = overrides.lost_defaults(tenant, &self.defaults).join(", ");
            if !lost.is_empty() {
                tracing::warn!(%tenant, lost, "an entry in the overrides file replaces all of overrides.defaults; repeat these keys in the entry to keep them");
            }
            let Some((_, of_others)) = of_others else { continue };
            let lost = overrides.lost_defaults(tenant, of_others).join(", ");
            if !lost.is_empty() {
                tracing::warn!(%tenant, lost, "an entry in the overrides file does not inherit from the entry `*`; repeat these keys in the entry to keep them");
            }
        }
    }

    fn warn_of_removed_rules(&self, new: &TenantLimits) {
        for (tenant, before) in self.tenants().iter() {
            let rules = new.rules(tenant, &self.defaults);
            for rule in before.ingestion.rules.iter().map(|rule| rule.name()) {
                if rules.iter().all(|other| other.name() != rule) {
                    tracing::warn!(%tenant, rule, "an ingestion rule was removed from the overrides file");
                }
            }
        }
    }

    /// Applies new limits. If reading failed, keeps the old ones.
    fn take(&self, read: Result<TenantOverrides>) {
        match read {
            Ok(overrides) if overrides.is_blank => {
                let effect = if self.knows_tenants() { "" } else { ", so no block expires" };
                self.take(Err(Error::invalid(format!(
                    "the overrides file (per_tenant_override_config) is empty{effect}; write \
                     `overrides: {{}}` if no tenant has overrides"
                ))));
            }
            Ok(overrides) => {
                self.adopt(overrides);
                self.knows_tenants.store(true, Ordering::Release);
            }
            Err(error) => {
                self.metrics.last_successful.set(0);
                self.metrics.failures.inc();
                let text = error.to_string();
                let mut complaint = self.complaint.lock();
                if complaint.as_ref() != Some(&text) {
                    if self.knows_tenants() {
                        tracing::error!(%error, "failed to reload the overrides file; the previous overrides remain in effect");
                    } else {
                        tracing::error!(%error, "failed to load the overrides file");
                    }
                    *complaint = Some(text);
                }
            }
        }
    }

    fn adopt(&self, overrides: TenantOverrides) {
        self.metrics.last_successful.set(1);
        *self.complaint.lock() = None;
        if *self.tenants.read().as_ref() == overrides.limits {
            return;
        }
        overrides.warnings.iter().for_each(Warning::log);
        self.warn_of_lost_defaults(&overrides);
        self.warn_of_removed_rules(&overrides.limits);
        tracing::info!(tenants = overrides.limits.len(), "loaded the overrides file");
        self.metrics.show_tenants(&overrides.limits);
        *self.tenants.write() = Arc::new(overrides.limits);
    }
}

impl LimitsSource for Overrides {
    fn ingestion(&self, tenant: &TenantId) -> IngestionLimits {
        // Each push comes here, so the other limits of the tenant are not copied.
        let limits = self.tenants.read().of(tenant).unwrap_or(&self.defaults).ingestion_limits();
        match self.distributors.get() {
            Some(distributors) => limits.shared_by(distributors()),
            None => limits,
        }
    }

    fn rules(&self, tenant: &TenantId) -> Rules {
        self.tenants.read().rules(tenant, &self.defaults)
    }
}

impl OverridesSource for Overrides {
    fn generator(&self, tenant: &TenantId) -> Arc<GeneratorOverrides> {
        let tenants = self.tenants.read().clone();
        let configured = &tenants.of(tenant).unwrap_or(&self.defaults).metrics_generator;
        self.users.over(tenant, configured.clone())
    }
}

impl TenantCompactions for Overrides {
    fn compaction(&self, tenant: &TenantId) -> TenantCompaction {
        if !self.knows_tenants() {
            return TenantCompaction {
                block_retention: TenantCompaction::ENDLESS_RETENTION,
                keep: Vec::new(),
                max_bytes: 0,
                ..self.defaults.compaction()
            };
        }
        self.limits(tenant).compaction()
    }
}

/// The metrics about limits. They have Tempo's names if Tempo has them.
struct Metrics {
    last_successful: IntGauge,
    failures: IntCounter,
    defaults: IntGaugeVec,
    tenants: IntGaugeVec,
}

impl Metrics {
    fn new(registry: &Registry) -> Result<Self> {
        let reloads = registry.gauges(
            "tempo_runtime_config_last_reload_successful",
            "1 if the last reload of the overrides file succeeded",
            &["config"],
        )?;
        let last_successful = reloads.with_label_values(&["overrides"]);
        last_successful.set(1);
        Ok(Self {
            last_successful,
            failures: registry.counter(
                "skein_overrides_reload_failures_total",
                "Failed reloads of the overrides file",
            )?,
            defaults: registry.gauges(
                "tempo_limits_defaults",
                "Default limits for tenants without overrides",
                &["limit_name"],
            )?,
            tenants: registry.gauges(
                "tempo_limits_overrides",
                "Per-tenant limit overrides",
                &["limit_name", "user"],
            )?,
        })
    }

    fn show_defaults(&self, limits: &LimitsSection) {
        for (name, value) in shown(limits) {
            self.defaults.with_label_values(&[name]).set(value);
        }
    }

    fn show_tenants(&self, tenants: &TenantLimits) {
        self.tenants.reset();
        for (tenant, limits) in tenants.iter().take(TENANT_LABELS_MAX) {
            for (name, value) in shown(limits) {
                self.tenants.with_label_values(&[name, tenant.as_str()]).set(value);
            }
        }
    }
}

/// Returns the limits that are shown as metrics, with Tempo's names.
fn shown(limits: &LimitsSection) -> [(&'static str, i64); 6] {
    let gauge = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
    [
        ("ingestion_rate_limit_bytes", gauge(limits.ingestion.rate_limit_bytes)),
        ("ingestion_burst_size_bytes", gauge(limits.ingestion.burst_size_bytes)),
        ("max_bytes_per_trace", gauge(limits.global.max_bytes_per_trace as u64)),
        ("block_retention", gauge(limits.compaction.block_retention.as_secs())),
        ("max_bytes", gauge(limits.compaction.max_bytes)),
        (
            "max_bytes_per_tag_values_query",
            gauge(limits.read.max_bytes_per_tag_values_query as u64),
        ),
    ]
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]
    use std::path::Path;

    use super::*;

    fn tenant(id: &str) -> TenantId {
        TenantId::parse(id).unwrap()
    }

    fn write(path: &Path, trace_bytes: &str) {
        std::fs::write(
            path,
            format!("overrides: {{a: {{global: {{max_bytes_per_trace: {trace_bytes}}}}}}}"),
        )
        .unwrap();
    }

    fn opened(path: &Path) -> Result<(Arc<Overrides>, Registry)> {
        let registry = Registry::new();
        let file = TenantFile { path: path.to_owned(), ..Default::default() };
        Ok((Arc::new(Overrides::open(LimitsSection::default(), Some(file), &registry)?), registry))
    }

    fn metrics(registry: &Registry) -> String {
        prometheus::TextEncoder::new().encode_to_string(&registry.gather()).unwrap()
    }

    #[test]
    fn a_broken_file_fails_the_start_and_later_changes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("overrides.yaml");
        write(&path, "many");
        assert!(opened(&path).is_err());
        write(&path, "1");
        let (overrides, registry) = opened(&path).unwrap();
        let reload = || overrides.take(overrides.file.as_ref().unwrap().read());
        let trace_bytes = |id| overrides.limits(&tenant(id)).global.max_bytes_per_trace;
        assert_eq!((trace_bytes("a"), trace_bytes("b")), (1, 0));
        write(&path, "2");
        reload();
        assert_eq!(trace_bytes("a"), 2);
        assert!(
            metrics(&registry)
                .contains(r#"tempo_limits_overrides{limit_name="max_bytes_per_trace",user="a"} 2"#)
        );

        write(&path, "many");
        reload();
        std::fs::remove_file(&path).unwrap();
        reload();
        assert_eq!(trace_bytes("a"), 2);
        let text = metrics(&registry);
        assert!(
            text.contains(r#"tempo_runtime_config_last_reload_successful{config="overrides"} 0"#),
            "{text}"
        );
        assert!(text.contains("skein_overrides_reload_failures_total 2"), "{text}");

        std::fs::write(&path, "overrides: {}").unwrap();
        reload();
        assert_eq!(trace_bytes("a"), 0);
        let text = metrics(&registry);
        assert!(
            text.contains(r#"tempo_runtime_config_last_reload_successful{config="overrides"} 1"#)
                && !text.contains(r#"user="a""#),
            "{text}"
        );
    }

    #[test]
    fn distributors_share_a_rate_only_with_the_global_strategy() {
        for (rate_strategy, expected) in [(RateStrategy::Local, 30), (RateStrategy::Global, 10)] {
            let mut defaults = LimitsSection::default();
            defaults.ingestion.rate_limit_bytes = 30;
            defaults.ingestion.rate_strategy = rate_strategy;
            let overrides = Overrides::open(defaults, None, &Registry::new()).unwrap();
            overrides.share_rates(|| 3);
            assert_eq!(overrides.ingestion(&tenant("a")).rate_limit_bytes, expected);
        }
    }

    #[test]
    fn ingestion_takes_the_limits_of_the_tenant() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("overrides.yaml");
        std::fs::write(
            &path,
            "overrides: {a: {ingestion_rate_limit_bytes: 5, ingestion_burst_size_bytes: 6}, c: {ingestion_rate_limit_bytes: 7}}",
        )
        .unwrap();
        let (overrides, _) = opened(&path).unwrap();
        let of = |id| overrides.ingestion(&tenant(id));
        assert_eq!((of("a").rate_limit_bytes, of("a").burst_size_bytes), (5, 6));
        assert_eq!(of("b").rate_limit_bytes, u64::MAX);
        assert_eq!((of("c").rate_limit_bytes, of("c").burst_size_bytes), (7, 64 << 20));
    }

    #[tokio::test]
    async fn the_file_is_read_every_period_until_the_stop() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("overrides.yaml");
        write(&path, "1");
        let (overrides, _) = opened(&path).unwrap();
        let (stop, stopped) = watch::channel(false);
        let running = tokio::spawn(overrides.clone().run(Duration::from_millis(1), stopped));
        write(&path, "2");
        let read = async {
            while overrides.limits(&tenant("a")).global.max_bytes_per_trace != 2 {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), read).await.unwrap();
        stop.send_replace(true);
        running.await.unwrap();
    }

    #[test]
    fn a_half_written_file_changes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("overrides.yaml");
        write(&path, "100");
        let (overrides, _) = opened(&path).unwrap();
        let mut last = None;
        for (written, in_force) in [("2", 100), ("200", 100), ("200", 200)] {
            write(&path, written);
            last = overrides.take_if_settled(overrides.file.as_ref().unwrap().read(), last);
            assert_eq!(overrides.limits(&tenant("a")).global.max_bytes_per_trace, in_force);
        }
    }
}
