//! Reads Tempo's YAML and flags into [`Settings`]. Begin with [`settings`], then read
//! [`load`](mod@load).
//!
//! | module | owns |
//! |---|---|
//! | [`settings`] | the settings and their defaults |
//! | [`limits`] | `overrides`: the limits of tenants |
//! | [`ingestion_rules`], `keep_rules` | the rules of `ingestion.rules` and `compaction.keep` |
//! | [`load`](mod@load) | reading the file and the flags |
//! | `without_file` | the listen addresses of a process without a file |
//! | `validate` | rules between keys |
//! | [`schema`] | the keys: which are read, which are accepted without effect |
//! | `missing` | values of unread keys that ask for a function that Skein lacks |
//! | [`incomplete`] | features that have only a part of their settings |
//! | `older_keys` | keys that Tempo has renamed or removed |
//! | [`yaml`] | the text of a file to values, as Tempo's parser reads it |
//! | [`walk`] | refuses unknown keys and values of a wrong type |
//! | `keyed`, `lines` | give each error its key and its line |
//! | [`access`] | which keys and tokens clients must show |
//! | [`cluster`] | targets, `memberlist` and `cluster` |
//! | `raw_sections` | redacts the secrets in `distributor.receivers` and `memberlist` |
//! | [`receivers`] | `distributor.receivers` |
//! | [`tenants`] | the file of limits per tenant |
//! | [`tls`] | certificates of ports |
//! | `certificates` | loads them for `-config.verify` |
//! | [`user_overrides`] | limits that tenants set themselves |
//! | [`flags`] | the command line |
//! | [`envsubst`] | `${…}` in the file |
//!
//! Flags override the file, and the file overrides the defaults. Without a file, all data is below
//! `./skein-data`, and all ports listen on localhost.
//!
//! Invariant CF-1: every key that the schema reads is a field of [`Settings`], and every field has
//! a key. A test compares them.

pub mod access;
mod certificates;
pub mod cluster;
pub mod envsubst;
pub mod flags;
pub mod incomplete;
pub mod ingestion_rules;
mod keep_rules;
mod keyed;
pub mod limits;
mod lines;
pub mod load;
mod missing;
mod older_keys;
mod raw_sections;
pub mod receivers;
pub mod schema;
pub mod settings;
pub mod tenants;
pub mod tls;
pub mod user_overrides;
mod validate;
pub mod walk;
mod without_file;
pub mod yaml;

pub use self::{
    limits::{LimitsSection, RateStrategy},
    load::{Loaded, load, load_without_tenants},
    settings::{LogBackend, ServerSettings, Settings},
};
