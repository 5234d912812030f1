//! Detects clock skew: a server span cannot lie outside of the client span that waited for it.

use std::ops::Range;

use hashbrown::HashMap;

use crate::{
    labels::Label,
    statistics::quantile,
    visits::{Role, Visits},
};

/// Some SDKs round timestamps to milliseconds.
const TOLERANCE_NANOS: u64 = 1_000_000;

/// A clock is estimated from this many calls before and after a span.
const NEIGHBOURS: usize = 4;

/// Returns the nanoseconds by which the server's clock is ahead of the client's, given the Unix
/// nanoseconds of both spans of a successful call. Returns 0 if they show no skew.
pub fn clock_skew(client: Range<u64>, server: Range<u64>) -> i64 {
    let length = |span: &Range<u64>| span.end.saturating_sub(span.start);
    let outside =
        client.start.saturating_sub(server.start).max(server.end.saturating_sub(client.end));
    match length(&client).checked_sub(length(&server)) {
        Some(gap) if outside > TOLERANCE_NANOS => {
            server.start.wrapping_sub(client.start + gap / 2) as i64
        }
        _ => 0,
    }
}

/// Per machine, in time order: the start of each remote call, and the seconds by which the machine's
/// clock was ahead of its peer's.
#[derive(Default)]
pub(crate) struct Clocks<'a>(HashMap<&'a str, Vec<(u64, f64)>>);

impl<'a> Clocks<'a> {
    pub(crate) fn new(visits: &Visits<'a>) -> Self {
        let nodes = &visits.forest.nodes;
        let times = |node: usize| nodes[node].start_unix_nano..nodes[node].end_unix_nano();
        let calls = (0..nodes.len())
            .filter(|&node| visits.roles[node] == Role::Client && !nodes[node].failed)
            .map(|node| (node, clock_skew(times(node), times(node + 1)) as f64 / 1e9));
        let mut clocks = Self::default();
        if calls.clone().all(|(_, skew)| skew == 0.0) {
            return clocks;
        }
        for (client, skew) in calls {
            let (from, to) = (machine(visits, client), machine(visits, client + 1));
            if from != to {
                clocks.0.entry(from).or_default().push((times(client).start, -skew));
                clocks.0.entry(to).or_default().push((times(client + 1).start, skew));
            }
        }
        clocks.0.values_mut().for_each(|calls| calls.sort_by_key(|call| call.0));
        clocks
    }

    /// Returns the seconds of a message's wait that clock skew may explain.
    pub(crate) fn apparent_wait(
        &self,
        visits: &Visits<'a>,
        producer: usize,
        consumer: usize,
    ) -> f64 {
        let ahead = |node: usize, share: f64| {
            let Some(calls) = self.0.get(machine(visits, node)) else { return 0.0 };
            let start = visits.forest.nodes[node].start_unix_nano;
            let at = calls.partition_point(|call| call.0 < start);
            let near = &calls[at.saturating_sub(NEIGHBOURS)..(at + NEIGHBOURS).min(calls.len())];
            quantile(near.iter().map(|call| call.1), share)
        };
        // Around a jump, only some of the neighbouring calls are skewed.
        f64::max(ahead(consumer, 0.75) - ahead(producer, 0.25), 0.0)
    }
}

fn machine<'a>(visits: &Visits<'a>, node: usize) -> &'a str {
    let named = visits.label(node, Label::Node).or_else(|| visits.label(node, Label::Pod));
    named.unwrap_or(visits.forest.service(node))
}
