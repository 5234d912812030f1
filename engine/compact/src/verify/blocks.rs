//! Verifies the directory of a block.

use std::{panic::AssertUnwindSafe, sync::Arc};

use futures::FutureExt;
use object_store::{ObjectStore, ObjectStoreExt};
use skein_base::{
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};
use skein_blocks::{
    native::verify::{DataChecksums, verify_bloom},
    open_block::{Bloom, OpenBlock},
    tempo::slices::TempoSlices,
};
use skein_catalog::{
    BlockMeta,
    meta::{
        COMPACTED_META_NAME, DATA_NAME, INDEX_NAME, META_NAME, bloom_name, object_path,
        read_verified,
    },
};
use skein_spans::{BlockId, TraceId};
use skein_store::corruption;

use super::{Depth, Integrity, ObjectKind, Problem, Verdict, Verifier};
use crate::{ids::read_trace_ids, read_only::ReadOnly};

/// A Tempo block is decoded in slices of about this many spans.
const SLICE_SPANS: u64 = 65_536;

/// Reads and verifies `data.parquet`, `index` and the bloom filters of a block, without the disk
/// cache. A block without checksums is decoded instead, one row group at a time. Errors: `Data`,
/// which names the first corrupt or missing object; `Unreadable`; `Unavailable` if the store fails.
pub async fn verify_block(store: &Arc<dyn ObjectStore>, meta: &BlockMeta) -> Result<Integrity> {
    let plain = store.clone();
    let store: Arc<dyn ObjectStore> = Arc::new(ReadOnly::new(store.clone(), Arc::new(())));
    let mut verdict = Verdict::default();
    verify_content(&store, meta, Depth::Full, &mut verdict).await;
    let Some(first) = verdict.findings.first() else {
        return Ok(Integrity::of(verdict.without_checksum == 0));
    };
    let (object, detail) = (&first.object, &first.detail);
    Err(match first.problem {
        Problem::Corrupt | Problem::Unsupported => {
            Error::data(format!("{object} is corrupt: {detail}"))
        }
        Problem::Missing => Error::data(format!("{object} is missing")),
        Problem::Unreadable => first.diagnose(&*plain).await,
    })
}

async fn verify_content(
    store: &Arc<dyn ObjectStore>,
    meta: &BlockMeta,
    depth: Depth,
    verdict: &mut Verdict,
) {
    if !meta.parts.is_empty() {
        return;
    }
    let data = meta.object_path(DATA_NAME);
    if meta.tempo.is_some() {
        verdict.add(&data, ObjectKind::Block, decode(store, meta, depth).await);
        if depth == Depth::Checksums {
            return;
        }
    } else {
        let index = meta.object_path(INDEX_NAME);
        match DataChecksums::read(&**store, meta).await {
            Ok(checksums) => {
                let mut result = checksums.verify_data(store, meta).await;
                let has_checksums = !matches!(result, Ok(Integrity::NoChecksum));
                if !has_checksums {
                    result = decode(store, meta, depth).await;
                }
                verdict.add(&data, ObjectKind::Block, result);
                verdict.add(&index, ObjectKind::Block, Ok(Integrity::of(has_checksums)));
            }
            Err(error) => {
                verdict.add(&index, ObjectKind::Block, Err(error));
                if let Err(error) = store.head(&data).await {
                    verdict.add(&data, ObjectKind::Block, Err(error.into()));
                }
            }
        }
    }
    for shard in 0..meta.bloom_shards {
        let path = meta.object_path(&bloom_name(shard));
        let verifying = async {
            if meta.tempo.is_none() {
                return verify_bloom(&**store, meta, shard).await;
            }
            let bloom = Bloom::parse(meta, &store.get(&path).await?.bytes().await?);
            bloom.map(|_| Integrity::NoChecksum).map_err(|error| corruption::named(&path, error))
        };
        verdict.add(&path, ObjectKind::Bloom, verifying.await);
    }
}

/// Checks the size of a data file that has no checksums of ours, and decodes all its columns.
async fn decode(store: &Arc<dyn ObjectStore>, meta: &BlockMeta, depth: Depth) -> Result<Integrity> {
    let (store, meta) = (store.clone(), Arc::new(meta.clone()));
    let path = meta.object_path(DATA_NAME);
    let (size, expected) = (store.head(&path).await?.size, meta.data_bytes);
    if size != expected {
        let problem = format!("it has {size} bytes, but its meta says {expected}");
        return Err(corruption::found(&path, problem));
    }
    if depth == Depth::Checksums {
        return Ok(Integrity::NoChecksum);
    }
    let decoding = async {
        if meta.tempo.is_none() {
            return decode_row_groups(&OpenBlock::open(store, meta).await?).await;
        }
        let slices = TempoSlices::open(store, meta, SLICE_SPANS).await?;
        let count = slices.spans().count();
        for number in 0..count {
            decode_row_groups(&OpenBlock::Tempo(slices.read(number).await?)).await?;
        }
        Ok(())
    };
    // The Parquet library panics on some corrupt files.
    let decoded = AssertUnwindSafe(decoding).catch_unwind().await;
    let decoded = decoded.unwrap_or_else(|_| Err(Error::data("it cannot be decoded")));
    decoded.map(|()| Integrity::NoChecksum).map_err(|error| corruption::named(&path, error))
}

async fn decode_row_groups(block: &OpenBlock) -> Result<()> {
    let (columns, events) = (block.schema().columns(), block.schema().event_columns());
    for group in 0..block.index().row_groups.len() {
        block.read(group, &columns, &events, None).await?;
    }
    Ok(())
}

/// Reports the bloom filters that lack a trace of the block. That of another block has a valid
/// checksum, but hides traces from lookups by id.
async fn compare_blooms(
    store: &Arc<dyn ObjectStore>,
    meta: &BlockMeta,
    verdict: &mut Verdict,
) -> Result<()> {
    let ids = read_trace_ids(store.clone(), Arc::new(meta.clone())).await?;
    for shard in 0..meta.bloom_shards {
        let path = meta.object_path(&bloom_name(shard));
        let bloom = Bloom::parse(meta, &store.get(&path).await?.bytes().await?)?;
        let ids = ids.iter().map(|id| TraceId(id.to_be_bytes()));
        let mut own = ids.filter(|id| Bloom::shard_of(meta, *id) == shard);
        if !own.all(|id| bloom.may_contain(id)) {
            let error = corruption::found(&path, "it lacks traces of its block");
            verdict.add(&path, ObjectKind::Bloom, Err(error));
        }
    }
    Ok(())
}

fn is_not_found<T>(result: &Result<T>) -> bool {
    result.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound)
}

impl Verifier {
    /// Verifies a block. It has a `serial` if the manifest had it when it was listed.
    pub(super) async fn verify_directory(
        &self,
        tenant: &TenantId,
        id: BlockId,
        serial: Option<u64>,
    ) -> Verdict {
        let (path, mut verdict) = (object_path(tenant, id, META_NAME), Verdict::default());
        let meta = match read_verified(&*self.store, tenant, id, META_NAME).await {
            Ok((meta, integrity)) => {
                verdict.add(&path, ObjectKind::Meta, Ok(integrity));
                meta
            }
            Err(error) => match self.indexed(tenant, id, serial).await {
                Ok(Some((meta, is_published))) => {
                    if is_published || error.kind() != ErrorKind::NotFound {
                        verdict.add(&path, ObjectKind::Meta, Err(error));
                    }
                    meta
                }
                Ok(None) if error.kind() == ErrorKind::NotFound => {
                    return self.verify_compacted(tenant, id).await;
                }
                indexed => {
                    verdict.add(&path, ObjectKind::Meta, Err(indexed.err().unwrap_or(error)));
                    return verdict;
                }
            },
        };
        verify_content(&self.store, &meta, self.depth, &mut verdict).await;
        let has_own_blooms = meta.tempo.is_none() && meta.parts.is_empty();
        if self.depth == Depth::Full
            && has_own_blooms
            && verdict.findings.is_empty()
            && let Err(error) = compare_blooms(&self.store, &meta, &mut verdict).boxed().await
        {
            verdict.add(&meta.object_path(INDEX_NAME), ObjectKind::Block, Err(error));
        }
        if verdict.has_missing()
            && is_not_found(&self.store.head(&path).await.map_err(Error::from))
            && matches!(self.indexed(tenant, id, serial).await, Ok(None))
        {
            verdict.excuse_missing();
        }
        verdict
    }

    /// If the current manifest has the block, returns its meta, and whether `meta.json` must exist.
    async fn indexed(
        &self,
        tenant: &TenantId,
        id: BlockId,
        serial: Option<u64>,
    ) -> Result<Option<(BlockMeta, bool)>> {
        let Some(serial) = serial else { return Ok(None) };
        let Some(manifest) = self.manifest(tenant).await? else { return Ok(None) };
        let segment =
            manifest.segment_of(serial).filter(|segment| !segment.dropped.contains(serial));
        let Some(segment) = segment else { return Ok(None) };
        let blocks = match self.segments.blocks(tenant, segment).await {
            Err(error) if error.is_damage() => return Ok(None),
            blocks => blocks?,
        };
        let block = blocks.by_serial(serial).filter(|block| block.meta.id == id);
        Ok(block.map(|block| ((*block.meta).clone(), !manifest.unpublished.contains(serial))))
    }

    /// Verifies a block without `meta.json`. It can be restored as long as it has all its objects.
    async fn verify_compacted(&self, tenant: &TenantId, id: BlockId) -> Verdict {
        let (path, mut verdict) =
            (object_path(tenant, id, COMPACTED_META_NAME), Verdict::default());
        let read = read_verified(&*self.store, tenant, id, COMPACTED_META_NAME).await;
        if is_not_found(&read) {
            let data = self.store.head(&object_path(tenant, id, DATA_NAME)).await;
            return Verdict { is_incomplete: data.is_ok(), ..verdict };
        }
        if let (Ok((meta, _)), Depth::Full) = (&read, self.depth) {
            verify_content(&self.store, meta, self.depth, &mut verdict).await;
        }
        verdict.add(&path, ObjectKind::CompactedBlock, read.map(|(_, integrity)| integrity));
        verdict.excuse_missing();
        verdict.findings.iter_mut().for_each(|finding| finding.kind = ObjectKind::CompactedBlock);
        verdict
    }
}
