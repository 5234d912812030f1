//! Spans that clients send as Arrow tables, with the columns of `SELECT * FROM spans`.
//!
//! ```text
//! record batch → ArrowSpans::try_new → log record → live spans
//!                (check, compact)     (record)     (append)
//! ```
//!
//! A table is checked once, in [`ArrowSpans::try_new`]. Afterwards it has typed, compact and valid
//! columns. So appending it cannot fail, and the log needs to store only one form instead of all
//! the Arrow types that clients use.
//!
//! | module | job |
//! |---|---|
//! | [`columns`] | reads a column of any Arrow type as typed values; describes errors |
//! | [`ids`] | reads ids from text or bytes |
//! | [`values`] | reads attributes, lists included; writes values as protobuf |
//! | [`sparse`] | stores attributes that few spans have for these spans only |
//! | [`changes`], [`shared`] | find equal resources and scopes and store each once |
//! | [`other_attributes`] | reads the attributes that share a JSON column |
//! | [`entries`] | reads events and links |
//! | [`record`], [`stream`] | write the table to the log as Arrow IPC streams, and read it back |
//! | [`keys`] | stores dictionary keys in fewer bytes |
//! | [`append`] | appends the checked table to a builder |
//! | [`divide`] | divides the checked table into parts by trace id |
//! | [`outgoing`], [`shortest`] | for clients: prepare a table so that it takes the fewest bytes |

mod append;
mod changes;
mod columns;
mod divide;
mod entries;
mod ids;
mod keys;
mod other_attributes;
mod outgoing;
mod record;
mod shared;
mod shortest;
mod sparse;
mod stream;
#[cfg(test)]
mod tests;
mod values;

pub use arrow::record_batch::RecordBatch;
use arrow::{
    array::{ArrayRef, Int64Array},
    buffer::{NullBuffer, ScalarBuffer},
};
use skein_base::error::{Error, Result};

pub use self::{columns::Budget, other_attributes::OTHER_ATTRIBUTES, outgoing::for_the_wire};
use self::{
    columns::Given,
    entries::{Events, Links},
    shared::{Coded, Scope},
    sparse::Sparse,
    values::Attribute,
};
use super::read::Texts;

/// The most spans in a table: four full chunks of a builder. Without this limit, a message of few
/// bytes (dictionaries, nulls) could stand for any number of spans.
pub const ROWS_MAX: usize = 1 << 18;

/// The most events, links or list items in a column of a table. The reason is the same as for
/// [`ROWS_MAX`].
pub const ENTRIES_MAX: usize = 1 << 20;

/// The most bytes of text in a table, with dictionaries and views spelled out: as much as four
/// Flight messages. Text of resources and scopes that comes in dictionaries counts once per
/// resource or scope, not per span.
pub const TEXT_BYTES_MAX: usize = 64 << 20;

/// Columns of `SELECT *` that are computed from other columns. They are accepted and ignored, so
/// that a query result can be sent back unchanged.
pub const DERIVED: [&str; 11] = [
    "trace_start_time",
    "trace_duration_nanos",
    "root_service_name",
    "root_name",
    "child_count",
    "self_time_nanos",
    "is_entry",
    "spanset",
    "critical_path_nanos",
    "weight",
    "clock_skew_nanos",
];

/// The accepted columns, for error messages.
const KNOWN: &str = "trace_id, span_id, parent_span_id, name, kind, start_time, end_time, duration_nanos, status, status_message, scope_name, \
                     scope_version, trace_state, flags, dropped_attributes_count, dropped_events_count, dropped_links_count, events, links, \
                     other_attributes, and attributes as \"resource.<key>\", \"instrumentation.<key>\", \"span.<key>\"";

/// The names of span kinds. The position of a name is the number of the kind in OTLP.
pub const KINDS: [&str; 6] =
    ["unspecified", "internal", "server", "client", "producer", "consumer"];
/// The names of status codes. The position of a name is the number of the code in OTLP.
pub const STATUSES: [&str; 3] = ["unset", "ok", "error"];

/// The integer columns that most spans lack, in the order of [`RARE`](super::schema::RARE).
const RARE_INTS: [&str; 4] =
    ["flags", "dropped_attributes_count", "dropped_events_count", "dropped_links_count"];

/// Spans that a client sent as an Arrow table, checked and compact. This is not the span table,
/// which is the schema of all stored spans ([`schema`](super::schema)).
#[derive(Debug, Clone)]
pub struct ArrowSpans {
    rows: usize,
    trace_id_high: ScalarBuffer<i64>,
    trace_id_low: ScalarBuffer<i64>,
    span_id: ScalarBuffer<i64>,
    /// Zero if the span has no parent.
    parent_span_id: ScalarBuffer<i64>,
    start_unix_nano: ScalarBuffer<i64>,
    duration_nanos: ScalarBuffer<i64>,
    kind: ScalarBuffer<i32>,
    status_code: ScalarBuffer<i32>,
    name: Option<Texts>,
    status_message: Option<Texts>,
    trace_state: Option<Texts>,
    counts: [Option<Int64Array>; RARE_INTS.len()],
    resource: Coded,
    scope: Coded,
    /// The attributes that are neither lists nor in `sparse`.
    attributes: Vec<Attribute>,
    /// The attributes that few spans have.
    sparse: Vec<Sparse>,
    /// The attributes that are lists or come from [`OTHER_ATTRIBUTES`], as `KeyValue` fields.
    rest: Option<arrow::array::BinaryArray>,
    events: Option<Events>,
    links: Option<Links>,
    /// The total length of all text, with dictionaries spelled out.
    text_bytes: usize,
}

impl ArrowSpans {
    pub(crate) fn start_unix_nano_min(&self) -> u64 {
        self.start_unix_nano.iter().map(|&start| start as u64).min().unwrap_or(u64::MAX)
    }

    /// Checks `batch`, which must have one row per span. Columns are found by name. Unused
    /// dictionary values and derived columns are dropped. Errors: `Invalid`, which names the
    /// column, the row (counted from 0) and the expected value. Cost: one pass over each column and
    /// one over its distinct values. For an attribute that few spans have, only these spans are
    /// read. Nothing is allocated per row.
    pub fn try_new(batch: &RecordBatch) -> Result<Self> {
        let rows = batch.num_rows();
        if rows > ROWS_MAX {
            return Err(Error::invalid(format!(
                "{rows} spans in one batch exceed the limit of {ROWS_MAX}: send smaller batches"
            )));
        }
        let mut budget = Budget::new(TEXT_BYTES_MAX);
        let parts = Parts::of(batch)?;
        let (trace_id_high, trace_id_low) = ids::trace_ids(&parts.required("trace_id")?)?;
        let span_id = ids::span_ids(&parts.required("span_id")?)?;
        let start = start_of(&parts)?;
        let duration = duration_of(&parts, &start)?;
        let (dense, sparse) = sparse::split("span", &parts.span, &mut budget)?;
        let (attributes, lists): (Vec<_>, Vec<_>) =
            dense.into_iter().partition(|attribute| !attribute.is_list());
        let resource = shared::resources(
            &shared_attributes("resource", &parts.resource, &mut budget)?,
            rows,
            &mut budget,
        )?;
        let scope = Scope {
            name: parts.text("scope_name", &mut budget)?,
            version: parts.text("scope_version", &mut budget)?,
            attributes: shared_attributes("instrumentation", &parts.instrumentation, &mut budget)?,
        };
        let mut counts = [const { None }; RARE_INTS.len()];
        for (count, name) in counts.iter_mut().zip(RARE_INTS) {
            *count = parts.find(name).map(|given| columns::counts(&given)).transpose()?.flatten();
        }
        let name = parts.text("name", &mut budget)?;
        let status_message = parts.text("status_message", &mut budget)?;
        let trace_state = parts.text("trace_state", &mut budget)?;
        let mut table = Self {
            rows,
            trace_id_high,
            trace_id_low,
            parent_span_id: match parts.find("parent_span_id") {
                Some(given) => ids::parent_ids(&given)?,
                None => vec![0; rows].into(),
            },
            span_id,
            kind: parts.codes("kind", &KINDS, rows)?,
            status_code: parts.codes("status", &STATUSES, rows)?,
            name,
            status_message,
            trace_state,
            counts,
            scope: shared::scopes(&scope, rows, &mut budget)?,
            resource,
            rest: values::rest_of(&lists, rows, &mut budget)?,
            attributes,
            sparse,
            events: parts
                .find("events")
                .map(|given| Events::of(&given, &start, &mut budget))
                .transpose()?
                .flatten(),
            links: parts
                .find("links")
                .map(|given| Links::of(&given, &mut budget))
                .transpose()?
                .flatten(),
            start_unix_nano: start,
            duration_nanos: duration,
            text_bytes: budget.spent(),
        };
        if let Some(given) = parts.find(OTHER_ATTRIBUTES) {
            table.add_other_attributes(&given, &mut budget)?;
        }
        Ok(table)
    }

    /// Returns the number of spans.
    pub fn len(&self) -> usize {
        self.rows
    }

    /// Returns true if the table has no spans.
    pub fn is_empty(&self) -> bool {
        self.rows == 0
    }

    /// Counts the runs of spans with the same trace id. This is the number of traces if the spans
    /// of each trace come one after another. Otherwise it is higher.
    pub fn trace_runs(&self) -> u64 {
        let same = |row: usize| {
            self.trace_id_low[row] == self.trace_id_low[row - 1]
                && self.trace_id_high[row] == self.trace_id_high[row - 1]
        };
        (0..self.rows).filter(|&row| row == 0 || !same(row)).count() as u64
    }
}

/// The columns of a batch, sorted by their kind.
struct Parts<'a> {
    named: Vec<(&'a str, &'a ArrayRef)>,
    resource: Vec<(&'a str, &'a ArrayRef)>,
    instrumentation: Vec<(&'a str, &'a ArrayRef)>,
    span: Vec<(&'a str, &'a ArrayRef)>,
}

impl<'a> Parts<'a> {
    fn of(batch: &'a RecordBatch) -> Result<Self> {
        let mut parts = Self {
            named: Vec::new(),
            resource: Vec::new(),
            instrumentation: Vec::new(),
            span: Vec::new(),
        };
        let mut seen = std::collections::HashSet::new();
        for (field, array) in batch.schema_ref().fields().iter().zip(batch.columns()) {
            let name = field.name().as_str();
            if !seen.insert(name) {
                return Err(Error::invalid(format!(
                    "duplicate column \"{name}\": column names must be unique"
                )));
            }
            match name.split_once('.') {
                Some(("resource", key)) => parts.resource.push((key, array)),
                Some(("instrumentation", key)) => parts.instrumentation.push((key, array)),
                Some(("span", key)) => parts.span.push((key, array)),
                _ if NAMED.contains(&name) => parts.named.push((name, array)),
                _ if DERIVED.contains(&name) => {}
                _ => {
                    return Err(Error::invalid(format!(
                        "unknown column \"{name}\"; valid columns are {KNOWN}"
                    )));
                }
            }
        }
        Ok(parts)
    }

    fn find(&self, name: &'static str) -> Option<Given<'_>> {
        self.named
            .iter()
            .find(|(known, _)| *known == name)
            .map(|(known, array)| Given::column(known, array))
    }

    fn required(&self, name: &'static str) -> Result<Given<'_>> {
        self.find(name).ok_or_else(|| Error::invalid(format!("missing required column \"{name}\"")))
    }

    fn text(&self, name: &'static str, budget: &mut Budget) -> Result<Option<Texts>> {
        Ok(self.find(name).map(|given| columns::texts(&given, budget)).transpose()?.flatten())
    }

    fn codes(&self, name: &'static str, names: &[&str], rows: usize) -> Result<ScalarBuffer<i32>> {
        match self.find(name) {
            Some(given) => columns::codes(&given, names),
            None => Ok(vec![0; rows].into()),
        }
    }
}

/// The columns that are not single attributes.
const NAMED: [&str; 20] = [
    "trace_id",
    "span_id",
    "parent_span_id",
    "name",
    "kind",
    "start_time",
    "end_time",
    "duration_nanos",
    "status",
    "status_message",
    "scope_name",
    "scope_version",
    "trace_state",
    "flags",
    "dropped_attributes_count",
    "dropped_events_count",
    "dropped_links_count",
    "events",
    "links",
    OTHER_ATTRIBUTES,
];

/// Returns true if a column of this name is stored, and false if it is ignored or refused.
pub fn is_written(name: &str) -> bool {
    NAMED.contains(&name)
        || ["resource.", "instrumentation.", "span."].iter().any(|scope| name.starts_with(scope))
}

/// Reads the attributes of resources or scopes. Columns without a single value are left out.
fn shared_attributes(
    scope: &str,
    columns: &[(&str, &ArrayRef)],
    budget: &mut Budget,
) -> Result<Vec<Attribute>> {
    let mut found = Vec::with_capacity(columns.len());
    for (key, array) in columns {
        let name = format!("{scope}.{key}");
        found.extend(Attribute::shared(key, &Given::column(&name, array), budget)?);
    }
    Ok(found)
}

/// Returns the start of every span. A query returns a span without a start with nulls for its start
/// and its duration. Such a row gets the start zero, as in OTLP. Any other null is a mistake.
fn start_of(parts: &Parts<'_>) -> Result<ScalarBuffer<i64>> {
    let given = parts.required("start_time")?;
    let (start, missing) = columns::where_given(&given, columns::times)?;
    let Some(missing) = missing else { return Ok(start) };
    let durations = parts.find("duration_nanos").and_then(|given| given.array.logical_nulls());
    match (0..start.len()).find(|&row| missing.is_null(row) && !is_null(&durations, row)) {
        Some(row) => Err(given.wrong(row, "a time, unless duration_nanos is null too", "null")),
        None => Ok(start),
    }
}

/// Returns the duration of every span. Clients may send the duration, or the end, or both if they
/// agree. If a span has neither, its end is zero, as in OTLP.
fn duration_of(parts: &Parts<'_>, start: &[i64]) -> Result<ScalarBuffer<i64>> {
    let end = parts
        .find("end_time")
        .map(|given| Ok::<_, Error>((columns::where_given(&given, columns::times)?, given)))
        .transpose()?;
    let Some(given) = parts.find("duration_nanos") else {
        let Some(((end, _), _)) = end else {
            return Err(Error::invalid(
                "either column \"end_time\" or \"duration_nanos\" is required",
            ));
        };
        return Ok(end.iter().zip(start).map(|(end, start)| end - start).collect());
    };
    let (duration, missing) = columns::where_given(&given, columns::whole_numbers)?;
    let mut without_duration = Vec::new();
    for (row, (duration, start)) in duration.iter().zip(start).enumerate() {
        if is_null(&missing, row) {
            without_duration.push(row);
            continue;
        }
        let ends = start.checked_add(*duration).filter(|end| *end >= 0);
        let Some(ends) = ends else {
            return Err(given.wrong(
                row,
                "a duration that puts the span's end between 1970 and 2262",
                duration,
            ));
        };
        if let Some(((end, missing), given)) = &end
            && end[row] != ends
            && !is_null(missing, row)
        {
            let expected = format!("start_time + duration_nanos, which is {ends}");
            return Err(given.wrong(
                row,
                &expected,
                format!("{}; leave one of the two columns out", end[row]),
            ));
        }
    }
    if without_duration.is_empty() {
        return Ok(duration);
    }
    let mut duration = duration.to_vec();
    for row in without_duration {
        duration[row] = end.as_ref().map_or(0, |((end, _), _)| end[row]) - start[row];
    }
    Ok(duration.into())
}

fn is_null(nulls: &Option<NullBuffer>, row: usize) -> bool {
    nulls.as_ref().is_some_and(|nulls| nulls.is_null(row))
}
