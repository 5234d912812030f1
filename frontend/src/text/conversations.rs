//! Conversations with language models as text: the list of the most expensive ones, and one of them
//! from start to end.

use std::{fmt::Write, time::Duration};

use super::table::{self, Align, Screen, clean, count, grouped, number};
use crate::conversations::{Call, Conversation, Conversations, Message, Totals};

/// The indent of the text of a message.
const INDENT: &str = "    ";

const NO_MESSAGES: &str = "These calls have no messages. Many libraries record none by default: look for a setting \
    such as OTEL_INSTRUMENTATION_GENAI_CAPTURE_MESSAGE_CONTENT. Messages that are sent as logs \
    also need ingestion.log_events.enabled in the overrides.";

const NO_CONTENT: &str = "The content of these messages was not recorded. Look for a setting of the \
    library such as include_content.";

/// The advice for a span of which the SDK has dropped attributes.
pub(super) const RAISE_LIMIT: &str = "raise OTEL_SPAN_ATTRIBUTE_COUNT_LIMIT in the sender";

/// Returns a text such as `31 tokens in (16 cached), 9 out, cost 0.0021`, which also says what the sums
/// lack. It is empty if there is nothing to say. `has_costs` is as for [`gaps`].
pub(super) fn usage(totals: &Totals, has_costs: bool) -> String {
    let mut parts = Vec::new();
    if let Some(input) = totals.input_tokens {
        let cached = totals.cached_tokens.filter(|cached| *cached > 0);
        let cached = cached.map(|cached| format!(" ({} cached)", grouped(cached)));
        parts.push(format!("{} in{}", count(input, "token"), cached.unwrap_or_default()));
    }
    if let Some(output) = totals.output_tokens {
        let output = if parts.is_empty() { count(output, "token") } else { grouped(output) };
        parts.push(format!("{output} out"));
    }
    parts.extend(cost(totals, "at least ").map(|cost| format!("cost {cost}")));
    parts.extend(gaps(totals, has_costs));
    parts.join(", ")
}

/// Returns the cost without an exponent. It begins with `at_least` if the sum leaves out calls.
fn cost(totals: &Totals, at_least: &str) -> Option<String> {
    let rounded = number(totals.cost?);
    let plain = rounded.parse::<f64>().map_or(rounded, |cost| cost.to_string());
    let is_whole = totals.calls_without_counts + totals.calls_without_price == 0;
    Some(format!("{}{plain}", if is_whole { "" } else { at_least }))
}

/// Says how many calls the sums leave out. A missing price counts only if the whole answer
/// `has_costs`: without any price, no cost is expected.
fn gaps(totals: &Totals, has_costs: bool) -> Vec<String> {
    let unpriced = if has_costs { totals.calls_without_price } else { 0 };
    let gaps = [(totals.calls_without_counts, "token counts"), (unpriced, "a price")];
    let gaps = gaps.into_iter().filter(|(calls, _)| *calls > 0);
    gaps.map(|(calls, what)| format!("{} without {what}", count(calls, "call"))).collect()
}

fn duration(nanos: u64) -> String {
    table::duration(Duration::from_nanos(nanos))
}

/// Joins the facts that are not empty.
fn facts(all: impl IntoIterator<Item = String>) -> String {
    all.into_iter().filter(|fact| !fact.is_empty()).collect::<Vec<_>>().join(", ")
}

fn errors<'a>(totals: &Totals, calls: impl Iterator<Item = &'a Call>) -> String {
    let tools: u64 = calls.map(|call| call.failed_tools.len() as u64).sum();
    let failures = [(totals.errors, "failed call"), (tools, "failed tool")];
    facts(failures.into_iter().filter(|(n, _)| *n > 0).map(|(n, what)| count(n, what)))
}

/// Returns the list as a table. `more` tells the reader how to see further conversations, and `open` how to
/// open one.
pub fn list(answer: &Conversations, screen: Screen, more: &str, open: &str) -> String {
    if answer.conversations.is_empty() {
        return "no calls of models in this time range\n".to_owned();
    }
    let heading = [
        ("conversation", Align::Whole),
        ("cost", Align::Right),
        ("input", Align::Right),
        ("output", Align::Right),
        ("turns", Align::Right),
        ("calls", Align::Right),
        ("errors", Align::Right),
        ("no counts", Align::Right),
        ("service", Align::Left),
        ("start (UTC)", Align::Whole),
    ];
    let rows = answer.conversations.iter().map(|it| {
        vec![
            clean(&it.id),
            cost(&it.totals, "≥ ").unwrap_or_default(),
            it.totals.input_tokens.map(grouped).unwrap_or_default(),
            it.totals.output_tokens.map(grouped).unwrap_or_default(),
            grouped(it.turns),
            grouped(it.totals.calls),
            grouped(it.totals.errors),
            grouped(it.totals.calls_without_counts),
            clean(it.service.as_deref().unwrap_or_default()),
            table::seconds(it.start_unix_nano),
        ]
    });
    let rows: Vec<Vec<String>> = rows.collect();
    let mut out = table::render(&heading, &rows, screen.width.unwrap_or(usize::MAX));
    let has_costs = answer.totals.cost.is_some();
    let listed = Totals::sum(answer.conversations.iter().map(|it| it.totals));
    let of_listed = gaps(&listed, has_costs).join(" and ");
    let of_all = gaps(&answer.totals, has_costs).join(" and ");
    let mut notes = Vec::new();
    if !of_listed.is_empty() {
        notes.push(format!("These sums are too low: they have {of_listed}."));
    }
    if !of_all.is_empty() && of_all != of_listed {
        notes.push(format!(
            "The whole time range has {of_all}, so a conversation that is not listed may cost more."
        ));
    }
    if !has_costs {
        notes.push("No call has a price in llm.prices, so the order is by tokens.".to_owned());
    }
    notes.extend(answer.has_more.then(|| format!("There are more: {more}.")));
    notes.push(open.to_owned());
    let _ = writeln!(out, "\n{}", screen.dim(&notes.join("\n")));
    out
}

/// Returns a conversation from start to end. `whole` tells the reader how to get shortened texts whole.
pub fn transcript(conversation: &Conversation, screen: Screen, whole: &str) -> String {
    let Conversation { id, totals, turns } = conversation;
    let calls = || turns.iter().flat_map(|turn| &turn.calls);
    let has_costs = totals.cost.is_some();
    let mut out = format!("conversation {}\n", clean(id));
    let sizes = [count(turns.len() as u64, "turn"), count(totals.calls, "call")];
    let sums = [errors(totals, calls()), usage(totals, has_costs)];
    let _ = writeln!(out, "{}", facts(sizes.into_iter().chain(sums)));
    for (turn, ordinal) in turns.iter().zip(1_u64..) {
        let start = table::seconds(turn.start_unix_nano);
        let title = format!("turn {ordinal}  {start} UTC  trace {}", turn.trace_id);
        let sums = facts([
            duration(turn.duration_nanos),
            count(turn.totals.calls, "call"),
            errors(&turn.totals, turn.calls.iter()),
            usage(&turn.totals, has_costs),
        ]);
        let _ = writeln!(out, "\n{}\n{sums}", screen.bold(&title));
        turn.calls.iter().for_each(|call| write_call(&mut out, call, has_costs, screen));
    }
    let messages = || calls().flat_map(|call| &call.messages);
    let mut notes = Vec::new();
    if messages().next().is_none() {
        notes.push(NO_MESSAGES.to_owned());
    } else if messages().all(|message| message.text.is_empty()) {
        notes.push(NO_CONTENT.to_owned());
    }
    if messages().any(|message| message.omitted_characters > 0) {
        notes.push(format!("Long texts are shortened: {whole}."));
    }
    if !has_costs && totals.calls_without_price > 0 {
        notes.push("None of these calls has a price in llm.prices.".to_owned());
    }
    let dropping = calls().filter(|call| call.dropped_attributes > 0).count() as u64;
    if dropping > 0 {
        let calls = count(dropping, "call");
        notes.push(format!(
            "The SDK has dropped attributes of {calls}, which can hide messages: {RAISE_LIMIT}."
        ));
    }
    if !notes.is_empty() {
        let _ = writeln!(out, "\n{}", screen.dim(&notes.join("\n")));
    }
    out
}

fn write_call(out: &mut String, call: &Call, has_costs: bool, screen: Screen) {
    let (output, input): (Vec<&Message>, Vec<&Message>) =
        call.messages.iter().partition(|message| message.is_output);
    let sub_agent = call.sub_agent.as_deref();
    input.into_iter().for_each(|message| write_message(out, message, sub_agent, screen));
    let model = clean(call.model.as_deref().unwrap_or("unknown model"));
    let line = facts([
        format!("  → {model}"),
        duration(call.duration_nanos),
        usage(&call.totals, has_costs),
    ]);
    let _ = writeln!(out, "{}", screen.dim(&line));
    if call.totals.errors > 0 {
        write_failure(out, "the call", call.error.as_deref(), screen);
    }
    output.into_iter().for_each(|message| write_message(out, message, sub_agent, screen));
    for tool in &call.failed_tools {
        write_failure(out, &tool.name, tool.error.as_deref(), screen);
    }
}

fn write_failure(out: &mut String, what: &str, reason: Option<&str>, screen: Screen) {
    let reason = reason.filter(|it| !it.is_empty()).map(|it| format!(": {it}"));
    let line = format!("  ✗ {what} failed{}", reason.unwrap_or_default());
    let _ = writeln!(out, "{}", screen.red(&clean(&line)));
}

fn write_message(out: &mut String, message: &Message, sub_agent: Option<&str>, screen: Screen) {
    let Message { role, kind, text, omitted_characters, .. } = message;
    let tool = message.tool_name.as_deref().unwrap_or("a tool");
    // The user of a sub-agent is another agent.
    let role = if sub_agent.is_some() && role == "user" { "request" } else { role.as_str() };
    let label = match kind.as_str() {
        "text" => role.to_owned(),
        "tool_call" => format!("{role} calls {tool}"),
        "tool_result" => format!("result of {tool}"),
        other => format!("{role} ({other})"),
    };
    let speaker = sub_agent.map(|name| format!("[sub-agent {name}] ")).unwrap_or_default();
    let _ = write!(out, "  {}", screen.cyan(&clean(&format!("{speaker}{label}"))));
    // Control characters could steer the terminal.
    let mut lines = text.lines().map(|line| clean(&line.replace('\t', INDENT)));
    if let Some(first) = lines.next() {
        let _ = write!(out, ": {first}");
    }
    for line in lines {
        let _ = write!(out, "\n{INDENT}{line}");
    }
    if *omitted_characters > 0 {
        let more = format!("… [{} more characters]", grouped(*omitted_characters));
        out.push_str(&screen.dim(&more));
    }
    out.push('\n');
}
