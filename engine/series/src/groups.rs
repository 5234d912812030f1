//! Divides the chosen spans of a frame into groups by the fields of `by (…)`, and finds the series
//! of each group.

use hashbrown::HashMap;
use skein_base::error::Result;
use skein_eval::{Frame, vector::Vector};
use skein_proto::otlp::common::v1::KeyValue;
use skein_spans::value::{Value, key_value};
use skein_traceql::{FieldRef, Intrinsic, MetricsFunction};
use smallvec::SmallVec;

use super::{
    chosen::Chosen,
    codes::{Codes, Key},
    partial::{Labels, Partial},
    result::label_text,
};

/// The most memory of a [`KnownSeries`]. It is enough for several hundred series, and so little
/// that it needs no reservation.
const KNOWN_BYTES_MAX: usize = 64 << 10;

/// The group of each chosen row, and the values of each group. The rows of a group have the same
/// values in the fields of `by`.
pub(super) struct Groups {
    /// The number of the group of each chosen row.
    pub(super) rows: Vec<u32>,
    /// The number of groups.
    pub(super) count: usize,
    /// For each group, one value per field.
    values: Vec<Value>,
}

impl Groups {
    /// Returns the groups of the `chosen` rows of `frame`. Errors: those of the frame.
    pub(super) fn of(frame: &Frame, chosen: &Chosen, by: &[FieldRef]) -> Result<Self> {
        let Some((first, others)) = by.split_first() else {
            return Ok(Self { rows: vec![0; chosen.rows.len()], count: 1, values: Vec::new() });
        };
        let codes = |field: &FieldRef| -> Result<Codes> {
            let mut codes = Codes::of(&grouping_vector(frame, chosen, field)?);
            // Arrays count as missing, as in Tempo. Groups whose labels are equal then share one
            // series.
            let arrays = codes.values.iter_mut().filter(|value| matches!(value, Value::Array(_)));
            arrays.for_each(|value| *value = Value::Nil);
            Ok(codes)
        };
        let Codes { mut rows, mut values } = codes(first)?;
        for (field, width) in others.iter().zip(1..) {
            let next = codes(field)?;
            let mut known: HashMap<(u32, u32), u32> = HashMap::new();
            let mut combined: Vec<Value> = Vec::new();
            let (mut last, mut last_code) = ((u32::MAX, u32::MAX), 0);
            for (row, &code) in rows.iter_mut().zip(&next.rows) {
                if last != (*row, code) {
                    last = (*row, code);
                    let new_code = known.len() as u32;
                    last_code = *known.entry(last).or_insert_with(|| {
                        combined.extend_from_slice(&values[last.0 as usize * width..][..width]);
                        combined.push(next.values[code as usize].clone());
                        new_code
                    });
                }
                *row = last_code;
            }
            values = combined;
        }
        Ok(Self { rows, count: values.len() / by.len(), values })
    }

    /// Returns the values of group number `group`, one per field.
    pub(super) fn values_of(&self, group: u32) -> &[Value] {
        let width = self.values.len() / self.count;
        &self.values[group as usize * width..][..width]
    }
}

/// The positions of series in a [`Partial`] by the values of their groups. Small row groups have
/// nearly the same groups. Building the labels for each again would cost more than counting their
/// spans. Likewise, many keys of a rollup table are in the same series.
#[derive(Debug, Default)]
pub(super) struct KnownSeries {
    places: HashMap<SmallVec<Key, 2>, usize>,
    bytes: usize,
    /// The fields of `by` as text, which is slow to format. Filled for the first series.
    names: Vec<String>,
}

impl KnownSeries {
    /// Returns the position of the series with these `values` of `by` in `partial`. Creates the series
    /// if necessary. `partial` must be the same in each call, and its series must not have moved.
    /// Errors: `Exhausted` if there is no memory for more series.
    pub(super) fn place(
        &mut self,
        partial: &mut Partial,
        function: &MetricsFunction,
        values: &[Value],
    ) -> Result<usize> {
        let key: SmallVec<Key, 2> = values.iter().map(Key::of).collect();
        if let Some(&place) = self.places.get(&key) {
            return Ok(place);
        }
        if self.names.is_empty() {
            self.names = function.by().iter().map(FieldRef::to_string).collect();
        }
        let place = partial.place(labels_of(function, &self.names, values))?;
        let bytes = size_of_val(&key) + key.iter().map(Key::memory_bytes).sum::<usize>();
        if self.bytes + bytes <= KNOWN_BYTES_MAX {
            self.bytes += bytes;
            self.places.insert(key, place);
        }
        Ok(place)
    }
}

/// Returns the vector that `by (field)` groups by. For a span without events or links, the name or
/// id is empty instead of missing.
fn grouping_vector(frame: &Frame, chosen: &Chosen, field: &FieldRef) -> Result<Vector> {
    let vector = chosen.vector(frame, field)?;
    Ok(match field {
        FieldRef::Intrinsic(
            Intrinsic::EventName | Intrinsic::LinkTraceId | Intrinsic::LinkSpanId,
        ) => Vector::First(vec![vector, Vector::Const(Value::from(""), chosen.rows.len())]),
        _ => vector,
    })
}

/// Returns the labels of a group without missing values. If all are missing, the first label stays,
/// without a value. Without `by`, the only label is the name of the function.
/// `names` are the fields of `by` as text.
fn labels_of(function: &MetricsFunction, names: &[String], values: &[Value]) -> Labels {
    let present = names.iter().zip(values).filter(|(_, value)| **value != Value::Nil);
    let present: Labels = present.map(|(name, value)| key_value(name, value)).collect();
    match names.first() {
        None => vec![key_value("__name__", &Value::from(function.name()))],
        Some(first) if present.is_empty() => {
            vec![KeyValue { key: first.clone(), ..KeyValue::default() }]
        }
        Some(_) => present,
    }
}

/// Converts the labels of a group to text. As in Prometheus, an empty label is a missing one.
/// `first` is the first field of `by`: the answer shows it as `nil` if all values are missing, so
/// that text joins the same series.
pub(super) fn text_labels(first: &FieldRef, labels: Labels) -> Labels {
    let first = first.to_string();
    let mut texts: Vec<(String, String)> =
        labels.into_iter().map(|label| (label.key, label_text(label.value.as_ref()))).collect();
    texts.retain(|(_, text)| !text.is_empty());
    if texts.iter().all(|(key, text)| *key == first && text == "nil") {
        return vec![KeyValue { key: first, ..KeyValue::default() }];
    }
    texts.iter().map(|(key, text)| key_value(key, &Value::from(text.as_str()))).collect()
}
