//! Stores the attributes of spans (or events) as one column per key and type, while they arrive.
//!
//! An [`AttributeTable`] takes OTLP `KeyValue` messages row by row. Strings, integers, doubles and
//! booleans go to typed columns. All other values, and second values of a key, go to the *rest*:
//! the original messages, as bytes. Spans of one kind send their attributes in the same order, so
//! the table guesses each key from the one before and seldom has to hash a name. Large values go to the
//! builder's [heap](crate::heap), and the table keeps references to them.

use std::{collections::BTreeSet, hash::BuildHasher, mem, ops::Range, sync::Arc, sync::OnceLock};

use arrow::array::{Array, ArrowPrimitiveType, Int32Array, PrimitiveArray, StringArray};
use foldhash::fast::FixedState;
use hashbrown::{HashSet, HashTable};

use super::{
    builder::CHUNK_TEXT_BYTES,
    columns::{
        ATTRIBUTE_TYPES, AttributeColumn, AttributeType, BytesColumn, SparseColumn, Values,
        take_leaving_room,
    },
    heap::{AttributeFields, Deduplicator, Heap},
    otlp::wire::key_values,
    otlp::wire::{AnyValue, KeyValue, WireError, usual_attribute, write_bytes_field},
    pool::{Pool, is_same, is_utf8},
    read::{Texts, Typed},
    schema::LARGE_VALUE_BYTES,
};

/// The most keys that get columns in one table. Attributes with further keys go to the rest, where
/// queries can still read and filter them. A column takes some 800 bytes however few values it has.
pub const KEYS_MAX: usize = 8192;

/// So many further keys get columns if their values are large.
const LARGE_KEYS_MAX: usize = 256;

/// In a chunk with more columns, the values of a row are found through an index.
const SEARCHED_COLUMNS_MAX: usize = 64;

/// A string column is also checked when its distinct strings have this size. Each snapshot copies the small
/// ones, and a query on a dictionary may compute all its entries for each batch.
const PROBE_BYTES: usize = 256 << 10;

/// A string column is checked after this many values. If more than half of them are distinct, it
/// stops interning strings, which means to store each distinct string once and refer to it by
/// number. From then on, it stores them as plain text.
const CARDINALITY_PROBE: usize = 1024;

/// The most memory of a string that its pool has already: a row and a code, in vectors that double.
const CODED_BYTES: usize = 4 * size_of::<u32>();

const NONE: u32 = u32::MAX;

/// A key: its column for each type, the last row that had it, and the key that followed it last
/// time.
#[derive(Debug)]
struct Key {
    name: Arc<str>,
    columns: [u32; ATTRIBUTE_TYPES],
    last_row: u32,
    follower: u32,
}

/// A column that still grows.
#[derive(Debug)]
struct Growing {
    column: AttributeColumn,
    pool: Pool,
    pooled_before: usize,
    /// The number of values in frozen chunks.
    frozen_values: usize,
    /// The size of the values that the references in `pool` stand for.
    pooled_large_bytes: usize,
    /// See [`SparseColumn::large_bytes`].
    large_bytes: usize,
    rows: Vec<u32>,
    values: Values,
}

/// The attributes of spans (or of events): one column per key and type, and the rest.
#[derive(Debug)]
pub struct AttributeTable {
    keys: Vec<Key>,
    by_name: HashTable<u32>,
    hasher: FixedState,
    columns: Vec<Growing>,
    rest: BytesColumn,
    expected: u32,
    previous: u32,
    first_key: u32,
    /// True if the newest row has repeated a string of a column that stands mostly for large ones.
    repeats_large_text: bool,
}

/// The attributes of one chunk of spans (or events) after the [builder](super::builder) has frozen
/// it.
#[derive(Debug, Default)]
pub struct AttributeChunk {
    /// The columns that have a value in the chunk.
    pub columns: Vec<SparseColumn>,
    /// All other attributes: `KeyValue` messages as fields with number 1, one after another.
    pub rest: BytesColumn,
    /// The keys in `rest`. Collected when first needed.
    rest_keys: OnceLock<BTreeSet<Box<str>>>,
    /// For each row the start of its entries, and as entries the positions of its columns. Built when
    /// first needed.
    by_row: OnceLock<(Vec<u32>, Vec<u16>)>,
}

const _: () = assert!((KEYS_MAX + LARGE_KEYS_MAX) * ATTRIBUTE_TYPES <= u16::MAX as usize);

impl AttributeChunk {
    pub(super) fn new(columns: Vec<SparseColumn>, rest: BytesColumn) -> Self {
        Self { columns, rest, ..Self::default() }
    }

    /// Returns the keys of the attributes without a column.
    pub(super) fn rest_keys(&self) -> &BTreeSet<Box<str>> {
        self.rest_keys.get_or_init(|| {
            let keys: HashSet<&[u8], FixedState> =
                key_values(&self.rest.bytes, 1).map(|pair| pair.key).collect();
            keys.into_iter().map(|key| String::from_utf8_lossy(key).into()).collect()
        })
    }

    /// Returns the columns that may have a value in `row`.
    pub(super) fn columns_at(&self, row: u32) -> Vec<&SparseColumn> {
        if self.columns.len() <= SEARCHED_COLUMNS_MAX {
            return self.columns.iter().collect();
        }
        let (starts, positions) = self.by_row.get_or_init(|| self.index_by_row());
        let Some(&[start, end]) = starts.get(row as usize..row as usize + 2) else {
            return Vec::new();
        };
        positions[start as usize..end as usize]
            .iter()
            .map(|&at| &self.columns[usize::from(at)])
            .collect()
    }

    fn index_by_row(&self) -> (Vec<u32>, Vec<u16>) {
        let last = self.columns.iter().filter_map(|column| column.rows.last()).max();
        let mut starts = vec![0_u32; last.map_or(0, |&last| last as usize) + 2];
        self.columns
            .iter()
            .flat_map(|column| &column.rows)
            .for_each(|&row| starts[row as usize] += 1);
        (1..starts.len()).for_each(|row| starts[row] += starts[row - 1]);
        let mut positions = vec![0; starts[starts.len() - 1] as usize];
        for (at, column) in self.columns.iter().enumerate().rev() {
            for &row in &column.rows {
                starts[row as usize] -= 1;
                positions[starts[row as usize] as usize] = at as u16;
            }
        }
        (starts, positions)
    }
}

impl Default for AttributeTable {
    fn default() -> Self {
        Self {
            keys: Vec::new(),
            by_name: HashTable::new(),
            hasher: FixedState::default(),
            columns: Vec::new(),
            rest: BytesColumn::default(),
            expected: NONE,
            previous: NONE,
            first_key: NONE,
            repeats_large_text: false,
        }
    }
}

impl AttributeTable {
    /// Starts a row. Call it before the attributes of each row: it resets the guess to the key with
    /// which rows usually begin.
    #[inline]
    pub fn begin_row(&mut self) {
        self.expected = self.first_key;
        self.previous = NONE;
        self.repeats_large_text = false;
    }

    /// Adds the attribute `message`, a `KeyValue`, to `row`, which must be the newest row. The
    /// message goes to the rest unchanged if the key already has a value in this row, if the value
    /// is not a string, number or boolean, or if the table has reached its limit of keys. So a
    /// column always holds the first value of a key. Errors: every [`WireError`] but `Nesting`.
    #[inline]
    pub fn push(
        &mut self,
        row: u32,
        message: &[u8],
        heap: &mut Deduplicator,
    ) -> Result<(), WireError> {
        let (key, value) = match usual_attribute(message) {
            Some(pair) => pair,
            None => {
                let pair = KeyValue::parse(message)?;
                (pair.key, AnyValue::parse(pair.value.unwrap_or_default())?)
            }
        };
        let is_large = matches!(value, AnyValue::String(text) if heap.takes(text));
        let kind = match value {
            // The heap knows which of its chunks are ASCII, so repeated text is not validated again.
            AnyValue::String(text) if (is_large && heap.add_value(text)) || is_utf8(text) => {
                AttributeType::String
            }
            AnyValue::Int(_) => AttributeType::Int,
            AnyValue::Double(_) => AttributeType::Double,
            AnyValue::Bool(_) => AttributeType::Bool,
            _ => {
                // Mark the key as used, so that a later value of it in this row does not pass for
                // the first.
                if let Some(at) = self.find_key(key, KEYS_MAX) {
                    self.keys[at as usize].last_row = row;
                }
                self.push_rest(row, message, heap);
                return Ok(());
            }
        };
        let Some(column) = self.column_for(row, key, kind) else {
            self.push_rest(row, message, heap);
            return Ok(());
        };
        let column = &mut self.columns[column as usize];
        match value {
            AnyValue::String(text) => {
                let is_known = if is_large {
                    column.push_reference(row, heap.use_reference(text.len()), text.len())
                } else {
                    column.push_small(row, text, heap)
                };
                // With a key per message, the keys of a conversation exceed its distinct text.
                if is_known && (self.repeats_large_text || column.is_mostly_large()) {
                    self.repeats_large_text = true;
                    heap.count_repeated((message.len() - text.len()).saturating_sub(CODED_BYTES));
                }
            }
            AnyValue::Int(value) => column.push_int(row, value),
            AnyValue::Double(value) => column.push_double(row, value),
            AnyValue::Bool(value) => column.push_bool(row, value),
            _ => unreachable!("only the four column types get here"),
        }
        Ok(())
    }

    /// Works like [`push`](Self::push) for a table that gets no whole columns. Then a key with a large
    /// value can still be admitted to a full table.
    #[inline]
    pub fn push_received(
        &mut self,
        row: u32,
        message: &[u8],
        heap: &mut Deduplicator,
    ) -> Result<(), WireError> {
        if message.len() >= LARGE_VALUE_BYTES && self.keys.len() >= KEYS_MAX {
            let (key, rest) = (KeyValue::parse(message)?.key, &self.rest);
            let is_repeated = rest.rows.last() == Some(&row)
                && key_values(rest.get(rest.rows.len() - 1), 1).any(|pair| pair.key == key);
            if !is_repeated {
                self.find_key(key, KEYS_MAX + LARGE_KEYS_MAX);
            }
        }
        self.push(row, message, heap)
    }

    /// Returns the number of columns.
    pub fn columns_len(&self) -> usize {
        self.columns.len()
    }

    /// Appends `KeyValue` fields that already have the form of the rest.
    pub fn push_rest_fields(&mut self, row: u32, fields: &[u8], heap: &mut Deduplicator) {
        self.rest.append(row, |out| heap.store_attributes(fields, AttributeFields::All, out));
    }

    /// Gives the newest row, `to`, the attributes of row `from` in a chunk that this table has frozen.
    /// `frozen` is a snapshot of `heap` with the values of that chunk.
    pub(super) fn copy_row(
        &mut self,
        to: u32,
        (chunk, from): (&AttributeChunk, u32),
        frozen: &Heap,
        heap: &mut Deduplicator,
    ) {
        for column in chunk.columns_at(from) {
            let Ok(at) = column.rows.binary_search(&from) else { continue };
            let growing = &mut self.columns[column.id as usize];
            match (&column.values, &mut growing.values) {
                (Values::Coded(codes), Values::Coded(own)) if column.large_bytes == 0 => {
                    growing.rows.push(to);
                    own.push(codes[at]);
                }
                (Values::Coded(codes), _) => {
                    let text = growing.pool.get(codes[at]).to_vec();
                    growing.push_text(to, &frozen.value(&text), heap);
                }
                (Values::Text { ends, bytes }, _) => {
                    let start = at.checked_sub(1).map_or(0, |before| ends[before] as usize);
                    growing.push_text(to, &frozen.value(&bytes[start..ends[at] as usize]), heap);
                }
                (Values::Int(values), _) => growing.push_int(to, values[at]),
                (Values::Double(values), _) => growing.push_double(to, values[at]),
                (Values::Bool(values), _) => growing.push_bool(to, values[at]),
            }
        }
        if let Ok(at) = chunk.rest.rows.binary_search(&from) {
            let fields = frozen.attributes(chunk.rest.get(at), AttributeFields::All);
            self.push_rest_fields(to, &fields, heap);
        }
    }

    /// Appends the `KeyValue` message to the rest.
    pub(super) fn push_rest(&mut self, row: u32, message: &[u8], heap: &mut Deduplicator) {
        if !heap.may_take_from(message) {
            return self.rest.append(row, |out| write_bytes_field(out, 1, message));
        }
        let mut field = Vec::new();
        write_bytes_field(&mut field, 1, message);
        self.push_rest_fields(row, &field, heap);
    }

    #[inline]
    fn column_for(&mut self, row: u32, name: &[u8], kind: AttributeType) -> Option<u32> {
        let at = match self.keys.get(self.expected as usize) {
            Some(key) if is_same(key.name.as_bytes(), name) => self.expected,
            _ => self.find_key(name, KEYS_MAX)?,
        };
        self.note_order(at);
        let key = &mut self.keys[at as usize];
        self.expected = key.follower;
        if key.last_row == row {
            return None;
        }
        key.last_row = row;
        match key.columns[kind as usize] {
            NONE => self.add_column(at, kind),
            column => Some(column),
        }
    }

    #[inline]
    fn note_order(&mut self, at: u32) {
        match self.keys.get_mut(self.previous as usize) {
            Some(previous) => previous.follower = at,
            None => self.first_key = at,
        }
        self.previous = at;
    }

    fn find_key(&mut self, name: &[u8], keys_max: usize) -> Option<u32> {
        let hash = self.hasher.hash_one(name);
        let keys = &self.keys;
        if let Some(&at) =
            self.by_name.find(hash, |&at| is_same(keys[at as usize].name.as_bytes(), name))
        {
            return Some(at);
        }
        let name = std::str::from_utf8(name).ok()?;
        if self.keys.len() >= keys_max {
            return None;
        }
        let at = self.keys.len() as u32;
        self.keys.push(Key {
            name: name.into(),
            columns: [NONE; ATTRIBUTE_TYPES],
            last_row: NONE,
            follower: NONE,
        });
        let (hasher, keys) = (&self.hasher, &self.keys);
        self.by_name
            .insert_unique(hash, at, |&at| hasher.hash_one(keys[at as usize].name.as_bytes()));
        Some(at)
    }

    fn add_column(&mut self, at: u32, kind: AttributeType) -> Option<u32> {
        let id = self.columns.len() as u32;
        let key = &mut self.keys[at as usize];
        key.columns[kind as usize] = id;
        let column = AttributeColumn { key: key.name.clone(), kind };
        self.columns.push(Growing {
            column,
            pool: Pool::default(),
            pooled_before: 0,
            frozen_values: 0,
            pooled_large_bytes: 0,
            large_bytes: 0,
            rows: Vec::new(),
            values: Values::empty(kind),
        });
        Some(id)
    }

    /// Returns an appender for the column of `key` and `kind`, and creates the column if necessary.
    /// Returns None if the table has reached its limit of keys. This is for values that come from
    /// other columns; single messages go through [`push`](Self::push).
    pub fn column(&mut self, key: &str, kind: AttributeType) -> Option<ColumnAppender<'_>> {
        let at = self.find_key(key.as_bytes(), KEYS_MAX)?;
        let id = match self.keys[at as usize].columns[kind as usize] {
            NONE => self.add_column(at, kind)?,
            id => id,
        };
        Some(ColumnAppender { growing: &mut self.columns[id as usize] })
    }

    /// Returns all values since the last call as a chunk. The keys, columns and pooled strings
    /// stay.
    pub fn freeze(&mut self) -> AttributeChunk {
        let mut columns = Vec::new();
        for (id, growing) in self.columns.iter_mut().enumerate() {
            growing.pooled_before = growing.pool.len();
            growing.frozen_values += growing.rows.len();
            let (rows, values) =
                (take_leaving_room(&mut growing.rows), growing.values.take_leaving_room());
            if !rows.is_empty() {
                let large_bytes = mem::take(&mut growing.large_bytes);
                columns.push(SparseColumn { id: id as u32, rows, values, large_bytes });
            }
        }
        for key in &mut self.keys {
            key.last_row = NONE;
        }
        AttributeChunk::new(columns, mem::take(&mut self.rest))
    }

    /// Returns key, type and pooled strings of every column so far, by column number.
    pub fn dictionary(&mut self) -> Vec<(AttributeColumn, Arc<StringArray>)> {
        self.columns
            .iter_mut()
            .map(|growing| (growing.column.clone(), growing.pool.strings()))
            .collect()
    }
}

/// Appends values to one column. Rows must ascend.
#[derive(Debug)]
pub struct ColumnAppender<'a> {
    growing: &'a mut Growing,
}

impl ColumnAppender<'_> {
    /// Appends the values of `range` without its nulls. The value at `range.start + i` belongs to
    /// row `row(i)`. Cost: for a dictionary, one look-up per distinct value.
    pub(super) fn extend(
        &mut self,
        row: impl Fn(usize) -> u32,
        values: &Typed,
        range: Range<usize>,
        heap: &mut Deduplicator,
    ) {
        let growing = &mut *self.growing;
        let is_large = |text: &str| heap.takes(text.as_bytes());
        match (values, &mut growing.values) {
            (Typed::Text(Texts::Dictionary(dictionary, values)), _) => {
                if values.iter().flatten().any(is_large) {
                    growing.extend_large_dictionary(row, dictionary.keys(), values, range, heap)
                } else {
                    growing.extend_dictionary(row, dictionary.keys(), values, range)
                }
            }
            (Typed::Text(Texts::Plain(texts)), Values::Text { ends, bytes })
                if !range.clone().any(|at| is_large(texts.value(at))) =>
            {
                extend_text(&mut growing.rows, ends, bytes, row, texts, range)
            }
            (Typed::Text(texts), _) => {
                for (at, place) in range.enumerate() {
                    if let Some(text) = texts.get(place) {
                        growing.push_text(row(at), text.as_bytes(), heap);
                    }
                }
            }
            (Typed::Int(values), Values::Int(to)) => {
                extend_numbers(&mut growing.rows, to, row, values, range)
            }
            (Typed::Double(values), Values::Double(to)) => {
                extend_numbers(&mut growing.rows, to, row, values, range)
            }
            (Typed::Bool(values), Values::Bool(to)) => {
                for (at, place) in range.enumerate().filter(|(_, place)| values.is_valid(*place)) {
                    growing.rows.push(row(at));
                    to.push(values.value(place));
                }
            }
            _ => unreachable!("a column holds values of its type"),
        }
    }
}

/// Calls `take` with the new row and the dictionary key of each non-null value in `range`.
#[inline]
fn for_each_key(
    row: impl Fn(usize) -> u32,
    keys: &Int32Array,
    range: Range<usize>,
    mut take: impl FnMut(u32, usize),
) {
    match keys.nulls() {
        None => keys.values()[range]
            .iter()
            .enumerate()
            .for_each(|(at, &key)| take(row(at), key as usize)),
        Some(nulls) => {
            let nulls = nulls.slice(range.start, range.len());
            nulls
                .valid_indices()
                .for_each(|at| take(row(at), keys.value(range.start + at) as usize));
        }
    }
}

/// Appends the texts of `range` without its nulls. Texts that lie side by side are copied at once.
fn extend_text(
    to_rows: &mut Vec<u32>,
    ends: &mut Vec<u32>,
    bytes: &mut Vec<u8>,
    row: impl Fn(usize) -> u32,
    from: &StringArray,
    range: Range<usize>,
) {
    let offsets = from.value_offsets();
    let runs: Vec<(usize, usize)> = match from.nulls() {
        None => vec![(range.start, range.end)],
        Some(nulls) => nulls
            .slice(range.start, range.len())
            .valid_slices()
            .map(|(first, last)| (range.start + first, range.start + last))
            .collect(),
    };
    reserve_text(bytes, (offsets[range.end] - offsets[range.start]) as usize);
    for (first, last) in runs {
        // The distance between the old and the new place of this run. Both places are below 4 GiB,
        // so wrapping 32-bit arithmetic is right in both directions.
        let moved = (bytes.len() as u32).wrapping_sub(offsets[first] as u32);
        bytes
            .extend_from_slice(&from.value_data()[offsets[first] as usize..offsets[last] as usize]);
        ends.extend(offsets[first + 1..=last].iter().map(|&end| (end as u32).wrapping_add(moved)));
        to_rows.extend((first - range.start..last - range.start).map(&row));
    }
}

/// The factor by which the text buffer grows when whole tables are appended. Vectors double, which
/// would copy all text once more.
const GROWTH: usize = 4;

/// Makes room for `more` bytes. **Memory**: the buffer reserves up to four times the size of its
/// text until the chunk is frozen. Reserved pages that were never written take no memory.
fn reserve_text(bytes: &mut Vec<u8>, more: usize) {
    if bytes.capacity() - bytes.len() < more {
        let wanted = (bytes.capacity() * GROWTH).min(CHUNK_TEXT_BYTES).max(bytes.len() + more);
        bytes.reserve_exact(wanted - bytes.len());
    }
}

/// Appends the numbers of `range` without its nulls.
fn extend_numbers<T: ArrowPrimitiveType>(
    to_rows: &mut Vec<u32>,
    to: &mut Vec<T::Native>,
    row: impl Fn(usize) -> u32,
    from: &PrimitiveArray<T>,
    range: Range<usize>,
) {
    match from.nulls() {
        None => {
            to_rows.extend((0..range.len()).map(row));
            to.extend_from_slice(&from.values()[range]);
        }
        Some(nulls) => {
            let nulls = nulls.slice(range.start, range.len());
            for at in nulls.valid_indices() {
                to_rows.push(row(at));
                to.push(from.value(range.start + at));
            }
        }
    }
}

impl Growing {
    /// Appends a string of any size. Returns true if the pool had it already.
    #[inline]
    fn push_text(&mut self, row: u32, text: &[u8], heap: &mut Deduplicator) -> bool {
        if heap.takes(text) {
            return self.push_reference(row, heap.reference_to(text), text.len());
        }
        self.push_small(row, text, heap)
    }

    /// Appends a string that the heap does not take. Returns true if the pool had it already.
    #[inline]
    fn push_small(&mut self, row: u32, text: &[u8], heap: &mut Deduplicator) -> bool {
        let is_known = self.push_stored(row, text, 0);
        // An agent repeats its short messages as often as its long ones, and these take no memory either.
        if is_known && self.is_mostly_large() {
            heap.count_repeated(text.len());
        }
        is_known
    }

    /// Returns true if the pool stands mostly for large strings.
    #[inline]
    fn is_mostly_large(&self) -> bool {
        self.pooled_large_bytes > self.pool.bytes_len()
    }

    /// Appends a reference to a value of `value_bytes`. Returns true if the pool had it already.
    fn push_reference(&mut self, row: u32, reference: &[u8], value_bytes: usize) -> bool {
        self.large_bytes += value_bytes;
        self.push_stored(row, reference, value_bytes)
    }

    /// Appends a reference to a value of `large_bytes`, or a small string if they are 0. Returns true if the
    /// pool had it already.
    #[inline]
    fn push_stored(&mut self, row: u32, text: &[u8], large_bytes: usize) -> bool {
        self.rows.push(row);
        match &mut self.values {
            Values::Coded(codes) => {
                let distinct_before = self.pool.len();
                codes.push(self.pool.intern(text));
                let distinct = self.pool.len();
                let values = self.frozen_values + codes.len();
                let is_known = distinct == distinct_before;
                if !is_known {
                    self.pooled_large_bytes += large_bytes;
                }
                if codes.len() == CARDINALITY_PROBE
                    && distinct - self.pooled_before > CARDINALITY_PROBE / 2
                    || self.pool.bytes_len() + self.pooled_large_bytes > PROBE_BYTES
                        && distinct > 2
                        && distinct > values / 2
                {
                    self.stop_interning();
                }
                is_known
            }
            Values::Text { ends, bytes } => {
                bytes.extend_from_slice(text);
                ends.push(bytes.len() as u32);
                false
            }
            _ => unreachable!("a string column holds strings"),
        }
    }

    #[inline]
    fn push_int(&mut self, row: u32, value: i64) {
        if let Values::Int(values) = &mut self.values {
            self.rows.push(row);
            values.push(value);
        }
    }

    #[inline]
    fn push_double(&mut self, row: u32, value: f64) {
        if let Values::Double(values) = &mut self.values {
            self.rows.push(row);
            values.push(value);
        }
    }

    #[inline]
    fn push_bool(&mut self, row: u32, value: bool) {
        if let Values::Bool(values) = &mut self.values {
            self.rows.push(row);
            values.push(value);
        }
    }

    /// Appends strings of any size by their dictionary keys. Each large one goes to the heap once.
    fn extend_large_dictionary(
        &mut self,
        row: impl Fn(usize) -> u32,
        keys: &Int32Array,
        values: &StringArray,
        range: Range<usize>,
        heap: &mut Deduplicator,
    ) {
        let mut references: Vec<Option<Vec<u8>>> = vec![None; values.len()];
        for_each_key(row, keys, range, |row, key| {
            let text = values.value(key).as_bytes();
            if !heap.takes(text) {
                self.push_stored(row, text, 0);
                return;
            }
            let reference = references[key].get_or_insert_with(|| heap.reference_to(text).to_vec());
            self.push_reference(row, reference, text.len());
        });
    }

    /// Appends small strings by their dictionary keys. Each distinct string is looked up once.
    fn extend_dictionary(
        &mut self,
        row: impl Fn(usize) -> u32,
        keys: &Int32Array,
        values: &StringArray,
        range: Range<usize>,
    ) {
        let Values::Coded(codes) = &mut self.values else {
            return for_each_key(row, keys, range, |row, key| {
                self.push_stored(row, values.value(key).as_bytes(), 0);
            });
        };
        let (before, mut known) = (codes.len(), vec![NONE; values.len()]);
        let mut code_of = |key: usize| {
            if known[key] == NONE {
                known[key] = self.pool.intern(values.value(key).as_bytes());
            }
            known[key]
        };
        match keys.nulls() {
            // Without nulls, one `extend` reserves the room for all rows at once.
            None => {
                self.rows.extend((0..range.len()).map(row));
                codes.extend(keys.values()[range].iter().map(|&key| code_of(key as usize)));
            }
            Some(_) => for_each_key(row, keys, range, |row, key| {
                self.rows.push(row);
                codes.push(code_of(key));
            }),
        }
        let probed = before < CARDINALITY_PROBE && codes.len() >= CARDINALITY_PROBE;
        if probed && self.pool.len() - self.pooled_before > codes.len() / 2 {
            self.stop_interning();
        }
    }

    /// Converts the strings of this chunk to plain text, since most of them are distinct, and
    /// stores further strings as text too. Frozen chunks keep their codes.
    fn stop_interning(&mut self) {
        let Values::Coded(codes) = &self.values else { return };
        let (mut ends, mut bytes) = (Vec::with_capacity(codes.len() * 2), Vec::new());
        for &code in codes {
            bytes.extend_from_slice(self.pool.get(code));
            ends.push(bytes.len() as u32);
        }
        self.values = Values::Text { ends, bytes };
    }
}
