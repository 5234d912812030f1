//! Code that the suites share: the process under test, requests, stores and other programs.

pub mod children;
pub mod fleet;
pub mod network;
pub mod old_log;
pub mod ports;
pub mod processes;
pub mod sha256;
pub mod stalling_bucket;
pub mod tools;

pub use skein_testkit::{harness, otlp, otlp_json};

/// Keeps other programs and clusters of processes out of plain `cargo test`.
#[track_caller]
fn assert_system_test() {
    if !cfg!(feature = "system") {
        panic!("this test needs another program or a cluster: move it into a `system` module");
    }
}
