//! Receives tables of spans: checks a record batch and passes it to [`Distributor::push`]. Clients
//! send the tables over Arrow Flight. The Flight service knows this receiver only as a
//! [`SpanWriter`].

use std::sync::Arc;

use async_trait::async_trait;
use skein_base::{error::Error, memory::buffers::Buffers, tenant::TenantId};
use skein_query::writer::{SpanWriter, WriteRefusal};
use skein_spans::{
    arrow::{ArrowSpans, RecordBatch},
    payload::Payload,
    sink::SpanMetrics,
};

use super::{Refusal, refusals::Protocol, reporter::Reporter, whole_spans};
use crate::distributor::{Distributor, Source};

const SOURCE: Source = Source { receiver: "arrow/flight", transport: "grpc" };

/// Receives tables of spans for a distributor.
pub struct TableReceiver {
    distributor: Arc<Distributor>,
    /// Buffers for the log records of tables.
    records: Buffers,
}

impl TableReceiver {
    /// Makes a receiver that passes tables to `distributor`.
    pub fn new(distributor: Arc<Distributor>) -> Self {
        Self { distributor, records: Buffers::default() }
    }

    async fn store(&self, tenant: &TenantId, batch: RecordBatch) -> Result<u64, Refusal> {
        let spans = batch.num_rows() as u64;
        let payload = if whole_spans::describes(&batch) {
            whole_spans::to_payload(&batch)
        } else {
            ArrowSpans::try_new(&batch).and_then(|table| Payload::of_table(table, &self.records))
        };
        let payload = payload.inspect_err(|_| {
            self.distributor.count_refused(SOURCE, tenant, "invalid_table", spans)
        })?;
        // Free the client's batch now. It may be larger than the payload.
        drop(batch);
        let pushed =
            self.distributor.push(SOURCE, tenant, payload, spans, SpanMetrics::Generate).await;
        match pushed {
            Ok(summary) if summary.rejected.is_empty() => Ok(spans),
            // An upload has no partial success, and must not lose spans in silence.
            Ok(summary) => Err(Error::invalid(summary.rejected.to_string()).into()),
            Err(error) => {
                Err(Refusal { retry_after: self.distributor.retry_after(tenant, &error), error })
            }
        }
    }
}

#[async_trait]
impl SpanWriter for TableReceiver {
    async fn write(&self, tenant: &TenantId, batch: RecordBatch) -> Result<u64, WriteRefusal> {
        let refused = self.distributor.refused_requests().clone();
        let limits = Some(self.distributor.limits());
        let reporter =
            Reporter { refused, tenant: Some(tenant.clone()), protocol: Protocol::Grpc, limits };
        let stored = reporter.watch(self.store(tenant, batch)).await;
        stored.map_err(|Refusal { error, retry_after }| WriteRefusal { error, retry_after })
    }
}
