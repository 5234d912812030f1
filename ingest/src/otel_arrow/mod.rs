//! OTel-Arrow: spans that come as several Arrow tables, joined into one table of spans.
//!
//! ```text
//! BatchArrowRecords ──streams──▶ tables ──join──▶ ArrowSpans ──▶ log, live spans
//!                   (Arrow IPC)           (ids)
//! ```
//!
//! A batch has a table of spans, and tables of attributes, events and links. Each row of these has
//! the id of the span, or of the resource, scope, event or link, to which it belongs. Values go
//! from column to column. There is no object per span.
//!
//! The protocol is described in
//! <https://github.com/open-telemetry/otel-arrow/blob/main/docs/otap-spec.md>.
//!
//! | module | job |
//! |---|---|
//! | [`table_kind`] | the kinds of tables; the messages that carry them are in `proto/proto/otel_arrow.proto` |
//! | [`hpack`] | decodes the headers of a batch |
//! | [`streams`] | decodes tables; their schemas and dictionaries last as long as the gRPC stream |
//! | [`join`] | joins the tables of a batch |
//! | `columns` | reads columns in any of the types that the protocol allows |
//! | `ids` | decodes ids, and finds rows by them |
//! | `attributes` | turns rows of keys and values into one column per key |
//! | `cbor` | converts lists and maps to OTLP |

mod attributes;
mod cbor;
mod columns;
pub mod hpack;
mod ids;
pub mod join;
pub mod streams;
pub mod table_kind;
#[cfg(test)]
pub(crate) mod tests;
