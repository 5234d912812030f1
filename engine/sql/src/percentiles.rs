//! A faster `approx_percentile_cont()` with `GROUP BY`.
//!
//! DataFusion has a digest per group, a short summary of its values from which percentiles are
//! estimated. DataFusion sorts the values of each group once per batch and merges them into the
//! digest. With many groups, a batch has only a few values for each. Here, each group collects
//! thousands of values before it adds them to the same kind of digest. So the results are as good,
//! and the partial results that processes of a cluster exchange have the same form.

use std::{
    hash::{Hash, Hasher},
    sync::Arc,
};

use arrow::{
    array::{Array, ArrayRef, AsArray, BooleanArray, Float64Array},
    datatypes::{DataType, FieldRef, Float64Type},
};
use datafusion::{
    common::{Result, ScalarValue},
    execution::SessionStateBuilder,
    functions_aggregate::approx_percentile_cont::ApproxPercentileAccumulator,
    logical_expr::{
        Accumulator, AggregateUDF, AggregateUDFImpl, Documentation, EmitTo, GroupsAccumulator,
        Signature,
        function::{AccumulatorArgs, StateFieldsArgs},
    },
    physical_expr::expressions::Literal,
};

/// How many values a group collects before they go into its digest.
const VALUES_MAX: usize = 4096;
/// Fewer values than this are sorted by comparing them, because a radix sort has 512 counters to
/// prepare.
const RADIX_VALUES_MIN: usize = 256;

/// Replaces `approx_percentile_cont()` in a session that has its default features.
pub(super) fn estimate_fast(mut builder: SessionStateBuilder) -> SessionStateBuilder {
    if let Some(functions) = builder.aggregate_functions() {
        let name = "approx_percentile_cont";
        for function in functions.iter_mut().filter(|function| function.name() == name) {
            *function = Arc::new(AggregateUDF::new_from_impl(Grouped(function.clone())));
        }
    }
    builder
}

/// Wraps DataFusion's `approx_percentile_cont()`.
#[derive(Debug)]
struct Grouped(Arc<AggregateUDF>);

impl PartialEq for Grouped {
    fn eq(&self, other: &Self) -> bool {
        self.0 == other.0
    }
}

impl Eq for Grouped {}

impl Hash for Grouped {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.hash(state);
    }
}

/// Returns the percentile of a call in its usual form: doubles in ascending order, and a digest of
/// the usual size. Other calls, including wrong ones, are left to DataFusion's function.
fn percentile(args: &AccumulatorArgs<'_>) -> Option<f64> {
    let [_, percentile] = args.exprs else { return None };
    let is_plain = *args.expr_fields[0].data_type() == DataType::Float64
        && !args.is_distinct
        && !args.order_bys.iter().any(|order| order.options.descending);
    match percentile.downcast_ref::<Literal>()?.value() {
        ScalarValue::Float64(Some(value)) if is_plain && (0.0..=1.0).contains(value) => {
            Some(*value)
        }
        _ => None,
    }
}

impl AggregateUDFImpl for Grouped {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        self.0.return_type(arguments)
    }

    fn accumulator(&self, args: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        self.0.accumulator(args)
    }

    fn state_fields(&self, args: StateFieldsArgs<'_>) -> Result<Vec<FieldRef>> {
        self.0.state_fields(args)
    }

    fn groups_accumulator_supported(&self, args: AccumulatorArgs<'_>) -> bool {
        percentile(&args).is_some()
    }

    fn create_groups_accumulator(
        &self,
        args: AccumulatorArgs<'_>,
    ) -> Result<Box<dyn GroupsAccumulator>> {
        Ok(Box::new(Digests {
            percentile: percentile(&args).unwrap_or_default(),
            groups: Vec::new(),
            waiting: 0,
            digest_bytes: 0,
        }))
    }

    fn supports_within_group_clause(&self) -> bool {
        self.0.supports_within_group_clause()
    }

    fn documentation(&self) -> Option<&Documentation> {
        self.0.documentation()
    }
}

/// The digests of all groups.
#[derive(Debug)]
struct Digests {
    percentile: f64,
    groups: Vec<Group>,
    /// The number of values that are in no digest yet.
    waiting: usize,
    digest_bytes: usize,
}

#[derive(Debug)]
struct Group {
    waiting: Vec<f64>,
    digest: ApproxPercentileAccumulator,
}

impl Group {
    fn new(percentile: f64) -> Self {
        let digest = ApproxPercentileAccumulator::new(percentile, DataType::Float64);
        Self { waiting: Vec::new(), digest }
    }

    /// Moves the values into the digest.
    fn settle(&mut self) -> Result<()> {
        if self.waiting.is_empty() {
            return Ok(());
        }
        let mut values = std::mem::take(&mut self.waiting);
        // The digest sorts its values too, but more slowly than [`sort`] does. If the values are in
        // order already, the digest is quick.
        sort(&mut values);
        self.digest.update_batch(&[Arc::new(Float64Array::from(values))])
    }
}

/// Sorts by [`f64::total_cmp`]. For this, it converts each value to an integer and sorts the
/// integers, which takes half the time.
fn sort(values: &mut [f64]) {
    // The bits of positive doubles, read as integers, have the right order. Those of negative ones
    // have the reverse order, so invert all their bits except the sign. Inverting them again
    // returns the double.
    let ordered = |bits: i64| bits ^ (((bits >> 63) as u64) >> 1) as i64;
    let mut keys: Vec<i64> = values.iter().map(|v| ordered(v.to_bits() as i64)).collect();
    sort_integers(&mut keys);
    for (value, key) in values.iter_mut().zip(keys) {
        *value = f64::from_bits(ordered(key) as u64);
    }
}

/// Sorts integers. A radix sort by the 16 highest bits in which they differ brings nearly all to
/// their place, and only those that agree in these bits are compared.
fn sort_integers(keys: &mut [i64]) {
    let (Some(&least), Some(&most)) = (keys.iter().min(), keys.iter().max()) else { return };
    if keys.len() < RADIX_VALUES_MIN || least == most {
        return keys.sort_unstable();
    }
    let shift = most.abs_diff(least).ilog2().saturating_sub(15);
    let digits = |key: &i64| ((key.abs_diff(least) >> shift) as u16).to_le_bytes();
    let mut places = [[0; 256]; 2];
    for [low, high] in keys.iter().map(digits) {
        places[0][usize::from(low)] += 1;
        places[1][usize::from(high)] += 1;
    }
    let mut pass = |digit: usize, from: &[i64], to: &mut [i64]| {
        let (places, mut next) = (&mut places[digit], 0);
        for place in places.iter_mut() {
            next += std::mem::replace(place, next);
        }
        for key in from {
            let place = &mut places[usize::from(digits(key)[digit])];
            to[*place] = *key;
            *place += 1;
        }
    };
    let mut by_low_digit = vec![0; keys.len()];
    pass(0, keys, &mut by_low_digit);
    pass(1, &by_low_digit, keys);
    keys.chunk_by_mut(|one, next| digits(one) == digits(next)).for_each(<[i64]>::sort_unstable);
}

/// Returns the digests as the columns that [`Accumulator::state`] describes.
fn states(groups: impl IntoIterator<Item = Group>) -> Result<Vec<ArrayRef>> {
    let mut columns: Vec<Vec<ScalarValue>> = Vec::new();
    for mut group in groups {
        group.settle()?;
        let state = group.digest.state()?;
        columns.resize_with(state.len(), Vec::new);
        columns.iter_mut().zip(state).for_each(|(column, value)| column.push(value));
    }
    columns.into_iter().map(ScalarValue::iter_to_array).collect()
}

impl Digests {
    fn grow(&mut self, groups: usize) {
        self.groups.resize_with(groups, || Group::new(self.percentile));
    }

    fn take(&mut self, which: EmitTo) -> Vec<Group> {
        let groups = which.take_needed(&mut self.groups);
        self.waiting -= groups.iter().map(|group| group.waiting.len()).sum::<usize>();
        self.digest_bytes = self.groups.iter().map(|group| group.digest.size()).sum();
        groups
    }
}

impl GroupsAccumulator for Digests {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        group_indices: &[usize],
        filter: Option<&BooleanArray>,
        total_num_groups: usize,
    ) -> Result<()> {
        self.grow(total_num_groups);
        let values = values[0].as_primitive::<Float64Type>();
        let is_wanted = |row: usize| {
            values.is_valid(row)
                && filter.is_none_or(|filter| filter.is_valid(row) && filter.value(row))
        };
        let is_whole = filter.is_none() && values.null_count() == 0;
        for (row, &group) in group_indices.iter().enumerate() {
            if !is_whole && !is_wanted(row) {
                continue;
            }
            let group = &mut self.groups[group];
            group.waiting.push(values.value(row));
            self.waiting += 1;
            if group.waiting.len() == VALUES_MAX {
                let before = group.digest.size();
                group.settle()?;
                self.waiting -= VALUES_MAX;
                self.digest_bytes += group.digest.size().saturating_sub(before);
            }
        }
        Ok(())
    }

    fn merge_batch(
        &mut self,
        values: &[ArrayRef],
        group_indices: &[usize],
        total_num_groups: usize,
    ) -> Result<()> {
        self.grow(total_num_groups);
        for (row, &group) in group_indices.iter().enumerate() {
            let digest = &mut self.groups[group].digest;
            let before = digest.size();
            let state: Vec<ArrayRef> = values.iter().map(|column| column.slice(row, 1)).collect();
            digest.merge_batch(&state)?;
            self.digest_bytes += digest.size().saturating_sub(before);
        }
        Ok(())
    }

    fn evaluate(&mut self, which: EmitTo) -> Result<ArrayRef> {
        let estimate = |mut group: Group| {
            group.settle()?;
            group.digest.evaluate()
        };
        let found = self.take(which).into_iter().map(estimate).collect::<Result<Vec<_>>>()?;
        let value = |found: &ScalarValue| match found {
            ScalarValue::Float64(value) => *value,
            _ => None,
        };
        Ok(Arc::new(found.iter().map(value).collect::<Float64Array>()))
    }

    fn state(&mut self, which: EmitTo) -> Result<Vec<ArrayRef>> {
        states(self.take(which))
    }

    fn convert_to_state(
        &self,
        values: &[ArrayRef],
        filter: Option<&BooleanArray>,
    ) -> Result<Vec<ArrayRef>> {
        let rows = values[0].len();
        let mut single = Self { groups: Vec::new(), waiting: 0, digest_bytes: 0, ..*self };
        single.update_batch(values, &(0..rows).collect::<Vec<_>>(), filter, rows)?;
        single.state(EmitTo::All)
    }

    fn size(&self) -> usize {
        // Vectors have up to twice the room that they need.
        self.groups.capacity() * size_of::<Group>()
            + 2 * self.waiting * size_of::<f64>()
            + self.digest_bytes
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::collections::BTreeMap;

    use arrow::{
        array::Int64Array,
        datatypes::{Field, Int64Type, Schema},
        record_batch::RecordBatch,
    };
    use datafusion::{
        datasource::MemTable,
        prelude::{SessionConfig, SessionContext},
    };

    use super::*;

    #[test]
    fn doubles_are_sorted_as_their_total_order_says() {
        let all = [2.5, -0.0, f64::NAN, -7.0, 0.0, f64::NEG_INFINITY, 1e300, -1e-300, -f64::NAN];
        let (mut found, mut expected) = (all, all);
        sort(&mut found);
        expected.sort_by(f64::total_cmp);
        assert_eq!(found.map(f64::to_bits), expected.map(f64::to_bits));
    }

    proptest::proptest! {
        #![proptest_config(skein_testkit::effort::proptest_cases(256))]
        #[test]
        fn integers_of_any_spread_are_sorted(
            mut keys in proptest::collection::vec(proptest::num::i64::ANY, 0..3 * RADIX_VALUES_MIN),
            shift in 0..64_u32,
            outlier in proptest::option::of(proptest::num::i64::ANY),
        ) {
            keys.iter_mut().for_each(|key| *key >>= shift);
            keys.extend(outlier);
            let mut expected = keys.clone();
            expected.sort_unstable();
            sort_integers(&mut keys);
            proptest::prop_assert_eq!(keys, expected);
        }
    }

    /// Durations of `groups` groups in several partitions and batches. Each seventh is missing.
    fn table(groups: i64, rows: i64) -> (MemTable, BTreeMap<i64, Vec<i64>>) {
        let mut known: BTreeMap<i64, Vec<i64>> = BTreeMap::new();
        let mut state = 1_u64;
        let row = |row: i64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let value = (row % 7 != 0).then_some(1 + (state >> 40) as i64);
            (row % groups, value)
        };
        let all: Vec<(i64, Option<i64>)> = (0..rows).map(row).collect();
        for &(group, value) in &all {
            known.entry(group).or_default().extend(value);
        }
        let field = |name: &str| Field::new(name, DataType::Int64, true);
        let schema = Arc::new(Schema::new(vec![field("key"), field("value")]));
        let batch = |rows: &[(i64, Option<i64>)]| {
            let groups = Int64Array::from_iter_values(rows.iter().map(|(group, _)| *group));
            let values = Int64Array::from_iter(rows.iter().map(|(_, value)| *value));
            RecordBatch::try_new(schema.clone(), vec![Arc::new(groups), Arc::new(values)]).unwrap()
        };
        let batches: Vec<RecordBatch> = all.chunks(1000).map(batch).collect();
        let (one, other) = batches.split_at(batches.len() / 3);
        (MemTable::try_new(schema, vec![one.to_vec(), other.to_vec()]).unwrap(), known)
    }

    async fn estimates(table: MemTable, select: &str) -> Vec<(i64, Option<f64>)> {
        let builder = SessionStateBuilder::new()
            .with_config(SessionConfig::new().with_target_partitions(2))
            .with_default_features();
        let context = SessionContext::new_with_state(estimate_fast(builder).build());
        context.register_table("spans", Arc::new(table)).unwrap();
        let text = format!("SELECT key, {select} AS found FROM spans GROUP BY key ORDER BY key");
        let batches = context.sql(&text).await.unwrap().collect().await.unwrap();
        let rows = |batch: &RecordBatch| {
            let keys = batch.column(0).as_primitive::<Int64Type>().clone();
            let found = batch.column(1).as_primitive::<Float64Type>().clone();
            (0..batch.num_rows())
                .map(move |row| (keys.value(row), found.is_valid(row).then(|| found.value(row))))
                .collect::<Vec<_>>()
        };
        batches.iter().flat_map(rows).collect()
    }

    /// Checks that each estimate has nearly the wanted rank among the true values.
    async fn check(groups: i64, rows: i64, select: &str, q: f64, keep: impl Fn(i64) -> bool) {
        let (table, known) = table(groups, rows);
        let found = estimates(table, select).await;
        assert_eq!(found.len(), known.len());
        for (key, estimate) in found {
            let mut values: Vec<i64> = known[&key].iter().copied().filter(|&v| keep(v)).collect();
            values.sort_unstable();
            let Some(estimate) = estimate else {
                assert!(values.is_empty(), "{key} has values");
                continue;
            };
            let below = values.partition_point(|&value| (value as f64) < estimate);
            let rank = below as f64 / values.len() as f64;
            let slack = 0.02 + 1.5 / values.len() as f64;
            assert!((rank - q).abs() <= slack, "{select}, group {key}: rank {rank}, not {q}");
        }
    }

    #[tokio::test]
    async fn estimates_have_the_wanted_rank() {
        for (groups, rows) in [(3, 60_000), (700, 30_000), (5000, 9000)] {
            for q in [0.5, 0.95, 0.99] {
                let select = format!("approx_percentile_cont(value, {q})");
                check(groups, rows, &select, q, |_| true).await;
            }
        }
        let select = "approx_percentile_cont(value, 0.9) FILTER (WHERE value > 9000000)";
        check(40, 30_000, select, 0.9, |value| value > 9_000_000).await;
        // This form is left to DataFusion.
        let select = "approx_percentile_cont(0.1) WITHIN GROUP (ORDER BY value DESC)";
        check(4, 30_000, select, 0.9, |_| true).await;
    }

    #[tokio::test]
    async fn groups_without_values_have_no_percentile() {
        let (table, _) = table(7, 700);
        let found = estimates(table, "approx_percentile_cont(value, 0.5)").await;
        assert_eq!(found.iter().filter(|(_, estimate)| estimate.is_none()).count(), 1);
    }
}
