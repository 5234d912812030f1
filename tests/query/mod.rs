//! TraceQL, SQL, rules and the query APIs.
//!
//! | module | proves |
//! |---|---|
//! | `api` | wrong parameters and special cases of the HTTP API |
//! | `bounds` | limits of tenants, clients that leave, a large trace |
//! | `changes` | the analysis finds planted faults, however spans are stored and asked for, at a cost with a bound |
//! | `charts` | a chart that ends now has no false drop, and is not empty after an installation |
//! | `conformance` | the answers recorded from Grafana Tempo, in `golden/conformance` |
//! | `figures` | edges, differences and derived searches agree with the spans that were sent |
//! | `jaeger` | Jaeger's query API answers as a real Jaeger does, serves its page, and obeys keys, tenants and limits |
//! | `llm` | `llm_calls` has the tokens of recorded agents and of real instrumentation libraries, and their costs |
//! | `matches` | the matches of a search do not depend on the spelling of ids, lists, times and text |
//! | `mcp` | an MCP client lists and calls everything; filtered and compared traces |
//! | `negation` | neither a comparison with a missing value nor its negation matches |
//! | `newest_tempo` | what Tempo 3.1 has added to the query API |
//! | `rules` | alerts reach an Alertmanager and a webhook, and series a Prometheus; they outlast kills and broken files; `skein rules test` agrees |
//! | `sharing` | large queries fit into little memory, spill to disk, and give way to small ones |
//! | `sql` | SQL over HTTP: forms, limits, tenants, and statements that try to do damage |
//! | `sql_functions` | `SHOW FUNCTIONS` is complete; wrong arguments are the error of the statement |
//! | `sql_star` | `SELECT *` has every attribute, whatever its frequency or type |
//! | `sql_truth` | figures of the truth files in SQL; `traceql()` finds what the search API finds |
//! | `sql_types` | an attribute with values of several types is the same live, flushed and indexed |
//! | `streaming` | parts of answers over gRPC, also to a Python client made from the project's own `.proto` |
//! | `strict_reader` | every JSON and protobuf answer holds only what released versions of Tempo send, and all that Grafana reads without asking |
//! | `text_search` | `contains()` finds a text in every string of a span, and says where |
//! | `truth` | every figure of the truth files of `data/`, over each transport, live, flushed and restarted |
//! | `warnings` | an answer that lacks data says so over HTTP, gRPC, MCP and Jaeger's API, in Grafana and on the command line |

pub mod api;
pub mod bounds;
pub mod changes;
pub mod charts;
pub mod compare;
pub mod conformance;
pub mod figures;
pub mod jaeger;
pub mod llm;
pub mod long_traces;
pub mod matches;
pub mod mcp;
pub mod negation;
pub mod newest_tempo;
pub mod partial_cache;
pub mod rules;
pub mod sharing;
pub mod sql;
pub mod sql_functions;
pub mod sql_star;
pub mod sql_truth;
pub mod sql_types;
pub mod streaming;
pub mod strict_reader;
pub mod text_search;
pub mod truth;
pub mod warnings;
