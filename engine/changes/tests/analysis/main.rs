//! Tests of the whole analysis, on recorded and on generated systems.

mod differences;
mod generated;
mod recorded;
mod store;
mod system;
mod windows;
