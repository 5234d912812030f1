//! Drops the calls of a row group that the edges of one service do not depend on.
//!
//! The names of peers and the searches depend on which services exist, and on which addresses each of
//! them calls. One call is enough to show that, and it needs no times. The numbers of the other edges are
//! wrong afterwards, so the window function leaves these edges out.
//!
//! Calls are dropped before their columns are made, because most of them belong to other edges.

use arrow::{
    array::{ArrayRef, BooleanArray, UInt32Array},
    compute::nullif,
    record_batch::RecordBatch,
};
use hashbrown::HashSet;
use skein_base::{conventions::split_port, error::Result};
use skein_eval::Frame;
use skein_summary::calls::{Address, Peer, PeerSpan, PeerSpans, Role, ServiceCodes};

use crate::{
    call_rows::needs_times,
    calls::Calls,
    columns::Selection,
    scan::{SpanRows, SqlScan},
};

/// Says for each remaining call whether it belongs to another edge. None if nothing is thinned out.
pub(crate) struct OtherCalls(Option<BooleanArray>);

impl OtherCalls {
    /// Keeps those `selected` calls between services that the [bounds](crate::pushdown::ScanBounds::edges_of)
    /// of `scan` need. Errors: `Internal`, `Data`.
    pub(crate) fn thin_calls(
        scan: &SqlScan,
        frame: &Frame,
        selected: &mut Selection,
    ) -> Result<Self> {
        let service = scan.bounds.edges_of.as_deref().filter(|_| scan.rows == SpanRows::Calls);
        let Some(service) = service else { return Ok(Self(None)) };
        let calls = Calls::of(frame)?;
        let services = &calls.services;
        let rows = selected.rows(frame.len());
        let all = rows.values().iter().filter_map(|&row| {
            let client = services.code(calls.parent(row as usize)?)?;
            Some(Call { row, client, server: services.code(row as usize)? })
        });
        let kept = needed_calls(all, code_of(services, service), services.names.len());
        *selected = Selection::of(Some(UInt32Array::from_iter_values(kept.iter().map(|it| it.0))));
        Ok(Self(Some(kept.iter().map(|it| Some(it.1)).collect())))
    }

    /// Works like [`thin_calls`](Self::thin_calls) for the calls to peers.
    pub(crate) fn thin_peer_calls(
        scan: &SqlScan,
        services: &ServiceCodes,
        found: &mut PeerSpans,
    ) -> Self {
        let Some(service) = scan.bounds.edges_of.as_deref() else { return Self(None) };
        let own = code_of(services, service);
        let may_be_own =
            |peer: &Peer| Address::parse(&peer.name).is_none_or(|it| may_lead_to(&it, service));
        let is_own_peer: Vec<bool> = found.peers.iter().map(may_be_own).collect();
        let is_other =
            |span: &PeerSpan| own != Some(span.client) && !is_own_peer[span.peer as usize];
        let mut seen: HashSet<(u32, u32)> = HashSet::with_capacity(found.peers.len());
        found.spans.retain(|span| !is_other(span) || seen.insert((span.client, span.peer)));
        Self(Some(found.spans.iter().map(|span| Some(is_other(span))).collect()))
    }

    /// Removes the durations and waits of the other calls from `calls`, the batch of all remaining ones.
    /// Each of their edges would get sketches and percentiles. Errors: `Internal`.
    pub(crate) fn without_times(self, scan: &SqlScan, calls: RecordBatch) -> Result<RecordBatch> {
        let Some(is_other) = self.0.filter(|_| needs_times(&scan.columns)) else {
            return Ok(calls);
        };
        let mut arrays: Vec<ArrayRef> = calls.columns().to_vec();
        for (column, values) in scan.columns.iter().zip(&mut arrays) {
            if needs_times(std::slice::from_ref(column)) {
                *values = nullif(values.as_ref(), &is_other)?;
            }
        }
        Ok(RecordBatch::try_new(calls.schema(), arrays)?)
    }
}

/// The row of a called span, and the codes of both services.
struct Call {
    row: u32,
    client: u32,
    server: u32,
}

fn code_of(services: &ServiceCodes, service: &str) -> Option<u32> {
    services.names.iter().position(|name| name == service).map(|at| at as u32)
}

/// Returns the ascending rows of all calls from or to `own`, and of one other call for each service that
/// has any. These come with true. There are `service_count` codes.
fn needed_calls(
    calls: impl Iterator<Item = Call>,
    own: Option<u32>,
    service_count: usize,
) -> Vec<(u32, bool)> {
    const NO_CALL: u64 = u64::MAX;
    let mut kept: Vec<(u32, bool)> = Vec::new();
    // Each service keeps a call with its first partner by name. So all row groups choose much the same
    // edges, and the aggregate has few groups.
    let mut chosen = vec![NO_CALL; service_count];
    for Call { row, client, server } in calls {
        if own == Some(client) || own == Some(server) {
            kept.push((row, false));
            continue;
        }
        for (service, partner) in [(client, server), (server, client)] {
            let first = &mut chosen[service as usize];
            *first = (*first).min((u64::from(partner) << 32) | u64::from(row));
        }
    }
    kept.extend(chosen.into_iter().filter(|&it| it != NO_CALL).map(|it| (it as u32, true)));
    kept.sort_unstable();
    kept.dedup();
    kept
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
    fn all_own_calls_stay_and_one_call_of_each_other_service() {
        let ends = [(2, 3), (0, 1), (1, 2), (4, 0), (1, 2), (0, 1), (1, 3), (2, 3)];
        let calls = || (0..).zip(ends).map(|(row, (client, server))| Call { row, client, server });
        assert_eq!(
            needed_calls(calls(), Some(0), 6),
            [(1, false), (2, true), (3, false), (5, false), (6, true)]
        );
        assert_eq!(needed_calls(calls(), None, 6), [(1, true), (2, true), (3, true), (6, true)]);
    }
}
