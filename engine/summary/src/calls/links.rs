//! Finds the links that can be calls.

use std::ops::Range;

use arrow::array::{Int64Array, ListArray};
use hashbrown::HashSet;
use skein_base::error::{Error, Result};
use skein_eval::Frame;
use skein_spans::{
    TraceId,
    otlp::assemble::entries,
    read::{ints, list_items},
    schema::Column,
};

use super::{ServiceCodes, SpanKey};

/// A link. It is a call if its target has a service other than `server` and `counted_client`.
#[derive(Debug, Clone, Copy)]
pub struct SpanLink {
    /// The row of the span that has the link.
    pub row: usize,
    /// The code of that span's service.
    pub server: u32,
    /// If the linked span is of this service, the span's parent stands for the call already.
    pub counted_client: Option<u32>,
    /// The linked span.
    pub target: SpanKey,
}

/// The links of a frame.
#[derive(Debug)]
pub struct FrameLinks<'a> {
    list: &'a ListArray,
    high: Int64Array,
    low: Int64Array,
    linked_ids: Int64Array,
    own_ids: &'a [i64],
    distances: &'a [i32],
    services: &'a ServiceCodes,
}

impl<'a> FrameLinks<'a> {
    /// `frame` must have loaded `LinkIds`, `SpanId` and `ParentDistance`. Errors: `Internal`, `Data`.
    pub fn of(frame: &'a Frame, services: &'a ServiceCodes) -> Result<Self> {
        let list = frame.loaded_links().ok_or_else(|| Error::internal("links are not loaded"))?;
        let items = list_items(list)?;
        Ok(Self {
            list,
            high: ints(&items, "trace_id_high")?.clone(),
            low: ints(&items, "trace_id_low")?.clone(),
            linked_ids: ints(&items, "span_id")?.clone(),
            own_ids: frame.ints(Column::SpanId)?.values(),
            distances: frame.small_ints(Column::ParentDistance)?.values(),
            services,
        })
    }

    /// Returns true if a span in `rows` has a link.
    #[inline]
    pub fn any_in(&self, rows: &Range<usize>) -> bool {
        let offsets = self.list.value_offsets();
        offsets[rows.start] < offsets[rows.end]
    }

    /// Returns the links of the trace in `rows`. Within a trace, a service counts each linked span
    /// once, and not at all if that span has called it as a parent.
    pub fn of_trace(&self, trace: TraceId, rows: Range<usize>) -> Vec<SpanLink> {
        let caller = |row: usize| self.services.caller(self.distances, row);
        let of_parent =
            |row: usize| Some((self.services.code(row)?, (trace, self.own_ids[caller(row)?])));
        let mut counted: HashSet<(u32, SpanKey)> = rows.clone().filter_map(of_parent).collect();
        let mut links = Vec::new();
        // The last span counts: one that polls a queue starts before the message is sent, and the
        // one that processes the message comes after it.
        for row in rows.rev() {
            let Some(server) = self.services.code(row) else { continue };
            let own = entries(self.list, row);
            for at in own.clone() {
                let linked = TraceId::from_halves(self.high.value(at), self.low.value(at));
                let target = (linked, self.linked_ids.value(at));
                if counted.insert((server, target)) {
                    let parent = caller(row).filter(|_| own.len() == 1 && linked == trace);
                    let counted_client = parent.and_then(|parent| self.services.code(parent));
                    links.push(SpanLink { row, server, counted_client, target });
                }
            }
        }
        links
    }
}
