//! Finds calls between services: spans whose parent is a span of another service.

use arrow::{
    array::{ArrayRef, BooleanArray, Int32Array, StringArray},
    buffer::BooleanBuffer,
};
use skein_base::error::Result;
use skein_eval::{
    Frame,
    vector::{kind_of, status_of},
};
use skein_spans::schema::Column;
use skein_traceql::{Kind, Status};

use super::{arrays, groups::ServiceCodes};

/// The columns that are needed to find calls.
pub const CALLS: [Column; 2] = [Column::ParentDistance, Column::Service];

/// The connection type of producers and consumers.
const MESSAGING: &str = "messaging_system";

/// The number for spans without a service.
const NO_SERVICE: u32 = u32::MAX;

/// Returns true if both spans have a service, and not the same one.
fn are_different(client: Option<u32>, server: Option<u32>) -> bool {
    client.is_some() && server.is_some() && client != server
}

/// The calls in a frame.
#[derive(Debug)]
pub struct Calls<'a> {
    frame: &'a Frame,
    distance: &'a [i32],
    services: ServiceCodes,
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

    fn parent(&self, row: usize) -> Option<usize> {
        (self.distance[row] > 0).then(|| row - self.distance[row] as usize)
    }

    /// Returns true if the span of `row` was called by another service.
    pub fn is_call(&self, row: usize) -> bool {
        let caller = self.parent(row).and_then(|parent| self.services.code(parent));
        are_different(caller, self.services.code(row))
    }

    /// Returns for each span whether it enters its service: its parent is missing or of another
    /// service. Errors: `Exhausted`.
    pub fn entries(&self) -> Result<BooleanArray> {
        self.frame.hold(self.frame.len() * size_of::<u32>())?;
        // The service of a span is needed for the span itself and for each of its children. So look
        // it up only once.
        let services = self.services.codes(NO_SERVICE);
        // Without branches, because the processor cannot predict which spans are entries.
        let is_entry = |row: usize| {
            let distance = self.distance[row].max(0) as usize;
            let (own, caller) = (services[row], services[row - distance]);
            (distance == 0) | ((own != caller) & (own != NO_SERVICE) & (caller != NO_SERVICE))
        };
        Ok(BooleanArray::new(BooleanBuffer::collect_bool(self.frame.len(), is_entry), None))
    }

    /// Returns the service of each span's parent.
    pub fn clients(&self) -> Result<ArrayRef> {
        let code = |row| self.parent(row).and_then(|parent| self.services.code(parent));
        let codes = Int32Array::from_iter(
            (0..self.frame.len()).map(|row| code(row).map(|code| code as i32)),
        );
        arrays::dictionary(codes, StringArray::from_iter_values(self.services.names.iter()))
    }

    /// Returns the connection type of each call: `messaging_system` if the parent is a producer or
    /// the span a consumer, otherwise the empty text. [`Column::Kind`] must be loaded.
    pub fn connections(&self) -> Result<ArrayRef> {
        let kinds = self.frame.small_ints(Column::Kind)?;
        let kind = |row: usize| kind_of(kinds.value(row));
        let messaging = |row| {
            kind(row) == Kind::Consumer
                || self.parent(row).is_some_and(|parent| kind(parent) == Kind::Producer)
        };
        let codes = Int32Array::from_iter_values(
            (0..self.frame.len()).map(|row| i32::from(messaging(row))),
        );
        arrays::dictionary(codes, StringArray::from(vec!["", MESSAGING]))
    }

    /// Returns whether the caller or the called span has the status error. [`Column::StatusCode`]
    /// must be loaded.
    pub fn failures(&self) -> Result<BooleanArray> {
        let codes = self.frame.small_ints(Column::StatusCode)?;
        let failed = |row: usize| status_of(codes.value(row)) == Status::Error;
        Ok((0..self.frame.len())
            .map(|row| Some(failed(row) || self.parent(row).is_some_and(failed)))
            .collect())
    }
}
