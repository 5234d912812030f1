//! Separates the client span and the server span of a call if they have the same id, as Zipkin
//! allows. Grafana finds spans by their id, and would otherwise draw one of them twice. Only the
//! answer changes; stored spans keep their ids.

use skein_proto::otlp::trace::v1::span::SpanKind;
use skein_spans::otlp::{reader::SpanOutline, trace::TraceSpans};

/// A server span that had the id of a client span. The fields are in the order of sorting.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Server {
    shared_id: u64,
    start_unix_nano: u64,
    own_id: u64,
}

/// Gives each server span with the id of a client span the lowest unused id, and makes it a child
/// of the client. The children of the shared id become children of the server.
pub(crate) fn separate(trace: &mut TraceSpans) {
    let spans = || trace.heads().iter().map(|head| &head.outline);
    let clients = spans().filter(|span| span.kind == SpanKind::Client as i32);
    let clients = sorted(clients.map(|span| span.span_id));
    let is_shared = |span: &SpanOutline| {
        span.kind == SpanKind::Server as i32 && clients.binary_search(&span.span_id).is_ok()
    };
    if !spans().any(is_shared) {
        return;
    }
    // The id of a missing parent counts as used. Otherwise a server would adopt its orphans.
    let used = sorted(spans().flat_map(|span| [span.span_id, span.parent_span_id.unwrap_or(0)]));
    let unused = (1_u64..).filter(|id| used.binary_search(id).is_err());
    let (mut shared, others): (Vec<_>, Vec<_>) =
        trace.outlines_mut().partition(|span| is_shared(span));
    // The new ids must not depend on the order in which the spans are stored.
    shared.sort_by_key(|span| (span.start_unix_nano, span.span_id));
    let servers = sorted(shared.into_iter().zip(unused).map(|(span, own_id)| {
        let shared_id = std::mem::replace(&mut span.span_id, own_id);
        span.parent_span_id = Some(shared_id);
        Server { shared_id, start_unix_nano: span.start_unix_nano, own_id }
    }));
    // A client that names itself as its parent would form a cycle with its server.
    for span in others.into_iter().filter(|span| span.parent_span_id != Some(span.span_id)) {
        if let Some(server) = parent_of(span, &servers) {
            span.parent_span_id = Some(server.own_id);
        }
    }
}

/// Returns the server that had the id of the parent of `child`. If a proxy has repeated a call,
/// there are several. Then the last one that began before the child is its parent, else the first.
fn parent_of<'a>(child: &SpanOutline, servers: &'a [Server]) -> Option<&'a Server> {
    let id = child.parent_span_id?;
    let later = servers.partition_point(|server| {
        (server.shared_id, server.start_unix_nano) <= (id, child.start_unix_nano)
    });
    servers[later.saturating_sub(1)..].iter().take(2).find(|server| server.shared_id == id)
}

fn sorted<T: Ord>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut items: Vec<T> = items.collect();
    items.sort_unstable();
    items
}
