//! Tests the service with the Flight SQL client of the `arrow-flight` crate. The server has no
//! spans.

#![allow(clippy::unwrap_used)]

use std::{collections::BTreeSet, sync::Arc};

use arrow_flight::{
    Action, CancelFlightInfoRequest, CancelFlightInfoResult, CancelStatus, FlightInfo, IpcMessage,
    error::FlightError,
    sql::{
        CommandGetCrossReference, CommandGetDbSchemas, CommandGetPrimaryKeys, CommandGetTables,
        CommandGetXdbcTypeInfo, SqlInfo, client::FlightSqlServiceClient,
    },
};
use async_trait::async_trait;
use datafusion::{
    arrow::{
        array::{
            ArrayRef, AsArray, Int64Array, RecordBatch, StringArray, TimestampMillisecondArray,
            UnionArray,
        },
        datatypes::{DataType, Schema, TimeUnit},
        util::pretty::pretty_format_batches,
    },
    common::ParamValues,
};
use futures::TryStreamExt;
use object_store::memory::InMemory;
use prometheus::Registry;
use prost::Message;
use skein_base::{
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};
use skein_engine::{
    service::{
        SqlService,
        engine::{Engine, EngineSettings},
        tail::{Tail, TailPass, TailRequest},
    },
    sql::{SqlRows, SqlStatement},
};
use skein_query::writer::SpanWriter;
use skein_source::live::NoLiveSpans;
use skein_testkit::world::new_catalog;
use tonic::transport::{Channel, Endpoint, Server, server::TcpIncoming};

use super::{Call, FlightBackend, FlightState, server};

struct Backend(Engine);

struct Uncounted;

impl Call for Uncounted {
    fn ended(self: Box<Self>, _: bool) {}
}

#[async_trait]
impl FlightBackend for Backend {
    fn tenant(&self, header: Option<&str>) -> Result<TenantId> {
        TenantId::parse(header.ok_or_else(|| Error::new(ErrorKind::Denied, "no org id"))?)
    }

    async fn prepare(&self, tenant: &TenantId, text: &str) -> Result<SqlStatement> {
        self.0.prepare(tenant, text).await
    }

    async fn run(
        &self,
        _: &TenantId,
        statement: SqlStatement,
        parameters: Option<ParamValues>,
    ) -> Result<SqlRows> {
        statement.run(parameters).await
    }

    async fn tail(&self, tenant: &TenantId, request: TailRequest) -> Result<Tail> {
        self.0.tail(tenant, request).await
    }

    async fn tail_pass(&self, tail: Tail) -> Result<(Tail, TailPass)> {
        self.0.tail_pass(tail).await
    }

    async fn advice(&self, _: &TenantId, _: &str, _: skein_base::time::Window) -> Result<String> {
        Err(skein_base::error::Error::internal("these tests ask for no advice"))
    }

    async fn flush(&self, _: TenantId) -> Result<()> {
        Ok(())
    }

    fn writer(&self) -> Option<Arc<dyn SpanWriter>> {
        None
    }

    fn query_slots(&self) -> usize {
        20
    }

    fn call(&self, _: &'static str) -> Box<dyn Call> {
        Box::new(Uncounted)
    }

    fn now_unix_nano(&self) -> u64 {
        1_700_000_000_000_000_000
    }
}

async fn connect() -> FlightSqlServiceClient<Channel> {
    connect_as("tests").await
}

/// Returns a client with the user agent `agent`.
async fn connect_as(agent: &str) -> FlightSqlServiceClient<Channel> {
    let catalog = new_catalog();
    let engine = Engine::new(
        Arc::new(InMemory::new()),
        catalog,
        Arc::new(NoLiveSpans),
        EngineSettings { partitions: 2, ..EngineSettings::default() },
    );
    let incoming = TcpIncoming::bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = incoming.local_addr().unwrap();
    let service =
        server(Arc::new(Backend(engine)), Arc::new(FlightState::new(&Registry::new()).unwrap()));
    tokio::spawn(Server::builder().add_service(service).serve_with_incoming(incoming));
    let endpoint =
        Endpoint::from_shared(format!("http://{address}")).unwrap().user_agent(agent).unwrap();
    FlightSqlServiceClient::new(endpoint.connect().await.unwrap())
}

/// The user agents of Arrow's JDBC driver since version 19, and before.
const DRIVERS: [&str; 2] =
    ["JDBC Flight SQL Driver 19.0.0 grpc-java-netty/1.73.0", "grpc-java-netty/1.71.0"];

async fn driver(agent: &str) -> FlightSqlServiceClient<Channel> {
    let mut client = connect_as(agent).await;
    client.handshake("shop", "anything").await.unwrap();
    client
}

async fn client() -> FlightSqlServiceClient<Channel> {
    let mut client = connect().await;
    client.set_header("x-scope-orgid", "shop");
    client
}

async fn rows(client: &mut FlightSqlServiceClient<Channel>, info: FlightInfo) -> Vec<RecordBatch> {
    let mut batches = Vec::new();
    for endpoint in info.endpoint {
        batches.extend(
            client
                .do_get(endpoint.ticket.unwrap())
                .await
                .unwrap()
                .try_collect::<Vec<_>>()
                .await
                .unwrap(),
        );
    }
    batches
}

/// Returns the cells of each row without the table's frame.
fn cells(batches: &[RecordBatch]) -> Vec<String> {
    let table = pretty_format_batches(batches).unwrap().to_string();
    let cells =
        |line: &str| line.trim_matches('|').split('|').map(str::trim).collect::<Vec<_>>().join(" ");
    table.lines().filter(|line| line.starts_with('|')).skip(1).map(cells).collect()
}

fn status_of(error: impl std::fmt::Display) -> String {
    error.to_string()
}

#[tokio::test]
async fn a_statement_is_planned_and_then_fetched() {
    let mut client = client().await;
    let info = client
        .execute(
            "SELECT * FROM (VALUES (1, 'a'), (2, 'b')) AS t (n, s) ORDER BY n DESC".into(),
            None,
        )
        .await
        .unwrap();
    assert!(info.ordered && info.endpoint.len() == 1);
    assert!(info.endpoint[0].expiration_time.unwrap().seconds > 1_700_000_000);
    let announced = info.clone().try_decode_schema().unwrap();
    let batches = rows(&mut client, info).await;
    assert_eq!(cells(&batches), ["2 b", "1 a"]);
    assert_eq!(batches[0].schema().fields(), announced.fields());
    let spans = client
        .execute("SELECT * FROM spans".into(), None)
        .await
        .unwrap()
        .try_decode_schema()
        .unwrap();
    assert_eq!(spans.field_with_name("span_id").unwrap().data_type(), &DataType::Utf8);
    assert!(
        spans.fields().iter().all(|field| *field.data_type() != DataType::Utf8View),
        "views are sent as strings"
    );
    let refused =
        status_of(client.execute("SELECT nam FROM spans".into(), None).await.unwrap_err());
    assert!(refused.contains("name"), "{refused}");
    assert!(
        status_of(client.execute("SELECT 1".into(), Some(vec![1].into())).await.unwrap_err())
            .contains("transactions are not supported")
    );
    assert!(client.execute_update("DELETE FROM spans".into(), None).await.is_err());
    assert!(client.begin_transaction().await.is_err());
}

#[tokio::test]
async fn a_prepared_statement_is_bound_executed_and_closed() {
    let mut client = client().await;
    let mut statement = client
        .prepare(
            "SELECT s FROM (VALUES (1, 'a'), (2, 'b')) AS t (n, s) WHERE n = $1 AND s <> $2".into(),
            None,
        )
        .await
        .unwrap();
    let parameters: Vec<String> = statement
        .parameter_schema()
        .unwrap()
        .fields()
        .iter()
        .map(|field| field.name().clone())
        .collect();
    assert_eq!(parameters, ["$1", "$2"]);
    assert_eq!(statement.dataset_schema().unwrap().fields().len(), 1);
    for (number, expected) in [(1, "a"), (2, "b")] {
        let columns: [(&str, ArrayRef); 2] = [
            ("a", Arc::new(Int64Array::from(vec![number]))),
            ("b", Arc::new(StringArray::from(vec!["c"]))),
        ];
        statement.set_parameters(RecordBatch::try_from_iter(columns).unwrap()).unwrap();
        let info = statement.execute().await.unwrap();
        assert_eq!(cells(&rows(&mut client, info).await), [expected]);
    }
    let two_rows =
        RecordBatch::try_from_iter([("a", Arc::new(Int64Array::from(vec![1, 2])) as ArrayRef)])
            .unwrap();
    statement.set_parameters(two_rows).unwrap();
    let refused = status_of(statement.execute().await.unwrap_err());
    assert!(refused.contains("one row"), "{refused}");
    statement.close().await.unwrap();
}

#[tokio::test]
async fn another_process_serves_a_ticket_with_its_parameters_and_warning() {
    let (mut issuer, mut other) = (client().await, client().await);
    let sql = "SELECT n / 2 AS half FROM (VALUES (4, 'a'), (6, 'b')) AS t (n, s) WHERE s = $1";
    let mut statement = issuer.prepare(sql.into(), None).await.unwrap();
    let value: ArrayRef = Arc::new(StringArray::from(vec!["b"]));
    statement.set_parameters(RecordBatch::try_from_iter([("$1", value)]).unwrap()).unwrap();
    let info = statement.execute().await.unwrap();
    let announced = info.clone().try_decode_schema().unwrap();
    assert!(announced.metadata()["x-skein-warning"].contains("integer division"));
    let batches = rows(&mut other, info.clone()).await;
    assert_eq!(cells(&batches), ["3"]);
    assert_eq!(batches[0].schema().metadata(), announced.metadata());
    other.set_header("x-scope-orgid", "stranger");
    let refused = other.do_get(info.endpoint[0].ticket.clone().unwrap()).await.err().unwrap();
    assert!(status_of(refused).contains("no such ticket"));
}

#[tokio::test]
async fn catalogs_schemas_and_tables_are_listed() {
    let mut client = client().await;
    let info = client.get_catalogs().await.unwrap();
    assert_eq!(cells(&rows(&mut client, info).await), ["skein"]);
    let info = client
        .get_db_schemas(CommandGetDbSchemas {
            catalog: None,
            db_schema_filter_pattern: Some("sh%".into()),
        })
        .await
        .unwrap();
    assert_eq!(cells(&rows(&mut client, info).await), ["skein shop"]);
    let ask = CommandGetTables {
        table_name_filter_pattern: Some("span_".into()),
        include_schema: true,
        ..CommandGetTables::default()
    };
    let info = client.get_tables(ask).await.unwrap();
    let tables = rows(&mut client, info).await;
    let shown: Vec<RecordBatch> =
        tables.iter().map(|batch| batch.project(&[0, 1, 2, 3]).unwrap()).collect();
    assert_eq!(cells(&shown), ["skein shop spans BASE TABLE"]);
    let info = client.get_table_types().await.unwrap();
    assert_eq!(cells(&rows(&mut client, info).await), ["BASE TABLE", "VIEW"]);
    let info = client
        .get_sql_info(vec![SqlInfo::FlightSqlServerName, SqlInfo::FlightSqlServerReadOnly])
        .await
        .unwrap();
    assert_eq!(
        cells(&rows(&mut client, info).await),
        ["0 {string_value=skein}", "3 {bool_value=true}"]
    );
    let info = client.get_xdbc_type_info(CommandGetXdbcTypeInfo { data_type: None }).await.unwrap();
    assert!(cells(&rows(&mut client, info).await).iter().any(|row| row.starts_with("bigint")));
    let info = client
        .get_primary_keys(CommandGetPrimaryKeys {
            table: "spans".into(),
            ..CommandGetPrimaryKeys::default()
        })
        .await
        .unwrap();
    assert_eq!(info.clone().try_decode_schema().unwrap().fields().len(), 6);
    assert!(cells(&rows(&mut client, info).await).is_empty());
    let info = client.get_cross_reference(CommandGetCrossReference::default()).await.unwrap();
    assert_eq!(
        info.clone().try_decode_schema().map(|schema: Schema| schema.fields().len()).unwrap(),
        13
    );
    assert!(cells(&rows(&mut client, info).await).is_empty());
}

#[tokio::test]
async fn a_handshake_gives_a_token_for_the_tenant() {
    let mut client = connect().await;
    assert!(client.get_catalogs().await.is_err(), "nobody asks");
    client.handshake("shop", "anything").await.unwrap();
    let info = client
        .get_db_schemas(CommandGetDbSchemas {
            catalog: None,
            db_schema_filter_pattern: Some("sh%".into()),
        })
        .await
        .unwrap();
    assert_eq!(cells(&rows(&mut client, info).await), ["skein shop"]);
    client.set_token("skein-2f2f".into());
    assert!(client.get_catalogs().await.is_err(), "a token for a tenant that cannot be");
}

#[tokio::test]
async fn a_cancelled_stream_ends_with_a_status() {
    let mut client = client().await;
    let sql = "SELECT value FROM generate_series(1, 1000000000000)";
    let info = client.execute(sql.into(), None).await.unwrap();
    let mut stream = client.do_get(info.endpoint[0].ticket.clone().unwrap()).await.unwrap();
    assert!(stream.try_next().await.unwrap().is_some());
    let request = CancelFlightInfoRequest { info: Some(info.clone()) };
    let told: Vec<_> = client
        .do_action(Action::new("CancelFlightInfo", request.encode_to_vec()))
        .await
        .unwrap()
        .try_collect()
        .await
        .unwrap();
    assert_eq!(
        CancelFlightInfoResult::decode(&*told[0].body).unwrap().status(),
        CancelStatus::Cancelled
    );
    let error = loop {
        match stream.try_next().await {
            Ok(Some(_)) => {}
            Ok(None) => panic!("a cancelled stream must not look whole"),
            Err(error) => break error,
        }
    };
    assert!(
        matches!(&error, FlightError::Tonic(status) if status.code() == tonic::Code::Cancelled),
        "{error}"
    );
    assert!(
        client.do_get(info.endpoint[0].ticket.clone().unwrap()).await.is_err(),
        "the ticket is gone"
    );
}

/// Returns a column of each type that the JDBC driver cannot read or reads wrongly. Below are the
/// types and values that it must receive.
const UNREADABLE: &str = r#"
    SELECT arrow_cast('cart', 'Dictionary(Int32, Utf8)') AS service, arrow_cast('view', 'Utf8View') AS view,
           arrow_cast(255, 'UInt8') AS u8, arrow_cast(65535, 'UInt16') AS u16, arrow_cast(4294967295, 'UInt32') AS u32, 18446744073709551615 AS u64,
           at, at AT TIME ZONE 'Europe/Berlin' AS berlin, [arrow_cast('a', 'Dictionary(Int32, Utf8)')] AS list,
           [named_struct('name', 'op', 'at', at)] AS events
    FROM (SELECT arrow_cast('2026-01-02T03:04:05.000000006Z', 'Timestamp(Nanosecond, Some("UTC"))') AS at)"#;

fn readable() -> [(DataType, &'static str); 10] {
    let time = DataType::Timestamp(TimeUnit::Nanosecond, None);
    [
        (DataType::Utf8, "cart"),
        (DataType::Utf8, "view"),
        (DataType::Int16, "255"),
        (DataType::Int32, "65535"),
        (DataType::Int64, "4294967295"),
        (DataType::Decimal128(20, 0), "18446744073709551615"),
        (time.clone(), "2026-01-02T03:04:05.000000006"),
        (time, "2026-01-02T04:04:05.000000006"),
        (DataType::new_list(DataType::Utf8, true), "[a]"),
        (DataType::Utf8, r#"[{"name":"op","at":"2026-01-02T03:04:05.000000006Z"}]"#),
    ]
}

#[tokio::test]
async fn jdbc_clients_get_columns_that_they_can_read() {
    for agent in DRIVERS {
        let mut client = driver(agent).await;
        // The driver prepares every statement and shows the columns of the prepared statement.
        let mut statement = client.prepare(UNREADABLE.into(), None).await.unwrap();
        let (types, values): (Vec<DataType>, Vec<&str>) = readable().into_iter().unzip();
        let prepared = statement.dataset_schema().unwrap().clone();
        assert_eq!(types_of(&prepared), types, "{agent}");
        let info = statement.execute().await.unwrap();
        assert_eq!(info.clone().try_decode_schema().unwrap(), prepared);
        let batches = rows(&mut client, info).await;
        assert_eq!(*batches[0].schema(), prepared);
        assert_eq!(cells(&batches), [values.join(" ")]);
        statement.close().await.unwrap();
    }
}

#[tokio::test]
async fn columns_are_chosen_by_a_header() {
    let types = async |client: &mut FlightSqlServiceClient<Channel>| {
        let info = client
            .execute("SELECT arrow_cast('cart', 'Dictionary(Int32, Utf8)') AS service".into(), None)
            .await
            .unwrap();
        let announced = info.clone().try_decode_schema().unwrap();
        assert_eq!(*rows(client, info).await[0].schema(), announced);
        announced.field(0).data_type().clone()
    };
    let dictionary = DataType::Dictionary(Box::new(DataType::Int32), Box::new(DataType::Utf8));
    let mut other = client().await;
    assert_eq!(types(&mut other).await, dictionary, "others keep dictionaries");
    other.set_header("x-skein-columns", "plain");
    assert_eq!(types(&mut other).await, DataType::Utf8);
    let mut java = driver(DRIVERS[1]).await;
    java.set_header("x-skein-columns", "arrow");
    assert_eq!(types(&mut java).await, dictionary);
    java.set_header("x-skein-columns", "round");
    assert!(status_of(java.get_catalogs().await.unwrap_err()).contains("plain or arrow"));
}

#[tokio::test]
async fn a_ticket_gives_the_columns_that_were_announced_with_it() {
    let mut client = client().await;
    client.set_header("x-skein-columns", "plain");
    let info = client
        .execute("SELECT arrow_cast('cart', 'Dictionary(Int32, Utf8)') AS service".into(), None)
        .await
        .unwrap();
    // Some drivers leave out their headers when they fetch the rows.
    client.set_header("x-skein-columns", "");
    assert_eq!(rows(&mut client, info).await[0].schema().field(0).data_type(), &DataType::Utf8);
}

#[tokio::test]
async fn jdbc_parameters_are_question_marks_of_types_that_the_driver_can_set() {
    let mut client = driver(DRIVERS[0]).await;
    let sql = "SELECT s, ? AS said FROM (VALUES (1, 'a', now()), (2, 'b', now())) AS t (n, s, at) WHERE n = ? AND at > ? AND s <> '?' LIMIT ?";
    let mut statement = client.prepare(sql.into(), None).await.unwrap();
    let time = DataType::Timestamp(TimeUnit::Millisecond, None);
    let expected =
        [("$1", DataType::Utf8), ("$2", DataType::Int64), ("$3", time), ("$4", DataType::Int64)];
    let told = statement
        .parameter_schema()
        .unwrap()
        .fields()
        .iter()
        .map(|field| (field.name().clone(), field.data_type().clone()));
    assert_eq!(told.collect::<Vec<_>>(), expected.map(|(name, kind)| (name.to_owned(), kind)));
    let columns: [(&str, ArrayRef); 4] = [
        ("$1", Arc::new(StringArray::from(vec!["hello"]))),
        ("$2", Arc::new(Int64Array::from(vec![2]))),
        ("$3", Arc::new(TimestampMillisecondArray::from(vec![1_700_000_000_000]))),
        ("$4", Arc::new(Int64Array::from(vec![10]))),
    ];
    let prepared = statement.dataset_schema().unwrap().clone();
    statement.set_parameters(RecordBatch::try_from_iter(columns).unwrap()).unwrap();
    let info = statement.execute().await.unwrap();
    assert_eq!(types_of(&info.clone().try_decode_schema().unwrap()), types_of(&prepared));
    let batches = rows(&mut client, info).await;
    assert_eq!(types_of(&batches[0].schema()), types_of(&prepared));
    assert_eq!(cells(&batches), ["b hello"]);
}

fn types_of(schema: &Schema) -> Vec<DataType> {
    schema.fields().iter().map(|field| field.data_type().clone()).collect()
}

#[tokio::test]
async fn a_column_that_is_a_parameter_is_announced_with_the_type_of_its_value() {
    let mut client = client().await;
    let mut statement = client.prepare("SELECT $1 AS said".into(), None).await.unwrap();
    let value: ArrayRef = Arc::new(Int64Array::from(vec![7]));
    statement.set_parameters(RecordBatch::try_from_iter([("$1", value)]).unwrap()).unwrap();
    let info = statement.execute().await.unwrap();
    let announced = types_of(&info.clone().try_decode_schema().unwrap());
    assert_eq!(announced, [DataType::Int64]);
    assert_eq!(types_of(&rows(&mut client, info).await[0].schema()), announced);
}

#[tokio::test]
async fn jdbc_tools_find_tables_as_tables() {
    let mut client = driver(DRIVERS[0]).await;
    let info = client.get_table_types().await.unwrap();
    assert_eq!(cells(&rows(&mut client, info).await), ["TABLE", "VIEW"]);
    let ask = |types: &[&str]| CommandGetTables {
        catalog: Some("skein".into()),
        db_schema_filter_pattern: Some("shop".into()),
        table_name_filter_pattern: Some("s%".into()),
        table_types: types.iter().map(ToString::to_string).collect(),
        include_schema: true,
    };
    for (types, expected) in [
        (&["TABLE"][..], &["skein shop spans TABLE"][..]),
        (&["TABLE", "VIEW"], &["skein shop services VIEW", "skein shop spans TABLE"]),
        (&["SYSTEM TABLE"], &[]),
    ] {
        let info = client.get_tables(ask(types)).await.unwrap();
        let tables = rows(&mut client, info).await;
        let shown: Vec<RecordBatch> =
            tables.iter().map(|batch| batch.project(&[0, 1, 2, 3]).unwrap()).collect();
        assert_eq!(cells(&shown), expected, "{types:?}");
        for schema in tables.iter().flat_map(|batch| batch.column(4).as_binary::<i32>()).flatten() {
            let columns = Schema::try_from(IpcMessage(schema.to_vec().into())).unwrap();
            let types = columns.fields().iter().map(|field| field.data_type());
            let jdbc = |kind: &DataType| {
                matches!(
                    kind,
                    DataType::Utf8
                        | DataType::Boolean
                        | DataType::Int64
                        | DataType::Float64
                        | DataType::Timestamp(TimeUnit::Nanosecond, None)
                )
            };
            assert!(!columns.fields().is_empty() && types.clone().all(jdbc), "{columns}");
        }
    }
}

#[tokio::test]
async fn listed_functions_exist() {
    let mut client = client().await;
    let info = client.get_sql_info(vec![
        SqlInfo::SqlNumericFunctions,
        SqlInfo::SqlStringFunctions,
        SqlInfo::SqlSystemFunctions,
        SqlInfo::SqlDatetimeFunctions,
    ]);
    let info = info.await.unwrap();
    let batches = rows(&mut client, info).await;
    let lists =
        batches[0].column(1).as_any().downcast_ref::<UnionArray>().unwrap().child(4).clone();
    let told: BTreeSet<&str> =
        lists.as_list::<i32>().values().as_string::<i32>().iter().flatten().collect();
    assert!(told.len() > 80);
    let info = client
        .execute(
            "SELECT DISTINCT CAST(routine_name AS VARCHAR) FROM information_schema.routines".into(),
            None,
        )
        .await
        .unwrap();
    let there = cells(&rows(&mut client, info).await);
    let missing: Vec<_> =
        told.iter().filter(|name| !there.iter().any(|there| there == *name)).collect();
    assert!(missing.is_empty(), "{missing:?}");
}
