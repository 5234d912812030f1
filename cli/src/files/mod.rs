//! Files of traces in the forms in which people have them. The form is found by content, never by
//! name.
//!
//! | module | reads |
//! |---|---|
//! | [`source`] | the bytes of a file: unpacked, in UTF-8 |
//! | [`objects`] | JSON objects of a text |
//! | [`messages`] | messages of a binary file |
//! | [`part`] | objects and messages alike, with their positions in the file |
//! | [`requests`] | OTLP requests from objects and messages, also from spans of Jaeger and Zipkin, which `skein_ingest::foreign` maps |
//! | [`console`] | spans of OpenTelemetry's console exporters |
//! | [`literal`], [`dotnet`] | the notations of these exporters |
//! | [`protobuf`] | messages, as far as needed to know what they are |
//! | [`likeness`] | the first bytes or keys of a file without spans, to say what it looks like |
//!
//! Files are read step by step. If a file consists of lines or messages, only one of them is in
//! memory at a time.

mod console;
mod dotnet;
mod likeness;
mod literal;
mod messages;
mod objects;
mod part;
mod protobuf;
mod requests;
mod source;

use std::{
    fs,
    io::{self, BufReader, Cursor, Read},
    path::Path,
    sync::{Arc, atomic::AtomicU64},
};

use skein_base::error::{Error, Result};

use self::{
    dotnet::Activities,
    messages::{MESSAGE_BYTES_MAX, Messages},
    objects::{LOGGED_OTLP, Objects},
    part::{FilePart, Mistake, Position},
    requests::{Requests, no_spans},
    source::Source,
};
pub use self::{part::Place, protobuf::span_count};
use super::otlp::{Payload, Payloads, Signal};

/// The number of bytes that are read from the file at a time.
const BUFFER_BYTES: usize = 256 << 10;
/// The number of bytes at the front of a log in which its first span must begin.
const LOG_HEAD_BYTES: u64 = 16 << 20;

/// Works like [`read_with_logs`], but returns only the requests with spans.
pub fn read(path: &Path, read: Arc<AtomicU64>) -> Result<Payloads> {
    let is_of_logs = |payload: &Payload| payload.signal() == Signal::Logs;
    let all = read_with_logs(path, read)?;
    Ok(Box::new(all.filter(move |payload| !payload.as_ref().is_ok_and(is_of_logs))))
}

/// Returns the requests of a file, or of standard input for `-`. `read` counts the bytes of the
/// file that were read. Errors: `Invalid` if the file has no traces. The message says what the file
/// looks like.
pub fn read_with_logs(path: &Path, read: Arc<AtomicU64>) -> Result<Payloads> {
    let file: Arc<str> = if path == Path::new("-") {
        "standard input".into()
    } else {
        path.display().to_string().into()
    };
    if path.is_dir() {
        let is_block = path.join("meta.json").exists();
        let likeness = if is_block {
            "a Tempo block; fetch its traces from /api/traces/ID"
        } else {
            "a directory: specify the files in it"
        };
        return Err(no_spans(&file, likeness));
    }
    let source = source::open(path, read).map_err(|error| error.context(&file))?;
    requests(source, file)
}

/// Returns the requests of bytes that are in memory; `name` is for messages.
pub fn read_bytes(bytes: &'static [u8], name: &str) -> Result<Payloads> {
    let source =
        source::unpack(Box::new(bytes)).map_err(|error| Error::invalid(name).with_source(error))?;
    requests(source, name.into())
}

/// Returns true if the file can be read twice. Pipes and standard input cannot.
pub fn is_lasting(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|meta| meta.is_file())
}

fn requests(Source { head, bytes }: Source, file: Arc<str>) -> Result<Payloads> {
    let bytes = BufReader::with_capacity(BUFFER_BYTES, bytes);
    if likeness::is_json(&head) && !has_activities(&String::from_utf8_lossy(&head)) {
        return Ok(Box::new(Requests::new(Objects::new(bytes), file)));
    }
    // The first field of a request has the key 0x0A. As the first byte of a length it would
    // announce a message of 160 MiB and more.
    if head.first() == Some(&0x0A) && !likeness::is_text(&head) {
        return Ok(Box::new(Requests::new(std::iter::once(whole(bytes)), file)));
    }
    if messages::begin_with_length(&head) {
        return Ok(Box::new(Requests::new(Messages::new(bytes), file)));
    }
    if likeness::is_text(&head) {
        return requests_of_log(bytes, file);
    }
    Err(no_spans(&file, &likeness::of_bytes(&head)))
}

/// Returns the requests in the output of a program, which may print much before its first span.
fn requests_of_log(mut bytes: BufReader<Box<dyn Read + Send>>, file: Arc<str>) -> Result<Payloads> {
    let mut head = Vec::new();
    let read = bytes.by_ref().take(LOG_HEAD_BYTES).read_to_end(&mut head);
    read.map_err(|error| Error::invalid(format!("{file}: failed to read")).with_source(error))?;
    let text = String::from_utf8_lossy(&head).into_owned();
    let bytes = Cursor::new(head).chain(bytes);
    if has_activities(&text) {
        return Ok(Box::new(Requests::new(Activities::new(bytes), file)));
    }
    let marks = [LOGGED_OTLP, "\n{\"", "\"span_id\": ", "\"SpanID\": ", " traceId: '"];
    if marks.iter().any(|mark| text.contains(mark)) || likeness::has_json_document(&text) {
        return Ok(Box::new(Requests::new(Objects::new(bytes), file)));
    }
    Err(no_spans(&file, &likeness::of_bytes(text.as_bytes())))
}

fn has_activities(text: &str) -> bool {
    text.trim_start_matches('\u{FEFF}').lines().any(|line| line.starts_with(dotnet::FIRST_KEY))
}

/// Reads a file that consists of a single message.
fn whole(bytes: impl Read) -> Result<FilePart, Mistake> {
    let position = Position::Start;
    let mistake = |message: String| Mistake { position, message };
    let mut message = Vec::new();
    let read = bytes.take(MESSAGE_BYTES_MAX as u64 + 1).read_to_end(&mut message);
    read.map_err(|error: io::Error| {
        mistake(format!("failed to read the rest of the file: {error}"))
    })?;
    if message.len() > MESSAGE_BYTES_MAX {
        return Err(mistake(format!(
            "a single message of more than {MESSAGE_BYTES_MAX} bytes is treated as corrupt"
        )));
    }
    Ok(FilePart { bytes: message.into(), position })
}
