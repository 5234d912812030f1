//! The few things that all other crates need. Begin with [`error`].
//!
//! | module | job |
//! |---|---|
//! | [`error`] | the error type and its kinds |
//! | [`tenant`] | ids of tenants |
//! | [`clock`], [`time`] | the time of day and its text; windows and intervals of queries |
//! | [`conventions`] | OpenTelemetry's semantic conventions |
//! | [`determinism`] | random ids and blocking work, which a simulation can control |
//! | [`log_throttle`] | bounds log lines whose number the senders decide |
//! | [`memory`] | reservations of memory, reused buffers |
//! | [`allocator`] | how much freed memory the process keeps |
//! | [`cache`] | a cache in memory that counts hits, misses and evictions |
//! | [`failures`] | why a span failed |
//! | [`messages`] | error messages without their ids |
//! | [`metrics`] | makes and registers the metrics of the process |
//! | [`pattern`] | compiles regular expressions within bounded memory |
//! | [`secret_url`] | URLs that never print their credentials |
//! | [`stop`] | ends work whose client has left |
//! | [`store_reads`] | attributes object store reads to queries |
//! | [`substring`] | finds a text regardless of case |
//! | [`text`] | reads text files in the encodings in which people save them |
//! | [`yaml`] | parses YAML within limits on its size and depth |

pub mod allocator;
pub mod cache;
pub mod clock;
pub mod conventions;
pub mod determinism;
pub mod error;
pub mod failures;
pub mod log_throttle;
pub mod memory;
pub mod messages;
pub mod metrics;
pub mod pattern;
pub mod secret_url;
pub mod stop;
pub mod store_reads;
pub mod substring;
pub mod tenant;
pub mod text;
pub mod time;
pub mod yaml;
