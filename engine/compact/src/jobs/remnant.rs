//! Writes the remnant of a segment whose blocks are indexed again: a segment without blocks that
//! keeps its deletion vectors for other segments. So these stay as they are.

use std::sync::Arc;

use object_store::ObjectStore;
use skein_base::{error::Result, tenant::TenantId};
use skein_catalog::{
    manifest::{IndexSegment, Manifest},
    ranges::Ranges,
    segment::{Blocks, DeletionVectors, IndexSegments, SegmentWriter},
};
use skein_spans::BlockId;
use skein_summary::tables::TableReader;

use super::{HIDES_MAX, migration::rollups::keep_corrections};

/// Writes the remnant of `segment`, which `manifest` no longer has. With `has_gaps`, it tells queries that
/// the counts of its times are incomplete. Returns None if nothing has to stay. Errors: `Data` if
/// the hidden rows or the corrections cannot be read, and those of the store.
pub(crate) async fn write_remnant(
    store: &Arc<dyn ObjectStore>,
    tenant: &TenantId,
    manifest: &Manifest,
    segment: &IndexSegment,
    has_gaps: bool,
) -> Result<Option<IndexSegment>> {
    let (segments, id) = (IndexSegments::new(store.clone(), 0), BlockId::random());
    let mut hidden = DeletionVectors::clone(&*segments.hidden(tenant, segment).await?);
    hidden.0.retain(|&serial, _| manifest.segment_of(serial).is_some());
    let mut out = SegmentWriter::new(store.clone(), tenant, id);
    let reader = TableReader { segments: &segments, tenant, segment };
    let corrections = keep_corrections(reader, manifest, &mut out).await?;
    let corrected = corrections.map(|_| segment.hides.clone()).unwrap_or_default();
    if hidden.0.is_empty() && corrections.is_none() && !has_gaps {
        return Ok(None);
    }
    let remnant = IndexSegment {
        id,
        first_arrival_unix_nano: segment.first_arrival_unix_nano,
        last_arrival_unix_nano: segment.last_arrival_unix_nano,
        times: segment.times.clone(),
        hides: Ranges::of(hidden.0.keys().copied()).with(&corrected).coarsened(HIDES_MAX),
        blocks: out.append(&Blocks::default().encode()?),
        hidden: if hidden.0.is_empty() { None } else { Some(out.append(&hidden.encode()?)) },
        corrections,
        void_corrections: segment.void_corrections.common(&corrected),
        has_gaps,
        purged_of: segment.purged_of.clone(),
        clean_of: segment.clean_of.clone(),
        ..IndexSegment::default()
    };
    out.finish(b"{}").await?;
    Ok(Some(remnant))
}
