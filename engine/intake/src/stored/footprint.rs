//! The bytes that the spans of a time range take in the object store, by the kind of structure.

use std::collections::HashMap;

use futures::{FutureExt, TryStreamExt, future::try_join_all};
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt, path::Path};
use skein_base::error::Result;
use skein_catalog::{
    manifest::{IndexSegment, manifest_path},
    meta::{DATA_NAME, block_path},
    replicas::replicas_path,
    segment::segments_path,
};

use super::population::{Block, Population};

/// The most block folders that are listed. They stand for the others.
const LISTED_BLOCKS_MAX: usize = 64;

/// Stored bytes.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Footprint {
    /// The data files of blocks.
    pub(super) data: f64,
    /// Their indexes, bloom filters and metas, which grow with the traces and resources.
    pub(super) block_indexes: f64,
    /// The postings of trace ids in index segments.
    pub(super) trace_postings: f64,
    /// The postings of values, which grow with the distinct values.
    pub(super) value_postings: f64,
    /// The lists of attribute values for autocompletion.
    pub(super) names: f64,
    /// The rest of the catalog, mostly rollups.
    pub(super) rollups: f64,
}

impl Footprint {
    /// Cost: one round of listings, whose number has a bound. Errors: those of the store.
    pub(super) async fn of(population: &Population<'_>) -> Result<Self> {
        let Population { blocks, sources, .. } = population;
        let data: f64 = blocks.iter().map(|block| block.data_bytes).sum();
        let mut footprint = Self { data, ..Self::default() };
        let Some(segments) = sources.resolver().segments() else { return Ok(footprint) };
        let store = segments.store();
        footprint.block_indexes = data * index_ratio(store, blocks).await?;
        let Some(part) = sources.indexed() else { return Ok(footprint) };
        let tenant = sources.tenant();
        let mut objects = list(store, segments_path(tenant)).await?;
        objects.extend(list(store, replicas_path(tenant)).await?);
        let mut sizes: HashMap<&str, u64> = HashMap::new();
        for object in &objects {
            *sizes.entry(object.location.filename().unwrap_or_default()).or_default() +=
                object.size;
        }
        let mut indexed: Vec<(u64, f64)> =
            blocks.iter().filter_map(|it| Some((it.serial?, it.data_bytes))).collect();
        indexed.sort_by_key(|(serial, _)| *serial);
        for segment in &part.segments {
            let bytes = sizes.get(segment.id.to_string().as_str()).copied().unwrap_or(0);
            footprint.add_segment(segment, bytes as f64, fraction_of(segment, &indexed));
        }
        if !indexed.is_empty() {
            footprint.rollups += store.head(&manifest_path(tenant)).await?.size as f64;
        }
        Ok(footprint)
    }

    /// Adds a `fraction` of a segment whose objects have `bytes`.
    fn add_segment(&mut self, segment: &IndexSegment, bytes: f64, fraction: f64) {
        let traces = segment.traces.iter().map(|part| part.postings.bytes).sum::<u64>() as f64;
        let values = segment.values.as_ref().map_or(0, |postings| postings.bytes) as f64;
        let names = segment.names.map_or(0, |section| section.bytes) as f64;
        self.trace_postings += fraction * traces;
        self.value_postings += fraction * values;
        self.names += fraction * names;
        self.rollups += fraction * (bytes - traces - values - names).max(0.0);
    }

    pub(super) fn total(&self) -> f64 {
        self.parts().iter().sum()
    }

    /// Returns the fields in their order.
    pub(super) fn parts(&self) -> [f64; 6] {
        [
            self.data,
            self.block_indexes,
            self.trace_postings,
            self.value_postings,
            self.names,
            self.rollups,
        ]
    }

    pub(super) fn scaled(&self, factor: f64) -> Self {
        let [data, block_indexes, trace_postings, value_postings, names, rollups] =
            self.parts().map(|bytes| bytes * factor);
        Self { data, block_indexes, trace_postings, value_postings, names, rollups }
    }
}

/// Returns the fraction of a segment that belongs to the `indexed` blocks, which are serials and bytes.
fn fraction_of(segment: &IndexSegment, indexed: &[(u64, f64)]) -> f64 {
    // After downsampling, a segment may have only rollups left.
    if segment.totals.bytes == 0 {
        return 1.0;
    }
    let position = |serial: u64| indexed.partition_point(|(other, _)| *other < serial);
    let ranges = segment.serials.ranges().iter();
    let own = ranges.flat_map(|serials| &indexed[position(serials.start)..position(serials.end)]);
    (own.map(|(_, bytes)| bytes).sum::<f64>() / segment.totals.bytes as f64).min(1.0)
}

/// Returns the bytes that blocks have beside each byte of their data files.
async fn index_ratio(store: &dyn ObjectStore, blocks: &[Block]) -> Result<f64> {
    let step = blocks.len().div_ceil(LISTED_BLOCKS_MAX).max(1);
    let mut listings = Vec::new();
    for block in blocks.iter().step_by(step) {
        listings.push(list(store, block_path(&block.meta.tenant, block.meta.id)).boxed());
    }
    let mut data = 0_u64;
    let mut others = 0_u64;
    for object in try_join_all(listings).await?.into_iter().flatten() {
        let is_data = object.location.filename() == Some(DATA_NAME);
        *(if is_data { &mut data } else { &mut others }) += object.size;
    }
    Ok(if data == 0 { 0.0 } else { others as f64 / data as f64 })
}

async fn list(store: &dyn ObjectStore, folder: Path) -> Result<Vec<ObjectMeta>> {
    Ok(store.list(Some(&folder)).try_collect::<Vec<ObjectMeta>>().await?)
}
