//! Tests the values of a column where they lie in their pages. The result is a bit per row, and no
//! array with a place for each row is built. A dictionary is tested once, and its codes are looked
//! up run by run. Plain texts are first searched for a text that all matches contain.

use arrow::{array::ArrayRef, buffer::BooleanBuffer};
use memchr::memmem;
use skein_base::error::{Error, Result};

use super::{
    Form, LeafPages,
    bits::Bits,
    texts::containing,
    values::{Wanted, dictionary_values, passing_codes},
};

/// A test of the values in a column. An entry without a value never passes.
#[derive(Clone, Copy)]
pub enum ValueTest<'a> {
    /// Every value passes. Only the levels of the column are read.
    Present,
    /// A function decides.
    Values {
        /// Gets values without nulls, in the type of the column, and returns which of them pass.
        passes: &'a dyn Fn(ArrayRef) -> Result<BooleanBuffer>,
        /// A text that every passing value contains. Empty if none is known.
        part: &'a str,
    },
}

impl LeafPages {
    /// Returns the rows among `rows` that have a value that passes `test`. In a list, one value is
    /// enough. Errors: those of the test, and `Data` for corrupt pages.
    pub fn test(&self, rows: &BooleanBuffer, test: ValueTest) -> Result<BooleanBuffer> {
        let (kept, present) = (self.kept_entries(rows)?, self.entries.present.as_ref());
        let mut found = present.map_or_else(|| kept.clone(), |present| present.and(&kept));
        if let (ValueTest::Values { passes, part }, 1..) = (test, found.count_ones()) {
            let passes = |values: ArrayRef| -> Result<BooleanBuffer> {
                let (count, passed) = (values.len(), passes(values)?);
                let is_complete = passed.len() == count;
                is_complete
                    .then_some(passed)
                    .ok_or_else(|| Error::internal("a test skipped values"))
            };
            let values = match self.passing_by_dictionary(found.count_ones(), &passes, part)? {
                Some(values) => values,
                None => {
                    self.passing_among(present.map_or(kept, |it| found.at(it)), &passes, part)?
                }
            };
            found = match present {
                Some(present) => found.and(&values.spread_over(present)),
                None => found.and(&values),
            };
        }
        let Some(lists) = &self.entries.lists else {
            found.push_run(false, rows.len() - found.len());
            return Ok(found.finish());
        };
        let mut passing = Bits::unset(rows.len());
        found.ones().for_each(|entry| passing.set_word(lists.rows()[entry] as usize, 1));
        Ok(passing.finish())
    }

    /// Returns a bit for each stored value. Returns None if the column has no dictionary, or if
    /// this has more values than the `wanted` ones.
    fn passing_by_dictionary(
        &self,
        wanted: usize,
        passes: &dyn Fn(ArrayRef) -> Result<BooleanBuffer>,
        part: &str,
    ) -> Result<Option<Bits>> {
        let Some(dictionary) = self.dictionary.as_ref().filter(|_| self.form == Form::Codes) else {
            return Ok(None);
        };
        let count = self.pages.iter().map(|page| page.count).sum();
        if memmem::find(&dictionary.bytes, part.as_bytes()).is_none() {
            return Ok(Some(Bits::unset(count)));
        }
        if dictionary.count > wanted {
            return Ok(None);
        }
        let passed = passes(dictionary_values(&self.kind, dictionary)?)?;
        Ok(Some(match passed.count_set_bits() {
            0 => Bits::unset(count),
            _ => passing_codes(&self.pages, &passed.iter().collect::<Vec<_>>())?,
        }))
    }

    /// Returns a bit for each stored value. Only those of `wanted` are decoded and tested.
    fn passing_among(
        &self,
        mut wanted: Bits,
        passes: &dyn Fn(ArrayRef) -> Result<BooleanBuffer>,
        part: &str,
    ) -> Result<Bits> {
        if self.form == Form::Texts && !part.is_empty() {
            wanted = wanted.and(&containing(&self.pages, part)?);
        }
        let entries = wanted.count_ones();
        if entries == 0 {
            return Ok(wanted);
        }
        let places = (entries < wanted.len()).then(|| wanted.ones().map(|at| at as u32).collect());
        let values = self.values(&Wanted { places, entries, present: None })?;
        Ok(Bits::of(&passes(values)?).spread_over(&wanted))
    }
}
