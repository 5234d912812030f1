//! Writes blocks in the format vParquet4, which released versions of Grafana Tempo open. So traces
//! that came to this program can go back to a Tempo.
//!
//! | module | job |
//! |---|---|
//! | `schema` | the columns of the data file |
//! | `columns` | the columns while they are filled |
//! | `nested_sets` | the numbers by which Tempo finds descendants |

pub(super) mod columns;
mod nested_sets;
mod schema;

use std::{collections::BTreeMap, convert::Infallible, sync::Arc};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use parquet::{
    file::writer::SerializedFileWriter,
    schema::types::{SchemaDescPtr, SchemaDescriptor},
};
use prost::Message;
use skein_base::error::{Error, Result};
use skein_catalog::{
    BlockMeta,
    tempo::{TempoFormat, TempoVersion},
};
use skein_proto::otlp::{
    common::v1::{AnyValue, InstrumentationScope, KeyValue, any_value::Value},
    trace::v1::{ResourceSpans, ScopeSpans, Span, span},
};
use skein_spans::{
    TraceId,
    otlp::{
        reader::{SpanBuffer, SpanOutline},
        trace::TraceSpans,
    },
    times::trace_times,
};

use self::{
    columns::{Columns, Place},
    nested_sets::{NestedSet, nested_sets},
    schema::{ATTRIBUTE_COLUMNS, DEDICATED_COLUMNS},
};
use super::{
    bloom::{TempoBloom, shard_of},
    json,
};

/// A row group ends when its spans have this size as OTLP messages.
const ROW_GROUP_BYTES: usize = 100_000_000;
/// The size of a bloom filter, and the hashes per id. With up to [`BLOOM_TRACES`] traces per
/// filter, one of a hundred other ids is taken for a member.
const BLOOM_BITS: u64 = 819_200;
const BLOOM_HASHES: u64 = 7;
const BLOOM_TRACES: usize = 85_000;

/// The objects of a block, except its meta.
#[derive(Debug)]
pub struct TempoObjects {
    /// `data.parquet`.
    pub data: Bytes,
    /// `index`.
    pub index: Bytes,
    /// `bloom-0` and so on.
    pub blooms: Vec<Bytes>,
    /// The number of row groups.
    pub row_groups: u32,
    /// The size of the footer.
    pub footer_bytes: u32,
}

impl TempoObjects {
    /// Returns the meta for these objects, which have the spans of `block`. Old versions of Tempo
    /// search only blocks whose `replication_factor` is 0.
    pub fn meta(&self, block: &BlockMeta, replication_factor: u32) -> BlockMeta {
        let format = TempoFormat { version: TempoVersion::V4, dedicated_columns: Vec::new() };
        BlockMeta {
            data_bytes: self.data.len() as u64,
            footer_bytes: self.footer_bytes,
            row_groups: self.row_groups,
            bloom_shards: self.blooms.len() as u32,
            replication_factor,
            replaces: Vec::new(),
            wal: Vec::new(),
            tempo: Some(Arc::new(format)),
            ..block.clone()
        }
    }
}

/// Writes the traces of a block one after another.
pub struct TempoWriter {
    file: SerializedFileWriter<Vec<u8>>,
    schema: SchemaDescPtr,
    columns: Columns,
    buffer: SpanBuffer,
    group_bytes: usize,
    row_groups: u32,
    ids: Vec<TraceId>,
    /// The last trace of each row group, in base64.
    last_ids: Vec<String>,
}

impl TempoWriter {
    /// Starts a block. Errors: `Internal`.
    pub fn new() -> Result<Self> {
        let root = schema::schema()?;
        let schema = Arc::new(SchemaDescriptor::new(root.clone()));
        let properties = Arc::new(schema::properties(&schema));
        let file = SerializedFileWriter::new(Vec::new(), root, properties)?;
        let columns = Columns::new(&schema);
        Ok(Self {
            file,
            schema,
            columns,
            buffer: SpanBuffer::default(),
            group_bytes: 0,
            row_groups: 0,
            ids: Vec::new(),
            last_ids: Vec::new(),
        })
    }

    /// Adds a trace. Traces must come in ascending order of their ids. Errors: `Data`, `Internal`.
    pub fn add(&mut self, id: TraceId, trace: &TraceSpans) -> Result<()> {
        if self.ids.last().is_some_and(|last| *last >= id) {
            return Err(Error::internal("the traces of a block are not in order"));
        }
        self.ids.push(id);
        let mut columns = TraceColumns { columns: &mut self.columns, next: 0 };
        self.group_bytes += columns.trace(id, trace, &mut self.buffer)?;
        if self.group_bytes >= ROW_GROUP_BYTES { self.finish_group() } else { Ok(()) }
    }

    fn finish_group(&mut self) -> Result<()> {
        let Some(last) = self.ids.last().filter(|_| self.group_bytes > 0) else { return Ok(()) };
        self.last_ids.push(STANDARD.encode(last.0));
        let columns = std::mem::replace(&mut self.columns, Columns::new(&self.schema));
        columns.write(self.file.next_row_group()?)?;
        (self.group_bytes, self.row_groups) = (0, self.row_groups + 1);
        Ok(())
    }

    /// Ends the block. Errors: `Internal`.
    pub fn finish(mut self) -> Result<TempoObjects> {
        self.finish_group()?;
        let data = self.file.into_inner()?;
        let footer: [u8; 4] = data
            .len()
            .checked_sub(8)
            .and_then(|at| data[at..at + 4].try_into().ok())
            .ok_or_else(|| Error::internal("a data file has no footer"))?;
        let index = serde_json::json!({ "rowGroups": self.last_ids }).to_string();
        let shards = self.ids.len().div_ceil(BLOOM_TRACES).max(1);
        let mut blooms: Vec<_> =
            (0..shards).map(|_| TempoBloom::new(BLOOM_BITS, BLOOM_HASHES)).collect();
        self.ids.iter().for_each(|id| blooms[shard_of(*id, shards)].insert(*id));
        Ok(TempoObjects {
            data: data.into(),
            index: index.into(),
            blooms: blooms.iter().map(|bloom| bloom.to_bytes().into()).collect(),
            row_groups: self.row_groups,
            footer_bytes: u32::from_le_bytes(footer),
        })
    }
}

/// Fills the columns of a trace in the order of the schema.
struct TraceColumns<'a> {
    columns: &'a mut Columns,
    /// The next column.
    next: usize,
}

/// The attributes of resources with a column of their own, in the order of the columns after the
/// service name.
const RESOURCE_KEYS: [&str; 8] = [
    "cluster",
    "namespace",
    "pod",
    "container",
    "k8s.cluster.name",
    "k8s.namespace.name",
    "k8s.pod.name",
    "k8s.container.name",
];

impl TraceColumns<'_> {
    fn bytes(&mut self, place: Place, value: &[u8]) {
        self.columns.bytes(self.next, place, value);
        self.next += 1;
    }

    fn int32(&mut self, place: Place, value: i32) {
        self.columns.int32(self.next, place, value);
        self.next += 1;
    }

    fn int64(&mut self, place: Place, value: i64) {
        self.columns.int64(self.next, place, value);
        self.next += 1;
    }

    fn absent(&mut self, columns: usize, place: Place) {
        self.columns.absent(self.next..self.next + columns, place);
        self.next += columns;
    }

    fn optional_text(&mut self, place: Place, value: Option<&str>) {
        match value {
            Some(text) => self.bytes(place, text.as_bytes()),
            None => self.absent(1, place),
        }
    }

    /// Writes a list whose items have `columns` columns.
    fn list<T>(
        &mut self,
        place: Place,
        columns: usize,
        items: impl Iterator<Item = T>,
        mut write: impl FnMut(&mut Self, Place, T),
    ) {
        let Ok(()) = self.try_list(place, columns, items, |this, place, item| {
            write(this, place, item);
            Ok::<(), Infallible>(())
        });
    }

    fn try_list<T, E>(
        &mut self,
        place: Place,
        columns: usize,
        items: impl Iterator<Item = T>,
        mut write: impl FnMut(&mut Self, Place, T) -> Result<(), E>,
    ) -> Result<(), E> {
        let first = self.next;
        for (at, item) in items.enumerate() {
            self.next = first;
            write(self, place.item(at), item)?;
        }
        if self.next == first {
            self.absent(columns, place);
        }
        debug_assert_eq!(self.next, first + columns, "an item fills all of its columns");
        Ok(())
    }

    /// Writes a trace, and returns about its size as OTLP messages.
    fn trace(&mut self, id: TraceId, trace: &TraceSpans, buffer: &mut SpanBuffer) -> Result<usize> {
        let top = Place::default();
        let spans: Vec<SpanOutline> = trace.heads().iter().map(|head| head.outline).collect();
        let (start, end) =
            trace_times(spans.iter().map(|span| (span.start_unix_nano, span.end_unix_nano)));
        let (root_service, root_name) = root_of(trace, buffer)?;
        self.bytes(top, &id.0);
        self.bytes(top, id.to_short_hex().as_bytes());
        self.int64(top, start as i64);
        self.int64(top, end as i64);
        self.int64(top, end.wrapping_sub(start) as i64);
        self.bytes(top, root_service.as_bytes());
        self.bytes(top, root_name.as_bytes());
        self.service_stats(trace);
        let mut sets = nested_sets(&spans).into_iter();
        let mut bytes: usize = trace.frame().iter().map(Message::encoded_len).sum();
        let scope_columns = 3 + ATTRIBUTE_COLUMNS;
        let span_columns = SPAN_COLUMNS + scope_columns;
        let columns = RESOURCE_COLUMNS + span_columns;
        self.try_list(top, columns, trace.by_resource(), |this, place, heads| {
            this.resource(place, trace.resource(heads[0].place));
            let scopes = heads.chunk_by(|one, next| one.place == next.place);
            this.try_list(place, span_columns, scopes, |this, place, heads| {
                this.scope(place, trace.scope(heads[0].place));
                this.try_list(place, SPAN_COLUMNS, heads.iter(), |this, place, head| {
                    let span = trace.read(head, buffer)?;
                    bytes += span.encoded_len();
                    this.span(place, span, sets.next().unwrap_or_default());
                    Ok::<(), Error>(())
                })
            })
        })?;
        Ok(bytes)
    }

    fn service_stats(&mut self, trace: &TraceSpans) {
        let mut stats: BTreeMap<&str, (i32, i32)> = BTreeMap::new();
        for heads in trace.by_resource() {
            let service = service_of(trace.resource(heads[0].place));
            let (count, errors) = stats.entry(service).or_default();
            for head in heads {
                *count += 1;
                *errors += i32::from(head.outline.status_code == 2);
            }
        }
        let top = Place::default();
        self.list(top, 3, stats.into_iter(), |this, place, (service, (count, errors))| {
            this.bytes(place, service.as_bytes());
            this.int32(place, count);
            this.int32(place, errors);
        });
    }

    fn resource(&mut self, place: Place, resource: &ResourceSpans) {
        let mut service = "";
        let mut own = [None; RESOURCE_KEYS.len()];
        let resource = resource.resource.as_ref();
        let attributes = resource.map_or(&[][..], |resource| resource.attributes.as_slice());
        let listed = attributes.iter().filter(|&attribute| {
            let column = RESOURCE_KEYS.iter().position(|key| *key == attribute.key);
            // A column holds one value per resource. If a key is repeated, the column takes the
            // first value, and the others go to the general list of attributes.
            match (text_of(attribute), column) {
                (Some(text), Some(column)) if own[column].is_none() => own[column] = Some(text),
                (Some(text), None) if attribute.key == "service.name" && service.is_empty() => {
                    service = text;
                }
                _ => return true,
            }
            false
        });
        self.attributes(place, listed);
        self.int32(place, resource.map_or(0, |resource| resource.dropped_attributes_count as i32));
        self.bytes(place, service.as_bytes());
        own.into_iter().for_each(|text| self.optional_text(place, text));
        self.absent(DEDICATED_COLUMNS, place);
    }

    fn scope(&mut self, place: Place, scope: &ScopeSpans) {
        let empty = InstrumentationScope::default();
        let scope = scope.scope.as_ref().unwrap_or(&empty);
        self.bytes(place, scope.name.as_bytes());
        self.bytes(place, scope.version.as_bytes());
        self.attributes(place, scope.attributes.iter());
        self.int32(place, scope.dropped_attributes_count as i32);
    }

    fn span(&mut self, place: Place, span: &Span, set: NestedSet) {
        self.bytes(place, &span.span_id);
        self.bytes(place, &span.parent_span_id);
        self.int32(place, set.parent);
        self.int32(place, set.left);
        self.int32(place, set.right);
        self.bytes(place, span.name.as_bytes());
        self.int64(place, span.kind.into());
        self.bytes(place, span.trace_state.as_bytes());
        self.int64(place, span.start_time_unix_nano as i64);
        let duration = span.end_time_unix_nano.wrapping_sub(span.start_time_unix_nano);
        self.int64(place, duration as i64);
        let status = span.status.as_ref();
        self.int64(place, status.map_or(0, |status| status.code.into()));
        self.bytes(place, status.map_or(&[][..], |status| status.message.as_bytes()));
        let (mut method, mut url, mut code) = (None, None, None);
        let listed = span.attributes.iter().filter(|&attribute| {
            match (attribute.key.as_str(), value_of(attribute)) {
                ("http.method", Some(Value::StringValue(text))) if method.is_none() => {
                    method = Some(text.as_str());
                }
                ("http.url", Some(Value::StringValue(text))) if url.is_none() => {
                    url = Some(text.as_str());
                }
                ("http.status_code", Some(Value::IntValue(number))) if code.is_none() => {
                    code = Some(*number);
                }
                _ => return true,
            }
            false
        });
        self.attributes(place, listed);
        self.int32(place, span.dropped_attributes_count as i32);
        self.list(place, 3 + ATTRIBUTE_COLUMNS, span.events.iter(), |this, place, event| {
            let offset = event.time_unix_nano.wrapping_sub(span.start_time_unix_nano);
            this.int64(place, offset as i64);
            this.bytes(place, event.name.as_bytes());
            this.attributes(place, event.attributes.iter());
            this.int32(place, event.dropped_attributes_count as i32);
        });
        self.int32(place, span.dropped_events_count as i32);
        self.list(place, 4 + ATTRIBUTE_COLUMNS, span.links.iter(), |this, place, link| {
            this.bytes(place, &link.trace_id);
            this.bytes(place, &link.span_id);
            this.bytes(place, link.trace_state.as_bytes());
            this.attributes(place, link.attributes.iter());
            this.int32(place, link.dropped_attributes_count as i32);
        });
        self.int32(place, span.dropped_links_count as i32);
        self.optional_text(place, method);
        self.optional_text(place, url);
        match code {
            Some(code) => self.int64(place, code),
            None => self.absent(1, place),
        }
        self.absent(DEDICATED_COLUMNS, place);
    }

    fn attributes<'k>(&mut self, place: Place, attributes: impl Iterator<Item = &'k KeyValue>) {
        self.list(place, ATTRIBUTE_COLUMNS, attributes, |this, place, attribute| {
            this.attribute(place, attribute);
        });
    }

    fn attribute(&mut self, place: Place, attribute: &KeyValue) {
        let value = value_of(attribute);
        let (items, is_array): (&[AnyValue], bool) = match value {
            Some(Value::ArrayValue(array)) => (array.values.as_slice(), true),
            _ => (attribute.value.as_slice(), false),
        };
        // An array has a place in the lists only if all of its items have the same simple type.
        let kind = items.first().and_then(column_of);
        let is_plain =
            value.is_some() && items.iter().all(|item| kind.is_some() && column_of(item) == kind);
        self.bytes(place, attribute.key.as_bytes());
        self.columns.boolean(self.next, place, is_array && is_plain);
        self.next += 1;
        for column in 0..4 {
            let own: &[AnyValue] = if is_plain && kind == Some(column) { items } else { &[] };
            self.list(
                place,
                1,
                own.iter().filter_map(|item| item.value.as_ref()),
                |this, place, item| {
                    match item {
                        Value::StringValue(text) => {
                            this.columns.bytes(this.next, place, text.as_bytes())
                        }
                        Value::IntValue(number) => this.columns.int64(this.next, place, *number),
                        Value::DoubleValue(number) => {
                            this.columns.double(this.next, place, *number)
                        }
                        Value::BoolValue(flag) => this.columns.boolean(this.next, place, *flag),
                        _ => {}
                    }
                    this.next += 1;
                },
            );
        }
        let other = (!is_plain).then(|| json::text_of(attribute.value.as_ref()));
        self.optional_text(place, other.as_deref());
    }
}

/// The number of Parquet columns that describe a resource.
const RESOURCE_COLUMNS: usize = ATTRIBUTE_COLUMNS + 2 + RESOURCE_KEYS.len() + DEDICATED_COLUMNS;
/// The number of Parquet columns that describe a span, with its events and links.
const SPAN_COLUMNS: usize = 12
    + (ATTRIBUTE_COLUMNS + 1)
    + (ATTRIBUTE_COLUMNS + 3 + 1)
    + (ATTRIBUTE_COLUMNS + 4 + 1)
    + 3
    + DEDICATED_COLUMNS;

fn value_of(attribute: &KeyValue) -> Option<&Value> {
    attribute.value.as_ref().and_then(|AnyValue { value }| value.as_ref())
}

fn text_of(attribute: &KeyValue) -> Option<&str> {
    match value_of(attribute) {
        Some(Value::StringValue(text)) => Some(text),
        _ => None,
    }
}

/// Returns the number of the list in which Tempo stores values of this type, or None if there is no
/// such list.
fn column_of(item: &AnyValue) -> Option<usize> {
    match item.value.as_ref()? {
        Value::StringValue(_) => Some(0),
        Value::IntValue(_) => Some(1),
        Value::DoubleValue(_) => Some(2),
        Value::BoolValue(_) => Some(3),
        _ => None,
    }
}

fn service_of(resource: &ResourceSpans) -> &str {
    let attributes = resource.resource.iter().flat_map(|resource| &resource.attributes);
    let mut services = attributes.filter(|attribute| attribute.key == "service.name");
    services.find_map(text_of).unwrap_or_default()
}

/// Returns the service and the name of the root. The root is the last span that has neither a
/// parent id nor a link that names a parent, as in OpenTracing. Returns empty texts if there is no
/// root.
fn root_of<'a>(trace: &'a TraceSpans, buffer: &mut SpanBuffer) -> Result<(&'a str, String)> {
    let is_parent = |span: &Span, link: &span::Link| {
        let reference = |attribute: &KeyValue| {
            attribute.key == "opentracing.ref_type" && text_of(attribute) == Some("child_of")
        };
        link.trace_id == span.trace_id && link.attributes.iter().any(reference)
    };
    for head in trace.heads().iter().rev().filter(|head| head.outline.parent_span_id.is_none()) {
        let span = &*trace.read(head, buffer)?;
        if !span.links.iter().any(|link| is_parent(span, link)) {
            return Ok((service_of(trace.resource(head.place)), span.name.clone()));
        }
    }
    Ok(("", String::new()))
}
