//! The cells of one series. With high cardinality, most series have spans in few intervals, so these
//! store only the cells in use.

use std::ops::{Index, IndexMut, Range};

/// A sparse list becomes dense when one in this many of its cells is in use.
const DENSE_FROM: usize = 4;

/// One cell per interval. Indexing for a change adds the cell to a sparse list.
#[derive(Debug, Clone)]
pub struct CellList<T>(Form<T>);

#[derive(Debug, Clone)]
enum Form<T> {
    Dense(Vec<T>),
    /// The cells in use by ascending interval. Last comes an empty one that stands for all others, with
    /// the number of intervals.
    Sparse(Vec<(usize, T)>),
}

impl<T: Default + Clone> CellList<T> {
    /// Creates empty cells. Those of a dense list take all their memory at once.
    pub fn new(intervals: usize, is_sparse: bool) -> Self {
        if !is_sparse || intervals < 2 * DENSE_FROM {
            return vec![T::default(); intervals].into();
        }
        let mut cells = Vec::with_capacity(2);
        cells.push((intervals, T::default()));
        Self(Form::Sparse(cells))
    }

    /// Returns all cells.
    pub fn into_vec(self) -> Vec<T> {
        match self.0 {
            Form::Dense(cells) => cells,
            Form::Sparse(mut cells) => {
                let mut all =
                    cells.pop().map_or_else(Vec::new, |(count, empty)| vec![empty; count]);
                cells.into_iter().for_each(|(at, cell)| all[at] = cell);
                all
            }
        }
    }

    #[inline(never)]
    fn sparse_mut(&mut self, at: usize) -> &mut T {
        let intervals = self.intervals();
        if matches!(&self.0, Form::Sparse(cells) if cells.len() * DENSE_FROM > intervals) {
            let sparse = Self(std::mem::replace(&mut self.0, Form::Dense(Vec::new())));
            *self = sparse.into_vec().into();
        }
        match &mut self.0 {
            Form::Dense(cells) => &mut cells[at],
            Form::Sparse(cells) => {
                assert!(at < intervals, "interval {at} of {intervals}");
                let place = cells.partition_point(|(own, _)| *own < at);
                if cells[place].0 != at {
                    cells.insert(place, (at, T::default()));
                }
                &mut cells[place].1
            }
        }
    }
}

impl<T> CellList<T> {
    fn intervals(&self) -> usize {
        match &self.0 {
            Form::Dense(cells) => cells.len(),
            Form::Sparse(cells) => cells.last().map_or(0, |(intervals, _)| *intervals),
        }
    }

    /// Returns all cells, also the empty ones.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        (0..self.intervals()).map(|at| &self[at])
    }

    /// Returns the cells of `intervals`, each with its interval. Empty cells may be left out.
    pub fn within(
        &self,
        intervals: &Range<usize>,
    ) -> impl Iterator<Item = (usize, &T)> + use<'_, T> {
        let (dense, sparse): (&[T], &[(usize, T)]) = match &self.0 {
            Form::Dense(cells) => (&cells[intervals.clone()], &[]),
            Form::Sparse(cells) => {
                let place = |at: usize| cells.partition_point(|(own, _)| *own < at);
                (&[], &cells[place(intervals.start)..place(intervals.end)])
            }
        };
        intervals.clone().zip(dense).chain(sparse.iter().map(|(at, cell)| (*at, cell)))
    }

    /// Returns the cells that may not be empty.
    pub fn in_use(&self) -> impl Iterator<Item = &T> {
        self.within(&(0..self.intervals())).map(|(_, cell)| cell)
    }

    /// Calls `change` with the cells that may not be empty.
    pub fn change_all(&mut self, mut change: impl FnMut(&mut T)) {
        match &mut self.0 {
            Form::Dense(cells) => cells.iter_mut().for_each(change),
            Form::Sparse(cells) => {
                cells.iter_mut().rev().skip(1).for_each(|(_, cell)| change(cell))
            }
        }
    }

    /// Converts each cell. An empty cell must stay empty.
    pub fn map<U>(&self, convert: impl Fn(&T) -> U) -> CellList<U> {
        CellList(match &self.0 {
            Form::Dense(cells) => Form::Dense(cells.iter().map(convert).collect()),
            Form::Sparse(cells) => {
                Form::Sparse(cells.iter().map(|(at, cell)| (*at, convert(cell))).collect())
            }
        })
    }

    /// Returns the memory of the list, without that to which its cells point.
    pub fn memory_bytes(&self) -> usize {
        match &self.0 {
            Form::Dense(cells) => size_of_val(&**cells),
            Form::Sparse(cells) => cells.capacity() * size_of::<(usize, T)>(),
        }
    }
}

impl<T> From<Vec<T>> for CellList<T> {
    fn from(cells: Vec<T>) -> Self {
        Self(Form::Dense(cells))
    }
}

impl<T: Default + Clone> IntoIterator for CellList<T> {
    type Item = T;
    type IntoIter = std::vec::IntoIter<T>;

    fn into_iter(self) -> Self::IntoIter {
        self.into_vec().into_iter()
    }
}

impl<T: PartialEq> PartialEq for CellList<T> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<T> Index<usize> for CellList<T> {
    type Output = T;

    #[inline]
    fn index(&self, at: usize) -> &T {
        match &self.0 {
            Form::Dense(cells) => &cells[at],
            Form::Sparse(cells) => {
                &cells[cells.binary_search_by_key(&at, |it| it.0).unwrap_or(cells.len() - 1)].1
            }
        }
    }
}

impl<T: Default + Clone> IndexMut<usize> for CellList<T> {
    #[inline]
    fn index_mut(&mut self, at: usize) -> &mut T {
        match self {
            Self(Form::Dense(cells)) => &mut cells[at],
            sparse => sparse.sparse_mut(at),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    proptest! {
        #![proptest_config(skein_testkit::effort::proptest_cases(100))]

        #[test]
        fn a_sparse_list_behaves_like_a_dense_one(changes in vec(0..40_usize, 0..20), cut in 0..=40_usize) {
            let (mut sparse, mut dense) = (CellList::<u64>::new(40, true), vec![0_u64; 40]);
            for at in changes {
                sparse[at] += 1;
                dense[at] += 2;
            }
            sparse.change_all(|count| *count *= 2);
            for range in [0..cut, cut..40] {
                let found: Vec<_> = sparse.within(&range).filter(|(_, count)| **count > 0).collect();
                let expected: Vec<_> = range.map(|at| (at, &dense[at])).filter(|(_, count)| **count > 0).collect();
                prop_assert_eq!(found, expected);
            }
            prop_assert!(sparse.iter().eq(&dense) && sparse.memory_bytes() <= 40 * 8);
            prop_assert_eq!(sparse.map(|count| *count).into_vec(), dense);
        }
    }
}
