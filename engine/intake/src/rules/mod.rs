//! Ingestion rules. Begin with [`Rules::apply`].
//!
//! All filters see a span as it was sent, so the order of the rules does not matter. If several rules
//! cover one attribute, dropping wins over hashing, and hashing over redaction.
//!
//! | module | job |
//! |---|---|
//! | `rule` | one rule: its definition, and its compiled form |
//! | `filter` | finds the rules whose filters match each span |
//! | `rewriter` | walks an encoded request, and decides what changes |
//! | `edits` | collects these changes, and copies the request once |
//! | `hash` | the keyed hash |
//! | `example` | describes a change for people |

mod edits;
mod example;
mod filter;
mod hash;
mod rewriter;
mod rule;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use skein_base::error::{Error, Result};
use skein_spans::otlp::{decode::DecodeError, wire::WireError};

pub use self::{
    example::Example,
    rule::{Action, Definition, Rule},
};
use self::{filter::Matching, rewriter::Rewriter};

/// One bit for each rule of a list.
type RuleSet = u128;

/// The most rules that apply together.
pub const RULES_MAX: usize = RuleSet::BITS as usize;

/// The rules of a tenant.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Rules(Vec<Arc<Rule>>);

/// Counts the changes of one rule.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// The spans that were dropped or changed. A change of a resource counts for each of its spans.
    pub spans: u64,
    /// The attributes that were dropped, and the values that were hashed or redacted.
    pub values: u64,
}

/// The effect of rules on a request.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The new request, or None if nothing has changed. It is empty if no span is left.
    pub request: Option<Vec<u8>>,
    /// The counts, in the order of the rules.
    pub counts: Vec<Counts>,
    /// The first changes, if they were asked for.
    pub examples: Vec<Example>,
    /// In a [trial](Rules::trial), the trace id of each span that was dropped or changed.
    pub traces: Vec<[u8; 16]>,
}

impl Rules {
    /// Compiles rules. Errors: `Invalid`, with the name of the rule.
    pub fn new(definitions: Vec<Definition>) -> Result<Self> {
        if definitions.len() > RULES_MAX {
            return Err(Error::invalid(format!("more than {RULES_MAX} rules")));
        }
        let mut rules: Vec<Arc<Rule>> = Vec::new();
        for definition in definitions {
            let name = definition.name.clone();
            if rules.iter().any(|other| other.name() == name) {
                return Err(Error::invalid(format!("two rules have the name '{name}'")));
            }
            let named = |error: Error| error.context(format!("rule '{name}'"));
            rules.push(Arc::new(Rule::new(definition).map_err(named)?));
        }
        Ok(Self(rules))
    }

    /// Adds `more`. Each replaces the rule that has its name. The caller ensures that at most
    /// [`RULES_MAX`] result.
    pub fn add(&mut self, more: &Self) {
        self.0.retain(|rule| more.iter().all(|other| other.name() != rule.name()));
        self.0.extend(more.0.iter().cloned());
        assert!(self.0.len() <= RULES_MAX, "the configuration limits the number of rules");
    }

    /// Returns true if there are no rules.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the rules in their order.
    pub fn iter(&self) -> impl Iterator<Item = &Rule> {
        self.0.iter().map(|rule| &**rule)
    }

    /// Returns a list for each rule, with only that rule.
    pub fn each_alone(&self) -> impl Iterator<Item = Self> {
        self.0.iter().map(|rule| Self(vec![rule.clone()]))
    }

    /// Applies the rules to an encoded `ExportTraceServiceRequest`, and describes up to `examples_max`
    /// changes. Cost: one walk, a second one if rules have filters, and one copy if something changes.
    /// Errors: the request is malformed.
    pub fn apply(&self, request: &[u8], examples_max: usize) -> Result<Outcome, DecodeError> {
        let matches = Matching::new(self).of_spans(request)?;
        Ok(Rewriter::new(self, matches, examples_max).request(request)?)
    }

    /// Works like [`apply`](Self::apply), and also lists the traces of the spans that change.
    pub fn trial(&self, request: &[u8], examples_max: usize) -> Result<Outcome, DecodeError> {
        let matches = Matching::new(self).of_spans(request)?;
        Ok(Rewriter::new(self, matches, examples_max).listing_traces().request(request)?)
    }

    /// Works like [`apply`](Self::apply) for [encoded](skein_spans::logs::LogRecords::encode) log
    /// records. Their spans are not at hand and may match any filter, so the rules that change values
    /// apply to all records.
    pub fn apply_to_log_records(&self, encoded: &[u8]) -> Result<Outcome, DecodeError> {
        let matches = filter::Matches::Same(self.set(|rule| rule.action() != Action::DropSpan));
        Ok(Rewriter::new(self, matches, 0).request(encoded)?)
    }

    /// Applies the rules that name attributes to the entries of the maps in an encoded `LogRecord`. These maps
    /// are stored as JSON text, in which [`apply_to_log_records`](Self::apply_to_log_records) sees no keys.
    /// Errors: the record is malformed.
    pub fn apply_to_log_maps(&self, record: &[u8]) -> Result<Outcome, WireError> {
        if !self.iter().any(Rule::has_keys) {
            return Ok(Outcome::default());
        }
        Rewriter::new(self, filter::Matches::Same(0), 0).log_record_maps(record)
    }

    /// Removes the resources from an encoded `ExportLogsServiceRequest` whose spans are all dropped.
    /// Returns None if there are none. Errors: the request is malformed.
    pub fn without_dropped_resources(&self, logs: &[u8]) -> Result<Option<Vec<u8>>, DecodeError> {
        if self.iter().all(|rule| rule.action() != Action::DropSpan) {
            return Ok(None);
        }
        let mut matching = Matching::new(self);
        let mut edits = edits::Edits::default();
        for entry in edits::entries(logs) {
            let entry = entry?;
            if entry.number == 1 && matching.drops_resource_of(entry.field.bytes()?)? {
                edits.remove(entry.whole);
            }
        }
        Ok(edits.applied_to(logs))
    }

    /// Returns the rules for which `is_meant` returns true.
    fn set(&self, is_meant: impl Fn(&Rule) -> bool) -> RuleSet {
        let meant = self.iter().enumerate().filter(|(_, rule)| is_meant(rule));
        meant.fold(0, |set, (at, _)| set | 1 << at)
    }
}

/// Returns the positions of the rules in `set`, ascending.
fn members(mut set: RuleSet) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let first = (set != 0).then(|| set.trailing_zeros() as usize)?;
        set &= set - 1;
        Some(first)
    })
}
