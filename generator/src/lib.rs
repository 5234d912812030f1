//! Metrics from spans: span metrics, the service graph and host info, sent by remote write. Begin
//! with [`generator`].
//!
//! The way of a request, after the ingester has stored it:
//! 1. [`sink`] hands it to [`generator`], whose thread has all series.
//! 2. [`spans`] reads it into columns with only what the processors need. Texts become numbers of
//!    the tenant's [`dictionary`].
//! 3. Each of the [`processors`] goes over the columns and finds the series of a span by these
//!    numbers in [`series`].
//! 4. Every `collection_interval` (15 seconds), the values go through [`remote_write`] into a queue
//!    on the disk, and from there to the targets: Prometheus, or other servers with its remote
//!    write.
//!
//! The samples of recording rules enter at step 4.
//!
//! | module | owns |
//! |---|---|
//! | [`settings`], [`scalars`] | `metrics_generator` and overrides; keys and defaults are Tempo's |
//! | [`tenant`] | the processors of one tenant with their texts and limits |
//! | [`filters`], [`labels`] | which spans are counted; attributes as labels |
//! | [`exposition`], [`http`] | the page `/metrics-generator/metrics` |
//! | [`usage`] | received bytes by attribute, which distributors show at `/usage_metrics` |
//! | [`metrics`], `warnings` | metrics and log lines of the generator about itself |
//!
//! This crate knows nothing about blocks, the query API, and how spans are received.

pub mod dictionary;
pub mod exposition;
pub mod filters;
pub mod generator;
pub mod http;
pub mod labels;
pub mod metrics;
pub mod processors;
pub mod remote_write;
pub mod scalars;
pub mod series;
pub mod settings;
pub mod sink;
pub mod spans;
pub mod tenant;
pub mod usage;
mod warnings;
