//! Received and stored bytes by service, attribute value, span name or attribute key.

use std::{collections::BTreeMap, fmt};

use futures::{FutureExt, future::BoxFuture};
use skein_base::error::{Error, Result};
use skein_spans::value::Value;
use skein_traceql::{AttributeScope, FieldRef, Intrinsic, Static};
use twox_hash::XxHash64;

use super::{
    Reading,
    footprint::Footprint,
    population::Population,
    profile::{Kind, Profile},
    sample::{Sample, Slice},
    shares::Shares,
};
use crate::Scope;

/// The size of the sample unless the user asks for another one.
pub const SPANS_DEFAULT: u64 = 16_384;

/// The store does not know how spans were batched. SDKs send a resource once per this many spans.
const BATCH_SPANS: f64 = 512.0;

/// The memory for the profile and the rows of a slice, relative to its requests.
const MEMORY_FACTOR: usize = 4;

/// The longest name of a suggested rule.
const RULE_NAME_CHARS_MAX: usize = 48;

/// What the rows of a report are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Grouping {
    /// The values of the span name, or of an attribute of resources or spans.
    Values(FieldRef),
    /// The attribute keys of all scopes.
    Keys,
}

impl Grouping {
    /// Reads `service`, `name`, `attribute`, or an attribute such as `resource.team`. Errors: `Invalid`.
    pub fn parse(text: &str) -> Result<Self> {
        let attribute = |scope: AttributeScope, key: &str| {
            Self::Values(FieldRef::Attribute { scope, name: key.trim_matches('"').to_owned() })
        };
        match (text, Scope::split(text)) {
            ("service", _) => Ok(attribute(AttributeScope::Resource, "service.name")),
            ("name" | "span:name", _) => Ok(Self::Values(FieldRef::Intrinsic(Intrinsic::Name))),
            ("attribute", _) => Ok(Self::Keys),
            (_, Some((Scope::Resource, key))) => Ok(attribute(AttributeScope::Resource, key)),
            (_, Some((Scope::Span, key))) => Ok(attribute(AttributeScope::Span, key)),
            _ => Err(Error::invalid(format!(
                "usage cannot be grouped by '{text}'; use service, name, attribute, or an attribute with \
                 its scope, such as resource.k8s.namespace.name or span.http.route"
            ))),
        }
    }

    fn labelled(&self) -> Option<(Kind, &str)> {
        match self {
            Self::Keys => None,
            Self::Values(FieldRef::Attribute { scope: AttributeScope::Resource, name }) => {
                Some((Kind::Attribute(Scope::Resource), name))
            }
            Self::Values(FieldRef::Attribute { name, .. }) => {
                Some((Kind::Attribute(Scope::Span), name))
            }
            Self::Values(_) => Some((Kind::Name, "")),
        }
    }
}

impl fmt::Display for Grouping {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Values(field) => write!(f, "{field}"),
            Self::Keys => f.write_str("attribute"),
        }
    }
}

/// One row of a report.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Row {
    /// The value or the key. None for the spans without a value, or for the bytes outside of attributes.
    pub value: Option<String>,
    /// The spans that have it.
    pub spans: u64,
    /// Its size as uncompressed OTLP.
    pub received_bytes: u64,
    /// Its part of the bytes in the object store.
    pub stored_bytes: u64,
    /// The ingestion rule that would drop it, as one line of YAML.
    pub rule: Option<String>,
}

/// The result of [`usage`].
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Usage {
    /// The rows, largest first. Their stored bytes add up to those of the time range.
    pub rows: Vec<Row>,
    /// True if not all spans were read.
    pub is_sampled: bool,
    /// The spans that are not flushed yet, and so have no stored bytes.
    pub live_spans: u64,
}

/// The sums of a row.
#[derive(Debug, Default)]
struct Sums {
    spans: f64,
    received_bytes: f64,
    stored_bytes: f64,
    /// The value as a constant of TraceQL.
    literal: Option<String>,
}

type Groups = BTreeMap<Option<String>, Sums>;

/// Estimates the usage from about `spans_max` spans. Errors: those of the sources and of the store, `Exhausted`.
pub fn usage(
    reading: Reading,
    grouping: Grouping,
    spans_max: u64,
) -> BoxFuture<'static, Result<Usage>> {
    async move {
        let population = Population::of(&reading).await?;
        let footprint = Footprint::of(&population).await?;
        let sample = Sample::of(&population, spans_max, spans_max).favouring_large_traces();
        let mut groups = Groups::new();
        for pick in &sample.picks {
            let slice = pick.read(&population, &footprint).await?;
            let known = groups.len();
            add_slice(&mut groups, &slice, &grouping)?;
            reading
                .memory
                .grow((groups.len() - known) * 2 * (size_of::<Sums>() + size_of::<Row>()))?;
        }
        let live = population.units.iter().filter(|unit| unit.data_bytes == 0.0);
        Ok(Usage {
            rows: rows(groups, &grouping, footprint.total().round() as u64),
            is_sampled: !sample.is_complete,
            live_spans: live.map(|unit| unit.spans as u64).sum(),
        })
    }
    .boxed()
}

fn add_slice(groups: &mut Groups, slice: &Slice, grouping: &Grouping) -> Result<()> {
    if slice.spans == 0 {
        return Ok(());
    }
    slice.memory.grow(MEMORY_FACTOR * slice.memory.bytes())?;
    let profile = Profile::of(&slice.requests, grouping.labelled())?
        .discounted(&slice.discounts)
        .measured()?;
    let shares = Shares::of(&profile, slice);
    match grouping {
        Grouping::Values(_) => add_by_value(groups, &profile, &shares, slice.weight),
        Grouping::Keys => add_by_key(groups, &profile, &shares, slice),
    }
    Ok(())
}

/// Returns the bytes that a span adds to requests, with its part of its resource and scope.
fn received_bytes(profile: &Profile, [own, resource, scope]: [usize; 3]) -> f64 {
    let bytes = |owner: usize| profile.owners[owner].received_bytes as f64;
    bytes(own) + (bytes(resource) + bytes(scope)) / BATCH_SPANS
}

fn add_by_value(groups: &mut Groups, profile: &Profile, shares: &Shares, weight: f64) {
    let mut of_owners = vec![0.0_f64; profile.owners.len()];
    for (entry, bytes) in profile.entries.iter().zip(&shares.of_entries) {
        of_owners[entry.owner as usize] += bytes;
    }
    // The last entry is for the spans without a label.
    let unlabelled = profile.labels.len();
    let mut of_labels: Vec<Option<Sums>> = (0..=unlabelled).map(|_| None).collect();
    for span in &profile.spans {
        let label = span.owners.iter().find_map(|&owner| profile.owners[owner].label);
        let sums = of_labels[label.unwrap_or(unlabelled)].get_or_insert_default();
        let part = |owner: usize| of_owners[owner] / profile.owners[owner].weight;
        let stored_bytes = span.owners.into_iter().map(part).sum::<f64>()
            + shares.per_span
            + shares.per_trace / f64::from(profile.traces[&span.trace_id]);
        let own = profile.weight_of(span);
        sums.spans += own * weight;
        sums.received_bytes += own * weight * received_bytes(profile, span.owners);
        sums.stored_bytes += own * stored_bytes;
    }
    for (at, sums) in of_labels.into_iter().enumerate() {
        let Some(sums) = sums else { continue };
        let label = profile.labels.get(at).filter(|value| **value != Value::Nil);
        groups
            .entry(label.map(Value::to_string))
            .or_insert_with(|| Sums { literal: label.and_then(literal), ..Sums::default() })
            .add(&sums);
    }
}

fn add_by_key(groups: &mut Groups, profile: &Profile, shares: &Shares, slice: &Slice) {
    let mut of_fields: Vec<Sums> = profile.fields.iter().map(|_| Sums::default()).collect();
    let mut last_owners = vec![None; profile.fields.len()];
    for (entry, bytes) in profile.entries.iter().zip(&shares.of_entries) {
        let at = profile.field_of(entry);
        let spans = slice.weight * profile.owners[entry.owner as usize].weight;
        let is_shared = profile.fields[at].kind.is_shared();
        let sums = &mut of_fields[at];
        if last_owners[at].replace(entry.owner) != Some(entry.owner) {
            sums.spans += spans;
        }
        let copies = if is_shared { spans / BATCH_SPANS } else { spans };
        sums.received_bytes += copies * f64::from(entry.received_bytes);
        sums.stored_bytes += bytes;
    }
    let received = profile
        .spans
        .iter()
        .map(|span| profile.weight_of(span) * received_bytes(profile, span.owners));
    let mut others = Sums {
        spans: slice.weight * profile.spans.iter().map(|span| profile.weight_of(span)).sum::<f64>(),
        received_bytes: slice.weight * received.sum::<f64>(),
        stored_bytes: slice.footprint.total(),
        literal: None,
    };
    for (field, sums) in profile.fields.iter().zip(&of_fields) {
        if let Kind::Attribute(scope) = field.kind {
            groups
                .entry(Some([scope.prefix(), field.key.as_str()].concat()))
                .or_default()
                .add(sums);
            others.received_bytes -= sums.received_bytes;
            others.stored_bytes -= sums.stored_bytes;
        }
    }
    groups.entry(None).or_default().add(&others);
}

impl Sums {
    fn add(&mut self, other: &Self) {
        self.spans += other.spans;
        self.received_bytes += other.received_bytes;
        self.stored_bytes += other.stored_bytes;
    }
}

fn literal(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(skein_traceql::quoted(text)),
        Value::Int(number) => Some(Static::Int(*number).to_string()),
        Value::Float(number) if number.is_finite() => Some(Static::Float(*number).to_string()),
        Value::Bool(flag) => Some(flag.to_string()),
        _ => None,
    }
}

/// Returns the rows, with exactly `stored_bytes` in all.
fn rows(mut groups: Groups, grouping: &Grouping, stored_bytes: u64) -> Vec<Row> {
    let mut all: f64 = groups.values().map(|sums| sums.stored_bytes).sum();
    // Blocks whose rows are all hidden have bytes but no spans.
    if all <= 0.0 && stored_bytes > 0 {
        groups.entry(None).or_default().stored_bytes = 1.0;
        all = 1.0;
    }
    let mut running = 0.0_f64;
    let mut given = 0;
    let mut rows = Vec::new();
    for (value, sums) in groups {
        // Rounding the running sum loses nothing.
        running += sums.stored_bytes;
        let until = (running / all.max(f64::MIN_POSITIVE) * stored_bytes as f64).round() as u64;
        rows.push(Row {
            rule: match &value {
                Some(value) => dropping_rule(grouping, value, sums.literal.as_deref()),
                None => rule_without_value(grouping),
            },
            value,
            spans: sums.spans.round() as u64,
            received_bytes: sums.received_bytes.round() as u64,
            stored_bytes: until.saturating_sub(given),
        });
        given = given.max(until);
    }
    rows.sort_by_key(|row| std::cmp::Reverse((row.stored_bytes, row.received_bytes)));
    rows
}

/// Returns the rule that drops the spans without the attribute of `grouping`.
fn rule_without_value(grouping: &Grouping) -> Option<String> {
    let Grouping::Values(FieldRef::Attribute { name, .. }) = grouping else { return None };
    dropping_rule(grouping, &format!("without {name}"), Some("nil"))
}

/// `value` names the rule, and `literal` is the same as a constant of TraceQL.
fn dropping_rule(grouping: &Grouping, value: &str, literal: Option<&str>) -> Option<String> {
    let quoted = |text: &str| format!("'{}'", text.replace('\'', "''"));
    let body = match grouping {
        // A rule would take it for a wildcard, and drop other keys too.
        Grouping::Keys if value.contains('*') => return None,
        Grouping::Keys => format!("action: drop_attributes, attributes: [{}]", quoted(value)),
        Grouping::Values(field) => {
            let filter = format!("{{ {field} = {} }}", literal?);
            format!("action: drop_span, filter: {}", quoted(&filter))
        }
    };
    let words = value.split(|it: char| !it.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let mut name = std::iter::once("drop").chain(words).collect::<Vec<_>>().join("-");
    if name.len() > RULE_NAME_CHARS_MAX || !value.is_ascii() {
        // Such values may differ only in what the name leaves out.
        let suffix = format!("-{:08x}", XxHash64::oneshot(0, value.as_bytes()) >> 32);
        name.truncate(RULE_NAME_CHARS_MAX - suffix.len());
        name += &suffix;
    }
    Some(format!("{{ name: {}, {body} }}", name.to_ascii_lowercase()))
}
