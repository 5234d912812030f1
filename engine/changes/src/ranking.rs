//! Ranks the values that selected traces have more often than others.
//!
//! A trace is one observation: it has a value if any of its spans has it. The score is the lower end
//! of the interval of the difference, so five traces that agree by chance do not win.

use hashbrown::{HashMap, HashSet};
use skein_traceql::{FieldRef, Intrinsic, Query, Static};

use crate::{
    alike::{Alike, ServiceKey},
    answers::{Difference, Group, KeyValue},
    forest::Forest,
    keys, names,
    spans::{AttributeId, StoredKey, TEXT_BYTES_MAX, Value},
    statistics::{difference_at_least, quantile, rounded},
    text::{escaped, quoted},
};

/// Smaller differences explain nothing, however sure they are.
pub(crate) const SCORE_MIN: f64 = 0.02;

/// A value must be in this many selected traces. Each id is in one trace, and is no difference.
const HITS_MIN: usize = 2;

/// Up to this many different numbers, such as statuses, are compared only as values.
const FEW_NUMBERS: usize = 6;

/// Two values say the same if this part of the traces that have either have both.
const AGREEMENT: f64 = 0.9;

/// The most values that are folded, the clearest first.
const VALUES_MAX: usize = 2000;

/// The most values that a difference lists as saying the same.
const SAME_MAX: usize = 8;

pub(crate) struct Comparison<'a> {
    pub(crate) forest: &'a Forest<'a>,
    /// The selected spans, in order. Their traces are compared.
    pub(crate) selected: &'a [usize],
    /// The corresponding spans of the other traces, in order.
    pub(crate) others: &'a [usize],
    /// Whether a span below a selected one is itself the failure, such as a repeated query.
    pub(crate) is_symptom: &'a dyn Fn(usize) -> bool,
    /// Whether a span of a selected trace fails for a reason that is known to be another one.
    pub(crate) is_unrelated: &'a dyn Fn(usize) -> bool,
    /// Whether only these spans are compared, and not their whole traces.
    pub(crate) within_traces: bool,
    /// A value that is shown in preference to those that say the same: the name of the origin.
    pub(crate) preferred: Option<&'a str>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Fact {
    Attribute(AttributeId),
    /// The number of a span's name.
    Name(u32),
    Failed,
}

/// A group, and the number of a service's name. One service's version says nothing of another's.
type Place = (Group, u32);

/// Places of traces in the comparison, in order. The selected traces come first.
pub(crate) type Traces = Vec<u32>;

/// The value of a numeric attribute, and the traces that have it.
type Number<'a> = (f64, AttributeId, &'a Traces);

/// A value that the selected traces have more often.
struct Entry {
    difference: Difference,
    traces: Traces,
    obscurity: u8,
}

/// Returns the differences, those in `Common` first. The fields of `own` are left out.
pub(crate) fn rank(comparison: &Comparison<'_>, own: Option<&Query>) -> Vec<Difference> {
    ranked(comparison, own, false)
}

/// Works like [`rank`] for traces of different kinds of requests, and also reports absent keys.
pub(crate) fn rank_alike(comparison: &Comparison<'_>, own: &Query) -> Vec<Difference> {
    ranked(comparison, Some(own), true)
}

fn ranked(comparison: &Comparison<'_>, own: Option<&Query>, is_mixed: bool) -> Vec<Difference> {
    let forest = comparison.forest;
    let same_trace = |a: &usize, b: &usize| forest.nodes[*a].trace == forest.nodes[*b].trace;
    let mut sides: Vec<&[usize]> = comparison.selected.chunk_by(same_trace).collect();
    let selected = sides.len();
    sides.extend(comparison.others.chunk_by(same_trace));
    let services = comparison.selected.iter().map(|&node| forest.service(node)).collect();
    let alike = is_mixed.then(|| Alike::new(comparison, &sides, selected));
    let others = sides.len() - selected;
    let mut ranking = Ranking { forest, selected, others, own: Vec::new(), services, alike };
    if ranking.selected == 0 || ranking.others == 0 {
        return Vec::new();
    }
    if let Some(own) = own {
        own.visit_fields(&mut |field| ranking.own.push(field));
    }
    let facts = collect(comparison, &sides, selected);
    let mut entries = ranking.values(&facts);
    entries.extend(ranking.ranges(&facts));
    entries.extend(ranking.absences());
    fold(entries, comparison.preferred)
}

/// Returns for each attribute whether it describes an outcome, or None if it can be no difference.
/// Most attributes are ids, or belong to services that the `selected` traces do not reach.
fn classify(forest: &Forest<'_>, selected: &[&[usize]]) -> Vec<Option<bool>> {
    let spans = forest.spans;
    // Per attribute: the number of selected traces that have it, and the last of them.
    let mut hits = vec![(0_usize, usize::MAX); spans.attribute_count() as usize];
    for (trace, focus) in selected.iter().enumerate() {
        for node in &forest.nodes[forest.traces[forest.nodes[focus[0]].trace].nodes.clone()] {
            for id in spans.attributes_of(node.row) {
                let (count, last) = &mut hits[id.0 as usize];
                *count += usize::from(*last != trace);
                *last = trace;
            }
        }
    }
    let mut known: HashMap<StoredKey, Option<bool>> = HashMap::new();
    let of_attribute = |(id, (count, _)): (AttributeId, (usize, usize))| {
        // A rare number still counts in a range.
        if count < HITS_MIN && matches!(spans.value(id), Value::Text(_)) {
            return None;
        }
        *known.entry(spans.stored_key(id)).or_insert_with_key(|stored| {
            let key = spans.key(id);
            let is_compared = !spans.incomplete.contains(stored) && !keys::is_log_correlation(key);
            is_compared.then(|| keys::is_outcome(key))
        })
    };
    (0..spans.attribute_count()).map(AttributeId).zip(hits).map(of_attribute).collect()
}

/// Returns the traces that have each fact. The first `selected` of the `sides` are the selected ones.
fn collect(
    comparison: &Comparison<'_>,
    sides: &[&[usize]],
    selected: usize,
) -> HashMap<(Place, Fact), Traces> {
    let (forest, spans) = (comparison.forest, comparison.forest.spans);
    let outcomes = classify(forest, &sides[..selected]);
    let mut facts: HashMap<(Place, Fact), Traces> = HashMap::new();
    // Only the names of steps below the selected spans are of interest. Both sides count them in the
    // whole trace, because their queries may match different spans.
    let mut names: HashSet<u32> = HashSet::new();
    for (trace, focus) in (0_u32..).zip(sides) {
        let is_selected = comparison.selected.binary_search(&focus[0]).is_ok();
        let (mut below_until, mut symptom_until) = (0, 0);
        for at in forest.traces[forest.nodes[focus[0]].trace].nodes.clone() {
            let (node, is_focus) = (&forest.nodes[at], focus.binary_search(&at).is_ok());
            if comparison.within_traces && !is_focus {
                continue;
            }
            if is_focus {
                below_until = below_until.max(node.end);
            } else if at < below_until && (comparison.is_symptom)(at) {
                symptom_until = symptom_until.max(node.end);
            }
            let mut note = |group: Group, fact: Fact| {
                let traces = facts.entry(((group, node.row.service), fact)).or_default();
                if traces.last() != Some(&trace) {
                    traces.push(trace);
                }
            };
            // Callers only repeat the failure. So does a span whose callee has failed.
            let is_below = at < below_until;
            let is_unrelated = is_selected && (comparison.is_unrelated)(at);
            let shows_failure = is_below && !is_unrelated && !passes_on(forest, at);
            let group = if at < symptom_until { Group::Failure } else { Group::Common };
            note(group, Fact::Name(node.row.name));
            if is_selected && is_below && !is_focus {
                names.insert(node.row.name);
            }
            if shows_failure && node.failed {
                note(Group::Failure, Fact::Failed);
            }
            for &id in spans.attributes_of(node.row) {
                let Some(is_outcome) = outcomes[id.0 as usize] else { continue };
                if !is_outcome {
                    let is_resource = matches!(spans.stored_key(id), StoredKey::Resource(_));
                    note(if is_resource { Group::Common } else { group }, Fact::Attribute(id));
                } else if shows_failure {
                    note(Group::Failure, Fact::Attribute(id));
                }
            }
        }
    }
    facts.retain(|(_, fact), _| match fact {
        Fact::Name(name) => names.contains(name),
        Fact::Attribute(_) | Fact::Failed => true,
    });
    facts
}

/// Returns whether a span leads to a failed entry of another service.
fn passes_on(forest: &Forest<'_>, node: usize) -> bool {
    // Errors rise through a few spans of a service. The bound keeps deep traces cheap.
    let mut below = (node + 1..forest.nodes[node].end).take(1000);
    below.any(|at| forest.nodes[at].failed && forest.is_entry(at))
}

struct Ranking<'a> {
    forest: &'a Forest<'a>,
    /// The numbers of traces on both sides.
    selected: usize,
    others: usize,
    /// The fields that the selection reads.
    own: Vec<&'a FieldRef>,
    /// The services of the selected spans.
    services: HashSet<&'a str>,
    alike: Option<Alike>,
}

impl Ranking<'_> {
    /// Returns how many selected traces are among `traces`, and the score.
    fn score(&self, traces: &[u32]) -> Option<(usize, f64)> {
        let hits = traces.partition_point(|&trace| (trace as usize) < self.selected);
        if hits < HITS_MIN {
            return None;
        }
        let score = difference_at_least((hits, self.selected), (traces.len() - hits, self.others));
        (score >= SCORE_MIN).then_some((hits, score))
    }

    fn stands_out(&self, group: Group, key: ServiceKey, traces: &[u32]) -> bool {
        group != Group::Common || self.alike.as_ref().is_none_or(|it| it.stands_out(key, traces))
    }

    /// Returns the keys that the selected traces lack more often.
    fn absences(&self) -> Vec<Entry> {
        let spans = self.forest.spans;
        let mut entries = Vec::new();
        for ((service, key), id, traces) in self.alike.iter().flat_map(Alike::absences) {
            // A failed call has no status code, which is a symptom.
            if !keys::is_outcome(spans.key(id)) && !spans.incomplete.contains(&key) {
                let field = keys::field(spans.key(id));
                let value = "nil".to_owned();
                let entry =
                    self.entry(Group::Common, Some(service), &field, value, "= nil", traces);
                // A value that the same traces have says more.
                entries.extend(entry.map(|it| Entry { obscurity: it.obscurity + 6, ..it }));
            }
        }
        entries
    }

    fn values(&self, facts: &HashMap<(Place, Fact), Traces>) -> Vec<Entry> {
        let mut services: HashMap<(Group, Fact), Vec<(u32, &Traces)>> = HashMap::new();
        for (&((group, service), fact), traces) in facts {
            services.entry((group, fact)).or_default().push((service, traces));
        }
        let mut entries = Vec::new();
        for ((group, fact), services) in services {
            let stands_out = |service: u32, traces: &[u32]| match fact {
                Fact::Attribute(id) => {
                    self.stands_out(group, (service, self.forest.spans.stored_key(id)), traces)
                }
                Fact::Name(_) | Fact::Failed => true,
            };
            if !services.iter().any(|it| stands_out(it.0, it.1)) {
                continue;
            }
            let mut options: Vec<(Option<u32>, Traces)> = Vec::new();
            if services.len() > 1 {
                let mut all: Traces = services.iter().flat_map(|it| it.1).copied().collect();
                all.sort_unstable();
                all.dedup();
                options.push((None, all));
            }
            // Services may share a value, such as the version 1.0.0. It must stand out in the one named.
            let clear = services
                .into_iter()
                .filter(|it| self.score(it.1).is_some() && stands_out(it.0, it.1));
            options.extend(clear.map(|(service, traces)| (Some(service), traces.clone())));
            let best = options.into_iter().filter_map(|(service, traces)| {
                self.score(&traces)?;
                let (field, value, test) = self.describe(fact);
                self.entry(group, service, &field, value, &test, traces)
            });
            entries.extend(best.min_by(|a, b| clearest(&a.difference, &b.difference)));
        }
        entries
    }

    /// Returns the field of a fact, its value as text, and the rest of its condition.
    fn describe(&self, fact: Fact) -> (FieldRef, String, String) {
        let spans = self.forest.spans;
        let (field, value) = match fact {
            Fact::Attribute(id) => (keys::field(spans.key(id)), spans.value(id)),
            Fact::Name(name) => {
                let (field, name) = (FieldRef::Intrinsic(Intrinsic::Name), spans.text(name));
                if name.len() < TEXT_BYTES_MAX {
                    return (field, name.to_owned(), names::comparison(name));
                }
                (field, Value::Text(name))
            }
            Fact::Failed => {
                return (FieldRef::Intrinsic(Intrinsic::Status), "error".into(), "= error".into());
            }
        };
        let literal = match value {
            Value::Text(text) if text.len() >= TEXT_BYTES_MAX => {
                return (field, format!("{text}…"), format!("=~ {}", quoted(&begins_with(text))));
            }
            Value::Text(text) => return (field, text.to_owned(), format!("= {}", quoted(text))),
            Value::Int(number) => Static::Int(number),
            Value::Float(number) => Static::Float(number),
            Value::Bool(truth) => Static::Bool(truth),
        };
        (field, literal.to_string(), format!("= {literal}"))
    }

    /// Compares attributes with many numbers by ranges. The limits are deciles of the selected
    /// traces' numbers.
    fn ranges(&self, facts: &HashMap<(Place, Fact), Traces>) -> Vec<Entry> {
        let spans = self.forest.spans;
        let mut keys: HashMap<(Place, StoredKey), Vec<Number<'_>>> = HashMap::new();
        for (&(place, fact), traces) in facts {
            let Fact::Attribute(id) = fact else { continue };
            let number = match spans.value(id) {
                Value::Int(number) => number as f64,
                Value::Float(number) if number.is_finite() => number,
                _ => continue,
            };
            keys.entry((place, spans.stored_key(id))).or_default().push((number, id, traces));
        }
        let mut entries = Vec::new();
        for (((group, service), key), numbers) in keys {
            let field = keys::field(spans.key(numbers[0].1));
            if numbers.len() <= FEW_NUMBERS || !keys::is_amount(&field) {
                continue;
            }
            let pairs = || numbers.iter().flat_map(|it| it.2.iter().map(|&trace| (it.0, trace)));
            let selected = || pairs().filter(|it| (it.1 as usize) < self.selected).map(|it| it.0);
            let mut options = Vec::new();
            for (operator, sign) in [(">=", 1.0), ("<=", -1.0)] {
                for decile in 0..10 {
                    let limit = quantile(selected().map(|it| it * sign), f64::from(decile) / 10.0);
                    let within = pairs().filter(|(number, _)| number * sign >= limit);
                    let mut traces: Traces = within.map(|(_, trace)| trace).collect();
                    traces.sort_unstable();
                    traces.dedup();
                    if !self.stands_out(group, (service, key), &traces) {
                        continue;
                    }
                    let test = format!("{operator} {}", literal(limit * sign));
                    options.extend(self.entry(
                        group,
                        Some(service),
                        &field,
                        test.clone(),
                        &test,
                        traces,
                    ));
                }
            }
            entries
                .extend(options.into_iter().min_by(|a, b| clearest(&a.difference, &b.difference)));
        }
        entries
    }

    fn entry(
        &self,
        group: Group,
        service: Option<u32>,
        field: &FieldRef,
        value: String,
        test: &str,
        traces: Traces,
    ) -> Option<Entry> {
        let (hits, score) = self.score(&traces)?;
        let key = field.to_string();
        // A selection by name says nothing of the names of other spans and services.
        let is_other_name = key == "name"
            || (key == "resource.service.name" && !self.services.contains(value.as_str()));
        if !is_other_name && self.own.iter().any(|own| keys::reads(own, field)) {
            return None;
        }
        let difference = Difference {
            group,
            condition: format!("{key} {test}"),
            key,
            value,
            service: service.map(|service| self.forest.spans.text(service).to_owned()),
            selected: rounded(hits as f64 / self.selected as f64),
            others: rounded((traces.len() - hits) as f64 / self.others as f64),
            score: rounded(score),
            same: Vec::new(),
            within_traces: false,
        };
        Some(Entry { difference, traces, obscurity: keys::obscurity(field) })
    }
}

fn clearest(a: &Difference, b: &Difference) -> std::cmp::Ordering {
    let names = (&a.condition, &a.service, a.group).cmp(&(&b.condition, &b.service, b.group));
    b.score.total_cmp(&a.score).then(names)
}

/// Joins the values that occur in the same traces, under the one that is easiest to read.
fn fold(mut entries: Vec<Entry>, preferred: Option<&str>) -> Vec<Difference> {
    entries.sort_by(|a, b| clearest(&a.difference, &b.difference));
    entries.truncate(VALUES_MAX);
    let mut folds: Vec<Vec<Entry>> = Vec::new();
    for entry in entries {
        let fits = |fold: &&mut Vec<Entry>| {
            fold[0].difference.group == entry.difference.group
                && (agree(&fold[0].traces, &entry.traces) || adds_nothing(&entry, fold))
        };
        match folds.iter_mut().find(fits) {
            Some(fold) => fold.push(entry),
            None => folds.push(vec![entry]),
        }
    }
    let mut differences = Vec::new();
    for mut fold in folds {
        fold.sort_by_key(|it| (Some(it.difference.value.as_str()) != preferred, it.obscurity));
        let mut fold = fold.into_iter().map(|entry| entry.difference);
        let Some(shown) = fold.next() else { continue };
        let mut keys: HashSet<_> = HashSet::from([(shown.key.clone(), shown.service.clone())]);
        let same = fold
            .filter(|it| keys.insert((it.key.clone(), it.service.clone())))
            .take(SAME_MAX)
            .map(|it| KeyValue { key: it.key, value: it.value });
        differences.push(Difference { same: same.collect(), ..shown });
    }
    differences.sort_by(|a, b| a.group.cmp(&b.group).then_with(|| clearest(a, b)));
    differences
}

/// Returns true if `fold` has the entry's key of the same service, and nearly all of its traces. A
/// key with many values per trace, such as the parameter of a repeated query, would otherwise fill
/// the list.
fn adds_nothing(entry: &Entry, fold: &[Entry]) -> bool {
    let Difference { key, service, .. } = &entry.difference;
    let has_key =
        fold.iter().any(|it| (&it.difference.key, &it.difference.service) == (key, service));
    let shared = || entry.traces.iter().filter(|it| fold[0].traces.binary_search(it).is_ok());
    has_key && shared().count() as f64 >= AGREEMENT * entry.traces.len() as f64
}

fn agree(a: &[u32], b: &[u32]) -> bool {
    let (fewer, more) = (a.len().min(b.len()) as f64, a.len().max(b.len()) as f64);
    if fewer < AGREEMENT * more {
        return false;
    }
    // `both / (a + b - both) >= AGREEMENT`, solved for the traces of `a` that `b` may lack.
    let may_lack = a.len() as f64 - (fewer + more) * AGREEMENT / (1.0 + AGREEMENT);
    let mut lacking = a.iter().filter(|trace| b.binary_search(trace).is_err());
    lacking.nth(may_lack as usize).is_none()
}

fn literal(number: f64) -> Static {
    let whole = number as i64;
    if whole as f64 == number { Static::Int(whole) } else { Static::Float(number) }
}

/// Returns a regular expression for the texts that begin with `text`.
fn begins_with(text: &str) -> String {
    format!("(?s){}.*", escaped(text))
}
