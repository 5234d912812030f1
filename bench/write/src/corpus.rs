//! Reads a corpus: OTLP requests, each after its length as a big-endian u32, optionally in zstd.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, Read},
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::Bytes;
use skein_base::error::{Error, Result};
use skein_spans::otlp::decode::check;

/// A file of requests. It is read again for the run, so that it does not count as memory.
pub(crate) struct Corpus {
    path: PathBuf,
    pub(crate) spans: u64,
    /// The time from the start of the first request's spans to that of the latest one's.
    pub(crate) length: Duration,
    pub(crate) end_unix_nano: u64,
}

impl Corpus {
    /// Counts the spans of a file. Errors: `Invalid` if it cannot be read or has no spans.
    pub(crate) fn open(path: &Path) -> Result<Self> {
        let mut corpus =
            Self { path: path.to_owned(), spans: 0, length: Duration::ZERO, end_unix_nano: 0 };
        let mut first = None;
        for request in corpus.requests()? {
            let summary = check(&request?).map_err(|error| unreadable(path).with_source(error))?;
            if summary.spans > 0 {
                corpus.spans += summary.spans;
                corpus.end_unix_nano = corpus.end_unix_nano.max(summary.start_unix_nano_min);
                first.get_or_insert(summary.start_unix_nano_min);
            }
        }
        let first = first.ok_or_else(|| Error::invalid(format!("{} has no spans", path.display())));
        Ok(Self { length: Duration::from_nanos(corpus.end_unix_nano - first?), ..corpus })
    }

    /// Returns the requests in order. Errors: `Invalid`.
    pub(crate) fn requests(&self) -> Result<impl Iterator<Item = Result<Bytes>> + use<>> {
        let path = self.path.clone();
        let failed = move |error: io::Error| unreadable(&path).with_source(error);
        let file = File::open(&self.path).map_err(&failed)?;
        let file: Box<dyn Read> = if self.path.extension().is_some_and(|it| it == "zst") {
            Box::new(zstd::Decoder::new(file).map_err(&failed)?)
        } else {
            Box::new(file)
        };
        let mut file = BufReader::new(file);
        Ok(std::iter::from_fn(move || next_request(&mut file).map_err(&failed).transpose()))
    }
}

fn next_request(file: &mut impl BufRead) -> io::Result<Option<Bytes>> {
    if file.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let (mut length, mut request) = ([0; 4], Vec::new());
    file.read_exact(&mut length)?;
    let length = u32::from_be_bytes(length) as usize;
    if file.take(length as u64).read_to_end(&mut request)? < length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(Some(request.into()))
}

fn unreadable(path: &Path) -> Error {
    Error::invalid(format!("failed to read the corpus {}", path.display()))
}
