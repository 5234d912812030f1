//! Changes the spans or log records of some traces in a [`Payload`], as OTLP messages.

use prost::Message;
use skein_base::error::{Error, Result};
use skein_proto::otlp::{
    collector::trace::v1::ExportTraceServiceRequest, trace::v1::ResourceSpans,
};

use crate::{
    TraceId,
    builder::SpanBuilder,
    gather::OrderedSpans,
    logs::rewrite_encoded,
    otlp::{assemble::TraceAssembler, decode::without_later_spans},
    payload::{Payload, PayloadPart},
    schema::ColumnPolicy,
};

/// Changes spans, and returns true if it has changed one. Log records are the events of an empty span.
pub type Change<'a> = dyn Fn(&mut [ResourceSpans]) -> bool + 'a;

impl Payload {
    /// Applies `change` to the traces that are `wanted`. Other traces keep their resources and scopes as they
    /// are. Returns None if nothing changes; otherwise a table becomes an OTLP request. The payload must have
    /// passed [`Payload::check`]. Errors: `Internal`.
    pub fn rewritten(
        &self,
        wanted: &dyn Fn(TraceId) -> bool,
        change: &Change<'_>,
    ) -> Result<Option<Self>> {
        if let Self::Logs { encoded, .. } = self {
            let records = rewrite_encoded(encoded, wanted, change)
                .map_err(|error| Error::internal("rewriting log records").with_source(error))?;
            return Ok(records.map(|encoded| Self::of_logs(&encoded)));
        }
        let mut parts = self.clone().divide(2, &mut |trace| usize::from(wanted(trace)))?;
        let Some(chosen) = parts.pop().flatten() else { return Ok(None) };
        let mut resource_spans = chosen.payload.messages()?;
        if !change(&mut resource_spans) {
            return Ok(None);
        }
        // Concatenated protobuf messages are one message.
        let mut request = ExportTraceServiceRequest { resource_spans }.encode_to_vec();
        match parts.pop().flatten() {
            Some(PayloadPart { payload: table @ Self::Table { .. }, .. }) => {
                let resource_spans = table.messages()?;
                request.extend(ExportTraceServiceRequest { resource_spans }.encode_to_vec());
            }
            Some(others) => request.extend_from_slice(others.payload.record()),
            None => {}
        }
        Ok(Some(Self::Otlp(request.into())))
    }

    /// Removes the spans that start or end after `latest_unix_nano`, and returns their number. If there are
    /// any, a table becomes an OTLP request. Errors: `Internal`.
    pub fn remove_later_spans(&mut self, latest_unix_nano: u64) -> Result<u64> {
        let divided = match &*self {
            Self::Otlp(request) | Self::Checked { request, .. } => {
                without_later_spans(request, latest_unix_nano)
            }
            Self::Table { .. } => without_later_spans(&self.encoded()?, latest_unix_nano),
            Self::Logs { .. } => return Ok(0),
        };
        // A malformed request stays as it is, and the check reports its fault.
        let Ok((kept, later @ 1..)) = divided else { return Ok(0) };
        *self = Self::Otlp(kept.into());
        Ok(later)
    }

    /// Converts a table to an OTLP request, and returns other payloads as they are. Errors: `Internal`.
    pub fn into_request(self) -> Result<Self> {
        if !matches!(self, Self::Table { .. }) {
            return Ok(self);
        }
        Ok(Self::Otlp(self.encoded()?.into()))
    }

    fn encoded(&self) -> Result<Vec<u8>> {
        Ok(ExportTraceServiceRequest { resource_spans: self.messages()? }.encode_to_vec())
    }

    /// Returns the spans as a query would. Unlike `prost`, this accepts all that the check does, such as
    /// invalid UTF-8.
    fn messages(&self) -> Result<Vec<ResourceSpans>> {
        let mut builder = SpanBuilder::default();
        self.append_to(&mut builder)?;
        let spans = OrderedSpans::of(builder.snapshot(), ColumnPolicy::BLOCK);
        let OrderedSpans { schema, set, .. } = &spans;
        let batch = spans.batch(0..spans.len(), &schema.columns(), &schema.event_columns())?;
        let mut assembler = TraceAssembler::default();
        assembler.add(&batch, 0..batch.num_rows(), schema, &set.resources, &set.scopes)?;
        Ok(assembler.finish())
    }
}
