//! Drops the calls of a row group that the edges of one service do not depend on.
//!
//! The names of peers and the searches depend on which services exist, and on which addresses each of
//! them calls. One call is enough to show that, and it needs no times. The numbers of the other edges are
//! wrong afterwards, so the window function leaves these edges out.

use arrow::{
    array::{ArrayRef, BooleanArray, StringArray},
    buffer::BooleanBuffer,
    compute::{filter_record_batch, nullif},
    record_batch::RecordBatch,
};
use hashbrown::HashSet;
use skein_base::{
    conventions::split_port,
    error::Result,
    memory::{Pool, Reservation},
};
use skein_spans::read::Texts;
use skein_summary::calls::{Address, Role};

use crate::{
    call_rows::needs_times,
    columns::Content,
    scan::{SpanRows, SqlScan},
};

/// Stands for all services in a pair of dictionary keys.
const ANY: i32 = -1;

/// Returns those `calls` of `scan` that its [bounds](crate::pushdown::ScanBounds::edges_of) need.
/// Errors: `Exhausted`.
pub(crate) fn thinned(scan: &SqlScan, calls: RecordBatch, pool: &Pool) -> Result<RecordBatch> {
    let Some(service) = scan.bounds.edges_of.as_deref() else { return Ok(calls) };
    let texts = |content: Content| {
        let at = scan.columns.iter().position(|column| column.content == content)?;
        Texts::of(calls.column(at)).ok()
    };
    let ends = texts(Content::CallClient).zip(texts(Content::Service));
    let Some((Texts::Dictionary(clients, client_names), Texts::Dictionary(servers, server_names))) =
        ends
    else {
        return Ok(calls);
    };
    let has_addresses = scan.rows == SpanRows::PeerCalls;
    let is_own_client = flags_of(&client_names, |name| name == service);
    let is_own_server = flags_of(&server_names, |name| {
        let address = Address::parse(name).filter(|_| has_addresses);
        address.map_or(name == service, |address| may_lead_to(&address, service))
    });
    let keys_of = |row: usize| (clients.keys().value(row), servers.keys().value(row));
    let is_other = BooleanBuffer::collect_bool(calls.num_rows(), |row| {
        let (client, server) = keys_of(row);
        !is_own_client[client as usize] && !is_own_server[server as usize]
    });
    let mut seen: HashSet<(i32, i32)> = HashSet::new();
    let kept = BooleanBuffer::collect_bool(calls.num_rows(), |row| {
        let (client, server) = keys_of(row);
        if !is_other.value(row) {
            true
        } else if has_addresses {
            seen.insert((client, server))
        } else {
            seen.insert((client, ANY)) | seen.insert((ANY, server))
        }
    });
    let calls = without_times(scan, calls, &BooleanArray::new(is_other, None))?;
    let kept = filter_record_batch(&calls, &BooleanArray::new(kept, None))?;
    drop(calls);
    Reservation::new("rows of a SQL scan", pool).attach(kept)
}

/// Removes the durations and waits of `rows`. Each of their edges would get sketches and percentiles.
fn without_times(scan: &SqlScan, calls: RecordBatch, rows: &BooleanArray) -> Result<RecordBatch> {
    let mut arrays: Vec<ArrayRef> = calls.columns().to_vec();
    for (column, values) in scan.columns.iter().zip(&mut arrays) {
        if needs_times(std::slice::from_ref(column)) {
            *values = nullif(values.as_ref(), rows)?;
        }
    }
    Ok(RecordBatch::try_new(calls.schema(), arrays)?)
}

fn flags_of(names: &StringArray, test: impl Fn(&str) -> bool) -> Vec<bool> {
    names.iter().map(|name| name.is_some_and(&test)).collect()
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
