//! `DoAction`: prepared statements, cancellation of queries, sessions, and three actions of our own,
//! `flush`, `explain` and `advice`.

use arrow_flight::{
    Action, ActionType, CancelFlightInfoRequest, CancelFlightInfoResult, FlightInfo,
    sql::{
        ActionCancelQueryRequest, ActionCancelQueryResult, ActionClosePreparedStatementRequest,
        ActionCreatePreparedStatementRequest, Any, ProstMessageExt,
    },
};
use futures::{StreamExt, future::BoxFuture};
use prost::Message;
use serde::Deserialize;
use skein_base::{
    error::{Error, Result},
    time::Window,
};
use skein_net::access::{Permission, log_flush, require};
use tonic::Extensions;

use super::{
    Messages,
    questions::{self, Question, Statement},
    service::{Caller, FlightSql, Reply, all, no_transaction, one, unimplemented},
    session,
};

const CREATE_PREPARED: &str = "CreatePreparedStatement";
const CLOSE_PREPARED: &str = "ClosePreparedStatement";
const CANCEL_QUERY: &str = "CancelQuery";
const CANCEL_FLIGHT_INFO: &str = "CancelFlightInfo";
const SET_SESSION_OPTIONS: &str = "SetSessionOptions";
const GET_SESSION_OPTIONS: &str = "GetSessionOptions";
const CLOSE_SESSION: &str = "CloseSession";
const FLUSH: &str = "flush";
const EXPLAIN: &str = "explain";
const ADVICE: &str = "advice";

/// All actions, each with the permission that it needs and its description.
const ACTIONS: [(&str, Permission, &str); 10] = [
    (
        CREATE_PREPARED,
        Permission::Read,
        "ActionCreatePreparedStatementRequest: validates and prepares a statement; returns \
         ActionCreatePreparedStatementResult",
    ),
    (
        CLOSE_PREPARED,
        Permission::Read,
        "ActionClosePreparedStatementRequest: closes a prepared statement",
    ),
    (
        CANCEL_QUERY,
        Permission::Read,
        "ActionCancelQueryRequest: cancels a query's streams and invalidates its tickets; returns \
         ActionCancelQueryResult",
    ),
    (
        CANCEL_FLIGHT_INFO,
        Permission::Read,
        "CancelFlightInfoRequest: cancels a query's streams and invalidates its tickets; returns \
         CancelFlightInfoResult",
    ),
    (
        SET_SESSION_OPTIONS,
        Permission::Read,
        "SetSessionOptionsRequest: accepts only the current catalog and schema; returns \
         SetSessionOptionsResult",
    ),
    (
        GET_SESSION_OPTIONS,
        Permission::Read,
        "GetSessionOptionsRequest: returns the catalog and schema as GetSessionOptionsResult",
    ),
    (
        CLOSE_SESSION,
        Permission::Read,
        "CloseSessionRequest: has no effect, because sessions are stateless; returns \
         CloseSessionResult",
    ),
    (
        FLUSH,
        Permission::Admin,
        "No body: flushes the tenant's live spans to blocks; returns when they are durable",
    ),
    (
        EXPLAIN,
        Permission::Read,
        "A SQL statement, or a JSON query as in tickets: returns its plan as text",
    ),
    (ADVICE, Permission::Read, ADVICE_FORM),
];

const ADVICE_FORM: &str = "JSON with traceql, start and end (Unix seconds): explains why the query has no results, like \
     /api/advice";

/// The body of the action `advice`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AdviceRequest {
    traceql: String,
    start: u32,
    end: u32,
}

/// Returns the answer to `ListActions`.
pub(crate) fn list() -> Messages<ActionType> {
    all(ACTIONS.map(|(name, _, description)| ActionType {
        r#type: name.into(),
        description: description.into(),
    }))
}

impl FlightSql {
    /// Runs `action`. `extensions` has the API key of the request. Errors: `Invalid`, `NotFound`;
    /// `Unimplemented` for an unknown action.
    pub(crate) fn act<'a>(
        &'a self,
        caller: &'a Caller,
        action: Action,
        extensions: &'a Extensions,
    ) -> BoxFuture<'a, Reply<Messages<arrow_flight::Result>>> {
        Box::pin(async move {
            let unknown = || {
                let name = &action.r#type;
                unimplemented(format!(
                    "unknown action '{name}'; ListActions lists the supported actions"
                ))
            };
            let declared = ACTIONS.into_iter().find(|(name, ..)| *name == action.r#type);
            let (name, permission, _) = declared.ok_or_else(unknown)?;
            require(extensions, permission)?;
            let body = match name {
                CREATE_PREPARED => {
                    let request: ActionCreatePreparedStatementRequest = unpack(&action)?;
                    no_transaction(request.transaction_id.as_deref())?;
                    self.create_prepared(caller, request.query).await?.as_any().encode_to_vec()
                }
                CLOSE_PREPARED => {
                    let request: ActionClosePreparedStatementRequest = unpack(&action)?;
                    self.close_prepared(caller, &request.prepared_statement_handle)?;
                    return Ok(futures::stream::empty().boxed());
                }
                CANCEL_QUERY => {
                    let request: ActionCancelQueryRequest = unpack(&action)?;
                    let info = FlightInfo::decode(&*request.info).map_err(|error| {
                        Error::invalid("the query to cancel is not a valid FlightInfo")
                            .with_source(error)
                    })?;
                    // `CancelResult` of Flight SQL has the same numbers as `CancelStatus`.
                    let result = self.cancel(caller, &info)? as i32;
                    ActionCancelQueryResult { result }.as_any().encode_to_vec()
                }
                CANCEL_FLIGHT_INFO => {
                    let request =
                        CancelFlightInfoRequest::decode(&*action.body).map_err(|error| {
                            Error::invalid("reading a CancelFlightInfoRequest").with_source(error)
                        })?;
                    let status = self.cancel(caller, &request.info.unwrap_or_default())?;
                    CancelFlightInfoResult { status: status as i32 }.encode_to_vec()
                }
                SET_SESSION_OPTIONS => session::set(&caller.tenant, &action.body)?,
                GET_SESSION_OPTIONS => session::get(&caller.tenant),
                CLOSE_SESSION => session::close(),
                FLUSH => {
                    log_flush(extensions, Some(&caller.tenant));
                    self.backend.flush(caller.tenant.clone()).await?;
                    return Ok(futures::stream::empty().boxed());
                }
                EXPLAIN => self.explain(caller, &action.body).await?.into_bytes(),
                ADVICE => {
                    let AdviceRequest { traceql, start, end } =
                        serde_json::from_slice(&action.body).map_err(|e| {
                            Error::invalid(format!("{e}; advice takes {ADVICE_FORM}"))
                        })?;
                    let window = Window { start_seconds: start, end_seconds: end };
                    self.backend.advice(&caller.tenant, &traceql, window).await?.into_bytes()
                }
                _ => return Err(unknown()),
            };
            Ok(one(arrow_flight::Result { body: body.into() }))
        })
    }

    /// Returns the plan of the query in `body` as text. Errors: those of planning and running.
    async fn explain(&self, caller: &Caller, body: &[u8]) -> Result<String> {
        let statement = match std::str::from_utf8(body) {
            Ok(text)
                if !text.starts_with('{')
                    && text.chars().all(|c| !c.is_control() || c.is_whitespace()) =>
            {
                Statement::plain(text)
            }
            _ => match questions::of_bytes(body)? {
                Question::Statement(statement) => statement,
                Question::Command(_) => {
                    return Err(Error::invalid(
                        "explain takes a statement as text, or a query in JSON",
                    ));
                }
            },
        };
        let planned =
            self.backend.prepare(&caller.tenant, &format!("EXPLAIN {}", statement.text)).await?;
        self.text_of(caller, planned, statement.parameters).await
    }
}

/// Decodes the request in the body of `action`. Errors: `Invalid`.
fn unpack<M: ProstMessageExt>(action: &Action) -> Result<M> {
    let unreadable = || {
        Error::invalid(format!("the body of {} is not a valid {}", action.r#type, M::type_url()))
    };
    Any::decode(&*action.body).ok().and_then(|any| any.unpack().ok()?).ok_or_else(unreadable)
}
