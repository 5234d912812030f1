//! The rows of a row group that a scan has chosen.

use std::borrow::Cow;

use arrow::{
    array::{Array, ArrayRef, AsArray, BooleanBufferBuilder, Int64Array, UInt32Array},
    buffer::BooleanBuffer,
    compute::take,
};
use skein_base::error::{Error, Result};
use skein_eval::needs::FieldLevel;

use crate::{groups::Groups, llm_calls::LlmCalls};

/// The rows of a frame that go into a batch.
#[derive(Debug)]
pub struct Selection {
    /// Whether a row is a span, an event or a link.
    pub level: FieldLevel,
    /// The span of each row. None means all spans of the frame, one per row.
    pub spans: Option<UInt32Array>,
    /// The event or link of each row, if rows are events or links.
    pub entries: Option<UInt32Array>,
    /// The number of the spanset of each row.
    pub spansets: Option<Int64Array>,
    /// The groups of spans, if each row stands for such a group.
    pub groups: Option<Groups>,
    /// The calls of language models, if the rows are such calls.
    pub llm_calls: Option<LlmCalls>,
    /// The messages of each of these calls, if a column has them. Rows cannot be dropped afterwards.
    pub llm_histories: Option<ArrayRef>,
}

impl Selection {
    /// Selects one span per row: `spans`, or all.
    pub fn of(spans: Option<UInt32Array>) -> Self {
        let level = FieldLevel::Span;
        Self {
            level,
            spans,
            entries: None,
            spansets: None,
            groups: None,
            llm_calls: None,
            llm_histories: None,
        }
    }

    /// Returns the number of rows in a frame of `spans` spans.
    pub fn len(&self, spans: usize) -> usize {
        self.spans.as_ref().map_or(spans, Array::len)
    }

    /// Returns the first `rows` rows of a selection of spans in a frame of `spans` spans. Returns
    /// None if each row is an event, a link, a span in a spanset, a call of a model, or stands for a
    /// group.
    pub fn first(&self, rows: usize, spans: usize) -> Option<Self> {
        let are_spans = self.entries.is_none() && self.spansets.is_none() && self.groups.is_none();
        let first = || match &self.spans {
            Some(chosen) => chosen.slice(0, rows.min(chosen.len())),
            None => UInt32Array::from_iter_values(0..rows.min(spans) as u32),
        };
        (are_spans && self.llm_calls.is_none()).then(|| Self::of(Some(first())))
    }

    /// Keeps only the first `rows` rows of a selection in a frame of `spans` spans. The selection
    /// must have that many.
    pub(crate) fn truncate(&mut self, rows: usize, spans: usize) {
        self.spans = Some(self.rows(spans).slice(0, rows));
        self.entries = self.entries.take().map(|entries| entries.slice(0, rows));
        self.spansets = self.spansets.take().map(|numbers| numbers.slice(0, rows));
    }

    /// Keeps only the rows at the ascending positions `kept`.
    pub(crate) fn keep(&mut self, kept: UInt32Array) -> Result<()> {
        for rows in [&mut self.spans, &mut self.entries].into_iter().flatten() {
            *rows = take(&*rows, &kept, None)?.as_primitive().clone();
        }
        if let Some(numbers) = &mut self.spansets {
            *numbers = take(&*numbers, &kept, None)?.as_primitive().clone();
        }
        self.spans.get_or_insert(kept);
        Ok(())
    }

    /// Returns which of the `spans` spans of the frame are selected.
    pub(crate) fn bits(&self, spans: usize) -> BooleanBuffer {
        let Some(rows) = &self.spans else { return BooleanBuffer::new_set(spans) };
        let mut bits = BooleanBufferBuilder::new(spans);
        bits.append_n(spans, false);
        rows.values().iter().for_each(|&row| bits.set_bit(row as usize, true));
        bits.finish()
    }

    /// Returns the number of spans up to the last selected one in a frame of `spans` spans.
    pub(crate) fn end(&self, spans: usize) -> usize {
        let last = self.spans.as_ref().map(|rows| rows.values().iter().max());
        last.map_or(spans, |last| last.map_or(0, |&last| last as usize + 1))
    }

    /// Returns the span of each row in a frame of `spans` spans.
    pub(crate) fn rows(&self, spans: usize) -> UInt32Array {
        self.spans.clone().unwrap_or_else(|| UInt32Array::from_iter_values(0..spans as u32))
    }

    pub(super) fn groups(&self) -> Result<&Groups> {
        self.groups
            .as_ref()
            .ok_or_else(|| Error::internal("aggregates were requested from a scan without groups"))
    }

    pub(super) fn llm_calls(&self) -> Result<&LlmCalls> {
        let calls = self.llm_calls.as_ref();
        calls.ok_or_else(|| Error::internal("LLM call columns were requested from a span scan"))
    }

    pub(super) fn llm_histories(&self) -> Result<&ArrayRef> {
        let histories = self.llm_histories.as_ref();
        histories.ok_or_else(|| Error::internal("the messages of calls were not read"))
    }

    /// Returns the values of the selected spans. `values` has one per span of the frame.
    pub(crate) fn pick<'a, T: Copy>(&self, values: &'a [T]) -> Cow<'a, [T]> {
        match &self.spans {
            Some(rows) => rows.values().iter().map(|&row| values[row as usize]).collect(),
            None => Cow::Borrowed(values),
        }
    }

    pub(super) fn of_spans(&self, array: ArrayRef) -> Result<ArrayRef> {
        Ok(match &self.spans {
            Some(rows) => take(&array, rows, None)?,
            None => array,
        })
    }

    pub(super) fn of_entries(&self, array: ArrayRef) -> Result<ArrayRef> {
        Ok(match &self.entries {
            Some(rows) => take(&array, rows, None)?,
            None => array,
        })
    }
}
