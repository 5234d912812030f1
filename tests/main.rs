//! Black-box tests: they start the binary on a temporary directory and use its own protocols.
//!
//! Each directory lists its suites in its `mod.rs`. `naive` compares random queries with a plain
//! evaluator of TraceQL. A test in a module named `system` or `soak` belongs to that tier, and is
//! compiled only with the feature of that name. `CONTRIBUTING.md` describes the tiers.
#![allow(clippy::unwrap_used, clippy::disallowed_methods, missing_docs, unreachable_pub)]
// The tiers share their fixtures, so only a build of all tiers can tell which ones are unused.
#![cfg_attr(not(feature = "soak"), allow(dead_code, unused_imports))]

mod clients;
mod distributed;
mod ingest;
mod naive;
mod operations;
mod query;
mod storage;
mod support;
#[cfg(feature = "system")]
mod system;
