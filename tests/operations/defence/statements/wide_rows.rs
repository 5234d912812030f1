//! A long text that many rows share is never written out for all of them at once.

use serde_json::json;
use tonic::{client::Grpc, codegen::http::uri::PathAndQuery, transport::Channel};
use tonic_prost::ProstCodec;

use super::{LONG_BYTES, TENANT, answers, ask, check_peak, listed, refuses, small_server};
use crate::support::harness::{Client, wait};

/// With their long attribute, these spans have more bytes than the process may take.
const SPANS: usize = 6_000;

#[derive(Clone, PartialEq, prost::Message)]
struct Ticket {
    #[prost(string, tag = "1")]
    ticket: String,
}

#[derive(Clone, PartialEq, prost::Message)]
struct FlightData {
    #[prost(bytes = "bytes", tag = "1000")]
    body: bytes::Bytes,
}

/// Returns the bytes of the answer over Arrow Flight.
async fn flight_bytes(client: &Client, statement: &str, columns: &str) -> usize {
    let address = Channel::from_shared(format!("http://{}", client.addresses.grpc)).unwrap();
    let mut grpc = Grpc::new(address.connect().await.unwrap());
    grpc.ready().await.unwrap();
    let mut request =
        tonic::Request::new(Ticket { ticket: json!({ "sql": statement }).to_string() });
    request.metadata_mut().insert("x-scope-orgid", TENANT.parse().unwrap());
    request.metadata_mut().insert("x-skein-columns", columns.parse().unwrap());
    let path = PathAndQuery::from_static("/arrow.flight.protocol.FlightService/DoGet");
    let codec = ProstCodec::<Ticket, FlightData>::default();
    let mut messages = grpc.server_streaming(request, path, codec).await.unwrap().into_inner();
    let mut bytes = 0;
    while let Some(message) = messages.message().await.unwrap() {
        bytes += message.body.len();
    }
    bytes
}

#[cfg(feature = "soak")]
mod soak {
    use super::*;

    #[test]
    fn answers_are_written_in_small_pieces() {
        let server = small_server(1_500, json!({}));
        let all = 1_500 * LONG_BYTES;
        answers(server.client(), "SELECT count(*) FROM spans", "1500");
        let before = server.peak_bytes();
        let check_growth = |after: &str| {
            let growth = server.peak_bytes() - before;
            println!("{growth} bytes more after {after}");
            assert!(growth < all as u64 * 3 / 4, "the whole answer was in memory");
        };
        for (format, least) in [("json", all), ("csv", all), ("arrow", LONG_BYTES), ("parquet", 1)]
        {
            let (status, text, bytes) = ask(server.client(), "SELECT * FROM spans", format);
            assert!(status == 200 && bytes > least, "{format}: {status}, {bytes} bytes: {text}");
            check_growth(format);
        }
        for (statement, columns) in
            [("SELECT * FROM spans", "plain"), ("SELECT attr('long') FROM spans", "arrow")]
        {
            assert!(wait(flight_bytes(server.client(), statement, columns)) > all);
            check_growth(statement);
        }
    }

    #[test]
    fn long_values_are_computed_in_small_batches_or_refused() {
        let server = small_server(SPANS as u64, json!({}));
        for (statement, expected) in [
            ("SELECT sum(octet_length(lower(resource.long))) FROM spans", "600000000"),
            ("SELECT count(*) FROM spans WHERE lower(attr('long')) > span_id", "6000"),
            ("SELECT count(*) FROM spans GROUP BY resource.long, duration_nanos * 0.0", "6000"),
            (
                "SELECT count(nullif((SELECT string_agg(span_id, ',') FROM spans), span_id)) FROM spans",
                "6000",
            ),
            (
                "SELECT max(length(t)) FROM (SELECT string_agg(name, '') OVER (PARTITION BY trace_id) AS t FROM spans)",
                "10",
            ),
        ] {
            answers(server.client(), statement, expected);
            check_peak(&server, statement);
        }
        // Whether the repeated texts wait in a repartition depends on the number of cores.
        let joined = "SELECT count(nullif(t, span_id)) AS n FROM spans, (SELECT string_agg(span_id, ',') AS t FROM spans)";
        let (status, text, _) = ask(server.client(), joined, "csv");
        assert!(status == 429 || text == "n\n6000\n", "{status} {text}");
        check_peak(&server, joined);
        let patterns = listed("name =~ `.{900}#`", 60, " || ");
        for statement in [
            "SELECT string_agg(resource.long, ',') FROM spans",
            "SELECT string_agg(resource.long, ',' ORDER BY span_id) FROM spans GROUP BY name",
            "SELECT string_agg(a.name, repeat('-', 60000)) FROM spans a, range(10)",
            "SELECT array_agg(attr('long')) FROM spans",
            "SELECT count(*) OVER (PARTITION BY lower(attr('long'))) FROM spans",
            "SELECT span_id FROM spans ORDER BY attr('long')",
            "SELECT array_agg(span_id) OVER (ORDER BY span_id) FROM spans",
            "SELECT max(resource.long) OVER () FROM spans",
            "SELECT t, count(*) OVER () FROM (SELECT lower(attr('long')) AS t FROM spans)",
            "SELECT arrow_cast(resource.long, 'Utf8'), span_id FROM spans GROUP BY 1, 2",
            "SELECT unnest(ids), t FROM (SELECT array_agg(span_id) AS ids, string_agg(span_id, '') AS t FROM spans)",
            // The smaller side has 80 MB, so it fits only once.
            "SELECT max(a.value + b.value) FROM range(10000000) a, range(10000000) b",
            &format!("SELECT count(*) FROM traceql('{{ {patterns} }}')"),
        ] {
            refuses(server.client(), statement, 429, "_bytes");
            check_peak(&server, statement);
        }
        println!("peak: {:?} bytes", server.peak_bytes());
    }
}
