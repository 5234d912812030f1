//! Divides random, recorded and corrupt requests. The parts must be equal to those of a naive
//! division, which decodes the request with `prost` and removes the spans of all other parts.

use std::{io::Read, path::Path};

use bytes::Bytes;
use skein_base::error::{ErrorKind, Result};
use skein_spans::{
    otlp::wire::write_bytes_field,
    payload::{Payload, PayloadPart},
};
use skein_testkit::effort::sample_or_all;

use super::*;

/// Returns a message with `fields` in random order. One of them may be there twice, and between
/// them are fields that no version of OTLP knows.
fn shuffled(random: &mut Random, mut fields: Vec<Vec<u8>>) -> Vec<u8> {
    const UNKNOWN: [&[u8]; 4] = [
        &[0x98, 6, 5],
        &[0x99, 6, 1, 2, 3, 4, 5, 6, 7, 8],
        &[0x9A, 6, 1, b'x'],
        &[0x9D, 6, 1, 2, 3, 4],
    ];
    fields.extend(random.list(2, |random| UNKNOWN[random.below(4) as usize].to_vec()));
    if random.one_in(4) && !fields.is_empty() {
        fields.push(fields[random.below(fields.len() as u64) as usize].clone());
    }
    for at in (1..fields.len()).rev() {
        fields.swap(at, random.below(at as u64 + 1) as usize);
    }
    fields.concat()
}

fn field(number: u32, message: &[u8]) -> Vec<u8> {
    let mut field = Vec::new();
    write_bytes_field(&mut field, number, message);
    field
}

/// Encodes a request in one of the many ways that protobuf allows. The result may mean a different
/// request, for example if a span has two trace ids.
fn encoded(random: &mut Random, request: ExportTraceServiceRequest) -> Vec<u8> {
    let span = |random: &mut Random, span: Span| {
        let ids = random.list(1, |random| u128::from(1 + random.below(4)).to_be_bytes().to_vec());
        let mut fields: Vec<Vec<u8>> = [vec![span.trace_id.clone()], ids]
            .into_iter()
            .flatten()
            .map(|trace_id| Span { trace_id, ..Default::default() }.encode_to_vec())
            .collect();
        fields.push(Span { trace_id: Vec::new(), ..span }.encode_to_vec());
        field(2, &shuffled(random, fields))
    };
    let scope_spans = |random: &mut Random, ScopeSpans { scope, spans, schema_url }| {
        let mut fields: Vec<Vec<u8>> = spans.into_iter().map(|each| span(random, each)).collect();
        fields.push(ScopeSpans { scope, ..Default::default() }.encode_to_vec());
        fields.push(ScopeSpans { schema_url, ..Default::default() }.encode_to_vec());
        field(2, &shuffled(random, fields))
    };
    let resource_spans = |random: &mut Random, resource_spans| {
        let ResourceSpans { resource, scope_spans: scopes, schema_url } = resource_spans;
        let mut fields: Vec<Vec<u8>> =
            scopes.into_iter().map(|each| scope_spans(random, each)).collect();
        fields.push(ResourceSpans { resource, ..Default::default() }.encode_to_vec());
        fields.push(ResourceSpans { schema_url, ..Default::default() }.encode_to_vec());
        field(1, &shuffled(random, fields))
    };
    let fields =
        request.resource_spans.into_iter().map(|each| resource_spans(random, each)).collect();
    shuffled(random, fields)
}

/// Returns the request without the spans that `keep` does not want, and without resources and
/// scopes that have no spans then.
fn only(
    mut request: ExportTraceServiceRequest,
    keep: impl Fn(&Span) -> bool,
) -> ExportTraceServiceRequest {
    for resource_spans in &mut request.resource_spans {
        for scope_spans in &mut resource_spans.scope_spans {
            scope_spans.spans.retain(&keep);
        }
        resource_spans.scope_spans.retain(|scope_spans| !scope_spans.spans.is_empty());
    }
    request.resource_spans.retain(|resource_spans| !resource_spans.scope_spans.is_empty());
    request
}

fn spans_in(request: &ExportTraceServiceRequest) -> usize {
    let scopes = request.resource_spans.iter().flat_map(|resource| &resource.scope_spans);
    scopes.map(|scope| scope.spans.len()).sum()
}

/// Returns the part of a trace: any number below `parts`, but always the same.
fn part_of(trace_id: &[u8], parts: usize) -> usize {
    trace_id.iter().fold(7, |hash: usize, &byte| hash * 31 % 1_000_003 + usize::from(byte)) % parts
}

fn bytes_of(part: &PayloadPart) -> &Bytes {
    match &part.payload {
        Payload::Otlp(request) | Payload::Checked { request, .. } => request,
        Payload::Table { .. } | Payload::Logs { .. } => panic!("a request has changed its kind"),
    }
}

/// Divides a request, and compares the parts with those of the naive division. Returns the number
/// of parts with spans.
fn check_division(request: Vec<u8>, parts: usize, case: &str) -> usize {
    let request = Bytes::from(request);
    let summary = check(&request).unwrap();
    let mut asked = 0;
    let divided = Payload::Otlp(request.clone())
        .divide(parts, &mut |trace_id| {
            asked += 1;
            part_of(&trace_id.0, parts)
        })
        .unwrap();
    assert_eq!((divided.len(), asked), (parts, summary.trace_runs), "{case}");
    let mut checked = Payload::Otlp(request.clone());
    checked.check().unwrap();
    let again = checked.divide(parts, &mut |trace_id| part_of(&trace_id.0, parts)).unwrap();
    let bytes = |parts: &[Option<PayloadPart>]| -> Vec<Option<(Bytes, u64)>> {
        parts.iter().map(|part| part.as_ref().map(|it| (bytes_of(it).clone(), it.spans))).collect()
    };
    assert_eq!(bytes(&again), bytes(&divided), "{case}: a check changes nothing");
    let decoded = ExportTraceServiceRequest::decode(&request[..]).unwrap();
    let filled = divided.iter().flatten().count();
    if filled == 1 {
        let (at, part) =
            divided.iter().enumerate().find_map(|(at, part)| Some((at, part.as_ref()?))).unwrap();
        assert_eq!(part.spans, summary.spans, "{case}");
        assert_eq!(bytes_of(part).as_ptr(), request.as_ptr(), "{case}: nothing is copied");
        assert_eq!(bytes_of(part).len(), request.len(), "{case}");
        let elsewhere = only(decoded, |span| part_of(&span.trace_id, parts) != at);
        assert_eq!(spans_in(&elsewhere), 0, "{case}");
        return filled;
    }
    for (at, part) in divided.iter().enumerate() {
        let expected = only(decoded.clone(), |span| part_of(&span.trace_id, parts) == at);
        let Some(part) = part else {
            assert_eq!(spans_in(&expected), 0, "{case}, part {at}");
            continue;
        };
        let bytes = bytes_of(part);
        let decoded = ExportTraceServiceRequest::decode(&bytes[..]).unwrap();
        // Compare them as bytes, since some attributes are NaN, which equals nothing.
        assert!(decoded.encode_to_vec() == expected.encode_to_vec(), "{case}, part {at}");
        assert_eq!(part.spans as usize, spans_in(&expected), "{case}, part {at}");
        assert_eq!(check(bytes).unwrap().spans, part.spans, "{case}, part {at}");
    }
    filled
}

#[test]
fn parts_have_their_spans_with_resources_and_scopes_as_sent() {
    let mut filled = [0; 5];
    for seed in 1..=2000 {
        if seed > sample_or_all(400, 2000) && filled[1..].iter().all(|&requests| requests > 50) {
            break;
        }
        let mut random = Random::new(seed);
        let request = random_request(&mut random);
        let bytes =
            if random.one_in(2) { request.encode_to_vec() } else { encoded(&mut random, request) };
        let parts = [1, 2, 3, 100][random.below(4) as usize];
        filled[check_division(bytes, parts, &format!("seed {seed}"))] += 1;
    }
    assert!(filled[1..].iter().all(|&requests| requests > 50), "{filled:?} requests by parts");
}

#[test]
fn recorded_requests_are_divided() {
    let stride: usize = sample_or_all(5, 1);
    for name in ["cli/src/demo-data/trainticket", "tests/data/shellci", "tests/data/genai"] {
        let path =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(format!("{name}.otlp.zst"));
        let mut bytes = Vec::new();
        let file = std::fs::File::open(path).unwrap();
        zstd::Decoder::new(file).unwrap().read_to_end(&mut bytes).unwrap();
        let (mut rest, mut number) = (&bytes[..], 0_usize);
        while let Some((length, messages)) = rest.split_first_chunk() {
            let (request, messages) = messages.split_at(u32::from_be_bytes(*length) as usize);
            if number.is_multiple_of(stride) {
                for parts in [2, 100] {
                    check_division(request.to_vec(), parts, &format!("{name}, request {number}"));
                }
            }
            (rest, number) = (messages, number + 1);
        }
        assert!(number > 0);
    }
}

/// A request, a `ResourceSpans` or a `ScopeSpans`, with each occurrence of its fields as bytes.
#[derive(Clone, PartialEq, prost::Message)]
struct Raw {
    #[prost(bytes = "vec", repeated, tag = "1")]
    one: Vec<Vec<u8>>,
    #[prost(bytes = "vec", repeated, tag = "2")]
    two: Vec<Vec<u8>>,
    #[prost(bytes = "vec", repeated, tag = "3")]
    three: Vec<Vec<u8>>,
    #[prost(uint64, repeated, packed = "false", tag = "99")]
    unknown: Vec<u64>,
}

#[test]
fn fields_of_later_versions_go_to_every_part() {
    let text = |text: &str| vec![text.as_bytes().to_vec()];
    let span = |trace: u8| Span { trace_id: vec![trace; 16], ..Default::default() }.encode_to_vec();
    let request = |spans: Vec<Vec<u8>>| {
        let scope = Raw { one: text("scope"), two: spans, three: text("u"), unknown: vec![3, 4] };
        let two = vec![scope.encode_to_vec()];
        let resource = Raw { one: text("resource"), two, three: text("v"), unknown: vec![2] };
        Raw { one: vec![resource.encode_to_vec()], unknown: vec![0, 1], ..Default::default() }
    };
    let whole = request(vec![span(0), span(1), span(1), span(0)]).encode_to_vec();
    let parts =
        Payload::Otlp(whole.into()).divide(2, &mut |trace_id| trace_id.0[0].into()).unwrap();
    for (part, trace) in parts.iter().zip(0..) {
        let part = Raw::decode(&bytes_of(part.as_ref().unwrap())[..]).unwrap();
        let expected = request(vec![span(trace); 2]);
        assert_eq!(part.unknown, expected.unknown);
        let [part, expected] = [part, expected].map(|raw| Raw::decode(&raw.one[0][..]).unwrap());
        assert_eq!(
            (&part.one, &part.three, &part.unknown),
            (&expected.one, &expected.three, &expected.unknown)
        );
        let [part, expected] = [part, expected].map(|raw| Raw::decode(&raw.two[0][..]).unwrap());
        assert_eq!(part, expected);
    }
}

#[test]
fn a_request_without_spans_stays_whole() {
    let resource = Some(Resource { dropped_attributes_count: 5, ..Default::default() });
    let resource_spans = ResourceSpans { resource, ..Default::default() };
    let only_resource = ExportTraceServiceRequest { resource_spans: vec![resource_spans] };
    for request in [Vec::new(), only_resource.encode_to_vec()] {
        let parts = Payload::Otlp(request.clone().into()).divide(3, &mut |_| 2).unwrap();
        let [Some(part), None, None] = &parts[..] else { panic!("{parts:?}") };
        assert_eq!((&bytes_of(part)[..], part.spans), (&request[..], 0));
    }
}

fn divide_by_trace(request: &[u8], parts: usize) -> Result<Vec<Option<PayloadPart>>> {
    Payload::Otlp(Bytes::copy_from_slice(request))
        .divide(parts, &mut |trace_id| part_of(&trace_id.0, parts))
}

#[test]
fn corrupt_framing_and_wrong_parts_are_errors() {
    let trace = field(1, &[1; 16]);
    let request = |span: &[u8]| field(1, &field(2, &field(2, span)));
    assert!(divide_by_trace(&request(&trace), 2).is_ok());
    let group = [3 << 3 | 3, 3 << 3 | 4];
    for corrupt in [
        group.to_vec(),
        field(1, &group),
        field(1, &field(2, &group)),
        request(&[&trace[..], &group].concat()),
        request(&trace[..17]),
        request(&field(1, &[1; 15])),
        request(&[]),
        // `resource_spans`, `scope_spans` and `spans` are numbers instead of messages.
        vec![1 << 3, 1],
        field(1, &[2 << 3, 1]),
        field(1, &field(2, &[2 << 3, 1])),
        [&request(&trace)[..], &[0x0A, 5, 1]].concat(),
    ] {
        let error = divide_by_trace(&corrupt, 2).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Internal, "{corrupt:?}: {error}");
    }
    let error = Payload::Otlp(request(&trace).into()).divide(2, &mut |_| 2).unwrap_err();
    assert_eq!(error.to_string(), "there is no part 2 of 2");
}

/// A division must accept every request that `check` accepts, and never panic.
#[test]
fn corrupt_requests_never_panic() {
    let mut refused = 0;
    for seed in 1..=20_000 {
        if seed > sample_or_all(2_000, 20_000) && refused > 1000 {
            break;
        }
        let mut random = Random::new(seed);
        let request = random_request(&mut random);
        let mut corrupt = encoded(&mut random, request);
        for _ in 0..1 + random.below(4) {
            let at = random.below(corrupt.len().max(1) as u64) as usize;
            match random.below(4) {
                _ if corrupt.is_empty() => {}
                0 => corrupt[at] = random.bits() as u8,
                1 => corrupt.truncate(at),
                2 => drop(corrupt.remove(at)),
                _ => corrupt.insert(at, random.bits() as u8),
            }
        }
        let checked = check(&corrupt).ok().filter(|summary| summary.rejected.is_empty());
        match (divide_by_trace(&corrupt, 3), checked) {
            (Ok(parts), Some(summary)) => {
                let spans = parts.iter().flatten().map(|part| {
                    assert_eq!(check(bytes_of(part)).unwrap().spans, part.spans, "seed {seed}");
                    part.spans
                });
                assert_eq!(spans.sum::<u64>(), summary.spans, "seed {seed}");
            }
            (Err(error), None) => {
                assert_eq!(error.kind(), ErrorKind::Internal, "seed {seed}: {error}");
                refused += 1;
            }
            (Err(error), Some(_)) => panic!("seed {seed}: {error}"),
            (Ok(_), None) => {}
        }
    }
    assert!(refused > 1000, "{refused} refused");
}

#[test]
fn copies_of_a_long_resource_are_bounded() {
    let span = |trace: u8| Span { trace_id: vec![trace; 16], ..Default::default() };
    let scope_spans = ScopeSpans { spans: (0..100).map(span).collect(), ..Default::default() };
    let long = KeyValue { key: "k".repeat(3 << 20), ..Default::default() };
    let resource = Some(Resource { attributes: vec![long], ..Default::default() });
    let resource_spans =
        ResourceSpans { resource, scope_spans: vec![scope_spans], ..Default::default() };
    let request = ExportTraceServiceRequest { resource_spans: vec![resource_spans] };
    let divided = |parts: usize| {
        Payload::Otlp(request.encode_to_vec().into())
            .divide(parts, &mut |trace_id| usize::from(trace_id.0[0]) % parts)
    };
    assert_eq!(divided(50).unwrap().iter().flatten().count(), 50);
    let error = divided(100).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid);
    assert!(error.to_string().contains("300 MiB, and the limit is 256"), "{error}");
}
