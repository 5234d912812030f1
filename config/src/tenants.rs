//! The file with limits per tenant (`overrides.per_tenant_override_config`). It is read at the
//! start and again while the process runs.
//!
//! The file has the form `overrides: {<tenant>: {…}}`. Each entry has the keys of
//! `overrides.defaults`, or those of Tempo's older flat form. An entry replaces all defaults: a
//! key that it leaves out has the built-in value. The entry `*` is for all tenants without an
//! entry. Only [ingestion rules](TenantLimits::rules) add up.
//!
//! `profiles: {<name>: {…}}` has entries that tenants share. The entry `{profile: <name>}` stands for one.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use serde_yaml_ng::{Mapping, Value};
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_compact::{CompactionSettings, grace};
use skein_intake::rules::Rules;

use super::{
    LimitsSection, keyed, lines,
    schema::LIMITS,
    walk::{self, Findings, OLDER_FORM, Warning},
    yaml,
};

/// The name of the entry for tenants without their own.
pub(super) const ANY_TENANT: &str = "*";

/// The section with shared entries, and the key by which a tenant's entry names one.
const PROFILES: &str = "profiles";
const PROFILE: &str = "profile";

/// The path of the file, and how to read it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TenantFile {
    /// The path of the file.
    pub path: PathBuf,
    /// Whether `${…}` is replaced, as in the main file.
    pub expand_env: bool,
    /// The retention of entries without their own. Their rules must prolong it.
    pub block_retention: Duration,
}

/// The content of the file.
#[derive(Debug, Default, PartialEq)]
pub struct TenantOverrides {
    /// The limits by tenant id.
    pub limits: TenantLimits,
    /// Warnings for the user.
    pub warnings: Vec<Warning>,
    /// True if the file neither has entries nor says that there are none. It may be half written.
    pub is_blank: bool,
    /// The entries with only the keys that the file has.
    written: BTreeMap<TenantId, Value>,
}

impl TenantOverrides {
    /// Returns the values of `defaults` that `tenant` loses because its entry leaves them out, each
    /// as `key: value`. Secrets are shown as asterisks.
    pub fn lost_defaults(&self, tenant: &TenantId, defaults: &LimitsSection) -> Vec<String> {
        let mut lost = Vec::new();
        if let (Some(written), Some(own)) = (self.written.get(tenant), self.limits.of(tenant)) {
            let tree = |limits: &LimitsSection| serde_yaml_ng::to_value(limits).unwrap_or_default();
            let mut own = own.clone();
            // These keys of the defaults always apply.
            own.ingestion.rate_strategy = defaults.ingestion.rate_strategy;
            own.ingestion.rules.clone_from(&defaults.ingestion.rules);
            add_lost("", &tree(defaults), &tree(&own), written, &mut lost);
        }
        lost
    }

    /// Warns of each entry that retains less than the defaults or the entry `*`, because it leaves out
    /// `block_retention` or `keep`. `block_retention` is that of entries without their own.
    pub fn lost_retention(
        &self,
        defaults: &LimitsSection,
        block_retention: Duration,
    ) -> Vec<Warning> {
        let common = CompactionSettings { block_retention, ..CompactionSettings::default() };
        let of_others = self.limits.iter().find(|(tenant, _)| tenant.as_str() == ANY_TENANT);
        let mut warnings = Vec::new();
        for (tenant, own) in self.limits.iter() {
            let others = of_others.filter(|(any, _)| *any != tenant);
            let others = others.map(|(_, limits)| ("the entry `*`", limits));
            let (name, inherited) = others.unwrap_or(("overrides.defaults", defaults));
            let is_left_out = |key: &str| {
                self.written.get(tenant).is_none_or(|it| it["compaction"][key].is_null())
            };
            let (own, inherited) = (own.compaction(), inherited.compaction());
            let (mut expected, mut keys) = (own.clone(), Vec::new());
            if is_left_out("block_retention") && !inherited.block_retention.is_zero() {
                expected.block_retention = inherited.block_retention;
                keys.push("compaction.block_retention");
            }
            if is_left_out("keep") && !inherited.keep.is_empty() {
                expected.keep = inherited.keep;
                keys.push("compaction.keep");
            }
            let losses = grace::losses(&common.of_tenant(&expected), &common.of_tenant(&own));
            if !losses.is_empty() {
                let text = format!(
                    "per-tenant overrides: the entry for {tenant} does not inherit from {name}, \
                     so its traces are deleted earlier: {}. Set {} in the entry",
                    losses.join(", and "),
                    keys.join(" and ")
                );
                warnings.push(Warning { text, is_harmless: false });
            }
        }
        warnings
    }
}

/// Adds the keys at or below `path` that are not `written`, and whose `own` value is not the default.
fn add_lost(path: &str, default: &Value, own: &Value, written: &Value, lost: &mut Vec<String>) {
    match default {
        Value::Mapping(section) => {
            for (key, default) in section {
                let path = format!("{path}.{}", key.as_str().unwrap_or_default());
                add_lost(&path, default, &own[key], &written[key], lost);
            }
        }
        _ if default == own || !written.is_null() => {}
        _ => {
            let value = serde_yaml_ng::to_string(default).unwrap_or_default();
            let words: Vec<&str> = value.split_whitespace().filter(|word| *word != "-").collect();
            lost.push(format!("{}: {}", path.trim_start_matches('.'), words.join(" ")));
        }
    }
}

/// The limits of the tenants that have an entry.
#[derive(Debug, Default, Clone, PartialEq)]
pub struct TenantLimits(BTreeMap<TenantId, LimitsSection>);

impl TenantLimits {
    /// Returns the entry of `tenant`, or the entry for all tenants without one.
    pub fn of(&self, tenant: &TenantId) -> Option<&LimitsSection> {
        self.0.get(tenant).or_else(|| self.of_any_tenant())
    }

    /// Returns the ingestion rules of `tenant`: those of `defaults`, of the entry `*` and of its own
    /// entry. They add up, so that an entry for a rate limit cannot switch off a redaction.
    pub fn rules(&self, tenant: &TenantId, defaults: &LimitsSection) -> Rules {
        let mut rules = defaults.ingestion.rules.clone();
        for entry in [self.of_any_tenant(), self.0.get(tenant)].into_iter().flatten() {
            rules.add(&entry.ingestion.rules);
        }
        rules
    }

    fn of_any_tenant(&self) -> Option<&LimitsSection> {
        let (id, limits) = self.0.iter().find(|(id, _)| id.as_str() >= ANY_TENANT)?;
        (id.as_str() == ANY_TENANT).then_some(limits)
    }

    /// Returns the entries, sorted by tenant.
    pub fn iter(&self) -> impl Iterator<Item = (&TenantId, &LimitsSection)> {
        self.0.iter()
    }

    /// Returns the number of entries.
    #[expect(clippy::len_without_is_empty, reason = "the number is only logged")]
    pub fn len(&self) -> usize {
        self.0.len()
    }
}

impl TenantFile {
    /// Reads the file. This blocks. Errors: `Invalid`, with the name of the file and one line per
    /// wrong key.
    pub fn read(&self) -> Result<TenantOverrides> {
        super::load::read_file(&self.path, self.expand_env)
            .and_then(|text| parse(&text, self.block_retention))
            .map_err(|error| error.context(self.path.display()))
    }
}

fn parse(text: &str, block_retention: Duration) -> Result<TenantOverrides> {
    let mut findings = Findings::default();
    let mut tenants = BTreeMap::new();
    let mut document = yaml::read(text)?;
    // A file is empty, or ends after its first line, while a script writes it. Without its entry,
    // a tenant may get a shorter retention. Helm charts write `null` if there are no entries.
    let is_unfinished = document.content.get("overrides").is_some_and(Value::is_null)
        && text.split_whitespace().next_back() != Some("null");
    let has_only_profiles =
        document.content.get(PROFILES).is_some() && document.content.get("overrides").is_none();
    if document.content.is_null() || is_unfinished || has_only_profiles {
        return Ok(TenantOverrides { is_blank: true, ..TenantOverrides::default() });
    }
    findings.warnings.extend(
        document
            .next_at_line
            .map(|line| format!("line {line}: another document begins; only the first is read")),
    );
    let profiles = checked_profiles(walk::take(&mut document.content, PROFILES), &mut findings);
    for (key, mut entry) in entries(document.content, &mut findings) {
        let name = key.as_str().unwrap_or_default().to_owned();
        let path = format!("overrides.{name}");
        if entry.get(PROFILE).is_none() {
            check_entry("overrides", &name, &mut entry, &mut findings);
        } else {
            match profile_of(&entry, &profiles) {
                Ok(profile) => entry = profile.clone(),
                Err(problem) => findings.errors.push(format!("{path}.{PROFILE}: {problem}")),
            }
        }
        match TenantId::parse(&name) {
            Ok(tenant) => drop(tenants.insert(tenant, entry)),
            Err(error) => findings.errors.push(format!("{path}: {error}")),
        }
    }
    let invalid = |errors: &[String]| Error::invalid(lines::locate(text, errors, &[]).join("\n"));
    if !findings.errors.is_empty() {
        return Err(invalid(&findings.errors));
    }
    let written = tenants.clone();
    let limits = tenants.into_iter().map(|(tenant, entry)| {
        if entry.is_null() {
            return Ok((tenant, LimitsSection::default()));
        }
        let limits = keyed::from_value(&format!("overrides.{tenant}"), entry);
        Ok((tenant, limits.map_err(|error| invalid(&[error]))?))
    });
    let limits = TenantLimits(limits.collect::<Result<_>>()?);
    for (tenant, limits) in limits.iter() {
        let checked = limits.metrics_generator.validate();
        let checked = checked.and_then(|()| limits.compaction.validate(block_retention));
        checked.map_err(|error| invalid(&[format!("overrides.{tenant}.{error}")]))?;
        findings.warnings.extend(limits.compaction.warning().map(|it| format!("{tenant}: {it}")));
        let warnings = limits.generator_warnings();
        warnings.into_iter().for_each(|text| findings.warn(text));
    }
    let warnings = findings.into_warnings().into_iter().map(|warning| Warning {
        text: format!("per-tenant overrides: {}", warning.text),
        ..warning
    });
    Ok(TenantOverrides { limits, warnings: warnings.collect(), written, is_blank: false })
}

/// Checks the limits under `name` in `section`, and converts flat keys.
fn check_entry(section: &str, name: &str, entry: &mut Value, findings: &mut Findings) {
    let mut own = Findings::default();
    if let Value::Mapping(keys) = &mut *entry {
        for (flat_name, place, value) in walk::take_flat_limits(keys) {
            own.harmless(flat_name, OLDER_FORM);
            walk::set(entry, &place, value);
        }
    }
    walk::check_below(&LIMITS, entry, &mut vec![section.to_owned(), name.to_owned()], &mut own);
    findings.append(without_tenant(own, &format!("{section}.{name}.")));
}

/// Returns the profiles by name, after the check of each.
fn checked_profiles(section: Value, findings: &mut Findings) -> Mapping {
    let mut profiles = match section {
        Value::Mapping(profiles) => profiles,
        Value::Null => Mapping::new(),
        _ => {
            findings.errors.push(format!("{PROFILES}: expected a section with named profiles"));
            Mapping::new()
        }
    };
    for (name, profile) in &mut profiles {
        let name = name.as_str().unwrap_or_default();
        if profile.is_null() {
            // Its tenants would get the built-in limits, and perhaps a shorter retention.
            findings.errors.push(format!("{PROFILES}.{name}: the profile is empty"));
        }
        check_entry(PROFILES, name, profile, findings);
    }
    profiles
}

/// Returns the profile that a tenant's entry names. Errors: what is wrong with the entry.
fn profile_of<'a>(entry: &Value, profiles: &'a Mapping) -> Result<&'a Value, String> {
    if entry.as_mapping().is_some_and(|keys| keys.len() > 1) {
        return Err("an entry with a profile can have no other key; define another profile".into());
    }
    let name = yaml::text(&entry[PROFILE]).ok_or("expected the name of a profile")?;
    profiles.get(&*name).ok_or_else(|| {
        let near = walk::closest(&name, profiles.keys().filter_map(Value::as_str));
        let hint = near.map(|near| format!(", did you mean {near}?")).unwrap_or_default();
        format!("there is no profile '{name}'{hint}")
    })
}

/// Removes the tenant from the keys in warnings. So the same warning is shown once and not for each
/// of a thousand tenants.
fn without_tenant(findings: Findings, path: &str) -> Findings {
    let shortened = |text: &String| text.replacen(path, "", 1);
    Findings {
        warnings: findings.warnings.iter().map(shortened).collect(),
        harmless: findings
            .harmless
            .iter()
            .map(|(reason, keys)| (*reason, keys.iter().map(shortened).collect()))
            .collect(),
        ..findings
    }
}

/// Returns the entries of the tenants.
fn entries(file: Value, findings: &mut Findings) -> Mapping {
    let mut sections = match file {
        Value::Mapping(sections) => sections,
        _ => {
            findings.errors.push("expected overrides: {<tenant>: {…}}".to_owned());
            return Mapping::new();
        }
    };
    let tenants = sections.remove("overrides").unwrap_or(Value::Null);
    findings.errors.extend(
        sections
            .keys()
            .map(|key| format!("{}: unknown key, expected overrides", key.as_str().unwrap_or("?"))),
    );
    match tenants {
        Value::Null => Mapping::new(),
        Value::Mapping(tenants) => tenants,
        _ => {
            findings.errors.push("overrides: expected a section with tenants".to_owned());
            Mapping::new()
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn parse(text: &str) -> Result<TenantOverrides> {
        super::parse(text, Duration::from_secs(14 * 86_400))
    }

    fn of(overrides: &TenantOverrides, tenant: &str) -> Option<LimitsSection> {
        overrides.limits.of(&TenantId::parse(tenant).unwrap()).cloned()
    }

    #[test]
    fn entries_are_read_in_both_forms() {
        let file = parse(
            "
overrides:
  new:
    ingestion: {rate_limit_bytes: 10, burst_size_bytes: 20}
    read: {max_search_duration: 24h, max_condition_groups_per_tag_query: 7}
    global: {max_bytes_per_trace: 30}
    forwarders: [a]
  'old':
    ingestion_rate_limit_bytes: 10
    max_search_duration: 24h
    metrics_generator_processors: [service-graphs]
    block_retention: 48h
  other:
    forwarders: [b]
  7:
",
        )
        .unwrap();
        let new = of(&file, "new").unwrap();
        assert_eq!(
            (
                new.ingestion.rate_limit_bytes,
                new.ingestion.burst_size_bytes,
                new.global.max_bytes_per_trace
            ),
            (10, 20, 30)
        );
        assert_eq!(
            (new.read.max_search_duration, new.read.max_condition_groups_per_tag_query),
            (Duration::from_secs(86_400), 7)
        );
        let old = of(&file, "old").unwrap();
        assert_eq!(
            (old.ingestion.rate_limit_bytes, old.read.max_search_duration),
            (10, Duration::from_secs(86_400))
        );
        assert_eq!(old.compaction().block_retention, Duration::from_secs(48 * 3_600));
        assert_eq!(of(&file, "7"), Some(LimitsSection::default()));
        assert_eq!(of(&file, "stranger"), None);
        let warnings: Vec<String> = file.warnings.iter().map(ToString::to_string).collect();
        assert_eq!(warnings.len(), 2, "{warnings:?}");
        assert_eq!(old.metrics_generator.processors, ["service-graphs"]);
        assert!(warnings[0].starts_with("per-tenant overrides: forwarders: "), "{warnings:?}");
        let flat = "per-tenant overrides: block_retention, ingestion_rate_limit_bytes, max_search_duration, metrics_generator_processors: ";
        assert!(warnings[1].starts_with(flat), "{warnings:?}");
    }

    #[test]
    fn the_size_of_a_shard_is_read_in_both_forms() {
        let text = "overrides: {a: {ingestion: {tenant_shard_size: 3}}, b: {ingestion_tenant_shard_size: 4}, c: {}}";
        let file = parse(text).unwrap();
        let size = |tenant| of(&file, tenant).unwrap().ingestion_limits().shard_size;
        assert_eq!(["a", "b", "c"].map(size), [3, 4, 0]);
    }

    #[test]
    fn a_tenant_is_called_as_the_file_writes_it() {
        let file = parse("overrides: {007: {max_bytes_per_trace: 1}, 1e3: {max_bytes_per_trace: 2}, on: {max_bytes_per_trace: 3}}").unwrap();
        assert_eq!(
            ["007", "1e3", "on"]
                .map(|tenant| of(&file, tenant).unwrap().global.max_bytes_per_trace),
            [1, 2, 3]
        );
        assert_eq!(of(&file, "7"), None);
    }

    #[test]
    fn the_star_is_for_all_who_have_no_entry() {
        let file = parse("overrides: {'*': {global: {max_bytes_per_trace: 5}}, own: {read: {left_pad_trace_ids: true}}}").unwrap();
        assert_eq!(of(&file, "anybody").unwrap().global.max_bytes_per_trace, 5);
        let own = of(&file, "own").unwrap();
        assert_eq!(
            (own.global.max_bytes_per_trace, own.read.left_pad_trace_ids),
            (0, true),
            "entries are not laid over each other"
        );
    }

    #[test]
    fn only_a_file_that_says_so_has_no_entries() {
        for text in ["", " \n", "# limits\n", "---\n", "overrides:\n"] {
            assert!(parse(text).unwrap().is_blank, "{text}");
        }
        for text in ["overrides: {}", "overrides:\n  null\n", "{}"] {
            assert_eq!(parse(text).unwrap(), TenantOverrides::default(), "{text}");
        }
    }

    #[test]
    fn errors_have_line_and_key() {
        let check = |text: &str, expected: &str| {
            assert_eq!(parse(text).unwrap_err().message(), expected, "{text}")
        };
        check(
            "overrides:\n  a:\n    read:\n      max_serch_duration: 1h\n",
            "line 4: overrides.a.read.max_serch_duration: unknown key, did you mean max_search_duration?",
        );
        check(
            "overrides:\n  a:\n    read:\n      max_search_duration: long\n",
            "line 4: overrides.a.read.max_search_duration: expected a duration such as 30s, 5m or 1h30m, found 'long'",
        );
        check(
            "overrides: {'a b': {}}",
            "line 1: overrides.a b: tenant ID 'a b' contains unsupported character ' '",
        );
        check("overides: {}", "line 1: overides: unknown key, expected overrides");
        check("overrides: [a]", "line 1: overrides: expected a section with tenants");
        check("[a]", "expected overrides: {<tenant>: {…}}");
        assert!(parse("overrides: {").is_err() && parse("overrides: {a: {}, a: {}}").is_err());
    }

    #[test]
    fn rules_are_read_and_an_entry_without_them_is_warned_of() {
        let text = "
overrides:
  a:
    compaction:
      block_retention: 3d
      max_bytes: 1000000
      keep:
        - { name: 007, query: '{ status = error }', for: 30d }
        - { name: sample, query: '{ }', for: 4d, share: 0.05 }
  b: {compaction: {block_retention: 3d}}
";
        let file = parse(text).unwrap();
        let own = of(&file, "a").unwrap();
        let rules = own.compaction().keep;
        let facts: Vec<_> = rules
            .iter()
            .map(|it| (&*it.name, it.kept_for.as_secs(), it.sample_rate.as_f64()))
            .collect();
        assert_eq!(facts, [("007", 30 * 86_400, 1.0), ("sample", 4 * 86_400, 0.05)]);
        let shown = serde_yaml_ng::to_value(&own).unwrap();
        assert_eq!(serde_yaml_ng::from_value::<LimitsSection>(shown).unwrap(), own);
        let lost = file.lost_defaults(&TenantId::parse("b").unwrap(), &own);
        assert!(lost[0].starts_with("compaction.keep: name: '007' query:"), "{lost:?}");
        assert_eq!(lost[1..], ["compaction.max_bytes: 1000000"]);
    }

    #[test]
    fn rollup_attributes_are_sorted_and_bounded() {
        let with = |list: &str| {
            parse(&format!("overrides: {{a: {{compaction: {{rollup_attributes: [{list}]}}}}}}"))
        };
        let file = with("tier, plan, tier").unwrap();
        assert_eq!(of(&file, "a").unwrap().compaction().rollup_attributes, ["plan", "tier"]);
        for wrong in ["span.tier", "''", "a, b, c, d, e, f, g, h, i"] {
            let error = with(wrong).err().map(|error| error.to_string()).unwrap_or_default();
            assert!(error.contains("compaction.rollup_attributes"), "{wrong}: {error}");
        }
    }

    #[test]
    fn a_wrong_rule_is_named_with_its_tenant() {
        for (rules, expected) in [
            ("{name: r, query: '{ status = }', for: 30d}", "rule 'r': "),
            ("{name: r, query: '{ } | rate()', for: 30d}", "metrics"),
            ("{name: r, query: '{ }', for: 30d, share: 0}", "share"),
            ("{name: r, query: '{ }', for: 30d, share: 1.5}", "share"),
            ("{name: r, query: '{ }', for: 14d}", "keeps all traces for 336h0m0s"),
            ("{name: r, query: {}, for: 30d}", "put the query in quotes"),
            ("{name: r, query: '{ }'}", "missing field `for`"),
            ("{name: r, query: '{ }', for: 30d, shar: 1}", "unknown field `shar`"),
            ("{query: '{ }', for: 30d}", "rule 1: missing field `name`"),
            ("errors", "rule 1: invalid type"),
            ("&r {name: r, query: '{ }', for: 30d}, *r", "two rules have the name 'r'"),
        ] {
            let text = format!("overrides: {{a: {{compaction: {{keep: [{rules}]}}}}}}");
            let error = parse(&text).unwrap_err().to_string();
            let is_named = error.starts_with("line 1: overrides.a.compaction.keep: ");
            assert!(is_named && error.contains(expected), "{rules}: {error}");
        }
    }

    #[test]
    fn a_missing_file_is_named() {
        let file = TenantFile { path: "/nonexistent/overrides.yaml".into(), ..Default::default() };
        assert!(
            file.read()
                .unwrap_err()
                .message()
                .starts_with("/nonexistent/overrides.yaml: reading the file")
        );
    }

    #[test]
    fn the_encoding_of_the_file_does_not_matter() {
        let text = "overrides:\r\n  b: {max_bytes_per_trace: 5} # grün\r\n  a: {max_bytes_per_trace: 6}\r\n";
        let utf16: Vec<u8> = "\u{feff}"
            .encode_utf16()
            .chain(text.encode_utf16())
            .flat_map(u16::to_le_bytes)
            .collect();
        let dir = tempfile::tempdir().unwrap();
        for (name, bytes) in [
            ("plain", text.as_bytes().to_vec()),
            ("mark", [b"\xEF\xBB\xBF", text.as_bytes()].concat()),
            ("utf16", utf16),
        ] {
            let path = dir.path().join(name);
            std::fs::write(&path, bytes).unwrap();
            let file = TenantFile { path, ..Default::default() }.read().unwrap();
            assert_eq!(
                ["a", "b"].map(|tenant| of(&file, tenant).unwrap().global.max_bytes_per_trace),
                [6, 5],
                "{name}"
            );
        }
    }
}
