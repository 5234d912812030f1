//! Code that the suites share: the process under test, requests, stores and other programs.

pub mod harness;
pub mod otlp;
pub mod otlp_json;
pub mod ports;
pub mod sha256;
pub mod stalling_bucket;
pub mod tools;
