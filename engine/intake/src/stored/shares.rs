//! Divides the stored bytes of a slice among its values, spans and traces.
//!
//! A block tells the size of each column in a row group. The entries of a column share it by their
//! [weights](super::profile::Weights), and share the structures of the catalog in the same way. What belongs
//! to no value, such as ids and times, is divided evenly among the spans or the traces.
//!
//! The heap is compressed as a whole, so a block does not tell the part of each column. The columns share it by
//! the weights of their large values.

use hashbrown::HashMap;
use skein_blocks::{native::reader::BlockReader, open_block::OpenBlock};
use skein_spans::schema::{Column, EventColumn, NestedScope};

use super::{
    profile::{Field, Kind, Profile},
    sample::Slice,
};
use crate::Scope;

/// The usual sizes of ids and times, for Tempo blocks, which do not tell them.
const SPAN_BYTES: f64 = 16.0;
const TRACE_BYTES: f64 = 24.0;

/// The columns that have one value per trace.
const TRACE_COLUMNS: [Column; 6] = [
    Column::TraceIdHigh,
    Column::TraceIdLow,
    Column::TraceStart,
    Column::TraceDuration,
    Column::RootService,
    Column::RootName,
];

/// The stored bytes of the parts of a profile. Together they are the footprint of the slice.
#[derive(Debug)]
pub(super) struct Shares {
    /// In the order of the entries.
    pub(super) of_entries: Vec<f64>,
    pub(super) per_span: f64,
    pub(super) per_trace: f64,
}

/// The bytes of some columns.
#[derive(Debug, Clone, Copy, Default)]
struct Size {
    all: f64,
    /// The part of `all` that large values take.
    large: f64,
}

/// The columns whose size some fields share.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Columns<'a> {
    /// Those of one span attribute.
    Own(&'a str),
    /// Those of all other span attributes.
    Rest,
    Name,
    StatusMessage,
    /// The columns of one event attribute.
    OwnOfEvents(&'a str),
    /// The columns of all other event attributes.
    RestOfEvents,
    EventNames,
    EventTimes,
    LinkIds,
    /// All of links but their ids.
    RestOfLinks,
    Spans,
    Traces,
    /// Resources and scopes are in the block's index, not in a column.
    Shared,
}

impl<'a> Columns<'a> {
    fn of(field: &'a Field, slice: &Slice) -> Self {
        match field.kind {
            Kind::Attribute(Scope::Span) => {
                let has_own = slice.source.schema().attribute_columns(&field.key).next().is_some();
                if has_own { Self::Own(&field.key) } else { Self::Rest }
            }
            Kind::Attribute(Scope::Event) => {
                let schema = slice.source.schema();
                let has_own = schema.event_attribute_columns(&field.key).next().is_some();
                if has_own { Self::OwnOfEvents(&field.key) } else { Self::RestOfEvents }
            }
            Kind::EventName => Self::EventNames,
            Kind::EventTime => Self::EventTimes,
            Kind::Attribute(Scope::Link) => Self::RestOfLinks,
            Kind::LinkIds => Self::LinkIds,
            Kind::Attribute(Scope::Resource | Scope::Instrumentation) => Self::Shared,
            Kind::Name => Self::Name,
            Kind::StatusMessage => Self::StatusMessage,
        }
    }

    fn size_in(self, block: &BlockReader, group: usize) -> Size {
        let schema = block.schema();
        let columns: Vec<Column> = match self {
            Self::Own(key) => {
                schema.attribute_columns(key).map(|(at, _)| Column::Attribute(at)).collect()
            }
            Self::Rest => {
                let lists = (0..schema.lists.len() as u32).map(Column::List);
                lists.chain([Column::Rest, Column::RestByKey]).collect()
            }
            Self::Name => vec![Column::Name],
            Self::StatusMessage => vec![Column::StatusMessage],
            Self::OwnOfEvents(_) | Self::EventNames | Self::EventTimes => vec![Column::Events],
            Self::RestOfEvents => vec![Column::Events, Column::NestedByKey(NestedScope::Event)],
            Self::LinkIds => vec![Column::LinkIds],
            Self::RestOfLinks => vec![Column::Links, Column::NestedByKey(NestedScope::Link)],
            Self::Spans => schema.columns().into_iter().filter(|it| is_of_span(*it)).collect(),
            Self::Traces => TRACE_COLUMNS.to_vec(),
            Self::Shared => Vec::new(),
        };
        let events: Vec<EventColumn> = match self {
            Self::OwnOfEvents(key) => {
                let own = schema.event_attribute_columns(key);
                own.map(|(at, _)| EventColumn::Attribute(at)).collect()
            }
            Self::RestOfEvents => vec![EventColumn::Rest],
            Self::EventNames => vec![EventColumn::Name],
            Self::EventTimes => vec![EventColumn::TimeOffset, EventColumn::DroppedAttributes],
            _ => Vec::new(),
        };
        let mut size = Size::default();
        for column in columns {
            let large = block.chunk_heap_bytes(group, column, &events) as f64;
            size.all += block.chunk_bytes(group, column, &events) as f64 + large;
            size.large += large;
        }
        if self == Self::RestOfLinks {
            size.all -= block.chunk_bytes(group, Column::LinkIds, &[]) as f64;
        }
        size
    }
}

fn is_of_span(column: Column) -> bool {
    use Column::{Attribute, Events, Links, Name, Rest, StatusMessage};
    !matches!(column, Attribute(_) | Rest | Events | Links | Name | StatusMessage)
        && !TRACE_COLUMNS.contains(&column)
}

impl Shares {
    /// `profile` must be the measured profile of `slice`, which must have spans.
    pub(super) fn of(profile: &Profile, slice: &Slice) -> Self {
        let spans: f64 = profile.spans.iter().map(|span| profile.weight_of(span)).sum();
        let discount = |id: &[u8; 16]| slice.discounts.get(id).copied().unwrap_or(1.0);
        let traces: f64 = profile.traces.keys().map(discount).sum();
        let mut of_fields = vec![Size::default(); profile.fields.len()];
        let mut postings = 0.0_f64;
        let mut names = 0.0_f64;
        for entry in &profile.entries {
            let own = profile.weights(entry);
            postings += own.postings;
            names += own.names;
            let size = &mut of_fields[profile.field_of(entry)];
            size.all += own.data;
            size.large += if entry.is_large { own.data } else { 0.0 };
        }
        let columns: Vec<Columns<'_>> =
            profile.fields.iter().map(|field| Columns::of(field, slice)).collect();
        let mut estimates: HashMap<Columns<'_>, Size> = HashMap::new();
        estimates.insert(Columns::Spans, Size { all: spans * SPAN_BYTES, large: 0.0 });
        estimates.insert(Columns::Traces, Size { all: traces * TRACE_BYTES, large: 0.0 });
        for (&own, size) in columns.iter().zip(of_fields) {
            let sum = estimates.entry(own).or_default();
            sum.all += size.all;
            sum.large += size.large;
        }
        let stored = stored_bytes(&estimates, slice);
        let factors: Vec<f64> =
            columns.iter().map(|own| stored[own] / estimates[own].all).collect();

        let footprint = &slice.footprint;
        let per_posting = if postings > 0.0 { footprint.value_postings / postings } else { 0.0 };
        let per_name = if names > 0.0 { footprint.names / names } else { 0.0 };
        let of_entries = profile.entries.iter().map(|entry| {
            let own = profile.weights(entry);
            own.data * factors[profile.field_of(entry)]
                + own.postings * per_posting
                + own.names * per_name
        });
        let of_traces = stored[&Columns::Traces]
            + footprint.trace_postings
            + (footprint.block_indexes - stored[&Columns::Shared]);
        Self {
            of_entries: of_entries.collect(),
            per_span: (stored[&Columns::Spans] + footprint.rollups) / spans,
            per_trace: of_traces / traces,
        }
    }
}

/// Divides the data files of `slice` among the columns that have `estimates`, and adds the size of the
/// resources and scopes.
fn stored_bytes<'a>(
    estimates: &HashMap<Columns<'a>, Size>,
    slice: &Slice,
) -> HashMap<Columns<'a>, f64> {
    let native = match slice.source.block() {
        Some(OpenBlock::Native(block)) => Some(block),
        _ => None,
    };
    let in_columns = estimates.iter().filter(|(columns, _)| **columns != Columns::Shared);
    let mut sizes: HashMap<Columns<'a>, f64> = HashMap::new();
    let mut heap_bytes = 0.0;
    let mut heap_weights: Vec<(Columns<'a>, f64)> = Vec::new();
    for (&columns, estimate) in in_columns {
        let mut size = native.map_or(*estimate, |block| columns.size_in(block, slice.group));
        if size.large > 0.0 && estimate.large > 0.0 {
            heap_bytes += size.large;
            heap_weights.push((columns, estimate.large));
            size.all -= size.large;
        }
        sizes.insert(columns, size.all);
    }
    let heap_weight: f64 = heap_weights.iter().map(|(_, weight)| weight).sum();
    for (columns, weight) in heap_weights {
        *sizes.entry(columns).or_default() += heap_bytes * weight / heap_weight;
    }
    let all: f64 = sizes.values().sum();
    sizes.values_mut().for_each(|bytes| *bytes *= slice.footprint.data / all.max(1.0));
    // Each block stores a resource once, however many spans have it.
    let blocks = slice.footprint.data / slice.source.data_bytes().max(1) as f64;
    let shared = blocks * estimates.get(&Columns::Shared).map_or(0.0, |size| size.all);
    sizes.insert(Columns::Shared, shared.min(slice.footprint.block_indexes));
    sizes
}
