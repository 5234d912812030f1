//! The stored form of a call table. See "Call table" in `engine/FORMAT.md`.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use hashbrown::HashMap;
use skein_base::error::Result;
use skein_catalog::{
    ranges::Ranges,
    segment::{Section, SectionContent},
};
use skein_spans::TraceId;

use super::{Connection, Edge, GroupCalls, LinkTarget, StoredLink, TraceTimes};
use crate::{
    bytes::{Reader, corrupt, write_bytes, write_varint},
    tables::{compressed, decompressed, read_ranges, write_ranges},
};

/// Among the bits of the missing connections, says that peers are stored as addresses. Version 0.6.0
/// stored names, and only those of client spans without children.
const HAS_ADDRESSES: u8 = 1 << 6;

/// The chunks of a call table, each with the serials of its row groups. No row group is in two chunks.
#[derive(Debug, Default)]
pub struct CallDirectory(pub Vec<(Ranges, Section)>);

impl CallDirectory {
    /// Returns the bytes of the section.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for (serials, section) in &self.0 {
            write_ranges(&mut out, serials);
            write_all(&mut out, &[section.offset, section.bytes, u64::from(section.crc)]);
        }
        out
    }
}

impl SectionContent for CallDirectory {
    fn decode(bytes: &[u8]) -> Result<Self> {
        let (mut from, mut chunks) = (Reader(bytes), Vec::new());
        while !from.0.is_empty() {
            let serials = read_ranges(&mut from)?;
            let section =
                Section { offset: from.number()?, bytes: from.number()?, crc: from.number()? };
            chunks.push((serials, section));
        }
        Ok(Self(chunks))
    }

    fn memory_bytes(&self) -> usize {
        self.0.iter().map(|chunk| size_of_val(chunk) + size_of_val(chunk.0.ranges())).sum()
    }
}

pub(super) fn write_all(out: &mut Vec<u8>, numbers: &[u64]) {
    numbers.iter().for_each(|&number| write_varint(out, number));
}

/// Encodes a chunk. The edges of each row group must ascend. Errors: `Internal`.
pub fn encode_chunk(groups: &[GroupCalls]) -> Result<Vec<u8>> {
    let mut numbers: HashMap<&Edge, u64> = HashMap::new();
    let mut names: BTreeSet<&str> = BTreeSet::new();
    for group in groups {
        for (edge, _) in &group.edges {
            numbers.insert(edge, 0);
        }
        for link in &group.links {
            names.insert(&link.server);
            names.extend(link.target.as_ref().and_then(|target| target.service.as_deref()));
        }
    }
    let mut edges: Vec<&Edge> = numbers.keys().copied().collect();
    edges.sort_unstable();
    for &edge in &edges {
        names.insert(&edge.client);
        names.insert(&edge.server);
    }
    let mut out = Vec::new();
    write_varint(&mut out, names.len() as u64);
    names.iter().for_each(|name| write_bytes(&mut out, name.as_bytes()));
    let names: BTreeMap<&str, u64> = names.into_iter().zip(0_u64..).collect();
    write_varint(&mut out, edges.len() as u64);
    for (edge, number) in edges.into_iter().zip(0_u64..) {
        numbers.insert(edge, number);
        let (client, server) = (names[&*edge.client], names[&*edge.server]);
        write_all(&mut out, &[edge.connection as u64, client, server, u64::from(edge.failed)]);
    }
    // Ids are random, so the rest compresses better without them.
    let (mut body, mut ids) = (Vec::new(), Vec::new());
    for own in groups {
        write_all(&mut body, &[own.serial, u64::from(own.group), own.rows.start, own.rows.end]);
        write_ranges(&mut body, &own.hidden);
        write_all(&mut body, &[own.times.start_seconds, own.times.end_seconds]);
        write_all(
            &mut body,
            &[
                u64::from(own.missing | HAS_ADDRESSES),
                u64::from(own.searches),
                own.edges.len() as u64,
            ],
        );
        let mut last = 0;
        for (edge, count) in &own.edges {
            let number = numbers[&edge];
            write_all(&mut body, &[number - last, *count]);
            last = number;
        }
        write_varint(&mut body, own.links.len() as u64);
        for StoredLink { key: (trace, span), server, failed, target } in &own.links {
            ids.extend_from_slice(&trace.0);
            ids.extend_from_slice(&span.to_le_bytes());
            write_all(
                &mut body,
                &[names[&**server], u64::from(*failed), u64::from(target.is_some())],
            );
            if let Some(LinkTarget { serial, row, service, failed, times }) = target {
                let service = service.as_deref().map_or(0, |name| names[name] + 1);
                write_all(
                    &mut body,
                    &[
                        *serial,
                        u64::from(*failed),
                        times.start_seconds,
                        times.end_seconds,
                        service,
                        *row,
                    ],
                );
            }
        }
    }
    write_bytes(&mut out, &body);
    out.extend(ids);
    compressed(&out)
}

/// Decodes a chunk. Errors: `Data`.
pub fn decode_chunk(bytes: &[u8]) -> Result<Vec<GroupCalls>> {
    let bytes = decompressed(bytes)?;
    let (mut from, mut names, mut edges) =
        (Reader(&bytes), Vec::<Arc<str>>::new(), Vec::<Edge>::new());
    for _ in 0..from.number::<usize>()? {
        names.push(from.text()?.into());
    }
    for _ in 0..from.number::<usize>()? {
        edges.push(Edge {
            connection: item(&Connection::ALL, from.number()?)?,
            client: item(&names, from.number()?)?,
            server: item(&names, from.number()?)?,
            failed: read_flag(&mut from)?,
        });
    }
    let (mut body, mut groups) = (Reader(from.bytes()?), Vec::new());
    while !body.0.is_empty() {
        let mut own = GroupCalls {
            serial: body.number()?,
            group: body.number()?,
            rows: body.number::<u64>()?..body.number::<u64>()?,
            hidden: read_ranges(&mut body)?,
            times: read_times(&mut body)?,
            missing: body.number()?,
            searches: body.number()?,
            edges: Vec::new(),
            links: Vec::new(),
        };
        let mut number = 0_usize;
        for _ in 0..body.number::<usize>()? {
            number = number.saturating_add(body.number()?);
            own.edges.push((item(&edges, number)?, body.number()?));
        }
        for _ in 0..body.number::<usize>()? {
            own.links.push(StoredLink {
                key: (TraceId(from.array()?), i64::from_le_bytes(from.array()?)),
                server: item(&names, body.number()?)?,
                failed: read_flag(&mut body)?,
                target: read_target(&mut body, &names)?,
            });
        }
        if own.missing & HAS_ADDRESSES == 0 {
            own.missing |= Connection::PEERS;
            own.edges.retain(|(edge, _)| edge.connection.bit() & Connection::PEERS == 0);
        }
        own.missing &= !HAS_ADDRESSES;
        groups.push(own);
    }
    Ok(groups)
}

fn item<T: Clone>(list: &[T], at: usize) -> Result<T> {
    list.get(at).cloned().ok_or_else(corrupt)
}

fn read_flag(from: &mut Reader<'_>) -> Result<bool> {
    Ok(from.number::<u8>()? != 0)
}

fn read_times(from: &mut Reader<'_>) -> Result<TraceTimes> {
    Ok(TraceTimes { start_seconds: from.number()?, end_seconds: from.number()? })
}

fn read_target(from: &mut Reader<'_>, names: &[Arc<str>]) -> Result<Option<LinkTarget>> {
    if !read_flag(from)? {
        return Ok(None);
    }
    Ok(Some(LinkTarget {
        serial: from.number()?,
        failed: read_flag(from)?,
        times: read_times(from)?,
        service: from.number::<usize>()?.checked_sub(1).map(|at| item(names, at)).transpose()?,
        row: from.number()?,
    }))
}
