//! Drops the calls of a row group that the edges of one service do not depend on.
//!
//! The names of peers and the searches depend on which services exist, and on which addresses each of
//! them calls. One call, a *sample*, is enough to show that, and it needs no times. The numbers of the other
//! edges are wrong afterwards, so the window function leaves these edges out.
//!
//! A sample names the first and the last trace that show the same. So the cached calls of a row group
//! usually stay valid when late spans move some of its traces elsewhere.
//!
//! Calls are dropped before their columns are made, because most of them belong to other edges.

use std::hash::Hash;

use arrow::{
    array::{ArrayRef, BooleanArray, Int32Array, StringArray, UInt32Array},
    buffer::BooleanBuffer,
    compute::nullif,
    record_batch::RecordBatch,
};
use hashbrown::HashMap;
use skein_base::{conventions::split_port, error::Result};
use skein_eval::Frame;
use skein_series::cache::TraceRun;
use skein_summary::calls::{Address, Peer, PeerSpan, PeerSpans, Role, ServiceCodes};

use crate::{
    arrays::{dictionary, only_used},
    call_rows::needs_times,
    calls::Calls,
    columns::{Content, Selection},
    scan::{SpanRows, SqlScan, TracedRows},
};

/// Describes the remaining calls of a row group. The samples come last.
#[derive(Default)]
pub(crate) struct OtherCalls {
    /// One for each call. None if nothing is thinned out.
    runs: Option<Vec<TraceRun>>,
    first_sample: usize,
    /// The clients and the servers, if they differ from those of the spans.
    ends: Option<(ArrayRef, ArrayRef)>,
}

impl OtherCalls {
    /// Keeps those `selected` calls between services that the [bounds](crate::pushdown::ScanBounds::edges_of)
    /// of `scan` need. Errors: `Internal`, `Data`.
    pub(crate) fn thin_calls(
        scan: &SqlScan,
        frame: &Frame,
        selected: &mut Selection,
    ) -> Result<Self> {
        let service = scan.bounds.edges_of.as_deref().filter(|_| scan.rows == SpanRows::Calls);
        let Some(service) = service else { return Ok(Self::default()) };
        let calls = Calls::of(frame)?;
        let services = &calls.services;
        let rows = selected.rows(frame.len());
        let all = rows.values().iter().filter_map(|&row| {
            let client = services.code(calls.parent(row as usize)?)?;
            Some(Call { row, client, server: services.code(row as usize)? })
        });
        let (kept, thinned) = needed_calls(all, code_of(services, service));
        let names = StringArray::from_iter_values(services.names.iter());
        let end = |code: fn(&Call) -> u32| {
            let keys = Int32Array::from_iter_values(kept.iter().map(|call| code(call) as i32));
            // The frame also has the services of deleted traces.
            only_used(&dictionary(keys, names.clone())?)
        };
        let ends = (end(|call| call.client)?, end(|call| call.server)?);
        *selected =
            Selection::of(Some(UInt32Array::from_iter_values(kept.iter().map(|it| it.row))));
        Ok(Self { ends: Some(ends), ..thinned })
    }

    /// Works like [`thin_calls`](Self::thin_calls) for the calls to peers.
    pub(crate) fn thin_peer_calls(
        scan: &SqlScan,
        services: &ServiceCodes,
        found: &mut PeerSpans,
    ) -> Self {
        let Some(service) = scan.bounds.edges_of.as_deref() else { return Self::default() };
        let own = code_of(services, service);
        let may_be_own =
            |peer: &Peer| Address::parse(&peer.name).is_none_or(|it| may_lead_to(&it, service));
        let is_own_peer: Vec<bool> = found.peers.iter().map(may_be_own).collect();
        let mut thinning: Thinning<u64, PeerSpan> = Thinning::new(2 * found.peers.len());
        for &span in &found.spans {
            if own == Some(span.client) || is_own_peer[span.peer as usize] {
                thinning.keep(span.row, span);
            } else {
                let key = (u64::from(span.client) << 32) | u64::from(span.peer);
                thinning.sample(key, span.row, span);
            }
        }
        let (kept, thinned) = thinning.into_calls();
        found.spans = kept;
        thinned
    }

    /// Completes `calls`, the batch of all remaining ones. Samples lose their durations and waits, because
    /// each of their edges would get sketches and percentiles. Errors: `Internal`.
    pub(crate) fn finish(self, scan: &SqlScan, calls: RecordBatch) -> Result<TracedRows> {
        if self.runs.is_none() {
            return Ok((Some(calls), None));
        }
        let is_sample = BooleanBuffer::collect_bool(calls.num_rows(), |at| at >= self.first_sample);
        let is_sample = BooleanArray::new(is_sample, None);
        let mut arrays: Vec<ArrayRef> = calls.columns().to_vec();
        for (column, values) in scan.columns.iter().zip(&mut arrays) {
            match (&column.content, &self.ends) {
                (Content::CallClient, Some((clients, _))) => values.clone_from(clients),
                (Content::Service, Some((_, servers))) => values.clone_from(servers),
                _ if needs_times(std::slice::from_ref(column)) => {
                    *values = nullif(values.as_ref(), &is_sample)?;
                }
                _ => {}
            }
        }
        Ok((Some(RecordBatch::try_new(calls.schema(), arrays)?), self.runs))
    }
}

/// Collects the calls that stay, and one sample for each key.
struct Thinning<K, T> {
    kept: Vec<(T, TraceRun)>,
    samples: Vec<(T, TraceRun)>,
    positions: HashMap<K, u32>,
}

impl<K: Eq + Hash, T> Thinning<K, T> {
    fn new(expected_keys: usize) -> Self {
        Self {
            kept: Vec::new(),
            samples: Vec::new(),
            positions: HashMap::with_capacity(expected_keys),
        }
    }

    fn keep(&mut self, row: u32, call: T) {
        self.kept.push((call, TraceRun::of_trace(row, 1)));
    }

    fn sample(&mut self, key: K, row: u32, call: T) {
        let samples = &mut self.samples;
        let at = *self.positions.entry(key).or_insert_with(|| {
            samples.push((call, TraceRun::of_trace(row, 1)));
            samples.len() as u32 - 1
        });
        samples[at as usize].1.share_with(row);
    }

    fn into_calls(self) -> (Vec<T>, OtherCalls) {
        let first_sample = self.kept.len();
        let (calls, runs): (Vec<T>, Vec<TraceRun>) =
            self.kept.into_iter().chain(self.samples).unzip();
        (calls, OtherCalls { runs: Some(runs), first_sample, ends: None })
    }
}

/// The row of a called span, and the codes of both services.
#[derive(Clone, Copy)]
struct Call {
    row: u32,
    client: u32,
    server: u32,
}

fn code_of(services: &ServiceCodes, service: &str) -> Option<u32> {
    services.names.iter().position(|name| name == service).map(|at| at as u32)
}

/// Returns all calls from or to `own`, and a sample for each service that has other calls.
fn needed_calls(calls: impl Iterator<Item = Call>, own: Option<u32>) -> (Vec<Call>, OtherCalls) {
    let mut thinning: Thinning<u32, Call> = Thinning::new(0);
    for call in calls {
        let Call { row, client, server } = call;
        if own == Some(client) || own == Some(server) {
            thinning.keep(row, call);
            continue;
        }
        // A sample has its service at both ends. So it depends on no partner, and all row groups add
        // to the same few groups of the aggregate.
        for service in [client, server] {
            thinning.sample(service, row, Call { row, client: service, server: service });
        }
    }
    thinning.into_calls()
}

/// Returns false if no graph can put the spans with `address` on an edge to `server`. It must agree with
/// [`Peers::name`](super::peers::Peers::name).
fn may_lead_to(address: &Address<'_>, server: &str) -> bool {
    match address.role {
        Role::Answered => address.callee == server,
        Role::Nested => false,
        // Any service may answer at a host. The name of a database begins with its host.
        Role::Call | Role::Refused => {
            address.system.is_empty() || server.starts_with(split_port(address.name).0)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_own_calls_stay_and_one_sample_of_each_other_service() {
        let ends = [(2, 3), (0, 1), (1, 2), (4, 0), (1, 2), (0, 1), (1, 3), (2, 3)];
        let calls = (0..).zip(ends).map(|(row, (client, server))| Call { row, client, server });
        let (kept, thinned) = needed_calls(calls, Some(0));
        let ends: Vec<(u32, u32)> = kept.iter().map(|call| (call.client, call.server)).collect();
        assert_eq!(ends, [(0, 1), (4, 0), (0, 1), (2, 2), (3, 3), (1, 1)]);
        assert_eq!(thinned.first_sample, 3);
        let runs = thinned.runs.iter().flatten();
        let spans: Vec<(u32, u32)> = runs.map(|run| (run.first_span, run.last_span)).collect();
        assert_eq!(spans, [(1, 1), (3, 3), (5, 5), (0, 7), (0, 7), (2, 6)]);
    }
}
