//! [`TraceSpans`]: the answer to a request for a trace.
//!
//! The spans stay in the columns from which they were read, and only a small head exists for each.
//! Heads are enough to count, sort, cut and re-parent spans. A writer then reads one span at a time
//! into a [`SpanBuffer`], so the trace never exists as messages.

use std::{mem::take, sync::Arc};

use arrow::record_batch::RecordBatch;
use skein_base::{error::Result, memory::Reservation, stop};
use skein_proto::otlp::trace::v1::{ResourceSpans, ScopeSpans, Span};

use super::{
    assemble::{Place, Places},
    reader::{SpanBuffer, SpanOutline, SpanReader, set_id},
};
use crate::{TraceId, read::small_ints, shared::SharedSnapshot, weight::span_bytes};

/// Grows `memory` to at least `bytes`, in steps, so that it does not grow for each span.
fn reserve(memory: &Reservation, bytes: usize) -> Result<()> {
    if bytes > memory.bytes() { memory.settle(bytes + bytes / 16) } else { Ok(()) }
}

/// One span of a [`TraceSpans`].
#[derive(Debug, Clone, Copy)]
pub struct SpanHead {
    /// Its resource and scope in [`TraceSpans::frame`].
    pub place: Place,
    /// A change of its ids changes those of the span.
    pub outline: SpanOutline,
    body: Body,
}

/// Where the fields of a span are.
#[derive(Debug, Clone, Copy)]
enum Body {
    Row(u32),
    Message(u32),
}

/// The columns of one or more traces.
#[derive(Debug, Clone, Copy)]
pub struct TraceColumns<'a> {
    /// The batch of `reader`.
    pub batch: &'a RecordBatch,
    /// Reads the rows of the traces.
    pub reader: &'a Arc<SpanReader>,
    /// The table that resource ids refer to.
    pub resources: &'a SharedSnapshot,
    /// The table that scope ids refer to.
    pub scopes: &'a SharedSnapshot,
}

/// The spans of one trace, grouped by resource and scope.
#[derive(Debug, Default)]
pub struct TraceSpans {
    frame: Vec<ResourceSpans>,
    /// Ascending by place.
    heads: Vec<SpanHead>,
    columns: Option<(TraceId, Arc<SpanReader>)>,
    /// The spans that came as messages, or were changed one by one.
    messages: Vec<Span>,
    /// These are applied to each span that is read.
    changes: Vec<fn(&mut Span)>,
}

impl TraceSpans {
    /// Returns `rows` of `columns` as the trace `id`. Resources and scopes are in the order of their
    /// first span. Sets `memory` to what the trace takes besides the columns. Errors: `Data`,
    /// `Exhausted`.
    pub fn of_rows(
        id: TraceId,
        columns: TraceColumns<'_>,
        rows: impl Iterator<Item = usize>,
        memory: &Reservation,
    ) -> Result<Self> {
        let resource_ids = small_ints(columns.batch, "resource_id")?;
        let scope_ids = small_ints(columns.batch, "scope_id")?;
        let mut places = Places::default();
        let mut heads: Vec<SpanHead> = Vec::new();
        for row in rows {
            if row % stop::ROWS_BETWEEN_CHECKS == 0 {
                stop::check()?;
            }
            let resource = (columns.resources, resource_ids.value(row));
            let place = places.find(resource, (columns.scopes, scope_ids.value(row)))?;
            let outline = columns.reader.outline(row)?;
            heads.push(SpanHead { place, outline, body: Body::Row(row as u32) });
            reserve(memory, places.bytes + heads.capacity() * size_of::<SpanHead>())?;
        }
        heads.sort_by_key(|head| head.place);
        heads.shrink_to_fit();
        memory.settle(places.bytes + size_of_val(&*heads))?;
        let columns = Some((id, columns.reader.clone()));
        Ok(Self { frame: places.frame, heads, columns, ..Self::default() })
    }

    /// Returns true if the trace has no span.
    pub fn is_empty(&self) -> bool {
        self.heads.is_empty()
    }

    /// Returns the number of spans.
    pub fn span_count(&self) -> usize {
        self.heads.len()
    }

    /// Returns the resources and their scopes, with empty lists of spans. After a
    /// [`truncate`](Self::truncate), some may belong to no span.
    pub fn frame(&self) -> &[ResourceSpans] {
        &self.frame
    }

    /// Returns the resource at `place`, with empty lists of spans.
    pub fn resource(&self, place: Place) -> &ResourceSpans {
        &self.frame[place.resource as usize]
    }

    /// Returns the scope at `place`, with an empty list of spans.
    pub fn scope(&self, place: Place) -> &ScopeSpans {
        &self.resource(place).scope_spans[place.scope as usize]
    }

    /// Returns the spans, ascending by place.
    pub fn heads(&self) -> &[SpanHead] {
        &self.heads
    }

    /// Returns the spans of each resource that has any.
    pub fn by_resource(&self) -> impl Iterator<Item = &[SpanHead]> {
        self.heads.chunk_by(|one, next| one.place.resource == next.place.resource)
    }

    /// Returns the outlines of all spans, to change their ids.
    pub fn outlines_mut(&mut self) -> impl Iterator<Item = &mut SpanOutline> {
        self.heads.iter_mut().map(|head| &mut head.outline)
    }

    /// Keeps the first `count` spans.
    pub fn truncate(&mut self, count: usize) {
        self.heads.truncate(count);
    }

    /// Adds an empty message for each missing resource, scope and status.
    pub fn complete(&mut self) {
        for resource in &mut self.frame {
            resource.resource.get_or_insert_default();
            resource.scope_spans.iter_mut().for_each(|it| _ = it.scope.get_or_insert_default());
        }
        self.change_each(|span| _ = span.status.get_or_insert_default());
    }

    /// Applies `change` to each span when it is read. It must keep the outline, and may be applied to
    /// its own result.
    pub fn change_each(&mut self, change: fn(&mut Span)) {
        self.changes.push(change);
    }

    /// Applies `change` to the first span, if there is one. It must keep the outline. Errors: `Data`.
    pub fn change_first(&mut self, change: impl FnOnce(&mut Span)) -> Result<()> {
        let Some(head) = self.heads.first() else { return Ok(()) };
        let mut span = self.span(head)?;
        change(&mut span);
        self.heads[0].body = Body::Message(self.messages.len() as u32);
        self.messages.push(span);
        Ok(())
    }

    /// Writes the span of `head` into `buffer`, and returns it. Errors: `Data`.
    pub fn read<'b>(&self, head: &SpanHead, buffer: &'b mut SpanBuffer) -> Result<&'b mut Span> {
        let span = match (head.body, &self.columns) {
            (Body::Row(row), Some((id, reader))) => {
                let span = reader.read(row as usize, buffer)?;
                set_id(&mut span.trace_id, Some(id.0));
                span
            }
            (Body::Message(at), _) => {
                buffer.span.clone_from(&self.messages[at as usize]);
                &mut buffer.span
            }
            (Body::Row(_), None) => unreachable!("only a trace with columns has rows"),
        };
        let stored = SpanOutline::of(span);
        if stored.span_id != head.outline.span_id {
            set_id(&mut span.span_id, Some(head.outline.span_id.to_be_bytes()));
        }
        if stored.parent_span_id != head.outline.parent_span_id {
            set_id(&mut span.parent_span_id, head.outline.parent_span_id.map(u64::to_be_bytes));
        }
        for change in &self.changes {
            change(span);
        }
        Ok(span)
    }

    /// Returns the span of `head` as a message of its own. Errors: `Data`.
    pub fn span(&self, head: &SpanHead) -> Result<Span> {
        self.read(head, &mut SpanBuffer::default()).map(take)
    }

    /// Returns the whole trace as messages, and sets `memory` to their size. They take several times
    /// the memory of the columns. Errors: `Data`, `Exhausted`.
    pub fn messages(&self, memory: &Reservation) -> Result<Vec<ResourceSpans>> {
        let mut bytes = crate::weight::trace_bytes(&self.frame);
        reserve(memory, bytes)?;
        let mut trace = self.frame.clone();
        for heads in self.heads.chunk_by(|one, next| one.place == next.place) {
            let Place { resource, scope } = heads[0].place;
            let spans = &mut trace[resource as usize].scope_spans[scope as usize].spans;
            spans.reserve_exact(heads.len());
            for heads in heads.chunks(stop::ROWS_BETWEEN_CHECKS) {
                stop::check()?;
                for head in heads {
                    let span = self.span(head)?;
                    bytes += size_of::<Span>() + span_bytes(&span);
                    reserve(memory, bytes)?;
                    spans.push(span);
                }
            }
        }
        trace.retain_mut(|resource| {
            resource.scope_spans.retain(|scope| !scope.spans.is_empty());
            !resource.scope_spans.is_empty()
        });
        memory.settle(bytes)?;
        Ok(trace)
    }
}

impl From<Vec<ResourceSpans>> for TraceSpans {
    fn from(mut frame: Vec<ResourceSpans>) -> Self {
        let mut heads: Vec<SpanHead> = Vec::new();
        let mut messages: Vec<Span> = Vec::new();
        for (resource, of_resource) in (0..).zip(&mut frame) {
            for (scope, of_scope) in (0..).zip(&mut of_resource.scope_spans) {
                for span in take(&mut of_scope.spans) {
                    let place = Place { resource, scope };
                    let body = Body::Message(messages.len() as u32);
                    heads.push(SpanHead { place, outline: SpanOutline::of(&span), body });
                    messages.push(span);
                }
            }
        }
        Self { frame, heads, messages, ..Self::default() }
    }
}
