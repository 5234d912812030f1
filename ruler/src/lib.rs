//! Alerting and recording rules. Begin with [`evaluation`], then read `holder`.
//!
//! The way of a rule:
//! 1. `directory` reads the files of each tenant, and [`file`](mod@file) makes [`rule`]s of them.
//! 2. [`ruler`] has a task per `tenant`. In one process this task gets the tenant's `lease`, and
//!    with it the saved `state`.
//! 3. There `holder` starts each [`evaluation`] that is due by its `schedule`. `results` runs the
//!    query through the trait [`queries::Queries`], with the `hints` of rules. `admission` decides
//!    which results get an alert, and [`alerts`] which of them fire.
//! 4. `holder` saves the state. Then `delivery` sends the alerts to their `receivers`, with the
//!    `external` labels.
//!
//! | module | owns |
//! |---|---|
//! | [`settings`] | the section `ruler` |
//! | [`labels`], [`template`] | labels as Prometheus allows them; Go templates |
//! | `roster`, `heartbeat`, `peers` | one object per process that extends all its leases; spreading the leases |
//! | `incidents` | rules with `changes` |
//! | `memory` | the memory of alerts, by tenant and rule |
//! | `slots` | the division of concurrent evaluations among tenants |
//! | `samples` | the `ALERTS` series, and the stale markers of removed rules |
//! | `discovery`, `srv` | all instances behind the name of an Alertmanager; SRV records |
//! | `examples`, [`links`] | the trace that shows an alert; addresses of the web UI |
//! | [`replay`] | evaluates rules over the past, for `skein rules test` |
//! | [`lint`] | warns of templates that do not fit their rule |
//! | [`http`], `filter` | Prometheus' API for rules and alerts; its parameters |
//! | `metrics` | metrics of the ruler about itself |
//!
//! All times in this crate are Unix seconds, and all lengths of time are seconds.
//!
//! Invariant RU-1: an evaluation depends only on the rule's state, its own time, and the answers to
//! its queries. It never reads the clock. So a late evaluation and a replay give the same alerts as
//! a punctual evaluation.

mod admission;
mod advice;
pub mod alerts;
mod delivery;
mod directory;
mod discovery;
#[cfg(test)]
mod doubles;
pub mod evaluation;
mod examples;
mod external;
pub mod file;
mod filter;
mod heartbeat;
mod hints;
mod holder;
pub mod http;
mod incidents;
pub mod labels;
mod lease;
pub mod links;
pub mod lint;
mod memory;
mod metrics;
mod peers;
pub mod queries;
mod receivers;
pub mod replay;
mod results;
mod roster;
pub mod rule;
pub mod ruler;
mod samples;
mod schedule;
pub mod settings;
mod slots;
mod srv;
mod state;
#[cfg(all(test, feature = "system"))]
mod system;
pub mod template;
mod tenant;
mod time;
