//! The attributes of which a query has already seen too many values.
//!
//! The answer has only the totals of such an attribute, whatever the other row groups contain. So
//! these need not decode, count or cache its values.

use std::{collections::BTreeSet, sync::Arc};

use skein_base::error::Result;

use super::labels::counts_of;
use crate::partial::Partial;

/// A set of attributes, each named by the encoded labels of its series. Clones are cheap.
#[derive(Debug, Clone, Default)]
pub struct HighCardinality(Arc<BTreeSet<Box<[u8]>>>);

impl HighCardinality {
    /// Adds the attributes of which `partial` has only totals.
    pub(crate) fn learn(&mut self, partial: &Partial) {
        partial.keys_of_totals().for_each(|key| self.insert(key));
    }

    pub(super) fn insert(&mut self, key: &[u8]) {
        if !self.0.contains(key) {
            Arc::make_mut(&mut self.0).insert(key.into());
        }
    }

    /// Makes `partial` count only the totals of these attributes. Errors: `Exhausted`.
    pub(crate) fn apply(&self, partial: &mut Partial) -> Result<()> {
        for key in self.0.iter() {
            let place = partial.place_of_key(key)?;
            counts_of(partial, place)?.keep_only_totals();
        }
        Ok(())
    }

    /// Returns true if `other` has all of these attributes.
    pub(crate) fn is_subset(&self, other: &Self) -> bool {
        self.0.is_subset(&other.0)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.0.iter().map(|key| size_of::<Box<[u8]>>() + key.len()).sum()
    }
}
