//! Doubles and tools that the tests of several crates share.

pub mod faults;
pub mod memory;
