//! Arrow on the network: record batches between the processes of a cluster, and to and from
//! clients.
//!
//! | module | job |
//! |---|---|
//! | [`cluster`] | runs queries on several processes |
//! | [`sql`] | Arrow Flight and Flight SQL for clients |
//! | [`metrics`] | the metrics of both |

pub mod cluster;
pub mod metrics;
pub mod sql;
