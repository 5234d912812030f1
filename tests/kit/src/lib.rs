//! The fixtures that unit tests and black-box tests share.
//!
//! | module | has |
//! |---|---|
//! | [`application`] | a generated application with faults, for incidents and their alerts |
//! | [`effort`] | the multiplier for the number of generated cases |
//! | [`faults`] | an object store that fails or holds requests back |
//! | [`harness`] | the binary under test, and a client for it |
//! | [`memory`] | a pool of memory without a limit |
//! | [`otlp`], [`otlp_json`] | builders of spans and requests, the recorded datasets, and OTLP's JSON |
//! | [`random`] | seeds, repeatable random numbers, and the rounds of a fuzz test |
//! | [`shop`] | a running server, as one tenant uses it |
//! | [`sources`] | live spans that a test sets, and resolvers without sources |
//! | [`world`] | a tenant's blocks in memory, with a catalog and a test clock |
//!
//! The unit tests of a crate cannot use an item that is built on the types of that crate: they are
//! compiled with a second copy of it. So `sources` and `world` serve only the crates above
//! `skein-source`.
//!
//! The tests of every crate build all dependencies of this one. Add no crate of ours above
//! `skein-source`: a change to it would rebuild them all.
#![allow(clippy::unwrap_used, clippy::disallowed_methods, missing_docs)]

// Only its choice of features is needed.
use skein_libraries as _;

pub mod application;
pub mod effort;
pub mod faults;
pub mod harness;
pub mod memory;
pub mod otlp;
pub mod otlp_json;
pub mod random;
pub mod shop;
pub mod sources;
pub mod world;
