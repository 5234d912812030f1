//! A table of spans, as clients send it over Arrow Flight, to columns.

use skein_base::error::Result;
use skein_spans::{
    SpanId, TraceId,
    builder::{SpanBuilder, SpanFields},
    columns::{BytesColumn, Values},
    otlp::wire::Fields,
    payload::Payload,
    set::{SpanChunk, SpanSet},
};

use super::otlp::Reader;
use crate::dictionary::EMPTY;

impl Reader<'_> {
    /// Appends the spans of a table. Errors: `Internal` if the table fails the check that it passed
    /// when it was received.
    pub fn read_table(&mut self, payload: &Payload) -> Result<()> {
        let mut builder = SpanBuilder::verbatim();
        payload.append_to(&mut builder)?;
        let set = builder.snapshot();
        let resources: Vec<u32> = (0..set.resources.len())
            .map(|at| {
                let message = set.resources.message(at).unwrap_or_default();
                self.resources.place(message, self.wanted, self.texts)
            })
            .collect();
        for chunk in &set.chunks {
            self.read_chunk(&set, chunk, &resources);
        }
        Ok(())
    }

    fn read_chunk(&mut self, set: &SpanSet, chunk: &SpanChunk, resources: &[u32]) {
        let attributes = self.attributes(set, chunk);
        let (mut messages, mut states) =
            (Texts::new(&chunk.status_message), Texts::new(&chunk.trace_state));
        let (links, mut link) = (&chunk.links, 0);
        for row in 0..chunk.len() {
            let start_unix_nano = chunk.start_unix_nano[row] as u64;
            let span = SpanFields {
                trace_id: TraceId::from_halves(chunk.trace_id_high[row], chunk.trace_id_low[row]).0,
                span_id: SpanId::from_i64(chunk.span_id[row]).0,
                parent_span_id: SpanId::from_i64(chunk.parent_span_id[row]).0,
                start_unix_nano,
                end_unix_nano: start_unix_nano.wrapping_add(chunk.duration_nanos[row] as u64),
                name: set.names.value(chunk.name[row] as usize).as_bytes(),
                kind: chunk.kind[row],
                status_code: chunk.status_code[row],
                status_message: messages.of(row),
                trace_state: states.of(row),
                wire_bytes: chunk.wire_bytes[row] as usize,
                ..SpanFields::default()
            };
            self.columns.begin();
            while links.spans.get(link) == Some(&(row as u32)) {
                let trace_id =
                    TraceId::from_halves(links.trace_id_high[link], links.trace_id_low[link]);
                self.columns.link(trace_id, SpanId::from_i64(links.span_id[link]));
                link += 1;
            }
            for (at, column) in attributes.iter().enumerate() {
                let (text, ratio) = column.get(row).copied().unwrap_or((EMPTY, None));
                self.columns.set(self.wanted, at, text, ratio);
            }
            let resource = resources[chunk.resource[row] as usize];
            self.columns.finish(&span, resource, self.window, self.wanted, self.texts);
        }
    }

    /// Returns the wanted attributes of a chunk, a column each; empty where no span has the
    /// attribute.
    fn attributes(&mut self, set: &SpanSet, chunk: &SpanChunk) -> Vec<Vec<(u32, Option<f64>)>> {
        let mut wanted = vec![Vec::new(); self.wanted.len()];
        let mut put = |at: usize, row: u32, value: (u32, Option<f64>)| {
            let column: &mut Vec<_> = &mut wanted[at];
            column.resize(chunk.len(), (EMPTY, None));
            if column[row as usize].0 == EMPTY {
                column[row as usize] = value;
            }
        };
        for column in &chunk.attributes.columns {
            let (attribute, pool) = &set.attributes[column.id as usize];
            let Some(at) = self.wanted.find(attribute.key.as_bytes()) else { continue };
            for (place, &row) in column.rows.iter().enumerate() {
                let mut plain = |text: String| self.texts.number(text.as_bytes());
                let value = match &column.values {
                    Values::Coded(codes) => {
                        let text = pool.value(codes[place] as usize);
                        (
                            self.texts.number(text.as_bytes()),
                            self.wanted.ratio_in_text(at, text.as_bytes()),
                        )
                    }
                    Values::Text { ends, bytes } => {
                        let start = if place == 0 { 0 } else { ends[place - 1] as usize };
                        let text = &bytes[start..ends[place] as usize];
                        (self.texts.number(text), self.wanted.ratio_in_text(at, text))
                    }
                    Values::Int(values) => {
                        (plain(values[place].to_string()), Some(values[place] as f64))
                    }
                    Values::Double(values) => {
                        (plain(values[place].to_string()), Some(values[place]))
                    }
                    Values::Bool(values) => (plain(values[place].to_string()), None),
                };
                put(at, row, value);
            }
        }
        let rest = &chunk.attributes.rest;
        let mut scratch = Vec::new();
        for (place, &row) in rest.rows.iter().enumerate() {
            let mut fields = Fields::new(rest.get(place));
            while let Ok(Some((_, field))) = fields.next_field() {
                let Ok(pair) = field.bytes() else { continue };
                if let Some((at, text, ratio)) = self.wanted.read(pair, self.texts, &mut scratch) {
                    put(at, row, (text, ratio));
                }
            }
        }
        wanted
    }
}

/// Reads a column of which few rows have a text, row by row.
struct Texts<'a> {
    column: &'a BytesColumn,
    next: usize,
}

impl<'a> Texts<'a> {
    fn new(column: &'a BytesColumn) -> Self {
        Self { column, next: 0 }
    }

    /// Returns the text of `row`, which ascends from call to call.
    fn of(&mut self, row: usize) -> &'a [u8] {
        if self.column.rows.get(self.next) != Some(&(row as u32)) {
            return &[];
        }
        self.next += 1;
        self.column.get(self.next - 1)
    }
}
