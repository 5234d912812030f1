//! Reads the long attributes and the events of chosen spans: requests, responses and histories.
//!
//! Each call repeats its whole history, so these columns can be far larger than memory. They are
//! read in pieces of a few spans, and each piece is dropped before the next is read.

use std::borrow::Cow;

use arrow::array::{Array, AsArray, BinaryArray};
use serde_json::Value;
use skein_base::{
    error::{ErrorKind, Result},
    stop,
};
use skein_eval::{ColumnNeeds, Frame};
use skein_source::{SourceRef, stats::ScanMetrics};
use skein_spans::{
    otlp::{
        assemble::entries,
        wire::{AnyValue, Fields, KeyValue},
    },
    read::{Texts, Typed},
    schema::{Column, EventColumn, RestScope},
};

/// The text that a piece should have.
const PIECE_BYTES: usize = 8 << 20;
/// The spans of the first piece, and the most spans of any.
const FIRST_PIECE_SPANS: usize = 16;
const PIECE_SPANS_MAX: usize = 512;

/// Events with messages have names that begin like this.
const EVENT_PREFIX: &str = "gen_ai.";

/// Keys with their values. A value that is no string is written as JSON.
pub(super) type Pairs<'a> = Vec<(Cow<'a, str>, Cow<'a, str>)>;

/// The wanted parts of one span.
#[derive(Debug, Default)]
pub(super) struct SpanTexts<'a> {
    pub(super) attributes: Pairs<'a>,
    /// The name and the attributes of each GenAI event.
    pub(super) events: Vec<(&'a str, Pairs<'a>)>,
}

impl<'a> SpanTexts<'a> {
    /// Returns an attribute of the span, or else of one of its events. Empty values count as missing.
    pub(super) fn get(&self, key: &str) -> Option<&str> {
        self.pairs().find(|(own, text)| own == key && !text.is_empty()).map(|(_, text)| &**text)
    }

    fn pairs(&self) -> impl Iterator<Item = &(Cow<'a, str>, Cow<'a, str>)> {
        self.attributes.iter().chain(self.events.iter().flat_map(|(_, pairs)| pairs))
    }
}

/// Says which parts of spans are read.
#[derive(Debug, Clone, Copy)]
pub(super) struct Wanted {
    pub(super) is_key: fn(&str) -> bool,
    pub(super) has_events: bool,
}

impl Wanted {
    /// Returns the columns of `source` that may have the wanted parts.
    pub(super) fn needs(self, source: &SourceRef) -> ColumnNeeds {
        let schema = source.schema();
        let mut needs = ColumnNeeds::default();
        for (field, at) in schema.attributes.iter().zip(0..) {
            if (self.is_key)(&field.column.key) {
                needs.add(Column::Attribute(at));
            }
        }
        if source.rest_keys(RestScope::Span).iter().any(|key| (self.is_key)(key)) {
            needs.add(Column::Rest);
        }
        if self.has_events && schema.has(Column::Events) {
            schema.event_columns().into_iter().for_each(|part| needs.add_event(part));
        }
        needs
    }

    /// Shows the spans in the ascending `rows` of `frame` to `visit`, unless the source has none of
    /// the wanted parts. Errors: those of the source and of `visit`, `Exhausted`.
    pub(super) async fn visit(
        self,
        frame: &mut Frame,
        mut rows: &[u32],
        metrics: &ScanMetrics,
        visit: &mut (dyn FnMut(u32, &SpanTexts<'_>) -> Result<()> + Send),
    ) -> Result<()> {
        if rows.is_empty() {
            return Ok(());
        }
        let needs = self.needs(frame.source());
        if needs == ColumnNeeds::default() {
            return Ok(());
        }
        let mut spans = FIRST_PIECE_SPANS;
        while !rows.is_empty() {
            stop::check()?;
            let (own, later) = rows.split_at(spans.min(rows.len()));
            let mut piece = frame.of_spans(own);
            match piece.load(&needs, metrics).await {
                // Long histories can follow many short ones without notice.
                Err(error) if error.kind() == ErrorKind::Exhausted && own.len() > 1 => {
                    spans = own.len().div_ceil(8);
                    continue;
                }
                loaded => loaded?,
            }
            let columns = Columns::of(&piece, &needs)?;
            let mut widest: usize = 1;
            for (at, &row) in own.iter().enumerate() {
                let span = columns.span(at, self.is_key);
                widest = widest.max(span.pairs().map(|(_, text)| text.len()).sum());
                visit(row, &span)?;
            }
            spans = (PIECE_BYTES / widest).clamp(1, PIECE_SPANS_MAX.min(2 * spans));
            rows = later;
        }
        Ok(())
    }
}

/// The attributes of spans or of events.
#[derive(Default)]
struct AttributeColumns<'a> {
    typed: Vec<(&'a str, Typed)>,
    rest: Option<&'a BinaryArray>,
}

impl AttributeColumns<'_> {
    fn pairs(&self, at: usize, is_key: fn(&str) -> bool) -> Pairs<'_> {
        let mut pairs = Pairs::new();
        for (key, values) in self.typed.iter().filter(|(_, values)| values.is_valid(at)) {
            let text = match values {
                Typed::Text(texts) => Cow::Borrowed(texts.get(at).unwrap_or_default()),
                Typed::Int(values) => Cow::Owned(values.value(at).to_string()),
                Typed::Double(values) => Cow::Owned(values.value(at).to_string()),
                Typed::Bool(values) => Cow::Owned(values.value(at).to_string()),
            };
            pairs.push((Cow::Borrowed(*key), text));
        }
        let rest = self.rest.filter(|rest| rest.is_valid(at)).map(|rest| rest.value(at));
        for (key, value) in key_values(rest.unwrap_or_default()).filter(|(key, _)| is_key(key)) {
            let text = match value {
                AnyValue::Empty => continue,
                AnyValue::String(text) => String::from_utf8_lossy(text),
                other => Cow::Owned(json_of(other).to_string()),
            };
            pairs.push((key, text));
        }
        pairs
    }
}

/// The loaded columns of a piece.
struct Columns<'a> {
    piece: &'a Frame,
    of_spans: AttributeColumns<'a>,
    of_events: AttributeColumns<'a>,
    event_names: Option<Texts>,
}

impl<'a> Columns<'a> {
    fn of(piece: &'a Frame, needs: &ColumnNeeds) -> Result<Self> {
        let schema = piece.source().schema();
        let mut of_spans = AttributeColumns { typed: Vec::new(), rest: piece.rest() };
        for &column in &needs.columns {
            if let Column::Attribute(at) = column {
                let key: &str = &schema.attributes[at as usize].column.key;
                of_spans.typed.push((key, Typed::of(piece.column(column)?)?));
            }
        }
        let mut of_events = AttributeColumns::default();
        let mut event_names = None;
        for &part in &needs.events {
            let values = piece.event_part(part)?;
            match part {
                EventColumn::Name => event_names = Some(Texts::of(values)?),
                EventColumn::Rest => of_events.rest = values.as_binary_opt::<i32>(),
                EventColumn::Attribute(at) => {
                    let key: &str = &schema.event_attributes[at as usize].column.key;
                    of_events.typed.push((key, Typed::of(values)?));
                }
                EventColumn::TimeOffset | EventColumn::DroppedAttributes => {}
            }
        }
        Ok(Self { piece, of_spans, of_events, event_names })
    }

    fn span(&self, at: usize, is_key: fn(&str) -> bool) -> SpanTexts<'_> {
        let mut events = Vec::new();
        if let (Some(list), Some(names)) = (self.piece.loaded_events(), &self.event_names) {
            for event in entries(list, at) {
                if let Some(name) = names.get(event).filter(|name| name.starts_with(EVENT_PREFIX)) {
                    events.push((name, self.of_events.pairs(event, |_| true)));
                }
            }
        }
        SpanTexts { attributes: self.of_spans.pairs(at, is_key), events }
    }
}

/// Returns the messages in field 1 of `message`. Ingestion has checked that they are well-formed.
fn items(message: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut fields = Fields::new(message);
    std::iter::from_fn(move || fields.next_field().ok().flatten())
        .filter(|(number, _)| *number == 1)
        .filter_map(|(_, field)| field.bytes().ok())
}

fn key_values(message: &[u8]) -> impl Iterator<Item = (Cow<'_, str>, AnyValue<'_>)> {
    items(message).filter_map(|item| {
        let pair = KeyValue::parse(item).ok()?;
        Some((String::from_utf8_lossy(pair.key), AnyValue::parse(pair.value?).ok()?))
    })
}

fn json_of(value: AnyValue<'_>) -> Value {
    match value {
        AnyValue::Empty => Value::Null,
        AnyValue::String(text) => String::from_utf8_lossy(text).into(),
        AnyValue::Bool(flag) => flag.into(),
        AnyValue::Int(number) => number.into(),
        AnyValue::Double(number) => number.into(),
        AnyValue::Bytes(bytes) => format!("({} bytes)", bytes.len()).into(),
        AnyValue::Array(values) => {
            items(values).filter_map(|item| AnyValue::parse(item).ok()).map(json_of).collect()
        }
        AnyValue::KeyValueList(pairs) => {
            let pairs = key_values(pairs).map(|(key, value)| (key.into_owned(), json_of(value)));
            Value::Object(pairs.collect())
        }
    }
}
