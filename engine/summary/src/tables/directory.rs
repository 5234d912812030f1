//! The section `tables`: which rows the tables count, where their chunks are, and what they lack.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use skein_base::error::Result;
use skein_catalog::{
    ranges::Ranges,
    segment::{Section, SectionContent, VisibleBlock},
};

use super::{
    chunk::{compressed, decompressed},
    layout::TABLES,
};
use crate::bytes::{Reader, corrupt, write_bytes, write_varint};

/// A block that the tables count.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CountedBlock {
    /// The rows that are not counted.
    pub hidden: Ranges,
    /// For each row group its rows, and a superset of the seconds in which its counted spans start.
    pub groups: Vec<(Range<u64>, Ranges)>,
}

impl CountedBlock {
    /// Returns true if all visible rows of `block` are counted.
    pub fn counts_all_of(&self, block: &VisibleBlock) -> bool {
        let meta = &block.block.meta;
        self.groups.len() == meta.row_groups as usize
            && self.groups.last().map_or(0, |(rows, _)| rows.end) == meta.total_spans
            && self.hidden.without(&block.hidden).is_empty()
    }

    /// Returns the numbers of the row groups in which a counted span may start in `seconds`.
    pub fn groups_in(&self, seconds: &Ranges) -> Vec<u32> {
        let all = 0..self.groups.len() as u32;
        all.filter(|&group| self.groups[group as usize].1.meets(seconds)).collect()
    }
}

/// The place of a chunk. Several chunks of a table may have rows of the same slot, and these add up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableChunk {
    pub(super) table: usize,
    /// From its first slot to the end of its last one.
    pub(super) seconds: Range<u64>,
    /// The number of rows.
    pub rows: u64,
    /// The size of each part before compression.
    pub(super) plain_bytes: [u64; 4],
    /// The counts, the durations, the exemplars and the spreads. Version 3 has no bytes for the last.
    pub parts: [Section; 4],
}

/// The position of the spreads among the parts of a chunk.
const SPREADS: usize = 3;

impl TableChunk {
    pub(super) fn has_spreads(&self) -> bool {
        self.parts[SPREADS].bytes > 0
    }

    fn write_part(&self, out: &mut Vec<u8>, at: usize) {
        let part = self.parts[at];
        for number in [self.plain_bytes[at], part.offset, part.bytes, u64::from(part.crc)] {
            write_varint(out, number);
        }
    }

    fn read_part(&mut self, from: &mut Reader<'_>, at: usize) -> Result<()> {
        self.plain_bytes[at] = from.number()?;
        self.parts[at] =
            Section { offset: from.number()?, bytes: from.number()?, crc: from.number()? };
        Ok(())
    }
}

/// A table, the stored value of a service's name, and a dimension that the service has lost there.
pub(super) type DroppedDimension = (usize, Arc<[u8]>, Arc<str>);

/// The section `tables`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TableDirectory {
    /// By serial.
    pub members: BTreeMap<u64, CountedBlock>,
    /// The chunks of all tables.
    pub chunks: Vec<TableChunk>,
    /// For each table, the seconds in which it lacks rows.
    pub(super) missing: [Ranges; TABLES.len()],
    /// The seconds in which dimensions were dropped.
    pub(super) dropped: BTreeMap<DroppedDimension, Ranges>,
    /// The seconds with spans that version 3 has counted. Their rows lack the newer dimensions, and their
    /// spreads are estimates.
    pub legacy: Ranges,
}

impl TableDirectory {
    /// Returns the seconds in which the tables may count rows that are not visible in `blocks`. These
    /// must be all blocks that the segment still has, by ascending serial. Returns None if the tables
    /// are of no use, because rows have become visible again.
    pub fn stale_seconds(&self, blocks: &[VisibleBlock]) -> Option<Ranges> {
        let mut stale: Vec<Range<u64>> = Vec::new();
        for (serial, member) in &self.members {
            let gone = match blocks.binary_search_by_key(serial, |it| it.block.serial) {
                Ok(at) if !member.counts_all_of(&blocks[at]) => return None,
                Ok(at) => Some(blocks[at].hidden.without(&member.hidden)),
                Err(_) => None,
            };
            for (rows, seconds) in &member.groups {
                if gone.as_ref().is_none_or(|gone| gone.overlaps(rows)) {
                    stale.extend_from_slice(seconds.ranges());
                }
            }
        }
        Some(stale.into_iter().collect())
    }

    pub(super) fn encode(&self) -> Result<Vec<u8>> {
        let mut out = Vec::new();
        write_varint(&mut out, self.members.len() as u64);
        for (&serial, member) in &self.members {
            write_varint(&mut out, serial);
            write_ranges(&mut out, &member.hidden);
            write_varint(&mut out, member.groups.len() as u64);
            for (rows, seconds) in &member.groups {
                write_varint(&mut out, rows.end - rows.start);
                write_ranges(&mut out, seconds);
            }
        }
        write_varint(&mut out, self.chunks.len() as u64);
        for chunk in &self.chunks {
            let TableChunk { table, seconds, rows, .. } = chunk;
            for number in [*table as u64, seconds.start, seconds.end - seconds.start, *rows] {
                write_varint(&mut out, number);
            }
            (0..SPREADS).for_each(|at| chunk.write_part(&mut out, at));
        }
        self.missing.iter().for_each(|seconds| write_ranges(&mut out, seconds));
        write_varint(&mut out, self.dropped.len() as u64);
        for ((table, service, dimension), seconds) in &self.dropped {
            write_varint(&mut out, *table as u64);
            write_bytes(&mut out, service);
            write_bytes(&mut out, dimension.as_bytes());
            write_ranges(&mut out, seconds);
        }
        write_ranges(&mut out, &self.legacy);
        self.chunks.iter().for_each(|chunk| chunk.write_part(&mut out, SPREADS));
        compressed(&out)
    }
}

impl SectionContent for TableDirectory {
    fn decode(bytes: &[u8]) -> Result<Self> {
        let bytes = decompressed(bytes)?;
        let (mut from, mut all) = (Reader(&bytes), Self::default());
        for _ in 0..from.number::<usize>()? {
            let serial: u64 = from.number()?;
            let mut member = CountedBlock { hidden: read_ranges(&mut from)?, groups: Vec::new() };
            let mut first = 0_u64;
            for _ in 0..from.number::<usize>()? {
                let end = first.saturating_add(from.number()?);
                member.groups.push((first..end, read_ranges(&mut from)?));
                first = end;
            }
            all.members.insert(serial, member);
        }
        for _ in 0..from.number::<usize>()? {
            all.chunks.push(read_chunk(&mut from)?);
        }
        for seconds in &mut all.missing {
            *seconds = read_ranges(&mut from)?;
        }
        for _ in 0..from.number::<usize>()? {
            let key: DroppedDimension = (from.number()?, from.bytes()?.into(), from.text()?.into());
            all.dropped.insert(key, read_ranges(&mut from)?);
        }
        // A directory of version 3 ends here.
        if from.0.is_empty() {
            all.legacy = all.chunks.iter().map(|chunk| chunk.seconds.clone()).collect();
            return Ok(all);
        }
        all.legacy = read_ranges(&mut from)?;
        all.chunks.iter_mut().try_for_each(|chunk| chunk.read_part(&mut from, SPREADS))?;
        Ok(all)
    }

    fn memory_bytes(&self) -> usize {
        const GROUP_BYTES: usize = 80;
        const DROPPED_BYTES: usize = 256;
        let of_member = |it: &CountedBlock| {
            (it.groups.len() + 1) * GROUP_BYTES + size_of_val(it.hidden.ranges())
        };
        self.members.values().map(of_member).sum::<usize>()
            + size_of_val(&*self.chunks)
            + self.dropped.len() * DROPPED_BYTES
    }
}

fn read_chunk(from: &mut Reader<'_>) -> Result<TableChunk> {
    let (table, first, length): (usize, u64, u64) =
        (from.number()?, from.number()?, from.number()?);
    if TABLES.get(table).is_none_or(|table| length > table.chunk_seconds) {
        return Err(corrupt());
    }
    let mut chunk = TableChunk {
        table,
        seconds: first..first.saturating_add(length),
        rows: from.number()?,
        plain_bytes: Default::default(),
        parts: Default::default(),
    };
    (0..SPREADS).try_for_each(|at| chunk.read_part(from, at))?;
    Ok(chunk)
}

pub(crate) fn write_ranges(out: &mut Vec<u8>, ranges: &Ranges) {
    write_varint(out, ranges.ranges().len() as u64);
    let mut last = 0;
    for range in ranges.ranges() {
        write_varint(out, range.start - last);
        write_varint(out, range.end - range.start);
        last = range.end;
    }
}

pub(crate) fn read_ranges(from: &mut Reader<'_>) -> Result<Ranges> {
    let (mut ranges, mut last) = (Vec::new(), 0_u64);
    for _ in 0..from.number::<usize>()? {
        let start = last.saturating_add(from.number()?);
        last = start.saturating_add(from.number()?);
        ranges.push(start..last);
    }
    Ok(ranges.into_iter().collect())
}
