//! Conditional writes of kept lists, deletions and retention records.

use bytes::Bytes;
use object_store::{ObjectStore, UpdateVersion, path::Path};
use skein_base::error::{Error, Result};
use skein_store::swap::{ConditionalWriter, Swap};

use super::manifest::CATALOG_FOLDER;

/// How often a change is tried while other processes change the same object.
pub const TRIES_MAX: usize = 16;

/// Returns a writer that probes the store below `@catalog/`.
pub fn writer() -> ConditionalWriter {
    ConditionalWriter::new(Path::parse(CATALOG_FOLDER).expect("the text is a valid path"))
}

/// Works like [`ConditionalWriter::write`], for objects that change too rarely to keep a writer.
/// Returns false if another process was faster.
pub(super) async fn write_if_unchanged(
    store: &dyn ObjectStore,
    path: &Path,
    bytes: Bytes,
    seen: Option<&UpdateVersion>,
) -> Result<bool> {
    Ok(writer().write(store, path, bytes, seen).await? == Swap::Done)
}

/// Returns the error for an object that has changed during each of [`TRIES_MAX`] tries.
pub fn changes_too_often(path: &Path) -> Error {
    Error::unavailable(format!("failed to update {path}: too many concurrent writes; try again"))
}
