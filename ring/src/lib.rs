//! The cluster: which processes there are, and which ingester owns a trace. This crate knows
//! nothing of spans. Begin with [`ring`], then read [`membership`].
//!
//! The ring is a circle of 2^32 positions, called tokens. A trace has one token, and each instance
//! has many. A trace belongs to the ingester with the first token at or above that of the trace;
//! after the largest token, the ring starts again. An instance is a process with an id that stays
//! the same after a restart.
//!
//! | module | job |
//! |---|---|
//! | [`token`] | computes the token of a trace and the tokens of an instance |
//! | [`ring`] | finds the owner of a token, and those that would own it next |
//! | [`shard`] | chooses the ingesters of a tenant; only their tokens count for its traces |
//! | [`instance`] | states and roles of instances |
//! | [`member`] | a process of the cluster, as gossip describes it |
//! | [`health`] | the problems that members report, and which member is excluded for broken links |
//! | [`membership`] | joins the cluster, lists its members, leaves it |
//! | [`page`], [`metrics`] | show the members to people, programs and Prometheus |
//! | `gossip`, `socket`, `seeds` | run gossip with the library chitchat, watch its socket, find other processes to join |
//! | `transport`, `packets` | send gossip in packets that every network carries |

mod gossip;
pub mod health;
pub mod instance;
pub mod member;
pub mod membership;
pub mod metrics;
mod packets;
pub mod page;
pub mod ring;
mod seeds;
pub mod shard;
mod socket;
pub mod token;
mod transport;

use std::net::SocketAddr;

pub use instance::{InstanceState, Role};
pub use member::{Member, Own};
pub use membership::{Membership, MembershipSettings, RoleRing};
pub use ring::Ring;
pub use token::{Token, trace_token};

/// The result of a function of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The reason why a process cannot join the cluster.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The settings are wrong.
    #[error("cannot start gossip: {0}")]
    Settings(String),
    /// The gossip socket does not open.
    #[error("cannot start gossip on {address} (UDP): {source:#}")]
    Gossip {
        /// Where this process should listen.
        address: SocketAddr,
        /// The reason.
        source: anyhow::Error,
    },
}
