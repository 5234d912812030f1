//! The network side of Skein's servers. Begin with [`serve()`], then read [`access`].
//!
//! | module | job |
//! |---|---|
//! | `listen` | opens sockets for an address as Go programs read it |
//! | `serve` | serves HTTP and gRPC on a socket |
//! | `access` | decides who may do what |
//! | [`tls`] | certificates of servers and clients |
//! | [`response`] | builds response bodies within the memory limit |
//! | `tenant` | finds the tenants of requests |
//! | `status` | converts kinds of errors to codes of HTTP and gRPC |

pub mod access;
mod listen;
pub mod response;
mod serve;
pub mod status;
pub mod tenant;
pub mod tls;

pub use listen::{Listeners, listen};
pub use serve::{
    Client, Gate, LongerPause, Pass, Readiness, ServeOptions, Timeouts, is_grpc, paths,
    raise_open_files_limit, serve,
};
