//! Collects the n-grams and the linked traces of a row group, within bounds on size and CPU.

use arrow::array::AsArray;
use skein_base::error::{Error, Result};
use skein_eval::Frame;
use skein_source::probes::{COVERAGE_HASHES, saturation_hash};
use skein_spans::{
    TraceId,
    otlp::wire::AnyValue,
    read::{ints, list_items},
    schema::{Column, RestScope},
};

use super::{CODE_BITS, FIELDS, LINK_CLASS, STATUS_MESSAGE, code_of, field_of, fold, probe_of};
use crate::{
    attributes::{AttributeValue, FrameAttributes},
    scalars::{Scalar, used_entries, visit_intrinsic},
};

/// A row group gets one posting for this many stored bytes. At up to 4.5 bytes each, that is 1.5 %.
const STORED_BYTES_PER_POSTING: u64 = 300;
/// The budget of a tiny row group, such as a patch. Reading one takes as many requests as a full one.
const POSTINGS_MIN: usize = 256;
/// The most text of one field that is read per span, on average. It bounds the CPU.
const TEXT_BYTES_PER_SPAN: usize = 128;
const TEXT_BYTES_MIN: usize = 64 << 10;
/// The order in which classes get the budget: words of messages, links, words of statements, digits.
const CLASSES: [u8; 2 * FIELDS + 1] = [0, 2, 4, 6, LINK_CLASS, 8, 10, 1, 3, 5, 7, 9, 11];
/// The size of the bitmap of one class.
const CLASS_WORDS: usize = (1 << CODE_BITS) / 64;

/// Appends the hashes of a row group that takes `stored_bytes` in its block. `frame` must have all
/// columns. Errors: `Internal` if it has not, `Data`.
pub fn add_substring_hashes(
    frame: &Frame,
    attributes: &FrameAttributes,
    stored_bytes: u64,
    out: &mut Vec<u64>,
) -> Result<()> {
    let fields = grams_of(frame, attributes)?;
    let mut budget = POSTINGS_MIN.max((stored_bytes / STORED_BYTES_PER_POSTING) as usize);
    out.extend(COVERAGE_HASHES);
    for class in CLASSES {
        let hashes = match class {
            LINK_CLASS => Some(link_hashes(frame)?).filter(|it| it.len() <= budget),
            _ => fields[usize::from(class / 2)].hashes(class, budget),
        };
        match hashes {
            Some(hashes) => {
                budget -= hashes.len();
                out.extend(hashes);
            }
            None => out.push(saturation_hash(class)),
        }
    }
    Ok(())
}

/// Returns the n-grams of each field, over all scopes.
fn grams_of(frame: &Frame, attributes: &FrameAttributes) -> Result<Vec<Grams>> {
    let bytes_left = Some(TEXT_BYTES_MIN.max(frame.len() * TEXT_BYTES_PER_SPAN));
    let mut fields = vec![Grams { bitmap: Vec::new(), bytes_left }; FIELDS];
    let source = frame.source();
    visit_intrinsic(frame.texts(Column::StatusMessage)?, |text| {
        fields[usize::from(STATUS_MESSAGE)].add(text);
    });
    for scope in [RestScope::Span, RestScope::Event] {
        for (key, values) in attributes.scope(scope).keys() {
            if let Some(field) = field_of(key) {
                values.for_each(|value| fields[usize::from(field)].add_attribute(value));
            }
        }
    }
    let resources = source.resources();
    for id in used_entries(frame.small_ints(Column::Resource)?, resources.len()) {
        for (key, message) in resources.encoded_attributes(id) {
            if let Some(field) = field_of(key.as_bytes()) {
                fields[usize::from(field)].add_attribute(AttributeValue::Encoded(message));
            }
        }
    }
    Ok(fields)
}

/// Returns the distinct hashes of the linked traces.
fn link_hashes(frame: &Frame) -> Result<Vec<u64>> {
    if !frame.source().schema().has(Column::Links) {
        return Ok(Vec::new());
    }
    let list = frame.column(Column::Links)?.as_list_opt::<i32>();
    let links = list_items(list.ok_or_else(|| Error::data("links are not a list"))?)?;
    let (high, low) = (ints(&links, "trace_id_high")?, ints(&links, "trace_id_low")?);
    let halves = high.values().iter().zip(low.values());
    let mut hashes: Vec<u64> = halves
        .map(|(&high, &low)| probe_of(LINK_CLASS, &TraceId::from_halves(high, low).0).hash)
        .collect();
    hashes.sort_unstable();
    hashes.dedup();
    Ok(hashes)
}

/// The n-grams of one field.
#[derive(Clone)]
struct Grams {
    /// A bit per code, first for the class without digits. Empty until the first text.
    bitmap: Vec<u64>,
    /// None if the field has too much text, or a value that is no string. SQL's `LIKE` matches
    /// numbers and lists in their printed form, whose n-grams are not collected.
    bytes_left: Option<usize>,
}

impl Grams {
    fn add_attribute(&mut self, value: AttributeValue<'_>) {
        match value {
            AttributeValue::Encoded(it)
                if matches!(AnyValue::parse(it), Ok(AnyValue::Array(_))) =>
            {
                self.bytes_left = None;
            }
            _ => value.visit(|value| self.add(value)),
        }
    }

    fn add(&mut self, value: Scalar<'_>) {
        let Scalar::Text(text) = value else {
            self.bytes_left = None;
            return;
        };
        self.bytes_left = self.bytes_left.and_then(|left| left.checked_sub(text.len()));
        if self.bytes_left.is_none() || text.is_empty() {
            return;
        }
        self.bitmap.resize(2 * CLASS_WORDS, 0);
        let (mut gram, mut digits) = (0u32, 0u32);
        for byte in text.chars().map(fold) {
            gram = gram << 8 | u32::from(byte);
            digits = digits << 8 | u32::from(byte.is_ascii_digit());
            if gram >> 24 != 0 {
                let bit = u32::from(digits != 0) << CODE_BITS | code_of(gram);
                self.bitmap[bit as usize / 64] |= 1u64 << (bit % 64);
            }
        }
    }

    /// Returns the hashes of one of the field's two classes, or None if it is saturated.
    fn hashes(&self, class: u8, budget: usize) -> Option<Vec<u64>> {
        self.bytes_left?;
        let words = self.bitmap.chunks(CLASS_WORDS).nth(usize::from(class % 2)).unwrap_or_default();
        if words.iter().map(|word| word.count_ones() as usize).sum::<usize>() > budget {
            return None;
        }
        let mut hashes = Vec::new();
        for (mut word, at) in words.iter().copied().zip(0u32..) {
            while word != 0 {
                let code: u32 = at * 64 + word.trailing_zeros();
                hashes.push(probe_of(class, &code.to_le_bytes()).hash);
                word &= word - 1;
            }
        }
        Some(hashes)
    }
}
