//! Prometheus' relabelling rules, which change or drop series and alerts before they are sent.

use std::{
    borrow::Cow,
    collections::{BTreeMap, HashMap},
};

use md5::{Digest, Md5};
use prost::Message;
use regex::{Captures, Regex};
use serde::{Deserialize, Serialize};
use skein_base::error::{Error, Result};
use skein_proto::remote_write_v2::Request;

use super::messages::decoded;
use crate::scalars;

/// An entry of `write_relabel_configs`, with the keys and defaults of Prometheus.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RelabelSettings {
    source_labels: Vec<String>,
    #[serde(deserialize_with = "scalars::text")]
    separator: String,
    #[serde(deserialize_with = "scalars::text")]
    regex: String,
    modulus: u64,
    target_label: String,
    #[serde(deserialize_with = "scalars::text")]
    replacement: String,
    action: String,
}

impl Default for RelabelSettings {
    fn default() -> Self {
        Self {
            source_labels: Vec::new(),
            separator: ";".into(),
            regex: "(.*)".into(),
            modulus: 0,
            target_label: String::new(),
            replacement: "$1".into(),
            action: "replace".into(),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Replace,
    Keep,
    Drop,
    KeepEqual,
    DropEqual,
    HashMod,
    LabelMap,
    LabelDrop,
    LabelKeep,
    Lowercase,
    Uppercase,
}

/// Each action with its name, and whether it needs a `target_label`.
const ACTIONS: [(&str, Action, bool); 11] = [
    ("replace", Action::Replace, true),
    ("keep", Action::Keep, false),
    ("drop", Action::Drop, false),
    ("keepequal", Action::KeepEqual, true),
    ("dropequal", Action::DropEqual, true),
    ("hashmod", Action::HashMod, true),
    ("labelmap", Action::LabelMap, false),
    ("labeldrop", Action::LabelDrop, false),
    ("labelkeep", Action::LabelKeep, false),
    ("lowercase", Action::Lowercase, true),
    ("uppercase", Action::Uppercase, true),
];

type Labels<'a> = BTreeMap<Cow<'a, str>, Cow<'a, str>>;

struct Rule {
    settings: RelabelSettings,
    action: Action,
    regex: Regex,
}

/// The compiled rules of a target.
pub struct Relabelling(Vec<Rule>);

impl Relabelling {
    /// Compiles the rules of the setting `key`. Errors: `Invalid`, naming the rule and its key.
    pub fn new(key: &str, rules: &[RelabelSettings]) -> Result<Self> {
        let compiled = rules.iter().enumerate().map(|(at, rule)| {
            Rule::new(rule).map_err(|error| error.context(format!("{key}[{at}]")))
        });
        compiled.collect::<Result<_>>().map(Self)
    }

    /// Applies the rules to one set of labels. Returns None if they drop it.
    pub fn relabel<'a>(
        &self,
        pairs: impl Iterator<Item = (&'a str, &'a str)>,
    ) -> Option<Labels<'a>> {
        let mut labels: Labels<'a> =
            pairs.map(|(name, value)| (name.into(), value.into())).collect();
        (self.0.iter().all(|rule| rule.apply(&mut labels)) && !labels.is_empty()).then_some(labels)
    }

    /// Applies the rules to an encoded request of 2.0. Returns None if there are no rules. Errors: `Data`.
    pub(super) fn apply_encoded(&self, request: &[u8]) -> Result<Option<Vec<u8>>> {
        if self.0.is_empty() {
            return Ok(None);
        }
        Ok(Some(self.apply(decoded(request)?).encode_to_vec()))
    }

    /// Applies the rules to each series. The result has no text of a dropped label or series.
    fn apply(&self, request: Request) -> Request {
        let Request { symbols: old, mut timeseries } = request;
        let text = |at: u32| old.get(at as usize).map_or("", String::as_str);
        let (mut symbols, mut places) = (Vec::new(), HashMap::<String, u32>::new());
        let mut place = |text: &str| {
            places.get(text).copied().unwrap_or_else(|| {
                let at = symbols.len() as u32;
                symbols.push(text.to_owned());
                places.insert(text.to_owned(), at);
                at
            })
        };
        // The first symbol must be the empty text.
        place("");
        timeseries.retain_mut(|series| {
            let pairs = series.labels_refs.as_chunks::<2>().0.iter();
            let Some(labels) = self.relabel(pairs.map(|pair| (text(pair[0]), text(pair[1]))))
            else {
                return false;
            };
            series.labels_refs =
                labels.iter().flat_map(|(name, value)| [place(name), place(value)]).collect();
            for at in series.exemplars.iter_mut().flat_map(|exemplar| &mut exemplar.labels_refs) {
                *at = place(text(*at));
            }
            true
        });
        Request { symbols, timeseries }
    }
}

impl Rule {
    fn new(settings: &RelabelSettings) -> Result<Self> {
        let known = ACTIONS.iter().find(|(name, ..)| name.eq_ignore_ascii_case(&settings.action));
        let Some(&(name, action, needs_target)) = known else {
            let names = ACTIONS.map(|(name, ..)| name).join(", ");
            return Err(Error::invalid(format!("action: expected one of {names}")));
        };
        if needs_target && settings.target_label.is_empty() {
            return Err(Error::invalid(format!("the action {name} needs a target_label")));
        }
        if action == Action::HashMod && settings.modulus == 0 {
            return Err(Error::invalid("the action hashmod needs a modulus"));
        }
        let regex = skein_traceql::translate_pattern(&settings.regex)
            .and_then(|it| skein_base::pattern::compile(&format!("^{it}$")))
            .map_err(|error| Error::invalid("regex").with_source(error))?;
        Ok(Self { settings: settings.clone(), action, regex })
    }

    /// Changes the labels of a series. Returns false if the series is dropped.
    fn apply(&self, labels: &mut Labels<'_>) -> bool {
        let RelabelSettings {
            source_labels, separator, target_label, replacement, modulus, ..
        } = &self.settings;
        let value_of = |name: &String| labels.get(name.as_str()).map_or("", |value| &**value);
        let source = source_labels.iter().map(value_of).collect::<Vec<_>>().join(separator);
        match self.action {
            Action::Keep => return self.regex.is_match(&source),
            Action::Drop => return !self.regex.is_match(&source),
            Action::KeepEqual => return source == value_of(target_label),
            Action::DropEqual => return source != value_of(target_label),
            Action::LabelKeep => labels.retain(|name, _| self.regex.is_match(name)),
            Action::LabelDrop => labels.retain(|name, _| !self.regex.is_match(name)),
            Action::Lowercase => set(labels, target_label, source.to_lowercase()),
            Action::Uppercase => set(labels, target_label, source.to_uppercase()),
            Action::HashMod => {
                // Prometheus takes the last eight bytes of the digest.
                let hash = u128::from_be_bytes(Md5::digest(source.as_bytes()).into()) as u64;
                set(labels, target_label, (hash % modulus).to_string());
            }
            Action::Replace => {
                if let Some(groups) = self.regex.captures(&source) {
                    set(labels, &expanded(&groups, target_label), expanded(&groups, replacement));
                }
            }
            Action::LabelMap => {
                for (name, value) in labels.clone() {
                    if let Some(groups) = self.regex.captures(&name) {
                        set(labels, &expanded(&groups, replacement), value.into_owned());
                    }
                }
            }
        }
        true
    }
}

fn expanded(groups: &Captures<'_>, template: &str) -> String {
    let mut text = String::new();
    groups.expand(template, &mut text);
    text
}

/// Sets a label. An empty value removes it.
fn set(labels: &mut Labels<'_>, name: &str, value: String) {
    if value.is_empty() {
        labels.remove(name);
    } else if !name.is_empty() {
        labels.insert(name.to_owned().into(), value.into());
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use skein_proto::remote_write_v2::TimeSeries;

    use super::*;

    #[test]
    fn each_action_does_what_prometheus_documents() {
        for (rule, expected) in [
            (
                r#""source_labels": ["a", "b"], "regex": "a(.*);(.)y", "target_label": "c$2""#,
                "a abc b Xy cX bc",
            ),
            (r#""source_labels": ["a"], "regex": "b", "target_label": "b""#, "a abc b Xy"),
            (r#""source_labels": ["missing"], "target_label": "b""#, "a abc"),
            (r#""action": "Keep", "source_labels": ["a"], "regex": "a|c""#, ""),
            (r#""action": "drop", "source_labels": ["a"], "regex": "a.*""#, ""),
            (r#""action": "keepequal", "source_labels": ["a"], "target_label": "b""#, ""),
            (r#""action": "dropequal", "source_labels": ["a"], "target_label": "b""#, "a abc b Xy"),
            (
                r#""action": "hashmod", "source_labels": ["a"], "target_label": "b", "modulus": 1000"#,
                "a abc b 458",
            ),
            (
                r#""action": "labelmap", "regex": "(a)", "replacement": "${1}2""#,
                "a abc a2 abc b Xy",
            ),
            (r#""action": "labeldrop", "regex": "a""#, "b Xy"),
            (r#""action": "labeldrop", "regex": "/{id}|\\Qa""#, "b Xy"),
            (r#""action": "labelkeep", "regex": "a""#, "a abc"),
            (r#""action": "lowercase", "source_labels": ["b"], "target_label": "b""#, "a abc b xy"),
            (r#""action": "uppercase", "source_labels": ["b"], "target_label": "b""#, "a abc b XY"),
        ] {
            let rules =
                Relabelling::new("rules", &[serde_json::from_str(&format!("{{{rule}}}")).unwrap()]);
            let symbols = ["", "a", "abc", "b", "Xy"].map(str::to_owned).to_vec();
            let series = TimeSeries { labels_refs: vec![1, 2, 3, 4], ..TimeSeries::default() };
            let sent = rules.unwrap().apply(Request { symbols, timeseries: vec![series] });
            let places = sent.timeseries.iter().flat_map(|series| &series.labels_refs);
            let texts: Vec<&str> = places.map(|&at| sent.symbols[at as usize].as_str()).collect();
            assert_eq!(texts.join(" "), expected, "{rule}");
        }
    }
}
