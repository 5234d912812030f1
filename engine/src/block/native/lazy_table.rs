//! [`LazyTable`]: the resources of a block, which are unpacked when a query first needs them.

use std::{fmt, ops::Deref, sync::LazyLock};

use crate::spans::shared::Shared;

/// The memory of a table, in per cent of the bytes of its entries. A table also keeps the places of
/// the entries, and the values of a few keys.
const MEMORY_PERCENT: usize = 150;

/// A [`Shared`] that is made at its first use.
pub struct LazyTable {
    table: LazyLock<Shared, Box<dyn FnOnce() -> Shared + Send>>,
    memory_bytes: usize,
}

impl LazyTable {
    /// Returns the table that `unpack` makes. Its entries have `entry_bytes` together.
    pub(super) fn unpacked_by(
        entry_bytes: usize,
        unpack: impl FnOnce() -> Shared + Send + 'static,
    ) -> Self {
        Self {
            table: LazyLock::new(Box::new(unpack)),
            memory_bytes: entry_bytes * MEMORY_PERCENT / 100,
        }
    }

    /// Estimates the memory of the unpacked table, without unpacking it.
    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }
}

impl From<Shared> for LazyTable {
    fn from(table: Shared) -> Self {
        let memory_bytes = table.memory_bytes();
        Self { table: LazyLock::new(Box::new(|| table)), memory_bytes }
    }
}

impl Deref for LazyTable {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.table
    }
}

impl fmt::Debug for LazyTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.table.fmt(f)
    }
}
