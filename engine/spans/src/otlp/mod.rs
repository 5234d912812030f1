//! OTLP protobuf to columns and back. Requests are decoded without an object per span.
//!
//! | module | job |
//! |---|---|
//! | [`wire`] | reads protobuf fields without copying |
//! | [`decode`] | checks a request and appends it to a [builder](super::builder) |
//! | [`divide`] | divides a request into parts by trace id |
//! | [`reader`] | reads rows of the span table as spans, one at a time and without allocating |
//! | [`trace`] | a trace whose spans stay in their columns until they are written |
//! | [`assemble`] | converts rows of the span table to `ResourceSpans` |

pub mod assemble;
pub mod decode;
pub mod divide;
pub mod reader;
pub mod trace;
pub mod wire;
