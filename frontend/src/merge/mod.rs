//! Joins the answers for several tenants into one, and prepares traces for their readers.

pub(crate) mod search;
pub(crate) mod shared_ids;
pub(crate) mod stats;
pub(crate) mod tags;
pub(crate) mod trace;
