//! The metrics of coordinators, workers and tails.

use prometheus::{IntCounter, IntCounterVec, IntGauge, Opts, Registry, core::Collector};
use skein_base::error::{Error, Result};

/// Counts the answers of a worker to questions about its live spans.
#[derive(Debug, Clone)]
pub struct WorkerMetrics {
    answers: IntCounterVec,
    errors: IntCounterVec,
    bytes: IntCounter,
}

impl WorkerMetrics {
    /// Registers the metrics. Errors: `Internal` if the registry has them already.
    pub fn new(registry: &Registry) -> Result<Self> {
        Self::register(registry)
            .map_err(|e| Error::internal("registering the worker's metrics").with_source(e))
    }

    fn register(registry: &Registry) -> prometheus::Result<Self> {
        let by_action = |name: &str, help: &str| {
            let counter = IntCounterVec::new(Opts::new(name, help), &["action"])?;
            registry.register(Box::new(counter.clone()))?;
            prometheus::Result::Ok(counter)
        };
        let answers = by_action(
            "skein_worker_live_answers_total",
            "Questions about live spans answered, errors included",
        )?;
        let errors = by_action(
            "skein_worker_live_errors_total",
            "Questions about live spans answered by an error",
        )?;
        let bytes =
            IntCounter::new("skein_worker_live_bytes_total", "Bytes of answers about live spans")?;
        registry.register(Box::new(bytes.clone()))?;
        Ok(Self { answers, errors, bytes })
    }

    /// Counts an answer. `action` must come from a fixed list, since it becomes a label.
    pub(crate) fn answered(&self, action: &'static str, is_error: bool) {
        self.answers.with_label_values(&[action]).inc();
        if is_error {
            self.errors.with_label_values(&[action]).inc();
        }
    }

    /// Counts the bytes of a message that was sent.
    pub(crate) fn sent(&self, bytes: usize) {
        self.bytes.inc_by(bytes as u64);
    }
}

/// The metrics of a coordinator.
#[derive(Debug, Clone)]
pub struct CoordinatorMetrics {
    planned_again: IntCounter,
}

impl CoordinatorMetrics {
    /// Registers the metrics. Errors: `Internal` if the registry has them already.
    pub fn new(registry: &Registry) -> Result<Self> {
        Self::register(registry)
            .map_err(|e| Error::internal("registering the coordinator's metrics").with_source(e))
    }

    fn register(registry: &Registry) -> prometheus::Result<Self> {
        let planned_again = IntCounter::new(
            "skein_coordinator_replans_total",
            "Queries planned again because something listed was gone or away when it was read",
        )?;
        registry.register(Box::new(planned_again.clone()))?;
        Ok(Self { planned_again })
    }

    pub(crate) fn planned_again(&self) {
        self.planned_again.inc();
    }
}

/// The metrics of tails. A tail is a search that stays open and sends new matches as they arrive.
/// It examines the new spans in passes.
#[derive(Debug, Clone)]
pub struct TailMetrics {
    /// The number of open tails.
    pub(crate) open: IntGauge,
    /// The number of passes that examined spans.
    pub(crate) passes: IntCounter,
    /// The number of spans that were examined.
    pub(crate) spans: IntCounter,
    /// The number of rows that were passed on to clients.
    pub(crate) rows: IntCounter,
}

impl TailMetrics {
    /// Registers the metrics. Errors: `Internal` if the registry has them already.
    pub fn new(registry: &Registry) -> Result<Self> {
        Self::register(registry)
            .map_err(|e| Error::internal("registering the metrics of tails").with_source(e))
    }

    fn register(registry: &Registry) -> prometheus::Result<Self> {
        fn add<C: Collector + Clone + 'static>(
            registry: &Registry,
            made: prometheus::Result<C>,
        ) -> prometheus::Result<C> {
            let collector = made?;
            registry.register(Box::new(collector.clone()))?;
            Ok(collector)
        }
        Ok(Self {
            open: add(
                registry,
                IntGauge::new("skein_frontend_tails_open", "Tails of Arrow Flight that are open"),
            )?,
            passes: add(
                registry,
                IntCounter::new(
                    "skein_frontend_tail_passes_total",
                    "Passes of tails over traces that got spans",
                ),
            )?,
            spans: add(
                registry,
                IntCounter::new("skein_frontend_tail_spans_total", "Spans that tails looked at"),
            )?,
            rows: add(
                registry,
                IntCounter::new(
                    "skein_frontend_tail_rows_total",
                    "Rows of tails that clients took",
                ),
            )?,
        })
    }
}
