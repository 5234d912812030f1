//! Doubles and tools that the tests of several crates share.
//!
//! | module | has |
//! |---|---|
//! | [`effort`] | the number of cases in a usual run and in a soak run |
//! | [`faults`] | an object store that fails |
//! | [`held`] | an object store that holds requests back |
//! | [`memory`] | a pool of memory without a limit |
//! | [`random`] | seeds, repeatable random numbers, and the rounds of a fuzz test |
//! | [`skip`] | the only way to skip a test |
//! | [`sources`] | live spans that a test sets, and resolvers without sources |
//!
//! The unit tests of a crate cannot use an item that is built on the types of that crate: they are
//! compiled with a second copy of it. So `sources` serves only the crates above `skein-source`.
//!
//! The tests of every crate build all dependencies of this one. Add none that needs DataFusion.

pub mod effort;
pub mod faults;
pub mod memory;
pub mod random;
pub mod skip;
pub mod sources;
