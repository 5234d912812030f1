//! Checks a configuration against the tree of known keys. Unknown keys and wrong values are errors.
//! Keys without effect are warnings and are removed. After the check, the configuration has only
//! keys that the settings read, with values of the right types.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use serde_yaml_ng::{Mapping, Value};
use skein_base::clock::parse_duration;
pub use skein_frontend::text::closest;

use super::{
    missing, older_keys,
    schema::{Kind, LEGACY_GENERATOR_SECTIONS, LEGACY_OVERRIDES, Node, ROOT},
    yaml,
};

/// The results of a check. Keys are named by their full path.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Findings {
    /// Errors, because of which the process does not start.
    pub errors: Vec<String>,
    /// Warnings about functions that the user asked for but does not get, and about doubtful
    /// values.
    pub warnings: Vec<String>,
    /// Keys that have no effect and need none, by reason.
    pub harmless: BTreeMap<&'static str, BTreeSet<String>>,
}

/// A warning about a configuration that works.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Warning {
    /// The text, with the keys.
    pub text: String,
    /// True if nothing is lost and the user need not do anything.
    pub is_harmless: bool,
}

impl Warning {
    /// Logs the warning, as mere information if the user need not do anything.
    pub fn log(&self) {
        if self.is_harmless {
            tracing::info!("configuration: {self}");
        } else {
            tracing::warn!("configuration: {self}");
        }
    }
}

impl Findings {
    /// Adds a key that has no effect and needs none.
    pub fn harmless(&mut self, key: String, reason: &'static str) {
        self.harmless.entry(reason).or_default().insert(key);
    }

    /// Adds a warning, unless it exists already.
    pub fn warn(&mut self, text: String) {
        if !self.warnings.contains(&text) {
            self.warnings.push(text);
        }
    }

    /// Adds the results of another check, but no warning twice.
    pub fn append(&mut self, other: Self) {
        self.errors.extend(other.errors);
        for warning in other.warnings {
            if !self.warnings.contains(&warning) {
                self.warnings.push(warning);
            }
        }
        for (reason, keys) in other.harmless {
            self.harmless.entry(reason).or_default().extend(keys);
        }
    }

    /// Returns the warnings, with one line for all keys that have the same reason.
    pub fn into_warnings(self) -> Vec<Warning> {
        let doubtful = self.warnings.into_iter().map(|text| Warning { text, is_harmless: false });
        let harmless = self.harmless.into_iter().map(|(reason, keys)| {
            let keys: Vec<String> = keys.into_iter().collect();
            Warning { text: format!("{}: {reason}", keys.join(", ")), is_harmless: true }
        });
        doubtful.chain(harmless).collect()
    }
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Checks `config` and removes empty keys and those without effect.
pub fn check(config: &mut Value) -> Findings {
    let mut findings = Findings::default();
    older_keys::modernize(config, &mut findings);
    move_legacy_overrides(config, &mut findings);
    // The schema does not list the keys of this section.
    missing::warn("memberlist", &config["memberlist"], &mut findings);
    check_below(&ROOT, config, &mut Vec::new(), &mut findings);
    findings
}

/// Checks the part of a configuration at `path` against `node`.
pub fn check_below(
    node: &'static Node,
    value: &mut Value,
    path: &mut Vec<String>,
    findings: &mut Findings,
) {
    Walk { findings }.node(node, value, path);
}

struct Walk<'a> {
    findings: &'a mut Findings,
}

/// A duration without a unit is in nanoseconds, as in Tempo. Unless the number is a multiple of this,
/// the user probably meant another unit, and gets a warning.
const MILLISECOND_NANOS: u64 = 1_000_000;
const MINUTE_NANOS: u64 = 60_000 * MILLISECOND_NANOS;

impl Walk<'_> {
    /// Checks a value. Returns true if it must be kept.
    fn node(&mut self, node: &'static Node, value: &mut Value, path: &mut Vec<String>) -> bool {
        if value.is_null() {
            return false;
        }
        if let Some(error) = missing::refusal(path, value) {
            self.error(path, error);
            return false;
        }
        match node {
            Node::Key(Kind::OneOf(_)) if is_blank(value) => return false,
            Node::Key(Kind::Free) => {
                let key = path.last().map_or("", String::as_str);
                *value = yaml::plain_below(key, value.clone());
                // The name of a receiver, a protocol or a dimension alone turns it on.
                if !matches!(key, "receivers" | "dimensions") {
                    yaml::remove_nulls(value);
                }
            }
            Node::Key(Kind::Duration) if is_switched_off(path, value) => *value = "0s".into(),
            Node::Key(kind) => match typed(*kind, value) {
                Ok(typed) => {
                    if let (Kind::Duration, Some(nanos)) = (kind, typed.as_u64())
                        && !nanos.is_multiple_of(MILLISECOND_NANOS)
                    {
                        self.findings.warn(format!(
                            "{}: a number without a unit is read as nanoseconds; write {nanos}s, \
                             {nanos}m or {nanos}h",
                            path.join(".")
                        ));
                    }
                    *value = typed;
                }
                Err(expected) => {
                    self.error(path, &format!("expected {expected}, found {}", shown(value)))
                }
            },
            Node::Section(keys) => {
                let Value::Mapping(map) = value else {
                    self.error(
                        path,
                        &format!("expected a section with keys, found {}", shown(value)),
                    );
                    return false;
                };
                let said_something = !map.is_empty();
                self.section(keys, map, path);
                // If a section is empty after the check, it only had keys without effect, so remove
                // it. A section that was empty before may have a meaning by its name alone.
                return !(said_something && map.is_empty());
            }
            without_effect => {
                if let Some(error) = note(without_effect, path.join("."), value, self.findings) {
                    self.error(path, error);
                }
                return false;
            }
        }
        true
    }

    fn section(
        &mut self,
        keys: &'static [(&'static str, Node)],
        map: &mut Mapping,
        path: &mut Vec<String>,
    ) {
        let mut kept = Mapping::new();
        for (key, mut value) in std::mem::take(map) {
            let name = yaml::text(&key).map_or_else(|| shown(&key), |name| name.into_owned());
            path.push(name.clone());
            match child(keys, |known| known == name) {
                Some((_, node)) => {
                    if self.node(node, &mut value, path) {
                        kept.insert(key, value);
                    }
                }
                None => {
                    let hint = nearest(&name, keys)
                        .map(|near| format!(", did you mean {near}?"))
                        .unwrap_or_default();
                    self.error(path, &format!("unknown key{hint}"));
                }
            }
            path.pop();
        }
        *map = kept;
    }

    fn error(&mut self, path: &[String], problem: &str) {
        let name = if path.is_empty() { "the file".to_owned() } else { path.join(".") };
        let mut error = format!("{name}: {problem}");
        if let Some(character) = skein_base::yaml::invisible_character(&error) {
            error += &format!(" (it has {character})");
        }
        self.findings.errors.push(error);
    }
}

/// Returns true for a negative duration that means no limit in Tempo: a timeout of the HTTP server, or
/// the cutoff of queries.
fn is_switched_off(path: &[String], value: &Value) -> bool {
    path.last().is_some_and(|key| key.starts_with("http_server_") || key == "query_end_cutoff")
        && yaml::text(value)
            .is_some_and(|text| text.strip_prefix('-').and_then(parse_duration).is_some())
}

/// Reports a key or flag that has no effect, unless `value` is empty. If the key must not be
/// ignored, returns what to do instead.
pub fn note(
    node: &'static Node,
    name: String,
    value: &Value,
    findings: &mut Findings,
) -> Option<&'static str> {
    if let Node::AlwaysOn(what) = node {
        if yaml::text(value).and_then(|text| yaml::truth(&text)) == Some(false) {
            findings.warnings.push(format!("{name}: {what}"));
        }
        return None;
    }
    if is_blank(value) {
        return None;
    }
    match node {
        Node::Key(_) | Node::Section(_) | Node::AlwaysOn(_) => {}
        Node::Ignored => findings.warnings.push(format!("{name}: has no effect here")),
        Node::Unneeded(reason) => {
            if missing::warn(&name, value, findings) {
                findings.harmless(name, reason);
            }
        }
        Node::Missing(what) => findings.warnings.push(format!("{name}: {what}")),
        // A flag has no section around it, so its value is the switch.
        Node::MissingIf(switch, what) => {
            if !value.is_mapping() || value.get(*switch).is_some_and(|switch| !is_blank(switch)) {
                findings.warnings.push(format!("{name}: {what}"));
            }
        }
        Node::MissingUnlessOff(switch, what) => {
            if value.get(*switch).is_none_or(|switch| !is_blank(switch)) {
                findings.warnings.push(format!("{name}: {what}"));
            }
        }
        Node::Refused(instead) => return Some(instead),
    }
    None
}

/// Converts `value` to the type of `kind`. Errors: the expected form.
pub fn typed(kind: Kind, value: &Value) -> Result<Value, String> {
    let text = yaml::text(value);
    let text = text.as_deref();
    let whole_number = || text.and_then(yaml::whole_number);
    let typed = match kind {
        Kind::Bool => text.and_then(yaml::truth).map(Value::from),
        Kind::Integer => whole_number().map(Value::from),
        Kind::Port => whole_number().filter(|port| *port <= u64::from(u16::MAX)).map(Value::from),
        Kind::Duration => text
            .filter(|text| parse_duration(text).is_some())
            .map(Value::from)
            .or_else(|| whole_number().map(Value::from)),
        Kind::Retention => typed(Kind::Duration, value).ok().filter(|it| match it.as_u64() {
            Some(0) => is_blank(value),
            Some(nanos) => nanos.is_multiple_of(MINUTE_NANOS),
            None => true,
        }),
        Kind::Text => text.map(Value::from),
        Kind::Texts => value.as_sequence().and_then(|items| {
            let items = items.iter().filter(|item| !item.is_null());
            items.map(|item| yaml::text(item).map(|text| Value::from(&*text))).collect()
        }),
        Kind::OneOf(words) => text
            .and_then(|text| words.iter().find(|word| word.eq_ignore_ascii_case(text)))
            .map(|word| Value::from(*word)),
        Kind::Free => Some(yaml::plain(value.clone())),
    };
    typed.ok_or_else(|| match kind {
        Kind::Bool => "true or false".to_owned(),
        Kind::Integer => match text.and_then(bytes_of) {
            Some(bytes) => format!("an integer such as {bytes}"),
            None => "an integer".to_owned(),
        },
        Kind::Port => "a port number up to 65535".to_owned(),
        Kind::Duration => "a duration such as 30s, 5m or 1h30m".to_owned(),
        Kind::Retention => "a duration with a unit, such as 336h or 30d".to_owned(),
        Kind::Text => "text".to_owned(),
        Kind::Texts => "a list of strings".to_owned(),
        Kind::OneOf(words) => format!("one of {}", words.join(", ")),
        Kind::Free => "anything".to_owned(),
    })
}

/// Returns the number of bytes that a text such as `500MB` or `1.5 GiB` means.
fn bytes_of(text: &str) -> Option<u64> {
    let digits = text.find(|c: char| !c.is_ascii_digit() && c != '.')?;
    let (number, unit) = (text[..digits].parse::<f64>().ok()?, text[digits..].trim());
    let unit = unit.to_ascii_lowercase();
    let power = "kmgt".find(unit.chars().next()?)? as i32 + 1;
    let factor: f64 = match &unit[1..] {
        "" | "b" => 1000.0,
        "i" | "ib" => 1024.0,
        _ => return None,
    };
    Some((number * factor.powi(power)) as u64)
}

fn shown(value: &Value) -> String {
    match value {
        Value::Mapping(_) => "a map".to_owned(),
        Value::Sequence(_) => "a list".to_owned(),
        Value::String(text) => format!("'{text}'"),
        other => yaml::text(other).map_or_else(|| "a tag".to_owned(), |text| text.into_owned()),
    }
}

/// Returns true if a value asks for nothing: null, false, zero, or empty at all levels.
pub fn is_blank(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Sequence(items) => items.iter().all(is_blank),
        Value::Mapping(map) => map.values().all(is_blank),
        scalar => yaml::text(scalar).is_some_and(|text| {
            text.is_empty()
                || yaml::truth(&text) == Some(false)
                || match text.parse::<f64>() {
                    // Compare the fraction itself. `whole_number` below would cut 0.05 to 0.
                    Ok(number) => number == 0.0,
                    Err(_) => {
                        yaml::whole_number(&text) == Some(0)
                            || parse_duration(&text).is_some_and(|it| it.is_zero())
                    }
                }
        }),
    }
}

/// Returns the name and the node of the key whose name satisfies `is_wanted`. An entry of `keys`
/// may have several names, and only the wanted one is returned.
pub fn child(
    keys: &'static [(&'static str, Node)],
    is_wanted: impl Fn(&str) -> bool,
) -> Option<(&'static str, &'static Node)> {
    names(keys).find(|(name, _)| is_wanted(name))
}

fn names(
    keys: &'static [(&'static str, Node)],
) -> impl Iterator<Item = (&'static str, &'static Node)> {
    keys.iter().flat_map(|(names, node)| names.split(' ').map(move |name| (name, node)))
}

/// Returns the sibling for which `name` is probably a typing error. If there is none, returns the
/// path of another key with exactly this name that has an effect.
fn nearest(name: &str, siblings: &'static [(&'static str, Node)]) -> Option<String> {
    let near = closest(name, names(siblings).map(|(known, _)| known)).map(str::to_owned);
    near.or_else(|| {
        let mut found = Vec::new();
        paths(&ROOT, &mut Vec::new(), &mut |path, node| {
            if path.last() == Some(&name) && matches!(node, Node::Key(_) | Node::Section(_)) {
                found.push(path.join("."));
            }
        });
        found.into_iter().next()
    })
}

/// Calls `visit` with the path and node of everything below `node`.
pub fn paths(
    node: &'static Node,
    path: &mut Vec<&'static str>,
    visit: &mut dyn FnMut(&[&'static str], &'static Node),
) {
    if let Node::Section(keys) = node {
        for (name, child) in names(keys) {
            path.push(name);
            visit(path, child);
            paths(child, path, visit);
            path.pop();
        }
    }
}

/// The reason that is shown for keys of the older form.
pub const OLDER_FORM: &str = "the legacy format of overrides.defaults; it is still accepted";

/// Returns the current path of a flat key of Tempo's older form.
pub(super) fn flat_limit_place(name: &str) -> Option<String> {
    if let Some((_, place)) = LEGACY_OVERRIDES.iter().find(|(flat, _)| *flat == name) {
        return Some((*place).to_owned());
    }
    let rest = name.strip_prefix("metrics_generator_")?;
    Some(match LEGACY_GENERATOR_SECTIONS.iter().find(|(flat, _)| rest.starts_with(flat)) {
        Some((flat, path)) => format!("metrics_generator.{path}{}", &rest[flat.len()..]),
        None => format!("metrics_generator.{rest}"),
    })
}

/// Removes the flat keys of Tempo's older form from a section. Returns for each its name, its path
/// in the current form, and its value.
pub fn take_flat_limits(section: &mut Mapping) -> Vec<(String, String, Value)> {
    let mut flat = Vec::new();
    for (key, value) in std::mem::take(section) {
        match key.as_str().and_then(flat_limit_place) {
            Some(place) => flat.push((key.as_str().unwrap_or_default().to_owned(), place, value)),
            None => drop(section.insert(key, value)),
        }
    }
    flat
}

/// Moves the flat keys directly below `overrides` to their places in `overrides.defaults`.
fn move_legacy_overrides(config: &mut Value, findings: &mut Findings) {
    let Some(Value::Mapping(overrides)) = config.get_mut("overrides") else { return };
    let mut flat = take_flat_limits(overrides);
    // In the entry of a tenant, this key is the same in both forms.
    let attribution = "cost_attribution";
    flat.extend(
        overrides.remove(attribution).map(|it| (attribution.into(), attribution.into(), it)),
    );
    for (name, place, value) in flat {
        findings.harmless(format!("overrides.{name}"), OLDER_FORM);
        let mut defaults = overrides.remove("defaults").unwrap_or(Value::Null);
        set(&mut defaults, &place, value);
        overrides.insert("defaults".into(), defaults);
    }
}

/// Sets the value at `path`, which has names separated by dots. Creates missing sections, and
/// replaces values that are in the way.
pub fn set(config: &mut Value, path: &str, value: Value) {
    let mut place = config;
    for name in path.split('.') {
        if !place.is_mapping() {
            *place = Value::Mapping(Mapping::new());
        }
        let Value::Mapping(map) = place else { unreachable!("made a map just above") };
        place = map.entry(name.into()).or_insert(Value::Null);
    }
    *place = value;
}

/// Removes and returns the value at `path`, or null if there is none.
pub fn take(config: &mut Value, path: &str) -> Value {
    let (parents, name) =
        path.rsplit_once('.').map_or((None, path), |(parents, name)| (Some(parents), name));
    let parent = parents
        .into_iter()
        .flat_map(|parents| parents.split('.'))
        .try_fold(config, |place, name| place.get_mut(name));
    parent.and_then(|parent| parent.as_mapping_mut()?.remove(name)).unwrap_or(Value::Null)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn errors(text: &str) -> Vec<String> {
        crate::lines::locate(text, &checked(text).1.errors, &[])
    }

    /// Returns a configuration after the check, with the results.
    fn checked(text: &str) -> (Value, Findings) {
        let mut config = yaml::read(text).unwrap().content;
        let findings = check(&mut config);
        (config, findings)
    }

    #[test]
    fn an_unknown_key_is_named_with_line_path_and_neighbour() {
        let check = |text: &str, expected: &str| assert_eq!(errors(text), [expected], "{text}");
        check(
            "server:\n  http_listen_port: 3200\n\ningester:\n  # a comment: here\n  max_blok_bytes: 1\n",
            "line 6: ingester.max_blok_bytes: unknown key, did you mean max_block_bytes?",
        );
        check("severs: {}\n", "line 1: severs: unknown key, did you mean server?");
        check(
            "server:\n  http_port: 80\n",
            "line 2: server.http_port: unknown key, did you mean http_listen_port?",
        );
        check(
            "max_block_bytes: 1\n",
            "line 1: max_block_bytes: unknown key, did you mean ingester.max_block_bytes?",
        );
        check("storage: {trace: {qqqqqqqqqq: 1}}", "line 1: storage.trace.qqqqqqqqqq: unknown key");
        // This key exists below `overrides`, but has no effect there.
        check(
            "ingester: {search_tags_deny_list: [a]}",
            "line 1: ingester.search_tags_deny_list: unknown key",
        );
        // A row of the schema with several names is not itself a key.
        check(
            "server: {'http_listen_port grpc_listen_port': 1}",
            "line 1: server.http_listen_port grpc_listen_port: unknown key",
        );
    }

    #[test]
    fn a_key_without_effect_is_named_unless_it_asks_for_nothing() {
        let check = |text: &str, expected: &[&str]| {
            let (_, findings) = checked(text);
            let all: Vec<String> =
                findings.into_warnings().into_iter().map(|warning| warning.text).collect();
            assert_eq!(all.len(), expected.len(), "{text}: {all:?}");
            expected.iter().for_each(|part| {
                assert!(all.iter().any(|line| line.contains(part)), "{text}: {all:?}")
            });
        };
        check(
            "ingest: {kafka: {address: 'kafka:9092'}}",
            &["ingest: spans do not go through Kafka"],
        );
        check("ingest: {enabled: false, kafka: {address: 'kafka:9092'}}", &[]);
        check("ingester: {flush_object_storage: false}", &["always flushed to the object store"]);
        check("ingester: {flush_object_storage: true}", &[]);
        check("storage: {trace: {block: {bloom_filter_false_positive: .05}}}", &["block format"]);
        check("storage: {trace: {block: {bloom_filter_false_positive: 0}}}", &[]);
        check("span_profiling: true", &["does not profile"]);
    }

    #[test]
    fn a_value_of_the_wrong_kind_is_named() {
        let check = |text: &str, expected: &str| assert_eq!(errors(text), [expected], "{text}");
        check(
            "ingester:\n  max_block_duration: soon",
            "line 2: ingester.max_block_duration: expected a duration such as 30s, 5m or 1h30m, found 'soon'",
        );
        check(
            "ingester: {max_block_bytes: -1}",
            "line 1: ingester.max_block_bytes: expected an integer, found -1",
        );
        for (size, bytes) in [("500MB", 500_000_000), ("1.5 GiB", 1_610_612_736), ("64k", 64_000)] {
            check(
                &format!("ingester: {{max_block_bytes: {size}}}"),
                &format!(
                    "line 1: ingester.max_block_bytes: expected an integer such as {bytes}, found '{size}'"
                ),
            );
        }
        check(
            "server: {http_listen_port: 70000}",
            "line 1: server.http_listen_port: expected a port number up to 65535, found 70000",
        );
        check(
            "storage: {trace: {wal: {sync: often}}}",
            "line 1: storage.trace.wal.sync: expected one of always, batch, never, found 'often'",
        );
        check("server: 3200", "line 1: server: expected a section with keys, found 3200");
        check("- server", "the file: expected a section with keys, found a list");
        check(
            "query_frontend: {url_deny_list: {a: b}}",
            "line 1: query_frontend.url_deny_list: expected a list of strings, found a map",
        );
        check("http_api_prefix: !path /a", "line 1: http_api_prefix: expected text, found a tag");
    }

    #[test]
    fn the_type_of_a_key_decides_how_a_scalar_is_read() {
        let (config, findings) = checked(
            "target: 1.10\nmultitenancy_enabled: yes\nshutdown_delay: 5000000000\nserver: {http_listen_port: 3_200, log_level: ''}\n\
             ingester: {max_block_bytes: 1.5e+07, max_block_duration: 1y}\nquery_frontend: {url_deny_list: [1e3, 'on']}\n\
             storage: {trace: {s3: {access_key: 0x10, secret_key: yes, insecure: off}}}\ndistributor: {receivers: {a: 1.10, b: true}}\n",
        );
        assert_eq!(findings, Findings::default());
        let expected = "target: '1.10'\nmultitenancy_enabled: true\nshutdown_delay: 5000000000\nserver: {http_listen_port: 3200}\n\
             ingester: {max_block_bytes: 15000000, max_block_duration: 1y}\nquery_frontend: {url_deny_list: ['1e3', 'on']}\n\
             storage: {trace: {s3: {access_key: '0x10', secret_key: 'yes', insecure: false}}}\ndistributor: {receivers: {a: 1.1, b: true}}\n";
        assert_eq!(config, skein_base::yaml::parse::<Value>(expected).unwrap());
    }

    #[test]
    fn keys_without_effect_are_named_once_for_each_reason_and_removed() {
        let text = "ingester_client: {pool_config: {checkinterval: 1s}}\nquerier: {max_concurrent_queries: 5}\nserver: {http_listen_port: 1}\n\
                    distributor:\n  forwarders: [{name: a}]\n  metric_received_spans: {enabled: true}\n";
        let (config, findings) = checked(text);
        assert_eq!(
            config,
            skein_base::yaml::parse::<Value>("server: {http_listen_port: 1}").unwrap()
        );
        assert_eq!(findings.errors, [""; 0]);
        let warnings = findings.into_warnings();
        assert_eq!(
            warnings.iter().map(|warning| warning.is_harmless).collect::<Vec<_>>(),
            [false, false, true],
            "{warnings:?}"
        );
        assert!(warnings[0].text.starts_with("distributor.forwarders: "), "{warnings:?}");
        assert_eq!(
            warnings[2].text,
            "ingester_client, querier: not needed, as all components run in one process"
        );
    }

    #[test]
    fn a_negative_timeout_of_the_http_server_is_no_limit() {
        let (config, findings) = checked("server: {http_server_idle_timeout: -1s}");
        assert_eq!(findings, Findings::default());
        assert_eq!(config["server"]["http_server_idle_timeout"].as_str(), Some("0s"));
        assert_eq!(errors("shutdown_delay: -1s").len(), 1);
    }

    #[test]
    fn keys_that_ask_for_nothing_are_not_named() {
        let text = "memberlist: {join_members: [], rejoin_interval: 0s}\nquerier: {}\nusage_report: {reporting_enabled: no}\ningest: {enabled: false, kafka: {topic: a}}\n\
                    distributor: {metric_received_spans: {enabled: off, root_only: true}, forwarders: []}\nserver: {log_source_ips_regex: ''}\n";
        assert_eq!(checked(text).1, Findings::default());
    }

    #[test]
    fn refused_keys_are_errors_unless_they_are_empty() {
        static NODE: Node =
            Node::Section(&[("auth", Node::Refused("authenticate in a reverse proxy"))]);
        let check = |text: &str, errors: usize| {
            let mut findings = Findings::default();
            let mut config = skein_base::yaml::parse(text).unwrap();
            check_below(&NODE, &mut config, &mut Vec::new(), &mut findings);
            assert_eq!(findings.errors.len(), errors, "{text}");
        };
        check("auth: {authenticator: ''}", 0);
        check("auth: {authenticator: basic}", 1);
    }

    #[test]
    fn keys_that_tempo_has_removed_are_no_errors() {
        let text = "search_enabled: true\nmetrics_generator_enabled: true\nautocomplete_filtering_enabled: true\nuse_otel_tracer: true\n\
                    ingester: {use_flatbuffer_search: true}\nquery_frontend: {query_shards: 20, tolerate_failed_blocks: 1, querier_forget_delay: 1m}\n\
                    compactor: {compaction: {chunk_size_bytes: 5, flush_size_bytes: 5, iterator_buffer_size: 5}}\n\
                    storage: {trace: {wal: {completedfilepath: /a, blocksfilepath: /b}}}\n\
                    overrides: {max_search_bytes_per_trace: 5, search_tags_allow_list: [a], search_tags_deny_list: [b]}\n";
        let (_, findings) = checked(text);
        assert_eq!((findings.errors.len(), findings.warnings.len()), (0, 0), "{findings:?}");
        assert_eq!(findings.harmless.values().map(BTreeSet::len).sum::<usize>(), 16);
    }

    #[test]
    fn flat_overrides_move_to_their_place() {
        let (config, findings) = checked(
            "overrides: {ingestion_rate_limit_bytes: 5, max_bytes_per_trace: 1, metrics_generator_processors: [a], metrics_generator_processor_span_metrics_dimensions: [b]}",
        );
        assert_eq!((findings.errors.len(), findings.warnings.len()), (0, 0), "{findings:?}");
        assert_eq!(findings.harmless[OLDER_FORM].len(), 4);
        let generator = &config["overrides"]["defaults"]["metrics_generator"];
        assert_eq!(generator["processors"][0], Value::from("a"));
        assert_eq!(generator["processor"]["span_metrics"]["dimensions"][0], Value::from("b"));
        assert_eq!(
            config["overrides"]["defaults"]["ingestion"]["rate_limit_bytes"],
            Value::from(5)
        );
    }

    #[test]
    fn values_are_taken_out_by_path() {
        let mut config = skein_base::yaml::parse("a: {b: {c: 1, d: 2}}").unwrap();
        assert_eq!(take(&mut config, "a.b.c"), Value::from(1));
        assert_eq!(
            (take(&mut config, "a.b.c"), take(&mut config, "a.x.y"), take(&mut config, "a.b.d.e")),
            (Value::Null, Value::Null, Value::Null)
        );
        assert_eq!(
            take(&mut config, "a"),
            skein_base::yaml::parse::<Value>("{b: {d: 2}}").unwrap()
        );
    }
}
