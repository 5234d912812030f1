//! Ingestion rules and usage reports.
//!
//! | module | job |
//! |---|---|
//! | [`rules`] | drops spans and attributes, hashes values and redacts patterns in encoded requests |
//! | [`stored`] | estimates who fills the store, and what rules would change in it |

pub mod rules;
mod scope;
pub mod stored;

use self::scope::Scope;
