//! Halves of calls that wait for the other half.
//!
//! The halves are the client span and the server span that it called. They meet under the same key,
//! in whichever order they come. The key is the trace id and the id of the client span.

use std::hash::{BuildHasher, Hash, Hasher};

use foldhash::fast::FixedState;
use hashbrown::HashTable;
use skein_spans::{SpanId, TraceId};
use smallvec::SmallVec;

use crate::spans::kinds;

/// Which half of a call a span is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Side {
    /// Kind client or producer.
    Client,
    /// Kind server or consumer.
    Server,
}

/// The key under which the two halves of a call meet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EdgeKey {
    /// The trace.
    pub trace_id: TraceId,
    /// The calling span.
    pub caller: SpanId,
}

impl Hash for EdgeKey {
    /// Hashes the ids as numbers. As bytes they would be hashed with their lengths, which takes
    /// longer.
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u128(u128::from_ne_bytes(self.trace_id.0));
        state.write_u64(u64::from_ne_bytes(self.caller.0));
    }
}

/// Returns which half of a call a span is, and its key. Returns None for kinds of spans that take
/// part in no call.
#[inline]
pub fn half_of_span(
    trace_id: TraceId,
    span_id: SpanId,
    parent_span_id: SpanId,
    kind: u8,
) -> Option<(Side, EdgeKey)> {
    match kind {
        kinds::CLIENT | kinds::PRODUCER => {
            Some((Side::Client, EdgeKey { trace_id, caller: span_id }))
        }
        kinds::SERVER | kinds::CONSUMER => {
            Some((Side::Server, EdgeKey { trace_id, caller: parent_span_id }))
        }
        _ => None,
    }
}

/// The value of the label `connection_type`: how a call reaches the other side.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum ConnectionType {
    /// A plain call.
    #[default]
    Direct,
    /// Through a queue.
    MessagingSystem,
    /// To a database, which leaves no span.
    Database,
    /// One side was not traced.
    VirtualNode,
}

impl ConnectionType {
    /// All values of the label, by the number of the type.
    pub const LABELS: [&str; 4] = ["", "messaging_system", "database", "virtual_node"];
}

/// The known facts about a call. `client` and `server` are the names of its two sides. Texts are
/// numbers in the tenant's dictionary, 0 until they are known.
#[derive(Debug, Clone, Default, PartialEq)]
#[allow(missing_docs)]
pub struct Edge {
    pub client: u32,
    pub server: u32,
    pub client_seconds: f64,
    pub server_seconds: f64,
    pub client_end_unix_nano: u64,
    pub server_start_unix_nano: u64,
    pub failed: bool,
    pub connection_type: ConnectionType,
    /// The name that one of the two spans gives to the other side, by `peer_attributes`.
    pub peer: u32,
    /// The server span has no parent, so its caller is a user if no other is found.
    pub is_root: bool,
    /// A filter policy excludes the client span, so the call is not counted.
    pub is_excluded: bool,
    /// The number of calls that this one stands for, if spans are sampled.
    pub weight: f64,
    /// Values of the configured dimensions; twice as many if client and server have their own.
    pub dimensions: SmallVec<u32, 4>,
}

impl Edge {
    /// Returns true if both sides are known.
    #[inline]
    pub fn is_complete(&self) -> bool {
        self.client != 0 && self.server != 0
    }
}

/// Calls of which only one half has arrived.
///
/// Most calls are complete a few spans later. So a new call takes the place that was freed last,
/// because this memory is still in the CPU's caches.
#[derive(Debug)]
pub struct Edges {
    calls: Vec<Waiting>,
    /// The places in `calls` that wait, by key.
    index: HashTable<u32>,
    /// The free places in `calls`. The last one is taken first.
    free: Vec<u32>,
    hasher: FixedState,
    waiting_max: usize,
}

#[derive(Debug)]
struct Waiting {
    key: EdgeKey,
    /// The time when the first half came.
    came_unix_milli: i64,
    edge: Edge,
}

impl Edges {
    /// Makes a store of at most `waiting_max` halves.
    pub fn new(waiting_max: usize) -> Self {
        Self {
            calls: Vec::new(),
            index: HashTable::new(),
            free: Vec::new(),
            hasher: FixedState::default(),
            waiting_max,
        }
    }

    /// Lets `update` add a half to the call under `key`. Returns the call if it is complete now.
    /// Errors: the half came first, and there is no room for it.
    #[inline]
    pub fn add(
        &mut self,
        key: EdgeKey,
        now_unix_milli: i64,
        update: impl FnOnce(&mut Edge),
    ) -> Result<Added, NoRoom> {
        let Self { calls, index, free, hasher, .. } = self;
        let hash = hasher.hash_one(key);
        if let Ok(entry) = index.find_entry(hash, |&at| calls[at as usize].key == key) {
            let edge = &mut calls[*entry.get() as usize].edge;
            update(edge);
            if !edge.is_complete() {
                return Ok(Added::Waits);
            }
            let edge = std::mem::take(edge);
            free.push(entry.remove().0);
            return Ok(Added::Complete(edge));
        }
        let mut edge = Edge::default();
        update(&mut edge);
        if edge.is_complete() {
            return Ok(Added::Complete(edge));
        }
        self.insert(key, now_unix_milli, edge)
    }

    /// Returns true if at least half of the room is taken.
    pub fn is_half_full(&self) -> bool {
        self.index.len() >= self.waiting_max.div_ceil(2)
    }

    /// Removes and returns a half of this side that waits under `key`.
    pub fn take(&mut self, key: EdgeKey, side: Side) -> Option<Edge> {
        let Self { calls, index, free, hasher, .. } = self;
        let is_meant = |&at: &u32| {
            let call = &calls[at as usize];
            call.key == key && (call.edge.client != 0) == (side == Side::Client)
        };
        let (at, _) = index.find_entry(hasher.hash_one(key), is_meant).ok()?.remove();
        free.push(at);
        Some(std::mem::take(&mut calls[at as usize].edge))
    }

    /// Lets a half wait, even if others wait under the same key. Errors: there is no room for it.
    #[inline]
    pub fn insert(
        &mut self,
        key: EdgeKey,
        now_unix_milli: i64,
        edge: Edge,
    ) -> Result<Added, NoRoom> {
        let Self { calls, index, free, hasher, waiting_max } = self;
        let hash = hasher.hash_one(key);
        if index.len() >= *waiting_max {
            return Err(NoRoom);
        }
        let call = Waiting { key, came_unix_milli: now_unix_milli, edge };
        let at = match free.pop() {
            Some(at) => {
                calls[at as usize] = call;
                at
            }
            None => {
                calls.push(call);
                calls.len() as u32 - 1
            }
        };
        index.insert_unique(hash, at, |&at| hasher.hash_one(calls[at as usize].key));
        Ok(Added::Began)
    }

    /// Removes the calls whose first half came before `unix_milli`, and returns them. Looks at all
    /// calls that wait, so once a second is often enough.
    pub fn expire(&mut self, unix_milli: i64) -> Vec<(EdgeKey, Edge)> {
        let Self { calls, index, free, .. } = self;
        let is_old = |at: &mut u32| calls[*at as usize].came_unix_milli < unix_milli;
        let first = free.len();
        free.extend(index.extract_if(is_old));
        let expired = free[first..].iter().map(|&at| {
            let call = &mut calls[at as usize];
            (call.key, std::mem::take(&mut call.edge))
        });
        expired.collect()
    }

    /// Returns every call that waits. Free places are returned too, as empty calls.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Edge> {
        self.calls.iter_mut().map(|call| &mut call.edge)
    }
}

/// The result of adding a half.
#[derive(Debug, PartialEq)]
pub enum Added {
    /// The other half was there already, so the call is complete.
    Complete(Edge),
    /// The half is the first one of its call.
    Began,
    /// This side of the call was known already. The call still waits for the span of the other
    /// side.
    Waits,
}

/// Too many halves wait.
#[derive(Debug, PartialEq)]
pub struct NoRoom;

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn key(trace: u8) -> EdgeKey {
        EdgeKey { trace_id: TraceId([trace; 16]), caller: SpanId([2; 8]) }
    }

    #[test]
    fn both_halves_of_a_call_meet() {
        let trace = TraceId([1; 16]);
        let (client, server, root) = (SpanId([2; 8]), SpanId([3; 8]), SpanId([9; 8]));
        let sent = half_of_span(trace, client, root, 3).unwrap();
        let received = half_of_span(trace, server, client, 2).unwrap();
        assert_eq!(sent.1, received.1);
        assert_eq!((sent.0, received.0), (Side::Client, Side::Server));
        assert_ne!(sent.1, half_of_span(TraceId([4; 16]), client, root, 4).unwrap().1);
        for kind in [0, 1] {
            assert_eq!(half_of_span(trace, client, root, kind), None);
        }
    }

    #[test]
    fn a_call_takes_the_place_of_one_that_is_complete() {
        let mut edges = Edges::new(2);
        edges.add(key(1), 0, |edge| edge.client = 1).unwrap();
        for trace in 2..200 {
            edges.add(key(trace), 0, |edge| edge.client = 2).unwrap();
            let added = edges.add(key(trace), 0, |edge| edge.server = 3).unwrap();
            assert!(matches!(added, Added::Complete(Edge { client: 2, server: 3, .. })));
        }
        assert_eq!((edges.calls.len(), edges.expire(1).len()), (2, 1));
    }

    #[test]
    fn a_call_is_complete_in_either_order_and_expires_alone() {
        let mut edges = Edges::new(2);
        assert_eq!(edges.add(key(1), 0, |edge| edge.server = 5).unwrap(), Added::Began);
        assert_eq!(edges.add(key(1), 5, |edge| edge.server = 6).unwrap(), Added::Waits);
        assert_eq!(edges.add(key(2), 5, |edge| edge.client = 7).unwrap(), Added::Began);
        assert_eq!(edges.add(key(3), 6, |edge| edge.client = 8), Err(NoRoom));
        let Added::Complete(edge) = edges.add(key(1), 10, |edge| edge.client = 1).unwrap() else {
            panic!("both halves came")
        };
        assert_eq!((edge.client, edge.server), (1, 6));
        // Another call under the key of the first: a client that called two servers.
        edges.add(key(1), 11, |edge| edge.server = 9).unwrap();
        let mut expired = |unix_milli| -> Vec<_> {
            edges
                .expire(unix_milli)
                .into_iter()
                .map(|(key, edge)| (key, edge.client, edge.server))
                .collect()
        };
        assert_eq!(expired(6), [(key(2), 7, 0)]);
        assert_eq!(expired(12), [(key(1), 0, 9)]);
    }
}
