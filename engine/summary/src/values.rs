//! The hashes in the section `values` of a segment, by which a query finds the row groups that may
//! have `key = value`.
//!
//! A hash covers the key and the value, but not the scope. So `.key` needs one look-up. The hashes
//! are stored, and must never change. See "Segments" in `engine/FORMAT.md`.

mod large;

use skein_base::error::Result;
use skein_catalog::segment::VALUE_HASH_BITS;
use skein_eval::Frame;
use skein_spans::schema::{Column, RestScope};
use skein_traceql::{AttributeScope, FieldRef, Intrinsic, Static};
use twox_hash::XxHash64;

pub use self::large::LargeHashes;
pub(crate) use self::large::PLACEHOLDER_BYTES;
use self::large::is_placeholder;
use crate::{
    attributes::FrameAttributes,
    scalars::{Scalar, used_entries, visit_encoded, visit_intrinsic},
};

/// The number of recent hashes with which a new one is compared, to keep repetitions out of the sort.
const RECENT_HASHES: usize = 4096;

/// Appends the distinct hashes of a row group to `out`, ascending. They cover the names of spans,
/// and the attributes of spans, their resources and their events. `frame` must have all columns.
/// Errors: `Internal` if it has not, `Data`.
pub fn add_value_hashes(
    frame: &Frame,
    attributes: &FrameAttributes,
    out: &mut Vec<u64>,
) -> Result<()> {
    let (mut hashes, mut recent) = (Vec::new(), vec![u64::MAX; RECENT_HASHES]);
    let mut add = |key: Key, value: Scalar<'_>| {
        if let Some(hash) = key.hash(value)
            && std::mem::replace(&mut recent[hash as usize % RECENT_HASHES], hash) != hash
        {
            hashes.push(hash);
        }
    };
    visit_intrinsic(frame.texts(Column::Name)?, |name| add(Key::SPAN_NAME, name));
    for scope in [RestScope::Span, RestScope::Event] {
        for (position, (key, values)) in attributes.scope(scope).keys().enumerate() {
            let key = Key::of(key);
            let has_placeholders = scope == RestScope::Span && attributes.large.has(position);
            let mut add_whole = |value: Scalar<'_>| {
                if !(has_placeholders && is_placeholder(value)) {
                    add(key, value);
                }
            };
            values.for_each(|value| value.visit(&mut add_whole));
        }
    }
    let resources = frame.source().resources();
    for id in used_entries(frame.small_ints(Column::Resource)?, resources.len()) {
        for (key, message) in resources.encoded_attributes(id) {
            let key = Key::of(key.as_bytes());
            visit_encoded(message, |value| add(key, value));
        }
    }
    hashes.extend_from_slice(&attributes.large.hashes);
    hashes.sort_unstable();
    hashes.dedup();
    out.append(&mut hashes);
    Ok(())
}

/// Returns the hash that each row group has in which `field = literal` holds for a span. Returns
/// None if such fields or values have no hashes.
pub fn term_hash(field: &FieldRef, literal: &Static) -> Option<u64> {
    use AttributeScope::{Any, Event, Resource, Span};
    let key = match field {
        FieldRef::Attribute { scope: Any | Span | Resource | Event, name } => {
            Key::of(name.as_bytes())
        }
        FieldRef::Intrinsic(Intrinsic::Name) => Key::SPAN_NAME,
        _ => return None,
    };
    key.hash(match literal {
        Static::String(text) => Scalar::Text(text),
        Static::Int(number) | Static::Duration(number) => Scalar::Int(*number),
        Static::Float(number) => Scalar::Float(*number),
        Static::Nil | Static::Bool(_) | Static::Status(_) | Static::Kind(_) => return None,
    })
}

/// The key of an attribute, as the seed with which its values are hashed.
#[derive(Clone, Copy)]
struct Key(u64);

impl Key {
    const SPAN_NAME: Self = Self(1);

    fn of(key: &[u8]) -> Self {
        Self(XxHash64::oneshot(0, key))
    }

    /// Returns None for booleans and for numbers that are not whole. Nobody searches for these, or
    /// every row group has them.
    #[inline]
    fn hash(self, value: Scalar<'_>) -> Option<u64> {
        // TraceQL compares an integer with a float as floats. Adding zero turns -0.0 into 0.0.
        let of_number = |number: f64| XxHash64::oneshot(!self.0, &(number + 0.0).to_le_bytes());
        let hash = match value {
            Scalar::Text(text) => XxHash64::oneshot(self.0, text.as_bytes()),
            Scalar::Int(number) => of_number(number as f64),
            Scalar::Float(number) if number.fract() == 0.0 => of_number(number),
            Scalar::Float(_) | Scalar::Bool(_) => return None,
        };
        Some(posted(hash))
    }
}

/// Returns the bits of `hash` that a posting has.
#[inline]
fn posted(hash: u64) -> u64 {
    hash >> (u64::BITS - VALUE_HASH_BITS)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use arrow::buffer::BooleanBuffer;
    use skein_testkit::random::{Random, fuzz_rounds, seed};
    use skein_traceql::{CompareOp, FieldExpr, parse_identifier};

    use super::*;
    use crate::random_blocks::{FLOATS, INTS, KEYS, TEXTS, frames_of, random_block};

    fn hash_of(field: &str, literal: Static) -> Option<u64> {
        term_hash(&parse_identifier(field).unwrap(), &literal)
    }

    /// The numbers come from the reference implementation of XXH64.
    #[test]
    fn stored_hashes_never_change() {
        let text = |text: &str| Static::String(text.into());
        assert_eq!(hash_of("span.order.id", text("A-17")), Some(0xe4_ad46_5c7e));
        assert_eq!(hash_of(".order.id", text(&"x".repeat(300))), Some(0x9c_f8e3_6594));
        assert_eq!(hash_of("resource.port", Static::Int(8080)), Some(0x8c_f7c8_6ebd));
        assert_eq!(hash_of("name", text("GET /")), Some(0x96_2136_8c03));
    }

    #[test]
    fn equal_numbers_share_a_hash_and_other_terms_have_none() {
        let zero = hash_of(".a", Static::Int(0));
        assert!(zero.is_some());
        for same in [Static::Float(0.0), Static::Float(-0.0), Static::Duration(0)] {
            assert_eq!(hash_of("event.a", same), zero);
        }
        assert_ne!(hash_of(".b", Static::Int(0)), zero);
        for literal in [Static::Float(0.5), Static::Float(f64::NAN), Static::Bool(true)] {
            assert_eq!(hash_of(".a", literal), None);
        }
        for field in ["link.a", "instrumentation.a", "rootName", "event:name"] {
            assert_eq!(hash_of(field, Static::String("x".into())), None, "{field}");
        }
    }

    #[tokio::test]
    async fn a_row_group_with_a_match_has_the_hash_of_the_term() {
        let mut random = Random::new(seed("a_row_group_with_a_match_has_the_hash_of_the_term"));
        let mut literals: Vec<Static> = TEXTS.map(|text| Static::String(text.into())).into();
        literals.extend(INTS.into_iter().flat_map(|it| [Static::Int(it), Static::Duration(it)]));
        literals.extend(FLOATS.map(Static::Float));
        let mut fields = vec![FieldRef::Intrinsic(Intrinsic::Name)];
        for scope in ["", "span", "resource", "event"] {
            fields.extend(KEYS.map(|key| parse_identifier(&format!("{scope}.{key}")).unwrap()));
        }
        let (mut matches, mut skips) = (0, 0);
        for _ in fuzz_rounds(40) {
            for frame in frames_of(&random_block(&mut random, 100).await).await {
                let (mut hashes, all) = (Vec::new(), BooleanBuffer::new_set(frame.len()));
                add_value_hashes(&frame, &FrameAttributes::of(&frame).unwrap(), &mut hashes)
                    .unwrap();
                assert!(hashes.is_sorted_by(|a, b| a < b));
                assert!(hashes.iter().all(|hash| hash >> VALUE_HASH_BITS == 0));
                for (field, literal) in
                    fields.iter().flat_map(|it| std::iter::repeat(it).zip(&literals))
                {
                    let Some(hash) = term_hash(field, literal) else { continue };
                    let term = FieldExpr::Compare {
                        op: CompareOp::Eq,
                        lhs: Box::new(FieldExpr::Field(field.clone())),
                        rhs: Box::new(FieldExpr::Literal(literal.clone())),
                    };
                    let holds = skein_eval::mask(&term, &frame, &all).unwrap().count_set_bits() > 0;
                    assert!(!holds || hashes.contains(&hash), "{field} = {literal:?}");
                    matches += usize::from(holds);
                    skips += usize::from(!hashes.contains(&hash));
                }
            }
        }
        assert!(matches > 100 && skips > 100, "{matches} matches, {skips} skips");
    }
}
