//! Blocks: immutable files of spans on object storage. Each block format has its own folder, and
//! [`open_block`] hides the difference.

pub mod column_cache;
mod fetched;
pub mod native;
pub mod open_block;
pub mod tempo;
