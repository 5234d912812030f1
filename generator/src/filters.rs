//! Filter policies: which spans a processor counts.

use regex::Regex;
use skein_base::error::{Error, Result};

use crate::{
    dictionary::{Dictionary, EMPTY},
    settings::{FilterPolicy, MatchType, PolicyMatch},
    spans::{
        columns::{SpanColumns, Wanted},
        kinds::{KIND_LABELS, STATUS_LABELS},
        resources::Resource,
    },
};

/// The property of a span that a condition compares.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Subject {
    Name,
    Kind,
    Status,
    /// An attribute of the span, by its place in [`Wanted`].
    Span(usize),
    /// An attribute of the resource, by its place in [`Wanted`].
    Resource(usize),
}

#[derive(Debug)]
enum Pattern {
    Text(String),
    Regex(Regex),
}

#[derive(Debug)]
struct Condition {
    subject: Subject,
    pattern: Pattern,
    /// Whether each text matches, by its number in the dictionary. None if it was not compared yet.
    known: Vec<Option<bool>>,
}

/// Compiled policies.
#[derive(Debug, Default)]
pub struct Filters(Vec<Policy>);

#[derive(Debug, Default)]
struct Policy {
    include: Vec<Condition>,
    include_any: Vec<Condition>,
    exclude: Vec<Condition>,
}

impl Filters {
    /// Checks policies without keeping them. Errors: `Invalid`.
    pub fn check(policies: &[FilterPolicy]) -> Result<()> {
        Self::new(policies, &mut Wanted::default()).map(drop)
    }

    /// Compiles policies, and adds the attributes that they compare to `wanted`. Errors: `Invalid`
    /// for an unknown key or a wrong regular expression.
    pub fn new(policies: &[FilterPolicy], wanted: &mut Wanted) -> Result<Self> {
        let mut conditions = |of: &Option<PolicyMatch>| -> Result<Vec<Condition>> {
            of.iter().flat_map(|of| conditions(of, wanted)).collect()
        };
        let policy = |policy: &FilterPolicy| -> Result<Policy> {
            Ok(Policy {
                include: conditions(&policy.include)?,
                include_any: conditions(&policy.include_any)?,
                exclude: conditions(&policy.exclude)?,
            })
        };
        policies.iter().map(policy).collect::<Result<_>>().map(Self)
    }

    /// Returns true if there are no policies.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns true if the span in `row` passes every policy.
    pub fn pass(
        &mut self,
        spans: &SpanColumns,
        row: usize,
        resource: &Resource,
        texts: &Dictionary,
    ) -> bool {
        let mut holds = |condition: &mut Condition| condition.holds(spans, row, resource, texts);
        self.0.iter_mut().all(|policy| {
            !policy.exclude.iter_mut().any(&mut holds)
                && policy.include.iter_mut().all(&mut holds)
                && (policy.include_any.is_empty() || policy.include_any.iter_mut().any(&mut holds))
        })
    }

    /// Forgets which texts match, because all texts are about to get new numbers.
    pub fn forget_numbers(&mut self) {
        let all = self.0.iter_mut().flat_map(|policy| {
            policy.include.iter_mut().chain(&mut policy.include_any).chain(&mut policy.exclude)
        });
        all.for_each(|condition| condition.known.clear());
    }
}

fn conditions(of: &PolicyMatch, wanted: &mut Wanted) -> Vec<Result<Condition>> {
    let condition = |key: &str, value: &str, wanted: &mut Wanted| {
        let subject = match key.split_once('.') {
            None => match key {
                "name" => Subject::Name,
                "kind" => Subject::Kind,
                "status" => Subject::Status,
                _ => return Err(unknown(key)),
            },
            Some(("span", name)) => Subject::Span(wanted.attribute(name)),
            Some(("resource", name)) => Subject::Resource(wanted.attribute(name)),
            Some(_) => return Err(unknown(key)),
        };
        let pattern = match of.match_type {
            MatchType::Strict => Pattern::Text(value.to_owned()),
            MatchType::Regex => Pattern::Regex(Regex::new(value).map_err(|error| {
                Error::invalid(format!("filter_policies: {key}")).with_source(error)
            })?),
        };
        Ok(Condition { subject, pattern, known: Vec::new() })
    };
    of.attributes
        .iter()
        .map(|attribute| condition(&attribute.key, &attribute.value, wanted))
        .collect()
}

fn unknown(key: &str) -> Error {
    Error::invalid(format!(
        "filter_policies: {key}: expected kind, name, status, span.ATTRIBUTE or resource.ATTRIBUTE"
    ))
}

impl Condition {
    fn holds(
        &mut self,
        spans: &SpanColumns,
        row: usize,
        resource: &Resource,
        texts: &Dictionary,
    ) -> bool {
        let number = match self.subject {
            Subject::Name => spans.name[row],
            Subject::Kind => return self.matches(KIND_LABELS[spans.kind[row] as usize]),
            Subject::Status => return self.matches(STATUS_LABELS[spans.status[row] as usize]),
            Subject::Span(at) => spans.attribute(row, at),
            Subject::Resource(at) => resource.attributes[at],
        };
        if number == EMPTY {
            return false;
        }
        let at = number as usize;
        if self.known.len() <= at {
            self.known.resize(at + 1, None);
        }
        match self.known[at] {
            Some(known) => known,
            None => {
                let matches = self.matches(texts.text(number));
                self.known[at] = Some(matches);
                matches
            }
        }
    }

    fn matches(&self, text: &str) -> bool {
        match &self.pattern {
            Pattern::Text(expected) => expected == text,
            Pattern::Regex(regex) => regex.is_match(text),
        }
    }
}
