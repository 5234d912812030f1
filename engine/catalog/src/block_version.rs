//! The version of new blocks. A process writes only blocks that all readers of its store understand.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Catalog;

/// The version in the `index` of a block. See "Version 2" in `engine/FORMAT.md`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BlockVersion {
    /// All releases read it.
    V1 = 1,
    /// Stores rare attributes only once. 0.5.0 and earlier releases refuse it.
    #[default]
    V2 = 2,
}

/// Returns the newest version that may be written now.
pub(super) struct AllowedVersion(Box<dyn Fn() -> BlockVersion + Send + Sync>);

impl fmt::Debug for AllowedVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AllowedVersion").finish_non_exhaustive()
    }
}

impl Catalog {
    /// Sets the function that decides [`block_version`](Self::block_version). Only the first call counts.
    pub fn allow_block_version(&self, allowed: impl Fn() -> BlockVersion + Send + Sync + 'static) {
        self.allowed_version.get_or_init(|| AllowedVersion(Box::new(allowed)));
    }

    /// Returns the newest version that a block may get now. Until another is allowed, this is the first.
    pub fn block_version(&self) -> BlockVersion {
        self.allowed_version.get().map_or(BlockVersion::V1, |allowed| allowed.0())
    }
}
