//! Divides the chunks and pages of a query among its shards, and fetches them.

use std::hash::{DefaultHasher, Hash, Hasher};

use futures::{
    FutureExt, StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use skein_base::{
    error::{Error, Result},
    memory::Reservation,
};
use skein_catalog::ranges::Ranges;
use skein_series::cache::Origin;
use skein_source::{indexed::IndexedPart, set::SourceSet};
use skein_summary::tables::{ChunkParts, TableChunk, TableReader};

use super::{CHEAP_ROWS, CoveredSegment, FetchedChunk, HELD, TableScan, span_pages::PageRead};
use crate::scan::Partition;

/// The chunks that a partition fetches at the same time, and the most memory of these.
const CHUNKS_AT_ONCE: usize = 16;
const FETCHED_BYTES_MAX: usize = 32 << 20;

pub(super) type FetchedChunks = BoxStream<'static, Result<FetchedChunk>>;

/// Table rows that go to one shard, and whose series are cached together.
#[derive(Clone, Copy)]
pub(super) enum TableRead<'a> {
    Chunk(&'a CoveredSegment, &'a TableChunk),
    /// Pages of one batch.
    Pages(&'a [PageRead]),
}

impl TableRead<'_> {
    /// Returns the number of chunks that [`fetch_all`] yields for it.
    pub(super) fn chunks(self) -> usize {
        match self {
            Self::Chunk(..) => 1,
            Self::Pages(pages) => pages.len(),
        }
    }

    /// Identifies the rows that count, and returns their seconds. None if caching would save little.
    pub(super) fn origin(self) -> Option<(Origin, Ranges)> {
        let mut hasher = DefaultHasher::new();
        let (segment, seconds) = match self {
            Self::Chunk(_, chunk) if chunk.rows < CHEAP_ROWS => return None,
            Self::Chunk(own, chunk) => {
                let seconds = own.cover.seconds_in(chunk);
                (chunk.parts, &seconds).hash(&mut hasher);
                (own.segment.id, seconds)
            }
            Self::Pages(pages) => {
                pages.iter().for_each(|page| page.hash_rows(&mut hasher));
                let first = pages.first()?;
                (first.segment().id, first.seconds())
            }
        };
        Some((Origin::Table(segment, hasher.finish()), seconds))
    }
}

impl TableScan {
    /// Returns the reads of the shard `part`, each with at most `pages_max` pages. Checksums choose the
    /// shard, so a read stays with its worker, and that worker's cache, when the time range moves.
    pub(super) fn reads_of(&self, part: &IndexedPart, pages_max: usize) -> Vec<TableRead<'_>> {
        let (shard, shards) = (u64::from(part.shard.0), u64::from(part.shard.1.max(1)));
        let (is_own, mut reads) = (|number: u64| number % shards == shard, Vec::new());
        for own in &self.segments {
            let chunks = own.cover.chunks.iter().filter(|it| is_own(it.parts[0].crc.into()));
            reads.extend(chunks.map(|chunk| TableRead::Chunk(own, chunk)));
        }
        for (_, pages) in self.pages.runs().filter(|it| is_own(it.0)) {
            reads.extend(pages.chunks(pages_max).map(TableRead::Pages));
        }
        reads
    }
}

/// Returns the chunks of `reads`, in their order. Cost: one request per part of a chunk. Errors: those of
/// index segments, `Exhausted`.
pub(super) fn fetch_all(
    reads: &[TableRead<'_>],
    sources: &SourceSet,
    parts: ChunkParts,
    partition: &Partition,
) -> Result<FetchedChunks> {
    let (mut fetches, mut largest) = (Vec::new(), 1_usize);
    for &read in reads {
        match read {
            TableRead::Chunk(own, place) => {
                largest = largest.max(parts.memory_bytes(place));
                fetches.push(fetch_chunk(own, place.clone(), sources, parts, partition.clone())?);
            }
            TableRead::Pages(pages) => {
                for page in pages {
                    largest = largest.max(page.memory_bytes());
                    fetches.push(page.fetch(sources, partition)?);
                }
            }
        }
    }
    let at_once = (FETCHED_BYTES_MAX / largest).clamp(1, CHUNKS_AT_ONCE);
    Ok(stream::iter(fetches).buffered(at_once).boxed())
}

fn fetch_chunk(
    own: &CoveredSegment,
    place: TableChunk,
    sources: &SourceSet,
    parts: ChunkParts,
    partition: Partition,
) -> Result<BoxFuture<'static, Result<FetchedChunk>>> {
    let (segment, cover) = (own.segment.clone(), own.cover.clone());
    let (segments, tenant) = (sources.segments()?.clone(), sources.tenant().clone());
    let fetch = async move {
        let held = Reservation::new(HELD, partition.pool());
        held.grow(parts.memory_bytes(&place))?;
        let reader = TableReader { segments: &segments, tenant: &tenant, segment: &segment };
        let chunk = reader.chunk(place.clone(), parts).await?;
        for bytes in parts.stored_bytes(&place) {
            partition.metrics.read(bytes);
        }
        Ok::<_, Error>(FetchedChunk { cover, chunk, held })
    };
    Ok(fetch.boxed())
}
