#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;

use arrow::{
    array::{Array, ArrayRef, AsArray, BooleanArray, DictionaryArray, Int32Array, StringViewArray},
    compute::{cast, take},
    datatypes::{Field, Int64Type, Schema},
};
use datafusion::{
    functions_aggregate::count::count_udaf,
    logical_expr::EmitTo,
    physical_expr::{GroupsAccumulatorAdapter, aggregate::AggregateExprBuilder, expressions::col},
};
use skein_testkit::random::{Random, fuzz_rounds, seed};

use super::*;

const GROUPS: usize = 7;
const STRINGS: [Option<&str>; 6] =
    [Some(""), None, Some("é"), Some("longer than a view"), Some("é"), Some("a")];

/// Returns one of our accumulators for an argument of the type `kind`, or that of DataFusion.
fn accumulator(kind: &DataType, random: &mut Random) -> Box<dyn GroupsAccumulator> {
    let is_own = !random.one_in(3);
    let schema = Arc::new(Schema::new(vec![Field::new("a", kind.clone(), true)]));
    let count = if is_own { Arc::new(Count(count_udaf()).into()) } else { count_udaf() };
    let call = AggregateExprBuilder::new(count, vec![col("a", &schema).unwrap()]);
    let call = call.schema(schema).alias("n").distinct().build().unwrap();
    assert_eq!(
        call.groups_accumulator_supported(),
        is_own,
        "DataFusion may have an equivalent now"
    );
    if is_own && random.one_in(2) {
        return call.create_groups_accumulator().unwrap();
    }
    Box::new(GroupsAccumulatorAdapter::new(move || call.create_accumulator()))
}

#[test]
fn counts_equal_those_of_sets_and_states_are_compatible_with_datafusion() {
    use DataType::{Binary, BinaryView, LargeBinary, LargeUtf8, Utf8, Utf8View};
    let mut random = Random::new(seed("distinct_strings"));
    let kinds = [Utf8, LargeUtf8, Utf8View, Binary, LargeBinary, BinaryView];
    for _ in fuzz_rounds(500) {
        let strings = StringViewArray::from(STRINGS[..random.index(7)].to_vec());
        let strings = cast(&strings, &kinds[random.index(kinds.len())]).unwrap();
        let is_dictionary = strings.is_empty() || random.one_in(2);
        let column = |keys: Int32Array| -> ArrayRef {
            if is_dictionary {
                return Arc::new(DictionaryArray::new(keys, strings.clone()));
            }
            take(&strings, &keys, None).unwrap()
        };
        let kind = column(Int32Array::new_null(0)).data_type().clone();
        let mut last = accumulator(&kind, &mut random);
        let mut expected = vec![BTreeSet::new(); GROUPS];
        let cut = 1 + random.index(GROUPS - 1);
        for _ in 0..3 {
            let groups = random.list(30, |it| it.index(GROUPS));
            let (mut keys, mut filter) = (Vec::new(), Vec::new());
            for &group in &groups {
                let key = random.index(strings.len() + 1).checked_sub(1);
                let passes = random.pick(&[Some(true), Some(true), Some(false), None]);
                expected[group]
                    .extend(key.and_then(|it| STRINGS[it]).filter(|_| passes == Some(true)));
                keys.push(key.map(|it| it as i32));
                filter.push(passes);
            }
            let (values, filter) = ([column(keys.into())], BooleanArray::from(filter));
            let mut first = accumulator(&kind, &mut random);
            if random.one_in(3) {
                let state = first.convert_to_state(&values, Some(&filter)).unwrap();
                last.merge_batch(&state, &groups, GROUPS).unwrap();
                continue;
            }
            first.update_batch(&values, &groups, Some(&filter), GROUPS).unwrap();
            for (emit_to, groups) in [(EmitTo::First(cut), 0..cut), (EmitTo::All, cut..GROUPS)] {
                let state = first.state(emit_to).unwrap().remove(0);
                for (row, group) in groups.enumerate() {
                    last.merge_batch(&[state.slice(row, 1)], &[group], GROUPS).unwrap();
                }
            }
        }
        let found = [EmitTo::First(cut), EmitTo::All]
            .map(|it| last.evaluate(it).unwrap().as_primitive::<Int64Type>().values().to_vec());
        let expected: Vec<i64> = expected.iter().map(|it| it.len() as i64).collect();
        assert_eq!(found.concat(), expected, "{kind}");
    }
}
