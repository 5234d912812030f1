//! The format of the file that stores the cached parts of one object.
//!
//! ```text
//! file    piece piece piece …            only ever appended to
//! piece   magic   4 bytes
//!         length  4 bytes, little endian  0 marks the end of the object
//!         start   8 bytes, little endian  where the piece lies in the object
//!         crc32   4 bytes, little endian  of length, start and data
//!         data    length bytes
//! ```
//!
//! Processes that share a folder find each other's pieces in this way: each reads the file on from
//! where it stopped the last time. A piece that does not match what a process remembers of it was
//! replaced or corrupt.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, BufReader, Read, Seek, SeekFrom, Write},
    ops::Range,
};

use bytes::Bytes;

const MAGIC: [u8; 4] = *b"SkC1";
const HEADER_BYTES: usize = 20;
/// The most bytes in one piece. Longer ranges become several pieces. Reading a part of a piece
/// costs reading all of it, since the checksum covers the whole piece.
const PIECE_BYTES_MAX: u64 = 128 << 10;

/// The place of a piece in the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Piece {
    offset: u64,
    length: u32,
    crc: u32,
}

/// The pieces of a file that a process knows.
#[derive(Debug, Default)]
pub(super) struct Pieces {
    /// The pieces by their start in the object. They never overlap.
    by_start: BTreeMap<u64, Piece>,
    /// The length of the object, if it is known.
    object_bytes: Option<u64>,
    /// All pieces before this offset of the file are known.
    known_bytes: u64,
    /// The piece that ends at `known_bytes`: its start in the object, and its place in the file. If
    /// the file has something else there, it was replaced.
    last: Option<(u64, Piece)>,
}

/// The pieces of one range, in order and without gaps.
#[derive(Debug)]
pub(super) struct Plan {
    range: Range<u64>,
    pieces: Vec<(u64, Piece)>,
}

impl Pieces {
    /// Returns the length of the object, if a process has seen its end.
    pub(super) fn object_bytes(&self) -> Option<u64> {
        self.object_bytes
    }

    /// Returns a copy with only the pieces that an [`append`](Self::append) of `range` must know.
    pub(super) fn excerpt(&self, range: Range<u64>) -> Self {
        let before = self.by_start.range(..range.start).next_back();
        let pieces = before.into_iter().chain(self.by_start.range(range));
        Self { by_start: pieces.map(|(&start, &piece)| (start, piece)).collect(), ..*self }
    }

    /// Reads the headers of pieces that were appended since the last call.
    pub(super) fn update(&mut self, file: &File) -> io::Result<()> {
        let file_bytes = file.metadata()?.len();
        if file_bytes < self.known_bytes || !self.is_of(file)? {
            // Another process has removed the file and begun a new one.
            *self = Self::default();
        }
        if file_bytes == self.known_bytes {
            return Ok(());
        }
        let mut reader = BufReader::new(file);
        reader.seek(SeekFrom::Start(self.known_bytes))?;
        while self.known_bytes + HEADER_BYTES as u64 <= file_bytes {
            let mut header = [0; HEADER_BYTES];
            reader.read_exact(&mut header)?;
            let Some((start, length, crc)) = parse(&header) else { break };
            let end = self.known_bytes + HEADER_BYTES as u64 + u64::from(length);
            if end > file_bytes {
                break;
            }
            self.insert(start, Piece { offset: self.known_bytes, length, crc });
            reader.seek_relative(i64::from(length))?;
        }
        Ok(())
    }

    /// Returns true if `file` still has the last known piece in its place. Otherwise the file was
    /// replaced.
    fn is_of(&self, mut file: &File) -> io::Result<bool> {
        let Some((start, piece)) = self.last else { return Ok(true) };
        let mut header = [0; HEADER_BYTES];
        file.seek(SeekFrom::Start(piece.offset))?;
        file.read_exact(&mut header)?;
        Ok(parse(&header) == Some((start, piece.length, piece.crc)))
    }

    /// Adds the next piece of the file.
    fn insert(&mut self, start: u64, piece: Piece) {
        self.last = Some((start, piece));
        self.known_bytes = piece.offset + HEADER_BYTES as u64 + u64::from(piece.length);
        if piece.length == 0 {
            self.object_bytes = Some(start);
        } else if self.gaps(start..start + u64::from(piece.length)).first()
            == Some(&(start..start + u64::from(piece.length)))
        {
            // Two processes may have written the same range at the same time, so add only pieces
            // that overlap no known one.
            self.by_start.insert(start, piece);
        }
    }

    /// Returns the parts of `range` that are not cached.
    fn gaps(&self, range: Range<u64>) -> Vec<Range<u64>> {
        let mut gaps = Vec::new();
        let mut at = range.start;
        if let Some((start, piece)) = self.by_start.range(..=at).next_back() {
            at = at.max(start + u64::from(piece.length));
        }
        for (&start, piece) in self.by_start.range(range.start..range.end) {
            if start > at {
                gaps.push(at..start);
            }
            at = at.max(start + u64::from(piece.length));
        }
        if at < range.end {
            gaps.push(at..range.end);
        }
        gaps
    }

    /// Returns how to read `range`, if all of it is cached.
    pub(super) fn plan(&self, range: Range<u64>) -> Option<Plan> {
        let mut pieces = Vec::new();
        let mut at = range.start;
        while at < range.end {
            let (&start, &piece) = self.by_start.range(..=at).next_back()?;
            let end = start + u64::from(piece.length);
            if end <= at {
                return None;
            }
            pieces.push((start, piece));
            at = end;
        }
        Some(Plan { range, pieces })
    }

    /// Appends the parts of `bytes` that are not cached, and returns by how much the file has
    /// grown. Also records `object_bytes`, the size of the object. The caller must have locked the
    /// file and called [`Self::update`]. If the disk refuses, the file stays as it was.
    pub(super) fn append(
        &mut self,
        mut file: &File,
        start: u64,
        bytes: &Bytes,
        object_bytes: Option<u64>,
    ) -> io::Result<u64> {
        let before = self.known_bytes;
        if file.metadata()?.len() != before {
            // The bytes after the last complete piece are an incomplete one, whose writer died or
            // had no room.
            file.set_len(before)?;
        }
        let end = start + bytes.len() as u64;
        let mut buffer = Vec::new();
        let mut added = Vec::new();
        let mut add = |start: u64, data: &[u8]| {
            let offset = before + buffer.len() as u64;
            let crc = checksum(data.len() as u32, start, data);
            buffer.extend_from_slice(&MAGIC);
            buffer.extend_from_slice(&(data.len() as u32).to_le_bytes());
            buffer.extend_from_slice(&start.to_le_bytes());
            buffer.extend_from_slice(&crc.to_le_bytes());
            buffer.extend_from_slice(data);
            added.push((start, Piece { offset, length: data.len() as u32, crc }));
        };
        for gap in self.gaps(start..end) {
            let missing = &bytes[(gap.start - start) as usize..(gap.end - start) as usize];
            let starts = gap.step_by(PIECE_BYTES_MAX as usize);
            starts
                .zip(missing.chunks(PIECE_BYTES_MAX as usize))
                .for_each(|(at, data)| add(at, data));
        }
        if let (Some(object_bytes), None) = (object_bytes, self.object_bytes) {
            add(object_bytes, &[]);
        }
        file.seek(SeekFrom::Start(before))?;
        if let Err(error) = file.write_all(&buffer) {
            file.set_len(before)?;
            return Err(error);
        }
        for (start, piece) in added {
            self.insert(start, piece);
        }
        Ok(buffer.len() as u64)
    }
}

impl Plan {
    /// Reads the range. Returns None if the file has other bytes in place of a piece. `last` keeps the
    /// start and the data of a piece for the next range: dozens of small columns can share one.
    pub(super) fn read(
        &self,
        file: &mut File,
        last: &mut Option<(u64, Bytes)>,
    ) -> io::Result<Option<Bytes>> {
        let mut whole = Vec::new();
        for &(start, piece) in &self.pieces {
            let data = match last.take().filter(|(known, _)| *known == start) {
                Some((_, data)) => Some(data),
                None => piece.read(start, file)?,
            };
            let Some(data) = data else { return Ok(None) };
            *last = Some((start, data.clone()));
            let from = self.range.start.saturating_sub(start) as usize;
            let to = data.len().min((self.range.end - start) as usize);
            // A small slice would keep the whole piece in memory.
            if self.pieces.len() == 1 && 2 * (to - from) > data.len() {
                return Ok(Some(data.slice(from..to)));
            }
            whole.reserve_exact((self.range.end - self.range.start) as usize - whole.len());
            whole.extend_from_slice(&data[from..to]);
        }
        Ok(Some(whole.into()))
    }
}

impl Piece {
    /// Returns its verified data, or None if the file has other bytes there.
    fn read(self, start: u64, file: &mut File) -> io::Result<Option<Bytes>> {
        let mut buffer = vec![0; HEADER_BYTES + self.length as usize];
        file.seek(SeekFrom::Start(self.offset))?;
        match file.read_exact(&mut buffer) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
            result => result?,
        }
        let (header, data) = buffer.split_at(HEADER_BYTES);
        let is_same = header.try_into().ok().and_then(parse)
            == Some((start, self.length, self.crc))
            && checksum(self.length, start, data) == self.crc;
        Ok(is_same.then(|| Bytes::from(buffer).slice(HEADER_BYTES..)))
    }
}

fn checksum(length: u32, start: u64, data: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&length.to_le_bytes());
    hasher.update(&start.to_le_bytes());
    hasher.update(data);
    hasher.finalize()
}

/// Returns start, length and checksum of a piece, or None if this is not a header.
fn parse(header: &[u8; HEADER_BYTES]) -> Option<(u64, u32, u32)> {
    let number = |at: usize| header[at..at + 4].try_into().map(u32::from_le_bytes).ok();
    let start = u64::from_le_bytes(header[8..16].try_into().ok()?);
    let length = number(4)?;
    let is_piece = header[..4] == MAGIC && u64::from(length) <= PIECE_BYTES_MAX;
    is_piece.then_some((start, length, number(16)?))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn object(range: Range<u64>) -> Bytes {
        range.map(|at| (at % 251) as u8).collect()
    }

    fn read(pieces: &Pieces, file: &File, range: Range<u64>) -> Option<Bytes> {
        pieces.plan(range)?.read(&mut file.try_clone().unwrap(), &mut None).unwrap()
    }

    #[test]
    fn ranges_are_put_together_and_never_stored_twice() {
        let file = tempfile::tempfile().unwrap();
        let mut pieces = Pieces::default();
        pieces.append(&file, 10, &object(10..20), None).unwrap();
        pieces.append(&file, 30, &object(30..40), None).unwrap();
        assert_eq!(read(&pieces, &file, 12..15).unwrap(), object(12..15));
        assert!(read(&pieces, &file, 12..35).is_none());
        let added = pieces.append(&file, 5, &object(5..50), Some(50)).unwrap();
        assert_eq!(added, 5 + 10 + 10 + 4 * HEADER_BYTES as u64, "three gaps and the end");
        assert_eq!(read(&pieces, &file, 5..50).unwrap(), object(5..50));
        assert!(read(&pieces, &file, 5..51).is_none());
        assert_eq!(pieces.append(&file, 5, &object(5..50), Some(50)).unwrap(), 0);

        let mut again = Pieces::default();
        again.update(&file).unwrap();
        assert_eq!((again.object_bytes(), again.known_bytes), (Some(50), pieces.known_bytes));
        assert_eq!(read(&again, &file, 11..49).unwrap(), object(11..49));
    }

    #[test]
    fn long_ranges_are_several_pieces() {
        let file = tempfile::tempfile().unwrap();
        let mut pieces = Pieces::default();
        let end = 3 * PIECE_BYTES_MAX + 5;
        pieces.append(&file, 0, &object(0..end), Some(end)).unwrap();
        assert_eq!(pieces.by_start.len(), 4);
        let middle = PIECE_BYTES_MAX - 3..2 * PIECE_BYTES_MAX + 9;
        assert_eq!(read(&pieces, &file, middle.clone()).unwrap(), object(middle));
        assert_eq!(read(&pieces, &file, 0..end).unwrap(), object(0..end));
    }

    #[test]
    fn half_a_piece_is_overwritten() {
        let file = tempfile::tempfile().unwrap();
        let mut pieces = Pieces::default();
        pieces.append(&file, 0, &object(0..10), None).unwrap();
        pieces.append(&file, 10, &object(10..30), None).unwrap();
        file.set_len(file.metadata().unwrap().len() - 1).unwrap();
        let mut again = Pieces::default();
        again.update(&file).unwrap();
        assert!(read(&again, &file, 10..30).is_none());
        again.append(&file, 20, &object(20..40), None).unwrap();
        assert_eq!(read(&again, &file, 20..40).unwrap(), object(20..40));
        assert_eq!(read(&again, &file, 0..10).unwrap(), object(0..10));
    }

    #[test]
    fn damage_and_replaced_files_are_noticed() {
        let file = tempfile::tempfile().unwrap();
        let mut pieces = Pieces::default();
        pieces.append(&file, 0, &object(0..100), None).unwrap();
        for at in [0, 5, 9, 17, HEADER_BYTES as u64 + 50] {
            let mut byte = [0];
            let mut handle = &file;
            handle.seek(SeekFrom::Start(at)).unwrap();
            handle.read_exact(&mut byte).unwrap();
            handle.seek(SeekFrom::Start(at)).unwrap();
            handle.write_all(&[byte[0] ^ 1]).unwrap();
            assert!(read(&pieces, &file, 0..100).is_none(), "byte {at}");
            handle.seek(SeekFrom::Start(at)).unwrap();
            handle.write_all(&byte).unwrap();
            assert!(read(&pieces, &file, 0..100).is_some(), "byte {at}");
        }
        // Another process replaces the file by its own.
        let other = tempfile::tempfile().unwrap();
        let mut others = Pieces::default();
        others.append(&other, 50, &object(50..200), None).unwrap();
        assert!(read(&pieces, &other, 0..100).is_none());
        let mut stale = Pieces::default();
        stale.update(&file).unwrap();
        stale.update(&other).unwrap();
        stale.append(&other, 0, &object(0..60), None).unwrap();
        others.update(&other).unwrap();
        assert_eq!(read(&others, &other, 0..200).unwrap(), object(0..200));

        file.set_len(0).unwrap();
        assert!(read(&pieces, &file, 0..100).is_none());
        pieces.update(&file).unwrap();
        assert_eq!(pieces.known_bytes, 0);
    }
}
