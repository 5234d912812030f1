//! Reads a rule file. It has the shape of Prometheus' rule files, with `window`, `sql` and
//! `changes` added.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::Read,
    path::Path,
};

use serde::Deserialize;
use skein_base::{
    clock::parse_duration,
    error::{Error, Result},
    text,
};
use skein_traceql::QueryBody;

use crate::{
    labels::label_name,
    rule::{Expression, IncidentFilter, Rule, RuleKind},
    template::Template,
};

const FILE_BYTES_MAX: u64 = 4 << 20;
const INTERVAL: u32 = 60;
const WINDOW: u32 = 300;
/// An incident is a difference from the time before it, so this window must have both.
const WINDOW_OF_CHANGES: u32 = 900;
const LIMIT: usize = 1_000;
/// Each result is saved in the store and sent every minute, so even `limit: 0` has this bound.
const LIMIT_MAX: usize = 100_000;
const SECONDS_MAX: u32 = 366 * 24 * 3600;

type Texts = Option<BTreeMap<String, String>>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a rule file, which begins with `groups:`")]
struct WrittenFile {
    groups: Option<Vec<WrittenGroup>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a group with `name` and `rules`")]
struct WrittenGroup {
    name: String,
    interval: Option<String>,
    query_offset: Option<String>,
    limit: Option<usize>,
    labels: Texts,
    rules: Option<Vec<WrittenRule>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a rule with `alert` or `record`")]
struct WrittenRule {
    alert: Option<String>,
    record: Option<String>,
    expr: Option<String>,
    sql: Option<String>,
    changes: Option<IncidentFilter>,
    window: Option<String>,
    r#for: Option<String>,
    keep_firing_for: Option<String>,
    labels: Texts,
    annotations: Texts,
}

/// Returns the bytes of a rule file. This blocks. Errors: `Invalid`.
pub fn read(path: &Path) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| Error::invalid("reading the file").with_source(error))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(Error::invalid("the file has more than 4 MiB: divide it"));
    }
    Ok(bytes)
}

/// Returns the rules of the file `name`. `query_offset` is for groups without their own. Errors:
/// `Invalid`, with the line or the rule.
pub fn parse(name: &str, bytes: &[u8], query_offset: u32) -> Result<Vec<Rule>> {
    let file: Option<WrittenFile> =
        serde_yaml_ng::from_str(&text::decode(bytes)?).map_err(with_advice)?;
    let (mut rules, mut names) = (Vec::new(), BTreeSet::new());
    for mut group in file.and_then(|file| file.groups).unwrap_or_default() {
        if group.name.is_empty() || !names.insert(group.name.clone()) {
            let name = &group.name;
            return Err(Error::invalid(format!("group {name:?}: give it a name of its own")));
        }
        for (number, written) in (1..).zip(group.rules.take().unwrap_or_default()) {
            let shown = written.alert.as_ref().or(written.record.as_ref());
            let shown = shown.map_or_else(|| format!("{number}"), |name| format!("{name:?}"));
            let within =
                |error: Error| error.context(format!("group {:?}, rule {shown}", group.name));
            rules.push(written.checked(name, &group, query_offset).map_err(within)?);
        }
    }
    Ok(rules)
}

fn with_advice(error: serde_yaml_ng::Error) -> Error {
    let text = error.to_string();
    // Without quotes, YAML reads `{ … }` as a map, and stumbles over the text after it.
    let signs = ["invalid type: map, expected a string", "did not find expected"];
    let lacks_quotes = signs.iter().any(|sign| text.contains(sign));
    let advice = if lacks_quotes { "; a text that begins with { needs 'quotes'" } else { "" };
    Error::invalid(text + advice)
}

impl WrittenRule {
    fn checked(self, file: &str, group: &WrittenGroup, query_offset: u32) -> Result<Rule> {
        let (kind, name) = kind_and_name(self.alert, self.record)?;
        let expression = expression(self.expr, self.sql, self.changes)?;
        let is_of_changes = matches!(expression, Expression::Changes(_));
        let of_alerts = [
            ("for", self.r#for.is_some()),
            ("keep_firing_for", self.keep_firing_for.is_some()),
            ("annotations", self.annotations.is_some()),
            ("changes", is_of_changes),
        ];
        if let Some((key, _)) = of_alerts.iter().find(|(_, is_set)| *is_set)
            && kind == RuleKind::Recording
        {
            return Err(Error::invalid(format!("{key} goes with alert, not with record")));
        }
        let window = if is_of_changes { WINDOW_OF_CHANGES } else { WINDOW };
        let labels = group.labels.iter().flatten().map(|(name, text)| (name.clone(), text.clone()));
        Ok(Rule {
            file: file.to_owned(),
            group: group.name.clone(),
            name,
            kind,
            expression,
            interval: seconds("interval", &group.interval, 1)?.unwrap_or(INTERVAL),
            window: seconds("window", &self.window, 1)?.unwrap_or(window),
            query_offset: seconds("query_offset", &group.query_offset, 0)?.unwrap_or(query_offset),
            limit: match group.limit.unwrap_or(LIMIT) {
                0 => LIMIT_MAX,
                limit @ ..=LIMIT_MAX => limit,
                _ => return Err(Error::invalid(format!("limit must be at most {LIMIT_MAX}"))),
            },
            pending_for: seconds("for", &self.r#for, 0)?.unwrap_or(0),
            keep_firing_for: seconds("keep_firing_for", &self.keep_firing_for, 0)?.unwrap_or(0),
            labels: templates("label", labels.chain(self.labels.unwrap_or_default()))?,
            annotations: templates("annotation", self.annotations.unwrap_or_default())?,
        })
    }
}

fn kind_and_name(alert: Option<String>, record: Option<String>) -> Result<(RuleKind, String)> {
    match (alert, record) {
        (Some(name), None) if !name.is_empty() => Ok((RuleKind::Alerting, name)),
        (None, Some(name)) => {
            let plain = name.replace(':', "_");
            if label_name(&plain) != plain {
                return Err(Error::invalid(
                    "the name of a metric has letters, digits, _ and :, and begins with no digit",
                ));
            }
            Ok((RuleKind::Recording, name))
        }
        _ => Err(Error::invalid("write either alert: NAME or record: NAME")),
    }
}

fn expression(
    expr: Option<String>,
    sql: Option<String>,
    changes: Option<IncidentFilter>,
) -> Result<Expression> {
    match (expr, sql, changes) {
        (Some(text), None, None) => {
            let text = text.trim().to_owned();
            let is_sql = text.get(..7).is_some_and(|word| word.eq_ignore_ascii_case("select "));
            if is_sql {
                return Err(Error::invalid("expr is TraceQL: write sql: in place of expr:"));
            }
            let query = skein_traceql::parse(&text);
            match query.map_err(|error| error.context("expr is no valid TraceQL"))?.body {
                QueryBody::Search(_) => Ok(Expression::Search(text)),
                QueryBody::Metrics(_) => Ok(Expression::Metrics(text)),
            }
        }
        (None, Some(text), None) if !text.trim().is_empty() => {
            Ok(Expression::Sql(text.trim().to_owned()))
        }
        (None, None, Some(filter)) => Ok(Expression::Changes(filter)),
        _ => Err(Error::invalid("write exactly one of expr: TRACEQL, sql: STATEMENT, changes: {}")),
    }
}

fn seconds(key: &str, text: &Option<String>, least: u32) -> Result<Option<u32>> {
    let Some(text) = text else { return Ok(None) };
    let whole = parse_duration(text).filter(|duration| duration.subsec_nanos() == 0);
    match whole.map(crate::time::seconds) {
        Some(seconds) if (least..=SECONDS_MAX).contains(&seconds) => Ok(Some(seconds)),
        _ => Err(Error::invalid(format!(
            "{key}: {text:?} must be whole seconds from {least}s to 1y, such as 30s, 5m or 1h30m"
        ))),
    }
}

fn templates(
    what: &str,
    texts: impl IntoIterator<Item = (String, String)>,
) -> Result<BTreeMap<String, Template>> {
    let parse = |(name, text): (String, String)| {
        let allowed = label_name(name.trim_start_matches("__"));
        if allowed != name {
            return Err(Error::invalid(format!("{what} {name:?}: write {allowed} as its name")));
        }
        let template = Template::try_from(text);
        Ok((allowed, template.map_err(|error| error.context(format!("{what} {name}")))?))
    };
    texts.into_iter().map(parse).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::labels::Labels;

    const SHOP: &str = "groups:
  - name: shop
    labels: { team: a, severity: low }
    rules:
      - alert: ManyErrors
        expr: '({ status = error } | rate()) / ({ } | rate()) > 0.05'
        for: 2m
        labels: { severity: 1 }
      - alert: Loop
        expr: '{ } | count() > 100'
        window: 1h
      - alert: Incident
        changes: { kinds: [errors] }
  - name: slow
    interval: 5m
    query_offset: 0
    limit: 7
    rules:
      - record: shop:spans
        sql: |
          SELECT count(*) AS value
          FROM spans
";

    #[test]
    fn rules_get_the_settings_of_their_group_and_the_defaults() {
        let rules = parse("a.yaml", SHOP.as_bytes(), 30).unwrap();
        let times = rules.iter().map(|it| (it.interval, it.window, it.query_offset, it.limit));
        let expected =
            [(60, 300, 30, 1000), (60, 3600, 30, 1000), (60, 900, 30, 1000), (300, 300, 0, 7)];
        assert!(times.eq(expected), "{rules:?}");
        assert!(matches!(rules[0].expression, Expression::Metrics(_)));
        assert!(matches!(rules[1].expression, Expression::Search(_)));
        assert_eq!((rules[0].pending_for, rules[3].kind), (120, RuleKind::Recording));
        let labels = rules[0].labels.values().map(|label| label.fill(&Labels::new(), 0.0));
        assert!(labels.eq(["1", "a"]));
    }

    #[test]
    fn files_from_windows_and_empty_files_are_read() {
        let expected = parse("a.yaml", SHOP.as_bytes(), 30).unwrap();
        let windows = format!("\u{feff}{}", SHOP.replace('\n', "\r\n"));
        let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [windows.as_bytes(), &utf16] {
            assert_eq!(parse("a.yaml", bytes, 30).unwrap(), expected);
        }
        for empty in ["", "# none yet\n", "groups:", "groups: [{name: a, rules: }]"] {
            assert_eq!(parse("a.yaml", empty.as_bytes(), 30).unwrap(), []);
        }
    }

    #[test]
    fn mistakes_are_named_with_their_fix() {
        for (rule, expected) in [
            ("alert: A, expr: '{ a'", "rule \"A\": expr is no valid TraceQL: parse error"),
            ("alert: A, expr: { status = error }", "needs 'quotes'"),
            ("alert: A, expr: SELECT 1", "write sql:"),
            ("alert: A", "exactly one of"),
            ("alert: A, expr: '{}', sql: x", "exactly one of"),
            ("expr: '{}'", "rule 1: write either alert"),
            ("alert: A, expr: '{}', fro: 5m", "unknown field `fro`"),
            ("alert: A, expr: '{}', for: 5", "for: \"5\" must be whole seconds"),
            ("alert: A, expr: '{}', window: 0s", "from 1s"),
            ("alert: A, expr: '{}', labels: {a.b: c}", "write a_b"),
            ("alert: A, expr: '{}', labels: {__name__: c}", "as its name"),
            ("alert: A, expr: '{}', annotations: {a: '{{ if }}'}", "annotation a: {{ if }}"),
            ("alert: A, changes: {kinds: [error]}", "expected one of `errors`"),
            ("record: a.b, expr: '{}'", "the name of a metric"),
            ("record: a, expr: '{}', for: 1m", "for goes with alert"),
            ("record: a, changes: {}", "changes goes with alert"),
        ] {
            let text = format!("groups: [{{name: g, rules: [{{{rule}}}]}}]");
            let error = parse("a.yaml", text.as_bytes(), 30).unwrap_err().to_string();
            assert!(error.contains(expected), "{rule}: {error}");
        }
        let twice = parse("a.yaml", b"groups: [{name: g}, {name: g}]", 30).unwrap_err();
        assert!(twice.message().contains("a name of its own"), "{twice}");
    }
}
