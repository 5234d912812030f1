//! `@catalog/copied/<tenant>/<id>`: the copies that an unfinished restore has made. The next restore
//! neither copies nor verifies them again, and deletes the records when it ends.
//!
//! A record is only a hint. It is ignored if it is old, or if the copy has changed since.

use std::{collections::BTreeMap, time::Duration};

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use object_store::{ObjectMeta, path::Path};
use serde::{Deserialize, Serialize};
use skein_base::error::Result;
use skein_catalog::{manifest::catalog_path, records};
use skein_spans::BlockId;

use super::{
    BLOCKS_AT_ONCE, Context,
    inventory::{Inventory, modified_unix_nano},
};
use crate::retention::is_past;

const AGE_MAX: Duration = Duration::from_hours(7 * 24);
/// A record is written after this many copies or bytes.
const RECORD_COPIES: usize = 256;
const RECORD_BYTES: u64 = 4 << 30;

/// A complete copy of a whole block.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Copied {
    pub(super) original: BlockId,
    pub(super) copy: BlockId,
    /// The size of its data, index and bloom filters.
    pub(super) bytes: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    written_unix_nano: u64,
    copies: Vec<Copied>,
}

/// The records of this restore and of earlier ones.
#[derive(Debug, Default)]
pub(super) struct Resumption {
    /// The id of each intact copy of an earlier restore, by the id of its original.
    pub(super) earlier: BTreeMap<BlockId, BlockId>,
    paths: Vec<Path>,
    unsaved: Vec<Copied>,
}

fn prefix(context: &Context) -> Path {
    catalog_path("copied", &context.tenant)
}

impl Resumption {
    /// Finds the copies of earlier restores in `target`. Errors: those of the store.
    pub(super) async fn read(context: &Context, target: &Inventory) -> Result<Self> {
        let store = &*context.store;
        let objects: Vec<ObjectMeta> = store.list(Some(&prefix(context))).try_collect().await?;
        let reads: Vec<_> =
            objects.iter().map(|it| records::read::<Record>(store, &it.location).boxed()).collect();
        let records: Vec<_> = stream::iter(reads).buffered(BLOCKS_AT_ONCE).collect().await;
        let mut earlier = BTreeMap::new();
        for (object, record) in objects.iter().zip(records) {
            let Ok(Some(Record { written_unix_nano, copies })) = record else { continue };
            if is_past(written_unix_nano, AGE_MAX, context.now()) {
                continue;
            }
            for Copied { original, copy, bytes } in copies {
                let directory = target.directory(copy);
                if directory.content_bytes == bytes
                    && directory.content_unix_nano <= modified_unix_nano(object)
                {
                    earlier.insert(original, copy);
                }
            }
        }
        let paths = objects.into_iter().map(|object| object.location).collect();
        Ok(Self { earlier, paths, unsaved: Vec::new() })
    }

    /// Notes a copy, and writes a record if one is due.
    pub(super) async fn add(&mut self, context: &Context, copied: Copied) {
        // The scheduler's own restores delete their copies after an error.
        if context.cancelled.is_some() {
            return;
        }
        self.unsaved.push(copied);
        let bytes: u64 = self.unsaved.iter().map(|it| it.bytes).sum();
        if self.unsaved.len() >= RECORD_COPIES || bytes >= RECORD_BYTES {
            self.save(context).await;
        }
    }

    /// Records the copies that were noted since the last record.
    pub(super) async fn save(&mut self, context: &Context) {
        if self.unsaved.is_empty() {
            return;
        }
        let path = prefix(context).join(BlockId::random().to_string());
        let copies = std::mem::take(&mut self.unsaved);
        let record = Record { written_unix_nano: context.now(), copies };
        if let Err(error) = records::write(&*context.store, &path, &record).await {
            tracing::warn!(tenant = %context.tenant, %error, "failed to record the progress of a restore");
        }
        self.paths.push(path);
    }

    /// Deletes all records. Errors: those of the store.
    pub(super) async fn delete(&self, context: &Context) -> Result<()> {
        let deletes: Vec<_> =
            self.paths.iter().map(|path| records::delete(&*context.store, path).boxed()).collect();
        stream::iter(deletes).buffered(BLOCKS_AT_ONCE).try_collect().await
    }
}
