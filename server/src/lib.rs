//! The server process. It connects the crates that do not know each other: `skein-ingest`,
//! `skein-generator`, `skein-frontend`, `skein-flight` and the engine.
//!
//! | module | job |
//! |---|---|
//! | [`process`] | starts and stops everything. Begin here |
//! | `roles` | the roles that `-target` chooses from |
//! | [`runtime`] | the threads |
//! | [`version`] | the version and commit of the binary |

pub mod process;
mod roles;
pub mod runtime;
pub mod version;
