//! Verifies index segments.

use std::sync::Arc;

use object_store::{ObjectStore, ObjectStoreExt, path::Path};
use serde::Deserialize;
use skein_base::{
    error::{ErrorKind, Result},
    tenant::TenantId,
};
use skein_catalog::{
    BlockMeta,
    accounting::{Loss, shortfall},
    manifest::{DiscardedBy, IndexSegment, Manifest},
    meta::{DATA_NAME, exists, read_meta, tenant_path},
    segment::{IndexSegments, SegmentWriter, segment_path},
};
use skein_spans::BlockId;
use skein_store::corruption;
use skein_summary::{
    calls::CallDirectory,
    names,
    tables::{TableDirectory, TableReader, migration::OldDirectory},
};

use super::{Finding, Integrity, ObjectKind, Problem, Verdict, Verifier, items::Target};
use crate::read_only::ReadOnly;

/// Verifies all sections that `segment` names, and the chunks that these refer to. They have had
/// checksums in all versions. Does not use the disk cache. Cost: a request per section and chunk.
/// Errors: `Data` if the object is corrupt or missing, and those of the store.
pub async fn verify_segment(
    store: &Arc<dyn ObjectStore>,
    tenant: &TenantId,
    segment: &IndexSegment,
) -> Result<Integrity> {
    let segments = IndexSegments::new(Arc::new(ReadOnly::new(store.clone(), Arc::new(()))), 0);
    let mut sections = vec![segment.blocks];
    sections.extend(segment.hidden.into_iter().chain(segment.suspects));
    if let Some(section) = segment.names {
        sections.extend(names::chunks_of(&segments, tenant, segment, section).await?);
    }
    let reader = TableReader { segments: &segments, tenant, segment };
    for section in [segment.rollup, segment.corrections] {
        sections.extend(OldDirectory::read(reader, section).await?.sections());
    }
    let batches = reader.span_directory().await?;
    sections.extend(batches.0.iter().flat_map(|batch| [batch.body, batch.head]));
    let discarded = DiscardedBy::ALL.map(|by| Some(segment.discarded_tables(by)?.directory));
    for section in segment.table_directory().into_iter().chain(discarded.into_iter().flatten()) {
        let directory = segments.section::<TableDirectory>(tenant, segment, section).await?;
        let parts = directory.chunks.iter().flat_map(|chunk| chunk.parts);
        sections.extend(parts.filter(|part| part.bytes > 0));
    }
    if let Some(table) = segment.call_table() {
        let directory = segments.section::<CallDirectory>(tenant, segment, table.directory).await?;
        sections.extend(directory.0.iter().map(|(_, section)| *section));
        sections.extend(table.totals.map(|totals| totals.section));
    }
    for section in sections {
        segments.bytes(tenant, segment, section).await?;
    }
    let mut all_postings: Vec<_> = segment.traces.iter().map(|part| part.postings).collect();
    all_postings.extend(segment.values);
    for postings in all_postings {
        let mut cursor = segments.cursor(tenant, segment, &postings);
        while cursor.next_bucket().await?.is_some() {}
    }
    Ok(Integrity::Verified)
}

/// Verifies all bytes of the object `path`. Its checksums would hold under any name, so this also
/// returns whether it was written as the segment `id`. If not, it may still be a copy that a repair
/// has made, which only the manifest can tell. Errors: those of [`SegmentWriter::verify`].
async fn verify_whole(
    store: &dyn ObjectStore,
    path: &Path,
    id: BlockId,
) -> Result<(Integrity, bool)> {
    #[derive(Deserialize)]
    struct JobReport {
        id: BlockId,
    }
    let (integrity, report) = SegmentWriter::verify_with_report(store, path).await?;
    Ok((integrity, serde_json::from_slice::<JobReport>(&report).is_ok_and(|it| it.id == id)))
}

impl Verifier {
    pub(super) async fn verify_named_segment(&self, tenant: &TenantId, id: BlockId) -> Verdict {
        let (path, mut verdict) = (segment_path(tenant, id), Verdict::default());
        let whole = verify_whole(&*self.store, &path, id).await;
        let is_intact = matches!(whole, Ok((Integrity::Verified, true)));
        let whole = whole.map(|(integrity, _)| integrity);
        if is_intact {
            verdict.add(&path, ObjectKind::Segment, whole);
            return verdict;
        }
        // Only the sections show whether queries are affected.
        let sections = async {
            let segments =
                self.manifest(tenant).await?.map(|manifest| manifest.segments).unwrap_or_default();
            let Some(segment) = segments.into_iter().find(|it| it.id == id) else {
                return Ok(None);
            };
            self.store.head(&path).await?;
            verify_segment(&self.store, tenant, &segment).await.map(Some)
        };
        match (whole, sections.await) {
            (_, Err(error)) => verdict.add(&path, ObjectKind::Segment, Err(error)),
            (Ok(_), Ok(Some(integrity))) => verdict.add(&path, ObjectKind::Segment, Ok(integrity)),
            (Err(error), Ok(_)) if error.kind() == ErrorKind::NotFound => {}
            (whole, Ok(_)) => verdict.add(&path, ObjectKind::UnusedSegment, whole),
        }
        if verdict
            .findings
            .iter()
            .any(|it| it.kind == ObjectKind::Segment && it.problem != Problem::Unreadable)
        {
            let (directory, kind) = (tenant_path(tenant), ObjectKind::IndexedBlocks);
            match Box::pin(self.lost_with(tenant, id)).await {
                Ok(None) => {}
                Ok(Some(Loss { blocks, spans })) => {
                    let detail = format!(
                        "{spans} spans in {blocks} of the blocks of index segment {id} are lost"
                    );
                    verdict.findings.push(Finding {
                        object: directory.to_string(),
                        kind,
                        problem: Problem::Missing,
                        detail,
                    });
                }
                Err(error) => verdict.add(&directory, kind, Err(error)),
            }
        }
        verdict
    }

    /// Verifies that the object `path` is an intact replica of the segment `id`.
    pub(super) async fn verify_replica(
        &self,
        tenant: &TenantId,
        path: &Path,
        id: BlockId,
    ) -> Result<Integrity> {
        let (integrity, is_original) = verify_whole(&*self.store, path, id).await?;
        let manifest = if is_original { None } else { self.manifest(tenant).await? };
        let segments = manifest.map(|manifest| manifest.segments).unwrap_or_default();
        let Some(segment) = segments.iter().find(|it| it.id == id) else { return Ok(integrity) };
        let size = self.store.head(path).await?.size;
        let sections = [Some(segment.blocks), segment.rollup, segment.corrections];
        for section in sections.into_iter().flatten().filter(|it| it.bytes > 0) {
            let range = section.offset..section.offset.saturating_add(section.bytes);
            if range.end > size
                || crc32fast::hash(&self.store.get_range(path, range).await?) != section.crc
            {
                return Err(corruption::found(path, "it has the bytes of another index segment"));
            }
        }
        Ok(integrity)
    }

    /// Compares the totals of a segment that cannot name its blocks with the blocks in the store.
    async fn lost_with(&self, tenant: &TenantId, id: BlockId) -> Result<Option<Loss>> {
        let Some(manifest) = self.manifest(tenant).await? else { return Ok(None) };
        let Some(segment) = manifest.segments.iter().find(|it| it.id == id) else {
            return Ok(None);
        };
        if self.segments.blocks(tenant, segment).await.is_ok() {
            return Ok(None);
        }
        Ok(shortfall(
            std::slice::from_ref(segment),
            &self.unclaimed_blocks(tenant, &manifest).await?,
        ))
    }

    /// Returns the live blocks that no readable segment names. Cost: two requests for each.
    async fn unclaimed_blocks(
        &self,
        tenant: &TenantId,
        manifest: &Manifest,
    ) -> Result<Vec<Arc<BlockMeta>>> {
        let mut known = self.unclaimed.lock().await;
        if let Some((_, blocks)) = known.as_ref().filter(|(write, _)| *write == manifest.write) {
            return Ok(blocks.clone());
        }
        let mut blocks = Vec::new();
        for item in self.items_of(tenant).await? {
            let (Target::Block(_, id), None) = (item.target(), item.serial) else { continue };
            let meta = match read_meta(&*self.store, tenant, id).await {
                Err(error) if error.is_damage() => continue,
                meta => meta?,
            };
            if exists(&*self.store, &meta.object_path(DATA_NAME)).await? {
                blocks.push(Arc::new(meta));
            }
        }
        *known = Some((manifest.write, blocks.clone()));
        Ok(blocks)
    }
}
