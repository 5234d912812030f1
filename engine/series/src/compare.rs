//! `compare()` counts how often each value of each attribute occurs among the selected spans and
//! among the others. These are the two **groups**. Together they are the **chosen** spans: those
//! that the stages before `compare()` keep.
//!
//! Each value is counted per group and interval, and the attributes of all chosen spans must be read.
//! Three rules keep this affordable: if few spans are chosen, only their attributes are read;
//! attributes of events, which can be long, are only read if a chosen span has an event; and of an
//! attribute with more than [`SERIES_PER_ATTRIBUTE_MAX`] series only the total is counted.
//!
//! [`SERIES_PER_ATTRIBUTE_MAX`]: super::value_counts::SERIES_PER_ATTRIBUTE_MAX
//!
//! | module | job |
//! |---|---|
//! | `fields` | the fields that are compared, and their columns |
//! | `listed` | span attributes and times that come from the span table |
//! | `counter` | counts the values of one frame |
//! | `high_cardinality` | the attributes that are known to have too many values |
//! | `distinct_values` | finds such attributes across partitions |
//! | `labels` | the labels of its series, and finding the series of an attribute |
//! | [`answer`] | the most frequent values |
//! | [`budget`] | omits the rarest attributes if memory is short |

pub mod answer;
pub mod budget;
mod counter;
mod distinct_values;
mod fields;
mod high_cardinality;
mod labels;
mod listed;

use std::ops::Range;

use arrow::buffer::BooleanBuffer;
use skein_base::error::Result;
use skein_eval::{ColumnNeeds, Frame, mask::mask};
use skein_source::stats::ScanMetrics;
use skein_spans::schema::Column;
use skein_traceql::FieldExpr;

pub use self::{
    counter::{Counted, SLOT_BYTES, observe},
    distinct_values::DistinctValues,
    fields::{all_needs, needs, needs_of_intrinsics},
    high_cardinality::HighCardinality,
    labels::labels_of_value,
    listed::{ListedAttribute, ListedSpans},
};
use self::{
    fields::{CHILD_COUNT, needs_of_events, needs_of_spans},
    listed::Listed,
};
use super::{chosen::Chosen, partial::Partial, traces::FrameTraces};

/// The names of the two groups of spans: not selected and selected.
pub const META_TYPES: [&str; 2] = ["baseline", "selection"];
/// The label that has the name of the group.
pub const META_TYPE: &str = "__meta_type";

/// If fewer than one in this many spans is chosen, only the values of the chosen ones are read.
/// Finding a single value costs as much as reading several neighbours.
const ALONE_PER_ROW: usize = 2;

/// The memory per chosen span: its position and interval, both in the row group and in the small
/// frame of chosen spans, and whether it is selected.
const COMPARED_BYTES: usize = 4 * size_of::<u32>() + 1;

/// The spans of a row group that are compared.
pub struct Compared {
    /// The compared spans, as positions among all rows of the row group.
    pub chosen: Chosen,
    /// True for the spans that belong to the selection.
    pub selected: Vec<bool>,
    /// A frame with only these spans, and their positions in it. None if most spans of the row
    /// group are chosen.
    alone: Option<(Frame, Chosen)>,
    needs: ColumnNeeds,
    /// None if all span attributes come from the block.
    listed: Option<Listed>,
    /// The only rows whose exact starts are known, so that they can be exemplars. None means all.
    pub timed: Option<Vec<u32>>,
    pub(crate) counted: Counted,
}

impl Compared {
    /// Selects the spans to compare. `frame` must have the columns of [`needs`]. A span belongs to
    /// the selection if it is in `rows`, satisfies `selection` and starts in `window`, if there is
    /// one (start excluded, end included). `counted` are the series so far, which show the
    /// attributes with too many values. Errors: `Data`, `Exhausted`.
    pub fn of(
        frame: &Frame,
        rows: &BooleanBuffer,
        chosen: Chosen,
        selection: &FieldExpr,
        window: Option<(i64, i64)>,
        counted: &mut Partial,
    ) -> Result<Self> {
        if chosen.rows.is_empty() {
            return Ok(Self {
                chosen,
                selected: Vec::new(),
                alone: None,
                needs: ColumnNeeds::default(),
                listed: None,
                timed: None,
                counted: Counted::All,
            });
        }
        let needs = needs_of_spans(frame, counted);
        frame.hold(chosen.rows.len() * COMPARED_BYTES)?;
        let selected = selected(frame, rows, &chosen, selection, window)?;
        let few = Self::are_few(chosen.rows.len(), frame);
        let alone = if few {
            Some((frame.of_rows(&chosen.rows, &CHILD_COUNT, &needs.columns)?, chosen.alone()))
        } else {
            None
        };
        Ok(Self {
            chosen,
            selected,
            alone,
            needs,
            listed: None,
            timed: None,
            counted: Counted::All,
        })
    }

    /// Counts only the fields that depend on [trees](skein_source::set::Trees), and picks exemplars.
    pub fn count_only_trees(&mut self) {
        self.counted = Counted::OnlyTrees;
    }

    /// Does not count these fields in `parts`, which are ascending rows of the source of `frame`.
    pub fn skip_trees(&mut self, frame: &Frame, parts: &[Range<usize>]) {
        if parts.is_empty() {
            return;
        }
        let (first, mut has_tree) = (frame.first_row(), vec![true; frame.len()]);
        parts.iter().for_each(|it| has_tree[it.start - first..it.end - first].fill(false));
        if self.alone.is_some() {
            has_tree = self.chosen.rows.iter().map(|&row| has_tree[row as usize]).collect();
        }
        self.counted = Counted::TreesOf(has_tree.into());
    }

    /// Returns true if so few `spans` of `frame` are compared that their attributes can be listed.
    pub fn are_few(spans: usize, frame: &Frame) -> bool {
        spans * ALONE_PER_ROW < frame.len()
    }

    /// Makes [`load`](Self::load) read only the span attributes whose values `listed` lacks.
    pub(crate) fn list(&mut self, listed: ListedSpans, counted: &mut Partial) {
        let attributes = listed.attributes_of(&self.chosen.rows);
        let Some((spans, _)) = &self.alone else { return };
        let listed = Listed::new(attributes, spans.len(), spans.source(), counted);
        self.needs
            .columns
            .retain(|it| !matches!(it, Column::Attribute(_) | Column::Presence(_) | Column::Rest));
        self.needs.add_all(&listed.needs(spans.source()));
        self.listed = Some(listed);
    }

    /// Returns the span attributes if they were listed. They must be loaded.
    pub(crate) fn listed(&self) -> Option<&[ListedAttribute]> {
        self.listed.as_ref().map(|it| it.ready.as_slice())
    }

    /// Loads the columns to compare: into the small frame of chosen spans if there is one,
    /// otherwise into `frame`. Returns true if a compared span has an event. Errors: those of reading.
    pub async fn load(&mut self, frame: &mut Frame, metrics: &ScanMetrics) -> Result<bool> {
        if self.chosen.rows.is_empty() {
            return Ok(false);
        }
        if let Some(listed) = &mut self.listed {
            Box::pin(listed.load_rare(frame, &self.chosen.rows, metrics)).await?;
        }
        let (frame, chosen) = match &mut self.alone {
            Some((frame, chosen)) => (frame, &*chosen),
            None => (frame, &self.chosen),
        };
        frame.load(&self.needs, metrics).await?;
        if let Some(listed) = &mut self.listed {
            listed.fill_common(frame)?;
        }
        let has_events = frame.has_events(&chosen.bits());
        if has_events {
            let further = needs_of_events(frame.source());
            frame.load(&further, metrics).await?;
        }
        Ok(has_events)
    }

    /// Returns the frame that has the loaded columns, and the positions of the compared spans in
    /// it.
    pub fn spans<'a>(&'a self, frame: &'a Frame) -> (&'a Frame, &'a Chosen) {
        self.alone.as_ref().map_or((frame, &self.chosen), |(frame, chosen)| (frame, chosen))
    }
}

/// Returns which of the chosen spans belong to the selection: those that satisfy `selection` and
/// start in `window`, if there is one (start excluded, end included). Errors: `Data`.
fn selected(
    frame: &Frame,
    rows: &BooleanBuffer,
    chosen: &Chosen,
    selection: &FieldExpr,
    window: Option<(i64, i64)>,
) -> Result<Vec<bool>> {
    let selected = mask(selection, frame, rows)?;
    let (traces, offsets) = (FrameTraces::of(frame)?, frame.ints(Column::StartOffset)?.values());
    let is_selected = |row: u32| {
        selected.value(row as usize)
            && window.is_none_or(|(after, until)| {
                let start = traces.of_row(row as usize).1.wrapping_add(offsets[row as usize]);
                start > after && start <= until
            })
    };
    Ok(chosen.rows.iter().map(|&row| is_selected(row)).collect())
}
