//! Answers the questions of other processes about the live spans of this one, and stores spans that
//! distributors send.
//! [`ticket`](crate::cluster::messages) describes the questions and their messages.

use std::sync::Arc;

use arrow_flight::{
    Action, ActionType, Criteria, Empty, FlightData, FlightDescriptor, FlightInfo,
    HandshakeRequest, HandshakeResponse, PollInfo, PutResult, SchemaResult, Ticket,
    flight_service_server::{FlightService, FlightServiceServer},
};
use bytes::Bytes;
use futures::{StreamExt, stream, stream::BoxStream};
use prost::Message;
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_blocks::native::writer::BlockObjects;
use skein_engine::service::engine::Engine;
use skein_source::SpanSource;
use skein_spans::BlockId;
use skein_wire::{
    peers::decode,
    push::{LogHolder, PUSH, PUSH_BYTES_MAX, store_parts},
    status::to_status,
};
use tonic::{Request, Response, Status, Streaming};

use crate::{
    cluster::{
        messages::{
            ARRIVALS, AnswerCost, ArrivalsPiece, ArrivalsRequest, BlockHeader, BlockPiece, COLUMNS,
            ColumnsPiece, IDS_PER_MESSAGE, LIVE, LOGS, LivePiece, LiveRequest, MESSAGE_BYTES_MAX,
            NamesPiece, NamesRequest, PIECE_BYTES, TAG_NAMES, TAG_VALUES, TRACE, TRACES,
            TraceRequest, TracesRequest, ValuesPiece, ValuesRequest, block_id_from_bytes,
            block_ids_from_bytes, block_ids_to_bytes, name_logs, pieces, scope_number,
            trace_ids_from_bytes, trace_ids_to_bytes,
        },
        threads::QueryThreads,
    },
    metrics::WorkerMetrics,
};

/// The messages of an answer. Each is encoded when it is sent.
type Pieces = Box<dyn Iterator<Item = Bytes> + Send>;
type StatusResult<T> = std::result::Result<T, Status>;
type Answer<T> = BoxStream<'static, StatusResult<T>>;

/// Answers questions with the live spans of an engine.
#[derive(Clone)]
pub struct LiveService {
    engine: Arc<Engine>,
    holder: Option<Arc<dyn LogHolder>>,
    metrics: WorkerMetrics,
    threads: QueryThreads,
}

impl LiveService {
    /// Returns the service in the form that tonic needs. `holder` is the ingester of this process,
    /// if it has one: it stores the spans that distributors send. Questions are answered on
    /// `threads`.
    pub fn server(
        engine: Arc<Engine>,
        holder: Option<Arc<dyn LogHolder>>,
        metrics: WorkerMetrics,
        threads: QueryThreads,
    ) -> FlightServiceServer<Self> {
        FlightServiceServer::new(Self { engine, holder, metrics, threads })
            .max_decoding_message_size(PUSH_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// Returns the logs whose live spans this process serves.
    fn logs(&self) -> Vec<String> {
        self.holder.as_ref().map(|holder| holder.logs()).unwrap_or_default()
    }

    async fn push(&self, body: Bytes) -> Result<Pieces> {
        let Some(holder) = &self.holder else {
            return Err(Error::invalid("this process is no ingester, so it stores no spans"));
        };
        Ok(Box::new(std::iter::once(store_parts(holder, body).await?)))
    }

    async fn answer(&self, action: Action) -> StatusResult<Pieces> {
        let (name, answer) = match action.r#type.as_str() {
            LIVE => (LIVE, async { self.live(decode(action.body)?) }.await),
            TRACES => (TRACES, async { self.traces(decode(action.body)?).await }.await),
            PUSH => (PUSH, self.push(action.body).await),
            // No message is needed: the header of every answer names the logs of this process.
            LOGS => (LOGS, Ok(Box::new(std::iter::empty()) as Pieces)),
            TRACE => (TRACE, async { self.trace(decode(action.body)?).await }.await),
            ARRIVALS => (ARRIVALS, async { self.arrivals(decode(action.body)?) }.await),
            COLUMNS => (COLUMNS, async { self.columns(decode(action.body)?) }.await),
            TAG_NAMES => (TAG_NAMES, async { self.tag_names(decode(action.body)?).await }.await),
            TAG_VALUES => (TAG_VALUES, async { self.tag_values(decode(action.body)?).await }.await),
            other => return Err(Status::unimplemented(format!("there is no action '{other}'"))),
        };
        self.metrics.answered(name, answer.is_err());
        answer.map_err(|error| to_status(&error))
    }

    fn live(&self, request: LiveRequest) -> Result<Pieces> {
        let listing = self.engine.list_live(&TenantId::parse(&request.tenant)?);
        let last = LivePiece {
            recent_blocks: block_ids_to_bytes(&listing.recent_blocks),
            ..LivePiece::default()
        };
        let generations = listing.generations.into_iter().flat_map(|(generation, source)| {
            let version = generation.set.version;
            let replaces = block_ids_to_bytes(&generation.replaces);
            let spans = source.spans().order.rows.len() as u64;
            let count = source.traces().ids().len();
            (0..count).step_by(IDS_PER_MESSAGE).map(move |from| {
                let ids = &source.traces().ids()[from..count.min(from + IDS_PER_MESSAGE)];
                let block = block_ids_to_bytes(&[generation.block]);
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
        Ok(encoded(generations.chain([last])))
    }

    async fn traces(&self, request: TracesRequest) -> Result<Pieces> {
        let ids = if request.all { None } else { Some(trace_ids_from_bytes(&request.trace_ids)?) };
        let (tenant, block) =
            (TenantId::parse(&request.tenant)?, block_id_from_bytes(&request.block)?);
        let objects =
            self.engine.live_traces(&tenant, block, request.version, ids.as_deref()).await?;
        Ok(encoded(block_pieces(objects, &[])))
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
        let generations = listing.generations.into_iter().flat_map(|own| {
            let (block, replaces) =
                (block_ids_to_bytes(&[own.block]), block_ids_to_bytes(&own.replaces));
            // Send a generation without new spans too, because it may have been sealed.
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
        Ok(encoded(generations.chain([last])))
    }

    fn columns(&self, request: LiveRequest) -> Result<Pieces> {
        let columns = self.engine.live_columns(&TenantId::parse(&request.tenant)?);
        let json = columns.iter().map(serde_json::to_string).collect::<Result<Vec<_>, _>>();
        let json = json.map_err(|e| Error::internal("writing columns").with_source(e))?;
        let groups = pieces(json, String::len);
        Ok(encoded(groups.into_iter().map(|columns| ColumnsPiece { columns })))
    }

    async fn tag_names(&self, request: NamesRequest) -> Result<Pieces> {
        let (names, recent_blocks) = self
            .engine
            .live_tag_names(&TenantId::parse(&request.tenant)?, &request.request()?)
            .await?;
        let last = NamesPiece {
            recent_blocks: block_ids_to_bytes(&recent_blocks),
            looked_at: Some(AnswerCost::from(names.stats)),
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
        let (values, recent_blocks) = self
            .engine
            .live_tag_values(&TenantId::parse(&request.tenant)?, &request.request())
            .await?;
        let last = ValuesPiece {
            recent_blocks: block_ids_to_bytes(&recent_blocks),
            looked_at: Some(AnswerCost::from(values.stats)),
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

fn not_offered<T>(what: &str) -> StatusResult<T> {
    Err(Status::unimplemented(format!(
        "{what} is not offered; live spans are asked for by actions"
    )))
}

#[tonic::async_trait]
impl FlightService for LiveService {
    type HandshakeStream = Answer<HandshakeResponse>;
    type ListFlightsStream = Answer<FlightInfo>;
    type DoGetStream = Answer<FlightData>;
    type DoPutStream = Answer<PutResult>;
    type DoExchangeStream = Answer<FlightData>;
    type DoActionStream = Answer<arrow_flight::Result>;
    type ListActionsStream = Answer<ActionType>;

    async fn do_action(
        &self,
        request: Request<Action>,
    ) -> StatusResult<Response<Self::DoActionStream>> {
        // An answer covers a log only if this process served it before and after the spans were
        // read.
        let before = self.logs();
        let (action, this) = (request.into_inner(), self.clone());
        let pieces = if action.r#type == PUSH {
            self.answer(action).await?
        } else {
            self.threads.run(async move { this.answer(action).await }).await?
        };
        let after = self.logs();
        let covered: Vec<String> = before.into_iter().filter(|log| after.contains(log)).collect();
        let metrics = self.metrics.clone();
        let pieces = pieces.map(move |body| {
            metrics.sent(body.len());
            Ok(arrow_flight::Result { body })
        });
        let mut response = Response::new(stream::iter(pieces).boxed());
        name_logs(response.metadata_mut(), &covered);
        Ok(response)
    }

    async fn list_actions(
        &self,
        _: Request<Empty>,
    ) -> StatusResult<Response<Self::ListActionsStream>> {
        let action = |name: &str| {
            Ok(ActionType { r#type: name.into(), description: "live spans of this process".into() })
        };
        Ok(Response::new(
            stream::iter(
                [LIVE, TRACES, TRACE, ARRIVALS, COLUMNS, TAG_NAMES, TAG_VALUES, PUSH, LOGS]
                    .map(action),
            )
            .boxed(),
        ))
    }

    async fn handshake(
        &self,
        _: Request<Streaming<HandshakeRequest>>,
    ) -> StatusResult<Response<Self::HandshakeStream>> {
        not_offered("a handshake")
    }

    async fn list_flights(
        &self,
        _: Request<Criteria>,
    ) -> StatusResult<Response<Self::ListFlightsStream>> {
        not_offered("a list of flights")
    }

    async fn get_flight_info(
        &self,
        _: Request<FlightDescriptor>,
    ) -> StatusResult<Response<FlightInfo>> {
        not_offered("a flight")
    }

    async fn poll_flight_info(
        &self,
        _: Request<FlightDescriptor>,
    ) -> StatusResult<Response<PollInfo>> {
        not_offered("a flight")
    }

    async fn get_schema(
        &self,
        _: Request<FlightDescriptor>,
    ) -> StatusResult<Response<SchemaResult>> {
        not_offered("a schema")
    }

    async fn do_get(&self, _: Request<Ticket>) -> StatusResult<Response<Self::DoGetStream>> {
        not_offered("getting")
    }

    async fn do_put(
        &self,
        _: Request<Streaming<FlightData>>,
    ) -> StatusResult<Response<Self::DoPutStream>> {
        not_offered("putting")
    }

    async fn do_exchange(
        &self,
        _: Request<Streaming<FlightData>>,
    ) -> StatusResult<Response<Self::DoExchangeStream>> {
        not_offered("an exchange")
    }
}
