//! Labels, in the form that Prometheus allows.

use std::collections::BTreeMap;

use twox_hash::XxHash64;

/// Labels or annotations, by name. No value is empty.
pub type Labels = BTreeMap<String, String>;

/// The label with the name of an alerting rule.
pub const ALERT_NAME: &str = "alertname";

/// Longer values are shortened. Senders of spans choose them, and each is saved and sent every
/// minute.
const VALUE_BYTES_MAX: usize = 1024;

/// Returns the name of the label for an attribute or a column. Each character that Prometheus
/// forbids becomes `_`. A digit at the beginning gets `_` in front.
pub(crate) fn label_name(key: &str) -> String {
    let name: String =
        key.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '_' }).collect();
    if name.starts_with(|c: char| !c.is_ascii_digit()) { name } else { format!("_{name}") }
}

/// Returns a text as the value of a label. A long one is cut, and ends with `…` and a hash of the
/// whole text. So different texts stay different.
pub(crate) fn label_value(text: &str) -> String {
    if text.len() <= VALUE_BYTES_MAX {
        return text.to_owned();
    }
    let hash = format!("…{:016x}", XxHash64::oneshot(0, text.as_bytes()));
    format!("{}{hash}", &text[..text.floor_char_boundary(VALUE_BYTES_MAX - hash.len())])
}

/// Writes labels as Prometheus does: `{a="1", b="2"}`.
pub fn labels_text(labels: &Labels) -> String {
    let pairs: Vec<String> =
        labels.iter().map(|(name, value)| format!("{name}={value:?}")).collect();
    format!("{{{}}}", pairs.join(", "))
}

/// Returns the number by which Alertmanager identifies these labels: FNV-1a of the names and
/// values, each followed by the byte 255.
pub(crate) fn fingerprint(labels: &Labels) -> String {
    let texts = labels.iter().flat_map(|(name, value)| [name, value]);
    let bytes = texts.flat_map(|text| text.bytes().chain([255]));
    let hash = bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    format!("{hash:016x}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forbidden_characters_become_underscores() {
        let names = ["resource.service.name", ".a-b", "5xx", "count(*)", "ok_1", ""];
        let expected = ["resource_service_name", "_a_b", "_5xx", "count___", "ok_1", "_"];
        assert_eq!(names.map(label_name), expected);
    }

    #[test]
    fn long_values_are_shortened_and_stay_different() {
        let [one, other] = ["a", "b"].map(|end| label_value(&("ä".repeat(5000) + end)));
        assert!(one != other && one.len() <= VALUE_BYTES_MAX && one.contains('…'), "{one}");
    }
}
