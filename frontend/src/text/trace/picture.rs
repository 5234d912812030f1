//! Draws a trace: a line for each span with its total time, its self time, and a bar on the trace's
//! time line.

use std::{
    cmp::Reverse,
    collections::{BTreeSet, HashMap},
    fmt::Write,
    time::Duration,
};

use skein_proto::otlp::{
    common::v1::{AnyValue, KeyValue, any_value::Value},
    trace::v1::{
        ResourceSpans, Span,
        span::{Event, SpanKind},
    },
};

use super::{
    Context,
    calls::slowest_call,
    failures,
    lines::{self, Line},
    logs,
    models::ModelCalls,
    skew::Skew,
    tree::{self, Node},
};
use crate::text::{
    conversations::RAISE_LIMIT,
    table::{self, Screen, duration, grouped, shortened},
};

/// Lines of spans that a terminal shows.
const LINES_MAX: usize = 100;
/// The most operations that are named as the slow ones, and the least share of the time that each
/// must have.
const CAUSES_MAX: usize = 3;
const CAUSE_SHARE_MIN: f64 = 0.05;
/// The most conversations that are named.
const CONVERSATIONS_MAX: usize = 3;
/// The column of the names of slow operations.
const CAUSE_INDENT: usize = 19;
/// Width of a column of times.
const TIME_WIDTH: usize = 8;
/// Width of the bars in a pipe, where no width is known.
const BAR_WIDTH_DEFAULT: usize = 30;
/// The widest indent. Deeper spans are not indented further.
const INDENT_MAX: usize = 60;
/// Below this width of the terminal a level of the tree is indented by one column instead of two.
const WIDE_INDENT_WIDTH_MIN: usize = 100;
/// The most lines for the reason of a failure, or for a long statement.
const REASON_LINES_MAX: usize = 4;

/// How a trace is shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Style {
    /// The screen on which the trace is shown.
    pub screen: Screen,
    /// How much of the trace is shown.
    pub detail: Detail,
}

/// How much of a trace is shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detail {
    /// Similar siblings on one line. A terminal shows only the failures and the longest spans, if
    /// there are too many lines.
    Summary,
    /// Similar siblings on one line, and at most this many lines.
    Essence(usize),
    /// The same for a language model. The notes name tools of MCP instead of options.
    Brief(usize),
    /// Each span on a line.
    EachSpan,
    /// Each span with its attributes, events and links. If `is_bounded` is true, a terminal shows
    /// only as many spans as in a summary, and the messages of model calls are left out.
    #[allow(missing_docs)]
    Everything { is_bounded: bool },
}

impl Detail {
    /// Returns how the reader gets more details: by `option` on the command line.
    fn more(self, option: &'static str) -> &'static str {
        if matches!(self, Self::Brief(_)) { "get-trace" } else { option }
    }
}

/// Draws the spans as a tree, parents first, siblings by start.
pub(super) fn render(resource_spans: &[ResourceSpans], context: &Context, style: Style) -> String {
    let nodes = tree::nodes(resource_spans);
    let skew = Skew::find(&nodes);
    let corrected = skew.corrected(resource_spans);
    let nodes = corrected.as_deref().map_or(nodes, tree::nodes);
    let Some(first) = nodes.first() else { return "no spans\n".to_owned() };
    let id = hex::encode(&first.span.trace_id);
    let start = nodes.iter().map(|node| node.interval().0).min().unwrap_or(0);
    let end = nodes.iter().map(|node| node.interval().1).max().unwrap_or(start);
    let lines = match style.detail {
        Detail::Summary | Detail::Essence(_) | Detail::Brief(_) => lines::folded(&nodes),
        Detail::EachSpan | Detail::Everything { .. } => lines::single(&nodes),
    };
    let lines_max = match style.detail {
        Detail::Essence(lines_max) | Detail::Brief(lines_max) => lines_max,
        Detail::Summary | Detail::Everything { is_bounded: true }
            if style.screen.width.is_some() =>
        {
            LINES_MAX
        }
        _ => lines.len(),
    };
    let shown = lines::weightiest(&nodes, &lines, lines_max);
    let picture = Picture::new(&nodes, context, start, end, style);

    let services: BTreeSet<&str> = nodes.iter().map(|node| node.service).collect();
    let errors = nodes.iter().filter(|node| node.is_error()).count() as u64;
    let mut out = format!(
        "trace {id}  {} UTC\n{}: {}, {}, {}\n",
        table::time(start),
        duration(Duration::from_nanos(end - start)),
        table::count(nodes.len() as u64, "span"),
        table::count(services.len() as u64, "service"),
        table::count(errors, "error"),
    );
    let skewed =
        skew.services.iter().max_by_key(|it| it.1.unsigned_abs()).map(|(service, nanos)| {
            let offset = duration(Duration::from_nanos(nanos.unsigned_abs()));
            let direction = if *nanos > 0 { "ahead" } else { "behind" };
            format!("adjusted for clock skew: {} is {offset} {direction}", table::clean(service))
        });
    let missing = missing_parents(&nodes);
    let tokens = context.models.total();
    for fact in missing.iter().chain(&tokens).chain(&context.links.lines).chain(&skewed) {
        for line in in_lines(fact, style.screen.width) {
            let _ = writeln!(out, "{line}");
        }
    }
    out.push('\n');
    let _ = writeln!(out, "{}", style.screen.bold(&picture.heading()));
    for at in &shown {
        picture.line(&mut out, &lines, *at);
    }
    // The time of a missing span counts as the self time of the span above it.
    let has_gap = missing.is_some() && nodes.iter().filter(|it| it.parent.is_none()).count() > 1;
    if !has_gap {
        out.push_str(&causes(&nodes, style.screen));
    }
    let mut notes = picture.legend(&lines, &shown);
    if shown.len() < lines.len() {
        notes.push(left_out(&nodes, &lines, &shown, style.detail));
    }
    notes.extend(conversation_notes(&context.models, &id, style.detail));
    notes.extend(dropped_note(&nodes));
    if !notes.is_empty() {
        out.push('\n');
    }
    for note in notes {
        let _ = writeln!(out, "{}", style.screen.dim(&note));
    }
    let requests = nodes.iter().filter(|node| node.span.kind == SpanKind::Server as i32);
    let unexplained: u64 = requests.map(|node| node.critical_nanos).sum();
    if !has_gap && unexplained >= LONG_REQUEST_NANOS.max((end - start) / 3 * 2) {
        for line in in_lines(NO_CALLS, style.screen.width) {
            let _ = writeln!(out, "{}", style.screen.dim(&line));
        }
    }
    out
}

/// Returns a note if the trace lacks the parent of a span.
fn missing_parents(nodes: &[Node<'_>]) -> Option<String> {
    let mut orphans = nodes.iter().filter(|node| node.is_orphan());
    let first = orphans.next()?;
    let more = match orphans.count() {
        0 => String::new(),
        others => format!(" and of {}", table::count(others as u64, "more span")),
    };
    Some(format!(
        "incomplete trace: the parent of {} · {}{more} has not arrived, or was not recorded",
        table::clean(first.service),
        table::clean(&first.span.name),
    ))
}

/// Returns how the reader gets to the conversations that the calls of a trace belong to.
fn conversation_notes(models: &ModelCalls, trace_id: &str, detail: Detail) -> Vec<String> {
    let ids = models.conversations(trace_id);
    let note = |id: &&str| {
        let id = table::clean(id);
        match detail {
            Detail::Brief(_) => format!("read-conversation shows the messages, with the id {id}"),
            _ => format!(
                "read the messages with: skein conversation '{}'",
                id.replace('\'', r"'\''")
            ),
        }
    };
    let mut notes: Vec<String> = ids.iter().take(CONVERSATIONS_MAX).map(note).collect();
    if ids.len() > CONVERSATIONS_MAX {
        notes.push(format!("the trace has {} conversations in all", grouped(ids.len() as u64)));
    }
    notes
}

/// Says how many spans lack attributes, since a sender's limit drops them silently.
fn dropped_note(nodes: &[Node<'_>]) -> Option<String> {
    let spans = nodes.iter().filter(|node| node.span.dropped_attributes_count > 0).count() as u64;
    let spans = (spans > 0).then(|| table::count(spans, "span"))?;
    Some(format!("attributes of {spans} were dropped: {RAISE_LIMIT}"))
}

/// A request of this length has usually called something.
const LONG_REQUEST_NANOS: u64 = 50_000_000;
/// The advice for a trace in which the self time of requests takes two thirds or more.
const NO_CALLS: &str = "Most of the time is not covered by child spans. Uninstrumented database and service calls \
     count as the self time of their request: put a span around them.";

/// Returns a text with the operations whose own time takes most of the critical path. Returns an
/// empty text if there are none, or if the trace has only one span.
fn causes(nodes: &[Node<'_>], screen: Screen) -> String {
    let mut nanos: HashMap<(&str, &str), u64> = HashMap::new();
    for node in nodes {
        *nanos.entry((node.service, &node.span.name)).or_default() += node.critical_nanos;
    }
    let total = nanos.values().sum::<u64>().max(1) as f64;
    let mut causes: Vec<_> = nanos.into_iter().collect();
    causes.sort_by_key(|(operation, nanos)| (Reverse(*nanos), *operation));
    causes.retain(|(_, nanos)| *nanos as f64 / total >= CAUSE_SHARE_MIN);
    if nodes.len() == 1 || causes.is_empty() {
        return String::new();
    }
    let mut out =
        format!("\n{}\n", screen.bold("Where the time went (self time on the critical path)"));
    for ((service, name), nanos) in causes.into_iter().take(CAUSES_MAX) {
        let line = format!(
            "{:>TIME_WIDTH$} {:>6.0} %  {service} · {name}",
            duration(Duration::from_nanos(nanos)),
            nanos as f64 / total * 100.0
        );
        let _ = writeln!(out, "{}", shortened(&line, screen.width.unwrap_or(usize::MAX)));
        let call = slowest_call(nodes, service, name).unwrap_or_default();
        for line in in_lines(&call, screen.width.map(|width| width.saturating_sub(CAUSE_INDENT))) {
            let _ = writeln!(out, "{}{}", " ".repeat(CAUSE_INDENT), screen.dim(&line));
        }
    }
    out
}

/// Returns a text that says how many spans are not shown, and how to see them.
fn left_out(nodes: &[Node<'_>], lines: &[Line], shown: &[usize], detail: Detail) -> String {
    let mut is_shown = vec![false; lines.len()];
    shown.iter().for_each(|at| is_shown[*at] = true);
    let hidden = || lines.iter().zip(&is_shown).filter(|(_, is_shown)| !**is_shown);
    let spans = || hidden().flat_map(|(line, _)| &line.spans);
    let longest = spans().map(|at| nodes[*at].length()).max().unwrap_or(0);
    format!(
        "{} more lines ({}), none longer than {}: {} shows them",
        grouped(hidden().count() as u64),
        table::count(spans().count() as u64, "span"),
        duration(Duration::from_nanos(longest)),
        detail.more("--all"),
    )
}

/// The values that all lines of a picture share.
struct Picture<'a> {
    nodes: &'a [Node<'a>],
    context: &'a Context,
    /// Whether a span or one below it is on the critical path.
    is_critical: Vec<bool>,
    start: u64,
    length: u64,
    bar_width: usize,
    /// Room for names. None in a pipe, where nothing is cut.
    label_width: Option<usize>,
    style: Style,
}

impl<'a> Picture<'a> {
    fn new(
        nodes: &'a [Node<'a>],
        context: &'a Context,
        start: u64,
        end: u64,
        style: Style,
    ) -> Self {
        let mut is_critical: Vec<bool> = nodes.iter().map(|node| node.critical_nanos > 0).collect();
        for (at, node) in nodes.iter().enumerate().rev() {
            if let Some(parent) = node.parent {
                is_critical[parent] |= is_critical[at];
            }
        }
        // Two columns of times, and a gap of two before the bar and before the name.
        let rest = |width: usize| width.saturating_sub(2 * (TIME_WIDTH + 1) + 4);
        let bar_width =
            style.screen.width.map_or(BAR_WIDTH_DEFAULT, |width| (rest(width) / 4).clamp(10, 60));
        let label_width =
            style.screen.width.map(|width| rest(width).saturating_sub(bar_width).max(20));
        Self {
            nodes,
            context,
            is_critical,
            start,
            length: (end - start).max(1),
            bar_width,
            label_width,
            style,
        }
    }

    fn heading(&self) -> String {
        let times = format!("{:>TIME_WIDTH$} {:>TIME_WIDTH$}", "total", "self");
        let end = duration(Duration::from_nanos(self.length));
        let line = format!("0{end:>width$}", width = self.bar_width - 1);
        format!("{times}  {line}  service · operation")
    }

    fn legend(&self, lines: &[Line], shown: &[usize]) -> Vec<String> {
        let shown = || shown.iter().map(|at| &lines[*at]);
        let (mut parts, detail) = (Vec::new(), self.style.detail);
        if shown().flat_map(|line| &line.spans).any(|at| !self.is_critical[*at]) {
            parts.push("█ on the critical path   ░ beside it".to_owned());
        }
        if shown().any(|line| line.spans.len() > 1) {
            parts.push(format!("N × means N similar spans: {} shows each", detail.more("--all")));
        }
        let is_detailed = matches!(detail, Detail::Everything { .. });
        let nodes = || shown().flat_map(|line| &line.spans).map(|at| &self.nodes[*at]);
        if !is_detailed && nodes().any(|node| !node.span.links.is_empty()) {
            parts.push(format!("← marks spans with links: {} shows all links", detail.more("-v")));
        }
        if nodes().any(|node| self.context.links.lead_to(node.span)) {
            parts.push("→ marks spans to which other traces link".to_owned());
        }
        let has_failure = |node: &Node<'_>| node.is_error() || logs::has_warning(node.span);
        if !is_detailed
            && nodes().any(|node| has_failure(node) && failures::has_stack_trace(node.span))
        {
            parts.push(format!("{} shows the stack traces of failures", detail.more("-v")));
        }
        parts
    }

    fn spans(&self, line: &Line) -> impl Iterator<Item = &'a Span> {
        line.spans.iter().map(|at| self.nodes[*at].span)
    }

    /// Returns the marks for a failure and for links, which stand before the name of a line.
    fn marks(&self, line: &Line, is_error: bool) -> String {
        let has_links = self.spans(line).any(|span| !span.links.is_empty());
        let is_linked = self.spans(line).any(|span| self.context.links.lead_to(span));
        let marks = [(is_error, "✗ "), (has_links, "← "), (is_linked, "→ ")];
        marks.into_iter().filter_map(|(is_marked, mark)| is_marked.then_some(mark)).collect()
    }

    fn line(&self, out: &mut String, lines: &[Line], number: usize) {
        let line = &lines[number];
        let Some(first) = line.spans.first().map(|at| &self.nodes[*at]) else { return };
        let sum = |of: fn(&Node<'_>) -> u64| {
            duration(Duration::from_nanos(line.spans.iter().map(|at| of(&self.nodes[*at])).sum()))
        };
        let screen = self.style.screen;
        let is_narrow = screen.width.is_some_and(|width| width < WIDE_INDENT_WIDTH_MIN);
        let indent = (line.depth * if is_narrow { 1 } else { 2 })
            .min(self.label_width.map_or(INDENT_MAX, |width| width / 2))
            .min(INDENT_MAX);
        let count = match line.spans.len() {
            1 => String::new(),
            spans => format!("{} × ", grouped(spans as u64)),
        };
        // In a terminal, a line names its service only if the caller has another one. In a pipe,
        // each line names it, because programs read the lines one by one.
        let caller = line.parent.and_then(|at| lines[at].spans.first()).map(|at| &self.nodes[*at]);
        let is_named =
            screen.width.is_none() || caller.is_none_or(|caller| caller.service != first.service);
        let service = if is_named { format!("{} · ", first.service) } else { String::new() };
        let mark = self.marks(line, first.is_error());
        let label = format!("{}{mark}{count}{service}{}", " ".repeat(indent), first.span.name);
        let label =
            self.label_width.map_or_else(|| table::clean(&label), |width| shortened(&label, width));
        let bar = self.bar(&line.spans);
        let (bar, label) = if first.is_error() {
            (screen.red(&bar), screen.red(&label))
        } else if line.spans.iter().any(|at| self.is_critical[*at]) {
            (screen.cyan(&bar), label)
        } else {
            (screen.dim(&bar), label)
        };
        let _ = writeln!(
            out,
            "{:>TIME_WIDTH$} {:>TIME_WIDTH$}  {bar}  {label}",
            sum(|node| node.length()),
            sum(|node| node.self_nanos)
        );
        if let Some(reason) = first.is_error().then(|| failures::reason(first.span)).flatten() {
            self.below(out, indent, &reason, Screen::red);
        }
        if let Some(warning) = logs::worst_warning(first.span) {
            self.below(out, indent, &warning, Screen::bold);
        }
        if let Some(tokens) = self.context.models.of(self.spans(line)) {
            self.below(out, indent, &tokens, Screen::dim);
        }
        let dropped: u64 = self.spans(line).map(|it| u64::from(it.dropped_attributes_count)).sum();
        if dropped > 0 {
            let text = format!("{} dropped", table::count(dropped, "attribute"));
            self.below(out, indent, &text, Screen::bold);
        }
        if let Detail::Everything { is_bounded } = self.style.detail {
            let above = caller.map_or(&[][..], |caller| caller.resource);
            details(out, first, above, is_bounded.then_some(&self.context.models));
        }
    }

    /// Returns the time line with a block wherever one of `spans` runs, and at least one for each.
    fn bar(&self, spans: &[usize]) -> String {
        let mut cells = vec![' '; self.bar_width];
        let at = |time: u64| {
            (u128::from(time - self.start) * self.bar_width as u128 / u128::from(self.length))
                as usize
        };
        for number in spans {
            let (start, end) = self.nodes[*number].interval();
            let from = at(start).min(self.bar_width - 1);
            let to = at(end).clamp(from + 1, self.bar_width);
            for cell in &mut cells[from..to] {
                if self.is_critical[*number] {
                    *cell = '█';
                } else if *cell == ' ' {
                    *cell = '░';
                }
            }
        }
        cells.into_iter().collect()
    }

    /// Writes `text` on lines of its own, below the name of a span.
    fn below(
        &self,
        out: &mut String,
        indent: usize,
        text: &str,
        colour: fn(Screen, &str) -> String,
    ) {
        let before = 2 * (TIME_WIDTH + 1) + 1 + self.bar_width + 2 + indent + 2;
        let width = self.label_width.map(|width| width.saturating_sub(indent + 2));
        for line in in_lines(text, width) {
            let _ = writeln!(out, "{}{}", " ".repeat(before), colour(self.style.screen, &line));
        }
    }
}

fn in_lines(text: &str, width: Option<usize>) -> Vec<String> {
    table::in_lines(text, width, REASON_LINES_MAX)
}

/// Writes the attributes, events and links of a span below its line. Leaves out the attributes of
/// its resource if the span above has the same, and the messages that the conversations of `models` show.
fn details(out: &mut String, node: &Node<'_>, above: &[KeyValue], models: Option<&ModelCalls>) {
    let mut entry = |name: &str, value: &str| {
        // A stack trace keeps its lines. Other control characters could steer the terminal.
        let mut lines = value.lines().map(|line| table::clean(&line.replace('\t', "    ")));
        let _ = writeln!(out, "    {name}{}", lines.next().unwrap_or_default());
        for line in lines {
            let _ = writeln!(out, "        {line}");
        }
    };
    let span: &Span = node.span;
    let is_message = |it: &KeyValue| models.is_some_and(|models| models.shows_attribute(span, it));
    let is_message_event = |it: &Event| models.is_some_and(|models| models.shows_event(it));
    for attribute in span.attributes.iter().filter(|it| !is_message(it)) {
        entry(&format!("{} = ", table::clean(&attribute.key)), &shown(attribute.value.as_ref()));
    }
    if node.resource != above {
        for attribute in node.resource {
            let name = format!("resource.{} = ", table::clean(&attribute.key));
            entry(&name, &shown(attribute.value.as_ref()));
        }
    }
    let of_events = span.events.iter().flat_map(|event| &event.attributes);
    if span.attributes.iter().chain(of_events).any(is_message)
        || span.events.iter().any(is_message_event)
    {
        entry("messages: ", "in the conversation, or with --all");
    }
    for event in span.events.iter().filter(|it| !is_message_event(it)) {
        let after = event.time_unix_nano.saturating_sub(node.interval().0);
        let is_record = logs::is_record(event);
        let heading = if is_record { logs::heading(event) } else { event.name.clone() };
        entry(&format!("event +{} ", duration(Duration::from_nanos(after))), &heading);
        for attribute in &event.attributes {
            if is_record && logs::IN_HEADING.contains(&attribute.key.as_str())
                || is_message(attribute)
            {
                continue;
            }
            let name = format!("  {} = ", table::clean(&attribute.key));
            entry(&name, &shown(attribute.value.as_ref()));
        }
    }
    for link in &span.links {
        entry("link ", &format!("{} {}", hex::encode(&link.trace_id), hex::encode(&link.span_id)));
    }
}

/// Returns the value of an attribute as text.
pub(super) fn shown(value: Option<&AnyValue>) -> String {
    match value.and_then(|value| value.value.as_ref()) {
        None => "(empty)".to_owned(),
        Some(Value::StringValue(text)) => text.clone(),
        Some(Value::BoolValue(value)) => value.to_string(),
        Some(Value::IntValue(value)) => value.to_string(),
        Some(Value::DoubleValue(value)) => value.to_string(),
        Some(Value::BytesValue(bytes)) => format!("{} bytes", bytes.len()),
        Some(Value::ArrayValue(array)) => {
            format!(
                "[{}]",
                array.values.iter().map(|value| shown(Some(value))).collect::<Vec<_>>().join(", ")
            )
        }
        Some(Value::KvlistValue(list)) => {
            let entries: Vec<String> = list
                .values
                .iter()
                .map(|entry| format!("{}: {}", entry.key, shown(entry.value.as_ref())))
                .collect();
            format!("{{{}}}", entries.join(", "))
        }
        Some(_) => "(unknown)".to_owned(),
    }
}
