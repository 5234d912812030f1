//! The facts that a segment records about the spans of its blocks, so that queries need not read them.
//!
//! | module | job |
//! |---|---|
//! | [`attributes`] | the distinct values of each attribute of a row group, from which the others work |
//! | [`values`] | the hashes of attribute keys and values |
//! | [`substrings`] | the hashes of substrings of messages and statements, and of linked traces |
//! | [`columns`] | the attributes that SQL shows as columns |
//! | [`names`] | attribute names, and their values |
//! | `scalars` | visits the single values of attributes |
//! | `bytes`, `stored_value` | the encoding of numbers and values in tables |
//! | [`tables`] | counts and durations by many dimensions, at several resolutions |
//! | [`calls`] | counts of calls between services, per row group |

pub mod attributes;
mod bytes;
pub mod calls;
pub mod columns;
pub mod names;
#[cfg(test)]
mod random_blocks;
mod scalars;
mod stored_value;
pub mod substrings;
pub mod tables;
pub mod values;
