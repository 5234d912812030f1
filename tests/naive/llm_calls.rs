//! Examples for each rule of `llm_calls` in `engine/sql/README.md`, with the spans in all kinds of
//! places.

use std::sync::Arc;

use object_store::memory::InMemory;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use skein_base::tenant::TenantId;
use skein_engine::service::engine::Engine;
use skein_spans::{BlockId, schema::ColumnPolicy};
use skein_testkit::sources::TestLive;

use super::{
    engines::{engine_of, settings, spans},
    examples::{check_everywhere, cost, span},
    model::{
        Scope, Span,
        Value::{self, Bool, Double, Int},
    },
    tables::rows,
    traces::{BASE_SECONDS, Dataset},
};
use crate::{
    storage::indexing::indexer::{HOUR, Habits, Indexer},
    support::harness::wait,
};

const MODEL: &str = "gen_ai.request.model";
const INPUT: &str = "gen_ai.usage.input_tokens";
const OUTPUT: &str = "gen_ai.usage.output_tokens";
const CACHED: &str = "gen_ai.usage.cache_read.input_tokens";
const OPERATION: &str = "gen_ai.operation.name";

fn text(text: &str) -> Value {
    Value::Text(text.to_owned())
}

/// Returns a span that starts at the second of its id.
fn with(trace: u128, id: u64, parent: u64, attributes: &[(&str, Value)]) -> Span {
    let attributes = attributes.iter().map(|(key, value)| ((*key).to_owned(), value.clone()));
    Span { attributes: attributes.collect(), ..span("agent", trace, id, parent, id) }
}

/// Scatters the spans over the places.
fn split(spans: Vec<Span>) -> Dataset {
    Dataset { spans: spans.into_iter().zip([1, 2, 4].into_iter().cycle()).collect() }
}

#[test]
fn the_first_attribute_that_is_present_counts() {
    let texts = [
        &["gen_ai.provider.name", "gen_ai.system", "llm.provider", "llm.system"][..],
        &["gen_ai.response.model", MODEL, "llm.model_name"],
        &[OPERATION, "openinference.span.kind"],
        &["gen_ai.conversation.id", "session.id"],
    ];
    let counts = [
        &[INPUT, "gen_ai.usage.prompt_tokens", "llm.token_count.prompt"][..],
        &[OUTPUT, "gen_ai.usage.completion_tokens", "llm.token_count.completion"],
        &[CACHED, "llm.token_count.prompt_details.cache_read"],
    ];
    // Span n lacks the first n keys of each column, but keeps the last one. A value is the position
    // of its key.
    let call = |lacking: usize| {
        let mut attributes = Vec::new();
        for (column, keys) in texts.iter().chain(&counts).enumerate() {
            for (at, key) in keys.iter().enumerate().skip(lacking.min(keys.len() - 1)).rev() {
                let is_text = column < texts.len();
                attributes
                    .push((*key, if is_text { text(&format!("t{at}")) } else { Int(at as i64) }));
            }
        }
        with(1, lacking as u64 + 1, 0, &attributes)
    };
    let statement = "SELECT provider, model, operation, conversation_id, input_tokens, output_tokens, cached_tokens FROM llm_calls";
    let expected =
        ["t0|t0|t0|t0|0|0|0", "t1|t1|t1|t1|1|1|1", "t2|t2|t1|t1|2|2|1", "t3|t2|t1|t1|2|2|1"];
    check_everywhere(&split((0..4).map(call).collect()), &[(statement, &expected)]);
}

#[test]
fn counts_come_in_any_type_and_a_missing_one_is_null() {
    let world = split(vec![
        with(1, 1, 0, &[(INPUT, Int(7)), (OUTPUT, Double(8.0)), (CACHED, text("3"))]),
        with(1, 2, 0, &[(INPUT, text(" 9.0")), (OUTPUT, Int(0))]),
        with(1, 3, 0, &[(CACHED, Int(2))]),
        with(1, 4, 0, &[(MODEL, text("m")), ("gen_ai.response.model", text(""))]),
        with(1, 5, 0, &[(INPUT, text("many")), ("llm.token_count.prompt", Int(4))]),
        // These are no calls.
        with(1, 6, 0, &[(INPUT, Int(-1)), (OUTPUT, Double(f64::NAN)), (CACHED, Bool(true))]),
        with(1, 7, 0, &[("gen_ai.system", text("p")), (OPERATION, text("chat"))]),
    ]);
    let statement = "SELECT model, input_tokens, output_tokens, cached_tokens, cost FROM llm_calls";
    check_everywhere(&world, &[(statement, &["|7|8|3|", "|9|0||", "|||2|", "m||||", "|4|||"])]);
}

#[test]
fn tokens_count_once() {
    let named = |name: &str| vec![(MODEL, text(name))];
    let counted = |name: &str, input| vec![(MODEL, text(name)), (INPUT, Int(input))];
    let world = split(vec![
        // An agent repeats the total of its calls.
        with(1, 1, 0, &counted("agent", 30)),
        with(1, 2, 1, &[]),
        with(1, 3, 2, &counted("first", 10)),
        with(1, 4, 1, &counted("second", 20)),
        // The only call takes the counts of the nearest span that has some.
        with(2, 1, 0, &counted("far", 99)),
        with(2, 2, 1, &[(INPUT, Int(5)), (OUTPUT, Int(6))]),
        with(2, 3, 2, &named("wrapper")),
        with(2, 4, 3, &named("only")),
        // One of two calls takes nothing, nor does a call with some count.
        with(3, 1, 0, &counted("agent", 40)),
        with(3, 2, 1, &named("one of two")),
        with(3, 3, 1, &[(INPUT, Int(1)), (OUTPUT, Int(2))]),
        with(3, 4, 3, &counted("own", 3)),
        // A call stays one if its tools call models. These take nothing from it.
        with(4, 1, 0, &counted("with tools", 50)),
        with(4, 2, 1, &[(OPERATION, text("execute_tool"))]),
        with(4, 3, 2, &named("in a tool")),
        with(4, 4, 1, &[("openinference.span.kind", text("TOOL"))]),
        with(4, 5, 4, &counted("in another tool", 7)),
        // A tool repeats the total of its call.
        with(5, 1, 0, &[(OPERATION, text("execute_tool")), (INPUT, Int(8))]),
        with(5, 2, 1, &counted("repeated", 8)),
    ]);
    let calls = [
        "first|10|",
        "second|20|",
        "only|5|6",
        "one of two||",
        "own|3|",
        "with tools|50|",
        "in a tool||",
        "in another tool|7|",
        "repeated|8|",
    ];
    check_everywhere(
        &world,
        &[("SELECT model, input_tokens, output_tokens FROM llm_calls", &calls)],
    );
}

#[test]
fn no_tokens_are_lost_or_billed_twice() {
    let call = |operation: &str, model: &str, input: Option<i64>| {
        let named = [(OPERATION, text(operation)), (MODEL, text(model))];
        named.into_iter().chain(input.map(|input| (INPUT, Int(input)))).collect::<Vec<_>>()
    };
    let response = |model: &str, input| {
        [(MODEL, text(model)), (INPUT, Int(input)), ("gen_ai.response.id", text("r"))]
    };
    let world = split(vec![
        with(1, 1, 0, &call("create_agent", "no call", None)),
        with(2, 1, 0, &call("chat", "with search", Some(5000))),
        with(2, 2, 1, &call("retrieval", "no call", None)),
        with(2, 3, 2, &call("embeddings", "wrapper", Some(8))),
        with(2, 4, 3, &call("embeddings", "vectors", Some(8))),
        with(3, 1, 0, &call("chat", "retrying", Some(100))),
        with(3, 2, 1, &call("chat", "first attempt", None)),
        with(3, 3, 1, &call("chat", "last attempt", None)),
        with(4, 1, 0, &[]),
        with(4, 2, 1, &response("seen twice", 10)),
        with(4, 3, 1, &response("seen twice", 10)),
        with(4, 4, 1, &response("reused id", 11)),
        with(5, 1, 0, &response("other trace", 11)),
    ]);
    let calls = [
        "with search|5000",
        "vectors|8",
        "first attempt|",
        "last attempt|100",
        "seen twice|10",
        "reused id|11",
        "other trace|11",
    ];
    check_everywhere(&world, &[("SELECT model, input_tokens FROM llm_calls", &calls)]);
}

/// Returns a call that `library` has recorded from and to these milliseconds.
fn recorded(
    library: &str,
    trace: u128,
    id: u64,
    millis: [u64; 2],
    attributes: &[(&str, Value)],
) -> Span {
    let [start, end] = millis.map(|milli| (BASE_SECONDS * 1_000 + milli) * 1_000_000);
    let scope = Some(Scope { name: library.to_owned(), ..Scope::default() });
    Span { start, end, scope, ..with(trace, id, 1, attributes) }
}

#[test]
fn concurrent_calls_count_once_however_many_libraries_record_them() {
    let mut random = StdRng::seed_from_u64(skein_testkit::random::seed("llm_libraries"));
    let (mut spans, mut tokens) = (Vec::new(), 0);
    for trace in 1..=6 {
        spans.push(with(trace, 1, 0, &[]));
        for call in 1..=10_u64 {
            let (start, input) = (random.random_range(0..900), random.random_range(100..103));
            tokens += input;
            let libraries = [("framework", "m"), ("client", "m-2026"), ("proxy", "p/m-2026")];
            for (depth, (library, model)) in (0..=trace as u64 % 3).zip(libraries) {
                let mut said = vec![(MODEL, text(model)), (INPUT, Int(input)), (OUTPUT, Int(1))];
                said.extend((depth == 1).then_some((CACHED, Int(1))));
                let millis = [start + depth, 1_000 + 50 * call - depth];
                spans.push(recorded(library, trace, 10 * call + depth, millis, &said));
            }
        }
    }
    let statement = "SELECT count(*), sum(input_tokens), sum(cached_tokens) FROM llm_calls";
    check_everywhere(&split(spans), &[(statement, &[&format!("60|{tokens}|40")])]);
}

#[test]
fn calls_of_two_libraries_stay_apart_if_anything_differs() {
    let said = |model: &str, input, id: &str| {
        [(MODEL, text(model)), (INPUT, Int(input)), ("gen_ai.response.id", text(id))]
    };
    let others = [
        ([90, 190], said("m", 5, "")),
        ([1, 99], said("x", 5, "")),
        ([1, 99], said("m", 6, "")),
        ([1, 99], said("m", 5, "second")),
    ];
    let pairs = (1..).zip(others).flat_map(|(trace, (millis, other))| {
        [
            recorded("a", trace, 2, [0, 100], &said("m", 5, "first")),
            recorded("b", trace, 3, millis, &other),
        ]
    });
    check_everywhere(&split(pairs.collect()), &[("SELECT count(*) FROM llm_calls", &["8"])]);
}

#[test]
fn vercel_and_langfuse_report_usage_under_their_own_names() {
    let langfuse = |id, usage: &str| {
        let model = ("langfuse.observation.model.name", text("l"));
        with(1, id, 0, &[model, ("langfuse.observation.usage_details", text(usage))])
    };
    let vercel = ("ai.model.id", text("v"));
    let world = split(vec![
        langfuse(1, r#"{"input": 1, "input_cache_read": 2, "input_cache_creation": 4}"#),
        langfuse(2, r#"{"prompt_tokens": 9, "prompt_tokens_details": {"cached_tokens": 5}}"#),
        langfuse(3, r#"{"output": 3, "output_reasoning_tokens": 4, "total": 7}"#),
        langfuse(4, "{broken"),
        with(2, 1, 0, &[vercel.clone(), ("ai.usage.tokens", Int(6))]),
        with(2, 2, 0, &[vercel, (INPUT, Int(10)), ("ai.usage.cachedInputTokens", Int(9))]),
    ]);
    let statement = "SELECT model, input_tokens, cached_tokens, cache_write_tokens, output_tokens, reasoning_tokens FROM llm_calls";
    let calls = ["l|7|2|4||", "l|9|5|||", "l||||7|4", "l|||||", "v|6||||", "v|10|9|||"];
    check_everywhere(&world, &[(statement, &calls)]);
}

#[test]
fn the_input_includes_the_cache_also_if_it_is_reported_beside_it() {
    let call = |trace, id, input, more: &[(&str, Value)]| {
        let own = [(MODEL, text("m")), (INPUT, Int(input)), (OUTPUT, Int(1))];
        recorded("library", trace, id, [0, 1], &[&own[..], more].concat())
    };
    let cached = (CACHED, Int(100));
    let anthropic = ("gen_ai.system", text("anthropic"));
    let total = |tokens| ("gen_ai.usage.total_tokens", Int(tokens));
    let of_api = ("gen_ai.usage.cache_read_input_tokens", Int(100));
    let world = split(vec![
        call(1, 2, 20, std::slice::from_ref(&cached)),
        call(2, 2, 201, &[cached.clone(), total(302)]),
        call(3, 2, 202, &[of_api.clone(), anthropic.clone()]),
        // The first call shows how the second one is meant.
        call(4, 2, 3, &[cached.clone(), anthropic.clone()]),
        call(4, 3, 204, &[cached.clone(), anthropic.clone()]),
        // These include the cache.
        call(5, 2, 205, &[cached, anthropic.clone()]),
        call(6, 2, 206, &[of_api, anthropic, total(207)]),
    ]);
    let inputs = ["120", "301", "302", "103", "304", "205", "206"];
    check_everywhere(&world, &[("SELECT input_tokens FROM llm_calls", &inputs)]);
}

#[test]
fn missing_counts_come_from_the_body_of_the_response() {
    let call = |id, body: &str| {
        with(
            1,
            id,
            0,
            &[(OPERATION, text("chat")), (MODEL, text("m")), ("output.value", text(body))],
        )
    };
    let world = split(vec![
        call(1, r#"{"usage": {"prompt_tokens": 9, "completion_tokens": 1}}"#),
        call(
            2,
            r#"{"usage": {"input_tokens": 2, "cache_read_input_tokens": 10, "output_tokens": 2}}"#,
        ),
        call(
            3,
            r#"{"usage_metadata": {"prompt_token_count": 7, "candidates_token_count": 1, "thoughts_token_count": 2}}"#,
        ),
        call(4, r#"{"usage": {"prompt_tokens": 9, "compl"#),
        Span { status: Some((2, String::new())), ..call(5, "") },
    ]);
    let statement =
        "SELECT input_tokens, cached_tokens, output_tokens, lacks_counts FROM llm_calls";
    let calls = ["9||1|false", "12|10|2|false", "7||3|false", "|||true", "|||false"];
    check_everywhere(&world, &[(statement, &calls)]);
}

#[test]
fn conditions_filter_calls_and_do_not_make_others() {
    let failed = |span| Span { status: Some((2, String::new())), ..span };
    let world = split(vec![
        failed(with(1, 1, 0, &[(INPUT, Int(5)), ("gen_ai.conversation.id", text("far"))])),
        with(1, 2, 1, &[("session.id", text("near"))]),
        with(1, 9, 2, &[(MODEL, text("a"))]),
        with(2, 1, 0, &[("session.id", text("above"))]),
        failed(with(2, 2, 1, &[(MODEL, text("b")), ("session.id", text("own"))])),
        with(3, 1, 0, &[(MODEL, text("c"))]),
    ]);
    let of = |condition: &str| {
        format!("SELECT model, input_tokens, conversation_id FROM llm_calls WHERE {condition}")
    };
    let time = format!("to_timestamp({})", BASE_SECONDS + 5);
    let all_columns =
        "00000000000000000000000000000001|0000000000000009|1000000000|unset|agent|span 1";
    check_everywhere(
        &world,
        &[
            (&of("status = 'error'"), &["b||own"]),
            (&of(&format!("start_time > {time}")), &["a|5|near"]),
            (&of(&format!("start_time < {time}")), &["b||own", "c||"]),
            (&of("trace_id = '1'"), &["a|5|near"]),
            ("SELECT count(*) FROM (SELECT model, input_tokens FROM llm_calls LIMIT 2)", &["2"]),
            (
                "SELECT trace_id, span_id, duration_nanos, status, resource.service.name, root_name FROM llm_calls WHERE model = 'a'",
                &[all_columns],
            ),
        ],
    );
}

#[test]
fn a_sub_agent_belongs_to_the_conversation_that_has_started_it() {
    let named = |operation: &str, id: &str| {
        [(OPERATION, text(operation)), ("gen_ai.conversation.id", text(id))]
    };
    let call = |model: &str, id: &str| [(MODEL, text(model)), ("gen_ai.conversation.id", text(id))];
    let tool = [(OPERATION, text("execute_tool"))];
    let world = split(vec![
        with(1, 1, 0, &[("session.id", text("outer"))]),
        with(1, 2, 1, &tool),
        with(1, 3, 2, &named("invoke_agent", "generated")),
        with(1, 4, 3, &call("in a tool", "generated")),
        with(2, 1, 0, &named("invoke_agent", "outer")),
        with(2, 2, 1, &named("invoke_agent", "generated")),
        with(2, 3, 2, &call("in an agent", "generated")),
        // A batch runs agents that have conversations of their own.
        with(3, 1, 0, &[("session.id", text("batch"))]),
        with(3, 2, 1, &named("invoke_agent", "own")),
        with(3, 3, 2, &call("in a batch", "own")),
        with(4, 1, 0, &tool),
        with(4, 2, 1, &call("without an outer id", "own")),
    ]);
    let of = |id: &str| format!("SELECT model FROM llm_calls WHERE conversation_id = '{id}'");
    check_everywhere(
        &world,
        &[
            (&of("outer"), &["in a tool", "in an agent"]),
            (&of("own"), &["in a batch", "without an outer id"]),
            (&of("generated"), &[]),
        ],
    );
}

#[test]
fn a_call_below_a_tool_has_the_name_of_its_agent_or_else_of_the_tool() {
    let named = |name: &str| ("gen_ai.agent.name", text(name));
    let agent = |name: &str| [(OPERATION, text("invoke_agent")), named(name)];
    let tool =
        [(OPERATION, text("execute_tool")), ("gen_ai.tool.name", text("ask")), named("main")];
    let world = split(vec![
        with(1, 1, 0, &agent("main")),
        with(1, 2, 1, &[(MODEL, text("own")), named("main")]),
        with(1, 3, 1, &tool),
        with(1, 4, 3, &agent("researcher")),
        with(1, 5, 4, &[(MODEL, text("of an agent"))]),
        with(1, 6, 1, &tool),
        with(1, 7, 6, &[(OPERATION, text("invoke_agent"))]),
        with(1, 8, 7, &[(MODEL, text("of a tool"))]),
    ]);
    let calls = ["own|", "of an agent|researcher", "of a tool|ask"];
    check_everywhere(&world, &[("SELECT model, sub_agent FROM llm_calls", &calls)]);
}

#[test]
fn a_failed_request_is_a_call_without_its_model() {
    let failed = |span| Span { status: Some((2, String::new())), ..span };
    let kind = |kind: &str| ("openinference.span.kind", text(kind));
    let world = split(vec![
        failed(with(1, 1, 0, &[kind("AGENT")])),
        failed(with(1, 2, 1, &[kind("LLM")])),
        // The span above records the same request, and knows more.
        failed(with(2, 1, 0, &[kind("LLM"), (MODEL, text("wrapper"))])),
        failed(with(2, 2, 1, &[kind("LLM")])),
        failed(with(3, 1, 0, &[kind("TOOL")])),
    ]);
    let statement = "SELECT model, operation, status, lacks_counts FROM llm_calls";
    check_everywhere(&world, &[(statement, &["|LLM|error|false", "wrapper|LLM|error|false"])]);
    let alone = split((1..=3).map(|trace| failed(with(trace, 1, 0, &[kind("LLM")]))).collect());
    check_everywhere(&alone, &[("SELECT count(*) FROM llm_calls", &["3"])]);
}

#[test]
fn a_requested_model_has_one_name_whichever_its_library_records() {
    let parameters =
        |model: &str| ("llm.invocation_parameters", text(&format!(r#"{{"model": "{model}"}}"#)));
    let answered = |model: &str| ("llm.model_name", text(model));
    let world = split(vec![
        with(1, 1, 0, &[parameters("gpt-4o"), answered("gpt-4o-2026-08-06")]),
        // The library has taken the parameters from the response.
        with(1, 2, 0, &[parameters("gpt-4o-2026-08-06"), answered("gpt-4o-2026-08-06")]),
        // The SDK has dropped the parameters.
        with(1, 3, 0, &[answered("gpt-4o-2026-08-06")]),
        with(1, 4, 0, &[answered("gpt-4o-mini-2026-08-06")]),
        with(1, 5, 0, &[answered("gpt-4-0613")]),
        with(2, 1, 0, &[(MODEL, text("claude-sonnet-4-5"))]),
        with(2, 2, 0, &[answered("claude-sonnet-4-5-20250929")]),
        with(2, 3, 0, &[(MODEL, text("claude-sonnet-4-5@20250929"))]),
        with(3, 1, 0, &[(MODEL, text("vectors-1024"))]),
        with(3, 2, 0, &[(MODEL, text("模型模型"))]),
    ]);
    let groups = [
        "gpt-4o|3",
        "gpt-4o-mini|1",
        "gpt-4|1",
        "claude-sonnet-4-5|3",
        "vectors-1024|1",
        "模型模型|1",
    ];
    check_everywhere(
        &world,
        &[
            ("SELECT request_model, count(*) FROM llm_calls GROUP BY 1", &groups),
            (
                "SELECT DISTINCT model FROM llm_calls WHERE request_model = 'gpt-4o'",
                &["gpt-4o-2026-08-06"],
            ),
        ],
    );
}

/// Returns 400 spans without calls in one trace.
fn ordinary(trace: u128) -> Vec<Span> {
    (1..=400).map(|id| with(trace, id, 0, &[("http.route", text("/"))])).collect()
}

#[test]
fn only_blocks_with_calls_are_read_even_if_these_have_no_column() {
    let mut with_call = ordinary(3);
    with_call.push(with(4, 1, 0, &[(MODEL, text("rare")), (INPUT, Int(5))]));
    let blocks =
        [ordinary(1), with_call, ordinary(2)].map(|it| (spans(it.iter()), ColumnPolicy::BLOCK));
    let (indexer, tenant) =
        (Indexer::new(Arc::new(InMemory::new()), Habits::PLAIN), TenantId::single());
    for (set, policy) in &blocks {
        wait(indexer.write(&tenant, BlockId::random(), set.clone(), *policy));
        wait(indexer.run_indexing(&tenant));
        indexer.clock.advance(HOUR);
    }
    let indexed = Engine::new(indexer.store, indexer.catalog, TestLive::of([]), settings());
    let unindexed = wait(engine_of(&[], &blocks));
    let statement = "SELECT model, input_tokens FROM llm_calls";
    for (engine, opened) in [(&indexed, 1), (&*unindexed, 3)] {
        assert!(
            wait(rows(engine, "SHOW COLUMNS FROM spans")).iter().all(|row| !row[3].contains(MODEL))
        );
        assert_eq!(wait(rows(engine, statement)), [["rare", "5"]]);
        let read = cost(engine, statement);
        assert_eq!((read.blocks, read.row_groups), (opened, 1));
        assert_eq!(cost(engine, &format!("{statement} WHERE trace_id = '1'")).row_groups, 0);
        assert_eq!(cost(engine, &format!("{statement} WHERE start_time > now()")).row_groups, 0);
    }
}
