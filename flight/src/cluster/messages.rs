//! The messages with which processes ask each other about live spans. They use `DoAction` of Arrow
//! Flight: the body of a question is a protobuf message, and the answer is a stream of messages.
//!
//! | action | body | answer |
//! |---|---|---|
//! | [`LIVE`] | [`LiveRequest`] | [`LivePiece`]s: the generations and their trace ids |
//! | [`TRACES`] | [`TracesRequest`] | [`BlockPiece`]s: traces of one generation |
//! | [`TRACE`] | [`TraceRequest`] | [`BlockPiece`]s: traces from all generations |
//! | [`ARRIVALS`] | [`ArrivalsRequest`] | [`ArrivalsPiece`]s: traces that got spans |
//! | [`COLUMNS`] | [`LiveRequest`] | [`ColumnsPiece`]s: attributes and their types in SQL |
//! | [`TAG_NAMES`] | [`NamesRequest`] | [`NamesPiece`]s |
//! | [`TAG_VALUES`] | [`ValuesRequest`] | [`ValuesPiece`]s |
//!
//! A generation is the set of live spans that will become one block. Spans are sent as the objects
//! of a block (see `engine/FORMAT.md`), without bloom filters. Trace ids and block ids are sent one
//! after another, 16 bytes each. Long answers are split into messages of about [`PIECE_BYTES`].

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use skein_base::{
    error::{Error, Result},
    time::Window,
};
use skein_proto::tempo;
use skein_query::{ScanStats, TagNames, TagNamesRequest, TagScope, TagValuesRequest};
use skein_spans::BlockId;
use tonic::metadata::MetadataMap;

/// The action that lists the live generations.
pub const LIVE: &str = "skein.live";
/// The action that returns traces of a listed generation.
pub const TRACES: &str = "skein.traces";
/// The action that returns all live spans of some traces.
pub const TRACE: &str = "skein.trace";
/// The action that lists the traces that got spans since the last question.
pub const ARRIVALS: &str = "skein.arrivals";
/// The action that lists the attribute columns of live spans.
pub const COLUMNS: &str = "skein.columns";
/// The action that lists the names of attributes.
pub const TAG_NAMES: &str = "skein.tag_names";
/// The action that lists the values of an attribute.
pub const TAG_VALUES: &str = "skein.tag_values";
/// The action that returns the ids of the logs that the process serves. They are in the header of
/// the answer. The answer itself is empty.
pub const LOGS: &str = "skein.logs";

/// The approximate size of a message. Large enough that the overhead per message does not matter,
/// and small enough that it is never refused.
pub const PIECE_BYTES: usize = 1 << 20;
/// The largest message that both sides accept.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// The most ids in one message.
pub const IDS_PER_MESSAGE: usize = PIECE_BYTES / ID_BYTES;

const ID_BYTES: usize = 16;

/// The header of an answer that names the logs whose live spans it covers, separated by commas.
const LOGS_HEADER: &str = "skein-logs";

/// Writes the ids of logs into the header of an answer.
pub fn name_logs(headers: &mut MetadataMap, logs: &[String]) {
    // Ids are UUIDs, so they always fit into a header.
    if let Ok(value) = logs.join(",").parse() {
        headers.insert(LOGS_HEADER, value);
    }
}

/// Reads the ids of logs from the header of an answer.
pub fn logs_of(headers: &MetadataMap) -> Vec<String> {
    let value = headers.get(LOGS_HEADER).and_then(|value| value.to_str().ok()).unwrap_or_default();
    value.split(',').filter(|log| !log.is_empty()).map(str::to_owned).collect()
}

/// Asks for the live generations.
#[derive(Clone, PartialEq, Message)]
pub struct LiveRequest {
    /// The tenant.
    #[prost(string, tag = "1")]
    pub tenant: String,
}

/// Some trace ids of a generation. All ids of a generation follow each other in ascending order.
/// The last message has the ids of the newest blocks instead.
#[derive(Clone, PartialEq, Message)]
pub struct LivePiece {
    /// The id of the generation's future block. Empty in the last message.
    #[prost(bytes = "bytes", tag = "1")]
    pub block: Bytes,
    /// The version of the generation. It changes when the generation gets spans.
    #[prost(uint64, tag = "2")]
    pub version: u64,
    /// The number of all spans of the generation.
    #[prost(uint64, tag = "3")]
    pub spans: u64,
    /// The trace ids.
    #[prost(bytes = "bytes", tag = "4")]
    pub trace_ids: Bytes,
    /// The ids of the newest blocks that the process knows. The process may just have written one
    /// of them, and the catalog of the asking process may not know it yet.
    #[prost(bytes = "bytes", tag = "5")]
    pub recent_blocks: Bytes,
    /// The ids of the blocks that the generation's future block replaces.
    #[prost(bytes = "bytes", tag = "6")]
    pub replaces: Bytes,
}

/// Asks for traces of a listed generation.
#[derive(Clone, PartialEq, Message)]
pub struct TracesRequest {
    /// The tenant.
    #[prost(string, tag = "1")]
    pub tenant: String,
    /// The id of the generation's future block.
    #[prost(bytes = "bytes", tag = "2")]
    pub block: Bytes,
    /// The version that was listed.
    #[prost(uint64, tag = "3")]
    pub version: u64,
    /// True to get all traces, whatever `trace_ids` says.
    #[prost(bool, tag = "4")]
    pub all: bool,
    /// The ids of the wanted traces.
    #[prost(bytes = "bytes", tag = "5")]
    pub trace_ids: Bytes,
}

/// Asks for traces.
#[derive(Clone, PartialEq, Message)]
pub struct TraceRequest {
    /// The tenant.
    #[prost(string, tag = "1")]
    pub tenant: String,
    /// The ids of the traces.
    #[prost(bytes = "bytes", tag = "2")]
    pub trace_ids: Bytes,
}

/// Asks for the traces that got spans.
#[derive(Clone, PartialEq, Message)]
pub struct ArrivalsRequest {
    /// The tenant.
    #[prost(string, tag = "1")]
    pub tenant: String,
    /// The generations that the asking process knows, by the ids of their future blocks.
    #[prost(bytes = "bytes", tag = "2")]
    pub blocks: Bytes,
    /// For each generation in `blocks`, the number of spans that the asking process has examined.
    #[prost(uint64, repeated, tag = "3")]
    pub looked_at: Vec<u64>,
}

/// Some of the traces that got spans in a generation. All traces of a generation follow each other.
/// The last message has the ids of the newest blocks instead.
#[derive(Clone, PartialEq, Message)]
pub struct ArrivalsPiece {
    /// The id of the generation's future block. Empty in the last message.
    #[prost(bytes = "bytes", tag = "1")]
    pub block: Bytes,
    /// Like [`LivePiece::replaces`]. Empty if the generation has no new spans.
    #[prost(bytes = "bytes", tag = "2")]
    pub replaces: Bytes,
    /// The number of all spans of the generation.
    #[prost(uint64, tag = "3")]
    pub spans: u64,
    /// True if the generation gets no more spans.
    #[prost(bool, tag = "4")]
    pub is_sealed: bool,
    /// The trace ids, in order of arrival.
    #[prost(bytes = "bytes", tag = "5")]
    pub trace_ids: Bytes,
    /// For each trace, the number of all its spans in the generation.
    #[prost(uint32, repeated, tag = "6")]
    pub trace_spans: Vec<u32>,
    /// Like [`LivePiece::recent_blocks`].
    #[prost(bytes = "bytes", tag = "7")]
    pub recent_blocks: Bytes,
}

/// Some attribute columns of live spans.
#[derive(Clone, PartialEq, Message)]
pub struct ColumnsPiece {
    /// The columns, each as JSON.
    #[prost(string, repeated, tag = "1")]
    pub columns: Vec<String>,
}

/// A part of a block. The header comes first, then the bytes of the data file and of the index, in
/// order. An answer without a header means that there are no spans.
#[derive(Clone, PartialEq, Message)]
pub struct BlockPiece {
    /// The description of the block that follows.
    #[prost(message, optional, tag = "1")]
    pub header: Option<BlockHeader>,
    /// The next bytes of the data file.
    #[prost(bytes = "bytes", tag = "2")]
    pub data: Bytes,
    /// The next bytes of the index.
    #[prost(bytes = "bytes", tag = "3")]
    pub index: Bytes,
    /// Like [`LivePiece::recent_blocks`]. Only in answers to [`TRACE`].
    #[prost(bytes = "bytes", tag = "4")]
    pub recent_blocks: Bytes,
}

/// The facts about a block that are needed to open it.
#[derive(Clone, Copy, PartialEq, Message)]
#[allow(missing_docs)]
pub struct BlockHeader {
    #[prost(uint64, tag = "1")]
    pub data_bytes: u64,
    #[prost(uint64, tag = "2")]
    pub index_bytes: u64,
    #[prost(uint64, tag = "3")]
    pub footer_bytes: u64,
    #[prost(uint64, tag = "4")]
    pub spans: u64,
    #[prost(uint64, tag = "5")]
    pub traces: u64,
    #[prost(uint64, tag = "6")]
    pub row_groups: u64,
    #[prost(uint64, tag = "7")]
    pub start_unix_nano: u64,
    #[prost(uint64, tag = "8")]
    pub end_unix_nano: u64,
}

/// Asks for the attribute names of live spans.
#[derive(Clone, PartialEq, Message)]
pub struct NamesRequest {
    /// The tenant.
    #[prost(string, tag = "1")]
    pub tenant: String,
    /// The scope, as a position in [`SCOPES`]. None means all scopes.
    #[prost(uint32, optional, tag = "2")]
    pub scope: Option<u32>,
    /// A TraceQL filter. Parts that cannot be used are ignored.
    #[prost(string, optional, tag = "3")]
    pub filter: Option<String>,
    /// The time window in Unix seconds.
    #[prost(message, optional, tag = "4")]
    pub window: Option<Seconds>,
}

/// Asks for the values that an attribute has on live spans.
#[derive(Clone, PartialEq, Message)]
pub struct ValuesRequest {
    /// The tenant.
    #[prost(string, tag = "1")]
    pub tenant: String,
    /// A TraceQL identifier.
    #[prost(string, tag = "2")]
    pub tag: String,
    /// A TraceQL filter. Parts that cannot be used are ignored.
    #[prost(string, optional, tag = "3")]
    pub filter: Option<String>,
    /// The time window in Unix seconds.
    #[prost(message, optional, tag = "4")]
    pub window: Option<Seconds>,
}

/// The first and the last second of a window.
#[derive(Clone, Copy, PartialEq, Message)]
#[allow(missing_docs)]
pub struct Seconds {
    #[prost(uint32, tag = "1")]
    pub start: u32,
    #[prost(uint32, tag = "2")]
    pub end: u32,
}

/// Some attribute names of one scope.
#[derive(Clone, PartialEq, Message)]
pub struct NamesPiece {
    /// The scope, as a position in [`SCOPES`].
    #[prost(uint32, tag = "1")]
    pub scope: u32,
    /// The names.
    #[prost(string, repeated, tag = "2")]
    pub names: Vec<String>,
    /// Like [`LivePiece::recent_blocks`]. Only in the last message.
    #[prost(bytes = "bytes", tag = "3")]
    pub recent_blocks: Bytes,
    /// The cost of the answer. Only in the last message.
    #[prost(message, optional, tag = "4")]
    pub looked_at: Option<AnswerCost>,
}

/// Some values of an attribute.
#[derive(Clone, PartialEq, Message)]
pub struct ValuesPiece {
    /// The values.
    #[prost(message, repeated, tag = "1")]
    pub values: Vec<tempo::TagValue>,
    /// Like [`LivePiece::recent_blocks`]. Only in the last message.
    #[prost(bytes = "bytes", tag = "2")]
    pub recent_blocks: Bytes,
    /// The cost of the answer. Only in the last message.
    #[prost(message, optional, tag = "3")]
    pub looked_at: Option<AnswerCost>,
}

/// The cost of an answer about live spans. Nothing is read from the store for it.
#[derive(Clone, Copy, PartialEq, Message)]
#[allow(missing_docs)]
pub struct AnswerCost {
    #[prost(uint64, tag = "1")]
    pub traces: u64,
    #[prost(uint64, tag = "2")]
    pub spans: u64,
    #[prost(uint64, tag = "3")]
    pub row_groups: u64,
    #[prost(uint64, tag = "4")]
    pub row_groups_skipped: u64,
}

impl From<ScanStats> for AnswerCost {
    fn from(stats: ScanStats) -> Self {
        Self {
            traces: stats.traces,
            spans: stats.spans,
            row_groups: stats.row_groups,
            row_groups_skipped: stats.row_groups_skipped,
        }
    }
}

impl From<AnswerCost> for ScanStats {
    fn from(cost: AnswerCost) -> Self {
        let AnswerCost { traces, spans, row_groups, row_groups_skipped } = cost;
        Self { traces, spans, row_groups, row_groups_skipped, ..Self::default() }
    }
}

impl From<Window> for Seconds {
    fn from(window: Window) -> Self {
        Self { start: window.start_seconds, end: window.end_seconds }
    }
}

impl From<Seconds> for Window {
    fn from(seconds: Seconds) -> Self {
        Self { start_seconds: seconds.start, end_seconds: seconds.end }
    }
}

/// The attribute scopes. Their positions are their numbers in messages.
pub const SCOPES: [TagScope; 5] = [
    TagScope::Resource,
    TagScope::Span,
    TagScope::Event,
    TagScope::Link,
    TagScope::Instrumentation,
];

/// Returns the number of a scope.
pub fn scope_number(scope: TagScope) -> u32 {
    SCOPES.iter().position(|&other| other == scope).map_or(0, |at| at as u32)
}

/// Returns the scope with this number. Errors: `Invalid`.
pub fn scope_of(number: u32) -> Result<TagScope> {
    SCOPES
        .get(number as usize)
        .copied()
        .ok_or_else(|| Error::invalid(format!("there is no attribute scope {number}")))
}

impl NamesRequest {
    /// Converts a request to a message.
    pub fn new(tenant: &str, request: &TagNamesRequest) -> Self {
        let scope = request.scope.map(scope_number);
        Self {
            tenant: tenant.into(),
            scope,
            filter: request.filter.clone(),
            window: request.window.map(Into::into),
        }
    }

    /// Converts the message to a request. Errors: `Invalid`.
    pub fn request(&self) -> Result<TagNamesRequest> {
        Ok(TagNamesRequest {
            scope: self.scope.map(scope_of).transpose()?,
            filter: self.filter.clone(),
            window: self.window.map(Into::into),
        })
    }
}

impl ValuesRequest {
    /// Converts a request to a message.
    pub fn new(tenant: &str, request: &TagValuesRequest) -> Self {
        Self {
            tenant: tenant.into(),
            tag: request.tag.clone(),
            filter: request.filter.clone(),
            window: request.window.map(Into::into),
        }
    }

    /// Converts the message to a request.
    pub fn request(&self) -> TagValuesRequest {
        TagValuesRequest {
            tag: self.tag.clone(),
            filter: self.filter.clone(),
            window: self.window.map(Into::into),
        }
    }
}

impl NamesPiece {
    /// Adds the names and the cost of this message to `names`. Errors: `Invalid`.
    pub fn add_to(self, names: &mut TagNames) -> Result<()> {
        if !self.names.is_empty() {
            let scope = scope_of(self.scope)?;
            match names.scopes.iter_mut().find(|(other, _)| *other == scope) {
                Some((_, all)) => all.extend(self.names),
                None => names.scopes.push((scope, self.names)),
            }
        }
        names.stats = names.stats.plus(&self.looked_at.map(ScanStats::from).unwrap_or_default());
        Ok(())
    }
}

/// Encodes trace ids one after another.
pub fn trace_ids_to_bytes(ids: &[u128]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(ids.len() * ID_BYTES);
    ids.iter().for_each(|&id| bytes.put_u128(id));
    bytes.freeze()
}

/// Decodes trace ids. Errors: `Invalid` for a wrong length.
pub fn trace_ids_from_bytes(bytes: &[u8]) -> Result<Vec<u128>> {
    let (ids, rest) = bytes.as_chunks::<ID_BYTES>();
    if !rest.is_empty() {
        return Err(Error::invalid(format!("{} bytes are no list of trace ids", bytes.len())));
    }
    Ok(ids.iter().map(|id| u128::from_be_bytes(*id)).collect())
}

/// Encodes block ids one after another.
pub fn block_ids_to_bytes(ids: &[BlockId]) -> Bytes {
    let ids: Vec<u128> = ids.iter().map(|id| id.0.as_u128()).collect();
    trace_ids_to_bytes(&ids)
}

/// Decodes block ids. Errors: `Invalid` for a wrong length.
pub fn block_ids_from_bytes(bytes: &[u8]) -> Result<Vec<BlockId>> {
    Ok(trace_ids_from_bytes(bytes)?.into_iter().map(BlockId::from_u128).collect())
}

/// Decodes a single block id. Errors: `Invalid`.
pub fn block_id_from_bytes(bytes: &[u8]) -> Result<BlockId> {
    match block_ids_from_bytes(bytes)?.as_slice() {
        [only] => Ok(*only),
        ids => Err(Error::invalid(format!("a message names {} blocks, not one", ids.len()))),
    }
}

/// Splits items into groups of about [`PIECE_BYTES`]. `size` returns the size of an item. Returns
/// no groups if there are no items.
pub fn pieces<T>(items: Vec<T>, size: impl Fn(&T) -> usize) -> Vec<Vec<T>> {
    let mut groups: Vec<Vec<T>> = Vec::new();
    let mut bytes = PIECE_BYTES;
    for item in items {
        if bytes >= PIECE_BYTES {
            groups.push(Vec::new());
            bytes = 0;
        }
        bytes += size(&item);
        if let Some(group) = groups.last_mut() {
            group.push(item);
        }
    }
    groups
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use skein_wire::peers::decode;

    use super::*;

    #[test]
    fn ids_survive_and_damaged_ones_are_errors() {
        let ids = [0, 1, u128::MAX, 1 << 127];
        assert_eq!(trace_ids_from_bytes(&trace_ids_to_bytes(&ids)).unwrap(), ids);
        let block = BlockId::random();
        assert_eq!(block_id_from_bytes(&block_ids_to_bytes(&[block])).unwrap(), block);
        assert!(block_id_from_bytes(&block_ids_to_bytes(&[block, block])).is_err());
        assert!(block_id_from_bytes(&[]).is_err());
        assert!(trace_ids_from_bytes(&[0; 17]).is_err());
        assert!(trace_ids_from_bytes(&[0; 15]).is_err());
        assert!(decode::<LiveRequest>(Bytes::from_static(&[0xff])).is_err());
    }

    #[test]
    fn requests_survive_the_message() {
        let window = Some(Window { start_seconds: 1, end_seconds: u32::MAX });
        for scope in [None, Some(TagScope::Link)] {
            let request = TagNamesRequest { scope, filter: Some("{ }".into()), window };
            let back =
                decode::<NamesRequest>(NamesRequest::new("t", &request).encode_to_vec().into())
                    .unwrap()
                    .request()
                    .unwrap();
            assert_eq!(
                (back.scope, back.filter, back.window),
                (request.scope, request.filter, request.window)
            );
        }
        assert!(NamesRequest { scope: Some(5), ..NamesRequest::default() }.request().is_err());
        let request = TagValuesRequest { tag: "name".into(), filter: None, window: None };
        let back =
            decode::<ValuesRequest>(ValuesRequest::new("t", &request).encode_to_vec().into())
                .unwrap()
                .request();
        assert_eq!((back.tag, back.filter, back.window), (request.tag, None, None));
    }

    #[test]
    fn pieces_have_a_bound_and_lose_nothing() {
        let items: Vec<usize> = (0..10).map(|_| PIECE_BYTES / 3).collect();
        let groups = pieces(items, |bytes| *bytes);
        assert_eq!(groups.iter().map(Vec::len).collect::<Vec<_>>(), [4, 4, 2]);
        assert!(pieces(Vec::<usize>::new(), |bytes| *bytes).is_empty());
        assert_eq!(pieces(vec![PIECE_BYTES * 9, 1], |bytes| *bytes).len(), 2);
    }
}
