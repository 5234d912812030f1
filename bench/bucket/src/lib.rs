//! Stand-ins for an object store on the network, for `skein bench` and for tests. No server uses
//! them. Of our crates this one depends only on `skein-base`, so any other can test with it.
//!
//! | module | has |
//! |---|---|
//! | [`slow`] | an `ObjectStore` that delays, refuses and records the requests to another one |
//! | [`chain`] | the record of requests, and the longest chain of requests that waited for each other |
//! | [`s3`] | an S3 server in front of any `ObjectStore`, for code that runs in another process |
//!
//! To count the requests of a query, begin with [`slow::SlowStore::during`]. To give a process a
//! bucket, begin with [`s3::Bucket::start`].

pub mod chain;
pub mod s3;
pub mod slow;
