//! The format of a page: compressed parts with the columns of some services, and a header that locates
//! them. See "Span table" in `engine/FORMAT.md`.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use skein_base::error::Result;
use skein_catalog::segment::Section;
use smallvec::SmallVec;

use super::{
    CLASSES, EXEMPLARS, PLAIN, POSITIONS, RESOURCES, SECONDS,
    cursors::skip_numbers,
    dimension_hash,
    directory::{PageEntry, read_section, term_of, write_section},
    plain_column_of,
    service::SealedService,
};
use crate::{
    bytes::{Reader, corrupt, write_bytes, write_varint},
    tables::{
        compressed,
        layout::{DURATION, KIND, NAME, OPERATION_KEYS, PARENT, SPAN, STATUS},
    },
};

/// In a column, the code of a number that follows it.
pub(super) const INLINE: u32 = 0;
/// In a shape, the code of a column whose rows have codes of their own. It equals [`INLINE`], so an
/// inline number is never a constant.
pub(super) const VARYING: u32 = INLINE;

/// A column of this size gets a part of its own. Smaller ones share parts of four times the size.
const OWN_PART_BYTES: usize = 4 << 10;

/// The position of a column in its page. The columns of a dashboard panel lie together, so that one
/// request fetches them. So do those of `compare()`, from the attributes to the exemplars.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum ColumnOrder {
    Attribute,
    /// By size. The small ones come last, since they are cheap to skip.
    Operation(Reverse<usize>),
    /// The columns that every row has. Counts need only the first ones.
    Fixed(usize),
    Other,
}

impl ColumnOrder {
    fn of(column: &str, bytes: usize) -> Self {
        let fixed = [POSITIONS, SECONDS, EXEMPLARS, RESOURCES, CLASSES, DURATION];
        let key = column.strip_prefix(SPAN);
        if let Some(at) = fixed.iter().position(|&it| it == column) {
            Self::Fixed(at)
        } else if [NAME, KIND, STATUS, PARENT].contains(&column)
            || key.is_some_and(|key| OPERATION_KEYS.contains(&key))
        {
            Self::Operation(Reverse(bytes))
        } else if key.is_some() || column.starts_with(PLAIN) {
            Self::Attribute
        } else {
            Self::Other
        }
    }
}

/// A page whose parts are compressed, but can still be dropped.
pub(super) struct PackedPage {
    services: Vec<SealedService>,
    /// The bytes of each part, and the name of its only column if the page is useful without it.
    parts: Vec<(Vec<u8>, Option<Arc<str>>)>,
    /// The part of the header that describes the services.
    described: Vec<u8>,
}

impl PackedPage {
    /// Errors: `Internal`.
    pub(super) fn of(mut services: Vec<SealedService>) -> Result<Self> {
        let mut sizes: BTreeMap<Arc<str>, usize> = BTreeMap::new();
        for (name, bytes) in services.iter().flat_map(|it| &it.columns) {
            *sizes.entry(name.clone()).or_default() += bytes.as_ref().map_or(0, Vec::len);
        }
        let (mut parts, mut numbers) = (Vec::new(), BTreeMap::new());
        let (mut shared, mut room) = (0, 0_usize);
        let mut columns = Vec::from_iter(sizes.into_iter().enumerate());
        columns.sort_by_cached_key(|(_, (name, size))| ColumnOrder::of(name, *size));
        let mut last_kind = None;
        for (number, (name, size)) in columns {
            // A small column must not be separated from its kind by the large ones of another.
            let kind = Some(std::mem::discriminant(&ColumnOrder::of(&name, size)));
            if std::mem::replace(&mut last_kind, kind) != kind && shared + 1 < parts.len() {
                room = 0;
            }
            let part = if size >= OWN_PART_BYTES {
                let is_required = [POSITIONS, SECONDS, CLASSES, EXEMPLARS, NAME].contains(&&*name);
                parts.push((Vec::with_capacity(size), (!is_required).then(|| name.clone())));
                parts.len() - 1
            } else {
                if size >= room {
                    (shared, room) = (parts.len(), 4 * OWN_PART_BYTES);
                    parts.push((Vec::new(), None));
                }
                room -= size;
                shared
            };
            numbers.insert(name, (number, part));
        }
        let mut described = Vec::new();
        write_varint(&mut described, numbers.len() as u64);
        for (name, &(_, part)) in &numbers {
            write_bytes(&mut described, name.as_bytes());
            write_varint(&mut described, part as u64);
        }
        for service in &mut services {
            write_varint(&mut described, service.columns.len() as u64);
            for (name, bytes) in &mut service.columns {
                let ((number, part), bytes) = (numbers[&*name], bytes.take().unwrap_or_default());
                write_varint(&mut described, number as u64);
                write_varint(&mut described, bytes.len() as u64);
                parts[part].0.extend_from_slice(&bytes);
            }
            write_bytes(&mut described, &std::mem::take(&mut service.shapes));
        }
        for (bytes, _) in &mut parts {
            *bytes = compressed(bytes)?;
            bytes.shrink_to_fit();
        }
        Ok(Self { services, parts, described: compressed(&described)? })
    }

    /// Returns about the stored size.
    pub(super) fn bytes(&self) -> usize {
        self.described.len() + self.parts.iter().map(|it| it.0.len()).sum::<usize>()
    }

    /// Returns the number, the column and the size of each part that can be dropped.
    pub(super) fn optional_parts(&self) -> impl Iterator<Item = (usize, &str, usize)> {
        self.parts
            .iter()
            .enumerate()
            .filter_map(|(at, (bytes, name))| Some((at, name.as_deref()?, bytes.len())))
    }

    /// Drops one of the [`optional_parts`](Self::optional_parts).
    pub(super) fn drop_part(&mut self, part: usize) {
        let (_, Some(name)) = std::mem::take(&mut self.parts[part]) else { return };
        let plain = plain_column_of(&name);
        for SealedService { entry, columns, .. } in &mut self.services {
            let has = |column: &str| columns.iter().any(|it| &*it.0 == column);
            if has(&name) {
                entry.dropped.insert(dimension_hash(&name));
                entry.dropped.extend((!has(&plain)).then(|| dimension_hash(&plain)));
            }
        }
    }

    /// Appends `pages` to the body of their batch: first all parts, then all headers. Errors: `Internal`.
    pub(super) fn write_all(mut pages: Vec<Self>, body: &mut Vec<u8>) -> Result<Vec<PageEntry>> {
        let places = Vec::from_iter(pages.iter_mut().map(|page| page.write_parts(body)));
        pages
            .into_iter()
            .zip(places)
            .map(|(page, places)| page.write_header(&places, body))
            .collect()
    }

    /// Returns the encoded sections of the parts.
    fn write_parts(&mut self, body: &mut Vec<u8>) -> Vec<u8> {
        let mut places = Vec::new();
        write_varint(&mut places, self.parts.len() as u64);
        for (bytes, _) in std::mem::take(&mut self.parts) {
            write_section(&mut places, append(body, &bytes));
        }
        places
    }

    fn write_header(self, places: &[u8], body: &mut Vec<u8>) -> Result<PageEntry> {
        // Two zstd frames in a row decompress like one.
        let header = append(body, &[compressed(places)?, self.described].concat());
        let terms: BTreeSet<u32> =
            self.services.iter().flat_map(|it| &it.terms).map(|&it| term_of(it)).collect();
        Ok(PageEntry {
            header,
            services: self.services.into_iter().map(|it| it.entry).collect(),
            terms: Vec::from_iter(terms),
        })
    }
}

fn append(body: &mut Vec<u8>, bytes: &[u8]) -> Section {
    let offset = body.len() as u64;
    body.extend_from_slice(bytes);
    Section { offset, bytes: bytes.len() as u64, crc: crc32fast::hash(bytes) }
}

/// Returns true for a column that no shape lists.
fn is_fixed(column: &str) -> bool {
    [POSITIONS, SECONDS, EXEMPLARS, CLASSES, DURATION].contains(&column)
        || column.starts_with(PLAIN)
}

/// The place of a service's column.
pub(super) struct ColumnPlace<'a> {
    pub(super) name: &'a str,
    pub(super) part: usize,
    /// Its range in the decompressed part.
    pub(super) bytes: Range<usize>,
}

/// The number of rows of a shape, and its ascending columns, each with its constant code or [`VARYING`].
/// A page has thousands of shapes, and a query few columns, so these need no allocation.
pub(super) type StoredShape = (usize, SmallVec<(usize, u32), 3>);

/// A service in the header of a page.
pub(super) struct ServiceHeader<'a> {
    pub(super) columns: Vec<ColumnPlace<'a>>,
    shapes: &'a [u8],
}

impl ServiceHeader<'_> {
    /// `numbers` has the new number of each column, or None to leave it out. Returns the shapes, with
    /// neighbours joined that differ only in the other columns, and the rows of each stored shape.
    /// Errors: `Data`.
    pub(super) fn shapes(&self, numbers: &[Option<usize>]) -> Result<(Vec<StoredShape>, Vec<u32>)> {
        let is_in_shapes = |at: &usize| numbers[*at].is_some() && !is_fixed(self.columns[*at].name);
        let end = (0..numbers.len()).rfind(is_in_shapes).map_or(0, |last| last + 1);
        let mut from = Reader(self.shapes);
        let mut shapes = Vec::<StoredShape>::new();
        let mut sizes = Vec::new();
        let mut columns = Vec::<(usize, u32)>::new();
        while !from.0.is_empty() {
            let (rows, mut left, mut column) = (from.number::<u32>()?, from.number::<u32>()?, 0);
            columns.clear();
            while left > 0 && column < end {
                let (step, code) = match *from.0 {
                    [step @ ..0x80, code @ ..0x80, ref rest @ ..] => {
                        from.0 = rest;
                        (step.into(), code.into())
                    }
                    _ => (from.number()?, from.number::<u32>()?),
                };
                column = usize::saturating_add(column, step);
                if let Some(number) = *numbers.get(column).ok_or_else(corrupt)? {
                    columns.push((number, code));
                }
                left -= 1;
            }
            skip_numbers(&mut from, 2 * left as usize)?;
            match shapes.last_mut() {
                Some(last) if last.1.iter().eq(&columns) => last.0 += rows as usize,
                _ => shapes.push((rows as usize, SmallVec::from(columns.as_slice()))),
            }
            sizes.push(rows);
        }
        Ok((shapes, sizes))
    }
}

/// The header of a page.
pub(super) struct PageHeader<'a> {
    /// They follow each other without gaps.
    pub(super) parts: Vec<Section>,
    pub(super) services: Vec<ServiceHeader<'a>>,
}

impl<'a> PageHeader<'a> {
    /// Takes the decompressed header. Errors: `Data`.
    pub(super) fn decode(bytes: &'a [u8]) -> Result<Self> {
        let mut from = Reader(bytes);
        let parts = (0..from.number::<usize>()?)
            .map(|_| read_section(&mut from))
            .collect::<Result<Vec<_>>>()?;
        let names = (0..from.number::<usize>()?)
            .map(|_| Ok((from.text()?, from.number()?)))
            .collect::<Result<Vec<(&str, usize)>>>()?;
        let (mut ends, mut services) = (vec![0_usize; parts.len()], Vec::new());
        while !from.0.is_empty() {
            let count: usize = from.number()?;
            let mut columns = Vec::with_capacity(count.min(names.len()));
            for _ in 0..count {
                let &(name, part) = names.get(from.number::<usize>()?).ok_or_else(corrupt)?;
                let end = ends.get_mut(part).ok_or_else(corrupt)?;
                let bytes = *end..end.saturating_add(from.number()?);
                *end = bytes.end;
                columns.push(ColumnPlace { name, part, bytes });
            }
            services.push(ServiceHeader { columns, shapes: from.bytes()? });
        }
        Ok(Self { parts, services })
    }
}
