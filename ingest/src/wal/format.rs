//! Encodes and decodes the bytes of a log segment. `FORMAT.md` in this folder describes the format.
//! The decoder trusts no byte: a crash may leave any damage.

use std::{
    fmt,
    io::{self, Read},
};

use bytes::Bytes;
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};

/// The first bytes of a segment. "Segment" in FORMAT.md describes them.
const MAGIC: [u8; 8] = *b"SKEINWAL";
/// The version of the format, which the segment header names.
const VERSION: u32 = 4;
/// The size of the segment header. The first record begins after it.
pub(super) const SEGMENT_HEADER_BYTES: usize = 16;
/// The size of the body length and the checksum, with which a record begins ("Record" in
/// FORMAT.md).
const RECORD_HEADER_BYTES: usize = 8;
/// The size of the smallest body: one byte for the length of the tenant id, and a tenant id of one
/// byte.
const BODY_BYTES_MIN: usize = 2;
/// The size of the largest body.
const BODY_BYTES_MAX: usize = 1 << 30;

/// Returns the first bytes of every segment.
pub(super) fn segment_header() -> [u8; SEGMENT_HEADER_BYTES] {
    let mut header = [0; SEGMENT_HEADER_BYTES];
    header[..8].copy_from_slice(&MAGIC);
    header[8..12].copy_from_slice(&VERSION.to_le_bytes());
    let checksum = crc32fast::hash(&header[..12]);
    header[12..].copy_from_slice(&checksum.to_le_bytes());
    header
}

/// A record that is ready to be written: [`Record::head`], the tenant, then the pieces of the
/// payload. Nothing is copied.
#[derive(Debug)]
pub(super) struct Record {
    pub(super) head: [u8; RECORD_HEADER_BYTES + 1],
    pub(super) tenant: TenantId,
    pub(super) payload: Vec<Bytes>,
    pub(super) payload_bytes: usize,
}

impl Record {
    /// Makes the record of `payload`. Errors: `Invalid` if the payload is too large for a record.
    pub(super) fn new(tenant: TenantId, payload: Vec<Bytes>) -> Result<Self> {
        let payload_bytes = payload.iter().map(Bytes::len).sum::<usize>();
        let body_bytes = 1 + tenant.as_str().len() + payload_bytes;
        if body_bytes > BODY_BYTES_MAX {
            return Err(Error::invalid(format!(
                "request of {payload_bytes} bytes is larger than a log record may be ({BODY_BYTES_MAX} bytes)"
            )));
        }
        let length = (body_bytes as u32).to_le_bytes();
        let tenant_length = u8::try_from(tenant.as_str().len())
            .map_err(|_| Error::internal("tenant id longer than 255 bytes"))?;
        let mut checksum = crc32fast::Hasher::new();
        checksum.update(&length);
        checksum.update(&[tenant_length]);
        checksum.update(tenant.as_str().as_bytes());
        payload.iter().for_each(|part| checksum.update(part));
        let mut head = [0; RECORD_HEADER_BYTES + 1];
        head[..4].copy_from_slice(&length);
        head[4..8].copy_from_slice(&checksum.finalize().to_le_bytes());
        head[8] = tenant_length;
        Ok(Self { head, tenant, payload, payload_bytes })
    }

    /// Returns the size of the record in the file.
    pub(super) fn bytes(&self) -> u64 {
        (self.head.len() + self.tenant.as_str().len() + self.payload_bytes) as u64
    }
}

/// The records of a segment that is written in one piece.
#[derive(Debug, Default)]
pub struct Records(Vec<Record>);

impl Records {
    /// Adds a record, whose payload is given as pieces that follow each other. Errors: `Invalid` if
    /// it is too large.
    pub fn add(&mut self, tenant: TenantId, payload: Vec<Bytes>) -> Result<()> {
        self.0.push(Record::new(tenant, payload)?);
        Ok(())
    }

    /// Returns the bytes of the segment.
    pub fn segment(&self) -> Vec<u8> {
        let bytes: u64 = self.0.iter().map(Record::bytes).sum();
        let mut segment = Vec::with_capacity(SEGMENT_HEADER_BYTES + bytes as usize);
        segment.extend(segment_header());
        for record in &self.0 {
            segment.extend_from_slice(&record.head);
            segment.extend_from_slice(record.tenant.as_str().as_bytes());
            record.payload.iter().for_each(|part| segment.extend_from_slice(part));
        }
        segment
    }
}

/// The reason why reading a segment stopped before its end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Damage {
    /// The segment header is incomplete.
    ShortSegmentHeader,
    /// The file does not begin like a log segment.
    WrongMagic,
    /// The segment was written by an unknown version.
    UnknownVersion(u32),
    /// The checksum of the segment header is wrong.
    WrongHeaderChecksum,
    /// A record header is incomplete.
    ShortRecordHeader,
    /// The length of a record is impossible. An example are zeros: some file systems keep the size
    /// of a file but lose its data in a crash.
    WrongLength(u32),
    /// A record ends after the end of the file.
    ShortBody,
    /// The checksum of a record is wrong.
    WrongChecksum,
    /// The checksum is right, but the tenant id is invalid.
    WrongTenant,
    /// The file cannot be read any further.
    Unreadable(io::ErrorKind),
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ShortSegmentHeader => f.write_str("segment header cut short"),
            Self::WrongMagic => f.write_str("not a log segment"),
            Self::UnknownVersion(version) => write!(f, "unknown version {version}"),
            Self::WrongHeaderChecksum => f.write_str("wrong checksum of the segment header"),
            Self::ShortRecordHeader => f.write_str("record header cut short"),
            Self::WrongLength(length) => write!(f, "impossible record length {length}"),
            Self::ShortBody => f.write_str("record cut short"),
            Self::WrongChecksum => f.write_str("wrong checksum of a record"),
            Self::WrongTenant => f.write_str("record of an impossible tenant"),
            Self::Unreadable(kind) => write!(f, "unreadable: {kind}"),
        }
    }
}

/// The result of replaying one segment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReplayReport {
    /// The number of good records.
    pub records: u64,
    /// The size of the file up to the end of the last good record.
    pub good_bytes: u64,
    /// The number of bytes after it, which were ignored.
    pub lost_bytes: u64,
    /// The damage. None if the file ends after a complete record.
    pub damage: Option<Damage>,
}

/// Reads a segment of `file_bytes` bytes and calls `visit` for each good record, in order. Damage
/// is described in the report and is no error. Errors: only those of `visit`, which end the
/// reading. Cost: one allocation per record, never larger than the rest of the file. The payload is
/// a slice of it.
pub fn scan(
    mut source: impl Read,
    file_bytes: u64,
    mut visit: impl FnMut(&TenantId, Bytes) -> Result<()>,
) -> Result<ReplayReport> {
    let mut report = ReplayReport::default();
    if file_bytes > 0 {
        report.damage = match read_segment_header(&mut source, file_bytes) {
            Err(damage) => Some(damage),
            Ok(()) => {
                report.good_bytes = SEGMENT_HEADER_BYTES as u64;
                loop {
                    match read_record(&mut source, file_bytes - report.good_bytes) {
                        Ok(None) => break None,
                        Err(damage) => break Some(damage),
                        Ok(Some((tenant, payload, bytes))) => {
                            visit(&tenant, payload)?;
                            report.records += 1;
                            report.good_bytes += bytes;
                        }
                    }
                }
            }
        };
    }
    report.lost_bytes = file_bytes - report.good_bytes;
    Ok(report)
}

fn read_segment_header(source: &mut impl Read, file_bytes: u64) -> Result<(), Damage> {
    let mut header = [0; SEGMENT_HEADER_BYTES];
    if file_bytes < SEGMENT_HEADER_BYTES as u64 {
        return Err(Damage::ShortSegmentHeader);
    }
    fill(source, &mut header, Damage::ShortSegmentHeader)?;
    let (magic, rest) = header.split_at(8);
    let (version, checksum) = (le_u32(rest), le_u32(&rest[4..]));
    if magic != MAGIC {
        Err(Damage::WrongMagic)
    } else if checksum != crc32fast::hash(&header[..12]) {
        Err(Damage::WrongHeaderChecksum)
    } else if version != VERSION {
        Err(Damage::UnknownVersion(version))
    } else {
        Ok(())
    }
}

/// Returns the tenant, the payload and the size of the next record. None at the end of the file.
fn read_record(
    source: &mut impl Read,
    bytes_left: u64,
) -> Result<Option<(TenantId, Bytes, u64)>, Damage> {
    if bytes_left == 0 {
        return Ok(None);
    }
    if bytes_left < RECORD_HEADER_BYTES as u64 {
        return Err(Damage::ShortRecordHeader);
    }
    let mut header = [0; RECORD_HEADER_BYTES];
    fill(source, &mut header, Damage::ShortRecordHeader)?;
    let (length, checksum) = (le_u32(&header), le_u32(&header[4..]));
    let body_bytes = length as usize;
    if !(BODY_BYTES_MIN..=BODY_BYTES_MAX).contains(&body_bytes) {
        return Err(Damage::WrongLength(length));
    }
    if body_bytes as u64 > bytes_left - RECORD_HEADER_BYTES as u64 {
        return Err(Damage::ShortBody);
    }
    let mut body = vec![0; body_bytes];
    fill(source, &mut body, Damage::ShortBody)?;
    let mut actual = crc32fast::Hasher::new();
    actual.update(&header[..4]);
    actual.update(&body);
    if actual.finalize() != checksum {
        return Err(Damage::WrongChecksum);
    }
    let body = Bytes::from(body);
    let tenant_end = 1 + usize::from(body[0]);
    let tenant = body
        .get(1..tenant_end)
        .and_then(|id| std::str::from_utf8(id).ok())
        .and_then(|id| TenantId::parse(id).ok());
    let tenant = tenant.ok_or(Damage::WrongTenant)?;
    Ok(Some((tenant, body.slice(tenant_end..), (RECORD_HEADER_BYTES + body_bytes) as u64)))
}

fn fill(source: &mut impl Read, target: &mut [u8], short: Damage) -> Result<(), Damage> {
    source.read_exact(target).map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => short,
        kind => Damage::Unreadable(kind),
    })
}

/// Returns the first four bytes as a number. `bytes` must have at least four.
fn le_u32(bytes: &[u8]) -> u32 {
    u32::from_le_bytes([bytes[0], bytes[1], bytes[2], bytes[3]])
}
