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

use encoding_rs_io::DecodeReaderBytesBuilder;
use flate2::read::MultiGzDecoder;
use skein_base::error::{Error, Result};

/// The number of bytes at the front of a file that are used to find its format.
const HEAD_BYTES: u64 = 4096;
/// How many times a file may have been compressed, such as a `.zst` file that was sent as `.gz`.
const COMPRESSIONS_MAX: usize = 4;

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

/// Removes compressions, and converts UTF-16 with a byte-order mark to UTF-8. Other bytes stay as they are.
pub(super) fn unpack(mut bytes: Box<dyn Read + Send>) -> io::Result<Source> {
    for _ in 0..COMPRESSIONS_MAX {
        let source = peek(bytes)?;
        bytes = match &source.head[..] {
            [0x1F, 0x8B, ..] => Box::new(MultiGzDecoder::new(source.bytes)),
            [0x28, 0xB5, 0x2F, 0xFD, ..] => Box::new(zstd::Decoder::new(source.bytes)?),
            _ => {
                bytes = source.bytes;
                break;
            }
        };
    }
    peek(Box::new(DecodeReaderBytesBuilder::new().utf8_passthru(true).build(bytes)))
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
    fn utf16_is_converted_and_other_bytes_stay() {
        let text = format!("{{\"a\":\"{}\"}}", "🧵".repeat(10_000));
        for unit in [u16::to_le_bytes, u16::to_be_bytes] {
            let bytes: Vec<u8> = format!("\u{FEFF}{text}").encode_utf16().flat_map(unit).collect();
            assert!(read(gzip(&bytes)) == text.as_bytes());
        }
        let binary: Vec<u8> = (0..=255).collect();
        assert_eq!(read(binary.clone()), binary);
    }
}
