//! The MCP server at `/api/mcp`: tools that let language models query traces, and documentation for
//! them.
//!
//! A tool call becomes requests to our own HTTP API, with the caller's tenants. So the checks,
//! limits and queue are those of HTTP. If a request fails, the result has `isError` and a text that
//! the model can read.
//!
//! There are no sessions. Each POST gets a single JSON answer, so the server stores nothing about
//! its clients, and no stream is open when the process stops. If a client leaves, its query is
//! stopped.
//!
//! | module | job |
//! |---|---|
//! | `tools` | the tools: their names, their arguments, and the requests that they send |
//! | `api` | sends these requests on behalf of the caller |
//! | `answers`, `rows` | make the results: JSON with advice, and short texts |
//! | `pages` | cuts JSON and documents to a size that fits a model's context |
//! | `trace_pages` | renders only those spans of a trace that are on a page |
//! | `documents` | the documentation, as MCP resources and for two of the tools |

mod answers;
mod api;
mod documents;
mod pages;
mod rows;
mod tools;
mod trace_pages;

use std::{
    future::Future,
    sync::{Arc, LazyLock},
};

use api::Api;
use axum::{Router, http::request::Parts};
use documents::DOCUMENTS;
use rmcp::{
    ErrorData, RoleServer, ServerHandler,
    model::{
        CallToolRequestParams, CallToolResponse, CallToolResult, ContentBlock, Implementation,
        ListResourcesResult, ListToolsResult, MetaObject, PaginatedRequestParams,
        ReadResourceRequestParams, ReadResourceResponse, ReadResourceResult, Resource,
        ResourceContents, ServerCapabilities, ServerConfig, Tool,
    },
    service::RequestContext,
    transport::streamable_http_server::{
        StreamableHttpServerConfig, StreamableHttpService, session::never::NeverSessionManager,
    },
};
use skein_base::memory::Reservation;
use skein_net::tenant::TENANT_HEADER;
use tools::ToolSpec;

use crate::{Frontend, user::User};

/// The largest request: a TraceQL query and some arguments.
const REQUEST_BYTES_MAX: usize = 1 << 20;

/// The name and version that Tempo's MCP server has too, so that clients recognise it.
const SERVER_NAME: &str = "tempo";
const SERVER_VERSION: &str = "0.1.0";

const INSTRUCTIONS: &str = "Query distributed traces with TraceQL or SQL. To investigate a problem, begin with \
     get-changes, then use explain-trace and rank-differences. Look up attribute names and values \
     before writing a query, count with the metrics tools before listing with the search tool, \
     and read the TraceQL documentation when a query is rejected.";

/// The service of the endpoint: MCP over HTTP without sessions.
pub(crate) type McpService = StreamableHttpService<McpServer, NeverSessionManager>;

/// Makes the service. `queries` is the router of the query endpoints.
pub(crate) fn service(frontend: Arc<Frontend>, queries: Router) -> McpService {
    let config = StreamableHttpServerConfig::default()
        .with_legacy_session_mode(false)
        .with_json_response(true)
        .with_max_request_body_bytes(REQUEST_BYTES_MAX)
        // Clients may reach the port by any host name, like the rest of the API.
        .disable_allowed_hosts();
    let server = McpServer { frontend, queries };
    StreamableHttpService::new(
        move || Ok(server.clone()),
        Arc::new(NeverSessionManager::default()),
        config,
    )
}

/// Answers MCP requests with the query endpoints of a frontend.
#[derive(Clone)]
pub(crate) struct McpServer {
    frontend: Arc<Frontend>,
    queries: Router,
}

static TOOLS: LazyLock<Vec<Tool>> =
    LazyLock::new(|| tools::TOOLS.iter().map(ToolSpec::described).collect());

impl ServerHandler for McpServer {
    fn get_info(&self) -> ServerConfig {
        ServerConfig::new(ServerCapabilities::builder().enable_tools().enable_resources().build())
            .with_server_info(Implementation::new(SERVER_NAME, SERVER_VERSION))
            .with_instructions(INSTRUCTIONS)
    }

    fn get_tool(&self, name: &str) -> Option<Tool> {
        TOOLS.iter().find(|tool| tool.name == tools::current_name(name)).cloned()
    }

    fn list_tools(
        &self,
        _request: Option<PaginatedRequestParams>,
        _context: RequestContext<RoleServer>,
    ) -> impl Future<Output = Result<ListToolsResult, ErrorData>> + Send + '_ {
        std::future::ready(Ok(ListToolsResult::with_all_items(TOOLS.clone())))
    }

    async fn call_tool(
        &self,
        request: CallToolRequestParams,
        context: RequestContext<RoleServer>,
    ) -> Result<CallToolResponse, ErrorData> {
        let name = tools::current_name(&request.name);
        let Some(tool) = tools::TOOLS.iter().find(|tool| tool.name == name) else {
            let known: Vec<&str> = tools::TOOLS.iter().map(|tool| tool.name).collect();
            return Err(ErrorData::invalid_params(
                format!("unknown tool '{}': the tools are {}", request.name, known.join(", ")),
                None,
            ));
        };
        self.frontend.metrics.mcp_calls.with_label_values(&[tool.name]).inc();
        let asked =
            tool.call(&request.arguments.unwrap_or_default(), self.frontend.clock.now_unix_nano());
        let caller = context.extensions.get::<Parts>();
        let tenant = caller.and_then(|parts| parts.headers.get(TENANT_HEADER)).cloned();
        let user = caller.map(|parts| User::of(&parts.extensions, &parts.headers));
        let memory = caller.and_then(|parts| parts.extensions.get::<Arc<Reservation>>());
        let memory = memory.cloned().unwrap_or_default();
        let api = Api {
            frontend: &self.frontend,
            queries: &self.queries,
            tenant,
            user: user.unwrap_or_default(),
            memory: &memory,
            warnings: Default::default(),
        };
        let answered = match asked {
            Err(problem) => Err(problem),
            Ok(call) => tokio::select! {
                answered = answers::answer(&api, call) => answered,
                () = context.ct.cancelled() => Err("the client disconnected".to_owned()),
            },
        };
        Ok(match answered {
            Ok(texts) => {
                CallToolResult::success(texts.into_iter().map(ContentBlock::text).collect())
                    .with_meta(Some(MetaObject(tool.meta())))
            }
            Err(problem) => {
                CallToolResult::error(vec![ContentBlock::text(answers::within_limit(problem))])
            }
        }
        .into())
    }

    fn list_resources(
        &self,
        _request: Option<PaginatedRequestParams>,
        _context: RequestContext<RoleServer>,
    ) -> impl Future<Output = Result<ListResourcesResult, ErrorData>> + Send + '_ {
        let resource = |document: &documents::Document| {
            Resource::new(document.uri, document.title)
                .with_description(document.description)
                .with_mime_type(documents::MARKDOWN)
        };
        std::future::ready(Ok(ListResourcesResult::with_all_items(
            DOCUMENTS.iter().map(resource).collect(),
        )))
    }

    fn read_resource(
        &self,
        request: ReadResourceRequestParams,
        _context: RequestContext<RoleServer>,
    ) -> impl Future<Output = Result<ReadResourceResponse, ErrorData>> + Send + '_ {
        let found = DOCUMENTS.iter().find(|document| document.uri == request.uri);
        std::future::ready(match found {
            Some(document) => {
                let contents = ResourceContents::text(document.text, document.uri)
                    .with_mime_type(documents::MARKDOWN);
                Ok(ReadResourceResult::new(vec![contents]).into())
            }
            None => {
                let known: Vec<&str> = DOCUMENTS.iter().map(|document| document.uri).collect();
                let text = format!(
                    "unknown resource '{}': the resources are {}",
                    request.uri,
                    known.join(", ")
                );
                Err(ErrorData::resource_not_found(text, None))
            }
        })
    }
}
