//! Converts vectors of TraceQL values to Arrow arrays of the types in SQL.

use std::{borrow::Cow, sync::Arc};

use arrow::{
    array::{
        Array, ArrayRef, AsArray, BooleanArray, DictionaryArray, Float64Array, Int32Array,
        Int64Array, ListBuilder, NullArray, StringArray, StringBuilder, StringViewArray,
        StringViewBuilder, new_null_array,
    },
    buffer::{BooleanBuffer, NullBuffer, OffsetBuffer},
    compute::{cast, kernels::zip::zip},
    datatypes::{DataType, Field, Int32Type},
};
use skein_base::error::Result;
use skein_eval::vector::{Vector, kind_of, status_of};
use skein_spans::{
    read::{Texts, Typed},
    value::Value,
};
use skein_traceql::Static;

use super::{columns::SqlType, widths::Repeats};

/// Converts `vector` to an array of type `kind`. Missing values, and those that do not fit the
/// type, become null. Cost: nothing if the vector has this type already, one conversion per
/// distinct value if it has a table of values, otherwise one per row.
pub fn of_vector(vector: &Vector, kind: SqlType) -> Result<ArrayRef> {
    as_type(uncast(vector, kind)?, kind)
}

/// Converts the result of [`uncast`] to the type `kind`.
pub(super) fn as_type(array: ArrayRef, kind: SqlType) -> Result<ArrayRef> {
    let wanted = kind.data_type();
    Ok(match array.data_type() {
        own if *own == wanted => array,
        DataType::Null => new_null_array(&wanted, array.len()),
        _ => cast(&array, &wanted)?,
    })
}

/// Works like [`of_vector`], but the array may have a cheaper type with the same values: texts keep
/// their form, and a vector without any value has the type `Null`.
pub(super) fn uncast(vector: &Vector, kind: SqlType) -> Result<ArrayRef> {
    Ok(match vector {
        Vector::Const(Value::Nil, length) => Arc::new(NullArray::new(*length)),
        Vector::Const(value, length) => {
            by_key(&Int32Array::from(vec![0; *length]), std::slice::from_ref(value), kind)?
        }
        Vector::Typed(Typed::Text(texts)) | Vector::Text(texts, _) if is_text(kind) => {
            of_texts(texts)
        }
        Vector::Typed(Typed::Int(values)) if matches!(kind, SqlType::Int | SqlType::Float) => {
            Arc::new(values.clone())
        }
        Vector::Typed(Typed::Double(values)) if kind == SqlType::Float => Arc::new(values.clone()),
        Vector::Typed(Typed::Bool(values)) if kind == SqlType::Bool => Arc::new(values.clone()),
        Vector::Duration(values) if kind == SqlType::Int => Arc::new(values.clone()),
        Vector::Status(codes) if is_text(kind) => {
            of_codes(codes, 3, |code| Static::Status(status_of(code)))?
        }
        Vector::Kind(codes) if is_text(kind) => {
            of_codes(codes, 6, |code| Static::Kind(kind_of(code)))?
        }
        Vector::Indexed(keys, values) => by_key(keys, values, kind)?,
        Vector::First(vectors) => first_of(vectors, kind)?,
        other => by_value(other, kind),
    })
}

/// Returns for each row the value of the first of `vectors` that has one.
fn first_of(vectors: &[Vector], kind: SqlType) -> Result<ArrayRef> {
    let mut later: Option<ArrayRef> = None;
    for vector in vectors.iter().rev() {
        let own = uncast(vector, kind)?;
        later = Some(match later {
            None => own,
            Some(later) => {
                let has_value = BooleanArray::from(vector.exists());
                if own.data_type() == later.data_type() && *own.data_type() != DataType::Null {
                    zip(&has_value, &own, &later)?
                } else {
                    zip(&has_value, &as_type(own, kind)?, &as_type(later, kind)?)?
                }
            }
        });
    }
    Ok(later.unwrap_or_else(|| Arc::new(NullArray::new(0))))
}

fn is_text(kind: SqlType) -> bool {
    matches!(kind, SqlType::Dictionary | SqlType::Text)
}

fn of_texts(texts: &Texts) -> ArrayRef {
    match texts {
        Texts::Dictionary(dictionary, _) => Arc::new(dictionary.clone()),
        Texts::Plain(values) => Arc::new(values.clone()),
        Texts::View(values) => Arc::new(values.clone()),
    }
}

/// Builds a dictionary array from `keys` and `values`.
pub fn dictionary(keys: Int32Array, values: StringArray) -> Result<ArrayRef> {
    Ok(Arc::new(DictionaryArray::<Int32Type>::try_new(keys, Arc::new(values))?))
}

/// Returns `array` without the dictionary entries that no row uses. Cost: one step per entry and
/// row of a dictionary.
pub fn only_used(array: &ArrayRef) -> Result<ArrayRef> {
    let Some(dictionary) = array.as_dictionary_opt::<Int32Type>() else { return Ok(array.clone()) };
    let mut new_keys = vec![-1_i32; dictionary.values().len()];
    let mut used: Vec<u32> = Vec::new();
    let mut renumber = |key: i32| {
        let new = &mut new_keys[key as usize];
        if *new < 0 {
            *new = used.len() as i32;
            used.push(key as u32);
        }
        *new
    };
    let old = dictionary.keys();
    // Building a validity bitmap would take most of the time.
    let keys: Int32Array = if old.null_count() == 0 {
        Int32Array::from_iter_values(old.values().iter().map(|&key| renumber(key)))
    } else {
        old.iter().map(|key| key.map(&mut renumber)).collect()
    };
    let values =
        arrow::compute::take(dictionary.values(), &arrow::array::UInt32Array::from(used), None)?;
    Ok(Arc::new(DictionaryArray::try_new(keys, values)?))
}

/// Returns `array` without any text that no row has. Dictionaries and views otherwise keep the texts
/// of the whole row group, and Arrow sends them along.
pub(super) fn only_own_texts(array: &ArrayRef) -> Result<ArrayRef> {
    match array.as_string_view_opt() {
        // A null may still point to a text, so the texts are copied one by one.
        Some(views) => Ok(Arc::new(views.iter().collect::<StringViewArray>())),
        None => only_used(array),
    }
}

/// Returns a copy of `array` if it holds on to much more memory than its rows need, as a slice or a
/// few rows of a row group do. DataFusion counts all of that memory for each batch that it keeps.
pub(super) fn compacted(array: &ArrayRef) -> Result<ArrayRef> {
    const SLACK_BYTES: usize = 1 << 10;
    let is_oversized = |held: usize, needed: usize| held > 2 * needed + SLACK_BYTES;
    let mut held = array.get_buffer_memory_size();
    if let Some(dictionary) = array.as_dictionary_opt::<Int32Type>() {
        let texts = dictionary.values().get_buffer_memory_size();
        if is_oversized(texts, size_of::<i32>() * array.len()) {
            return only_used(array);
        }
        held -= texts;
    } else if let Some(views) = array.as_string_view_opt() {
        let texts: usize = views.data_buffers().iter().map(|buffer| buffer.capacity()).sum();
        if texts > SLACK_BYTES && is_oversized(texts, views.total_buffer_bytes_used()) {
            return Ok(Arc::new(views.gc()));
        }
        held -= texts;
    }
    if held <= SLACK_BYTES || !is_oversized(held, Repeats::Plain.column_bytes(array)) {
        return Ok(array.clone());
    }
    let rows = arrow::array::UInt32Array::from_iter_values(0..array.len() as u32);
    Ok(arrow::compute::take(array, &rows, None)?)
}

/// Converts codes below `count` to the names of their meanings. All other codes get the meaning of
/// 0.
fn of_codes(codes: &Int32Array, count: i32, meaning: impl Fn(i32) -> Static) -> Result<ArrayRef> {
    let known = Int32Array::new(
        codes
            .values()
            .iter()
            .map(|&code| if (0..count).contains(&code) { code } else { 0 })
            .collect(),
        codes.nulls().cloned(),
    );
    dictionary(
        known,
        StringArray::from_iter_values((0..count).map(|code| meaning(code).to_string())),
    )
}

/// Converts values that are given as positions in a table. Each entry of the table is converted
/// once.
fn by_key(keys: &Int32Array, table: &[Value], kind: SqlType) -> Result<ArrayRef> {
    if !is_text(kind) {
        let entries = by_value(&Vector::Values(table.into()), kind);
        let places: Vec<i32> = (0..table.len() as i32).collect();
        return Ok(arrow::compute::take(&entries, &recoded(keys, &places), None)?);
    }
    let (texts, codes) = distinct_texts(table);
    dictionary(recoded(keys, &codes), texts)
}

/// Marks an entry without a value.
const NO_CODE: i32 = -1;

/// Replaces each key by its entry of `codes`. A key without an entry, or with [`NO_CODE`], becomes null.
fn recoded(keys: &Int32Array, codes: &[i32]) -> Int32Array {
    /// If more rows than one in this many have a key, looking up all rows is faster than picking these.
    const FEW_KEYS_ONE_IN: usize = 8;
    let code_of = |key: i32| codes.get(key as usize).copied().unwrap_or(NO_CODE);
    let are_few = keys.len() - keys.null_count() <= keys.len() / FEW_KEYS_ONE_IN;
    let found: Vec<i32> = match keys.nulls().filter(|_| are_few) {
        Some(nulls) => {
            let mut found = vec![0; keys.len()];
            nulls.valid_indices().for_each(|row| found[row] = code_of(keys.value(row)));
            found
        }
        None => keys.values().iter().map(|&key| code_of(key)).collect(),
    };
    let missing = found
        .contains(&NO_CODE)
        .then(|| BooleanBuffer::collect_bool(found.len(), |row| found[row] != NO_CODE))
        .map(NullBuffer::new);
    Int32Array::new(found.into(), NullBuffer::union(keys.nulls(), missing.as_ref()))
}

/// Returns the distinct texts of `table`, and for each entry the position of its text, or
/// [`NO_CODE`].
fn distinct_texts(table: &[Value]) -> (StringArray, Vec<i32>) {
    let mut texts: Vec<Cow<'_, str>> = Vec::new();
    let mut known: hashbrown::HashMap<Cow<'_, str>, i32> = hashbrown::HashMap::new();
    let mut places = Vec::with_capacity(table.len());
    for value in table {
        let text = match value.single() {
            Value::Nil => {
                places.push(NO_CODE);
                continue;
            }
            Value::String(text) => Cow::Borrowed(&**text),
            other => Cow::Owned(other.to_string()),
        };
        places.push(*known.entry(text).or_insert_with_key(|text| {
            texts.push(text.clone());
            texts.len() as i32 - 1
        }));
    }
    (StringArray::from_iter_values(texts), places)
}

fn by_value(vector: &Vector, kind: SqlType) -> ArrayRef {
    let values = (0..vector.len()).map(|row| vector.single(row));
    match kind {
        SqlType::Int | SqlType::Time | SqlType::TimeMicros => {
            Arc::new(Int64Array::from_iter(values.map(|value| match value {
                Value::Int(value) | Value::Duration(value) => Some(value),
                _ => None,
            })))
        }
        SqlType::Float => Arc::new(Float64Array::from_iter(values.map(|value| value.as_f64()))),
        SqlType::Bool => Arc::new(BooleanArray::from_iter(values.map(|value| match value {
            Value::Bool(value) => Some(value),
            _ => None,
        }))),
        SqlType::Dictionary | SqlType::Text | SqlType::Hex | SqlType::PlainText => {
            let mut texts = StringViewBuilder::with_capacity(vector.len());
            values.for_each(|value| texts.append_option(text_of(&value)));
            Arc::new(texts.finish())
        }
        SqlType::TextList => {
            let item = Arc::new(Field::new("item", DataType::Utf8, false));
            let mut lists = ListBuilder::new(StringBuilder::new()).with_field(item);
            for value in values {
                let elements = match &value {
                    Value::Nil => &[][..],
                    Value::Array(elements) => &elements[..],
                    single => std::slice::from_ref(single),
                };
                lists.values().extend(elements.iter().map(text_of));
                lists.append(value != Value::Nil);
            }
            Arc::new(lists.finish())
        }
        SqlType::Unknown => new_null_array(&kind.data_type(), vector.len()),
    }
}

/// Returns a value in the form that SQL shows in a text column.
fn text_of(value: &Value) -> Option<String> {
    match value {
        Value::Nil => None,
        value => Some(value.to_string()),
    }
}

/// The two hexadecimal digits of each byte.
const HEX: [[u8; 2]; 256] = {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let mut table = [[0; 2]; 256];
    let mut byte = 0;
    while byte < 256 {
        table[byte] = [DIGITS[byte >> 4], DIGITS[byte & 15]];
        byte += 1;
    }
    table
};

/// Converts ids of `N` bytes to `2 * N` hexadecimal digits each. Rows that are not `valid` are
/// null. Cost: two copies per byte, and one allocation for all rows. Errors: `Internal` for more
/// than 2 GiB of digits.
pub fn hex_array<const N: usize>(
    ids: impl ExactSizeIterator<Item = [u8; N]>,
    valid: Option<NullBuffer>,
) -> Result<StringArray> {
    let rows = ids.len();
    let mut digits = vec![0; rows * N * 2];
    for (id, text) in ids.zip(digits.chunks_exact_mut(N * 2)) {
        for (&byte, pair) in id.iter().zip(text.as_chunks_mut().0) {
            *pair = HEX[usize::from(byte)];
        }
    }
    let offsets = OffsetBuffer::from_repeated_length(N * 2, rows);
    Ok(StringArray::try_new(offsets, digits.into(), valid)?)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn strings(array: &ArrayRef) -> Result<StringViewArray> {
        Ok(cast(array, &SqlType::Text.data_type())?.as_string_view().clone())
    }

    #[test]
    fn a_compacted_slice_holds_only_its_own_rows() {
        let texts: ArrayRef =
            Arc::new(StringArray::from_iter_values((0..10_000).map(|at| format!("{at:020}"))));
        for kind in [SqlType::PlainText, SqlType::Text, SqlType::Dictionary, SqlType::Int] {
            let slice = cast(&texts, &kind.data_type()).unwrap().slice(5_000, 20);
            let compact = compacted(&slice).unwrap();
            assert_eq!(strings(&compact).unwrap(), strings(&slice).unwrap());
            assert!(compact.get_buffer_memory_size() < 1_000, "{kind:?}");
        }
        let long = StringArray::from(vec!["x".repeat(10_000)]);
        let shared = strings(&dictionary(vec![0; 1_000].into(), long).unwrap()).unwrap();
        let compact = compacted(&(Arc::new(shared) as ArrayRef)).unwrap();
        assert!(compact.get_buffer_memory_size() < 50_000, "a shared text is not repeated");
    }

    #[test]
    fn a_table_of_values_becomes_a_dictionary_of_its_texts() {
        let table =
            [Value::from("a"), Value::Int(5), Value::Nil, Value::from("a"), Value::from("5")];
        let check = |keys: &[Option<i32>], expected: &[Option<&str>]| {
            let found = of_vector(
                &Vector::Indexed(Int32Array::from(keys.to_vec()), table.to_vec().into()),
                SqlType::Dictionary,
            )
            .unwrap();
            assert_eq!(strings(&found).unwrap().iter().collect::<Vec<_>>(), expected);
            let values = found.as_dictionary::<Int32Type>().values().as_string::<i32>();
            assert_eq!(values, &StringArray::from(vec!["a", "5"]), "each text once");
        };
        check(&[Some(0), Some(3), Some(1), Some(4)], &[Some("a"), Some("a"), Some("5"), Some("5")]);
        check(&[Some(2), None, Some(1)], &[None, None, Some("5")]);
        check(&[Some(7), Some(-1), Some(0)], &[None, None, Some("a")]);
        check(&[], &[]);
    }

    #[test]
    fn few_and_many_keys_give_the_same_values() {
        let table = vec![Value::Int(5), Value::Nil, Value::from("a")];
        for rows in [5, 100] {
            let mut keys = vec![Some(2), Some(0), None, Some(1), Some(3)];
            keys.resize(rows, None);
            let vector = Vector::Indexed(Int32Array::from(keys), table.clone().into());
            let mut texts = vec![Some("a"), Some("5")];
            texts.resize(rows, None);
            let found = strings(&of_vector(&vector, SqlType::Dictionary).unwrap()).unwrap();
            assert_eq!(found.iter().collect::<Vec<_>>(), texts);
            let mut numbers = vec![None, Some(5_i64)];
            numbers.resize(rows, None);
            let expected: ArrayRef = Arc::new(Int64Array::from(numbers));
            assert_eq!(&of_vector(&vector, SqlType::Int).unwrap(), &expected);
        }
    }
}
