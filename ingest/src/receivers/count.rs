//! Counts the spans of a request. It reads only the lengths of the protobuf messages: a few bytes
//! per span, and no allocation.

use skein_base::error::{Error, Result};
use skein_spans::otlp::wire::{Field, Fields, WireError};

/// Field numbers on the way from a request to a span: `ExportTraceServiceRequest.resource_spans`,
/// `ResourceSpans.scope_spans`, `ScopeSpans.spans`.
const PATH: [u32; 3] = [1, 2, 2];

/// Returns the number of spans in `request`, a protobuf `ExportTraceServiceRequest`. Does not look
/// into the spans. Errors: `Invalid` if the outer messages are not protobuf.
pub fn spans(request: &[u8]) -> Result<u64> {
    count(request, &PATH)
        .map_err(|error| Error::invalid(format!("malformed ExportTraceServiceRequest: {error}")))
}

fn count(message: &[u8], path: &[u32]) -> Result<u64, WireError> {
    let Some((&wanted, inner)) = path.split_first() else { return Ok(1) };
    let mut spans = 0;
    let mut fields = Fields::new(message);
    while let Some((number, field)) = fields.next_field()? {
        if let (Field::Bytes(value), true) = (field, number == wanted) {
            spans += count(value, inner)?;
        }
    }
    Ok(spans)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use prost::Message;

    use super::*;
    use crate::receivers::tests::otlp::{
        ExportTraceServiceRequest, ResourceSpans, ScopeSpans, Span,
    };

    #[test]
    fn counts_across_resources_and_scopes_and_passes_other_fields() {
        let scope = |spans| ScopeSpans {
            schema_url: "s".into(),
            spans: vec![Span { name: "n".into(), ..Span::default() }; spans],
            ..ScopeSpans::default()
        };
        let resource = |spans: &[usize]| ResourceSpans {
            resource: Some(Default::default()),
            schema_url: "u".into(),
            scope_spans: spans.iter().copied().map(scope).collect(),
        };
        let request = ExportTraceServiceRequest {
            resource_spans: vec![resource(&[1, 2]), resource(&[]), resource(&[0, 4])],
        };
        assert_eq!(spans(&request.encode_to_vec()).unwrap(), 7);
        assert_eq!(spans(&[]).unwrap(), 0);
    }

    #[test]
    fn empty_spans_count() {
        assert_eq!(spans(&[0x0A, 4, 0x12, 2, 0x12, 0]).unwrap(), 1);
    }

    #[test]
    fn malformed_bytes_are_invalid() {
        for bytes in [
            &[0x0A][..],
            &[0x0A, 5, 0],
            &[0x0B],
            &[0x02, 0],
            &[0xFF; 11],
            &[0x0A, 3, 0x12, 5, 0],
            &[0x0D, 1],
            &[0x09, 1],
        ] {
            assert_eq!(
                spans(bytes).unwrap_err().kind(),
                skein_base::error::ErrorKind::Invalid,
                "{bytes:?}"
            );
        }
    }
}
