//! Makes and registers the metrics of the process, and limits how many tenants they name.

use std::{
    collections::{HashMap, HashSet},
    iter::successors,
    sync::Arc,
};

use parking_lot::RwLock;
use prometheus::{
    Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts,
    Registry,
    core::{Collector, Desc},
    proto::MetricFamily,
};

use crate::error::{Error, Result};

/// The most tenants that have series of their own. Without a limit, clients could create any number
/// of series and overload Prometheus.
pub const TENANT_LABELS_MAX: usize = 1_000;

/// Makes a metric and adds it to a [`Registry`]. Errors of all methods: `Internal` if the registry
/// has the metric already, or if its name is not valid.
pub trait Register {
    /// Registers a metric that was made elsewhere, and returns it.
    fn add<C: Collector + Clone + 'static>(&self, metric: C) -> Result<C>;

    /// Registers a counter without labels.
    fn counter(&self, name: &str, help: &str) -> Result<IntCounter> {
        self.add(IntCounter::new(name, help).map_err(failed(name))?)
    }

    /// Registers a counter with labels.
    fn counters(&self, name: &str, help: &str, labels: &[&str]) -> Result<IntCounterVec> {
        self.add(IntCounterVec::new(Opts::new(name, help), labels).map_err(failed(name))?)
    }

    /// Registers a gauge without labels.
    fn gauge(&self, name: &str, help: &str) -> Result<IntGauge> {
        self.add(IntGauge::new(name, help).map_err(failed(name))?)
    }

    /// Registers a gauge with labels.
    fn gauges(&self, name: &str, help: &str, labels: &[&str]) -> Result<IntGaugeVec> {
        self.add(IntGaugeVec::new(Opts::new(name, help), labels).map_err(failed(name))?)
    }

    /// Registers a histogram without labels.
    fn histogram(&self, name: &str, help: &str, buckets: &[f64]) -> Result<Histogram> {
        let options = HistogramOpts::new(name, help).buckets(buckets.to_vec());
        self.add(Histogram::with_opts(options).map_err(failed(name))?)
    }

    /// Registers a histogram with labels.
    fn histograms(
        &self,
        name: &str,
        help: &str,
        buckets: &[f64],
        labels: &[&str],
    ) -> Result<HistogramVec> {
        let options = HistogramOpts::new(name, help).buckets(buckets.to_vec());
        self.add(HistogramVec::new(options, labels).map_err(failed(name))?)
    }

    /// Registers metrics that are computed when Prometheus asks. At each scrape, and once now,
    /// `compute` receives an empty registry, makes the metrics in it and sets their values.
    fn computed(
        &self,
        compute: impl Fn(&Registry) -> Result<()> + Send + Sync + 'static,
    ) -> Result<()> {
        self.add(Computed::new(Arc::new(compute))?).map(drop)
    }
}

impl Register for Registry {
    fn add<C: Collector + Clone + 'static>(&self, metric: C) -> Result<C> {
        let descriptions = metric.desc();
        let name = descriptions.first().map_or("", |first| first.fq_name.as_str());
        self.register(Box::new(metric.clone())).map_err(failed(name))?;
        Ok(metric)
    }
}

fn failed(name: &str) -> impl FnOnce(prometheus::Error) -> Error {
    move |error| Error::internal(format!("registering the metric {name}")).with_source(error)
}

/// Returns `count` bounds of buckets. Each is `factor` times the one before.
pub fn exponential_buckets(first: f64, factor: f64, count: usize) -> Vec<f64> {
    successors(Some(first), |bound| Some(bound * factor)).take(count).collect()
}

type Compute = dyn Fn(&Registry) -> Result<()> + Send + Sync;

/// See [`Register::computed`].
#[derive(Clone)]
struct Computed {
    compute: Arc<Compute>,
    descriptions: Vec<Desc>,
}

impl Computed {
    fn new(compute: Arc<Compute>) -> Result<Self> {
        // A registry uses the descriptions only to refuse a name that it has. So they need no labels.
        let describe = |family: &MetricFamily| {
            let (name, help) = (family.name(), family.help());
            Desc::new(name.into(), help.into(), Vec::new(), HashMap::new()).map_err(failed(name))
        };
        let descriptions = gather(&*compute)?.iter().map(describe).collect::<Result<_>>()?;
        Ok(Self { compute, descriptions })
    }
}

fn gather(compute: &Compute) -> Result<Vec<MetricFamily>> {
    let registry = Registry::new();
    compute(&registry)?;
    Ok(registry.gather())
}

impl Collector for Computed {
    fn desc(&self) -> Vec<&Desc> {
        self.descriptions.iter().collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        // Only a wrong name fails, and `new` has reported that.
        gather(&*self.compute).unwrap_or_default()
    }
}

/// Gives the first [`TENANT_LABELS_MAX`] tenants a label value of their own. Clones share the
/// tenants. The default is for metrics that leave further tenants out, see [`admit`](Self::admit).
#[derive(Debug, Clone, Default)]
pub struct TenantLabels {
    admitted: Arc<RwLock<HashSet<Box<str>>>>,
    others: &'static str,
    namesake: &'static str,
}

impl TenantLabels {
    /// All further tenants share the value `others`. It differs between families of metrics, and
    /// dashboards rely on each.
    pub fn new(others: &'static str) -> Self {
        Self { admitted: Arc::default(), others, namesake: others }
    }

    /// Sets the value of a tenant whose id is the value that further tenants share.
    pub fn with_namesake(self, namesake: &'static str) -> Self {
        Self { namesake, ..self }
    }

    /// Returns the label value of a tenant: its id, or the shared value if the limit is reached.
    pub fn label<'a>(&self, tenant: &'a str) -> &'a str {
        if !self.admit(tenant) {
            self.others
        } else if tenant == self.others {
            self.namesake
        } else {
            tenant
        }
    }

    /// Gives a tenant a value of its own if there is room. Returns true if the tenant has one now.
    pub fn admit(&self, tenant: &str) -> bool {
        // Each push comes here, so known tenants must not wait for each other.
        if self.contains(tenant) {
            return true;
        }
        let mut admitted = self.admitted.write();
        if admitted.len() >= TENANT_LABELS_MAX {
            return admitted.contains(tenant);
        }
        admitted.insert(tenant.into());
        true
    }

    /// Returns true if a tenant has a value of its own.
    pub fn contains(&self, tenant: &str) -> bool {
        self.admitted.read().contains(tenant)
    }

    /// Frees the place of a tenant.
    pub fn remove(&self, tenant: &str) {
        self.admitted.write().remove(tenant);
    }

    /// Frees the places of the tenants for which `keep` returns false.
    pub fn retain(&self, mut keep: impl FnMut(&str) -> bool) {
        self.admitted.write().retain(|tenant| keep(tenant));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

    use prometheus::TextEncoder;

    use super::*;

    #[test]
    fn the_error_of_a_second_registration_names_the_metric() {
        let registry = Registry::new();
        registry.counter("spans_total", "Spans").unwrap();
        let error = registry.counter("spans_total", "Spans").unwrap_err();
        assert!(error.message().contains("spans_total"), "{error}");
    }

    #[test]
    fn buckets_are_those_of_the_library() {
        let expected = prometheus::exponential_buckets(0.005, 4.0, 6).unwrap();
        assert_eq!(exponential_buckets(0.005, 4.0, 6), expected);
    }

    #[test]
    fn computed_metrics_have_the_value_at_the_scrape() {
        static VALUE: AtomicI64 = AtomicI64::new(1);
        let compute = |scrape: &Registry| {
            scrape.gauge("value", "A value").map(|gauge| gauge.set(VALUE.load(Relaxed)))
        };
        let registry = Registry::new();
        registry.computed(compute).unwrap();
        VALUE.store(2, Relaxed);
        let text = TextEncoder::new().encode_to_string(&registry.gather()).unwrap();
        assert_eq!(text, "# HELP value A value\n# TYPE value gauge\nvalue 2\n");
        assert!(registry.computed(compute).is_err());
    }

    #[test]
    fn further_tenants_share_a_value_until_a_place_is_free() {
        let labels = TenantLabels::new("others");
        assert!((0..TENANT_LABELS_MAX).all(|number| labels.admit(&number.to_string())));
        assert_eq!(["0", "late"].map(|tenant| labels.label(tenant)), ["0", "others"]);
        labels.remove("0");
        assert_eq!(["late", "0"].map(|tenant| labels.label(tenant)), ["late", "others"]);
        labels.retain(|tenant| tenant != "1");
        assert_eq!(["0", "1", "2"].map(|tenant| labels.label(tenant)), ["0", "others", "2"]);
    }
}
