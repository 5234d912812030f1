//! One ingestion rule: its definition, and the form in which it runs.

use std::{fmt, ops::Range, sync::Arc};

use regex::bytes::Regex;
use serde::{Deserialize, Serialize};
use skein_base::{
    error::{Error, Result},
    pattern,
};
use skein_catalog::redaction::{
    detectors::{Clues, Detector},
    stored_pattern,
};
use skein_eval::matcher::Matcher;
use skein_store::Secret;

use super::{filter::Filter, hash::HashKey};
use crate::Scope;

/// The name of a rule is a label of metrics.
const NAME_BYTES_MAX: usize = 128;

/// The action of an ingestion rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Drops the spans that match the filter.
    DropSpan,
    /// Removes attributes.
    DropAttributes,
    /// Replaces the values of attributes with their keyed hashes.
    Hash,
    /// Replaces the matches of a pattern.
    Redact,
}

impl Action {
    /// Returns its name in the configuration.
    pub fn name(self) -> &'static str {
        match self {
            Self::DropSpan => "drop_span",
            Self::DropAttributes => "drop_attributes",
            Self::Hash => "hash",
            Self::Redact => "redact",
        }
    }
}

/// A rule as the configuration has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a section with name and action")]
pub struct Definition {
    /// The name in metrics and messages.
    pub name: String,
    /// The action that applies to matching spans.
    pub action: Action,
    /// A TraceQL filter on single spans. None matches all spans.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub filter: Option<String>,
    /// The keys of attributes, each with an optional scope. `*` stands for any text.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub attributes: Vec<String>,
    /// The built-in pattern to redact.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detector: Option<Detector>,
    /// The regular expression to redact.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pattern: Option<String>,
    /// The key of the hash. It is serialised as asterisks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<Secret>,
}

impl Definition {
    /// Checks that the rule has the keys that its action needs, and no others.
    fn check(&self) -> Result<()> {
        let action = self.action;
        let patterns = usize::from(self.detector.is_some()) + usize::from(self.pattern.is_some());
        let needs_attributes = matches!(action, Action::DropAttributes | Action::Hash);
        let problem = if self.name.is_empty() || self.name.len() > NAME_BYTES_MAX {
            "the name must have 1 to 128 bytes"
        } else if action == Action::DropSpan && self.filter.is_none() {
            "drop_span needs a filter; to drop all spans, write filter: '{ }'"
        } else if action == Action::DropSpan && !self.attributes.is_empty() {
            "drop_span takes no attributes; did you mean drop_attributes?"
        } else if needs_attributes && self.attributes.is_empty() {
            "the action needs a list of attributes"
        } else if self.attributes.iter().any(String::is_empty) {
            "an attribute name is empty"
        } else if action == Action::Redact && patterns != 1 {
            "redact needs either a detector or a pattern"
        } else if action != Action::Redact && patterns > 0 {
            "only the action redact takes a detector or a pattern"
        } else if self.pattern.as_deref() == Some("") {
            "the pattern is empty"
        } else if (action == Action::Hash) != self.key.is_some() {
            "the action hash needs a key, and no other action takes one"
        } else {
            return Ok(());
        };
        Err(Error::invalid(problem))
    }
}

/// A compiled rule.
pub struct Rule {
    definition: Definition,
    pub(super) filter: Option<Filter>,
    keys: Vec<KeyPattern>,
    pattern: Option<Regex>,
    pub(super) hash_key: Option<HashKey>,
}

impl fmt::Debug for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rule").field("name", &self.name()).finish_non_exhaustive()
    }
}

impl PartialEq for Rule {
    fn eq(&self, other: &Self) -> bool {
        self.definition == other.definition
    }
}

impl Rule {
    /// Errors: `Invalid`.
    pub(super) fn new(definition: Definition) -> Result<Self> {
        definition.check()?;
        let filter = definition.filter.as_deref().map(Filter::new).transpose();
        let filter = filter.map_err(|error| error.context("filter"))?;
        let mut keys = Vec::new();
        for written in &definition.attributes {
            // A key such as `event.name` looks as if it had a scope, so both readings apply.
            keys.push(KeyPattern::new(None, written)?);
            if let Some((scope, key)) = Scope::split(written) {
                keys.push(KeyPattern::new(Some(scope), key)?);
            } else if let Some(key) = written.strip_prefix('.') {
                keys.push(KeyPattern::new(None, key)?);
            }
        }
        let pattern = definition.pattern.as_deref().map(compile_pattern).transpose()?;
        let hash_key = definition.key.as_ref().map(HashKey::new).transpose()?;
        Ok(Self { definition, filter, keys, pattern, hash_key })
    }

    /// Returns the rule as it was written.
    pub fn definition(&self) -> &Definition {
        &self.definition
    }

    /// Returns its name.
    pub fn name(&self) -> &str {
        &self.definition.name
    }

    /// Returns what it does.
    pub fn action(&self) -> Action {
        self.definition.action
    }

    /// Returns the text that this rule stores in place of `value`, or None if it does not hash.
    pub fn hash_of(&self, value: &str) -> Option<String> {
        let hash = self.hash_key.as_ref()?.hash(value.as_bytes());
        Some(String::from_utf8_lossy(&hash).into_owned())
    }

    /// Returns true if it redacts all texts, and not only some attributes.
    pub(super) fn redacts_everywhere(&self) -> bool {
        self.action() == Action::Redact && self.keys.is_empty()
    }

    /// Returns true if it names the attributes that it covers.
    pub(super) fn has_keys(&self) -> bool {
        !self.keys.is_empty()
    }

    /// Returns true if it has a regular expression, about which [`Clues`] say nothing.
    pub(super) fn has_pattern(&self) -> bool {
        self.pattern.is_some()
    }

    /// Returns true if it applies to the value of this attribute.
    pub(super) fn covers(&self, scope: Scope, key: &str) -> bool {
        self.redacts_everywhere() || self.keys.iter().any(|pattern| pattern.matches(scope, key))
    }

    /// Appends the positions of the secrets in `text`, which belongs to the attribute `key`.
    pub(super) fn find(&self, text: &[u8], key: &[u8], out: &mut Vec<Range<usize>>) {
        if let Some(detector) = self.definition.detector {
            detector.find(text, key, out);
        }
        if let Some(pattern) = &self.pattern {
            let found = pattern.find_iter(text).filter(|found| !found.is_empty());
            out.extend(found.map(|found| found.range()));
        }
    }

    /// Returns false if neither `text` nor a string that it encodes as JSON has a secret.
    pub(super) fn may_find(&self, text: &[u8], key: &[u8], clues: Clues) -> bool {
        if let Some(pattern) = &self.pattern {
            let may_be_json = matches!(text.trim_ascii_start().first(), Some(b'{' | b'[' | b'"'));
            return may_be_json || pattern.is_match(text);
        }
        self.definition.detector.is_some_and(|detector| detector.may_find(text, key, clues))
    }
}

fn compile_pattern(written: &str) -> Result<Regex> {
    let compiled = pattern::compile_stored(&stored_pattern(written)?);
    compiled.map_err(|error| error.context("invalid pattern"))
}

/// One entry of `attributes`.
struct KeyPattern {
    /// None stands for all scopes.
    scope: Option<Scope>,
    key: Arc<Matcher>,
}

impl KeyPattern {
    fn new(scope: Option<Scope>, key: &str) -> Result<Self> {
        if !key.contains('*') {
            return Ok(Self { scope, key: Arc::new(Matcher::Exact(key.to_owned())) });
        }
        let pieces: Vec<String> = key.split('*').map(regex::escape).collect();
        Ok(Self { scope, key: Matcher::of(&pieces.join(".*"))? })
    }

    fn matches(&self, scope: Scope, key: &str) -> bool {
        self.scope.is_none_or(|own| own == scope) && self.key.is_match(key)
    }
}
