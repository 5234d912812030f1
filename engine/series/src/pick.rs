//! Chooses the spans of a frame that may become exemplars, and builds their labels.

use std::sync::Arc;

use skein_base::{error::Result, time::intervals::Intervals};
use skein_eval::{ColumnNeeds, Frame, attributes::shown_fields, vector::Vector};
use skein_proto::otlp::common::v1::KeyValue;
use skein_source::SourceRef;
use skein_spans::{
    schema::Column,
    value::{Value, key_value},
};
use skein_traceql::{
    CompareOp, FieldExpr, FieldRef, Form, Intrinsic, MetricsFunction, Pipeline, SpansetExpr,
    SpansetOp, Stage, Static,
};

use super::{
    chosen::Chosen,
    codes::Codes,
    compare::{Compared, Counted, labels_of_value},
    detail::Detail,
    exemplars::{Candidate, Stretches},
    numbers::{Bucketing, Numbers, value_field},
    partial::Partial,
    slots::{self, Grouped, Winner},
    traces::FrameTraces,
};

/// Longer texts are truncated in the labels of exemplars, of which a query holds thousands.
const LABEL_BYTES_MAX: usize = 2048;

/// Returns a label that an exemplar has besides those of its series.
pub(crate) fn exemplar_label(name: &str, value: &Value) -> KeyValue {
    key_value(name, &truncated(value))
}

fn truncated(value: &Value) -> Value {
    match value {
        Value::String(text) if text.len() > LABEL_BYTES_MAX => {
            Value::from(&*format!("{}…", &text[..text.floor_char_boundary(LABEL_BYTES_MAX)]))
        }
        Value::Array(values) => {
            Value::Array(values.iter().map(truncated).collect::<Vec<_>>().into())
        }
        other => other.clone(),
    }
}

/// Chooses exemplars for one query.
#[derive(Debug)]
pub struct Picker {
    stretches: Stretches,
    /// The fields that become labels of exemplars, besides the labels of their series.
    fields: Vec<FieldRef>,
    /// Their names, which are slow to format.
    names: Vec<String>,
    /// For each field, its value if the pipeline allows only one. Then it need not be read.
    fixed: Vec<Option<Value>>,
    /// The buckets of the function, if it has any. Values without a bucket do not count.
    bucketing: Option<Bucketing>,
}

impl Picker {
    /// Creates a picker for the spans that `pipeline` keeps and for `detail.exemplars` exemplars.
    pub fn new(
        pipeline: &Pipeline,
        function: &MetricsFunction,
        intervals: &Intervals,
        detail: &Detail,
    ) -> Self {
        let told = |field: &FieldRef| {
            function.by().contains(field) || value_field(function) == Some(field)
        };
        let fields: Vec<FieldRef> = shown_fields(pipeline)
            .into_iter()
            .map(|shown| shown.field)
            .filter(|field| !told(field))
            .collect();
        Self {
            stretches: Stretches::of(intervals, detail.exemplars),
            fixed: fields.iter().map(|field| fixed_by(pipeline, field)).collect(),
            names: fields.iter().map(FieldRef::to_string).collect(),
            fields,
            bucketing: Bucketing::of(function, detail),
        }
    }

    /// Returns the same picker for spans in other intervals.
    pub fn in_intervals(&self, intervals: &Intervals) -> Self {
        Self {
            stretches: self.stretches.in_intervals(intervals),
            fields: self.fields.clone(),
            names: self.names.clone(),
            fixed: self.fixed.clone(),
            bucketing: self.bucketing,
        }
    }

    /// Returns the stretches of time that exemplars are chosen from.
    pub fn stretches(&self) -> &Stretches {
        &self.stretches
    }

    /// Returns the fields that become labels of exemplars, besides the labels of their series. Each comes
    /// with its name.
    pub fn fields(&self) -> impl Iterator<Item = (&FieldRef, &String)> {
        self.fields.iter().zip(&self.names)
    }

    /// Adds the columns that [`Picker::pick`] reads besides those of the function.
    pub fn add_needs(&self, needs: &mut ColumnNeeds, source: &SourceRef) {
        let read = self.fields.iter().zip(&self.fixed).filter(|(_, fixed)| fixed.is_none());
        read.for_each(|(field, _)| needs.add_field(field, source));
    }

    /// Offers the winner of each exemplar slot to `partial`. `places` has the position of each
    /// group's series, or None if no span of the group was counted. `traces` are the traces of the
    /// frame, and `values` the values that the function takes from the chosen spans. Labels are
    /// read only for the winners.
    pub fn pick(
        &self,
        partial: &mut Partial,
        places: &[Option<usize>],
        frame: &Frame,
        traces: &FrameTraces<'_>,
        grouped: &Grouped<'_>,
        values: Option<&Numbers>,
    ) -> Result<()> {
        let (bucketed, ceiling) =
            (values.map(|values| (values, self.bucketing)), partial.exemplars().ceiling());
        let mut wants = |group: usize, stretch: u64| {
            places[group].is_some_and(|place| partial.wants_exemplar(place, stretch))
        };
        let winners =
            slots::winners(&self.stretches, grouped, traces, bucketed, ceiling, &mut wants);
        let place_of = |_: &mut Partial, group: usize| Ok(places[group]);
        self.offer(partial, place_of, frame, grouped.chosen, &winners, values)
    }

    /// Offers `winners`, which are among `chosen`. `place_of` returns the position of a group's
    /// series.
    fn offer(
        &self,
        partial: &mut Partial,
        mut place_of: impl FnMut(&mut Partial, usize) -> Result<Option<usize>>,
        frame: &Frame,
        chosen: &Chosen,
        winners: &[Winner],
        values: Option<&Numbers>,
    ) -> Result<()> {
        if winners.is_empty() {
            return Ok(());
        }
        let spans = chosen.only(winners.iter().map(|winner| winner.at));
        let (traces, offsets) =
            (FrameTraces::of(frame)?, frame.ints(Column::StartOffset)?.values());
        let mut labels = OwnLabels::of(self, frame, &spans)?;
        for ((number, winner), interval) in winners.iter().enumerate().zip(spans.intervals()) {
            let &Winner { group, stretch, class, hash, at } = winner;
            let Some(place) = place_of(partial, group)? else { continue };
            partial.offer((place as u32, stretch, class), hash, || {
                let row = spans.rows[number] as usize;
                let (trace, start) = traces.of_row(row);
                let value = values.and_then(|values| values.get(at));
                Ok(Candidate {
                    hash,
                    interval,
                    trace,
                    start_unix_nano: (start as u64).wrapping_add(offsets[row] as u64),
                    value: value.map_or(f64::NAN, |number| number.as_f64()),
                    labels: labels.of_span(number),
                })
            })?;
        }
        Ok(())
    }

    /// Offers spans of `frame` that `compare()` has counted. They become exemplars of a series for
    /// their name and their group, selected or not. Every span has a name, so these series cover all
    /// spans.
    pub fn pick_compared(
        &self,
        partial: &mut Partial,
        frame: &Frame,
        compared: &Compared,
    ) -> Result<()> {
        let name = FieldRef::Intrinsic(Intrinsic::Name);
        let (spans, within) = compared.spans(frame);
        let codes = Codes::of(&within.vector(spans, &name)?);
        let mut groups: Vec<u32> = codes
            .rows
            .iter()
            .zip(&compared.selected)
            .map(|(&code, &selected)| code * 2 + u32::from(selected))
            .collect();
        let mut chosen = compared.chosen.clone();
        let mut kept: Option<Vec<usize>> = compared.timed.as_ref().map(|timed| {
            timed.iter().filter_map(|row| chosen.rows.binary_search(row).ok()).collect()
        });
        // The choice depends on the start of the whole trace, which a part does not know.
        if let Counted::TreesOf(whole) = &compared.counted {
            let all = kept.get_or_insert_with(|| (0..within.rows.len()).collect());
            all.retain(|&at| whole.value(within.rows[at] as usize));
        }
        if let Some(kept) = kept {
            if kept.is_empty() {
                return Ok(());
            }
            groups = kept.iter().map(|&at| groups[at]).collect();
            chosen = chosen.only(kept.into_iter());
        }
        let (name, count) = (name.to_string(), 2 * codes.values.len());
        let mut places = vec![None; count];
        let place = |partial: &mut Partial, group: usize| {
            if places[group].is_none() {
                let value = codes.values[group / 2].to_otlp();
                places[group] =
                    Some(partial.place(labels_of_value(group % 2 == 1, &name, value))?);
            }
            Ok(places[group])
        };
        let grouped = Grouped { chosen: &chosen, groups: &groups, count };
        let (traces, ceiling) = (FrameTraces::of(frame)?, partial.exemplars().ceiling());
        let winners =
            slots::winners(&self.stretches, &grouped, &traces, None, ceiling, &mut |_, _| true);
        self.offer(partial, place, frame, &chosen, &winners, None)
    }
}

/// Returns the value that `field` has in each span that `pipeline` keeps, if a filter asks for exactly
/// this one. Of a list, this is the element that matches.
fn fixed_by(pipeline: &Pipeline, field: &FieldRef) -> Option<Value> {
    fn by_spansets(expr: &SpansetExpr, field: &FieldRef) -> Option<Value> {
        match expr {
            SpansetExpr::Filter(filter) => by_filter(filter, field),
            SpansetExpr::Binary {
                op: SpansetOp::Structural { form: Form::Plain | Form::Negated, .. },
                rhs,
                ..
            } => by_spansets(rhs, field),
            _ => None,
        }
    }
    fn by_filter(expr: &FieldExpr, field: &FieldRef) -> Option<Value> {
        match expr {
            FieldExpr::And(lhs, rhs) => by_filter(lhs, field).or_else(|| by_filter(rhs, field)),
            FieldExpr::Compare { op: CompareOp::Eq, lhs, rhs } => match (&**lhs, &**rhs) {
                (FieldExpr::Field(own), FieldExpr::Literal(literal)) if own == field => {
                    // A number also equals numbers of other types, and an id has several spellings.
                    let is_exact = matches!(
                        literal,
                        Static::String(_) | Static::Bool(_) | Static::Status(_) | Static::Kind(_)
                    );
                    (is_exact && lhs.id_field().is_none()).then(|| literal.into())
                }
                _ => None,
            },
            _ => None,
        }
    }
    pipeline.stages.iter().find_map(|stage| match stage {
        Stage::Spansets(expr) => by_spansets(expr, field),
        _ => None,
    })
}

/// Builds the labels that exemplars have besides those of their series.
struct OwnLabels<'a> {
    names: &'a [String],
    /// The values of each field.
    vectors: Vec<Vector>,
    /// The values and labels of the previous exemplar. Mostly the next exemplar has the same
    /// values, and then it reuses the labels.
    last: (Vec<Value>, Arc<[KeyValue]>),
}

impl<'a> OwnLabels<'a> {
    fn of(picker: &'a Picker, frame: &Frame, spans: &Chosen) -> Result<Self> {
        let vector = |(field, fixed): (&FieldRef, &Option<Value>)| match fixed {
            Some(value) => Ok(Vector::Const(value.clone(), spans.rows.len())),
            None => spans.vector(frame, field),
        };
        let fields = &picker.fields;
        let vectors = fields.iter().zip(&picker.fixed).map(vector).collect::<Result<_>>()?;
        Ok(Self {
            names: &picker.names,
            vectors,
            last: (vec![Value::Nil; fields.len()], Arc::from([])),
        })
    }

    fn of_span(&mut self, at: usize) -> Arc<[KeyValue]> {
        let (values, labels) = &mut self.last;
        let mut differs = false;
        for (vector, known) in self.vectors.iter().zip(&mut *values) {
            let value = vector.single(at);
            differs |= value != *known;
            *known = value;
        }
        if differs {
            let present =
                self.names.iter().zip(&*values).filter(|(_, value)| **value != Value::Nil);
            *labels = present.map(|(name, value)| exemplar_label(name, value)).collect();
        }
        labels.clone()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use skein_traceql::QueryBody;

    use super::*;

    #[test]
    fn only_a_condition_that_all_spans_fulfil_fixes_a_label() {
        for (query, is_fixed) in [
            ("{ name = `a` }", true),
            ("{ status = error } | { kind = server && name = `a` } | count() > 1", true),
            ("{ name = `b` } > { name = `a` }", true),
            ("{ name = `a` } > { }", false),
            ("{ } &> { name = `a` }", false),
            ("{ name = `a` } && { }", false),
            ("{ name = `a` || status = error }", false),
            ("{ name != `a` }", false),
        ] {
            let QueryBody::Search(pipeline) = skein_traceql::parse(query).unwrap().body else {
                panic!("{query}")
            };
            let found = fixed_by(&pipeline, &FieldRef::Intrinsic(Intrinsic::Name));
            assert_eq!(found, is_fixed.then(|| Value::from("a")), "{query}");
        }
    }
}
