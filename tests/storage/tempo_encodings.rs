//! Tempo skips a column chunk if no entry of its dictionary matches a search. So an exported chunk
//! must not have a page whose values bypass the dictionary.

use std::collections::{BTreeMap, BTreeSet};

use parquet::{
    basic::Encoding,
    file::reader::{FileReader, SerializedFileReader},
};
use skein_blocks::tempo::writer::TempoWriter;
use skein_proto::otlp::{
    common::v1::{InstrumentationScope, KeyValue, any_value::Value},
    trace::v1::{ResourceSpans, Span, Status, span},
};
use skein_spans::TraceId;

use crate::support::otlp;

/// With texts of 1,000 bytes, each column exceeds the library's default limit of 1 MiB. The library
/// checks it after every 1,024 values.
const TRACES: u32 = 2_100;

/// Returns a trace that has a value of its own in every column that Skein fills.
fn trace(number: u32) -> Vec<ResourceSpans> {
    let id = u128::from(number).to_be_bytes();
    let text = format!("{number:01000}");
    let attributes = |keys: &[&str]| -> Vec<KeyValue> {
        let texts = keys.iter().map(|key| otlp::attribute(key, otlp::text(&text)));
        let others = [
            otlp::attribute(&text, otlp::text(&text)),
            otlp::attribute("int", Value::IntValue(number.into())),
            otlp::attribute("double", Value::DoubleValue(number.into())),
            otlp::attribute("bool", Value::BoolValue(number.is_multiple_of(2))),
            otlp::attribute("bytes", Value::BytesValue(number.to_be_bytes().into())),
        ];
        texts.chain(others).collect()
    };
    let span = Span {
        attributes: attributes(&["http.method", "http.url"]),
        trace_state: text.clone(),
        status: Some(Status { code: 2, message: text.clone() }),
        events: vec![span::Event {
            name: text.clone(),
            attributes: attributes(&[]),
            ..Default::default()
        }],
        links: vec![span::Link {
            trace_id: id.into(),
            span_id: id[8..].into(),
            attributes: attributes(&[]),
            ..Default::default()
        }],
        ..otlp::span(id, number.into(), 0, &text, number.into(), number.into())
    };
    let mut trace = otlp::request(&text, vec![span]).resource_spans;
    let keys = "cluster namespace pod container k8s.cluster.name k8s.namespace.name k8s.pod.name \
                k8s.container.name";
    let keys: Vec<&str> = keys.split(' ').collect();
    trace[0].resource.as_mut().unwrap().attributes.extend(attributes(&keys));
    trace[0].scope_spans[0].scope = Some(InstrumentationScope {
        name: text.clone(),
        version: text.clone(),
        attributes: attributes(&[]),
        ..Default::default()
    });
    trace
}

#[test]
fn no_column_chunk_of_an_export_mixes_encodings() {
    let mut writer = TempoWriter::new().unwrap();
    for number in 1..=TRACES {
        writer.add(TraceId(u128::from(number).to_be_bytes()), &trace(number).into()).unwrap();
    }
    let file = SerializedFileReader::new(writer.finish().unwrap().data).unwrap();
    assert_eq!(file.num_row_groups(), 1);
    let group = file.get_row_group(0).unwrap();
    let mut dictionaries = BTreeMap::new();
    for (column, chunk) in group.metadata().columns().iter().enumerate() {
        let path = chunk.column_path().string();
        let mut encodings = BTreeSet::new();
        for page in group.get_column_page_reader(column).unwrap() {
            let page = page.unwrap();
            if page.is_dictionary_page() {
                dictionaries.insert(path.clone(), page.num_values());
            } else {
                encodings.insert(page.encoding());
            }
        }
        assert_eq!(encodings.len(), 1, "{path}: {encodings:?}");
        let has_dictionary = chunk.dictionary_page_offset().is_some();
        assert_eq!(encodings.contains(&Encoding::RLE_DICTIONARY), has_dictionary, "{path}");
    }
    // Five kinds of attributes have keys and values. The trace has 3 further columns with a
    // dictionary, the resource 9, the scope 2, the span 3 and the event 1.
    let complete = dictionaries.values().filter(|entries| **entries >= TRACES);
    assert_eq!(complete.count(), 5 * 2 + 3 + 9 + 2 + 3 + 1, "{dictionaries:#?}");
}
