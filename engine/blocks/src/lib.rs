//! Blocks: immutable files of spans on object storage. This crate writes and reads single blocks.
//! `skein-catalog` knows which blocks there are, and `engine/FORMAT.md` describes their bytes.
//!
//! | module | job |
//! |---|---|
//! | [`open_block`] | an open block of any format. Begin here |
//! | [`native`] | writes and reads Skein's own format |
//! | [`tempo`] | the formats of Grafana Tempo |
//! | [`column_cache`] | keeps columns that take long to read |

pub mod column_cache;
mod fetched;
pub mod native;
pub mod open_block;
pub mod tempo;
