//! Arrow on the network: record batches between the processes of a cluster, and to and from
//! clients. Begin with [`cluster::coordinator`] for queries in a cluster, and with [`sql`] for
//! clients. The parts that need no query engine are in `skein-wire`, in the folder `wire`.
//!
//! | module | job |
//! |---|---|
//! | [`cluster`] | runs queries on several processes |
//! | [`sql`] | Arrow Flight and Flight SQL for clients |
//! | [`metrics`] | the metrics of both |

pub mod cluster;
pub mod metrics;
pub mod sql;
