//! `percentile_sketch(x [, weight])`: an aggregate that makes a [`Sketch`] of numbers, or merges
//! sketches.
//!
//! Percentiles of small groups cannot be combined to those of larger groups, but sketches can. So
//! one pass over the spans gives the percentiles of each minute and those of the whole hour.

use std::sync::Arc;

use arrow::{
    array::{Array, ArrayRef, AsArray, BooleanArray, LargeBinaryBuilder},
    datatypes::{DataType, Field, FieldRef, Float64Type},
};
use datafusion::{
    common::{DataFusionError, Result, ScalarValue, exec_datafusion_err, plan_err},
    logical_expr::{
        Accumulator, AggregateUDFImpl, Documentation, EmitTo, GroupsAccumulator, Signature,
        Volatility,
        function::{AccumulatorArgs, StateFieldsArgs},
        utils::{AggregateOrderSensitivity, format_state_name},
    },
};

use crate::{
    sketch::{Sketch, is_sketch},
    system::documentation,
};

const NAME: &str = "percentile_sketch";

/// The type of a sketch in SQL.
pub(super) const SKETCH: DataType = DataType::LargeBinary;

/// Returns the error for bytes that are no sketch.
pub(super) fn invalid_sketch() -> DataFusionError {
    exec_datafusion_err!("invalid sketch: create one with {NAME}()")
}

/// The function.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct PercentileSketch {
    signature: Signature,
    documentation: Option<Documentation>,
}

impl PercentileSketch {
    /// Creates the function.
    pub(super) fn new() -> Self {
        let signature = Signature::user_defined(Volatility::Immutable);
        Self { signature, documentation: documentation(NAME) }
    }
}

impl AggregateUDFImpl for PercentileSketch {
    fn name(&self) -> &str {
        NAME
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, arguments: &[DataType]) -> Result<Vec<DataType>> {
        let is_number = |kind: &DataType| kind.is_numeric() || kind.is_null();
        match arguments {
            [_] | [_, _] if arguments.iter().all(is_number) => {
                Ok(vec![DataType::Float64; arguments.len()])
            }
            [DataType::Binary | DataType::LargeBinary | DataType::BinaryView] => Ok(vec![SKETCH]),
            _ => plan_err!(
                "{NAME}() takes one number or sketch, or a number and its weight, as in {NAME}(duration_nanos, weight)"
            ),
        }
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(SKETCH)
    }

    fn state_fields(&self, args: StateFieldsArgs<'_>) -> Result<Vec<FieldRef>> {
        Ok(vec![Arc::new(Field::new(format_state_name(args.name, "sketch"), SKETCH, true))])
    }

    fn order_sensitivity(&self) -> AggregateOrderSensitivity {
        AggregateOrderSensitivity::Insensitive
    }

    fn accumulator(&self, args: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        if args.is_distinct {
            return plan_err!("{NAME}() does not take DISTINCT: use SELECT DISTINCT in a subquery");
        }
        Ok(Box::new(OneSketch::default()))
    }

    fn groups_accumulator_supported(&self, args: AccumulatorArgs<'_>) -> bool {
        !args.is_distinct
    }

    fn create_groups_accumulator(
        &self,
        _: AccumulatorArgs<'_>,
    ) -> Result<Box<dyn GroupsAccumulator>> {
        Ok(Box::new(Sketches::default()))
    }

    fn documentation(&self) -> Option<&Documentation> {
        self.documentation.as_ref()
    }
}

/// The sketch of one group.
#[derive(Debug, Default)]
struct Group {
    sketch: Sketch,
    /// If the group has received nothing but one sketch, its bytes, and `sketch` is empty. In the later
    /// steps of an aggregation most groups do, and need no decoding and encoding.
    only: Option<Box<[u8]>>,
}

impl Group {
    /// Errors: the bytes are no sketch.
    fn merge(&mut self, bytes: &[u8]) -> Result<()> {
        if self.only.is_none() && self.sketch.is_empty() && is_sketch(bytes) {
            self.only = Some(bytes.into());
            return Ok(());
        }
        self.decoded()?.add_encoded(bytes).ok_or_else(invalid_sketch)
    }

    fn decoded(&mut self) -> Result<&mut Sketch> {
        if let Some(bytes) = self.only.take() {
            self.sketch.add_encoded(&bytes).ok_or_else(invalid_sketch)?;
        }
        Ok(&mut self.sketch)
    }

    fn encode_in<'a>(&'a mut self, buffer: &'a mut Vec<u8>) -> Option<&'a [u8]> {
        match &self.only {
            Some(bytes) => Some(&bytes[..]),
            None => self.sketch.encode_in(buffer),
        }
    }

    fn memory_bytes(&self) -> usize {
        self.sketch.memory_bytes() + self.only.as_ref().map_or(0, |bytes| bytes.len())
    }
}

/// The sketches of all groups.
#[derive(Debug, Default)]
struct Sketches {
    groups: Vec<Group>,
    /// The memory of the buckets of all groups.
    bucket_bytes: usize,
}

impl GroupsAccumulator for Sketches {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        group_indices: &[usize],
        filter: Option<&BooleanArray>,
        total_num_groups: usize,
    ) -> Result<()> {
        self.groups.resize_with(total_num_groups, Group::default);
        let (numbers, nulls) = (values[0].as_primitive_opt::<Float64Type>(), values[0].nulls());
        let weights = values.get(1).map(|weights| weights.as_primitive::<Float64Type>());
        let is_wanted = |row: usize| {
            nulls.is_none_or(|nulls| nulls.is_valid(row))
                && weights.is_none_or(|weights| weights.is_valid(row))
                && filter.is_none_or(|filter| filter.is_valid(row) && filter.value(row))
        };
        for (row, &group) in group_indices.iter().enumerate().filter(|(row, _)| is_wanted(*row)) {
            let own = &mut self.groups[group];
            let before = own.memory_bytes();
            match numbers {
                Some(numbers) => {
                    own.decoded()?.add(numbers.value(row), weights.map_or(1.0, |it| it.value(row)))
                }
                None => own.merge(values[0].as_binary::<i64>().value(row))?,
            }
            self.bucket_bytes = self.bucket_bytes + own.memory_bytes() - before;
        }
        Ok(())
    }

    fn merge_batch(
        &mut self,
        values: &[ArrayRef],
        group_indices: &[usize],
        total_num_groups: usize,
    ) -> Result<()> {
        self.update_batch(values, group_indices, None, total_num_groups)
    }

    fn evaluate(&mut self, which: EmitTo) -> Result<ArrayRef> {
        let taken = which.take_needed(&mut self.groups);
        self.bucket_bytes -= taken.iter().map(Group::memory_bytes).sum::<usize>();
        let mut encoded = LargeBinaryBuilder::with_capacity(taken.len(), 0);
        let mut buffer = Vec::new();
        for mut group in taken {
            encoded.append_option(group.encode_in(&mut buffer));
        }
        Ok(Arc::new(encoded.finish()))
    }

    fn state(&mut self, which: EmitTo) -> Result<Vec<ArrayRef>> {
        Ok(vec![self.evaluate(which)?])
    }

    fn convert_to_state(
        &self,
        values: &[ArrayRef],
        filter: Option<&BooleanArray>,
    ) -> Result<Vec<ArrayRef>> {
        let (rows, mut single) = (values[0].len(), Self::default());
        single.update_batch(values, &(0..rows).collect::<Vec<_>>(), filter, rows)?;
        single.state(EmitTo::All)
    }

    fn size(&self) -> usize {
        self.groups.capacity() * size_of::<Group>() + self.bucket_bytes
    }
}

/// The sketch of a statement without `GROUP BY`, or of a window.
#[derive(Debug, Default)]
struct OneSketch(Sketches);

impl Accumulator for OneSketch {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.0.update_batch(values, &vec![0; values[0].len()], None, 1)
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.update_batch(states)
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let encode = |group: &mut Group| group.encode_in(&mut Vec::new()).map(<[u8]>::to_vec);
        Ok(ScalarValue::LargeBinary(self.0.groups.first_mut().and_then(encode)))
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        Ok(vec![self.evaluate()?])
    }

    fn size(&self) -> usize {
        size_of::<Self>() + self.0.size()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use arrow::array::LargeBinaryArray;

    use super::*;

    fn encoded(numbers: &[f64]) -> Vec<u8> {
        let mut sketch = Sketch::default();
        numbers.iter().for_each(|&number| sketch.add(number, 1.0));
        sketch.encode().unwrap()
    }

    fn column(sketches: &[Vec<u8>]) -> ArrayRef {
        Arc::new(LargeBinaryArray::from_iter_values(sketches))
    }

    #[test]
    fn a_group_has_the_numbers_of_its_one_or_many_sketches() {
        let parts = [encoded(&[1.0, 9.0]), encoded(&[5.0]), encoded(&[9.0, 70.0])];
        let mut sketches = Sketches::default();
        sketches.merge_batch(&[column(&parts)], &[0, 1, 0], 3).unwrap();
        let found = sketches.evaluate(EmitTo::All).unwrap();
        let expected: LargeBinaryArray =
            [Some(encoded(&[1.0, 9.0, 9.0, 70.0])), Some(encoded(&[5.0])), None]
                .into_iter()
                .collect();
        assert_eq!(found.as_binary::<i64>(), &expected);
        assert_eq!(sketches.bucket_bytes, 0);
    }

    #[test]
    fn the_only_sketch_of_a_group_must_be_valid_too() {
        let mut truncated = encoded(&[5.0]);
        truncated.pop();
        assert!(Sketches::default().update_batch(&[column(&[truncated])], &[0], None, 1).is_err());
    }
}
