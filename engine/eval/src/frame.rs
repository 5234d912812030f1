//! Frames: the loaded columns of spans from one row group.
//!
//! A filter reads columns when it needs them, and only for the rows that are left. So whoever reads
//! a column afterwards must load it first. A frame has whole traces, because
//! fields such as `childCount` depend on the other spans of a trace. The only exception is a frame
//! made by [`Frame::of_rows`]. It copies one such field from a frame with whole traces.

mod fields;
mod large_values;
mod loading;
mod nested;
mod terms;
#[cfg(test)]
mod tests;
mod text_search;
mod turns;

use std::{
    cell::RefCell,
    collections::{HashMap, HashSet},
    ops::Range,
    sync::Arc,
};

use arrow::{
    array::{ArrayRef, AsArray, Int32Array, Int64Array, ListArray, UInt32Array},
    buffer::BooleanBuffer,
    compute::take,
    datatypes::{Int32Type, Int64Type},
};
use skein_base::{
    error::{Error, Result},
    memory::{Pool, Reservation, array_bytes},
};
use skein_blocks::native::reader::HeldChunks;
use skein_source::{SourceRef, stats::Pruned};
use skein_spans::{
    read::Texts,
    schema::{Column, EventColumn, NestedScope},
    value::Value,
};
use skein_traceql::{FieldExpr, FieldRef, Intrinsic};

pub use self::fields::Bindings;
use self::fields::MADE_BYTES;
use super::{matcher::Matcher, needs::ColumnNeeds, vector::Vector};

/// Working memory per row besides columns and vectors: the bits of filters and lists of rows.
const WORKING_BYTES: usize = 8;

/// A frame with more rows gets its own copy of a compiled pattern. Threads that share a regular
/// expression take a lock for each text. A copy needs none, but is slow for its first texts.
const SHARED_MATCHER_ROWS_MAX: usize = 8192;

/// Shorter texts are copied for each row that has them. See [`Frame::shared`].
const SHARED_TEXT_BYTES_MIN: usize = 128;

/// Compiled patterns. The outer key is the number of digits of the ids that a pattern is matched
/// with, or None for values that are not ids. The inner key is the text of the pattern.
type Matchers = HashMap<Option<usize>, HashMap<String, Arc<Matcher>>>;

/// Long texts, each once.
#[derive(Debug, Default)]
struct SharedTexts {
    all: HashSet<Arc<str>>,
    /// Neighbouring rows mostly have the same text, and comparing is faster than hashing.
    last: Option<Arc<str>>,
}

/// The loaded columns of spans from one row group. The traces are whole, except in a frame made by
/// [`Frame::of_rows`]. The vector of a field is computed once. All memory is reserved in a pool.
#[derive(Debug)]
pub struct Frame {
    source: SourceRef,
    group: usize,
    selection: Option<Vec<Range<usize>>>,
    rows: usize,
    columns: HashMap<Column, ArrayRef>,
    events: HashMap<EventColumn, ArrayRef>,
    event_list: Option<ListArray>,
    /// The columns that were loaded for only some rows, with these rows.
    loaded_rows: HashMap<Column, BooleanBuffer>,
    /// The fetched bytes of a block in a slow store.
    held: HeldChunks,
    /// True if a column was loaded or tested.
    is_read: bool,
    vectors: RefCell<HashMap<FieldRef, Vector>>,
    /// The field that [`Frame::of_rows`] copied from the larger frame, because it may depend on
    /// rows that this frame does not have. None in all other frames.
    taken_over: Option<(FieldRef, Vector)>,
    /// The results of `contains()` by text, while a term with it is evaluated for some rows.
    searched: HashMap<String, BooleanBuffer>,
    ruled_out: Option<Pruned>,
    /// Columns that will probably be needed later. See [`Frame::expecting`].
    expected: ColumnNeeds,
    matchers: RefCell<Matchers>,
    /// The long texts that [`Frame::shared`] has returned.
    shared_texts: RefCell<SharedTexts>,
    memory: Reservation,
}

impl Frame {
    /// Creates a frame for row group `group`, or only for its rows in `selection`, which must be
    /// whole traces. Nothing is loaded yet. Memory is reserved in `pool`.
    pub fn new(
        source: SourceRef,
        group: usize,
        selection: Option<Vec<Range<usize>>>,
        pool: &Pool,
    ) -> Self {
        let rows = match &selection {
            Some(ranges) => ranges.iter().map(ExactSizeIterator::len).sum(),
            None => source.row_groups()[group].rows as usize,
        };
        Self::unloaded(
            source,
            group,
            selection,
            rows,
            Reservation::new("columns of a row group", pool),
        )
    }

    /// Announces the columns that will probably be needed. If the store is slow to answer, the
    /// first request fetches all of them, unless they are so large that sending them takes longer
    /// than waiting for the answer. Without this, a filter would wait for the store once per term.
    pub fn expecting(self, expected: ColumnNeeds) -> Self {
        Self { expected, ..self }
    }

    /// Returns a frame with the same loaded columns, for another thread. They are not copied, and only
    /// this frame reserves their memory.
    pub fn fork(&self) -> Self {
        let (source, selection) = (self.source.clone(), self.selection.clone());
        Self {
            columns: self.columns.clone(),
            events: self.events.clone(),
            event_list: self.event_list.clone(),
            loaded_rows: self.loaded_rows.clone(),
            taken_over: self.taken_over.clone(),
            is_read: self.is_read,
            ..Self::unloaded(source, self.group, selection, self.rows, self.memory.another())
        }
    }

    fn unloaded(
        source: SourceRef,
        group: usize,
        selection: Option<Vec<Range<usize>>>,
        rows: usize,
        memory: Reservation,
    ) -> Self {
        let (columns, events) = (HashMap::new(), HashMap::new());
        let (vectors, matchers) = (RefCell::default(), RefCell::default());
        Self {
            source,
            group,
            selection,
            rows,
            columns,
            events,
            event_list: None,
            loaded_rows: HashMap::new(),
            held: HeldChunks::default(),
            is_read: false,
            vectors,
            taken_over: None,
            searched: HashMap::new(),
            matchers,
            shared_texts: RefCell::default(),
            ruled_out: None,
            expected: ColumnNeeds::default(),
            memory,
        }
    }

    /// Creates a frame with some rows of this one, which must have its whole row group. `rows`
    /// ascend, and their traces need not be whole. `field` is copied, since it may depend on other
    /// spans of a trace, and so are the loaded columns of `columns`. Memory is reserved in the same
    /// pool. Errors: those of [`Frame::vector`].
    pub fn of_rows(&self, rows: &[u32], field: &FieldRef, columns: &[Column]) -> Result<Self> {
        debug_assert!(self.selection.is_none(), "rows of a part of a row group");
        let indices = UInt32Array::from(rows.to_vec());
        let vector = self.vector(field)?.take(&indices)?;
        let frame = self.of_spans(rows);
        frame.hold(rows.len() * MADE_BYTES)?;
        let has_rows = |column: &&Column| {
            let own = self.loaded_rows.get(column);
            own.is_none_or(|own| rows.iter().all(|&row| own.value(row as usize)))
        };
        let loaded = columns.iter().filter(has_rows);
        let loaded = loaded.filter_map(|column| Some((*column, self.columns.get(column)?)));
        let columns = loaded
            .map(|(column, array)| Ok((column, take(array, &indices, None)?)))
            .collect::<Result<HashMap<_, _>>>()?;
        frame.hold(
            rows.len() * WORKING_BYTES
                + columns.values().map(|array| array_bytes(array)).sum::<usize>(),
        )?;
        let taken_over = Some((field.clone(), vector));
        Ok(Self { taken_over, columns, is_read: true, ..frame })
    }

    /// Creates a frame without columns for the ascending `rows` of the row group. Their traces need
    /// not be whole, so only fields of single spans can be read from it.
    pub fn of_spans(&self, rows: &[u32]) -> Self {
        let selection = rows
            .chunk_by(|a, b| a + 1 == *b)
            .map(|run| run[0] as usize..run[0] as usize + run.len())
            .collect();
        let memory = self.memory.another();
        let frame =
            Self::unloaded(self.source.clone(), self.group, Some(selection), rows.len(), memory);
        Self { held: self.held.clone(), ..frame }
    }

    /// Returns `pattern`, compiled for the values of `matched`. For ids, see [`Matcher::of_ids`].
    /// Errors: `Invalid`, `Exhausted`.
    pub fn matcher(&self, matched: &FieldExpr, pattern: &str) -> Result<Arc<Matcher>> {
        let digits = matched.id_field().and_then(Intrinsic::id_digits);
        if let Some(matcher) =
            self.matchers.borrow().get(&digits).and_then(|matchers| matchers.get(pattern))
        {
            return Ok(matcher.clone());
        }
        let matcher = match digits {
            Some(digits) => Arc::new(Matcher::of_ids(pattern, digits)?),
            None if self.rows <= SHARED_MATCHER_ROWS_MAX => Matcher::of(pattern)?,
            None => Arc::new(Arc::unwrap_or_clone(Matcher::of(pattern)?)),
        };
        self.hold(matcher.bytes())?;
        self.matchers
            .borrow_mut()
            .entry(digits)
            .or_default()
            .insert(pattern.to_owned(), matcher.clone());
        Ok(matcher)
    }

    /// Returns the number of rows.
    pub fn len(&self) -> usize {
        self.rows
    }

    /// Returns true if there are no rows.
    pub fn is_empty(&self) -> bool {
        self.rows == 0
    }

    /// Returns the source of the rows.
    pub fn source(&self) -> &SourceRef {
        &self.source
    }

    /// Returns the position of the row group's first row among all rows of the source.
    pub fn first_row(&self) -> usize {
        self.source.row_groups()[self.group].first_row as usize
    }

    /// Reserves memory for results computed from the frame. It is released with the frame. Errors:
    /// `Exhausted`.
    pub fn hold(&self, bytes: usize) -> Result<()> {
        self.memory.grow(bytes)
    }

    /// Returns `value` in a form that may be kept for each row. A column stores a repeated text
    /// once, but [`Vector::get`] copies it. Here all rows share one copy, whose memory is reserved.
    /// Errors: `Exhausted`.
    pub fn shared(&self, value: Value) -> Result<Value> {
        let Value::String(text) = &value else { return Ok(value) };
        if text.len() < SHARED_TEXT_BYTES_MIN || Arc::strong_count(text) > 1 {
            return Ok(value);
        }
        let SharedTexts { all, last } = &mut *self.shared_texts.borrow_mut();
        let known = last.take().filter(|last| last == text).or_else(|| all.get(text).cloned());
        if known.is_none() {
            self.hold(size_of::<Value>() + value.text_bytes())?;
            all.insert(text.clone());
        }
        Ok(Value::String(last.insert(known.unwrap_or_else(|| text.clone())).clone()))
    }

    /// Runs `compute`. If it fails, releases the memory that it has reserved with
    /// [`hold`](Self::hold), so that a second attempt does not count this memory twice.
    pub fn attempt<T>(&self, compute: impl FnOnce() -> Result<T>) -> Result<T> {
        let before = self.memory.bytes();
        compute().or_else(|error| self.memory.settle(before).and(Err(error)))
    }

    /// Records why the row group cannot match.
    pub fn rule_out(&mut self, why: Pruned) {
        self.ruled_out.get_or_insert(why);
    }

    /// Returns why the row group was skipped, or None if some column was read.
    pub fn pruned(&self) -> Option<Pruned> {
        (!self.is_read).then(|| self.ruled_out.unwrap_or(Pruned::Columns))
    }

    /// Returns true if a column is loaded for all rows.
    pub fn has(&self, column: Column) -> bool {
        self.columns.contains_key(&column) && !self.loaded_rows.contains_key(&column)
    }

    /// Sets a column that is not loaded to values from elsewhere, one per row. Errors: `Exhausted`.
    pub fn provide(&mut self, column: Column, values: ArrayRef) -> Result<()> {
        debug_assert!(values.len() == self.rows && !self.columns.contains_key(&column));
        self.hold(array_bytes(&values))?;
        self.columns.insert(column, values);
        Ok(())
    }

    /// Returns a loaded column. Errors: `Internal` if it is not loaded.
    pub fn column(&self, column: Column) -> Result<&ArrayRef> {
        self.columns
            .get(&column)
            .ok_or_else(|| Error::internal(format!("column {column:?} is not loaded")))
    }

    /// Returns the links, whole or with only their ids, if they were loaded.
    pub fn loaded_links(&self) -> Option<&ListArray> {
        let whole = self.columns.get(&Column::Links);
        whole.or_else(|| self.columns.get(&Column::LinkIds))?.as_list_opt::<i32>()
    }

    /// Returns the links and their encoded attributes, or None if the source has no links. Errors:
    /// `Internal` unless [`Column::Links`] is loaded.
    pub fn whole_links(&self) -> Result<Option<(&ListArray, &ArrayRef)>> {
        let whole = self.loaded_links().zip(self.nested_rest(NestedScope::Link));
        if whole.is_none() && self.source.schema().has(Column::Links) {
            return Err(Error::internal("the attributes of links are not loaded"));
        }
        Ok(whole)
    }

    /// Returns all attributes of events or links that have no column, if they are loaded.
    fn nested_rest(&self, scope: NestedScope) -> Option<&ArrayRef> {
        match scope {
            NestedScope::Event => self.events.get(&EventColumn::Rest),
            NestedScope::Link => {
                self.loaded_links()?.values().as_struct_opt()?.column_by_name(scope.rest_name())
            }
        }
    }

    /// Returns the events column with the parts that were loaded last, if any were loaded.
    pub fn loaded_events(&self) -> Option<&ListArray> {
        self.event_list.as_ref()
    }

    /// Returns an empty reservation in the frame's pool, for memory that is freed before the frame.
    pub fn scratch_memory(&self) -> Reservation {
        self.memory.another()
    }

    /// Returns which rows have the span attribute with number `at`. Returns None if the frame has
    /// not loaded this information, for example because it has loaded the values of the attribute
    /// instead.
    pub fn presence(&self, at: u32) -> Option<&BooleanBuffer> {
        Some(self.columns.get(&Column::Presence(at))?.as_boolean_opt()?.values())
    }

    /// Returns a loaded column of 64-bit integers. Errors: `Internal`, `Data`.
    pub fn ints(&self, column: Column) -> Result<&Int64Array> {
        self.column(column)?
            .as_primitive_opt::<Int64Type>()
            .ok_or_else(|| Error::data(format!("column {column:?} has an unexpected type")))
    }

    /// Returns a loaded column of 32-bit integers. Errors: `Internal`, `Data`.
    pub fn small_ints(&self, column: Column) -> Result<&Int32Array> {
        self.column(column)?
            .as_primitive_opt::<Int32Type>()
            .ok_or_else(|| Error::data(format!("column {column:?} has an unexpected type")))
    }

    /// Returns a loaded column of texts. Errors: `Internal`, `Data`.
    pub fn texts(&self, column: Column) -> Result<Texts> {
        Texts::of(self.column(column)?)
    }
}
