//! Frames: the loaded columns of spans from one row group.
//!
//! A filter loads columns into the frame when it needs them. A frame has whole traces, because
//! fields such as `childCount` depend on the other spans of a trace. The only exception is a frame
//! made by [`Frame::of_rows`]. It copies one such field from a frame with whole traces.

mod fields;
mod nested;

use std::{cell::RefCell, collections::HashMap, ops::Range, sync::Arc};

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
use skein_source::{
    SourceRef,
    read::read_reserved,
    stats::{Pruned, ScanMetrics},
};
use skein_spans::{
    read::{ColumnFinder, Texts, list_items},
    schema::{Column, EventColumn},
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

/// Compiled patterns. The outer key is the number of digits of the ids that a pattern is matched
/// with, or None for values that are not ids. The inner key is the text of the pattern.
type Matchers = HashMap<Option<usize>, HashMap<String, Arc<Matcher>>>;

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
    vectors: RefCell<HashMap<FieldRef, Vector>>,
    /// The field that [`Frame::of_rows`] copied from the larger frame, because it may depend on
    /// rows that this frame does not have. None in all other frames.
    taken_over: Option<(FieldRef, Vector)>,
    ruled_out: Option<Pruned>,
    /// Columns that will probably be needed later. See [`Frame::expecting`].
    expected: ColumnNeeds,
    matchers: RefCell<Matchers>,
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
    /// first request loads all of them, unless they are so large that sending them takes longer
    /// than waiting for the answer. Without this, a filter would wait for the store once per term.
    pub fn expecting(self, expected: ColumnNeeds) -> Self {
        Self { expected, ..self }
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
            vectors,
            taken_over: None,
            matchers,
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
        let selection = rows
            .chunk_by(|a, b| a + 1 == *b)
            .map(|run| run[0] as usize..run[0] as usize + run.len())
            .collect();
        let memory = self.memory.another();
        memory.grow(rows.len() * MADE_BYTES)?;
        let frame =
            Self::unloaded(self.source.clone(), self.group, Some(selection), rows.len(), memory);
        let loaded = columns.iter().filter_map(|column| Some((*column, self.columns.get(column)?)));
        let columns = loaded
            .map(|(column, array)| Ok((column, take(array, &indices, None)?)))
            .collect::<Result<HashMap<_, _>>>()?;
        frame.hold(
            rows.len() * WORKING_BYTES
                + columns.values().map(|array| array_bytes(array)).sum::<usize>(),
        )?;
        Ok(Self { taken_over: Some((field.clone(), vector)), columns, ..frame })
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

    /// Runs `compute`. If it fails, releases the memory that it has reserved with
    /// [`hold`](Self::hold), so that a second attempt does not count this memory twice.
    pub fn attempt<T>(&self, compute: impl FnOnce() -> Result<T>) -> Result<T> {
        let before = self.memory.bytes();
        compute().or_else(|error| self.memory.settle(before).and(Err(error)))
    }

    /// Returns the columns of `needs` that the source has and the frame has not loaded.
    fn missing(&self, needs: &ColumnNeeds) -> (Vec<Column>, Vec<EventColumn>) {
        let is_missing = |column: &Column| {
            !self.columns.contains_key(column) && self.source.schema().has(*column)
        };
        let mut columns: Vec<Column> = needs.columns.iter().copied().filter(is_missing).collect();
        let events: Vec<EventColumn> =
            needs.events.iter().copied().filter(|part| !self.events.contains_key(part)).collect();
        if !events.is_empty() {
            columns.push(Column::Events);
        }
        (columns, events)
    }

    /// Loads the missing columns of `needs` in one request. Errors: those of the source,
    /// `Exhausted`.
    pub async fn load(&mut self, needs: &ColumnNeeds, metrics: &ScanMetrics) -> Result<()> {
        let (mut columns, mut events) = self.missing(needs);
        if columns.is_empty() {
            return Ok(());
        }
        let mut expected = std::mem::take(&mut self.expected);
        let bytes_max = self.source.bytes_per_wait();
        if bytes_max > 0 && !expected.columns.is_empty() {
            expected.add_all(needs);
            let more = self.missing(&expected);
            let selection = self.selection.as_deref();
            if self.source.read_bytes(self.group, &more.0, &more.1, selection) <= bytes_max {
                (columns, events) = more;
            }
        }
        if self.columns.is_empty() && self.events.is_empty() {
            self.hold(self.rows * WORKING_BYTES)?;
        }
        let batch = read_reserved(
            &self.memory,
            &self.source,
            self.group,
            &columns,
            &events,
            self.selection.as_deref(),
            metrics,
        )
        .await?;
        if batch.num_rows() != self.rows {
            return Err(Error::data(format!(
                "a row group has {} rows where its index says {}",
                batch.num_rows(),
                self.rows
            )));
        }
        let finder = ColumnFinder::new(&batch);
        for column in columns {
            let name = self.source.schema().field(column, &events).name().clone();
            let array = finder
                .find(&name)
                .ok_or_else(|| Error::data(format!("column {name} was not read")))?;
            if column == Column::Events {
                self.keep_events(array, &events)?
            } else {
                drop(self.columns.insert(column, array.clone()))
            }
        }
        // Drop the vectors that were computed so far: they lack the values in the new columns, for
        // example those of another type of the same attribute.
        self.vectors.borrow_mut().clear();
        Ok(())
    }

    fn keep_events(&mut self, array: &ArrayRef, parts: &[EventColumn]) -> Result<()> {
        let list =
            array.as_list_opt::<i32>().ok_or_else(|| Error::data("events are not a list"))?;
        let items = list_items(list)?;
        let finder = ColumnFinder::new(&items);
        for (&part, field) in parts.iter().zip(self.source.schema().event_fields(parts).iter()) {
            let values = finder
                .find(field.name())
                .ok_or_else(|| Error::data("a part of the events was not read"))?;
            self.events.insert(part, values.clone());
        }
        self.event_list = Some(list.clone());
        Ok(())
    }

    /// Records why the row group cannot match.
    pub fn rule_out(&mut self, why: Pruned) {
        self.ruled_out.get_or_insert(why);
    }

    /// Returns why the row group was skipped, or None if some column was read.
    pub fn pruned(&self) -> Option<Pruned> {
        (self.columns.is_empty() && self.events.is_empty())
            .then(|| self.ruled_out.unwrap_or(Pruned::Columns))
    }

    /// Returns true if a column is loaded.
    pub fn has(&self, column: Column) -> bool {
        self.columns.contains_key(&column)
    }

    /// Returns a loaded column. Errors: `Internal` if it is not loaded.
    pub fn column(&self, column: Column) -> Result<&ArrayRef> {
        self.columns
            .get(&column)
            .ok_or_else(|| Error::internal(format!("column {column:?} is not loaded")))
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
            .ok_or_else(|| Error::data(format!("column {column:?} has a wrong type")))
    }

    /// Returns a loaded column of 32-bit integers. Errors: `Internal`, `Data`.
    pub fn small_ints(&self, column: Column) -> Result<&Int32Array> {
        self.column(column)?
            .as_primitive_opt::<Int32Type>()
            .ok_or_else(|| Error::data(format!("column {column:?} has a wrong type")))
    }

    /// Returns a loaded column of texts. Errors: `Internal`, `Data`.
    pub fn texts(&self, column: Column) -> Result<Texts> {
        Texts::of(self.column(column)?)
    }
}
