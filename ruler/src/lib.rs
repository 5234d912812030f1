//! Alerting and recording rules. Begin with [`evaluation`], then read `holder`.
//!
//! The way of a rule:
//! 1. `directory` reads the files of each tenant, and [`file`](mod@file) makes [`rule`]s of them.
//! 2. [`ruler`] has a task per `tenant`. In one process this task gets the tenant's `lease`, and
//!    with it the saved `state`.
//! 3. There `holder` starts each [`evaluation`] that is due by its `schedule`. `results` runs the
//!    query through the trait [`queries::Queries`], and [`alerts`] decides which alerts fire.
//! 4. `holder` saves the state. Then `delivery` sends the alerts to their `receivers`.
//!
//! | module | owns |
//! |---|---|
//! | [`settings`] | the section `ruler` |
//! | [`labels`], [`template`] | labels as Prometheus allows them; `{{ $value }}` |
//! | `incidents` | rules with `changes` |
//! | `examples`, [`links`] | the trace that shows an alert; addresses of the web UI |
//! | [`replay`] | evaluates rules over the past, for `skein rules test` |
//! | [`http`] | `/prometheus/api/v1/rules` and `/prometheus/api/v1/alerts` |
//! | `metrics` | metrics of the ruler about itself |
//!
//! All times in this crate are Unix seconds, and all lengths of time are seconds.
//!
//! Invariant RU-1: an evaluation depends only on the rule's state, its own time, and the answers to
//! its queries. It never reads the clock. So a late evaluation and a replay give the same alerts as
//! a punctual evaluation.

pub mod alerts;
mod delivery;
mod directory;
#[cfg(test)]
mod doubles;
pub mod evaluation;
mod examples;
pub mod file;
mod holder;
pub mod http;
mod incidents;
pub mod labels;
mod lease;
pub mod links;
mod metrics;
pub mod queries;
mod receivers;
pub mod replay;
mod results;
pub mod rule;
pub mod ruler;
mod schedule;
pub mod settings;
mod state;
pub mod template;
mod tenant;
mod time;
