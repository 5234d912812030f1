//! The roles that `-target` chooses from, one per file.
//!
//! | module | role |
//! |---|---|
//! | [`compactor`] | merging and retention |
//! | [`distributor`] | the receivers and the checks behind them |
//! | [`generator`] | metrics from spans |
//! | [`ingester`] | the log, live traces, and the blocks that they become |
//! | [`querier`] | the engine over blocks and live spans |
//! | [`query_frontend`] | the HTTP and gRPC API |
//! | [`ruler`] | alerting and recording rules; it runs with the query frontend |

pub(crate) mod compactor;
pub(crate) mod distributor;
pub(crate) mod generator;
pub(crate) mod ingester;
pub(crate) mod querier;
pub(crate) mod query_frontend;
pub(crate) mod ruler;
