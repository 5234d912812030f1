//! The list of a span table's batches, and the head of each. See "Span table" in `engine/FORMAT.md`.

use std::{collections::BTreeSet, ops::Range, sync::Arc};

use skein_base::error::Result;
use skein_catalog::{
    ranges::Ranges,
    segment::{Section, SectionContent},
};

use crate::{
    bytes::{Reader, corrupt, write_bytes, write_varint},
    tables::{compressed, decompressed, read_ranges, write_ranges},
};

/// A row group of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BatchGroup {
    /// The serial of its block.
    pub serial: u64,
    /// Its number in the block.
    pub number: u32,
    /// Its rows in the block.
    pub rows: Range<u64>,
    /// The position of its first row in the batch.
    pub first_position: u64,
    /// A superset of the seconds in which its spans start.
    pub seconds: Ranges,
}

/// All rows of some row groups, hidden or not.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SpanBatch {
    /// Its row groups, by ascending position.
    pub groups: Vec<BatchGroup>,
    /// Its pages. Offsets count from here, so a segment merge copies a batch without decoding it.
    pub body: Section,
    /// The list of its pages.
    pub head: Section,
}

impl SpanBatch {
    /// Returns the number of rows.
    pub fn rows(&self) -> u64 {
        self.groups.last().map_or(0, |last| last.first_position + last.rows.end - last.rows.start)
    }
}

/// The batches of an index segment. No two share a row group.
#[derive(Debug, Default)]
pub struct SpanDirectory(pub Vec<SpanBatch>);

impl SpanDirectory {
    pub(super) fn encode(&self) -> Result<Vec<u8>> {
        let mut out = Vec::new();
        for batch in &self.0 {
            write_section(&mut out, batch.body);
            write_section(&mut out, batch.head);
            write_varint(&mut out, batch.groups.len() as u64);
            for BatchGroup { serial, number, rows, seconds, .. } in &batch.groups {
                for number in [*serial, u64::from(*number), rows.start, rows.end - rows.start] {
                    write_varint(&mut out, number);
                }
                write_ranges(&mut out, seconds);
            }
        }
        compressed(&out)
    }
}

impl SectionContent for SpanDirectory {
    fn decode(bytes: &[u8]) -> Result<Self> {
        let bytes = decompressed(bytes)?;
        let (mut from, mut batches) = (Reader(&bytes), Vec::new());
        while !from.0.is_empty() {
            let mut batch = SpanBatch {
                body: read_section(&mut from)?,
                head: read_section(&mut from)?,
                groups: Vec::new(),
            };
            for _ in 0..from.number::<usize>()? {
                let (serial, number) = (from.number()?, from.number()?);
                let [first, count] = [from.number::<u32>()?, from.number()?].map(u64::from);
                let (first_position, seconds) = (batch.rows(), read_ranges(&mut from)?);
                batch.groups.push(BatchGroup {
                    serial,
                    number,
                    rows: first..first + count,
                    first_position,
                    seconds,
                });
            }
            batches.push(batch);
        }
        Ok(Self(batches))
    }

    fn memory_bytes(&self) -> usize {
        self.0.iter().map(|batch| size_of::<SpanBatch>() + 2 * size_of_val(&*batch.groups)).sum()
    }
}

/// A service in a page. A large service has entries in several pages.
#[derive(Debug, Clone)]
pub(super) struct ServiceEntry {
    /// The stored value of `resource.service.name`. Empty if it is too long.
    pub(super) name: Arc<[u8]>,
    pub(super) rows: u64,
    /// The hashes of the columns and dimensions whose values it has lost.
    pub(super) dropped: BTreeSet<u32>,
}

/// The facts by which a query chooses a page.
#[derive(Debug)]
pub(super) struct PageEntry {
    pub(super) header: Section,
    pub(super) services: Vec<ServiceEntry>,
    /// The [short hashes](term_of) of its dimensions and span names, ascending.
    pub(super) terms: Vec<u32>,
}

/// Shortens a hash. A page with 2,000 terms is read in vain for one in 130 others.
pub(super) fn term_of(hash: u32) -> u32 {
    hash >> 14
}

/// The first byte of a head.
const HEAD_MARK: u8 = 0;

/// The pages of a batch.
#[derive(Debug)]
pub(super) struct BatchHead(pub(super) Vec<PageEntry>);

impl BatchHead {
    pub(super) fn encode(&self) -> Result<Vec<u8>> {
        let mut out = vec![HEAD_MARK];
        for page in &self.0 {
            write_section(&mut out, page.header);
            write_ascending(&mut out, page.terms.iter());
            write_varint(&mut out, page.services.len() as u64);
            for service in &page.services {
                write_bytes(&mut out, &service.name);
                write_varint(&mut out, service.rows);
                write_ascending(&mut out, service.dropped.iter());
            }
        }
        compressed(&out)
    }
}

impl SectionContent for BatchHead {
    fn decode(bytes: &[u8]) -> Result<Self> {
        let bytes = decompressed(bytes)?;
        let mut from = Reader(bytes.strip_prefix(&[HEAD_MARK]).ok_or_else(corrupt)?);
        let mut pages = Vec::new();
        while !from.0.is_empty() {
            let (header, terms, mut services) =
                (read_section(&mut from)?, read_ascending(&mut from)?, Vec::new());
            for _ in 0..from.number::<usize>()? {
                services.push(ServiceEntry {
                    name: from.bytes()?.into(),
                    rows: from.number()?,
                    dropped: read_ascending(&mut from)?,
                });
            }
            pages.push(PageEntry { header, services, terms });
        }
        Ok(Self(pages))
    }

    fn memory_bytes(&self) -> usize {
        let of_service = |it: &ServiceEntry| {
            3 * size_of::<ServiceEntry>() + it.name.len() + 8 * it.dropped.len()
        };
        self.0
            .iter()
            .map(|it| size_of_val(&*it.terms) + it.services.iter().map(of_service).sum::<usize>())
            .sum()
    }
}

fn write_ascending<'a>(out: &mut Vec<u8>, numbers: impl ExactSizeIterator<Item = &'a u32>) {
    write_varint(out, numbers.len() as u64);
    let mut last = 0;
    numbers.for_each(|&number| {
        write_varint(out, (number - std::mem::replace(&mut last, number)).into())
    });
}

fn read_ascending<T: FromIterator<u32>>(from: &mut Reader<'_>) -> Result<T> {
    let (count, mut last) = (from.number::<usize>()?, 0_u32);
    let next = |_| {
        last = last.checked_add(from.number()?).ok_or_else(corrupt)?;
        Ok(last)
    };
    (0..count).map(next).collect()
}

pub(super) fn write_section(out: &mut Vec<u8>, section: Section) {
    [section.offset, section.bytes, section.crc.into()]
        .into_iter()
        .for_each(|it| write_varint(out, it));
}

pub(super) fn read_section(from: &mut Reader<'_>) -> Result<Section> {
    Ok(Section { offset: from.number()?, bytes: from.number()?, crc: from.number()? })
}
