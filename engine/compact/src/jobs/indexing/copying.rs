//! Appends the rows of a row group to a patch, with lowered shares and with masks applied.

use std::{collections::BTreeSet, sync::Arc};

use arrow::{
    array::{Array, ArrayRef, BooleanArray, Int64Array},
    compute::filter_record_batch,
    datatypes::{DataType, Field, Schema},
    record_batch::RecordBatch,
};
use prost::Message;
use skein_base::error::{Error, Result};
use skein_catalog::ranges::Ranges;
use skein_proto::otlp::collector::trace::v1::ExportTraceServiceRequest;
use skein_source::SourceRef;
use skein_spans::{
    append::{parents, with_parent_ids},
    builder::SpanBuilder,
    otlp::decode::decode,
    read::ints,
    sample_rate::SampleRate,
};

use crate::jobs::deletions::{Deletions, assembled};

/// The name of the column with the sample rates.
const SAMPLE_RATE: &str = "share";

/// The rows of one trace in a batch.
#[derive(Debug, Clone)]
pub(super) struct Copied {
    pub(super) trace: u128,
    pub(super) rows: usize,
    /// No row gets a larger sample rate.
    pub(super) sample_rate: SampleRate,
    pub(super) is_masked: bool,
    /// The rows that are left out, counted from the first of the trace.
    pub(super) duplicates: Ranges,
}

/// Appends `batch`, which has all columns of `source` and just the rows of `traces`. Errors: `Data`.
pub(super) fn append(
    builder: &mut SpanBuilder,
    mut batch: RecordBatch,
    source: &SourceRef,
    traces: &[Copied],
    deletions: &Deletions,
) -> Result<()> {
    if traces.iter().any(|trace| trace.sample_rate < SampleRate::ALL || trace.is_masked) {
        let sample_rates = sample_rates_of(&batch, traces)?;
        let mut first = 0;
        for trace in traces {
            let rows = first..first + trace.rows;
            first = rows.end;
            if !trace.is_masked {
                continue;
            }
            // OTLP has no place for a sample rate, and a late span has another one than its trace.
            for sample_rate in sample_rates[rows.clone()].iter().copied().collect::<BTreeSet<_>>() {
                let own = rows.clone().filter(|&row| {
                    sample_rates[row] == sample_rate
                        && !trace.duplicates.contains((row - rows.start) as u64)
                });
                let mut resource_spans = assembled(&batch, own, source)?;
                deletions.mask(trace.trace, &mut resource_spans);
                builder.set_sample_rate(sample_rate);
                decode(&ExportTraceServiceRequest { resource_spans }.encode_to_vec(), builder)
                    .map_err(|e| Error::data("failed to store a masked trace").with_source(e))?;
            }
        }
        batch = with_sample_rates(&batch, &sample_rates)?;
    }
    if traces.iter().any(|trace| trace.is_masked || !trace.duplicates.is_empty()) {
        let others = traces.iter().flat_map(|it| {
            (0..it.rows as u64).map(|row| !it.is_masked && !it.duplicates.contains(row))
        });
        batch = with_parent_ids(&batch, parents(&batch)?)?;
        batch = filter_record_batch(&batch, &BooleanArray::from(others.collect::<Vec<_>>()))?;
    }
    builder.append_batch(&batch, source.schema(), source.resources(), source.scopes())
}

/// Returns the sample rate of each row.
fn sample_rates_of(batch: &RecordBatch, traces: &[Copied]) -> Result<Vec<SampleRate>> {
    let mut sample_rates: Vec<SampleRate> = traces
        .iter()
        .flat_map(|trace| std::iter::repeat_n(trace.sample_rate, trace.rows))
        .collect();
    if batch.column_by_name(SAMPLE_RATE).is_some() {
        for (sample_rate, stored) in sample_rates.iter_mut().zip(ints(batch, SAMPLE_RATE)?) {
            *sample_rate = SampleRate::of_stored(stored.unwrap_or(0)).min(*sample_rate);
        }
    }
    Ok(sample_rates)
}

fn with_sample_rates(batch: &RecordBatch, sample_rates: &[SampleRate]) -> Result<RecordBatch> {
    let others = batch.schema_ref().fields().iter().cloned().zip(batch.columns().iter().cloned());
    let stored =
        Int64Array::from_iter_values(sample_rates.iter().map(|sample_rate| sample_rate.stored()));
    let own: (_, ArrayRef) =
        (Arc::new(Field::new(SAMPLE_RATE, DataType::Int64, true)), Arc::new(stored));
    let (fields, columns): (Vec<_>, Vec<Arc<dyn Array>>) =
        others.filter(|(field, _)| field.name() != SAMPLE_RATE).chain([own]).unzip();
    Ok(RecordBatch::try_new(Arc::new(Schema::new(fields)), columns)?)
}
