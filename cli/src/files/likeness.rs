//! Describes what a file without spans looks like, for the person who tried to load it.

use serde_json::Value;

/// Keys that only one kind of JSON has, and that kind.
const JSON_KINDS: [(&str, &str); 15] = [
    ("resourceMetrics", "OTLP metrics"),
    ("resource_metrics", "OTLP metrics"),
    ("resourceProfiles", "OTLP profiles"),
    ("resourceSpans", "an OTLP request without spans"),
    ("batches", "a trace without spans"),
    ("traces", "a search response, which has no complete traces; fetch them from /api/traces/ID"),
    ("blockID", "the meta.json of a Tempo block; fetch its traces from /api/traces/ID"),
    ("traceEvents", "a Chrome or Perfetto trace"),
    ("panels", "a Grafana dashboard"),
    ("log", "a log file or a browser HTTP archive (HAR)"),
    ("level", "a log file"),
    ("severity", "a log file"),
    ("msg", "a log file"),
    ("logger", "a log file"),
    ("message", "a log file or an error message"),
];

/// First bytes of files that are never traces, and what they are.
const MAGICS: [(&[u8], &str); 8] = [
    (
        b"PAR1",
        "a Parquet file, such as the data of a Tempo block; fetch its traces from /api/traces/ID",
    ),
    (b"ARROW1", "an Arrow file"),
    (b"PK\x03\x04", "a zip archive: unpack it first"),
    (b"BZh", "a bzip2 file: unpack it first (bzip2 -dc FILE | skein load -)"),
    (b"\xFD7zXZ", "an xz file: unpack it first (xz -dc FILE | skein load -)"),
    (b"\x04\x22\x4D\x18", "an lz4 file: unpack it first (lz4 -dc FILE | skein load -)"),
    (b"\xFF\x06\x00\x00sNaPpY", "a snappy file: unpack it first"),
    (b"%PDF", "a PDF document"),
];

/// Texts that only one exporter prints, and that exporter. Their output is not read.
const EXPORTERS: [(&str, &str); 5] = [
    (
        " [tracer: ",
        "Java's console exporter, which has no timestamps: set OTEL_TRACES_EXPORTER=logging-otlp",
    ),
    ("ResourceSpans #", "the collector's debug exporter: use its file exporter"),
    ("OpenTelemetry::SDK::Trace::SpanData", "Ruby's console exporter: use its OTLP exporter"),
    ("\n  span kind     :", "the C++ ostream exporter: use its OTLP file exporter"),
    ("\tInstrumentation Scope", "Rust's stdout exporter: use its OTLP exporter"),
];

/// The offset of the magic text in a tar archive.
const TAR_MAGIC_AT: usize = 257;
/// The most characters of a text that are shown.
const SHOWN_CHARS_MAX: usize = 80;
/// The most keys of an unknown object that are shown.
const SHOWN_KEYS_MAX: usize = 5;

/// Describes a JSON object that has no spans.
pub(super) fn of_json(object: &Value) -> String {
    if let Some((_, kind)) = JSON_KINDS.iter().find(|(key, _)| object.get(key).is_some()) {
        return (*kind).to_owned();
    }
    let keys: Vec<&str> = object
        .as_object()
        .into_iter()
        .flatten()
        .map(|(key, _)| key.as_str())
        .take(SHOWN_KEYS_MAX)
        .collect();
    if keys.is_empty() {
        "an empty JSON object".to_owned()
    } else {
        format!("JSON of an unknown kind, with the keys {}", keys.join(", "))
    }
}

/// Describes a file that begins with `head` and is neither JSON nor OTLP in protobuf.
pub(super) fn of_bytes(head: &[u8]) -> String {
    if let Some((_, kind)) = MAGICS.iter().find(|(magic, _)| head.starts_with(magic)) {
        return (*kind).to_owned();
    }
    if head.get(TAR_MAGIC_AT..).is_some_and(|rest| rest.starts_with(b"ustar")) {
        return "a tar archive: unpack it first (tar -xOf FILE | skein load -)".to_owned();
    }
    if !is_text(head) {
        return "a binary file of an unknown kind".to_owned();
    }
    let text = String::from_utf8_lossy(head);
    if let Some((_, exporter)) = EXPORTERS.iter().find(|(mark, _)| text.contains(mark)) {
        return format!("the output of {exporter}");
    }
    let first_line: String =
        text.trim().lines().next().unwrap_or("").chars().take(SHOWN_CHARS_MAX).collect();
    let lower = first_line.to_lowercase();
    match lower.strip_prefix('<') {
        Some(rest) if rest.starts_with("!doctype html") || rest.starts_with("html") => {
            "an HTML page, such as a login or an error page".to_owned()
        }
        Some(_) => "an XML file".to_owned(),
        None if text.trim().is_empty() => "an empty file".to_owned(),
        None if text.trim().lines().nth(1).is_none() => format!("one line of text: {first_line:?}"),
        None => format!("a log file or other text; it begins with {first_line:?}"),
    }
}

/// Returns true if `head` is text: its only control characters are white space, page breaks and
/// record separators, and colours of a terminal.
pub(super) fn is_text(head: &[u8]) -> bool {
    head.iter()
        .all(|byte| *byte >= b' ' || matches!(byte, b'\t' | b'\n' | b'\r' | 0x0C | 0x1B | 0x1E))
}

/// Returns true if a line of `text` begins an object with keys, or a list of them.
pub(super) fn has_json_document(text: &str) -> bool {
    /// The most bytes from the beginning of a document to its first key.
    const OPENING_BYTES_MAX: usize = 256;
    text.match_indices('\n').any(|(at, _)| {
        let opening = text.as_bytes()[at..].iter().take(OPENING_BYTES_MAX);
        let mut significant =
            opening.skip_while(|byte| byte.is_ascii_whitespace() || **byte == b'[');
        significant.next() == Some(&b'{')
            && significant.find(|byte| !byte.is_ascii_whitespace()) == Some(&b'"')
    })
}

/// Returns true if `head` is text that begins like JSON, or has a line that does. Some programs
/// print spans between the lines of their log.
pub(super) fn is_json(head: &[u8]) -> bool {
    let mut significant = head
        .strip_prefix(b"\xEF\xBB\xBF")
        .unwrap_or(head)
        .iter()
        .filter(|byte| !byte.is_ascii_whitespace() && **byte != 0x1E);
    let begins = match significant.next() {
        Some(b'{') => matches!(significant.next(), None | Some(b'"' | b'}')),
        // Lines of a log may begin with a bracket too.
        Some(b'[') => matches!(significant.next(), None | Some(b'{' | b'[' | b']')),
        _ => false,
    };
    is_text(head)
        && (begins || head.split(|byte| *byte == b'\n').any(|line| line.starts_with(b"{\"")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn files_that_are_no_traces_are_named() {
        for (head, likeness) in [
            (&b""[..], "an empty file"),
            (b" \n\n", "an empty file"),
            (b"404 page not found\n", "one line of text: \"404 page not found\""),
            (b"\n<!DOCTYPE html>\n<html>", "an HTML page"),
            (b"<html lang=en>", "an HTML page"),
            (b"<?xml version=\"1.0\"?>", "an XML file"),
            (
                b"2024-01-01 INFO started\n2024-01-01 INFO stopped\n",
                "a log file or other text; it begins with \"2024-01-01 INFO started\"",
            ),
            (b"[2024-01-01] started\n[2024-01-01] stopped\n", "a log file"),
            (b"PAR1\x15\x00", "a Parquet file"),
            (b"PK\x03\x04\x14", "a zip archive"),
            (b"\x7FELF\x02\x01", "a binary file"),
            (&[vec![b'a'; 100], vec![0; 157], b"ustar".to_vec()].concat(), "a tar archive"),
        ] {
            assert!(!is_json(head), "{head:?}");
            assert!(of_bytes(head).starts_with(likeness), "{head:?}: {}", of_bytes(head));
        }
    }

    #[test]
    fn json_is_known_by_its_first_characters() {
        for head in [
            &b"{\"a\""[..],
            b"[{",
            b" \r\n[ [",
            b"\xEF\xBB\xBF{\n \"a\"",
            b"{}",
            b"[]",
            b"{",
            b"Started\n{\"a\":1}",
        ] {
            assert!(is_json(head), "{head:?}");
        }
        // A protobuf message may begin with the same bytes as a text with an empty line.
        assert!(!is_json(b"\n{\n\x12\x00\x00"));
    }

    #[test]
    fn json_without_spans_is_named() {
        for (object, likeness) in [
            (json!({"resourceMetrics": []}), "OTLP metrics"),
            (json!({"traces": [], "metrics": {}}), "a search response"),
            (json!({"format": "vParquet4", "blockID": "1"}), "the meta.json of a Tempo block"),
            (json!({"ts": 1, "level": "info", "msg": "started"}), "a log file"),
            (json!({"a": 1, "b": 2}), "JSON of an unknown kind, with the keys a, b"),
            (json!({}), "an empty JSON object"),
        ] {
            assert!(of_json(&object).starts_with(likeness), "{object}: {}", of_json(&object));
        }
    }
}
