//! Code that the suites share: the process under test, requests, stores and other programs.

pub mod ports;
pub mod sha256;
pub mod stalling_bucket;
pub mod tools;

pub use skein_testkit::{harness, otlp, otlp_json};
