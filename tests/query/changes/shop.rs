//! The recorded shop with its four planted faults.

use prost::Message;
use serde_json::{Value, json};
use skein_proto::otlp::collector::trace::v1::ExportTraceServiceRequest;

use super::{Seconds, ask, list, rows, send};
use crate::support::{
    harness::{Client, Server, nothing_is_cut, wait},
    otlp,
    processes::Processes,
    tools::{python, run_python},
};

const TENANT: &str = "shop";
const START: u64 = 1_798_440_505;
const WINDOW: Seconds = (START, START + 480);

/// The service, the kind of incident, the seconds of start and end, and a planted value.
type Fault = (&'static str, &'static str, u64, Option<u64>, &'static [&'static str]);
const FAULTS: [Fault; 4] = [
    ("orders", "repeated_calls", 160, None, &["enterprise"]),
    ("payments", "errors", 240, None, &["1.5.0", "JPY"]),
    ("mailer", "latency", 280, None, &["invoice-pdf"]),
    ("inventory", "errors", 320, Some(380), &[]),
];

const FAILED_PAYMENTS: &str = r#"{ resource.service.name = "payments" && status = error }"#;

fn requests() -> Vec<ExportTraceServiceRequest> {
    otlp::requests("incidents/shop").collect()
}

fn loaded() -> Server {
    let server = Server::start(nothing_is_cut());
    send(server.client(), TENANT, requests());
    server
}

fn changes(client: &Client, tenant: &str) -> Value {
    ask(client, tenant, "/api/changes", WINDOW, &[])
}

fn differences(client: &Client, tenant: &str) -> Value {
    ask(client, tenant, "/api/differences", WINDOW, &[("q", FAILED_PAYMENTS), ("limit", "1000")])
}

/// Returns the answers of both routes and both functions.
fn answers(client: &Client, tenant: &str) -> [Value; 4] {
    let (start, end) = WINDOW;
    let of = |function: String| rows(client, tenant, &format!("SELECT * FROM {function}")).into();
    [
        changes(client, tenant),
        differences(client, tenant),
        of(format!("changes({start}, {end})")),
        of(format!("differences('{FAILED_PAYMENTS}', {start}, {end})")),
    ]
}

/// Returns true if a difference has `value`, also as one that says the same.
fn names(difference: &Value, value: &str) -> bool {
    difference["value"] == value || list(&difference["same"]).iter().any(|it| it["value"] == value)
}

#[test]
fn the_four_faults_are_found_at_their_origins() {
    let server = loaded();
    let (client, answer) = (server.client(), changes(server.client(), TENANT));
    let incidents = list(&answer["incidents"]);
    assert_eq!((incidents.len(), &answer["sampled"]), (FAULTS.len(), &json!(false)), "{answer:#}");
    let is_near = |found: &Value, second: Option<u64>| match (found.as_u64(), second) {
        (Some(found), Some(second)) => found.abs_diff(START + second) <= 30,
        (found, second) => found == second,
    };
    for (service, kind, start, end, planted) in FAULTS {
        let incident = incidents.iter().find(|it| it["origin"]["service"] == service);
        let incident = incident.unwrap_or_else(|| panic!("{service}: {answer:#}"));
        assert_eq!(incident["kind"], kind, "{incident:#}");
        assert!(is_near(&incident["start"], Some(start)), "{incident:#}");
        assert!(is_near(&incident["end"], end), "{incident:#}");
        for value in planted {
            let mut first = list(&incident["evidence"]).iter().take(2);
            assert!(first.any(|it| names(it, value)), "{value}: {incident:#}");
        }
        // The query of an incident finds its examples.
        let found = wait(client.search(TENANT, incident["query"].as_str().unwrap(), WINDOW, 1));
        let found = found.json();
        let id = |trace: &Value| format!("{:0>32}", trace["traceID"].as_str().unwrap());
        let found: Vec<String> = list(&found["traces"]).iter().map(id).collect();
        let examples = list(&incident["traces"]);
        assert!(!examples.is_empty(), "{incident:#}");
        assert!(examples.iter().all(|it| found.iter().any(|id| it == id)), "{incident:#}");
    }
    let some = [("service", "mailer"), ("service", "orders"), ("service", "none")];
    let mut expected = incidents.to_vec();
    expected
        .retain(|it| it["origin"]["service"] == "mailer" || it["origin"]["service"] == "orders");
    assert_eq!(list(&ask(client, TENANT, "/api/changes", WINDOW, &some)["incidents"]), expected);
}

#[test]
fn sql_has_the_answers_of_the_routes() {
    let server = loaded();
    let client = server.client();
    let [changes, differences, incident_rows, difference_rows] = answers(client, TENANT);
    let each = |all: &Value, field: &str| -> Value {
        list(all).iter().map(|it| it.pointer(field).unwrap().clone()).collect()
    };
    let incidents = &changes["incidents"];
    assert!(!list(incidents).is_empty());
    for field in ["/kind", "/summary", "/unit", "/before", "/after", "/share", "/traces", "/query"]
    {
        assert_eq!(each(&incident_rows, field), each(incidents, field), "{field}");
    }
    assert_eq!(each(&incident_rows, "/service"), each(incidents, "/origin/service"));
    assert_eq!(each(&incident_rows, "/operation"), each(incidents, "/origin/operation"));
    for (row, incident) in list(&incident_rows).iter().zip(list(incidents)) {
        assert_eq!(row["evidence"], each(&incident["evidence"], "/condition"));
        assert_eq!(row["failure"], each(&incident["failure"], "/condition"));
    }
    let (start, end) = WINDOW;
    let times = format!(
        r#"SELECT to_unixtime(start_time) AS start, to_unixtime(end_time) AS "end" FROM changes({start}, {end})"#
    );
    let times = rows(client, TENANT, &times).into();
    for field in ["/start", "/end"] {
        assert_eq!(each(&times, field), each(incidents, field), "{field}");
    }

    let differences = &differences["differences"];
    assert!(list(differences).iter().take(2).any(|it| names(it, "JPY")), "{differences:#}");
    for field in ["/key", "/value", "/service", "/selected", "/others", "/score", "/condition"] {
        assert_eq!(each(&difference_rows, field), each(differences, field), "{field}");
    }
    assert_eq!(each(&difference_rows, "/kind"), each(differences, "/group"));
}

#[cfg(feature = "system")]
mod system {
    use super::*;

    #[test]
    fn flight_has_the_rows_of_http() {
        const SCRIPT: &str = "
import json, sys, pyarrow.flight as flight
address, tenant, statement = sys.argv[1:]
options = flight.FlightCallOptions(headers=[(b'x-scope-orgid', tenant.encode())])
ticket = flight.Ticket(json.dumps({'sql': statement}))
print(json.dumps(flight.connect('grpc://' + address).do_get(ticket, options).read_all().to_pylist()))
";
        let python = python();
        let (server, (start, end)) = (loaded(), WINDOW);
        let grpc = server.client().addresses.grpc.to_string();
        for statement in [
            format!(
                "SELECT service, kind, affected, evidence, traces FROM changes({start}, {end})"
            ),
            format!(
                "SELECT kind, condition, same FROM differences('{FAILED_PAYMENTS}', {start}, {end})"
            ),
        ] {
            let found = run_python(&python, SCRIPT, &[&grpc, TENANT, &statement]);
            let expected = rows(server.client(), TENANT, &statement);
            assert!(!expected.is_empty(), "{statement}");
            assert_eq!(serde_json::from_str::<Vec<Value>>(&found).unwrap(), expected);
        }
    }
}

#[cfg(feature = "soak")]
mod soak {
    use super::*;

    #[test]
    fn a_cluster_gives_the_answers_of_one_process() {
        let cluster =
            Processes::start(&["--ingesters", "2", "--queriers", "2", "--distributors", "1"]);
        let (client, server) = (&cluster.client(), loaded());
        // Few large requests, because each waits for a write of the WAL to the store.
        let merged = |requests: &[ExportTraceServiceRequest]| ExportTraceServiceRequest {
            resource_spans: requests.iter().flat_map(|it| it.resource_spans.clone()).collect(),
        };
        send(client, "", requests().chunks(16).map(merged));
        let (start, end) = WINDOW;
        let joined = format!(
            r#"SELECT c.service, count(*) AS spans FROM changes({start}, {end}) c
           JOIN spans s ON s."resource.service.name" = c.service GROUP BY 1 ORDER BY 1"#
        );
        let expected = (answers(server.client(), TENANT), rows(server.client(), TENANT, &joined));
        assert!(!expected.1.is_empty());
        assert_eq!((answers(client, ""), rows(client, "", &joined)), expected, "live");
        for ingester in ["ingester-0", "ingester-1"] {
            let to = cluster.ports(ingester)["http"];
            let flushed = wait(client.try_request(to, "POST", "/flush", &[], &[], Vec::new()));
            assert_eq!(flushed.unwrap().status, 204);
            assert_eq!(answers(client, ""), expected.0, "after the flush of {ingester}");
        }
    }

    #[test]
    fn storing_and_the_order_of_sending_change_no_answer() {
        let server = loaded();
        let (client, expected) = (server.client(), answers(server.client(), TENANT));
        assert!(expected[2..].iter().all(|rows| !list(rows).is_empty()));
        client.flush();
        assert_eq!(answers(client, TENANT), expected, "in a block");
        client.run_indexing();
        assert_eq!(answers(client, TENANT), expected, "settled");

        // Each part has spans of all times, so most traces are split. The first part comes twice.
        let (tenant, mut all) = ("scattered", requests());
        all.sort_by_key(|request| request.encoded_len() % 97);
        let parts: Vec<_> = all.chunks(all.len().div_ceil(3)).collect();
        send(client, tenant, parts[0].to_vec());
        client.run_indexing();
        send(client, tenant, parts[1].to_vec());
        client.flush();
        send(client, tenant, [parts[2], parts[0]].concat());
        assert_eq!(answers(client, tenant), expected, "settled, in a block and live");
        client.run_indexing();
        assert_eq!(answers(client, tenant), expected, "patched");
    }
}
