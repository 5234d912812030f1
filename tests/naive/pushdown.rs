//! Random statements give the same rows whether the scan or DataFusion checks their conditions and
//! chooses their best rows. A `LIMIT` in a subquery keeps both away from the scan.

use std::sync::Arc;

use arrow::datatypes::DataType;
use futures::TryStreamExt;
use object_store::memory::InMemory;
use prost::Message;
use skein_base::tenant::TenantId;
use skein_engine::service::{SqlService, engine::Engine};
use skein_proto::otlp::{
    common::v1::{ArrayValue, KeyValue, any_value::Value},
    trace::v1::{Span, Status, span::Event},
};
use skein_query::ScanStats;
use skein_spans::{BlockId, builder::SpanBuilder, schema::ColumnPolicy, set::SpanSet};
use skein_testkit::{
    random::{Random, fuzz_rounds},
    sources::TestLive,
};

use super::{
    engines::{engine_of, policy_of, settings},
    tables::{assert_rows, rows},
};
use crate::{
    distributed::cluster::TestCluster,
    storage::indexing::indexer::{HOUR, Habits, Indexer},
    support::{
        harness::{self, wait},
        otlp::{self, attribute, of_value, text},
    },
};

const START_SECONDS: u64 = 1_700_000_000;
const SECOND: u64 = 1_000_000_000;
/// Each place has the traces of this many seconds.
const PLACE_SECONDS: u64 = 10;
const PLACES: u64 = 5;

const TEXTS: [&str; 22] = [
    "",
    "a",
    "A",
    "ab",
    "a%b",
    "a_b",
    "a\\b",
    "a.b",
    "a\nb",
    "it's",
    "(a|b)*",
    "straße",
    "STRASSE",
    "Ünï",
    "ünÏ",
    "\u{212a}",
    "k",
    "5",
    "0.5",
    "true",
    "[a, b]",
    "a text of more than twelve bytes",
];
const NUMBERS: [i64; 6] = [i64::MIN, -5, 0, 5, 50, i64::MAX];
const DOUBLES: [f64; 7] = [f64::NAN, f64::INFINITY, -0.0, 0.0, 0.5, 5.0, -7.25];

fn any_value(random: &mut Random) -> Value {
    let list = |values: Vec<Value>| {
        Value::ArrayValue(ArrayValue { values: values.into_iter().map(of_value).collect() })
    };
    match random.below(8) {
        0 => Value::IntValue(random.pick(&NUMBERS)),
        1 => Value::DoubleValue(random.pick(&DOUBLES)),
        2 => Value::BoolValue(random.one_in(2)),
        3 => list(random.list(3, |random| text(random.pick(&["a", "b", "5"])))),
        4 => Value::BytesValue(b"a".to_vec()),
        _ => text(random.pick(&TEXTS)),
    }
}

fn attributes(random: &mut Random) -> Vec<KeyValue> {
    let mut all = Vec::new();
    // The second round repeats a key.
    for rarity in [2, 12] {
        let candidates = [
            ("text", text(random.pick(&TEXTS))),
            ("int", Value::IntValue(random.pick(&NUMBERS))),
            ("double", Value::DoubleValue(random.pick(&DOUBLES))),
            ("mixed", any_value(random)),
        ];
        let sent = candidates.into_iter().filter(|_| random.one_in(rarity));
        all.extend(sent.map(|(key, value)| attribute(key, value)));
    }
    if random.one_in(25) {
        all.push(attribute("rare", any_value(random)));
    }
    all
}

/// Returns the spans of one place. A few belong to traces of the place before. In one place, some
/// lack their start or their end.
fn place(random: &mut Random, place: u64) -> SpanSet {
    let mut builder = SpanBuilder::default();
    for number in 0..160 {
        let owner = if place > 0 && number % 40 == 39 { place - 1 } else { place };
        let trace = u128::from(owner * 100 + number / 4 + 1).to_be_bytes();
        let (id, first) = (place * 1000 + number + 1, owner * 1000 + number / 4 * 4 + 1);
        let start = (START_SECONDS + place * PLACE_SECONDS + random.below(PLACE_SECONDS)) * SECOND;
        let nanos = random.below(8 + 20 * (place % 3)) * 1_000;
        let parent = if id == first { 0 } else { first };
        let event = |at| Event {
            time_unix_nano: start + at,
            name: random.pick(&TEXTS).to_owned(),
            attributes: attributes(random),
            ..Default::default()
        };
        let events = (0..number % 3).map(event).collect();
        let mut span = Span {
            attributes: attributes(random),
            events,
            kind: random.below(7) as i32,
            status: Some(Status { code: random.below(4) as i32, ..Default::default() }),
            ..otlp::span(trace, id, parent, random.pick(&TEXTS), start, nanos)
        };
        match (place, number % 50) {
            (2, 1) => span.start_time_unix_nano = 0,
            (2, 2) => span.end_time_unix_nano = 0,
            _ => {}
        }
        let mut request = otlp::request(random.pick(&["shop", "cart", "5"]), vec![span]);
        let resource = request.resource_spans[0].resource.as_mut().unwrap();
        resource.attributes.extend(random.one_in(4).then(|| attribute("mixed", any_value(random))));
        skein_spans::otlp::decode::decode(&request.encode_to_vec(), &mut builder).unwrap();
    }
    builder.snapshot()
}

/// The columns of a table, by the kind of their values.
struct Table {
    name: &'static str,
    texts: &'static [&'static str],
    numbers: &'static [&'static str],
    /// The columns that tell all rows apart.
    key: &'static str,
}

const SPANS: Table = Table {
    name: "spans",
    texts: &[
        "name",
        "kind",
        "status",
        "span_id",
        "parent_span_id",
        "root_name",
        "\"span.text\"",
        "\"span.mixed\"",
        "\"resource.service.name\"",
        "\"resource.mixed\"",
        "attr('text')",
        "attr('mixed')",
        "attr('span.int')",
        "attr('span.double')",
        "attr('rare')",
        "attr('absent')",
    ],
    numbers: &[
        "duration_nanos",
        "duration_nanos",
        "duration_nanos / 1e3",
        "duration_nanos / 7000",
        "-duration_nanos",
        "trace_duration_nanos",
        "self_time_nanos",
        "child_count",
        "\"span.int\"",
        "\"span.double\"",
    ],
    key: "span_id",
};

const TABLES: [Table; 8] = [
    SPANS,
    SPANS,
    SPANS,
    SPANS,
    Table { name: "traceql('{ } > { span.text != nil }')", ..SPANS },
    Table { name: "critical_path('{ status = error }')", ..SPANS },
    Table {
        name: "events",
        texts: &["name", "event_name", "span_id", "\"event.text\"", "\"event.mixed\""],
        numbers: &["since_start_nanos", "\"event.int\""],
        key: "span_id, time",
    },
    Table {
        name: "traces",
        texts: &["root_name", "root_service_name", "trace_id", "services[1]"],
        numbers: &["duration_nanos", "span_count", "error_count"],
        key: "trace_id",
    },
];

fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

fn constant(random: &mut Random) -> String {
    const OTHERS: [&str; 9] =
        ["-5", "-0", "0", "NaN", "inf", "error", "server", "shop", "00000000000003ea"];
    quoted(if random.one_in(3) { random.pick(&OTHERS) } else { random.pick(&TEXTS) })
}

fn condition(random: &mut Random, table: &Table, depth: u32) -> String {
    const OPERATORS: [&str; 8] = ["=", "=", "=", "<>", "<", "<=", ">", ">="];
    const PIECES: [&str; 16] =
        ["%", "%", "%", "_", "a", "B", "\\%", "\\_", "\\\\", ".", "ß", "Ü", "K", "5", "(", "\\"];
    const PATTERNS: [&str; 9] = ["a", "^a", "^a.b$", "^(a|ab|5)$", "\\d", "ü", "^$", "b$", "\\["];
    let (column, number) = (random.pick(table.texts), random.pick(table.numbers));
    let (operator, not) = (random.pick(&OPERATORS), random.pick(&["", "", "NOT"]));
    match random.below(if depth == 0 { 11 } else { 14 }) {
        0 | 1 => format!("{column} {operator} {}", constant(random)),
        2 | 3 => {
            let pattern = random.list(4, |random| random.pick(&PIECES)).concat();
            format!("{column} {not} {} {}", random.pick(&["LIKE", "ILIKE"]), quoted(&pattern))
        }
        4 => {
            let operator = random.pick(&["~", "~*", "!~", "!~*"]);
            format!("{column} {operator} {}", quoted(random.pick(&PATTERNS)))
        }
        5 => {
            let mut list = random.list(6, constant);
            list.push(if random.one_in(6) { "NULL".into() } else { constant(random) });
            format!("{column} {not} IN ({})", list.join(", "))
        }
        6 => format!("{} IS {not} NULL", random.pick(&[column, number])),
        7 => {
            let limit = random.pick(&["-5", "0", "0.5", "1", "5", "7000", "27000", "47000"]);
            format!("{number} {operator} {limit}")
        }
        8 => {
            let seconds = START_SECONDS + random.below(PLACES * PLACE_SECONDS + 1);
            format!("start_time {operator} to_timestamp({seconds})")
        }
        9 if table.key == SPANS.key && random.one_in(2) => {
            let list = format!("attr_list('{}')", random.pick(&["mixed", "span.mixed", "rare"]));
            let [one, other] = [(); 2].map(|()| random.pick(&["'a'", "'b'", "'5'", "'true'"]));
            match random.below(3) {
                0 => format!("{not} array_has({list}, {one})"),
                1 => format!("array_has_any({list}, [{one}, {other}])"),
                _ => format!("array_has_all({list}, [{one}, {other}])"),
            }
        }
        9 | 10 => {
            let (other, value) = (random.pick(table.texts), constant(random));
            let calls = [
                format!("lower({column}) = {value}"),
                format!("starts_with({column}, {value})"),
                format!("length({column}) {operator} 2"),
                format!("coalesce({column}, 'a') = {value}"),
                format!("TRY_CAST({column} AS BIGINT) {operator} 5"),
                format!("array_has(string_to_array(btrim({column}, '[]'), ', '), 'b')"),
                format!("concat({column}, 'b') = 'ab'"),
                format!("{column} {operator} {other}"),
            ];
            calls[random.index(calls.len())].clone()
        }
        _ => {
            let [one, other] = [(); 2].map(|()| condition(random, table, depth - 1));
            format!("{not} (({one}) {} ({other}))", random.pick(&["AND", "OR"]))
        }
    }
}

struct Statements {
    pushed: String,
    /// The reference statement. It reads from a subquery with `LIMIT`, so no filter or sort is
    /// pushed down to the scan.
    plain: String,
    /// If there is a time range, a statement that selects the attributes of mixed types in use.
    of_mixed: Option<String>,
}

fn statements(random: &mut Random) -> Statements {
    let table = &TABLES[random.index(TABLES.len())];
    let mut conditions = random.list(2, |random| format!("({})", condition(random, table, 2)));
    conditions.push("true".into());
    let key = if random.one_in(3) { "start_time" } else { random.pick(table.numbers) };
    let direction = random.pick(&["ASC", "DESC", "DESC NULLS LAST", "ASC NULLS FIRST"]);
    let limit = format!("LIMIT {} OFFSET {}", random.pick(&[1, 3, 20]), random.pick(&[0, 0, 2]));
    let shown = format!("{}, {} AS shown, {key} AS key", table.key, random.pick(table.texts));
    let (shown, order) = match random.below(4) {
        // Which of several equal rows come is open, so only the key is compared. `-0.0` equals `0.0`.
        0 if key == "\"span.double\"" => {
            (format!("{key} + 0 AS key"), format!("ORDER BY {key} {direction} {limit}"))
        }
        0 => (format!("{key} AS key"), format!("ORDER BY 1 {direction} {limit}")),
        1 => (shown, format!("ORDER BY key {direction}, {} {limit}", table.key)),
        _ => (shown, String::new()),
    };
    let filter = conditions.join(" AND ");
    let over = |from: &str| format!("SELECT {shown} FROM {from} WHERE {filter} {order}");
    let pushed = over(table.name);
    let is_mixed = |column: &&str| column.ends_with(".mixed\"") && pushed.contains(column);
    let mixed: Vec<&str> = table.texts.iter().copied().filter(is_mixed).collect();
    let of_mixed = (filter.contains("start_time") && !mixed.is_empty())
        .then(|| format!("SELECT {} FROM {} WHERE {filter}", mixed.join(", "), table.name));
    let plain = over(&format!("(SELECT * FROM {} LIMIT 1000000)", table.name));
    Statements { pushed, plain, of_mixed }
}

/// Returns true if a column of `statement` has numbers or booleans.
async fn has_typed_column(engine: &dyn SqlService, statement: &str) -> bool {
    let schema = engine.prepare(&TenantId::single(), statement).await.unwrap().schema();
    let mut kinds = schema.fields().iter().map(|field| field.data_type());
    kinds.any(|kind| kind.is_numeric() || *kind == DataType::Boolean)
}

/// Returns an engine over one indexed block for each of `places`, each in its own index segment.
async fn indexed(places: &[SpanSet]) -> Arc<Engine> {
    let (indexer, tenant) =
        (Indexer::new(Arc::new(InMemory::new()), Habits::TINY), TenantId::single());
    for set in places {
        indexer.write(&tenant, BlockId::random(), set.clone(), ColumnPolicy::BLOCK).await;
        indexer.run_indexing(&tenant).await;
        indexer.clock.advance(HOUR);
    }
    Arc::new(Engine::new(indexer.store, indexer.catalog, TestLive::of([]), settings()))
}

#[test]
fn fuzz_statements_give_the_same_rows_with_and_without_pushdown() {
    let seed = harness::seed("pushdown");
    let random = &mut Random::new(seed);
    let places: Vec<SpanSet> = (0..PLACES).map(|at| place(random, at)).collect();
    let blocks: Vec<_> = (1..places.len()).map(|at| (places[at].clone(), policy_of(at))).collect();
    let (mixed, indexed) = (wait(engine_of(&places[..1], &blocks)), wait(indexed(&places)));
    let cluster = wait(TestCluster::start(places[..2].to_vec(), places[2..].to_vec()));
    let engines: [(&str, &dyn SqlService); 5] = [
        ("blocks and live", &*mixed),
        ("periods", &*indexed),
        ("blocks and live", &*mixed),
        ("periods", &*indexed),
        ("cluster", cluster.sql()),
    ];
    let (mut asked, mut with_rows) = (0, 0);
    for _ in fuzz_rounds(40) {
        let Statements { pushed, plain, of_mixed } = statements(random);
        let (name, engine) = random.pick(&engines);
        asked += 1;
        // An attribute has the type of most values in the time range. In a short range that may not
        // be a string, but `plain` hides its range, so the two statements have different meanings.
        if of_mixed.is_some_and(|it| wait(has_typed_column(engine, &it))) {
            println!("not compared, because of its types: {pushed}");
            continue;
        }
        let found = wait(rows(engine, &pushed));
        let what = format!("SKEIN_TEST_SEED={seed} {name}");
        assert_rows(&what, &pushed, &found, wait(rows(engine, &plain)));
        with_rows += usize::from(!found.is_empty());
    }
    assert!(2 * with_rows > asked, "only {with_rows} of {asked} statements have rows");
}

#[test]
fn the_two_zeros_are_a_tie_in_an_order() {
    let seed = harness::seed("zeros");
    let random = &mut Random::new(seed);
    let places: Vec<SpanSet> = (0..PLACES).map(|at| place(random, at)).collect();
    let engine = wait(indexed(&places));
    let cluster = wait(TestCluster::start(places[..2].to_vec(), places[2..].to_vec()));
    let zeros = "SELECT span_id FROM spans WHERE \"span.double\" = 0";
    let all = wait(rows(&*engine, zeros));
    for engine in [&*engine as &dyn SqlService, cluster.sql()] {
        for (direction, count) in [("ASC", 1), ("DESC", 1), ("ASC", 20), ("DESC", 20)] {
            let first =
                format!("{zeros} ORDER BY \"span.double\" {direction}, span_id LIMIT {count}");
            let what = format!("SKEIN_TEST_SEED={seed}");
            assert_rows(&what, &first, &wait(rows(engine, &first)), all[..count].to_vec());
        }
    }
}

/// Returns the number of rows of a statement, and its counters.
async fn cost(engine: &dyn SqlService, statement: &str) -> (usize, ScanStats) {
    let prepared = engine.prepare(&TenantId::single(), statement).await.unwrap();
    let run = prepared.run(None).await.unwrap();
    let batches: Vec<_> = run.batches.try_collect().await.unwrap();
    (batches.iter().map(|batch| batch.num_rows()).sum(), run.cost.stats().await.unwrap())
}

/// Returns 300 traces of one span. Spans of a higher `place` are later, and last longer. One span has
/// a key that gets no column.
fn rising(place: u64) -> SpanSet {
    let span = |number: u64| {
        let (id, start) = (place * 1000 + number + 1, (START_SECONDS + 10 * place) * SECOND);
        let rare = (number == 7).then(|| attribute("rare", Value::IntValue(place as i64)));
        let span = otlp::span(u128::from(id).to_be_bytes(), id, 0, "a", start + number, id);
        Span { attributes: rare.into_iter().collect(), ..span }
    };
    let mut builder = SpanBuilder::default();
    let request = otlp::request("shop", (0..300).map(span).collect());
    skein_spans::otlp::decode::decode(&request.encode_to_vec(), &mut builder).unwrap();
    builder.snapshot()
}

#[test]
fn orders_and_rare_values_leave_most_row_groups_unread() {
    let places: Vec<SpanSet> = (0..12).map(rising).collect();
    let engine = wait(indexed(&places));
    let cluster = wait(TestCluster::start(vec![SpanBuilder::default().snapshot(); 2], places));
    // Each of two partitions, on each worker, may read a row group before there is a bound.
    for (engine, most) in [(&*engine as &dyn SqlService, 3), (cluster.sql(), 6)] {
        for (statement, rows) in [
            ("SELECT trace_id FROM spans ORDER BY duration_nanos DESC LIMIT 5", 5),
            ("SELECT duration_nanos / 1e6 AS ms FROM traces ORDER BY ms DESC LIMIT 5", 5),
            (
                "SELECT name FROM spans ORDER BY duration_nanos / 1e6 DESC NULLS LAST, name LIMIT 5",
                5,
            ),
            ("SELECT name FROM spans WHERE name LIKE '_' ORDER BY start_time DESC LIMIT 5", 5),
        ] {
            let (found, stats) = wait(cost(engine, statement));
            assert!(found == rows && stats.row_groups <= most, "{statement}: {found}, {stats:?}");
        }
    }
    for (condition, rows) in [
        ("attr('rare') = '3'", 1),
        ("array_has(attr_list('rare'), '3')", 1),
        ("attr('rare') IN ('3', '4', 'x')", 2),
    ] {
        let (found, stats) =
            wait(cost(&*engine, &format!("SELECT name FROM spans WHERE {condition}")));
        assert_eq!((found, stats.row_groups), (rows, rows as u64), "{condition}");
    }
}
