//! OTLP JSON that is not quite an `ExportTraceServiceRequest`: answers of Tempo's `/api/traces`
//! (`batches`) and `/api/v2/traces` (`trace`), of Jaeger's `/api/v3/traces` (`result`), downloads
//! of Grafana, single `ResourceSpans`, and ids without the zeros at their front.

use bytes::Bytes;
use serde_json::{Map, Value as Json, json};
use skein_base::error::Result;

use super::id;
use crate::receivers::json::to_protobuf;

const RESOURCE_SPANS: [&str; 3] = ["resourceSpans", "resource_spans", "batches"];
/// Names for the list of spans of a scope. The last two are from before OTLP 0.16.
const SCOPE_SPANS: [&str; 4] =
    ["scopeSpans", "scope_spans", "instrumentationLibrarySpans", "instrumentation_library_spans"];
/// Fields that may contain the whole trace.
const WRAPPERS: [&str; 2] = ["trace", "result"];

/// Returns the request in `object`, which [`parse_json`](super::parse_json) made, as protobuf.
/// Returns None if `object` has no field for spans. Errors: `Invalid`, naming the value that is
/// wrong.
pub fn request(object: Json) -> Option<Result<Bytes>> {
    let mut resource_spans = resource_spans(object)?;
    for scope_spans in resource_spans.iter_mut().flat_map(|resource| lists(resource, &SCOPE_SPANS))
    {
        scope_spans
            .iter_mut()
            .flat_map(|scope| lists(scope, &["spans"]))
            .flatten()
            .for_each(complete_ids);
    }
    Some(to_protobuf(json!({ "resourceSpans": resource_spans }).to_string().as_bytes()))
}

fn resource_spans(object: Json) -> Option<Vec<Json>> {
    let Json::Object(mut fields) = object else { return None };
    for wrapper in WRAPPERS {
        if let Some(Json::Object(inner)) = fields.get_mut(wrapper) {
            // An empty object is the answer for an unknown trace.
            return if inner.is_empty() {
                Some(Vec::new())
            } else {
                resource_spans(Json::Object(std::mem::take(inner)))
            };
        }
    }
    if SCOPE_SPANS.iter().any(|name| fields.contains_key(*name)) {
        keep_one(&mut fields, &SCOPE_SPANS);
        return Some(vec![Json::Object(fields)]);
    }
    keep_one(&mut fields, &RESOURCE_SPANS);
    let Some(Json::Array(mut resource_spans)) =
        RESOURCE_SPANS.iter().find_map(|name| fields.remove(*name))
    else {
        return None;
    };
    resource_spans
        .iter_mut()
        .filter_map(Json::as_object_mut)
        .for_each(|fields| keep_one(fields, &SCOPE_SPANS));
    Some(resource_spans)
}

/// Leaves only one of the fields `names`, the first that is a list with items. Programs that write
/// a field under its old and its new name leave one empty.
fn keep_one(fields: &mut Map<String, Json>, names: &[&str]) {
    let is_filled = |name: &&&str| {
        fields.get(**name).and_then(Json::as_array).is_some_and(|items| !items.is_empty())
    };
    if let Some(kept) = names.iter().find(is_filled).copied() {
        names.iter().filter(|name| **name != kept).for_each(|name| drop(fields.remove(*name)));
    }
}

/// Returns the lists in `object` whose keys are in `names`.
fn lists<'a>(object: &'a mut Json, names: &'a [&str]) -> impl Iterator<Item = &'a mut Vec<Json>> {
    let fields = object.as_object_mut().into_iter().flatten();
    fields
        .filter(|(name, _)| names.contains(&name.as_str()))
        .filter_map(|(_, value)| value.as_array_mut())
}

/// Puts the missing zeros in front of the ids of a span and its links.
fn complete_ids(span: &mut Json) {
    let Some(fields) = span.as_object_mut() else { return };
    for (name, value) in fields {
        let complete = match (name.as_str(), &*value) {
            ("traceId" | "trace_id", Json::String(text)) => id::<16>(text).map(hex::encode),
            ("spanId" | "span_id" | "parentSpanId" | "parent_span_id", Json::String(text)) => {
                id::<8>(text).map(hex::encode)
            }
            ("links", _) => {
                value.as_array_mut().into_iter().flatten().for_each(complete_ids);
                None
            }
            _ => None,
        };
        if let Some(complete) = complete {
            *value = Json::String(complete);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use prost::Message;
    use skein_proto::otlp::{collector::trace::v1::ExportTraceServiceRequest, trace::v1::Span};

    use super::*;

    fn spans(object: Json) -> Vec<Span> {
        let request = ExportTraceServiceRequest::decode(request(object).unwrap().unwrap()).unwrap();
        request
            .resource_spans
            .into_iter()
            .flat_map(|resource| resource.scope_spans)
            .flat_map(|scope| scope.spans)
            .collect()
    }

    #[test]
    fn every_wrapping_gives_the_same_spans() {
        let span = json!({"traceId": "AAAAAAAAAAAAAAAAAAAAAQ==", "spanId": "AAAAAAAAAAI=", "name": "get", "kind": "SPAN_KIND_SERVER"});
        let expected = Span {
            trace_id: 1_u128.to_be_bytes().into(),
            span_id: 2_u64.to_be_bytes().into(),
            name: "get".into(),
            kind: 2,
            ..Span::default()
        };
        let scope_spans = json!([{ "spans": [span] }]);
        let resource_spans = json!([{ "scopeSpans": scope_spans }]);
        for object in [
            json!({ "resourceSpans": resource_spans }),
            json!({ "batches": resource_spans }),
            json!({ "trace": { "resourceSpans": resource_spans }, "metrics": {} }),
            json!({ "trace": { "batches": resource_spans } }),
            json!({ "result": { "resourceSpans": resource_spans } }),
            json!({ "scopeSpans": scope_spans }),
            json!({ "instrumentation_library_spans": scope_spans }),
            json!({ "batches": [{ "scopeSpans": scope_spans, "instrumentationLibrarySpans": [] }] }),
            json!({ "batches": [{ "instrumentationLibrarySpans": scope_spans, "scopeSpans": [] }] }),
        ] {
            assert_eq!(spans(object.clone()), std::slice::from_ref(&expected), "{object}");
        }
    }

    #[test]
    fn missing_zeros_are_put_in_front_of_every_id() {
        let span = json!({"traceId": "abc", "spanId": "1", "parentSpanId": "", "links": [{"traceId": "2", "spanId": "f3"}]});
        let span = spans(json!({ "batches": [{ "scopeSpans": [{ "spans": [span] }] }] })).remove(0);
        assert_eq!(
            (span.trace_id, span.span_id),
            (0xABC_u128.to_be_bytes().into(), 1_u64.to_be_bytes().into())
        );
        assert_eq!(
            (span.links[0].trace_id[15], span.links[0].span_id[7], span.parent_span_id.len()),
            (2, 0xF3, 0)
        );
    }

    #[test]
    fn other_json_is_none_and_wrong_values_are_named() {
        for object in [
            json!({}),
            json!([]),
            json!({"resourceMetrics": []}),
            json!({"trace": {"id": "1"}}),
            json!({"trace": "1"}),
            json!({"traces": []}),
        ] {
            assert!(request(object.clone()).is_none(), "{object}");
        }
        assert!(spans(json!({"trace": {}})).is_empty(), "an unknown trace");
        let wrong =
            json!({ "batches": [{ "scopeSpans": [{ "spans": [{ "spanId": "not hex" }] }] }] });
        assert!(request(wrong).unwrap().unwrap_err().to_string().contains("not hex"));
    }
}
