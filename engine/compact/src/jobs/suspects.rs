//! The section `suspects` of a segment: hashes of traces that may have parts in segments beyond the lookback window.
//! A segment merge writes it, and the next indexing job patches these traces. The hashes ascend, and each takes
//! eight bytes in little-endian order.

use skein_base::{error::Result, tenant::TenantId};
use skein_catalog::{
    manifest::IndexSegment,
    segment::{IndexSegments, Section, SegmentWriter},
};

/// The most suspects of a segment. An indexing job needs some 200 bytes of memory for each.
pub(super) const SUSPECTS_MAX: usize = 1 << 20;

/// Returns the suspects of a segment. Errors: those of the store, `Data`.
pub(super) async fn read(
    segments: &IndexSegments,
    tenant: &TenantId,
    segment: &IndexSegment,
) -> Result<Vec<u64>> {
    let Some(section) = segment.suspects else { return Ok(Vec::new()) };
    let bytes = segments.bytes(tenant, segment, section).await?;
    Ok(bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect())
}

/// Appends the section with `hashes`, which must ascend. Returns None if there are none.
pub(super) fn write(hashes: &[u64], out: &mut SegmentWriter) -> Option<Section> {
    let bytes: Vec<u8> = hashes.iter().flat_map(|hash| hash.to_le_bytes()).collect();
    (!bytes.is_empty()).then(|| out.append(&bytes))
}
