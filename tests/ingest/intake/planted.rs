//! Spans with secrets in every place, and a sender for each protocol.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc};

use arrow::{
    array::{ArrayRef, DictionaryArray, Int32Array, Int64Array, StringArray},
    record_batch::RecordBatch,
};
use arrow_flight::{FlightClient, FlightDescriptor, encode::FlightDataEncoderBuilder};
use bytes::Bytes;
use futures::TryStreamExt;
use serde_json::{Value, json};
use skein_ingest::receivers::raw_codec::RawCodec;
use skein_proto::otlp::{
    collector::trace::v1::ExportTraceServiceRequest,
    common::v1::{
        ArrayValue, InstrumentationScope, KeyValue, KeyValueList, any_value::Value as OtlpValue,
    },
    trace::v1::{Span, Status, span},
};
use skein_spans::otlp::wire::write_bytes_field;
use skein_testkit::random::Random;
use tonic::{codegen::http::uri::PathAndQuery, transport::Channel};

use super::{HASH_KEY, START};
use crate::support::{
    harness::{Client, wait},
    otlp::{self, attribute, of_value, text},
};

const REDACTED: &str = "[redacted]";

/// The rules that remove all [`Secrets`].
pub fn rules() -> Value {
    json!([
        { "name": "mail", "action": "redact", "detector": "email" },
        { "name": "cards", "action": "redact", "detector": "card_number" },
        { "name": "tokens", "action": "redact", "detector": "bearer_token" },
        { "name": "tickets", "action": "redact", "pattern": "ticket-[a-z]+" },
        { "name": "users", "action": "hash", "attributes": ["user.id"], "key": HASH_KEY },
        { "name": "debug", "action": "drop_attributes", "attributes": ["debug.*"], "filter": "{ name != \"other\" }" },
        { "name": "vault", "action": "drop_span", "filter": "{ resource.service.name = \"vault\" }" },
    ])
}

/// The values of a span, as they are sent or as they must be stored.
#[derive(Clone)]
pub struct Secrets {
    /// Texts with one secret each.
    texts: Vec<String>,
    /// A card number, or its replacement.
    number: OtlpValue,
    user: String,
    /// The value of attributes and spans that are dropped.
    dropped: Option<String>,
    /// The parts that no file may have.
    pub needles: Vec<String>,
}

/// Returns a card number. Its check digit is found by trying all.
fn card(random: &mut Random) -> String {
    let has_checksum = |number: &String| {
        let digits = number.bytes().rev().map(|digit| usize::from(digit - b'0')).enumerate();
        let doubled = [0, 2, 4, 6, 8, 1, 3, 5, 7, 9];
        digits
            .map(|(at, it)| if at % 2 == 1 { doubled[it] } else { it })
            .sum::<usize>()
            .is_multiple_of(10)
    };
    let start = format!("{}{:013}", random.pick(&["41", "55", "65"]), random.below(10_u64.pow(13)));
    (0..10).map(|last| format!("{start}{last}")).find(has_checksum).unwrap()
}

impl Secrets {
    /// Returns secrets as they are sent, and as they must be stored.
    pub fn new(random: &mut Random) -> (Self, Self) {
        let number = card(random);
        let [mail, token, ticket, user, dropped] = [(); 5].map(|()| -> String {
            (0..20).map(|_| char::from(b'a' + random.below(26) as u8)).collect()
        });
        let groups = [&number[..4], &number[4..8], &number[8..12], &number[12..]];
        let cards = [number.clone(), groups.join(" "), groups.join("-")];
        let texts = |mail: &str, token: &str, ticket: &str, cards: &[String; 3], in_json: Value| {
            vec![
                format!("to <{mail}>"),
                format!("Bearer {token}"),
                format!("see {ticket}!"),
                format!("pay {}, {} or {}.", cards[0], cards[1], cards[2]),
                json!({ "card": in_json, "inner": json!([format!("hi\n{mail}")]).to_string() })
                    .to_string(),
            ]
        };
        let as_integer: i64 = number.parse().unwrap();
        let sent = Self {
            texts: texts(
                &format!("{mail}@example.com"),
                &token,
                &format!("ticket-{ticket}"),
                &cards,
                json!(as_integer),
            ),
            number: OtlpValue::IntValue(as_integer),
            user: user.clone(),
            dropped: Some(dropped.clone()),
            needles: [mail, token, ticket, user.clone(), dropped]
                .into_iter()
                .chain(cards)
                .collect(),
        };
        let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, HASH_KEY.as_bytes());
        let stored = Self {
            texts: texts(
                REDACTED,
                REDACTED,
                REDACTED,
                &[REDACTED; 3].map(String::from),
                json!(REDACTED),
            ),
            number: text(REDACTED),
            user: format!(
                "hmac:{}",
                otlp::hex(&ring::hmac::sign(&key, user.as_bytes()).as_ref()[..12])
            ),
            dropped: None,
            needles: Vec::new(),
        };
        (sent, stored)
    }

    /// Returns the string attributes for a protocol that has no others.
    fn pairs(&self) -> Vec<(String, String)> {
        let texts =
            self.texts.iter().enumerate().map(|(at, it)| (format!("text.{at}"), it.clone()));
        let mut pairs: Vec<_> = texts.collect();
        pairs.push((format!("key {}", self.texts[0]), "in the key".into()));
        pairs.push(("user.id".into(), self.user.clone()));
        pairs.extend(self.dropped.clone().map(|value| ("debug.payload".to_owned(), value)));
        pairs
    }

    fn attributes(&self, secret: &str) -> Vec<KeyValue> {
        let nested = KeyValueList { values: vec![attribute(secret, self.number.clone())] };
        let list = |values: Vec<OtlpValue>| {
            OtlpValue::ArrayValue(ArrayValue { values: values.into_iter().map(of_value).collect() })
        };
        let mut all: Vec<_> =
            self.pairs().iter().map(|(key, value)| attribute(key, text(value))).collect();
        all.extend([
            attribute("number", self.number.clone()),
            attribute("bytes", OtlpValue::BytesValue(secret.into())),
            attribute("list", list(vec![text("plain"), text(secret)])),
            attribute("nested", list(vec![OtlpValue::KvlistValue(nested)])),
            attribute("long", text(&("word ".repeat(200) + &self.name()))),
            attribute("ratio", OtlpValue::DoubleValue(0.411_111_111_111_111_1)),
            attribute("time", OtlpValue::IntValue(1_767_225_600_000_003)),
        ]);
        all
    }

    /// Returns one trace with a resource for each text, which is in all places of that resource.
    pub fn request(&self, trace: u8) -> ExportTraceServiceRequest {
        let mut request = ExportTraceServiceRequest::default();
        for (secret, id) in self.texts.iter().zip(1..) {
            let attributes = || self.attributes(secret);
            let event = span::Event {
                time_unix_nano: START,
                name: secret.clone(),
                attributes: attributes(),
                ..Default::default()
            };
            let link = span::Link {
                trace_id: vec![9; 16],
                span_id: vec![9; 8],
                trace_state: secret.clone(),
                attributes: attributes(),
                ..Default::default()
            };
            let span = Span {
                trace_state: secret.clone(),
                status: Some(Status { code: 2, message: secret.clone() }),
                attributes: attributes(),
                events: vec![event],
                links: vec![link],
                ..otlp::span([trace; 16], id, 0, secret, START, 9)
            };
            let mut own = otlp::request(secret, vec![span]).resource_spans.remove(0);
            own.resource.as_mut().unwrap().attributes.extend(attributes());
            own.schema_url = secret.clone();
            own.scope_spans[0].schema_url = secret.clone();
            own.scope_spans[0].scope = Some(InstrumentationScope {
                name: secret.clone(),
                version: secret.clone(),
                attributes: attributes(),
                ..Default::default()
            });
            request.resource_spans.push(own);
        }
        if let Some(dropped) = &self.dropped {
            let mut vault =
                otlp::request("vault", vec![otlp::span([trace; 16], 99, 0, dropped, START, 9)]);
            vault.resource_spans[0].schema_url = dropped.clone();
            request.resource_spans.extend(vault.resource_spans);
        }
        request
    }

    fn name(&self) -> String {
        self.texts[..4].join(" ")
    }

    /// Returns log records for span 1 of a trace, and for the span that is dropped.
    fn logs(&self, trace: u8) -> Value {
        let string = |text: &str| json!({ "stringValue": text });
        let pair = |key: &str, value: &str| json!({ "key": key, "value": string(value) });
        let resource = |service: &str, id: u64, body: Value| {
            let attributes: Vec<_> =
                self.pairs().iter().map(|(key, value)| pair(key, value)).collect();
            let record = json!({
                "traceId": otlp::hex(&[trace; 16]), "spanId": format!("{id:016x}"), "timeUnixNano": START,
                "severityNumber": 17, "eventName": self.name(), "body": body, "attributes": attributes,
            });
            json!({ "resource": { "attributes": [pair("service.name", service)] }, "scopeLogs": [{ "logRecords": [record] }] })
        };
        let map = json!({ "kvlistValue": { "values": [pair("message", &format!("hi\n{}", self.name()))] } });
        let dropped = string(self.dropped.as_deref().unwrap());
        json!({ "resourceLogs": [resource("shop", 1, map), resource("vault", 99, dropped)] })
    }

    /// Returns a `Batch` of `jaeger.thrift` in the binary protocol.
    fn jaeger_thrift(&self, trace: u8) -> Vec<u8> {
        let string = |number: u8, text: &str| {
            [&[11, 0, number][..], &(text.len() as u32).to_be_bytes(), text.as_bytes()].concat()
        };
        let integer =
            |number: u8, value: u64| [&[10, 0, number][..], &value.to_be_bytes()].concat();
        let list = |number: u8, items: &[Vec<u8>]| {
            [&[15, 0, number, 12][..], &(items.len() as u32).to_be_bytes(), &items.concat()]
                .concat()
        };
        let tag = |(key, value): &(String, String)| {
            [string(1, key), vec![8, 0, 2, 0, 0, 0, 0], string(3, value), vec![0]].concat()
        };
        let tags: Vec<Vec<u8>> = self.pairs().iter().map(tag).collect();
        let half = u64::from_be_bytes([trace; 8]);
        let ids =
            [integer(1, half), integer(2, half), integer(3, 1), integer(8, START / 1000)].concat();
        let span = [ids, string(5, &self.name()), list(10, &tags), vec![0]].concat();
        [
            vec![12, 0, 1],
            string(1, &self.name()),
            list(2, &tags),
            vec![0],
            list(2, &[span]),
            vec![0],
        ]
        .concat()
    }

    /// Returns a `PostSpansRequest`.
    fn jaeger_protobuf(&self, trace: u8) -> Vec<u8> {
        let field = |number: u32, content: &[u8]| {
            let mut out = Vec::new();
            write_bytes_field(&mut out, number, content);
            out
        };
        let mut span =
            [field(1, &[trace; 16]), field(2, &[1; 8]), field(3, self.name().as_bytes())].concat();
        for (key, value) in self.pairs() {
            span.extend(field(8, &[field(1, key.as_bytes()), field(3, value.as_bytes())].concat()));
        }
        field(1, &[field(1, &span), field(2, &field(1, self.name().as_bytes()))].concat())
    }

    /// Returns a table of one span. Its dictionary also has a value that no row uses.
    fn table(&self, trace: u8) -> RecordBatch {
        let string = |text: String| -> ArrayRef { Arc::new(StringArray::from(vec![text])) };
        let integer = |number: i64| -> ArrayRef { Arc::new(Int64Array::from(vec![number])) };
        let names = Arc::new(StringArray::from(vec![self.name(), self.user.clone()]));
        let name: ArrayRef = Arc::new(DictionaryArray::new(Int32Array::from(vec![0]), names));
        let mut columns = vec![
            ("trace_id".to_owned(), string(otlp::hex(&[trace; 16]))),
            ("span_id".to_owned(), string(otlp::hex(&[1; 8]))),
            ("start_time".to_owned(), integer(START as i64)),
            ("duration_nanos".to_owned(), integer(9)),
            ("name".to_owned(), name),
        ];
        columns.extend(
            self.pairs().into_iter().map(|(key, value)| (format!("span.{key}"), string(value))),
        );
        RecordBatch::try_from_iter(columns).unwrap()
    }
}

/// The receivers of one process.
pub struct Receivers {
    pub client: Client,
    /// The addresses of the receivers other than OTLP, by their names.
    pub others: BTreeMap<String, SocketAddr>,
}

async fn channel(address: SocketAddr) -> Channel {
    let endpoint = tonic::transport::Endpoint::new(format!("http://{address}")).unwrap();
    endpoint.connect().await.unwrap()
}

impl Receivers {
    fn post(&self, to: SocketAddr, path: &str, content_type: &str, body: Vec<u8>) -> u16 {
        let headers = [("Content-Type", content_type)];
        wait(self.client.try_request(to, "POST", path, &[], &headers, body)).unwrap().status
    }

    fn post_json(&self, to: SocketAddr, path: &str, body: &Value) -> u16 {
        self.post(to, path, "application/json", body.to_string().into_bytes())
    }

    /// Sends log records for a trace that [`Secrets::request`] makes.
    pub fn send_logs(&self, secrets: &Secrets, trace: u8) {
        assert_eq!(
            self.post_json(self.client.addresses.otlp_http, "/v1/logs", &secrets.logs(trace)),
            200
        );
    }

    /// Sends requests whose errors quote a secret.
    pub fn send_malformed(&self, secrets: &Secrets) {
        let zipkin = json!([{ "traceId": "1", "id": secrets.user }]);
        assert_eq!(self.post_json(self.others["zipkin"], "/api/v2/spans", &zipkin), 400);
        let otlp = json!({ "resourceSpans": [{ "scopeSpans": [{ "spans": [{ "kind": secrets.user }] }] }] });
        assert_eq!(self.post_json(self.client.addresses.otlp_http, "/v1/traces", &otlp), 400);
    }

    /// Sends one span by each protocol other than OTLP. Returns the bytes of which their trace ids consist.
    pub fn send_foreign(&self, secrets: &Secrets) -> [u8; 6] {
        let tags: BTreeMap<String, String> = secrets.pairs().into_iter().collect();
        let name = secrets.name();
        let zipkin = json!([{
            "traceId": otlp::hex(&[21; 16]), "id": "1", "name": name, "kind": secrets.texts[0], "timestamp": START / 1000,
            "localEndpoint": { "serviceName": name }, "tags": tags,
            "annotations": [{ "timestamp": START / 1000, "value": name }],
        }]);
        assert_eq!(self.post_json(self.others["zipkin"], "/api/v2/spans", &zipkin), 202);

        let value = |(key, value): (&String, &String)| {
            (key.clone(), json!({ "stringValue": { "value": value } }))
        };
        let attributes: Value = tags.iter().map(value).collect();
        let census = json!({ "node": { "serviceInfo": { "name": name } }, "spans": [{
            "traceId": "FhYWFhYWFhYWFhYWFhYWFg==", "spanId": "AAAAAAAAAAE=", "name": { "value": name },
            "attributes": { "attributeMap": attributes },
        }] });
        assert_eq!(self.post_json(self.others["opencensus"], "/v1/trace", &census), 200);

        let thrift = secrets.jaeger_thrift(23);
        assert_eq!(
            self.post(
                self.others["jaeger thrift_http"],
                "/api/traces",
                "application/x-thrift",
                thrift
            ),
            202
        );
        let head = b"\x80\x01\0\x04\0\0\0\x09emitBatch\0\0\0\0\x0C\0\x01";
        let packet = [&head[..], &secrets.jaeger_thrift(24), &[0]].concat();
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.send_to(&packet, self.others["jaeger thrift_binary"]).unwrap();

        wait(async {
            let mut grpc = tonic::client::Grpc::new(channel(self.others["jaeger grpc"]).await);
            grpc.ready().await.unwrap();
            let request = tonic::Request::new(Bytes::from(secrets.jaeger_protobuf(25)));
            let path = PathAndQuery::from_static("/jaeger.api_v2.CollectorService/PostSpans");
            grpc.unary(request, path, RawCodec).await.unwrap();

            let messages = FlightDataEncoderBuilder::new()
                .with_dictionary_handling(arrow_flight::encode::DictionaryHandling::Resend)
                .with_flight_descriptor(Some(FlightDescriptor::new_path(vec!["spans".into()])))
                .build(futures::stream::iter([Ok(secrets.table(26))]));
            let mut flight = FlightClient::new(channel(self.client.addresses.grpc).await);
            flight.do_put(messages).await.unwrap().try_collect::<Vec<_>>().await.unwrap();
        });
        [21, 22, 23, 24, 25, 26]
    }
}
