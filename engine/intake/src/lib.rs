//! What enters the store: the ingestion rules of a tenant.
//!
//! | module | job |
//! |---|---|
//! | [`rules`] | drops spans and attributes, hashes values and redacts patterns in encoded requests |

pub mod rules;
mod scope;

use self::scope::Scope;
