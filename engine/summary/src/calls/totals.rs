//! The sum of each chunk of a call table. A long time range reads these instead of the chunks.
//!
//! A total is derived from its chunk alone and stored in the same object, so it has no name that the
//! chunk lacks. It is valid while the blocks of its row groups and link targets keep their deletion
//! vectors.

use hashbrown::HashMap;
use skein_base::error::Result;
use skein_catalog::{ranges::Ranges, segment::VisibleBlock};
use twox_hash::XxHash64;

use super::{Edge, GroupCalls, TraceTimes, decode_chunk, encode_chunk, format::write_all};
use crate::{
    bytes::{Reader, corrupt, write_bytes},
    tables::{compressed, decompressed, read_ranges, write_ranges},
};

/// A chunk has no total if more of its links cannot be added up.
const LINKS_MAX: usize = 4_096;

/// The calls of all row groups of a chunk.
#[derive(Debug)]
pub struct ChunkTotal {
    /// The position of the chunk in the directory.
    pub chunk: usize,
    /// The serial and the number of each row group.
    pub groups: Vec<(u64, u32)>,
    /// The calls, as if of one row group without a place. Links to the same index segment are in its
    /// edges, and their targets in its times.
    pub sum: GroupCalls,
    /// The blocks of the row groups and of the counted link targets.
    serials: Ranges,
    /// The hash of the deletion vectors of `serials`.
    fingerprint: u64,
}

impl ChunkTotal {
    /// Adds up `groups`. `blocks` are those of their index segment, by ascending serial. Returns None
    /// if a row group is not current, or if too many links have no target in `blocks`.
    pub fn of(chunk: usize, groups: &[GroupCalls], blocks: &[VisibleBlock]) -> Option<Self> {
        let mut sum = GroupCalls {
            serial: 0,
            group: 0,
            rows: Default::default(),
            hidden: Ranges::default(),
            times: TraceTimes::OF_NONE,
            missing: 0,
            searches: 0,
            edges: Vec::new(),
            links: Vec::new(),
        };
        let mut counts: HashMap<Edge, u64> = HashMap::new();
        let mut serials: Vec<u64> = Vec::new();
        for group in groups {
            serials.push(group.serial);
            sum.times = sum.times.with(group.times);
            sum.missing |= group.missing;
            for (edge, count) in &group.edges {
                *counts.entry(edge.clone()).or_default() += *count;
            }
            for link in &group.links {
                let Some(target) = link.target.as_ref().filter(|it| it.is_in(blocks)) else {
                    sum.links.push(link.clone());
                    continue;
                };
                serials.push(target.serial);
                sum.times = sum.times.with(target.times);
                if let Some(edge) = link.edge() {
                    *counts.entry(edge).or_default() += 1;
                }
            }
            if !group.is_current(blocks) || sum.links.len() > LINKS_MAX {
                return None;
            }
        }
        sum.edges.extend(counts);
        sum.edges.sort_unstable();
        let serials = Ranges::of(serials);
        let fingerprint = fingerprint_of(&serials, blocks)?;
        let groups = groups.iter().map(|it| (it.serial, it.group)).collect();
        Some(Self { chunk, groups, sum, serials, fingerprint })
    }

    /// Returns true if `blocks`, which must ascend by serial, show exactly the counted rows and all
    /// counted link targets.
    pub fn is_current(&self, blocks: &[VisibleBlock]) -> bool {
        fingerprint_of(&self.serials, blocks) == Some(self.fingerprint)
    }

    /// Estimates the memory, without the shared names.
    pub fn memory_bytes(&self) -> usize {
        self.sum.memory_bytes() + size_of_val(&*self.groups) + size_of_val(self.serials.ranges())
    }
}

/// Returns None if `blocks` lack one of `serials`.
fn fingerprint_of(serials: &Ranges, blocks: &[VisibleBlock]) -> Option<u64> {
    let mut bytes = Vec::new();
    for range in serials.ranges() {
        for serial in range.clone() {
            let at = blocks.binary_search_by_key(&serial, |it| it.block.serial).ok()?;
            write_ranges(&mut bytes, &blocks[at].hidden);
        }
    }
    Some(XxHash64::oneshot(0, &bytes))
}

/// Encodes the totals of a call table. Errors: `Internal`.
pub fn encode_totals(totals: Vec<ChunkTotal>) -> Result<Vec<u8>> {
    let (mut headers, mut sums, mut out) = (Vec::new(), Vec::new(), Vec::new());
    for ChunkTotal { chunk, groups, sum, serials, fingerprint } in totals {
        write_ranges(&mut headers, &serials);
        write_all(&mut headers, &[fingerprint, chunk as u64, groups.len() as u64]);
        for (serial, group) in groups {
            write_all(&mut headers, &[serial, u64::from(group)]);
        }
        sums.push(sum);
    }
    write_bytes(&mut out, &compressed(&headers)?);
    out.extend(encode_chunk(&sums)?);
    Ok(out)
}

/// Decodes the totals of a call table. Errors: `Data`.
pub fn decode_totals(bytes: &[u8]) -> Result<Vec<ChunkTotal>> {
    let mut section = Reader(bytes);
    let headers = decompressed(section.bytes()?)?;
    let (mut from, mut totals) = (Reader(&headers), Vec::new());
    for sum in decode_chunk(section.0)? {
        let serials = read_ranges(&mut from)?;
        let (fingerprint, chunk): (u64, usize) = (from.number()?, from.number()?);
        let mut groups: Vec<(u64, u32)> = Vec::new();
        for _ in 0..from.number::<usize>()? {
            groups.push((from.number()?, from.number()?));
        }
        totals.push(ChunkTotal { chunk, groups, sum, serials, fingerprint });
    }
    if from.0.is_empty() { Ok(totals) } else { Err(corrupt()) }
}
