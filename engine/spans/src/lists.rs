//! List columns: the span attributes of a block whose values are lists of one type.
//!
//! Such a column has one entry per span, a whole list as JSON, and is stored with a dictionary.
//! Most lists repeat, so a query compares each distinct list once and parses no span. The column is
//! a copy: the rest has the lists too, because whole spans are made from it.
//! See "Columns" in `engine/FORMAT.md`.

use std::{ops::Range, sync::Arc};

use arrow::array::{Array, ArrayRef, DictionaryArray, Int32Array, StringArray};
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use serde_json::Value as Json;
use skein_base::error::{Error, Result};

use super::{
    gather::OrderedSpans,
    heap::Reference,
    otlp::wire::{AnyValue, KeyValue, key_values},
    pool::Pool,
    read::Texts,
    schema::{ColumnPolicy, ListField},
    value::{Value, value_of_any},
};

/// The most list columns of a block.
const COLUMNS_MAX: usize = 64;

/// The most keys that are considered for a column.
const CANDIDATES_MAX: usize = 2048;

/// A list must occur this often on average. Otherwise the copy would take about as many bytes as
/// the lists in the rest, and a query would parse as many lists.
const REPEATS_MIN: usize = 4;

/// The most bytes of the distinct lists of a key in a block.
const DISTINCT_BYTES_MAX: usize = 512 << 10;

/// The list column of one key, for all rows of a block.
#[derive(Debug)]
pub struct ListColumn {
    /// The key and the name of the column.
    pub field: ListField,
    /// The distinct lists as JSON.
    lists: Arc<StringArray>,
    /// The rows that have a list, ascending, each with the number of its list.
    rows: Vec<(u32, u32)>,
}

/// The lists of a key, as far as they were read.
#[derive(Default)]
struct Candidate {
    /// The distinct `AnyValue` messages.
    messages: Pool,
    rows: Vec<(u32, u32)>,
}

impl Candidate {
    /// Adds a value of the key. Returns false if the key can have no list column.
    fn add(&mut self, row: u32, message: &[u8]) -> bool {
        let is_repeated = self.rows.last().is_some_and(|&(last, _)| last == row);
        if is_repeated
            || self.messages.bytes_len() > DISTINCT_BYTES_MAX
            || !matches!(AnyValue::parse(message), Ok(AnyValue::Array(list)) if Reference::of(list).is_none())
        {
            return false;
        }
        self.rows.push((row, self.messages.intern(message)));
        true
    }

    fn column(mut self, key: &str) -> Option<ListColumn> {
        let json = |at: usize| json_of(&value_of_any(self.messages.get(at as u32)));
        let lists: Vec<String> = (0..self.messages.len()).map(json).collect::<Option<_>>()?;
        self.rows.sort_unstable();
        Some(ListColumn {
            field: ListField { key: key.into() },
            lists: Arc::new(StringArray::from(lists)),
            rows: self.rows,
        })
    }
}

impl ListColumn {
    /// Returns the list columns for a block of `spans`, sorted by key. A key gets one only if the
    /// column can have all its values. Cost: reads all attributes without a column.
    pub fn all_of(spans: &OrderedSpans) -> Vec<Self> {
        // None stands for a key that can have no list column.
        let mut candidates: HashMap<&[u8], Option<Candidate>, FixedState> = HashMap::default();
        for (row, rest) in spans.rests() {
            for KeyValue { key, value } in key_values(rest, 1) {
                if candidates.len() >= CANDIDATES_MAX && !candidates.contains_key(key) {
                    continue;
                }
                let candidate = candidates.entry(key).or_insert_with(|| Some(Candidate::default()));
                candidate.take_if(|lists| !lists.add(row, value.unwrap_or_default()));
            }
        }
        for (column, _) in &spans.set.attributes {
            candidates.remove(column.key.as_bytes());
        }
        let rows_min = spans.len() * ColumnPolicy::BLOCK.rows_per_mille_min as usize / 1000;
        let mut frequent: Vec<(&str, Candidate)> = candidates
            .into_iter()
            .filter_map(|(key, lists)| Some((std::str::from_utf8(key).ok()?, lists?)))
            .filter(|(_, lists)| {
                lists.rows.len() >= rows_min.max(lists.messages.len() * REPEATS_MIN)
            })
            .collect();
        frequent.sort_unstable_by_key(|(key, lists)| (std::cmp::Reverse(lists.rows.len()), *key));
        let columns = frequent.into_iter().filter_map(|(key, lists)| lists.column(key));
        let mut columns: Vec<Self> = columns.take(COLUMNS_MAX).collect();
        columns.sort_unstable_by(|a, b| a.field.key.cmp(&b.field.key));
        columns
    }

    /// Returns the rows `range` of the column.
    pub fn array(&self, range: Range<usize>) -> ArrayRef {
        let from = self.rows.partition_point(|&(row, _)| (row as usize) < range.start);
        let mut rows = self.rows[from..].iter().peekable();
        let key = |row| rows.next_if(|(own, _)| *own as usize == row).map(|&(_, list)| list as i32);
        let keys: Int32Array = range.map(key).collect();
        Arc::new(DictionaryArray::new(keys, self.lists.clone()))
    }
}

/// Returns the keys of a list column, and the value of each entry of its dictionary. Errors: `Data`.
pub fn values_of(array: &ArrayRef) -> Result<(Int32Array, Vec<Value>)> {
    let corrupt = || Error::data("a list column has an unexpected type");
    let Texts::Dictionary(dictionary, lists) = Texts::of(array)? else { return Err(corrupt()) };
    // The Parquet library may put an empty text into the dictionary of a column without values.
    if dictionary.null_count() == dictionary.len() {
        return Ok((dictionary.keys().clone(), vec![Value::Nil]));
    }
    let values = lists.iter().map(|list| value_of_json(list?));
    Ok((dictionary.keys().clone(), values.collect::<Option<_>>().ok_or_else(corrupt)?))
}

/// Returns the value of a list as JSON. Returns None unless the same value can be read from it.
fn json_of(value: &Value) -> Option<String> {
    let elements = match value {
        Value::Array(elements) => &elements[..],
        only => std::slice::from_ref(only),
    };
    let element = |element: &Value| match element {
        Value::String(text) => Some(Json::from(&**text)),
        Value::Int(number) => Some(Json::from(*number)),
        Value::Float(number) => Some(Json::from(*number)),
        Value::Bool(flag) => Some(Json::from(*flag)),
        _ => None,
    };
    let json = Json::Array(elements.iter().map(element).collect::<Option<_>>()?).to_string();
    (value_of_json(&json)? == *value).then_some(json)
}

fn value_of_json(json: &str) -> Option<Value> {
    let mut values: Vec<Value> = match json.strip_prefix('[')?.strip_suffix(']')? {
        "" => Vec::new(),
        texts if texts.starts_with('"') => {
            let texts: Vec<String> = serde_json::from_str(json).ok()?;
            texts.into_iter().map(|text| Value::String(text.into())).collect()
        }
        others => {
            let element = |text: &str| {
                (text.parse().ok().map(Value::Int))
                    .or_else(|| text.parse().ok().map(Value::Float))
                    .or_else(|| text.parse().ok().map(Value::Bool))
            };
            others.split(',').map(element).collect::<Option<_>>()?
        }
    };
    Some(if values.len() == 1 { values.swap_remove(0) } else { Value::Array(values.into()) })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use prost::Message;
    use skein_proto::otlp::common::v1::{self as otlp, any_value};

    use super::*;
    use crate::builder::{SpanBuilder, SpanFields};

    fn list(elements: &[Value]) -> otlp::AnyValue {
        let values = elements.iter().map(Value::to_otlp).collect();
        otlp::AnyValue { value: Some(any_value::Value::ArrayValue(otlp::ArrayValue { values })) }
    }

    /// Makes 400 traces of one span. A block has them in the opposite order.
    fn spans(attributes: impl Fn(usize) -> Vec<(&'static str, otlp::AnyValue)>) -> OrderedSpans {
        let mut builder = SpanBuilder::default();
        let (resource, scope) = (builder.resource(None, b""), builder.scope(None, b""));
        for number in 0..400 {
            builder.begin_span();
            for (key, value) in attributes(number) {
                let (key, value) = (key.into(), Some(value));
                let pair = otlp::KeyValue { key, value, ..Default::default() };
                builder.attribute(&pair.encode_to_vec()).unwrap();
            }
            let trace_id = (number as u128 + 1).to_be_bytes();
            let start_unix_nano = number as u64 + 1;
            let span = SpanFields { trace_id, start_unix_nano, ..SpanFields::default() };
            builder.finish_span(resource, scope, &span);
        }
        OrderedSpans::of(builder.snapshot(), ColumnPolicy::BLOCK)
    }

    #[test]
    fn a_list_column_has_the_values_that_the_rest_has() {
        let lists = [
            list(&[]),
            list(&["".into()]),
            list(&["a,b".into(), "\"é]\n".into(), "7".into()]),
            list(&[Value::Int(i64::MIN), Value::Int(i64::MAX)]),
            list(&[1.0, -0.0, 0.1 + 0.2, 1e300, 5e-324].map(Value::Float)),
            list(&[Value::Bool(true), Value::Bool(false)]),
        ];
        let of_span = |number: usize| lists.get(number % 7);
        let spans = spans(|it| of_span(it).map(|list| ("k", list.clone())).into_iter().collect());
        let [column] = <[ListColumn; 1]>::try_from(ListColumn::all_of(&spans)).unwrap();
        let (keys, values) = values_of(&column.array(100..300)).unwrap();
        assert_eq!(keys.len(), 200);
        for (key, row) in keys.iter().zip(100..) {
            let sent = of_span(399 - row).map(|list| value_of_any(&list.encode_to_vec()));
            assert_eq!(key.map(|key| values[key as usize].clone()), sent, "row {row}");
        }
    }

    #[test]
    fn a_key_gets_no_list_column_if_a_value_would_be_missing_or_few_lists_repeat() {
        let plain = list(&["a".into(), "b".into()]);
        let spans = spans(|number| {
            let once = |odd: otlp::AnyValue| if number == 250 { odd } else { plain.clone() };
            let mut all = vec![
                ("plain", plain.clone()),
                ("twice", plain.clone()),
                ("scalar", once(Value::Int(1).to_otlp())),
                ("empty", once(otlp::AnyValue::default())),
                ("mixed", once(list(&["a".into(), Value::Int(1)]))),
                ("nan", once(list(&[Value::Float(f64::NAN)]))),
                ("distinct", list(&[Value::Int(number as i64)])),
            ];
            all.extend((number == 250).then(|| ("twice", plain.clone())));
            all
        });
        let columns = ListColumn::all_of(&spans);
        assert_eq!(columns.iter().map(|it| &*it.field.key).collect::<Vec<_>>(), ["plain"]);
    }
}
