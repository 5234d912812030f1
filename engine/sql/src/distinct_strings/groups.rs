//! [`GroupedStrings`]: the distinct strings of all groups, in one hash table.

use std::{mem::replace, sync::Arc};

use arrow::{
    array::{Array, ArrayRef, AsArray, BooleanArray, Int64Array, ListArray, UInt32Array},
    buffer::OffsetBuffer,
    compute::take,
    datatypes::{DataType, Field},
};
use datafusion::{
    common::Result,
    logical_expr::{Accumulator, EmitTo, GroupsAccumulator},
};
use hashbrown::HashSet;

use super::strings::{StringSet, check_count};

#[derive(Default)]
struct Members {
    /// A group, and the id of one of its strings.
    pairs: HashSet<(u32, u32)>,
    /// The number of pairs of each group.
    counts: Vec<i64>,
    /// The bytes of the strings in the state, where each group has its own copies.
    state_bytes: usize,
}

impl Members {
    fn add(&mut self, group: usize, id: u32, bytes: usize) {
        if self.pairs.insert((group as u32, id)) {
            self.counts[group] += 1;
            self.state_bytes += bytes;
        }
    }
}

pub(super) struct GroupedStrings {
    strings: StringSet,
    members: Members,
}

impl GroupedStrings {
    pub(super) fn new(kind: DataType) -> Self {
        Self { strings: StringSet::new(kind), members: Members::default() }
    }

    /// Adds some rows of `values`. `rows` yields (row, group) pairs. `count` is the total number of groups.
    fn add(
        &mut self,
        values: &ArrayRef,
        rows: impl Iterator<Item = (usize, usize)>,
        count: usize,
    ) -> Result<()> {
        check_count(count.max(self.members.pairs.len() + values.len()))?;
        self.members.counts.resize(count, 0);
        self.strings
            .insert_rows(values, rows, |group, id, bytes| self.members.add(group, id, bytes))
    }

    /// Removes and returns groups. The others are numbered from 0 again.
    fn split_off(&mut self, emit_to: EmitTo) -> Self {
        let Self { strings, mut members } = replace(self, Self::new(self.strings.kind.clone()));
        if let EmitTo::First(count) = emit_to {
            self.members.counts.resize(members.counts.len() - count, 0);
            members.counts.truncate(count);
            for (group, id) in members.pairs.extract_if(|&(group, _)| group as usize >= count) {
                let string = strings.get(id);
                self.members.add(group as usize - count, self.strings.insert(string), string.len());
            }
        }
        Self { strings, members }
    }
}

impl GroupsAccumulator for GroupedStrings {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        count: usize,
    ) -> Result<()> {
        let passes = |row: usize| filter.is_none_or(|it| it.is_valid(row) && it.value(row));
        self.add(&values[0], groups.iter().copied().enumerate().filter(|it| passes(it.0)), count)
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], count: usize) -> Result<()> {
        let lists = states[0].as_list::<i32>();
        let offsets = lists.value_offsets();
        let rows = (0..groups.len()).filter(|&list| lists.is_valid(list)).flat_map(|list| {
            (offsets[list]..offsets[list + 1]).map(move |row| (row as usize, groups[list]))
        });
        self.add(lists.values(), rows, count)
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        Ok(Arc::new(Int64Array::from(self.split_off(emit_to).members.counts)))
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        let Self { strings, members: Members { pairs, counts, .. } } = self.split_off(emit_to);
        let offsets = OffsetBuffer::<i32>::from_lengths(counts.into_iter().map(|it| it as usize));
        let (mut next, mut ids) = (offsets.to_vec(), vec![0; pairs.len()]);
        for (group, id) in pairs {
            ids[next[group as usize] as usize] = id;
            next[group as usize] += 1;
        }
        let values = take(&strings.into_array()?, &UInt32Array::from(ids), None)?;
        let field = Arc::new(Field::new_list_field(values.data_type().clone(), true));
        Ok(vec![Arc::new(ListArray::try_new(field, offsets, values, None)?)])
    }

    fn convert_to_state(
        &self,
        values: &[ArrayRef],
        filter: Option<&BooleanArray>,
    ) -> Result<Vec<ArrayRef>> {
        let (mut each, rows) = (Self::new(self.strings.kind.clone()), values[0].len());
        each.update_batch(values, &Vec::from_iter(0..rows), filter, rows)?;
        each.state(EmitTo::All)
    }

    fn size(&self) -> usize {
        let Members { pairs, counts, state_bytes } = &self.members;
        self.strings.size().max(*state_bytes)
            + pairs.allocation_size()
            + size_of::<i64>() * counts.capacity()
    }
}
