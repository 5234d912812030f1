//! One conversation over the API, the command line and MCP. Its SDK has dropped attributes.

use serde_json::{Value, json};
use skein_proto::otlp::trace::v1::{Span, Status};

use super::{MILLI, SECOND, START, Shop, TENANT, empty_shop, in_window, mcp::call, run, trace_id};
use crate::{clients::cli::stdout, support::otlp};

const ID: &str = "it's/chat 1";

fn with(trace: u64, id: u64, name: &str, attributes: &[(&str, String)]) -> Span {
    let start = START + (10 * trace + id) * SECOND;
    let mut span = otlp::span(trace_id(trace), id, u64::from(id > 1), name, start, 500 * MILLI);
    span.attributes =
        attributes.iter().map(|(key, value)| otlp::attribute(key, otlp::text(value))).collect();
    span
}

fn failed(span: Span, message: &str) -> Span {
    Span { status: Some(Status { code: 2, message: message.to_owned() }), ..span }
}

/// A call as OpenInference records it when the SDK's limit is reached: the counts are only in the
/// response, and only the first messages have attributes of their own.
fn chat(trace: u64, id: u64, history: &[&str], response: Option<Value>) -> Span {
    let roles = ["user", "assistant"].into_iter().cycle();
    let messages = roles.zip(history).map(|(role, text)| json!({ "role": role, "content": text }));
    let mut attributes = vec![
        ("openinference.span.kind", "LLM".to_owned()),
        ("llm.invocation_parameters", r#"{"model": "small"}"#.to_owned()),
        ("input.value", json!({ "messages": Value::from_iter(messages) }).to_string()),
        ("llm.input_messages.0.message.role", "user".to_owned()),
        ("llm.input_messages.0.message.content", history[0].to_owned()),
    ];
    if let Some(response) = response {
        attributes.push(("llm.model_name", "small-0601".to_owned()));
        attributes.push(("output.value", response.to_string()));
    }
    Span { dropped_attributes_count: 7, ..with(trace, id, "chat", &attributes) }
}

fn start_agent() -> Shop {
    let price = json!({ "model": "small.*", "input": 1000, "cached_input": 100, "output": 2000 });
    let shop = empty_shop(json!({ "llm": { "prices": [price] } }));
    let reply = |text: &str, usage: Value| {
        Some(json!({ "role": "assistant", "content": text, "usage": usage }))
    };
    let root = |trace| with(trace, 1, "turn", &[("session.id", ID.to_owned())]);
    let cached =
        json!({ "input_tokens": 2000, "cache_read_input_tokens": 10000, "output_tokens": 50 });
    let small = json!({ "prompt_tokens": 100, "completion_tokens": 10 });
    let tool = with(2, 4, "send mail", &[("openinference.span.kind", "TOOL".to_owned())]);
    let long = "x".repeat(700);
    let spans = vec![
        root(1),
        chat(1, 2, &["Hello \u{1b}[31m"], reply("Shall I?", cached)),
        root(2),
        failed(chat(2, 2, &["Hello \u{1b}[31m", "Shall I?", "yes"], None), "overloaded"),
        chat(2, 3, &["Hello \u{1b}[31m", "Shall I?", "yes"], reply(&long, Value::Null)),
        failed(tool, "mailbox full"),
        with(3, 1, "turn", &[]),
        chat(3, 2, &["Alone"], reply("Indeed", small)),
    ];
    shop.send(&otlp::request("agent", spans));
    shop
}

#[test]
fn a_conversation_is_read_from_start_to_end_and_says_what_its_sums_lack() {
    let shop = start_agent();
    let second = otlp::hex(&trace_id(2));
    let alone = otlp::hex(&trace_id(3));
    for _ in ["live", "flushed"] {
        let list = in_window(&shop, &["conversation"]);
        let lines: Vec<&str> = list.lines().collect();
        assert!(lines[1].starts_with(ID) && lines[1].contains(" ≥ 3.1 "), "{list}");
        assert!(lines[2].starts_with(&alone) && lines[2].contains(" 0.12 "), "{list}");
        assert!(list.contains("too low: they have 1 call without token counts"), "{list}");
        assert!(!lines[2].contains('≥'), "{list}");
        let first = in_window(&shop, &["conversation", "--limit", "1"]);
        assert!(first.contains("There are more: raise --limit."), "{first}");

        let text = stdout(&run(&shop, &["conversation", ID]));
        let sums = "2 turns, 3 calls, 1 failed call, 1 failed tool, 12,000 tokens in (10,000 cached), \
                    50 out, cost at least 3.1, 1 call without token counts";
        assert_eq!(text.lines().nth(1), Some(sums), "{text}");
        let mut rest = text.as_str();
        for part in [
            "user: Hello  [31m",
            "assistant: Shall I?",
            "turn 2",
            "user: yes",
            "the call failed: overloaded",
            "assistant: xxx",
            "send mail failed: mailbox full",
            "OTEL_SPAN_ATTRIBUTE_COUNT_LIMIT",
        ] {
            assert_eq!(text.matches(part).count(), 1, "{part}: {text}");
            rest = rest.split_once(part).unwrap_or_else(|| panic!("{part}: {text}")).1;
        }
        assert_eq!(stdout(&run(&shop, &["conversation", &second])), text);
        assert!(stdout(&run(&shop, &["conversation", &alone])).contains("assistant: Indeed"));
        shop.client().flush();
    }

    let answer = shop.json("/api/conversation", &[("id", ID), ("max_characters", "100")]);
    let turn = &answer["turns"][1];
    assert_eq!(turn["durationNanos"], 1500 * MILLI);
    assert_eq!(turn["calls"][1]["messages"][0]["omittedCharacters"], 600);
    shop.check("/api/conversation", &[("id", "other")], 404, "no call of a model has");
    shop.check("/api/conversation", &[], 400, "id is missing");
    shop.check("/api/conversations", &[("limit", "1001")], 400, "invalid limit");
    let first = [("start", "2023-11-14T22:00:00Z"), ("limit", "1")];
    assert_eq!(shop.json("/api/conversations", &first)["hasMore"], true);
}

#[test]
fn a_tiny_cost_has_no_exponent() {
    let price = json!({ "model": "small.*", "input": 0.17, "output": 0 });
    let shop = empty_shop(json!({ "llm": { "prices": [price] } }));
    let reply = json!({ "usage": { "prompt_tokens": 100, "completion_tokens": 10 } });
    shop.send(&otlp::request("agent", vec![chat(1, 1, &["Hello"], Some(reply))]));
    let list = in_window(&shop, &["conversation"]);
    assert!(list.contains(" 0.000017 "), "{list}");
}

#[test]
fn a_trace_leads_to_its_conversation_and_shows_dropped_attributes() {
    let shop = start_agent();
    let id = otlp::hex(&trace_id(2));
    let verbose = stdout(&run(&shop, &["trace", &id, "--verbose"]));
    assert!(verbose.contains(r"skein conversation 'it'\''s/chat 1'"), "{verbose}");
    assert!(verbose.contains("7 attributes dropped") && !verbose.contains("Shall I?"), "{verbose}");
    assert!(verbose.contains("1 call without token counts"), "{verbose}");
    assert!(stdout(&run(&shop, &["trace", &id, "--verbose", "--all"])).contains("Shall I?"));

    let tool = |name: &str, arguments: Value| call(&shop, TENANT, name, arguments).unwrap();
    let explained = tool("explain-trace", json!({ "trace_id": id }));
    assert!(explained.contains(&format!("read-conversation shows the messages, with the id {ID}")));
    assert!(explained.contains("7 attributes dropped"), "{explained}");
    assert!(tool("get-trace", json!({ "trace_id": id })).contains(r#""droppedAttributesCount":7"#));
    assert!(tool("read-conversation", json!({ "start": "2023-11-14T22:00:00Z" })).contains(ID));
    let read = tool("read-conversation", json!({ "id": ID }));
    assert!(read.contains("user: yes") && read.contains("[200 more characters]"), "{read}");
}

#[test]
fn a_sum_in_sql_says_how_many_calls_lack_counts() {
    let shop = start_agent();
    let ask =
        |statement: &str| call(&shop, TENANT, "sql-query", json!({ "query": statement })).unwrap();
    let all = ask("SELECT request_model, sum(cost) FROM llm_calls GROUP BY 1");
    assert!(all.contains("1 of the 4 calls that the statement reads lack token counts"), "{all}");
    assert!(!all.contains("small-0601") && all.contains("3.22"), "{all}");
    let first = otlp::hex(&trace_id(1));
    let of_first = format!("SELECT sum(input_tokens) FROM llm_calls WHERE trace_id = '{first}'");
    for statement in [
        of_first.as_str(),
        "SELECT sum(input_tokens), count(*) FILTER (WHERE lacks_counts) FROM llm_calls",
        "SELECT count(*) FROM llm_calls",
    ] {
        assert!(!ask(statement).contains("warning"), "{statement}");
    }
}

/// A step of LangGraph with this history and these new messages, as OpenInference records it.
fn graph_step(trace: u64, history: &[Value], update: &[Value]) -> Span {
    let output = json!([{ "graph": null, "update": { "messages": update }, "goto": [] }]);
    let attributes = [
        ("openinference.span.kind", "CHAIN".to_owned()),
        ("session.id", format!("graph-{}", trace / 10)),
        ("input.value", json!({ "messages": history }).to_string()),
        ("llm.input_messages.0.message.role", "user".to_owned()),
        ("llm.input_messages.0.message.content", "Hi".to_owned()),
        ("output.value", output.to_string()),
    ];
    with(trace, 1, "model", &attributes)
}

/// A call of which the SDK has kept only the model and one old message.
fn cut_call(trace: u64, id: u64) -> Span {
    let attributes = [
        ("openinference.span.kind", "LLM".to_owned()),
        ("llm.model_name", "small-0601".to_owned()),
        ("llm.input_messages.1.message.role", "user".to_owned()),
        ("llm.input_messages.1.message.content", "Hi".to_owned()),
    ];
    Span { dropped_attributes_count: 51, ..with(trace, id, "ChatOpenAI", &attributes) }
}

#[test]
fn a_cut_call_has_the_counts_and_messages_of_its_step_and_none_count_twice() {
    let human = |text: &str| json!({ "type": "human", "data": { "content": text, "id": text } });
    let model = |text: &str, calls: Value, input: u64| {
        let usage = json!({
            "input_tokens": input, "output_tokens": 7, "input_token_details": { "cache_read": 50 },
        });
        let data = json!({ "content": text, "tool_calls": calls, "usage_metadata": usage });
        json!({ "type": "ai", "data": data })
    };
    let look =
        json!([{ "name": "look", "args": { "at": "sky" }, "id": "c1", "type": "tool_call" }]);
    let said = [
        human("Hi"),
        model("Hello", json!([]), 100),
        human("Weather?"),
        model("", look, 200),
        json!({ "type": "tool", "data": { "content": "sleet", "tool_call_id": "c1" } }),
        model("Stay in", json!([]), 400),
    ];
    let shop = empty_shop(json!({}));
    let spans = vec![
        graph_step(1, &said[..1], &said[1..2]),
        cut_call(1, 2),
        graph_step(2, &said[..3], &said[3..4]),
        cut_call(2, 2),
        graph_step(3, &said[..5], &said[5..]),
        failed(cut_call(3, 2), "overloaded"),
        cut_call(3, 3),
        // The reply may be that of either call.
        graph_step(11, &said[..1], &said[1..2]),
        cut_call(11, 2),
        cut_call(11, 3),
        // The step returns its whole state, which ends with the reply of an earlier call.
        graph_step(12, &said[..2], &said[..2]),
        cut_call(12, 2),
    ];
    shop.send(&otlp::request("agent", spans));
    let ask = |statement: &str| shop.json("/api/sql", &[("query", statement)]);
    for _ in ["live", "flushed"] {
        let sums = ask("SELECT sum(input_tokens) AS i, sum(cached_tokens) AS c, \
            sum(output_tokens) AS o, count(*) FILTER (WHERE lacks_counts) AS lacking \
            FROM llm_calls GROUP BY conversation_id ORDER BY conversation_id");
        let whole = json!({ "i": 700, "c": 150, "o": 21, "lacking": 0 });
        assert_eq!(sums, json!([whole, { "i": null, "c": null, "o": null, "lacking": 3 }]));
        let rows = ask("SELECT role, text, is_output FROM llm_messages \
            WHERE conversation_id = 'graph-0' ORDER BY position");
        let expected = [
            ("user", "Hi"),
            ("assistant", "Hello"),
            ("user", "Weather?"),
            ("assistant", r#"{"at":"sky"}"#),
            ("tool", "sleet"),
            ("assistant", "Stay in"),
        ];
        let expected = expected.map(
            |(role, text)| json!({ "role": role, "text": text, "is_output": role == "assistant" }),
        );
        assert_eq!(rows, json!(expected));
        shop.client().flush();
    }
}

#[test]
fn calls_without_counts_or_a_price_are_noted_in_the_list_and_in_each_turn() {
    let price = json!({ "model": "small.*", "input": 1000, "output": 0 });
    let shop = empty_shop(json!({ "llm": { "prices": [price] } }));
    let answered = |trace: u64, conversation: &str, model: &str, input: &str| {
        let attributes = [
            ("gen_ai.operation.name", "chat"),
            ("gen_ai.conversation.id", conversation),
            ("gen_ai.request.model", model),
            ("gen_ai.usage.input_tokens", input),
            ("gen_ai.usage.output_tokens", "1"),
        ];
        with(trace, 1, "chat", &attributes.map(|(key, value)| (key, value.to_owned())))
    };
    let spans = vec![
        answered(1, "dear", "small", "3000"),
        answered(2, "dear", "local", "20"),
        answered(3, "dear", "small", ""),
        answered(4, "free", "local", "10"),
        answered(5, "unknown", "small", ""),
        answered(6, "unknown", "small", ""),
    ];
    shop.send(&otlp::request("agent", spans));
    let first = in_window(&shop, &["conversation", "--limit", "1"]);
    let listed = "they have 1 call without token counts and 1 call without a price.";
    let all = "time range has 3 calls without token counts and 2 calls without a price,";
    assert!(first.contains(listed) && first.contains(all), "{first}");
    let whole = in_window(&shop, &["conversation"]);
    assert!(whole.contains("they have 3 calls") && !whole.contains("not listed"), "{whole}");

    let dear = stdout(&run(&shop, &["conversation", "dear"]));
    let unpriced = "20 tokens in, 1 out, 1 call without a price";
    assert_eq!(dear.matches(unpriced).count(), 2, "the turn, and its call: {dear}");
    let free = stdout(&run(&shop, &["conversation", "free"]));
    assert!(free.contains("None of these calls has a price"), "{free}");
}

#[test]
fn a_transcript_names_sub_agents_omits_stack_traces_and_notes_missing_content() {
    let traceback =
        "Traceback (most recent call last):\n  File \"a.py\", line 1\nKeyError: 'city'\n";
    let tool = [("openinference.span.kind", "TOOL".to_owned()), ("tool.name", "ask".to_owned())];
    let reply = json!({ "role": "assistant", "content": "Deep" });
    let parts = |part: Value| json!([{ "role": "assistant", "parts": [part] }]).to_string();
    let without_content = [
        ("gen_ai.request.model", "small".to_owned()),
        ("gen_ai.input.messages", parts(json!({ "type": "text" }))),
        ("gen_ai.output.messages", parts(json!({ "type": "tool_call", "name": "weather" }))),
    ];
    let spans = vec![
        failed(with(1, 1, "ask", &tool), traceback),
        chat(1, 2, &["Fjords?"], Some(reply)),
        failed(chat(2, 1, &["Hello"], None), &format!("ApiError('overloaded'){traceback}")),
        with(3, 1, "chat", &without_content),
    ];
    let shop = empty_shop(json!({}));
    shop.send(&otlp::request("agent", spans));
    let read = |trace: u64| stdout(&run(&shop, &["conversation", &otlp::hex(&trace_id(trace))]));
    for (trace, line) in [
        (1, "  [sub-agent ask] request: Fjords?"),
        (1, "  [sub-agent ask] assistant: Deep"),
        (1, "  ✗ ask failed: KeyError: 'city'"),
        (2, "  user: Hello"),
        (2, "  ✗ the call failed: ApiError('overloaded')"),
        (3, "  assistant calls weather"),
    ] {
        let text = read(trace);
        assert!(text.lines().any(|it| it == line), "{line}: {text}");
        assert_eq!(text.contains("was not recorded"), trace == 3, "{text}");
    }
}
