//! The spelling of ids in queries. An id means the same in capital letters, and with more or fewer
//! leading zeros than in search results.

use super::ast::{FieldExpr, FieldRef, Intrinsic};

/// The number of hexadecimal digits of a trace id.
pub const TRACE_ID_DIGITS: usize = 32;
/// The number of hexadecimal digits of a span id.
pub const SPAN_ID_DIGITS: usize = 16;

/// Returns `text` as an id of `digits` lower-case hexadecimal digits, or None if it is not such an
/// id.
pub fn padded_id(text: &str, digits: usize) -> Option<String> {
    let significant = text.trim_start_matches('0');
    let is_id = !text.is_empty()
        && significant.len() <= digits
        && significant.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_id.then(|| format!("{:0>digits$}", significant.to_ascii_lowercase()))
}

impl Intrinsic {
    /// Returns the number of digits if the values of this intrinsic are ids.
    pub fn id_digits(self) -> Option<usize> {
        match self {
            Self::TraceId | Self::LinkTraceId => Some(TRACE_ID_DIGITS),
            Self::SpanId | Self::ParentId | Self::LinkSpanId => Some(SPAN_ID_DIGITS),
            _ => None,
        }
    }

    /// Returns `text` with the spelling that search results use for this intrinsic: trace ids
    /// without leading zeros, span ids with all of them. Returns None if `text` is not an id, or if
    /// the values of this intrinsic are not ids.
    pub fn id_as_shown(self, text: &str) -> Option<String> {
        let digits = self.id_digits()?;
        let id = padded_id(text, digits)?;
        Some(if digits == TRACE_ID_DIGITS { id.trim_start_matches('0').to_owned() } else { id })
    }
}

impl FieldExpr {
    /// Returns the intrinsic if the expression is an intrinsic with ids as values.
    pub fn id_field(&self) -> Option<Intrinsic> {
        match self {
            Self::Field(FieldRef::Intrinsic(intrinsic)) if intrinsic.id_digits().is_some() => {
                Some(*intrinsic)
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_the_same_in_every_spelling() {
        let check = |intrinsic: Intrinsic, text: &str, expected: Option<&str>| {
            assert_eq!(intrinsic.id_as_shown(text).as_deref(), expected, "{text}")
        };
        for text in ["0AF7", "af7", &format!("{:0>32}", "aF7"), &format!("{:0>40}", "af7")] {
            check(Intrinsic::TraceId, text, Some("af7"));
            check(Intrinsic::LinkSpanId, text, Some("0000000000000af7"));
        }
        check(Intrinsic::LinkTraceId, "0", Some(""));
        check(Intrinsic::ParentId, "0", Some("0000000000000000"));
        for text in ["", "0x1", "g", "af7 ", "é"] {
            check(Intrinsic::TraceId, text, None);
            check(Intrinsic::SpanId, text, None);
        }
        check(Intrinsic::SpanId, &"1".repeat(17), None);
        check(Intrinsic::TraceId, &"1".repeat(33), None);
        check(Intrinsic::Name, "af7", None);
    }
}
