//! The rules for spans that lack a time.
//!
//! OTLP writes a missing time as 0. A span without a start, without an end, or with an end before
//! its start has no duration. It is stored and returned as it was sent.

use skein_proto::otlp::trace::v1::Span;

/// Returns the duration of a span with these times, or None if it has none.
#[inline]
pub fn duration_nanos(start_unix_nano: u64, end_unix_nano: u64) -> Option<u64> {
    end_unix_nano.checked_sub(start_unix_nano).filter(|_| start_unix_nano != 0)
}

/// Returns the duration of `span` in nanoseconds, or None if it has none.
pub fn duration_of(span: &Span) -> Option<u64> {
    duration_nanos(span.start_time_unix_nano, span.end_time_unix_nano)
}

/// Returns the start and the end of a trace from those of its spans.
///
/// Spans without a start do not count. Not even their end can be trusted: if such a span comes from
/// Zipkin, its end is its duration. If no span has a start, the trace starts and ends at the latest
/// end. Then it lies near other parts of the same trace, and queries find them together.
pub fn trace_times(spans: impl IntoIterator<Item = (u64, u64)>) -> (u64, u64) {
    let (mut first, mut last, mut last_without_start) = (u64::MAX, 0, 0);
    for (start, end) in spans {
        if start == 0 {
            last_without_start = end.max(last_without_start);
        } else {
            (first, last) = (start.min(first), start.max(end).max(last));
        }
    }
    if last == 0 { (last_without_start, last_without_start) } else { (first, last) }
}

/// Works like [`trace_times`], for spans as messages.
pub fn trace_times_of<'a>(spans: impl IntoIterator<Item = &'a Span>) -> (u64, u64) {
    trace_times(spans.into_iter().map(|span| (span.start_time_unix_nano, span.end_time_unix_nano)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_span_without_a_start_does_not_move_its_trace() {
        assert_eq!(trace_times([(0, 5), (100, 150), (0, 900), (0, 0)]), (100, 150));
        assert_eq!(trace_times([(100, 150), (170, 0)]), (100, 170));
        assert_eq!(trace_times([(0, 120), (0, 5)]), (120, 120));
        assert_eq!(trace_times([(0, 0)]), (0, 0));
    }
}
