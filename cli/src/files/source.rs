//! Reads a file, decompresses it, and converts its text to UTF-8.

use std::{
    fs::File,
    io::{self, Cursor, Read},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use flate2::read::MultiGzDecoder;
use skein_base::{
    error::{Error, Result},
    text,
};

/// The number of bytes at the front of a file that are used to find its format.
const HEAD_BYTES: u64 = 4096;
/// How many times a file may have been compressed, such as a `.zst` file that was sent as `.gz`.
const COMPRESSIONS_MAX: usize = 4;
/// Bytes of UTF-16 that are decoded at a time.
const UTF16_CHUNK_BYTES: usize = 64 << 10;

/// The bytes of a file. The first ones can be looked at before they are read.
pub(super) struct Source {
    /// The first bytes: [`HEAD_BYTES`], or all if the file is shorter.
    pub head: Vec<u8>,
    /// All bytes, the first included.
    pub bytes: Box<dyn Read + Send>,
}

/// Opens a file, or standard input for `-`. `read` counts the bytes that were read of it, as they
/// are on disk. Errors: `Invalid`.
pub(super) fn open(path: &Path, read: Arc<AtomicU64>) -> Result<Source> {
    let source: Box<dyn Read + Send> = if path == Path::new("-") {
        Box::new(io::stdin())
    } else {
        Box::new(File::open(path).map_err(|error| Error::invalid("opening").with_source(error))?)
    };
    unpack(Box::new(Counting { source, read }))
        .map_err(|error| Error::invalid("reading").with_source(error))
}

/// Removes compressions, and converts UTF-16 to UTF-8.
pub(super) fn unpack(mut bytes: Box<dyn Read + Send>) -> io::Result<Source> {
    for _ in 0..COMPRESSIONS_MAX {
        let source = peek(bytes)?;
        bytes = match &source.head[..] {
            [0x1F, 0x8B, ..] => Box::new(MultiGzDecoder::new(source.bytes)),
            [0x28, 0xB5, 0x2F, 0xFD, ..] => Box::new(zstd::Decoder::new(source.bytes)?),
            head => match utf16_mark(head) {
                Some(mark) => Box::new(Utf16 {
                    source: source.bytes,
                    mark,
                    held: Vec::new(),
                    text: Cursor::default(),
                }),
                None => return Ok(source),
            },
        };
    }
    peek(bytes)
}

fn peek(mut bytes: Box<dyn Read + Send>) -> io::Result<Source> {
    let mut head = Vec::new();
    bytes.by_ref().take(HEAD_BYTES).read_to_end(&mut head)?;
    Ok(Source { bytes: Box::new(Cursor::new(head.clone()).chain(bytes)), head })
}

struct Counting {
    source: Box<dyn Read + Send>,
    read: Arc<AtomicU64>,
}

impl Read for Counting {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let bytes = self.source.read(into)?;
        self.read.fetch_add(bytes as u64, Relaxed);
        Ok(bytes)
    }
}

/// Returns the byte-order mark of text in UTF-16, or None for other text. Some files have no mark.
/// Then the byte order follows from the first letters, in which every other byte is zero.
fn utf16_mark(head: &[u8]) -> Option<[u8; 2]> {
    const LITTLE: [u8; 2] = [0xFF, 0xFE];
    const BIG: [u8; 2] = [0xFE, 0xFF];
    let zeros = |offset: usize| {
        head.len() >= 8
            && head[..8].iter().enumerate().all(|(at, byte)| (*byte == 0) == (at % 2 == offset))
    };
    match head {
        [0xFF, 0xFE, ..] => Some(LITTLE),
        [0xFE, 0xFF, ..] => Some(BIG),
        _ if zeros(1) => Some(LITTLE),
        _ if zeros(0) => Some(BIG),
        _ => None,
    }
}

/// Text in UTF-16, read as UTF-8.
struct Utf16 {
    source: Box<dyn Read + Send>,
    mark: [u8; 2],
    /// The bytes at the end of the last chunk that are only the first half of a character.
    held: Vec<u8>,
    text: Cursor<Vec<u8>>,
}

impl Read for Utf16 {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        loop {
            let read = self.text.read(into)?;
            if read > 0 || into.is_empty() {
                return Ok(read);
            }
            let mut chunk = self.mark.to_vec();
            chunk.append(&mut self.held);
            let is_last =
                self.source.by_ref().take(UTF16_CHUNK_BYTES as u64).read_to_end(&mut chunk)?
                    < UTF16_CHUNK_BYTES;
            if chunk.len() == self.mark.len() {
                return Ok(0);
            }
            if !is_last {
                self.held = chunk.split_off(chunk.len() - half_a_character(&chunk, self.mark));
            }
            self.text = Cursor::new(text::decode(&chunk).map_err(io::Error::other)?.into_bytes());
        }
    }
}

/// Bytes at the end of `chunk` that are the first half of a character.
fn half_a_character(chunk: &[u8], mark: [u8; 2]) -> usize {
    let odd = chunk.len() % 2;
    let high_byte = match chunk[..chunk.len() - odd] {
        [.., high, _] if mark == [0xFE, 0xFF] => high,
        [.., high] => high,
        [] => 0,
    };
    // Characters beyond U+FFFF take two units. This is the first one, so wait for the second.
    if (0xD8..0xDC).contains(&high_byte) { odd + 2 } else { odd }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::io::Write;

    use super::*;

    fn read(bytes: Vec<u8>) -> Vec<u8> {
        let mut source = unpack(Box::new(Cursor::new(bytes))).unwrap();
        let mut all = Vec::new();
        source.bytes.read_to_end(&mut all).unwrap();
        assert!(all.starts_with(&source.head));
        all
    }

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn compressions_come_off_also_inside_one_another_and_in_parts() {
        let text = b"{} ".repeat(5_000);
        let zstd = |bytes: &[u8]| zstd::encode_all(bytes, 1).unwrap();
        for packed in
            [text.clone(), gzip(&text), zstd(&text), gzip(&zstd(&text)), zstd(&gzip(&text))]
        {
            assert!(read(packed) == text);
        }
        let (first, second) = text.split_at(7_001);
        assert!(read([gzip(first), gzip(second)].concat()) == text, "two members");
        assert!(read([zstd(first), zstd(second)].concat()) == text, "two frames");
    }

    #[test]
    fn utf16_is_converted_across_chunk_borders() {
        // Each thread emoji takes two units of two bytes. In the text with a byte-order mark, seven
        // units stand before the first emoji. So each chunk ends in the middle of an emoji.
        let text = format!("{{\"a\":\"{}\"}}", "🧵".repeat(UTF16_CHUNK_BYTES));
        let units: Vec<u16> = text.encode_utf16().collect();
        let little: Vec<u8> = units.iter().flat_map(|unit| unit.to_le_bytes()).collect();
        let big: Vec<u8> = units.iter().flat_map(|unit| unit.to_be_bytes()).collect();
        assert!(
            read(little.clone()) == text.as_bytes() && read(big.clone()) == text.as_bytes(),
            "without a mark"
        );
        let marked = format!("\u{FEFF}{text}");
        assert!(read([b"\xFF\xFE", &little[..]].concat()) == marked.as_bytes());
        assert!(read([b"\xFE\xFF", &big[..]].concat()) == marked.as_bytes());
        let mut torn = unpack(Box::new(Cursor::new(little[..little.len() - 1].to_vec()))).unwrap();
        assert!(
            torn.bytes.read_to_end(&mut Vec::new()).unwrap_err().to_string().contains("odd number")
        );
    }
}
