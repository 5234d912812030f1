//! Walks an encoded request and records the [edits](super::edits) that rules ask for. No span is
//! decoded, and only a text that has a match costs an allocation.
//!
//! The WAL stores the bytes of a request. So the walk also looks at what a decoder would skip: each
//! occurrence of a repeated field, and fields that this version does not know.

use std::{cell::Cell, ops::Range};

use hashbrown::HashMap;
use skein_catalog::redaction::{
    detectors::{Clues, NUMBER_MIN, names_secret},
    redact,
};
use skein_spans::{
    logs,
    otlp::wire::{AnyValue, Field, KeyValue, NESTING_MAX, WireError, usual_attribute},
    pool::utf8,
    value::value_of_any,
};

use super::{
    Action, Counts, Example, Outcome, Rule, RuleSet, Rules,
    edits::{Edits, Entry, entries},
    example::bytes_in,
    filter::Matches,
    hash::{Hash, is_hash},
    members,
};
use crate::Scope;

/// The most keys, and the most hashes, that are remembered within a request.
const REMEMBERED_MAX: usize = 4096;

/// The most copies of one resource. With more, each rule that matches one of its spans changes it for all.
const VARIANTS_MAX: usize = 8;

/// The field of `ResourceSpans` and `ScopeSpans` that leads to the spans.
const CHILDREN: u32 = 2;

type Walked = Result<(), WireError>;

/// The kinds of OTLP messages, except those of attributes.
#[derive(Clone, Copy)]
enum Message {
    Request,
    ResourceSpans,
    ScopeSpans,
    Resource,
    Scope,
    Span,
    Status,
    Event,
    Link,
}

/// The meaning of a length-delimited field.
enum Part {
    Id,
    Text(&'static str),
    Attribute(Scope),
    Nested(Message),
    Unknown,
}

impl Message {
    #[inline]
    fn part(self, number: u32) -> Part {
        match (self, number) {
            (Self::Span, 9) => Part::Attribute(Scope::Span),
            (Self::Span, 1 | 2 | 4) | (Self::Link, 1 | 2) => Part::Id,
            (Self::Span | Self::Link, 3) => Part::Text("trace state"),
            (Self::Span, 5) => Part::Text("span:name"),
            (Self::Span, 11) => Part::Nested(Self::Event),
            (Self::Span, 13) => Part::Nested(Self::Link),
            (Self::Span, 15) => Part::Nested(Self::Status),
            (Self::Status, 2) => Part::Text("span:statusMessage"),
            (Self::Event, 2) => Part::Text("event:name"),
            (Self::Event, 3) => Part::Attribute(Scope::Event),
            (Self::Link, 4) => Part::Attribute(Scope::Link),
            (Self::ResourceSpans, 1) => Part::Nested(Self::Resource),
            (Self::ScopeSpans, 1) => Part::Nested(Self::Scope),
            (Self::ResourceSpans | Self::ScopeSpans, 3) => Part::Text("schema URL"),
            (Self::Resource, 1) => Part::Attribute(Scope::Resource),
            (Self::Scope, 1) => Part::Text("instrumentation:name"),
            (Self::Scope, 2) => Part::Text("instrumentation:version"),
            (Self::Scope, 3) => Part::Attribute(Scope::Instrumentation),
            _ => Part::Unknown,
        }
    }
}

/// The rules by what they do.
struct Kinds {
    drop_span: RuleSet,
    drop_attributes: RuleSet,
    hash: RuleSet,
    redact: RuleSet,
    redact_everywhere: RuleSet,
    with_pattern: RuleSet,
    with_keys: RuleSet,
    /// The rules that change values, but only in the spans that match a filter.
    selective: RuleSet,
}

/// The facts about an attribute key.
#[derive(Clone, Copy)]
struct KeyFacts {
    /// The rules that apply to its value.
    rules: RuleSet,
    /// True if the key itself may have a secret, or says that its value is one.
    is_suspect: bool,
}

/// The rewrite that applies to a value.
#[derive(Clone, Copy)]
enum Treatment {
    /// The rule at this position hashes it.
    Hash(usize),
    Redact(RuleSet),
}

/// The place of a text in an attribute. Only a value is judged by its key.
#[derive(Clone, Copy)]
enum Role {
    Key,
    Value,
}

/// The way from an attribute to the current entry of a map in its value.
struct MapPath {
    scope: Scope,
    /// The rules that name keys, and apply to the owner of the attribute.
    rules: RuleSet,
    /// The keys, joined by dots. Empty outside of maps.
    text: Vec<u8>,
    /// The position in `text` of each key of a map.
    starts: Vec<usize>,
}

/// The spans that get one copy of their resource and scope: those whose rules among `deciding` are `chosen`.
#[derive(Clone, Copy)]
struct Variant {
    deciding: RuleSet,
    chosen: RuleSet,
    /// The rules that apply to the resource and the scope.
    shared: RuleSet,
}

pub(super) struct Rewriter<'a> {
    rules: &'a Rules,
    kinds: Kinds,
    matches: Matches,
    /// The number of the next span in the request.
    next_span: usize,
    edits: Edits,
    keys: HashMap<(Scope, &'a [u8]), KeyFacts>,
    hashes: HashMap<(usize, &'a [u8]), Hash>,
    /// The rules that have changed the current span, or the resource and scope.
    changed: RuleSet,
    counts: Vec<Counts>,
    /// Each span of the current variant, with the rules that have changed it, its scope or its resource.
    changed_in_variant: Vec<(&'a [u8], RuleSet)>,
    /// The trace of each dropped or changed span, if they are listed.
    traces: Option<Vec<[u8; 16]>>,
    path: MapPath,
    /// The current span, and the name of the current field with its attribute key.
    span: &'a [u8],
    field: (&'static str, &'a [u8]),
    examples: Vec<Example>,
    examples_max: usize,
}

impl<'a> Rewriter<'a> {
    pub(super) fn new(rules: &'a Rules, matches: Matches, examples_max: usize) -> Self {
        let with_action = |action: Action| rules.set(|rule| rule.action() == action);
        let kinds = Kinds {
            drop_span: with_action(Action::DropSpan),
            drop_attributes: with_action(Action::DropAttributes),
            hash: with_action(Action::Hash),
            redact: with_action(Action::Redact),
            redact_everywhere: rules.set(Rule::redacts_everywhere),
            with_pattern: rules.set(Rule::has_pattern),
            with_keys: rules.set(Rule::has_keys),
            selective: rules.set(|rule| rule.filter.is_some() && rule.action() != Action::DropSpan),
        };
        Self {
            rules,
            kinds,
            matches,
            next_span: 0,
            edits: Edits::default(),
            keys: HashMap::new(),
            hashes: HashMap::new(),
            changed: 0,
            counts: vec![Counts::default(); rules.0.len()],
            changed_in_variant: Vec::new(),
            traces: None,
            path: MapPath { scope: Scope::Span, rules: 0, text: Vec::new(), starts: Vec::new() },
            span: &[],
            field: ("", &[]),
            examples: Vec::new(),
            examples_max,
        }
    }

    pub(super) fn listing_traces(self) -> Self {
        Self { traces: Some(Vec::new()), ..self }
    }

    pub(super) fn request(mut self, request: &'a [u8]) -> Result<Outcome, WireError> {
        for entry in entries(request) {
            let entry = entry?;
            if entry.number == 1 {
                self.resource_spans(entry)?;
            } else {
                self.entry(entry, Message::Request, self.kinds.redact)?;
            }
        }
        let request = self.edits.applied_to(request);
        let traces = self.traces.unwrap_or_default();
        Ok(Outcome { request, counts: self.counts, examples: self.examples, traces })
    }

    /// Applies the rules that name keys to the maps in the body and the attributes of a `LogRecord`.
    pub(super) fn log_record_maps(mut self, record: &'a [u8]) -> Result<Outcome, WireError> {
        const BODY: u32 = 5;
        const ATTRIBUTES: u32 = 6;
        self.path.scope = Scope::Event;
        self.path.rules = self.kinds.with_keys;
        for entry in entries(record) {
            let entry = entry?;
            if entry.number == BODY {
                self.field = (Scope::Event.prefix(), logs::BODY.as_bytes());
                self.any_value(entry, Treatment::Redact(0), 0)?;
            } else if entry.number == ATTRIBUTES {
                self.field = (Scope::Event.prefix(), KeyValue::parse(entry.field.bytes()?)?.key);
                self.key_value(entry, 0, 0, 0)?;
            }
        }
        let request = self.edits.applied_to(record);
        Ok(Outcome { request, counts: self.counts, ..Outcome::default() })
    }

    /// Spans share their resource. If a rule changes it for only some of them, these get a copy.
    fn resource_spans(&mut self, entry: Entry<'a>) -> Walked {
        let content = entry.field.bytes()?;
        let mut count = 0;
        for scope_spans in children(content) {
            count += children(scope_spans?).count();
        }
        let spans = self.next_span..self.next_span + count;
        let (some, all) = self.rules_of_kept(spans.clone());
        let deciding = self.rules_changing_shared(content, some & !all & self.kinds.selective)?;
        let choices = self.choices(spans.clone(), deciding);
        if !(2..=VARIANTS_MAX).contains(&choices.len()) {
            return self.variant(
                entry,
                spans,
                Variant { deciding: 0, chosen: 0, shared: some },
                true,
            );
        }
        let earlier = std::mem::take(&mut self.edits);
        let mut copies = Vec::new();
        for (at, &chosen) in choices.iter().enumerate() {
            let variant = Variant { deciding, chosen, shared: all | chosen };
            self.variant(entry, spans.clone(), variant, at == 0)?;
            let copy = std::mem::take(&mut self.edits).applied_to(entry.whole);
            copies.extend_from_slice(copy.as_deref().unwrap_or(entry.whole));
        }
        self.edits = earlier;
        self.edits.replace(entry.whole, &copies);
        Ok(())
    }

    /// Returns the rules of each of `spans` that is not dropped.
    fn kept(&self, spans: Range<usize>) -> impl Iterator<Item = RuleSet> {
        let rules = spans.map(|span| self.matches.of(span));
        rules.filter(|rules| rules & self.kinds.drop_span == 0)
    }

    /// Returns the rules that apply to some of the kept `spans`, and those that apply to all.
    fn rules_of_kept(&self, spans: Range<usize>) -> (RuleSet, RuleSet) {
        self.kept(spans).fold((0, RuleSet::MAX), |(some, all), rules| (some | rules, all & rules))
    }

    /// Returns the combinations of `deciding` among the kept `spans`, or more than [`VARIANTS_MAX`] of them.
    fn choices(&self, spans: Range<usize>, deciding: RuleSet) -> Vec<RuleSet> {
        let mut choices = Vec::new();
        if deciding == 0 {
            return choices;
        }
        for rules in self.kept(spans) {
            if choices.len() <= VARIANTS_MAX && !choices.contains(&(rules & deciding)) {
                choices.push(rules & deciding);
            }
        }
        choices
    }

    /// Returns those of `candidates` that would change the resource or a scope in `resource_spans`.
    fn rules_changing_shared(
        &mut self,
        resource_spans: &'a [u8],
        candidates: RuleSet,
    ) -> Result<RuleSet, WireError> {
        if candidates == 0 {
            return Ok(0);
        }
        let edits = std::mem::take(&mut self.edits);
        let counts = self.counts.clone();
        let examples = self.examples.len();
        let mut changing = 0;
        // One rule may hide the change of another, so repeat without those that were found.
        loop {
            self.changed = 0;
            let rules = candidates & !changing;
            self.own_fields(resource_spans, Message::ResourceSpans, rules)?;
            for scope_spans in children(resource_spans) {
                self.own_fields(scope_spans?, Message::ScopeSpans, rules)?;
            }
            if self.changed == 0 {
                break;
            }
            changing |= self.changed;
        }
        self.edits = edits;
        self.counts = counts;
        self.examples.truncate(examples);
        Ok(changing)
    }

    fn own_fields(&mut self, content: &'a [u8], message: Message, rules: RuleSet) -> Walked {
        for entry in entries(content) {
            let entry = entry?;
            if entry.number != CHILDREN {
                self.entry(entry, message, rules)?;
            }
        }
        Ok(())
    }

    /// Edits a `ResourceSpans` so that it has only the spans of `variant`.
    fn variant(
        &mut self,
        entry: Entry<'a>,
        spans: Range<usize>,
        variant: Variant,
        counts_drops: bool,
    ) -> Walked {
        self.next_span = spans.start;
        self.parent(entry, Message::ResourceSpans, spans, variant, counts_drops)?;
        for (span, rules) in self.changed_in_variant.drain(..).filter(|(_, rules)| *rules != 0) {
            members(rules).for_each(|rule| self.counts[rule].spans += 1);
            if let Some(traces) = &mut self.traces {
                traces.push(trace_of(span));
            }
        }
        Ok(())
    }

    /// Edits the `ResourceSpans` or `ScopeSpans` that has `spans`. A message that keeps no span is
    /// removed, because it would reach the WAL.
    fn parent(
        &mut self,
        entry: Entry<'a>,
        message: Message,
        spans: Range<usize>,
        variant: Variant,
        counts_drops: bool,
    ) -> Walked {
        let content = entry.field.bytes()?;
        if self.kept(spans.clone()).all(|rules| rules & variant.deciding != variant.chosen) {
            self.edits.remove(entry.whole);
            return self.skip(content, message, counts_drops);
        }
        let first_span = self.changed_in_variant.len();
        let mark = self.edits.mark();
        let mut changed = 0;
        for child in entries(content) {
            let child = child?;
            if child.number != CHILDREN {
                self.span = &[];
                self.changed = 0;
                self.entry(child, message, variant.shared)?;
                changed |= self.changed;
            } else if matches!(message, Message::ScopeSpans) {
                self.span(child, variant, counts_drops)?;
            } else {
                let own = self.next_span..self.next_span + children(child.field.bytes()?).count();
                self.parent(child, Message::ScopeSpans, own, variant, counts_drops)?;
            }
        }
        self.edits.close(mark, entry, content);
        self.changed_in_variant[first_span..].iter_mut().for_each(|(_, own)| *own |= changed);
        Ok(())
    }

    /// Passes over the spans of a message that was removed.
    fn skip(&mut self, content: &'a [u8], message: Message, counts_drops: bool) -> Walked {
        for child in children(content) {
            if matches!(message, Message::ScopeSpans) {
                self.begin_span(child?, counts_drops);
            } else {
                self.skip(child?, Message::ScopeSpans, counts_drops)?;
            }
        }
        Ok(())
    }

    /// Returns the rules of the next span, or None if one of them drops it.
    fn begin_span(&mut self, span: &'a [u8], counts_drop: bool) -> Option<RuleSet> {
        let rules = self.matches.of(self.next_span);
        self.next_span += 1;
        self.span = span;
        let Some(dropping) = members(rules & self.kinds.drop_span).next() else {
            return Some(rules);
        };
        if counts_drop {
            self.counts[dropping].spans += 1;
            if let Some(traces) = &mut self.traces {
                traces.push(trace_of(span));
            }
            if self.wants_example() {
                self.field = ("span", &[]);
                self.add_example(bytes_in(span, 5), None);
            }
        }
        None
    }

    fn span(&mut self, entry: Entry<'a>, variant: Variant, counts_drops: bool) -> Walked {
        let rules = self.begin_span(entry.field.bytes()?, counts_drops);
        let Some(rules) = rules.filter(|rules| rules & variant.deciding == variant.chosen) else {
            self.edits.remove(entry.whole);
            return Ok(());
        };
        self.changed = 0;
        if rules != 0 {
            self.message(entry, Message::Span, rules)?;
        }
        self.changed_in_variant.push((self.span, self.changed));
        Ok(())
    }

    /// Calls `edit` for each field of the nested message `entry`.
    #[inline]
    fn nested(
        &mut self,
        entry: Entry<'a>,
        mut edit: impl FnMut(&mut Self, Entry<'a>) -> Walked,
    ) -> Walked {
        let content = entry.field.bytes()?;
        let mark = self.edits.mark();
        for inner in entries(content) {
            edit(self, inner?)?;
        }
        self.edits.close(mark, entry, content);
        Ok(())
    }

    fn message(&mut self, entry: Entry<'a>, message: Message, rules: RuleSet) -> Walked {
        self.nested(entry, |this, inner| this.entry(inner, message, rules))
    }

    #[inline]
    fn entry(&mut self, entry: Entry<'a>, message: Message, rules: RuleSet) -> Walked {
        let Field::Bytes(content) = entry.field else { return Ok(()) };
        match message.part(entry.number) {
            Part::Id => {}
            Part::Attribute(scope) => self.attribute(entry, content, scope, rules)?,
            Part::Nested(inner) => self.message(entry, inner, rules)?,
            Part::Text(name) => {
                self.field = (name, &[]);
                self.text(entry, content, rules & self.kinds.redact_everywhere, Role::Value);
            }
            Part::Unknown => {
                self.field = ("unknown field", &[]);
                self.unknown(entry, rules & self.kinds.redact_everywhere);
            }
        }
        Ok(())
    }

    fn attribute(
        &mut self,
        entry: Entry<'a>,
        content: &'a [u8],
        scope: Scope,
        rules: RuleSet,
    ) -> Walked {
        let usual = usual_attribute(content);
        let key = match usual {
            Some((key, _)) => key,
            None => KeyValue::parse(content)?.key,
        };
        let facts = self.key_facts(scope, key);
        let of_value = facts.rules & rules;
        let value = usual.map(|(_, value)| value);
        let with_keys = rules & self.kinds.with_keys;
        let may_have_named_keys = with_keys != 0 && may_have_map(value);
        if !facts.is_suspect && !may_have_named_keys && self.is_untouched(value, of_value) {
            return Ok(());
        }
        self.field = (scope.prefix(), key);
        self.path.scope = scope;
        self.path.rules = with_keys;
        let of_key = if facts.is_suspect { rules & self.kinds.redact_everywhere } else { 0 };
        self.key_value(entry, of_key, of_value, 0)
    }

    /// Edits an entry of a map, to which the `inherited` rules apply. So does each rule that names its key,
    /// alone or after the keys that lead to it: `user.id` covers `{"user": {"id": 1}}`.
    fn map_entry(&mut self, entry: Entry<'a>, inherited: RuleSet, depth: usize) -> Walked {
        let key = KeyValue::parse(entry.field.bytes()?)?.key;
        let path = &mut self.path;
        let outer_bytes = path.text.len();
        if path.starts.is_empty() {
            path.text.extend_from_slice(self.field.1);
        }
        path.text.push(b'.');
        path.starts.push(path.text.len());
        path.text.extend_from_slice(key);
        let mut of_value = inherited;
        for &start in [0].iter().chain(&path.starts) {
            let name = utf8(&path.text[start..]);
            for rule in members(path.rules & !of_value) {
                of_value |= RuleSet::from(self.rules.0[rule].covers(path.scope, &name)) << rule;
            }
        }
        let walked = self.key_value(entry, inherited, of_value, depth);
        self.path.starts.pop();
        self.path.text.truncate(outer_bytes);
        walked
    }

    /// Returns the key of the current attribute, followed by those of the maps that the walk is in.
    fn key(&self) -> &[u8] {
        if self.path.starts.is_empty() { self.field.1 } else { &self.path.text }
    }

    /// Edits an attribute or an entry of a map.
    fn key_value(
        &mut self,
        entry: Entry<'a>,
        of_key: RuleSet,
        of_value: RuleSet,
        depth: usize,
    ) -> Walked {
        if let Some(rule) = members(of_value & self.kinds.drop_attributes).next() {
            self.edits.remove(entry.whole);
            self.count(1 << rule);
            if self.wants_example() {
                let value = value_of_any(bytes_in(entry.field.bytes()?, 2)).to_string();
                self.add_example(value.as_bytes(), None);
            }
            return Ok(());
        }
        let hashing = members(of_value & self.kinds.hash).next();
        let treatment = hashing.map_or(Treatment::Redact(of_value), Treatment::Hash);
        self.nested(entry, |this, inner| {
            match inner.number {
                1 => this.text(inner, inner.field.bytes()?, of_key, Role::Key),
                2 => this.any_value(inner, treatment, depth)?,
                _ => this.unknown_in_value(inner, treatment),
            }
            Ok(())
        })
    }

    /// Returns true if `rules` certainly leave a value alone. It is None if it has an unusual form.
    #[inline]
    fn is_untouched(&self, value: Option<AnyValue<'_>>, rules: RuleSet) -> bool {
        if rules == 0 {
            return true;
        }
        let has_only_detectors = rules & (!self.kinds.redact | self.kinds.with_pattern) == 0;
        has_only_detectors
            && match value {
                Some(AnyValue::String(text)) => Clues::of(text).are_none(),
                Some(AnyValue::Int(number)) => number.unsigned_abs() < NUMBER_MIN,
                Some(AnyValue::Bool(_)) => true,
                _ => false,
            }
    }

    #[inline]
    fn key_facts(&mut self, scope: Scope, key: &'a [u8]) -> KeyFacts {
        if let Some(facts) = self.keys.get(&(scope, key)) {
            return *facts;
        }
        let text = utf8(key);
        // Without these, a log record is not recognised when it is resent or merged.
        let is_internal =
            scope == Scope::Event && [logs::MARK, logs::RECORD_TIME].contains(&&*text);
        let facts = KeyFacts {
            rules: self.rules.set(|rule| !is_internal && rule.covers(scope, &text)),
            is_suspect: !is_internal
                && (names_secret(key)
                    || self.may_have_secret(key, &[], self.kinds.redact_everywhere)),
        };
        if self.keys.len() < REMEMBERED_MAX {
            self.keys.insert((scope, key), facts);
        }
        facts
    }

    fn any_value(&mut self, entry: Entry<'a>, treatment: Treatment, depth: usize) -> Walked {
        if depth >= NESTING_MAX {
            return Err(WireError::Nesting);
        }
        self.nested(entry, |this, inner| this.value(inner, treatment, depth))
    }

    /// Edits one field of an `AnyValue`.
    fn value(&mut self, entry: Entry<'a>, treatment: Treatment, depth: usize) -> Walked {
        match (entry.number, entry.field, treatment) {
            (5, ..) => self.nested(entry, |this, item| {
                match item.number {
                    1 => this.any_value(item, treatment, depth + 2)?,
                    _ => this.unknown_in_value(item, treatment),
                }
                Ok(())
            })?,
            (6, _, Treatment::Redact(rules)) => self.nested(entry, |this, item| {
                match item.number {
                    1 => this.map_entry(item, rules, depth + 3)?,
                    _ => this.unknown(item, rules),
                }
                Ok(())
            })?,
            (1 | 6 | 7, Field::Bytes(text), Treatment::Hash(rule)) => self.hash(entry, text, rule),
            (1 | 7, Field::Bytes(text), Treatment::Redact(rules)) => {
                self.text(entry, text, rules, Role::Value)
            }
            (2, Field::Varint(flag), Treatment::Hash(rule)) => {
                let text = if flag == 0 { "false" } else { "true" };
                self.hash(entry, text.as_bytes(), rule);
            }
            (3, Field::Varint(number), _) => self.integer(entry, number as i64, treatment),
            (4, Field::Fixed64(bits), _) => self.double(entry, f64::from_bits(bits), treatment),
            _ => self.unknown_in_value(entry, treatment),
        }
        Ok(())
    }

    fn integer(&mut self, entry: Entry<'a>, number: i64, treatment: Treatment) {
        let mut digits = itoa::Buffer::new();
        let digits = digits.format(number).as_bytes();
        match treatment {
            Treatment::Hash(rule) => self.hash(entry, digits, rule),
            Treatment::Redact(rules) => {
                if let Some(redacted) = self.redacted(digits, rules, Role::Value) {
                    self.edits.replace_with_field(entry.whole, 1, &redacted);
                }
            }
        }
    }

    /// JavaScript sends large integers as doubles. The digits of a fraction are no secret.
    fn double(&mut self, entry: Entry<'a>, number: f64, treatment: Treatment) {
        if (number as i64) as f64 == number {
            self.integer(entry, number as i64, treatment);
        } else if let Treatment::Hash(rule) = treatment {
            self.hash(entry, number.to_string().as_bytes(), rule);
        }
    }

    /// Replaces the field `entry` of an `AnyValue`, whose value reads as `text`.
    fn hash(&mut self, entry: Entry<'a>, text: &[u8], rule: usize) {
        let rules = self.rules;
        let Some(key) = rules.0[rule].hash_key.as_ref().filter(|_| !is_hash(text)) else { return };
        let known = self.hashes.get(&(rule, entry.whole)).copied();
        let hash = known.unwrap_or_else(|| key.hash(text));
        if known.is_none() && self.hashes.len() < REMEMBERED_MAX {
            self.hashes.insert((rule, entry.whole), hash);
        }
        self.edits.replace_with_field(entry.whole, 1, &hash);
        self.count(1 << rule);
        if self.wants_example() {
            self.add_example(text, Some(&hash));
        }
    }

    fn text(&mut self, entry: Entry<'a>, text: &[u8], rules: RuleSet, role: Role) {
        if let Some(redacted) = self.redacted(text, rules, role) {
            self.edits.replace_with_field(entry.whole, entry.number, &redacted);
        }
    }

    /// An unknown field may be a message, which a replacement would corrupt. So it is removed.
    fn unknown(&mut self, entry: Entry<'a>, rules: RuleSet) {
        if let Field::Bytes(content) = entry.field
            && self.redacted(content, rules, Role::Value).is_some()
        {
            self.edits.remove(entry.whole);
        }
    }

    fn unknown_in_value(&mut self, entry: Entry<'a>, treatment: Treatment) {
        match treatment {
            Treatment::Hash(_) => self.edits.remove(entry.whole),
            Treatment::Redact(rules) => self.unknown(entry, rules),
        }
    }

    fn may_have_secret(&self, text: &[u8], key: &[u8], rules: RuleSet) -> bool {
        if rules == 0 {
            return false;
        }
        let clues = Clues::of(text);
        members(rules).any(|rule| self.rules.0[rule].may_find(text, key, clues))
    }

    /// Returns `text` without the secrets that `rules` find, and counts them. Returns None if it has none.
    fn redacted(&mut self, text: &[u8], rules: RuleSet, role: Role) -> Option<Vec<u8>> {
        let key: &[u8] = match role {
            Role::Key => &[],
            Role::Value => self.key(),
        };
        if !self.may_have_secret(text, key, rules) || is_hash(text) {
            return None;
        }
        let finders: Cell<RuleSet> = Cell::new(0);
        // All rules search the same text, so that the replacement of one cannot cut the match of another.
        let redacted = redact(text, &|part| {
            let mut secrets = Vec::new();
            for rule in members(rules) {
                let before = secrets.len();
                self.rules.0[rule].find(part, key, &mut secrets);
                finders.set(finders.get() | RuleSet::from(secrets.len() > before) << rule);
            }
            secrets.sort_by_key(|secret| secret.start);
            secrets
        })?;
        self.count(finders.get());
        if self.wants_example() {
            self.add_example(text, Some(&redacted));
        }
        Some(redacted)
    }

    fn count(&mut self, rules: RuleSet) {
        self.changed |= rules;
        members(rules).for_each(|rule| self.counts[rule].values += 1);
    }

    fn wants_example(&self) -> bool {
        self.examples.len() < self.examples_max
    }

    fn add_example(&mut self, before: &[u8], after: Option<&[u8]>) {
        let field = format!("{}{}", self.field.0, utf8(self.key()));
        self.examples.push(Example::new(self.span, field, before, after));
    }
}

fn trace_of(span: &[u8]) -> [u8; 16] {
    bytes_in(span, 1).try_into().unwrap_or_default()
}

/// Returns true unless `value` is a common scalar. It is None if it has an unusual form.
#[inline]
fn may_have_map(value: Option<AnyValue<'_>>) -> bool {
    use AnyValue::{Bool, Double, Int};
    !matches!(value, Some(AnyValue::String(_) | Int(_) | Double(_) | Bool(_)))
}

/// Returns the `ScopeSpans` of a `ResourceSpans`, or the spans of a `ScopeSpans`.
fn children(message: &[u8]) -> impl Iterator<Item = Result<&[u8], WireError>> {
    entries(message).filter_map(|entry| match entry {
        Ok(entry) => (entry.number == CHILDREN).then(|| entry.field.bytes()),
        Err(error) => Some(Err(error)),
    })
}
