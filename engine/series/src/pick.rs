//! Chooses the spans of a frame that may become exemplars, and builds their labels.

use std::sync::Arc;

use skein_base::{error::Result, time::intervals::Intervals};
use skein_eval::{ColumnNeeds, Frame, attributes::shown_fields};
use skein_proto::otlp::common::v1::KeyValue;
use skein_source::SourceRef;
use skein_spans::{
    schema::Column,
    value::{Value, key_value},
};
use skein_traceql::{FieldRef, Intrinsic, MetricsFunction, Pipeline};

use super::{
    compare::{Compared, labels_of_value},
    detail::Detail,
    exemplars::{Candidate, Stretches},
    grid::Grid,
    numbers::{Numbers, value_field},
    partial::Partial,
    slots::{self, Grouped, Winner},
    traces::FrameTraces,
    weighted::{BucketOf, bucket_by},
};

/// Chooses exemplars for one query.
#[derive(Debug)]
pub struct Picker {
    stretches: Stretches,
    /// The fields that become labels of exemplars, besides the labels of their series.
    fields: Vec<FieldRef>,
    /// Returns the bucket of a value, for functions that count by buckets. Values without a bucket
    /// do not count.
    bucket_of: Option<BucketOf>,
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
        let fields = shown_fields(pipeline)
            .into_iter()
            .map(|shown| shown.field)
            .filter(|field| !told(field))
            .collect();
        Self {
            stretches: Stretches::of(intervals, detail.exemplars),
            fields,
            bucket_of: bucket_by(detail, function),
        }
    }

    /// Returns the same picker for spans in other intervals.
    pub fn in_intervals(&self, intervals: &Intervals) -> Self {
        Self {
            stretches: self.stretches.in_intervals(intervals),
            fields: self.fields.clone(),
            bucket_of: self.bucket_of,
        }
    }

    /// Returns the stretches of time that exemplars are chosen from.
    pub fn stretches(&self) -> &Stretches {
        &self.stretches
    }

    /// Returns the fields that become labels of exemplars, besides the labels of their series.
    pub fn fields(&self) -> &[FieldRef] {
        &self.fields
    }

    /// Adds the columns that [`Picker::pick`] reads besides those of the function.
    pub fn add_needs(&self, needs: &mut ColumnNeeds, source: &SourceRef) {
        self.fields.iter().for_each(|field| needs.add_field(field, source));
    }

    /// Offers the winner of each exemplar slot to `partial`. `place_of` returns the position of a
    /// group's series, or None if no span of the group was counted. `traces` are the traces of the
    /// frame, and `values` the values that the function takes. Cost: about 3 ns per span with a
    /// value; for spans without values 1 ns if there are many spans per slot.
    pub fn pick(
        &self,
        partial: &mut Partial,
        mut place_of: impl FnMut(&mut Partial, usize) -> Result<Option<usize>>,
        frame: &Frame,
        traces: &FrameTraces<'_>,
        grouped: &Grouped<'_>,
        values: Option<&Numbers>,
    ) -> Result<()> {
        let winners = slots::winners(
            &self.stretches,
            grouped,
            traces,
            values.map(|values| (values, self.bucket_of)),
            partial.exemplars().ceiling(),
        );
        let mut spans =
            Spans { grouped, frame, traces, values, labels: OwnLabels::of(&self.fields, frame) };
        for Winner { group, stretch, class, hash, at } in winners {
            let Some(place) = place_of(partial, group)? else { continue };
            let slot = (place as u32, stretch, class);
            partial.offer(slot, hash, || spans.candidate(at, hash))?;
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
        let codes = within.codes(&spans.vector_of_spans(&name)?)?;
        let groups: Vec<u32> = codes
            .rows
            .iter()
            .zip(&compared.selected)
            .map(|(&code, &selected)| code * 2 + u32::from(selected))
            .collect();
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
        let grid = Grid::of(&compared.chosen, &groups, count);
        let grouped = Grouped { chosen: &compared.chosen, groups: &groups, count, grid };
        self.pick(partial, place, frame, &FrameTraces::of(frame)?, &grouped, None)
    }
}

/// Builds exemplars from the chosen spans of a frame.
struct Spans<'a> {
    grouped: &'a Grouped<'a>,
    frame: &'a Frame,
    traces: &'a FrameTraces<'a>,
    values: Option<&'a Numbers>,
    labels: OwnLabels<'a>,
}

impl Spans<'_> {
    fn candidate(&mut self, at: usize, hash: u64) -> Result<Candidate> {
        let row = self.grouped.chosen.rows[at] as usize;
        let (trace, start) = self.traces.of_row(row);
        let value = self.values.and_then(|values| values.get(row));
        Ok(Candidate {
            hash,
            interval: self.grouped.chosen.intervals[at],
            trace,
            start_unix_nano: (start as u64)
                .wrapping_add(self.frame.ints(Column::StartOffset)?.value(row) as u64),
            value: value.map_or(f64::NAN, |number| number.as_f64()),
            labels: self.labels.of_row(row)?,
        })
    }
}

/// Builds the labels that exemplars have besides those of their series.
struct OwnLabels<'a> {
    fields: &'a [FieldRef],
    frame: &'a Frame,
    /// The values and labels of the previous exemplar. Mostly the next exemplar has the same
    /// values, and then it reuses the labels.
    last: (Vec<Value>, Arc<[KeyValue]>),
}

impl<'a> OwnLabels<'a> {
    fn of(fields: &'a [FieldRef], frame: &'a Frame) -> Self {
        Self { fields, frame, last: (Vec::new(), Arc::from([])) }
    }

    fn of_row(&mut self, row: usize) -> Result<Arc<[KeyValue]>> {
        let values = self
            .fields
            .iter()
            .map(|field| Ok(self.frame.vector_of_spans(field)?.single(row)))
            .collect::<Result<Vec<_>>>()?;
        if values != self.last.0 {
            let present =
                self.fields.iter().zip(&values).filter(|(_, value)| **value != Value::Nil);
            let labels =
                present.map(|(field, value)| key_value(&field.to_string(), value)).collect();
            self.last = (values, labels);
        }
        Ok(self.last.1.clone())
    }
}
