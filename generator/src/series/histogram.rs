//! Histograms of durations, with a trace as example for each bucket.

use std::sync::Arc;

use skein_spans::TraceId;
use smallvec::SmallVec;

use super::native::NativeHistogram;

/// The buckets that all histograms of a metric have.
#[derive(Debug)]
pub struct Buckets {
    /// Upper bounds, ascending. Above the last there is one more bucket.
    bounds: Vec<f64>,
    /// The values of the label `le`.
    labels: Vec<Arc<str>>,
}

impl Buckets {
    /// Buckets with these upper bounds.
    pub fn new(bounds: &[f64]) -> Self {
        let labels = bounds.iter().map(|bound| bound.to_string().into());
        Self {
            bounds: bounds.to_vec(),
            labels: labels.chain(std::iter::once("+Inf".into())).collect(),
        }
    }

    /// Returns the value of `le` for each bucket.
    pub fn labels(&self) -> &[Arc<str>] {
        &self.labels
    }

    #[inline]
    fn of(&self, value: f64) -> usize {
        self.bounds.partition_point(|bound| *bound < value)
    }
}

/// The trace of one observation, as an example for its bucket.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Exemplar {
    /// The bucket of the observation.
    pub bucket: usize,
    /// The trace.
    pub trace_id: TraceId,
    /// The observed value.
    pub value: f64,
    /// When it was observed.
    pub time_unix_milli: i64,
}

/// An observation.
#[derive(Debug, Clone, Copy)]
pub struct Observation {
    /// The value.
    pub value: f64,
    /// For how many observations this one stands: more than 1 if spans are sampled.
    pub weight: f64,
    /// The trace that it comes from.
    pub trace_id: TraceId,
    /// When it was made.
    pub time_unix_milli: i64,
}

/// The counts of one histogram, classic, native or both.
#[derive(Debug)]
pub struct Histogram {
    /// Observations per bucket, not cumulative; empty without the classic form. The default buckets
    /// fit into this struct, which saves one access to other memory per observation.
    counts: SmallVec<f64, 16>,
    /// The sum of all observations.
    pub sum: f64,
    /// The number of observations.
    pub count: f64,
    /// The native form.
    pub native: Option<Box<NativeHistogram>>,
    /// At most one trace per bucket, since the exemplars were last sent.
    exemplars: Vec<Exemplar>,
    /// A bit per bucket that has an exemplar; buckets from the 64th on share the last bit.
    has_exemplar: u64,
}

impl Histogram {
    /// Makes an empty histogram.
    pub fn new(classic_buckets: Option<&Buckets>, native: Option<NativeHistogram>) -> Self {
        let buckets = classic_buckets.map_or(0, |buckets| buckets.labels.len());
        Self {
            counts: std::iter::repeat_n(0.0, buckets).collect(),
            sum: 0.0,
            count: 0.0,
            native: native.map(Box::new),
            exemplars: Vec::new(),
            has_exemplar: 0,
        }
    }

    /// Adds an observation.
    #[inline]
    pub fn observe(&mut self, buckets: &Buckets, observation: &Observation) {
        let Observation { value, weight, trace_id, time_unix_milli } = *observation;
        let bucket = buckets.of(value);
        if let Some(count) = self.counts.get_mut(bucket) {
            *count += weight;
        }
        self.sum += value * weight;
        self.count += weight;
        if let Some(native) = &mut self.native {
            // Native histograms only have whole numbers.
            native.observe(value, weight.ceil() as u64);
        }
        let bit = 1 << bucket.min(63);
        if self.has_exemplar & bit == 0 {
            self.has_exemplar |= bit;
            self.exemplars.push(Exemplar { bucket, trace_id, value, time_unix_milli });
        }
    }

    /// Returns for each bucket the number of observations up to its upper bound.
    pub fn cumulative(&self) -> impl Iterator<Item = f64> + '_ {
        self.counts.iter().scan(0.0, |total, count| {
            *total += count;
            Some(*total)
        })
    }

    /// Returns the exemplars since they were last forgotten.
    pub fn exemplars(&self) -> &[Exemplar] {
        &self.exemplars
    }

    /// Forgets the exemplars, which are sent once.
    pub fn forget_exemplars(&mut self) {
        self.exemplars.clear();
        self.has_exemplar = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn observation(value: f64, weight: f64, trace: u8) -> Observation {
        Observation { value, weight, trace_id: TraceId([trace; 16]), time_unix_milli: 7 }
    }

    #[test]
    fn upper_bounds_belong_to_their_buckets() {
        let buckets = Buckets::new(&[0.1, 1.0]);
        assert_eq!(
            buckets.labels().iter().map(|le| &**le).collect::<Vec<_>>(),
            ["0.1", "1", "+Inf"]
        );
        let mut histogram = Histogram::new(Some(&buckets), None);
        for (value, weight) in [(0.1, 1.0), (0.5, 4.0), (1.0, 1.0), (1.5, 1.0)] {
            histogram.observe(&buckets, &observation(value, weight, 1));
        }
        assert_eq!(histogram.cumulative().collect::<Vec<_>>(), [1.0, 6.0, 7.0]);
        assert_eq!((histogram.count, histogram.sum), (7.0, 4.6));
    }

    #[test]
    fn a_bucket_has_one_exemplar_until_it_is_sent() {
        let buckets = Buckets::new(&[1.0]);
        let mut histogram = Histogram::new(Some(&buckets), None);
        for trace in 1..4 {
            histogram.observe(&buckets, &observation(f64::from(trace) - 0.5, 1.0, trace));
        }
        let traces = |histogram: &Histogram| {
            histogram.exemplars().iter().map(|it| it.trace_id.0[0]).collect::<Vec<_>>()
        };
        assert_eq!(traces(&histogram), [1, 2]);
        histogram.forget_exemplars();
        histogram.observe(&buckets, &observation(0.5, 1.0, 9));
        assert_eq!(traces(&histogram), [9]);
    }
}
