//! The engine: answers TraceQL and SQL queries with DataFusion. It has no servers; other processes
//! are reached through traits. The crates in the folders beside `src/` do not know DataFusion.
//!
//! | module | job |
//! |---|---|
//! | [`service`] | the engine as others see it. Begin with [`service::engine`] |
//! | [`sql`] | SQL: session, tables, functions, grouping |
//! | [`analysis`] | reads counts and samples of traces, to find what changed |
//! | [`plan`] | turns TraceQL into a plan, and has the nodes that run it |
//! | [`memory`] | the memory that all queries of a process share |
//!
//! A module imports only from those below it in this table.

pub mod analysis;
#[cfg(test)]
mod layers;
pub mod memory;
pub mod plan;
pub mod service;
pub mod sql;
