//! The columns that processors work on, and which attributes are among them.

use std::ops::Range;

use skein_spans::{
    SpanId, TraceId,
    builder::SpanFields,
    otlp::wire::{AnyValue, KeyValue},
};

use super::{kinds, resources::Resources};
use crate::{
    dictionary::{Dictionary, EMPTY},
    labels::write_value,
};

/// The number of different [`mark`]s.
const MARKS: usize = 1024;

/// The weight at the lowest sampling probability that OpenTelemetry can express.
const WEIGHT_MAX: u64 = 1 << 56;

/// The attributes that processors read, as text and as sampling ratio.
#[derive(Debug, Default)]
pub struct Wanted {
    names: Vec<Box<str>>,
    /// A bit for the [`mark`] of each name, so that nearly all other attributes are passed over
    /// without a comparison.
    marks: [u64; MARKS / 64],
    /// Places in `names` of the attributes that hold a sampling ratio.
    ratios: Vec<usize>,
    /// Whether the sampling threshold in the trace state is read.
    pub tracestate: bool,
}

impl Wanted {
    /// Returns the place of the attribute `name` among the columns. It is added if it is new.
    pub fn attribute(&mut self, name: &str) -> usize {
        if let Some(at) = self.names.iter().position(|known| **known == *name) {
            return at;
        }
        let mark = mark(name.as_bytes());
        self.marks[mark / 64] |= 1 << (mark % 64);
        self.names.push(name.into());
        self.names.len() - 1
    }

    /// Returns the place of the attribute `name` among the sampling ratios. It is added if it is
    /// new.
    pub fn ratio(&mut self, name: &str) -> usize {
        let attribute = self.attribute(name);
        if let Some(at) = self.ratios.iter().position(|known| *known == attribute) {
            return at;
        }
        self.ratios.push(attribute);
        self.ratios.len() - 1
    }

    /// Returns the number of attributes.
    pub fn len(&self) -> usize {
        self.names.len()
    }

    /// Returns true if no attribute is wanted.
    pub fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// Returns the number of ratios.
    pub fn ratios_len(&self) -> usize {
        self.ratios.len()
    }

    /// Returns the place of an attribute, or None if it is not wanted.
    #[inline]
    pub fn find(&self, name: &[u8]) -> Option<usize> {
        if !self.may_have(name) {
            return None;
        }
        self.names.iter().position(|wanted| wanted.as_bytes() == name)
    }

    /// Returns true for every wanted name, and false for nearly all others.
    #[inline]
    fn may_have(&self, name: &[u8]) -> bool {
        let mark = mark(name);
        self.marks[mark / 64] >> (mark % 64) & 1 == 1
    }

    /// Returns the place among the sampling ratios of the attribute in place `attribute`. None if
    /// it is read only as text.
    #[inline]
    pub fn ratio_of(&self, attribute: usize) -> Option<usize> {
        self.ratios.iter().position(|known| *known == attribute)
    }

    /// Returns the number in `text` if the attribute in place `attribute` is a sampling ratio.
    /// `OTEL_RESOURCE_ATTRIBUTES` can only produce strings.
    #[inline]
    pub fn ratio_in_text(&self, attribute: usize, text: &[u8]) -> Option<f64> {
        self.ratio_of(attribute)?;
        std::str::from_utf8(text).ok()?.trim().parse().ok()
    }

    /// Reads an attribute from a `KeyValue` message. Returns its place, the number of its text, and
    /// its value as a ratio if it is a number. Returns None if the attribute is not wanted.
    #[inline]
    pub fn read(
        &self,
        message: &[u8],
        texts: &mut Dictionary,
        scratch: &mut Vec<u8>,
    ) -> Option<(usize, u32, Option<f64>)> {
        if leading_key(message).is_some_and(|name| !self.may_have(name)) {
            return None;
        }
        self.read_wanted(message, texts, scratch)
    }

    fn read_wanted(
        &self,
        message: &[u8],
        texts: &mut Dictionary,
        scratch: &mut Vec<u8>,
    ) -> Option<(usize, u32, Option<f64>)> {
        let pair = KeyValue::parse(message).ok()?;
        let at = self.find(pair.key)?;
        let value = pair.value.unwrap_or_default();
        let parsed = AnyValue::parse(value).ok()?;
        if let AnyValue::String(text) = parsed {
            return Some((at, texts.number(text), self.ratio_in_text(at, text)));
        }
        scratch.clear();
        write_value(scratch, value);
        let ratio = match parsed {
            AnyValue::Double(ratio) => Some(ratio),
            AnyValue::Int(ratio) => Some(ratio as f64),
            _ => None,
        };
        Some((at, texts.number(scratch), ratio))
    }
}

/// Returns a simple hash of an attribute's name, below [`MARKS`].
#[inline]
fn mark(name: &[u8]) -> usize {
    let byte = |at: usize| name.get(at).copied().map_or(0, usize::from);
    let last = name.len().saturating_sub(1);
    (name.len() + 7 * byte(0) + 31 * byte(name.len() / 2) + 127 * byte(last)) % MARKS
}

/// Returns the key of a `KeyValue` message that begins with a key of less than 128 bytes, as nearly
/// all do. Returns None for any other message.
#[inline]
fn leading_key(message: &[u8]) -> Option<&[u8]> {
    match message {
        [KEY_TAG, length @ ..=0x7f, rest @ ..] => rest.get(..usize::from(*length)),
        _ => None,
    }
}

/// The tag of the key in a `KeyValue` message: field 1, with a length.
const KEY_TAG: u8 = 1 << 3 | 2;

/// Spans as columns. Texts are numbers in the tenant's [`Dictionary`].
#[derive(Debug, Default)]
#[allow(missing_docs)]
pub struct SpanColumns {
    pub trace_id: Vec<TraceId>,
    pub span_id: Vec<SpanId>,
    pub parent_span_id: Vec<SpanId>,
    pub start_unix_nano: Vec<u64>,
    pub end_unix_nano: Vec<u64>,
    /// See [`kinds`].
    pub kind: Vec<u8>,
    /// See [`kinds`].
    pub status: Vec<u8>,
    pub status_message: Vec<u32>,
    pub name: Vec<u32>,
    /// Place in [`Resources`].
    pub resource: Vec<u32>,
    /// The size of each span in protobuf. As in Tempo, a span without a status counts as if it had
    /// an empty one.
    pub wire_bytes: Vec<u32>,
    /// The targets of all links.
    links: Vec<(TraceId, SpanId)>,
    /// The places of each span's links in `links`.
    link_places: Vec<Range<u32>>,
    /// The place of the first link of the span that was begun.
    first_link: u32,
    /// The texts of all wanted attributes, span by span, [`EMPTY`] where one is missing.
    attributes: Vec<u32>,
    /// The number of wanted attributes.
    attributes_per_span: usize,
    /// All wanted ratios, span by span, 0 where one is missing.
    ratios: Vec<f64>,
    /// The number of wanted ratios.
    ratios_per_span: usize,
    /// The number of sent and unsent spans that each span stands for, if its trace state has a
    /// threshold. Empty if no processor reads trace states.
    pub tracestate_weight: Vec<Option<f64>>,
    /// Spans that are not here because they ended outside of the window.
    pub outside_window: u64,
}

/// The time within which a span has to end.
#[derive(Debug, Clone, Copy)]
#[allow(missing_docs)]
pub struct Window {
    pub from_unix_nano: u64,
    pub to_unix_nano: u64,
}

impl SpanColumns {
    /// Empties the columns, which then take spans with the `wanted` attributes.
    pub fn clear(&mut self, wanted: &Wanted) {
        self.truncate(0);
        self.links.clear();
        self.attributes_per_span = wanted.len();
        self.ratios_per_span = wanted.ratios_len();
        self.outside_window = 0;
    }

    /// Returns the number of spans.
    pub fn len(&self) -> usize {
        self.span_id.len()
    }

    /// Returns true if there are none.
    pub fn is_empty(&self) -> bool {
        self.span_id.is_empty()
    }

    /// Returns the duration in seconds; 0 for a span that has none, such as one without a start.
    #[inline]
    pub fn seconds(&self, row: usize) -> f64 {
        let (start, end) = (self.start_unix_nano[row], self.end_unix_nano[row]);
        skein_spans::times::duration_nanos(start, end).unwrap_or(0) as f64 / 1e9
    }

    /// Returns the text of a wanted attribute, by its place in [`Wanted`]; [`EMPTY`] if the span
    /// has none.
    #[inline]
    pub fn attribute(&self, row: usize, at: usize) -> u32 {
        self.attributes[row * self.attributes_per_span + at]
    }

    /// Returns a wanted ratio, by its place among the ratios of [`Wanted`]; 0 if the span has none.
    #[inline]
    pub fn ratio(&self, row: usize, at: usize) -> f64 {
        self.ratios[row * self.ratios_per_span + at]
    }

    /// Returns the key and the resource of the first sampling ratio that is present but unusable.
    pub fn unusable_ratio<'a>(
        &self,
        wanted: &'a Wanted,
        resources: &Resources,
    ) -> Option<(&'a str, u32)> {
        wanted.ratios.iter().enumerate().find_map(|(at, &attribute)| {
            let is_unusable = |text: u32, ratio: f64| text != EMPTY && weight_of(ratio).is_none();
            let row = (0..self.len()).find(|&row| {
                let resource = resources.get(self.resource[row]);
                is_unusable(self.attribute(row, attribute), self.ratio(row, at))
                    || is_unusable(resource.attributes[attribute], resource.ratios[at])
            })?;
            Some((&*wanted.names[attribute], self.resource[row]))
        })
    }

    /// Returns the spans to which the span in `row` has links.
    pub fn links(&self, row: usize) -> &[(TraceId, SpanId)] {
        let places = &self.link_places[row];
        &self.links[places.start as usize..places.end as usize]
    }

    /// Adds a link to the span that was begun, unless its span id is zero.
    pub fn link(&mut self, trace_id: TraceId, span_id: SpanId) {
        if span_id != SpanId([0; 8]) {
            self.links.push((trace_id, span_id));
        }
    }

    /// Begins a span, so that its attributes can be set.
    #[inline]
    pub fn begin(&mut self) {
        let row = self.span_id.len();
        self.first_link = self.links.len() as u32;
        // If the last span was begun but not added, for example because its id is zero, its
        // attributes are still here. Remove them.
        self.attributes.truncate(row * self.attributes_per_span);
        self.attributes.resize((row + 1) * self.attributes_per_span, EMPTY);
        self.ratios.truncate(row * self.ratios_per_span);
        self.ratios.resize((row + 1) * self.ratios_per_span, 0.0);
    }

    /// Sets a wanted attribute of the span that was begun. If a key comes twice, its first value
    /// counts.
    #[inline]
    pub fn set(&mut self, wanted: &Wanted, at: usize, text: u32, ratio: Option<f64>) {
        let row = self.span_id.len();
        let attribute = &mut self.attributes[row * self.attributes_per_span + at];
        if *attribute != EMPTY {
            return;
        }
        *attribute = text;
        if let (Some(ratio), Some(at)) = (ratio, wanted.ratio_of(at)) {
            self.ratios[row * self.ratios_per_span + at] = ratio;
        }
    }

    /// Adds the span that was begun. If it ended outside of `window`, only counts it in
    /// `outside_window`.
    #[inline]
    pub fn finish(
        &mut self,
        span: &SpanFields<'_>,
        resource: u32,
        window: Window,
        wanted: &Wanted,
        texts: &mut Dictionary,
    ) {
        if !(window.from_unix_nano..=window.to_unix_nano).contains(&span.end_unix_nano) {
            self.outside_window += 1;
            return;
        }
        self.trace_id.push(TraceId(span.trace_id));
        self.parent_span_id.push(SpanId(span.parent_span_id));
        self.start_unix_nano.push(span.start_unix_nano);
        self.end_unix_nano.push(span.end_unix_nano);
        self.kind.push(kinds::kind(span.kind));
        self.status.push(kinds::status(span.status_code));
        self.status_message.push(texts.number(span.status_message));
        self.name.push(texts.number(span.name));
        self.resource.push(resource);
        self.link_places.push(self.first_link..self.links.len() as u32);
        let wire_bytes = span.wire_bytes + missing_status_bytes(span);
        self.wire_bytes.push(u32::try_from(wire_bytes).unwrap_or(u32::MAX));
        if wanted.tracestate {
            self.tracestate_weight.push(tracestate_weight(span.trace_state));
        }
        self.span_id.push(SpanId(span.span_id));
    }

    /// Removes `rows`, which ascend.
    pub fn remove(&mut self, rows: &[usize]) {
        fn remove<T>(column: &mut Vec<T>, values_per_row: usize, mut rows: &[usize]) {
            let mut values = 0;
            column.retain(|_| {
                let row = values / values_per_row;
                values += 1;
                while let [first, rest @ ..] = rows
                    && *first < row
                {
                    rows = rest;
                }
                rows.first() != Some(&row)
            });
        }
        if rows.is_empty() {
            return;
        }
        remove(&mut self.trace_id, 1, rows);
        remove(&mut self.span_id, 1, rows);
        remove(&mut self.parent_span_id, 1, rows);
        remove(&mut self.start_unix_nano, 1, rows);
        remove(&mut self.end_unix_nano, 1, rows);
        remove(&mut self.kind, 1, rows);
        remove(&mut self.status, 1, rows);
        remove(&mut self.status_message, 1, rows);
        remove(&mut self.link_places, 1, rows);
        remove(&mut self.name, 1, rows);
        remove(&mut self.resource, 1, rows);
        remove(&mut self.wire_bytes, 1, rows);
        remove(&mut self.tracestate_weight, 1, rows);
        remove(&mut self.attributes, self.attributes_per_span, rows);
        remove(&mut self.ratios, self.ratios_per_span, rows);
    }

    fn truncate(&mut self, rows: usize) {
        self.trace_id.truncate(rows);
        self.span_id.truncate(rows);
        self.parent_span_id.truncate(rows);
        self.start_unix_nano.truncate(rows);
        self.end_unix_nano.truncate(rows);
        self.kind.truncate(rows);
        self.status.truncate(rows);
        self.status_message.truncate(rows);
        self.link_places.truncate(rows);
        self.name.truncate(rows);
        self.resource.truncate(rows);
        self.wire_bytes.truncate(rows);
        self.tracestate_weight.truncate(rows);
        self.attributes.truncate(rows * self.attributes_per_span);
        self.ratios.truncate(rows * self.ratios_per_span);
    }
}

/// Returns the bytes that Tempo counts for a status that was not sent: it writes every span with
/// one, and an empty one takes two bytes.
fn missing_status_bytes(span: &SpanFields<'_>) -> usize {
    let is_missing =
        span.status_code == 0 && span.status_message.is_empty() && !span.has_empty_status;
    if is_missing { 2 } else { 0 }
}

/// Returns how many spans a sampled one stands for, given the sampling threshold in its trace state
/// (OpenTelemetry, "TraceState: Probability Sampling"): `ot=th:8` says that half were dropped.
/// `ot=zc:1` marks a span that was kept outside the sample, and stands for none.
fn tracestate_weight(trace_state: &[u8]) -> Option<f64> {
    let text = std::str::from_utf8(trace_state).ok()?;
    let member = text.split(',').find_map(|member| member.trim().strip_prefix("ot="))?;
    if member.split(';').any(|part| part == "zc:1") {
        return Some(0.0);
    }
    let digits = member.split(';').find_map(|part| part.strip_prefix("th:"))?;
    if digits.is_empty() || digits.len() > 14 {
        return None;
    }
    // Senders leave out trailing zeros.
    let rejected = u64::from_str_radix(digits, 16).ok()? << (4 * (14 - digits.len()));
    Some(WEIGHT_MAX as f64 / (WEIGHT_MAX - rejected) as f64)
}

/// Decides how many spans a sampled span stands for, as TraceQL metrics do: by the threshold in its
/// trace state, or else by its own sampling ratio, or else by that of its resource.
#[derive(Debug, Clone, Copy, Default)]
pub struct Weights {
    /// The place of the wanted ratio.
    pub ratio: Option<usize>,
    /// Whether the sampling ratio in the trace state counts.
    pub tracestate: bool,
}

impl Weights {
    /// Adds the fields that `span_multiplier_key` and `enable_tracestate_span_multiplier` need to
    /// `wanted`.
    pub fn new(key: &str, tracestate: bool, wanted: &mut Wanted) -> Self {
        wanted.tracestate |= tracestate;
        Self { ratio: (!key.is_empty()).then(|| wanted.ratio(key)), tracestate }
    }

    /// Returns the weight of the span in `row`.
    #[inline]
    pub fn of(&self, spans: &SpanColumns, row: usize, resources: &Resources) -> f64 {
        if self.tracestate
            && let Some(weight) = spans.tracestate_weight[row]
        {
            return weight;
        }
        let Some(at) = self.ratio else { return 1.0 };
        let of_resource = || weight_of(resources.get(spans.resource[row]).ratios[at]);
        weight_of(spans.ratio(row, at)).or_else(of_resource).unwrap_or(1.0)
    }

    /// Returns true if the span in `row` must not be counted at all.
    #[inline]
    pub fn is_zero(&self, spans: &SpanColumns, row: usize) -> bool {
        self.tracestate && spans.tracestate_weight[row] == Some(0.0)
    }
}

/// Converts the value of a ratio attribute. A number up to 1 is a probability, and one above 1 a
/// weight, so 0.1 and 10 both mean that one span in ten was kept.
#[inline]
fn weight_of(ratio: f64) -> Option<f64> {
    let weight = if ratio < 1.0 { 1.0 / ratio } else { ratio };
    (ratio > 0.0 && weight <= WEIGHT_MAX as f64).then_some(weight)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_threshold_says_how_many_were_dropped() {
        // The examples of OpenTelemetry's specification: th:8 is 50 %, th:c is 25 %, th:0 is all.
        for (state, weight) in [
            ("ot=th:8", Some(2.0)),
            ("a=b, ot=rv:6e6d1a75832a2f;th:c", Some(4.0)),
            ("ot=th:0", Some(1.0)),
            ("", None),
            ("ot=rv:6e6d1a75832a2f", None),
            ("ot=th:xyz", None),
            ("ot=th:fffffffffffffff", None),
        ] {
            assert_eq!(tracestate_weight(state.as_bytes()), weight, "{state}");
        }
    }

    #[test]
    fn wanted_attributes_are_found_by_their_name() {
        let mut wanted = Wanted::default();
        assert_eq!(wanted.find(b"a"), None);
        let long = "x".repeat(65);
        let places = ["a", "b", &long, "a"].map(|name| wanted.attribute(name));
        assert_eq!(places, [0, 1, 2, 0]);
        assert_eq!((wanted.find(b"b"), wanted.find(long.as_bytes())), (Some(1), Some(2)));
        assert_eq!((wanted.find(b"c"), wanted.find(b"")), (None, None));
        assert_eq!((wanted.ratio("r"), wanted.ratio("r"), wanted.ratio_of(3)), (0, 0, Some(0)));
    }
}
