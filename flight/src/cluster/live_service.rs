//! Answers the questions of other processes about the live spans of this one.
//! `proto/proto/live.proto` describes the questions and their messages. Questions about blocks take
//! the same way, and go on to [`stored_tags`] and [`Analyst`].

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_blocks::native::writer::BlockObjects;
use skein_engine::service::engine::Engine;
use skein_proto::live::{
    ArrivalsPiece, ArrivalsRequest, BlockHeader, BlockPiece, ColumnsPiece, LivePiece, LiveRequest,
    NamesPiece, NamesRequest, TraceRequest, TracesRequest, ValuesPiece, ValuesRequest,
};
use skein_source::SpanSource;
use skein_spans::BlockId;
use skein_wire::peers::decode;

use crate::cluster::{
    analyses::Analyst,
    lease::LeaseName,
    messages::{
        ANALYSIS, ARRIVALS, COLUMNS, IDS_PER_MESSAGE, LIVE, OUTLINE, PIECE_BYTES, READ, RELEASE,
        STORED_TAGS, TAG_NAMES, TAG_VALUES, TRACE, TRACES, block_id_from_bytes,
        block_ids_from_bytes, block_ids_to_bytes, cost_of, from_json, names_request, pieces,
        scope_number, to_json, trace_ids_from_bytes, trace_ids_to_bytes, values_request,
    },
    stored_tags,
};

/// The messages of an answer. Each is encoded when it is sent.
pub(super) type Pieces = Box<dyn Iterator<Item = Bytes> + Send>;

/// Answers questions with the live spans of an engine.
#[derive(Clone)]
pub(super) struct LiveService {
    engine: Arc<Engine>,
    analyst: Analyst,
}

impl LiveService {
    pub(super) fn new(analyst: Analyst) -> Self {
        Self { engine: analyst.engine.clone(), analyst }
    }

    /// Returns the name of the action, as a label for metrics, and the answer. Returns None if
    /// there is no such action.
    pub(super) async fn answer(
        &self,
        action: &str,
        body: Bytes,
    ) -> Option<(&'static str, Result<Pieces>)> {
        Some(match action {
            LIVE => (LIVE, async { self.live(decode(body)?) }.await),
            TRACES => (TRACES, async { self.traces(decode(body)?).await }.await),
            READ => (READ, self.read(&body)),
            RELEASE => (RELEASE, self.release(&body)),
            TRACE => (TRACE, async { self.trace(decode(body)?).await }.await),
            ARRIVALS => (ARRIVALS, async { self.arrivals(decode(body)?) }.await),
            COLUMNS => (COLUMNS, async { self.columns(decode(body)?) }.await),
            TAG_NAMES => (TAG_NAMES, async { self.tag_names(decode(body)?).await }.await),
            TAG_VALUES => (TAG_VALUES, async { self.tag_values(decode(body)?).await }.await),
            OUTLINE => (OUTLINE, async { self.outline(decode(body)?) }.await),
            STORED_TAGS => {
                (STORED_TAGS, stored_tags::answer(&self.engine, &body).await.map(sliced))
            }
            ANALYSIS => (ANALYSIS, self.analyst.answer(&body).await.map(sliced)),
            _ => return None,
        })
    }

    fn live(&self, request: LiveRequest) -> Result<Pieces> {
        let listing = self.engine.list_live(&TenantId::parse(&request.tenant)?);
        let last = LivePiece {
            recent_blocks: block_ids_to_bytes(&listing.recent_blocks),
            ..LivePiece::default()
        };
        let head_blocks = listing.head_blocks.into_iter().flat_map(|(head_block, source)| {
            let version = head_block.set.version;
            let replaces = block_ids_to_bytes(&head_block.replaces);
            let spans = source.spans().order.rows.len() as u64;
            let count = source.traces().ids().len();
            (0..count).step_by(IDS_PER_MESSAGE).map(move |from| {
                let ids = &source.traces().ids()[from..count.min(from + IDS_PER_MESSAGE)];
                let block = block_ids_to_bytes(&[head_block.block]);
                LivePiece {
                    block,
                    version,
                    spans,
                    trace_ids: trace_ids_to_bytes(ids),
                    recent_blocks: Bytes::new(),
                    replaces: replaces.clone(),
                }
            })
        });
        Ok(encoded(head_blocks.chain([last])))
    }

    async fn traces(&self, request: TracesRequest) -> Result<Pieces> {
        let ids = if request.all { None } else { Some(trace_ids_from_bytes(&request.trace_ids)?) };
        let (tenant, block) =
            (TenantId::parse(&request.tenant)?, block_id_from_bytes(&request.block)?);
        if !request.lease.is_empty() {
            let description = self.engine.lease_live(
                &tenant,
                block,
                request.version,
                ids.as_deref(),
                &request.lease,
            )?;
            let piece = |data| BlockPiece { data, ..BlockPiece::default() };
            return Ok(match description {
                Some(description) => encoded(slices(description).map(piece)),
                None => encoded(block_pieces(None, &[])),
            });
        }
        let objects = self.engine.live_traces(
            &tenant,
            block,
            request.version,
            ids.as_deref(),
            request.keys_only,
        )?;
        Ok(encoded(block_pieces(objects, &[])))
    }

    fn read(&self, body: &[u8]) -> Result<Pieces> {
        let (LeaseName { tenant, lease }, read) = from_json(body)?;
        self.engine.read_leased(&TenantId::parse(&tenant)?, &lease, read).map(sliced)
    }

    fn release(&self, body: &[u8]) -> Result<Pieces> {
        let LeaseName { tenant, lease } = from_json(body)?;
        self.engine.release_live(&TenantId::parse(&tenant)?, &lease);
        Ok(Box::new(std::iter::empty()))
    }

    fn outline(&self, request: TracesRequest) -> Result<Pieces> {
        let (tenant, block) =
            (TenantId::parse(&request.tenant)?, block_id_from_bytes(&request.block)?);
        to_json(&self.engine.live_outline(&tenant, block, request.version)?).map(sliced)
    }

    async fn trace(&self, request: TraceRequest) -> Result<Pieces> {
        let (tenant, ids) =
            (TenantId::parse(&request.tenant)?, trace_ids_from_bytes(&request.trace_ids)?);
        let ids = ids.into_iter().collect();
        let (objects, recent_blocks) = self.engine.live_traces_of(&tenant, &ids).await?;
        Ok(encoded(block_pieces(objects, &recent_blocks)))
    }

    fn arrivals(&self, request: ArrivalsRequest) -> Result<Pieces> {
        let looked_at = block_ids_from_bytes(&request.blocks)?
            .into_iter()
            .zip(request.looked_at.iter().map(|&spans| spans as usize))
            .collect();
        let listing = self.engine.arrivals(&TenantId::parse(&request.tenant)?, &looked_at);
        let last = ArrivalsPiece {
            recent_blocks: block_ids_to_bytes(&listing.recent_blocks),
            ..ArrivalsPiece::default()
        };
        let head_blocks = listing.head_blocks.into_iter().flat_map(|own| {
            let (block, replaces) =
                (block_ids_to_bytes(&[own.block]), block_ids_to_bytes(&own.replaces));
            // Send a head block without new spans too, because it may have been sealed.
            let count = own.traces.len().max(1);
            (0..count).step_by(IDS_PER_MESSAGE).map(move |from| {
                let until = own.traces.len().min(from + IDS_PER_MESSAGE);
                let (ids, spans): (Vec<u128>, Vec<u32>) =
                    own.traces[from..until].iter().copied().unzip();
                ArrivalsPiece {
                    block: block.clone(),
                    replaces: replaces.clone(),
                    spans: own.spans,
                    is_sealed: own.is_sealed,
                    trace_ids: trace_ids_to_bytes(&ids),
                    trace_spans: spans,
                    recent_blocks: Bytes::new(),
                }
            })
        });
        Ok(encoded(head_blocks.chain([last])))
    }

    fn columns(&self, request: LiveRequest) -> Result<Pieces> {
        let columns = self.engine.live_columns(&TenantId::parse(&request.tenant)?);
        let json = columns.iter().map(serde_json::to_string).collect::<Result<Vec<_>, _>>();
        let json = json.map_err(|e| Error::internal("writing columns").with_source(e))?;
        let groups = pieces(json, String::len);
        Ok(encoded(groups.into_iter().map(|columns| ColumnsPiece { columns })))
    }

    async fn tag_names(&self, request: NamesRequest) -> Result<Pieces> {
        let deletions = block_ids_from_bytes(&request.deletions)?;
        let (names, recent_blocks) = self
            .engine
            .live_tag_names(
                &TenantId::parse(&request.tenant)?,
                &names_request(&request)?,
                &deletions,
            )
            .await?;
        let last = NamesPiece {
            recent_blocks: block_ids_to_bytes(&recent_blocks),
            looked_at: Some(cost_of(names.stats)),
            ..NamesPiece::default()
        };
        let scopes = names.scopes.into_iter().flat_map(|(scope, names)| {
            pieces(names, String::len).into_iter().map(move |names| NamesPiece {
                scope: scope_number(scope),
                names,
                ..NamesPiece::default()
            })
        });
        Ok(encoded(scopes.chain([last])))
    }

    async fn tag_values(&self, request: ValuesRequest) -> Result<Pieces> {
        let deletions = block_ids_from_bytes(&request.deletions)?;
        let (values, recent_blocks) = self
            .engine
            .live_tag_values(
                &TenantId::parse(&request.tenant)?,
                &values_request(&request),
                &deletions,
            )
            .await?;
        let last = ValuesPiece {
            recent_blocks: block_ids_to_bytes(&recent_blocks),
            looked_at: Some(cost_of(values.stats)),
            ..ValuesPiece::default()
        };
        let groups = pieces(values.values, |value| value.value.len() + value.r#type.len());
        Ok(encoded(
            groups
                .into_iter()
                .map(|values| ValuesPiece { values, ..ValuesPiece::default() })
                .chain([last]),
        ))
    }
}

fn encoded<M: Message>(messages: impl Iterator<Item = M> + Send + 'static) -> Pieces {
    Box::new(messages.map(|message| message.encode_to_vec().into()))
}

fn sliced(bytes: Bytes) -> Pieces {
    Box::new(slices(bytes))
}

/// Splits a block into messages. The first one also has the ids of the newest blocks.
fn block_pieces(
    objects: Option<BlockObjects>,
    recent_blocks: &[BlockId],
) -> impl Iterator<Item = BlockPiece> + Send + use<> {
    let header = objects.as_ref().map(|objects| BlockHeader {
        data_bytes: objects.data.len() as u64,
        index_bytes: objects.index.len() as u64,
        footer_bytes: objects.footer_bytes as u64,
        spans: objects.spans as u64,
        traces: objects.traces as u64,
        row_groups: objects.row_groups as u64,
        start_unix_nano: objects.start_unix_nano,
        end_unix_nano: objects.end_unix_nano,
    });
    let first = BlockPiece {
        header,
        recent_blocks: block_ids_to_bytes(recent_blocks),
        ..BlockPiece::default()
    };
    let (data, index) = objects.map(|objects| (objects.data, objects.index)).unwrap_or_default();
    let data = slices(data).map(|data| BlockPiece { data, ..BlockPiece::default() });
    let index = slices(index).map(|index| BlockPiece { index, ..BlockPiece::default() });
    std::iter::once(first).chain(data).chain(index)
}

fn slices(bytes: Bytes) -> impl Iterator<Item = Bytes> + Send {
    (0..bytes.len())
        .step_by(PIECE_BYTES)
        .map(move |from| bytes.slice(from..bytes.len().min(from + PIECE_BYTES)))
}
