//! Corrects clock skew between the services of a trace before it is drawn.

use std::collections::{BTreeMap, HashMap};

use skein_proto::otlp::trace::v1::ResourceSpans;

use super::tree::Node;

/// The shifts that put each server span back into its client span.
#[derive(Default)]
pub(super) struct Skew<'a> {
    /// Per span id: the nanoseconds by which its clock is ahead.
    spans: HashMap<&'a [u8], i64>,
    /// The same for the first skewed call to each service.
    pub(super) services: BTreeMap<&'a str, i64>,
}

impl<'a> Skew<'a> {
    pub(super) fn find(nodes: &[Node<'a>]) -> Self {
        let mut skew = Self::default();
        for node in nodes.iter().filter(|node| node.skew_nanos != 0) {
            skew.spans.insert(&node.span.span_id[..], node.skew_nanos);
            skew.services.entry(node.service).or_insert(node.skew_nanos);
        }
        skew
    }

    /// Returns a corrected copy of the trace, or None if it has no skew.
    pub(super) fn corrected(&self, trace: &[ResourceSpans]) -> Option<Vec<ResourceSpans>> {
        let mut trace = (!self.spans.is_empty()).then(|| trace.to_vec())?;
        let scopes = trace.iter_mut().flat_map(|resource| &mut resource.scope_spans);
        for span in scopes.flat_map(|scope| &mut scope.spans) {
            let ahead = self.spans.get(&span.span_id[..]).copied().unwrap_or(0);
            let events = span.events.iter_mut().map(|event| &mut event.time_unix_nano);
            for time in events.chain([&mut span.start_time_unix_nano, &mut span.end_time_unix_nano])
            {
                *time = shifted(*time, ahead);
            }
        }
        Some(trace)
    }
}

/// A time of 0 is missing, and stays so.
fn shifted(unix_nano: u64, ahead: i64) -> u64 {
    if unix_nano == 0 { 0 } else { unix_nano.saturating_add_signed(ahead.saturating_neg()) }
}
