//! Tests of reading vParquet3. No block that a Tempo wrote in this version is at hand, so the test
//! writes a small one with the columns of Tempo's schema. The tests in `tests/storage/tempo_blocks.rs` read
//! blocks that a Tempo wrote in later versions.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use object_store::{ObjectStore, ObjectStoreExt, memory::InMemory};
use parquet::{
    file::{properties::WriterProperties, writer::SerializedFileWriter},
    schema::{parser::parse_message_type, types::SchemaDescriptor},
};
use prost::Message;
use skein_base::tenant::TenantId;
use skein_catalog::{
    meta::{BlockMeta, DATA_NAME},
    tempo::{TempoFormat, TempoVersion},
};
use skein_proto::otlp::{
    common::v1::{AnyValue, ArrayValue, any_value::Value},
    trace::v1::{ResourceSpans, Span, Status, span},
};
use skein_spans::{BlockId, TraceId, otlp::assemble::TraceAssembler};
use skein_testkit::otlp::attribute as pair;

use super::writer::columns::{Columns, Place};
use crate::open_block::OpenBlock;

const SCHEMA: &str = "message Trace {
  required binary TraceID;
  required int64 StartTimeUnixNano (INTEGER(64,false));
  required int64 DurationNano (INTEGER(64,false));
  required binary RootServiceName (STRING);
  required binary RootSpanName (STRING);
  required group rs (LIST) { repeated group list { required group element {
    required group Resource { required binary ServiceName (STRING); }
    required group ss (LIST) { repeated group list { required group element {
      required group Scope { required binary Name (STRING); }
      required group Spans (LIST) { repeated group list { required group element {
        required binary SpanID;
        required binary ParentSpanID;
        required binary Name (STRING);
        required int64 Kind (INTEGER(64,true));
        required int64 StartTimeUnixNano (INTEGER(64,false));
        required int64 DurationNano (INTEGER(64,false));
        required int64 StatusCode (INTEGER(64,true));
        required group Attrs (LIST) { repeated group list { required group element {
          required binary Key (STRING);
          optional binary Value (STRING);
          optional int64 ValueInt (INTEGER(64,true));
          required binary ValueDropped (STRING);
          optional binary ValueArray (STRING);
        } } }
        required group Events (LIST) { repeated group list { required group element {
          required int64 TimeUnixNano (INTEGER(64,false));
          required binary Name (STRING);
          required group Attrs (LIST) { repeated group list { required group element {
            required binary Key (STRING);
            required binary Value;
          } } }
        } } }
        required binary Links;
        required int32 DroppedAttributesCount;
      } } }
    } } }
  } } }
}";

const START: u64 = 1_700_000_000_000_000_000;

/// The value of the attribute `tags` as the file has it.
const TAGS: &[u8] = br#"{"arrayValue":{"values":[{"stringValue":"new"}]}}"#;

fn text(text: &str) -> AnyValue {
    AnyValue { value: Some(Value::StringValue(text.into())) }
}

/// A message with all links of a span in field 1.
#[derive(Clone, PartialEq, Message)]
struct LinkSlice {
    #[prost(message, repeated, tag = "1")]
    links: Vec<span::Link>,
}

/// Returns the spans of the block.
fn spans() -> Vec<Span> {
    let root = Span {
        trace_id: vec![7; 16],
        span_id: vec![1; 8],
        name: "GET /".into(),
        kind: 2,
        start_time_unix_nano: START,
        end_time_unix_nano: START + 50,
        attributes: vec![
            pair("db", Value::StringValue("users".into())),
            pair("rows", Value::IntValue(7)),
            pair("raw", Value::BytesValue(vec![1, 2])),
            pair("tags", Value::ArrayValue(ArrayValue { values: vec![text("new")] })),
        ],
        dropped_attributes_count: 2,
        status: Some(Status::default()),
        ..Span::default()
    };
    let event = span::Event {
        time_unix_nano: START + 20,
        name: "retry".into(),
        attributes: vec![pair("times", Value::IntValue(3))],
        ..Default::default()
    };
    let link = span::Link {
        trace_id: vec![9; 16],
        span_id: vec![8; 8],
        attributes: vec![pair("why", Value::StringValue("batch".into()))],
        ..Default::default()
    };
    let child = Span {
        span_id: vec![2; 8],
        parent_span_id: vec![1; 8],
        name: "SELECT".into(),
        kind: 3,
        start_time_unix_nano: START + 10,
        end_time_unix_nano: START + 30,
        attributes: Vec::new(),
        dropped_attributes_count: 0,
        events: vec![event],
        links: vec![link],
        ..root.clone()
    };
    vec![root, child]
}

/// Writes the spans as the data file of a block.
fn data() -> Vec<u8> {
    let schema = Arc::new(parse_message_type(SCHEMA).unwrap());
    let descriptor = SchemaDescriptor::new(schema.clone());
    let mut columns = Columns::new(&descriptor);
    let top = Place::default();
    columns.bytes(0, top, &[7; 16]);
    columns.int64(1, top, START as i64);
    columns.int64(2, top, 50);
    columns.bytes(3, top, b"shop");
    columns.bytes(4, top, b"GET /");
    let resource = top.item(0);
    columns.bytes(5, resource, b"shop");
    let scope = resource.item(0);
    columns.bytes(6, scope, b"http");
    for (at, span) in spans().iter().enumerate() {
        let place = scope.item(at);
        columns.bytes(7, place, &span.span_id);
        columns.bytes(8, place, &span.parent_span_id);
        columns.bytes(9, place, span.name.as_bytes());
        columns.int64(10, place, span.kind.into());
        columns.int64(11, place, span.start_time_unix_nano as i64);
        columns.int64(12, place, (span.end_time_unix_nano - span.start_time_unix_nano) as i64);
        columns.int64(13, place, 0);
        if span.attributes.is_empty() {
            columns.absent(14..19, place);
        }
        for (at, attribute) in span.attributes.iter().enumerate() {
            let place = place.item(at);
            columns.bytes(14, place, attribute.key.as_bytes());
            match attribute.value.as_ref().unwrap().value.as_ref().unwrap() {
                Value::StringValue(text) => columns.bytes(15, place, text.as_bytes()),
                _ => columns.absent(15..16, place),
            }
            match attribute.value.as_ref().unwrap().value.as_ref().unwrap() {
                Value::IntValue(number) => columns.int64(16, place, *number),
                _ => columns.absent(16..17, place),
            }
            let json: &[u8] =
                if attribute.key == "raw" { br#"{"bytesValue":"AQI="}"# } else { b"" };
            columns.bytes(17, place, json);
            match &*attribute.key {
                "tags" => columns.bytes(18, place, TAGS),
                _ => columns.absent(18..19, place),
            }
        }
        if span.events.is_empty() {
            columns.absent(19..23, place);
        }
        for (at, event) in span.events.iter().enumerate() {
            let place = place.item(at);
            columns.int64(19, place, event.time_unix_nano as i64);
            columns.bytes(20, place, event.name.as_bytes());
            for (at, attribute) in event.attributes.iter().enumerate() {
                columns.bytes(21, place.item(at), attribute.key.as_bytes());
                let value = attribute.value.as_ref().unwrap().encode_to_vec();
                columns.bytes(22, place.item(at), &value);
            }
        }
        columns.bytes(23, place, &LinkSlice { links: span.links.clone() }.encode_to_vec());
        // A value in `ValueDropped` counts as dropped.
        let stored = span.attributes.iter().filter(|attribute| attribute.key == "raw").count();
        columns.int32(24, place, span.dropped_attributes_count as i32 + stored as i32);
    }
    let properties = Arc::new(WriterProperties::builder().build());
    let mut file = SerializedFileWriter::new(Vec::new(), schema, properties).unwrap();
    columns.write(file.next_row_group().unwrap()).unwrap();
    file.into_inner().unwrap()
}

async fn stored() -> (Arc<dyn ObjectStore>, Arc<BlockMeta>) {
    let data = data();
    let format = TempoFormat { version: TempoVersion::V3, dedicated_columns: Vec::new() };
    let meta = BlockMeta {
        data_bytes: data.len() as u64,
        total_traces: 1,
        row_groups: 1,
        tempo: Some(Arc::new(format)),
        ..BlockMeta::new(BlockId::random(), TenantId::parse("acme").unwrap())
    };
    let store = InMemory::new();
    store.put(&meta.object_path(DATA_NAME), data.into()).await.unwrap();
    (Arc::new(store), Arc::new(meta))
}

async fn read_all(block: &OpenBlock) -> Vec<ResourceSpans> {
    let (columns, events) = (block.schema().columns(), block.schema().event_columns());
    let (batch, _) = block.read(0, &columns, &events, None).await.unwrap();
    let (resources, scopes) = (&block.index().resources, &block.index().scopes);
    let mut trace = TraceAssembler::default();
    trace.add(&batch, 0..batch.num_rows(), block.schema(), resources, scopes).unwrap();
    trace.finish()
}

#[tokio::test]
async fn vparquet3_is_read_whole() {
    let (store, meta) = stored().await;
    let block = OpenBlock::open(store.clone(), meta.clone()).await.unwrap();
    assert_eq!(block.meta().total_spans, 2);
    let whole = read_all(&block).await;
    assert_eq!(whole.len(), 1);
    let resource = whole[0].resource.as_ref().unwrap();
    assert_eq!(resource.attributes, [pair("service.name", Value::StringValue("shop".into()))]);
    let scope = &whole[0].scope_spans[0];
    assert_eq!(scope.scope.as_ref().unwrap().name, "http");
    let mut found = scope.spans.clone();
    for span in &mut found {
        span.status.get_or_insert_default();
        span.attributes.sort_by(|a, b| a.key.cmp(&b.key));
    }
    let mut expected = spans();
    expected.iter_mut().for_each(|span| span.attributes.sort_by(|a, b| a.key.cmp(&b.key)));
    assert_eq!(found, expected);

    // A single trace is read without opening the block.
    let trace =
        super::reader::TempoBlock::open_trace(store.clone(), meta.clone(), TraceId([7; 16]));
    assert_eq!(read_all(&OpenBlock::Tempo(trace.await.unwrap().unwrap())).await, whole);
    let absent = super::reader::TempoBlock::open_trace(store, meta, TraceId([8; 16]));
    assert!(absent.await.unwrap().is_none());
}
