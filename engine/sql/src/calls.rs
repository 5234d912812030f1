//! Finds calls between services: spans whose parent is a span of another service. `linked_calls`
//! finds those that a link makes.

use arrow::{
    array::{ArrayRef, BooleanArray, Int32Array, Int64Array, StringArray},
    buffer::BooleanBuffer,
};
use skein_base::error::Result;
use skein_eval::{
    Frame,
    vector::{kind_of, status_of},
};
use skein_source::SourceRef;
use skein_spans::schema::Column;
use skein_summary::calls::{Connection, ServiceCodes};
use skein_traceql::{Kind, Status};

use super::arrays;

/// The columns that are needed to find calls.
pub const CALLS: [Column; 2] = [Column::ParentDistance, Column::Service];

/// The columns that are needed for [`SpanTimes`].
pub(super) const SPAN_TIMES: [Column; 3] =
    [Column::TraceStart, Column::StartOffset, Column::Duration];

/// Returns false if `source` certainly has no producer and no consumer. Nothing is read.
pub(super) fn may_have_messages(source: &SourceRef) -> bool {
    // The codes of the two kinds in OTLP.
    const PRODUCER: i64 = 4;
    const CONSUMER: i64 = 5;
    (0..source.row_groups().len()).any(|group| {
        let codes = source.int_range(group, Column::Kind);
        codes.is_none_or(|codes| codes.contains(&PRODUCER) || codes.contains(&CONSUMER))
    })
}

/// Returns how long a message waited. A consumer can start before the producer has seen the answer
/// of the queue, which is no wait.
pub(super) fn wait_nanos(sent: Option<i64>, received: Option<i64>) -> Option<i64> {
    let nanos = (received? as u64).saturating_sub(sent? as u64);
    Some(i64::try_from(nanos).unwrap_or(i64::MAX))
}

/// The times of the spans of a frame.
#[derive(Debug)]
pub(super) struct SpanTimes<'a> {
    traces: &'a [i64],
    offsets: &'a [i64],
    durations: &'a [i64],
}

impl<'a> SpanTimes<'a> {
    /// Reads the times of `frame`, which must have loaded [`SPAN_TIMES`]. Errors: `Internal`, `Data`.
    pub(super) fn of(frame: &'a Frame) -> Result<Self> {
        Ok(Self {
            traces: frame.ints(Column::TraceStart)?.values(),
            offsets: frame.ints(Column::StartOffset)?.values(),
            durations: frame.ints(Column::Duration)?.values(),
        })
    }

    /// Returns the start in Unix nanoseconds, if the span has one.
    pub(super) fn start(&self, row: usize) -> Option<i64> {
        Some(self.traces[row].wrapping_add(self.offsets[row])).filter(|&start| start != 0)
    }

    /// Returns the duration, unless the span lacks a start or ends before it.
    pub(super) fn duration(&self, row: usize) -> Option<i64> {
        self.start(row).map(|_| self.durations[row]).filter(|&nanos| nanos >= 0)
    }

    /// Returns the end in Unix nanoseconds, if the span has a duration.
    pub(super) fn end(&self, row: usize) -> Option<i64> {
        Some(self.start(row)?.wrapping_add(self.duration(row)?))
    }
}

/// The calls in a frame.
#[derive(Debug)]
pub struct Calls<'a> {
    frame: &'a Frame,
    distance: &'a [i32],
    pub(super) services: ServiceCodes,
}

impl<'a> Calls<'a> {
    /// Finds the calls of `frame`, which must have loaded [`CALLS`]. Errors: `Internal`, `Data`.
    pub fn of(frame: &'a Frame) -> Result<Self> {
        Ok(Self {
            frame,
            distance: frame.small_ints(Column::ParentDistance)?.values(),
            services: ServiceCodes::of(frame)?,
        })
    }

    /// Returns the row of the parent.
    pub(super) fn parent(&self, row: usize) -> Option<usize> {
        (self.distance[row] > 0).then(|| row - self.distance[row] as usize)
    }

    /// Returns for each span whether another service has called it. Errors: `Exhausted`.
    pub fn called(&self) -> Result<BooleanBuffer> {
        self.frame.hold(self.frame.len() * size_of::<u32>())?;
        Ok(self.services.called(self.distance))
    }

    /// Returns for each span whether it enters its service: its parent is missing or of another
    /// service. Errors: `Exhausted`.
    pub fn entries(&self) -> Result<BooleanArray> {
        let lacks_parent =
            BooleanBuffer::collect_bool(self.frame.len(), |row| self.distance[row] <= 0);
        Ok(BooleanArray::new(&lacks_parent | &self.called()?, None))
    }

    /// Returns the service of the parent of each of `rows`.
    pub fn clients(&self, rows: &[u32]) -> Result<ArrayRef> {
        let code = |&row: &u32| Some(self.services.code(self.parent(row as usize)?)? as i32);
        let codes: Int32Array = rows.iter().map(code).collect();
        arrays::dictionary(codes, StringArray::from_iter_values(self.services.names.iter()))
    }

    /// Returns true if the parent is a producer or the span a consumer.
    fn is_message(&self, kinds: &Int32Array, row: usize) -> bool {
        kind_of(kinds.value(row)) == Kind::Consumer
            || self.parent(row).is_some_and(|parent| kind_of(kinds.value(parent)) == Kind::Producer)
    }

    /// Returns the connection type of each of `rows`: `messaging_system` for a message, otherwise
    /// the empty text. [`Column::Kind`] must be loaded.
    pub fn connections(&self, rows: &[u32]) -> Result<ArrayRef> {
        let kinds = self.frame.small_ints(Column::Kind)?;
        let codes = Int32Array::from_iter_values(
            rows.iter().map(|&row| i32::from(self.is_message(kinds, row as usize))),
        );
        arrays::dictionary(
            codes,
            StringArray::from(vec![Connection::Request.name(), Connection::Message.name()]),
        )
    }

    /// Returns the wait of each of `rows` that is a message. If the source
    /// [may have messages](may_have_messages), [`Column::Kind`] and [`SPAN_TIMES`] must be loaded.
    pub(super) fn waits(&self, rows: &[u32]) -> Result<Int64Array> {
        if !may_have_messages(self.frame.source()) {
            return Ok(Int64Array::new_null(rows.len()));
        }
        let (kinds, times) = (self.frame.small_ints(Column::Kind)?, SpanTimes::of(self.frame)?);
        let wait = |row: usize| {
            let parent = self.parent(row).filter(|_| self.is_message(kinds, row))?;
            wait_nanos(times.end(parent), times.start(row))
        };
        Ok(rows.iter().map(|&row| wait(row as usize)).collect())
    }

    /// Returns for each of `rows` whether the span or its caller has the status error.
    /// [`Column::StatusCode`] must be loaded.
    pub fn failures(&self, rows: &[u32]) -> Result<BooleanArray> {
        let codes = self.frame.small_ints(Column::StatusCode)?;
        let failed = |row: usize| status_of(codes.value(row)) == Status::Error;
        let of_call = |row: usize| failed(row) || self.parent(row).is_some_and(failed);
        let bits = BooleanBuffer::collect_bool(rows.len(), |at| of_call(rows[at] as usize));
        Ok(BooleanArray::new(bits, None))
    }
}
