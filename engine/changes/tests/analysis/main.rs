//! Tests of the whole analysis, on recorded and on generated systems.

mod application;
mod differences;
mod exceptions;
mod generated;
mod libraries;
mod live;
mod origins;
mod patterns;
mod platform;
mod recorded;
mod scoring;
mod store;
mod summaries;
mod system;
mod windows;
