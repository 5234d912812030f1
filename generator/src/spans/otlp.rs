//! An OTLP request to columns, in one pass over its bytes.

use skein_spans::{
    SpanId, TraceId,
    builder::SpanFields,
    otlp::{
        decode::{DecodeError, Visitor, walk_request},
        wire::{Fields, WireError},
    },
};

use super::{
    columns::{SpanColumns, Wanted, Window},
    resources::Resources,
};
use crate::dictionary::Dictionary;

/// Reads the spans of requests into columns.
pub struct Reader<'a> {
    /// The attributes that are read.
    pub wanted: &'a Wanted,
    /// The texts of the tenant.
    pub texts: &'a mut Dictionary,
    /// The resources of the tenant.
    pub resources: &'a mut Resources,
    /// The columns.
    pub columns: &'a mut SpanColumns,
    /// The time window. Spans that end outside of it are left out.
    pub window: Window,
}

struct Walk<'a, 'b> {
    reader: &'a mut Reader<'b>,
    resource: u32,
    scratch: Vec<u8>,
}

impl Reader<'_> {
    /// Appends the spans of a request. Spans with an id that is zero or has a wrong length are left
    /// out. Errors: the first fault of the request. The spans before it stay.
    pub fn read_request(&mut self, request: &[u8]) -> Result<(), DecodeError> {
        load_into_cache(request);
        walk_request(request, &mut Walk { reader: self, resource: 0, scratch: Vec::new() })
    }
}

/// Reads one byte of each cache line of `bytes`. Another thread has received the request, so it is
/// not in this CPU's cache. The walk learns the place of a field only from the field before it, and
/// would wait for one line after the other. These reads wait for many lines at the same time.
fn load_into_cache(bytes: &[u8]) {
    const LINE_BYTES: usize = 64;
    std::hint::black_box(bytes.iter().step_by(LINE_BYTES).fold(0, |all, byte| all ^ byte));
}

impl Visitor for Walk<'_, '_> {
    const READS_SCOPES: bool = false;

    fn resource(&mut self, message: Option<&[u8]>, _: &[u8]) -> Result<(), WireError> {
        let Reader { wanted, texts, resources, .. } = &mut *self.reader;
        self.resource = resources.place(message.unwrap_or_default(), wanted, texts);
        Ok(())
    }

    fn scope(&mut self, _: Option<&[u8]>, _: &[u8]) -> Result<(), WireError> {
        Ok(())
    }

    #[inline]
    fn begin_span(&mut self) {
        self.reader.columns.begin();
    }

    #[inline]
    fn attribute(&mut self, message: &[u8]) -> Result<(), WireError> {
        let Reader { wanted, texts, columns, .. } = &mut *self.reader;
        if let Some((at, text, ratio)) = wanted.read(message, texts, &mut self.scratch) {
            columns.set(wanted, at, text, ratio);
        }
        Ok(())
    }

    #[inline]
    fn event(&mut self, _: &[u8]) -> Result<(), WireError> {
        Ok(())
    }

    #[inline]
    fn link(&mut self, message: &[u8]) -> Result<(), WireError> {
        let (mut trace_id, mut span_id) = ([0; 16], [0; 8]);
        let mut fields = Fields::new(message);
        while let Ok(Some((number, field))) = fields.next_field() {
            match (number, field.bytes()) {
                (1, Ok(id)) => trace_id = id.try_into().unwrap_or_default(),
                (2, Ok(id)) => span_id = id.try_into().unwrap_or_default(),
                _ => {}
            }
        }
        self.reader.columns.link(TraceId(trace_id), SpanId(span_id));
        Ok(())
    }

    #[inline]
    fn span(&mut self, span: &SpanFields<'_>) {
        if span.trace_id == [0; 16] || span.span_id == [0; 8] {
            return;
        }
        let Reader { wanted, texts, columns, window, .. } = &mut *self.reader;
        columns.finish(span, self.resource, *window, wanted, texts);
    }

    fn reject(&mut self, _: DecodeError) -> Result<(), DecodeError> {
        Ok(())
    }
}
