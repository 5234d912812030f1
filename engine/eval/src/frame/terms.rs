//! Finds the rows for which a term of a filter holds, with as little decoding as possible.
//!
//! Most terms read a single column. In a block such a term is evaluated for the stored values, such
//! as those of the dictionary, and the decoder turns the results into bits. For this the values
//! become a small frame of their own, so the rules of the language are those of [`mask`].

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use arrow::{
    array::{ArrayRef, ListArray, new_null_array},
    buffer::{BooleanBuffer, OffsetBuffer},
    datatypes::Field,
};
use skein_base::error::Result;
use skein_blocks::native::decode::ValueTest;
use skein_source::stats::ScanMetrics;
use skein_spans::{
    schema::{Column, EventColumn, RestScope},
    value::Value,
};
use skein_traceql::{AttributeScope, CompareOp, FieldExpr, FieldRef, Static};

use super::Frame;
use crate::{
    ColumnNeeds,
    mask::{mask, needs_entry},
    matcher::Matcher,
    needs::FieldLevel,
    prune::may_be_in_rest,
};

/// Columns whose unpacked sizes differ by less than this cost about the same.
const COST_UNIT_BYTES: u64 = 8 << 10;

/// A column whose stored values can be tested one by one.
#[derive(Debug, Clone, Copy)]
enum Tested {
    Span(Column),
    Event(EventColumn),
}

impl Tested {
    /// Returns the only column of `needs`, if it is one of these. Times and ids are not: they have
    /// no dictionary, so it is better to decode them and keep them in the frame.
    fn of(needs: &ColumnNeeds) -> Option<Self> {
        use Column::{
            Attribute, Kind, List, Name, Resource, Rest, RootName, RootService, Scope, Service,
            StatusCode, StatusMessage,
        };
        match (&needs.columns[..], &needs.events[..]) {
            (
                &[
                    column @ (Attribute(_) | List(_) | Rest | Resource | Scope | Service | Name
                    | Kind | StatusCode | StatusMessage | RootName | RootService),
                ],
                [],
            ) => Some(Self::Span(column)),
            ([], &[part @ (EventColumn::Name | EventColumn::Attribute(_) | EventColumn::Rest)]) => {
                Some(Self::Event(part))
            }
            _ => None,
        }
    }

    /// Returns false if `expr` reads events, and may hold for a span that has no value in them.
    fn suits(self, expr: &FieldExpr) -> bool {
        matches!(self, Self::Span(_)) || needs_entry(expr, FieldLevel::Event)
    }

    fn is_attribute(self) -> bool {
        matches!(self, Self::Span(Column::Attribute(_)) | Self::Event(EventColumn::Attribute(_)))
    }

    /// Returns a text that each stored value contains for which `expr` is true. Returns the empty
    /// text if none is known. Errors: `Invalid` for a wrong pattern.
    fn required_part(self, expr: &FieldExpr) -> Result<String> {
        let (field, part) = match expr {
            FieldExpr::And(lhs, rhs) => {
                let (lhs, rhs) = (self.required_part(lhs)?, self.required_part(rhs)?);
                return Ok(std::cmp::max_by_key(lhs, rhs, String::len));
            }
            FieldExpr::Compare { op, lhs, rhs } => match (op, &**rhs) {
                (CompareOp::Eq, FieldExpr::Literal(Static::String(text))) => {
                    (lhs, text.to_string())
                }
                _ => (lhs, String::new()),
            },
            FieldExpr::Match { negated: false, lhs, pattern } => {
                (lhs, Matcher::of(pattern)?.required_part().to_owned())
            }
            FieldExpr::Exists(inner) => (inner, String::new()),
            _ => return Ok(String::new()),
        };
        let FieldExpr::Field(FieldRef::Attribute { name, .. }) = &**field else {
            return Ok(String::new());
        };
        Ok(match self {
            Self::Span(Column::Rest) | Self::Event(EventColumn::Rest) => name.to_string(),
            _ if self.is_attribute() => part,
            _ => String::new(),
        })
    }
}

/// Returns the texts of all `contains()` in `expr`.
fn sought_texts(expr: &FieldExpr) -> BTreeSet<&str> {
    let mut texts = BTreeSet::new();
    expr.visit_fields(&mut |field| {
        if let FieldRef::Text(text) = field {
            texts.insert(text.as_str());
        }
    });
    texts
}

impl Frame {
    /// Returns the rows among `rows` for which `expr` is true, as [`mask`] does. Reads the columns
    /// that it needs, but the frame may not have them afterwards. Errors: those of `mask` and of
    /// the source.
    pub(crate) async fn rows_passing(
        &mut self,
        expr: &FieldExpr,
        rows: &BooleanBuffer,
        metrics: &ScanMetrics,
    ) -> Result<BooleanBuffer> {
        let candidates = self.rows_that_may_pass(expr, metrics).await?.map(|it| &it & rows);
        if let Some(none) = candidates.as_ref().filter(|it| it.count_set_bits() == 0) {
            return Ok(none.clone());
        }
        let rows = candidates.as_ref().unwrap_or(rows);
        let needs = self.needs_of(expr);
        let texts = sought_texts(expr);
        if texts.is_empty()
            && let Some(passed) = self.test_stored(expr, &needs, rows, metrics).await?
        {
            return Ok(passed);
        }
        let mut searched = HashMap::new();
        for text in texts {
            searched.insert(text.to_owned(), self.rows_with_text(text, rows, metrics).await?);
        }
        self.load_rows(&needs, rows, metrics).await?;
        self.searched = searched;
        let passed = mask(expr, self, rows);
        self.searched.clear();
        passed
    }

    /// Estimates the work of reading the columns of `expr` that the frame lacks. It is 0 for all
    /// expressions if the source cannot tell, or if further columns would cost a request.
    pub(crate) fn cost_of(&self, expr: &FieldExpr) -> u64 {
        if !sought_texts(expr).is_empty() {
            return u64::MAX;
        }
        let Some(block) = self.native(&self.source) else {
            return 0;
        };
        let ColumnNeeds { columns, events } = self.missing(&self.needs_of(expr), None);
        block.unpacked_bytes(self.group, &columns, &events) / COST_UNIT_BYTES
    }

    /// Returns the columns of `expr`, without those that have no value for it in this row group.
    /// `contains()` reads its columns itself.
    pub(super) fn needs_of(&self, expr: &FieldExpr) -> ColumnNeeds {
        let (source, mut all) = (&self.source, ColumnNeeds::default());
        expr.visit_fields(&mut |field| {
            let mut own = ColumnNeeds::default();
            if !matches!(field, FieldRef::Text(_)) {
                own.add_field(field, source);
            }
            if let (FieldRef::Attribute { scope, name }, 2..) = (field, own.columns.len()) {
                own.columns.retain(|column| match column {
                    Column::Rest | Column::RestOf(_) => {
                        may_be_in_rest(RestScope::Span, name, None, source, self.group)
                    }
                    Column::Resource if *scope == AttributeScope::Any => {
                        source.resources().values_of(name).iter().any(|value| *value != Value::Nil)
                    }
                    _ => true,
                });
            }
            all.add_all(&own);
        });
        all
    }

    /// Evaluates `expr` for the stored values of its only column. Returns None if this cannot be
    /// done, or if the frame has loaded the column.
    async fn test_stored(
        &mut self,
        expr: &FieldExpr,
        needs: &ColumnNeeds,
        rows: &BooleanBuffer,
        metrics: &ScanMetrics,
    ) -> Result<Option<BooleanBuffer>> {
        let source = self.source.clone();
        let Some((block, tested)) = self.native(&source).zip(Tested::of(needs)) else {
            return Ok(None);
        };
        let missing = self.missing(needs, Some(rows));
        let (&[column], true) = (&missing.columns[..], tested.suits(expr)) else {
            return Ok(None);
        };
        let asks_for_presence = tested.is_attribute()
            && matches!(expr, FieldExpr::Exists(inner) | FieldExpr::Missing(inner)
                if matches!(**inner, FieldExpr::Field(_)));
        if !asks_for_presence && block.has_references(self.group, &[column], &needs.events) {
            return Ok(None);
        }
        self.begin_reading()?;
        self.hold_chunks(block, &missing, true, metrics).await?;
        let working = self.memory.another();
        working.grow(block.unexpanded_bytes(self.group, &[column], &needs.events, None))?;
        let stored = block.stored_column(self.group, (column, &needs.events), rows, &self.held);
        let Some(stored) = stored.await? else { return Ok(None) };
        if stored.bytes > 0 {
            metrics.read(stored.bytes);
        }
        // The decoder finds only rows with a value. So if those without one pass, it looks for the
        // rows that fail.
        let is_inverted = self.passes_without_value(tested, expr)?;
        let passes = |values| {
            let passed = self.passing_values(tested, expr, values)?;
            Ok(if is_inverted { !&passed } else { passed })
        };
        let part = if is_inverted { String::new() } else { tested.required_part(expr)? };
        let found = stored.test(if asks_for_presence {
            ValueTest::Present
        } else {
            ValueTest::Values { passes: &passes, part: &part }
        })?;
        Ok(Some(if is_inverted { rows & &!&found } else { found }))
    }

    fn passes_without_value(&self, tested: Tested, expr: &FieldExpr) -> Result<bool> {
        let Tested::Span(column) = tested else { return Ok(false) };
        let field = self.source.schema().field(column, &[]);
        if !field.is_nullable() {
            return Ok(false);
        }
        Ok(self.passing_values(tested, expr, new_null_array(field.data_type(), 1))?.value(0))
    }

    /// Evaluates `expr` for spans that have `values` in the tested column, one each.
    fn passing_values(
        &self,
        tested: Tested,
        expr: &FieldExpr,
        values: ArrayRef,
    ) -> Result<BooleanBuffer> {
        let (source, rows) = (self.source.clone(), values.len());
        let mut frame = Self::unloaded(source, self.group, None, rows, self.memory.another());
        match tested {
            Tested::Span(column) => drop(frame.columns.insert(column, values)),
            Tested::Event(part) => {
                let item = Arc::new(Field::new("item", values.data_type().clone(), true));
                let one_each = OffsetBuffer::from_repeated_length(1, rows);
                frame.event_list = Some(ListArray::try_new(item, one_each, values.clone(), None)?);
                frame.events.insert(part, values);
            }
        }
        mask(expr, &frame, &BooleanBuffer::new_set(rows))
    }
}
