//! The keys of a page, as a tree with one level per dimension. A condition is evaluated once per node, at
//! the first level that has all its fields.

use hashbrown::HashMap;
use skein_base::error::Result;
use skein_spans::value::Value;
use skein_traceql::FieldExpr;

use super::{RESOURCES, SCOPES, SpanQuery, fields::decode_shared};
use crate::tables::{
    chunk::value_of,
    key_span::{KeySpan, field_value},
};

/// The number of nil among the values of each level.
pub(super) const NO_VALUE: u32 = 0;

#[derive(Default)]
struct Level<'a> {
    /// The position of its field in the filter. Levels without one come last, and have no conditions.
    field: usize,
    conditions: Vec<&'a FieldExpr>,
    values: Vec<Value>,
    /// The positions of stored values in `values`.
    numbers: HashMap<&'a [u8], u32>,
    /// The parent and the value of each node. The parent in the first level is 0.
    nodes: Vec<(u32, u32)>,
    /// None if the conditions fail.
    children: HashMap<(u32, u32), Option<u32>>,
}

pub(super) struct KeyTree<'a> {
    query: &'a SpanQuery,
    levels: Vec<Level<'a>>,
    /// For each field, its value in the node that is being tested.
    tested: Vec<Vec<Value>>,
}

impl<'a> KeyTree<'a> {
    pub(super) fn new(query: &'a SpanQuery) -> Self {
        let mut levels = query.filter.conditions_by_dimension();
        levels.resize(query.dimensions.len(), Default::default());
        let level = |(field, conditions)| Level {
            field,
            conditions,
            values: vec![Value::Nil],
            ..Level::default()
        };
        let tested = vec![vec![Value::Nil]; query.filter.fields.len()];
        Self { query, levels: levels.into_iter().map(level).collect(), tested }
    }

    /// Returns a new number for `value`.
    pub(super) fn add_value(&mut self, level: usize, value: Value) -> u32 {
        let values = &mut self.levels[level].values;
        values.push(value);
        values.len() as u32 - 1
    }

    /// Returns the number of a stored value. Errors: `Data`.
    pub(super) fn number_of(&mut self, level: usize, stored: &'a [u8]) -> Result<u32> {
        if let Some(&number) = self.levels[level].numbers.get(stored) {
            return Ok(number);
        }
        let value = match self.query.dimensions[level].as_str() {
            RESOURCES | SCOPES => {
                let names = decode_shared(stored)?.into_iter().map(|it| Value::from(it.0));
                Value::Array(Vec::from_iter(names).into())
            }
            _ => value_of(stored)?.unwrap_or(Value::Nil),
        };
        let number = self.add_value(level, value);
        self.levels[level].numbers.insert(stored, number);
        Ok(number)
    }

    /// Returns the node with `value` below `parent`, or None if its spans cannot match. Errors: `Invalid`.
    pub(super) fn child(&mut self, level: usize, parent: u32, value: u32) -> Result<Option<u32>> {
        if let Some(&node) = self.levels[level].children.get(&(parent, value)) {
            return Ok(node);
        }
        let node = self.new_child(level, parent, value)?;
        self.levels[level].children.insert((parent, value), node);
        Ok(node)
    }

    /// Works like [`child`](Self::child) for a value that does not recur.
    pub(super) fn new_child(
        &mut self,
        level: usize,
        parent: u32,
        value: u32,
    ) -> Result<Option<u32>> {
        let node = self.levels[level].nodes.len() as u32;
        self.levels[level].nodes.push((parent, value));
        if self.levels[level].conditions.is_empty() || self.passes(level, node)? {
            return Ok(Some(node));
        }
        self.levels[level].nodes.pop();
        Ok(None)
    }

    fn passes(&mut self, level: usize, mut node: u32) -> Result<bool> {
        let fields = &self.query.filter.fields;
        self.tested.iter_mut().for_each(|it| it[0] = Value::Nil);
        // The first dimension of a field that has a value comes last, and so it counts.
        for Level { field, values, nodes, .. } in self.levels[..=level].iter().rev() {
            let (parent, value) = nodes[node as usize];
            let value = &values[value as usize];
            if *value != Value::Nil {
                self.tested[*field][0] = field_value(&fields[*field], value.clone());
            }
            node = parent;
        }
        KeySpan::new(fields, &self.tested, 0).passes(self.levels[level].conditions.iter().copied())
    }

    /// Returns the number of nodes in the last level, and each dimension with its value in these.
    pub(super) fn finish(self) -> (usize, Vec<(String, Vec<Value>)>) {
        let count = self.levels.last().map_or(1, |it| it.nodes.len());
        let (mut nodes, mut columns) = (Vec::from_iter(0..count as u32), Vec::new());
        for (level, dimension) in self.levels.into_iter().zip(&self.query.dimensions).rev() {
            let ascend = |node: &mut u32| {
                let (parent, value) = level.nodes[*node as usize];
                *node = parent;
                level.values[value as usize].clone()
            };
            columns.push((dimension.clone(), nodes.iter_mut().map(ascend).collect()));
        }
        (count, columns)
    }
}
