//! Checks that no bytes make `decode` panic, and that it finds as many spans as `check` has counted
//! in the same request.
#![no_main]
#![allow(clippy::unwrap_used)]

use libfuzzer_sys::fuzz_target;
use skein_source::MemorySource;
use skein_spans::{
    builder::SpanBuilder,
    otlp::decode::{check, decode, without_rejected},
};

fuzz_target!(|request: &[u8]| {
    let checked = check(request);
    let kept = match checked {
        Ok(summary) if !summary.rejected.is_empty() => without_rejected(request).unwrap(),
        _ => request.to_vec(),
    };
    let mut builder = SpanBuilder::default();
    let decoded = decode(&kept, &mut builder);
    if let Ok(summary) = checked {
        assert_eq!(decoded, Ok(()));
        assert_eq!(builder.len() as u64, summary.spans);
        MemorySource::new(builder.snapshot());
    }
});
