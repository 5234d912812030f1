//! Renders a page of a trace. The heads of the spans are enough to rank them, so only the spans on
//! the page are read from their columns.

use std::cmp::Reverse;

use prost::Message;
use serde_json::Value;
use skein_base::{error::Result, memory::Reservation};
use skein_proto::otlp::trace::v1::status::StatusCode;
use skein_spans::{otlp::trace::SpanHead, times::duration_nanos};

use super::pages::{self, List, Listing, Page, Shortener};
use crate::{
    llm,
    trace_pieces::{Form, TraceAnswer, TracePieces},
};

/// A span is in memory this many times while it is rendered: as a message, and twice as JSON.
const RENDERING_FACTOR: usize = 3;

/// Returns a page of a trace. `memory` grows with the work. Errors: `Data`, `Exhausted`.
pub(super) fn render(answer: TraceAnswer, page: Page, memory: &Reservation) -> Result<String> {
    if (page.offset, page.limit, page.chars_max) == (0, None, usize::MAX) {
        let mut text = String::new();
        for piece in TracePieces::new(answer, Form::Llm)? {
            let piece = piece?;
            memory.grow(piece.len())?;
            // Pieces end between spans.
            text.push_str(&String::from_utf8_lossy(&piece));
        }
        return Ok(text);
    }
    let spans = Spans { answer: &answer, ranked: ranked(answer.found.spans.heads()), memory };
    pages::fill(&spans, List::Spans, page, &memory.another())
}

/// Returns the positions of `heads`: roots, then errors, then the longest. Equal spans are taken from
/// all scopes in turn.
fn ranked(heads: &[SpanHead]) -> Vec<usize> {
    let scopes = heads.chunk_by(|one, next| one.place == next.place);
    let in_scopes = scopes.flat_map(|scope| scope.iter().enumerate());
    let rank = |(at, (in_scope, head)): (usize, (usize, &SpanHead))| {
        let span = &head.outline;
        let is_healthy = span.status_code != StatusCode::Error as i32;
        let duration = duration_nanos(span.start_unix_nano, span.end_unix_nano).unwrap_or(0);
        (span.parent_span_id.is_some(), is_healthy, Reverse(duration), in_scope, at)
    };
    let mut ranks: Vec<_> = in_scopes.enumerate().map(rank).collect();
    ranks.sort_unstable();
    ranks.into_iter().map(|(.., at)| at).collect()
}

struct Spans<'a> {
    answer: &'a TraceAnswer,
    ranked: Vec<usize>,
    memory: &'a Reservation,
}

impl Listing for Spans<'_> {
    fn total(&self) -> usize {
        self.ranked.len()
    }

    fn item(&self, rank: usize, shortener: &mut Shortener) -> Result<Value> {
        let trace = &self.answer.found.spans;
        let span = trace.span(&trace.heads()[self.ranked[rank]])?;
        self.memory.settle(span.encoded_len() * RENDERING_FACTOR)?;
        Ok(shortener.shortened(&llm::span(&span)))
    }

    fn response(&self, items: Vec<(usize, Value)>, shortener: &mut Shortener) -> Value {
        let trace = &self.answer.found.spans;
        let mut items: Vec<(usize, Value)> =
            items.into_iter().map(|(rank, item)| (self.ranked[rank], item)).collect();
        items.sort_by_key(|(at, _)| *at);
        let place = |item: &(usize, Value)| trace.heads()[item.0].place;
        let mut services: Vec<Value> = Vec::new();
        for of_resource in items.chunk_by_mut(|a, b| place(a).resource == place(b).resource) {
            let resource = trace.resource(place(&of_resource[0]));
            let mut scopes: Vec<Value> = Vec::new();
            for of_scope in of_resource.chunk_by_mut(|a, b| place(a) == place(b)) {
                let scope = llm::scope(trace.scope(place(&of_scope[0])), Vec::new());
                let mut scope = shortener.shortened(&scope);
                scope["spans"] = of_scope.iter_mut().map(|(_, span)| span.take()).collect();
                scopes.push(scope);
            }
            let mut service = shortener.shortened(&llm::service(resource, Vec::new()));
            service["scopes"] = scopes.into();
            services.push(service);
        }
        self.answer.for_llm(services)
    }
}
