//! Finds the name, value or pattern that was probably meant, among those that spans have.

use skein_base::conventions::are_synonyms;
use skein_traceql::{AttributeScope, CompareOp, FieldExpr, FieldRef, Static, compile_pattern};

use crate::text::{closest, table};

/// The most values that are listed.
const LISTED_MAX: usize = 5;
/// The greatest width at which a value is listed.
const LISTED_WIDTH_MAX: usize = 40;
/// Longer texts are not checked for typing errors. The cost of a check is the product of two
/// lengths, and nobody types such a text.
const TYPED_BYTES_MAX: usize = 200;

/// A value that an attribute has on some spans.
pub(super) struct StoredValue {
    pub(super) text: String,
    pub(super) is_text: bool,
}

/// The values of an attribute.
pub(super) struct StoredValues {
    pub(super) values: Vec<StoredValue>,
    /// True if the attribute has more values than these.
    pub(super) is_cut: bool,
}

impl StoredValues {
    fn texts(&self) -> impl Iterator<Item = &str> {
        self.values.iter().filter(|value| value.is_text).map(|value| value.text.as_str())
    }

    pub(super) fn has_text(&self) -> bool {
        self.texts().next().is_some()
    }

    pub(super) fn has_number(&self) -> bool {
        self.values.iter().any(|value| !value.is_text && value.text.parse::<f64>().is_ok())
    }

    /// Returns true if `pattern` matches one of the values.
    pub(super) fn matches(&self, pattern: &str) -> bool {
        compile_pattern(pattern).is_ok_and(|regex| self.texts().any(|text| regex.is_match(text)))
    }

    /// Returns a clause with the first values, or None if there are no values.
    pub(super) fn listed(&self) -> Option<String> {
        let shown = |value: &StoredValue| {
            let text = if value.is_text { format!("{:?}", value.text) } else { value.text.clone() };
            table::shortened(&text, LISTED_WIDTH_MAX)
        };
        let mut listed: Vec<String> = self.values.iter().take(LISTED_MAX).map(shown).collect();
        let verb = match self.values.len() {
            0 => return None,
            1 if !self.is_cut => "is",
            _ => "are",
        };
        match self.values.len().saturating_sub(LISTED_MAX) {
            _ if self.is_cut => listed.push("and many others".to_owned()),
            0 => {}
            others => listed.push(format!("and {}", table::count(others as u64, "other"))),
        }
        Some(format!("there {verb} {}", listed.join(", ")))
    }
}

/// A mistake in a condition.
pub(super) struct Correction {
    pub(super) text: String,
    /// The condition that was probably meant.
    pub(super) condition: Option<FieldExpr>,
}

fn equals(field: &FieldRef, value: Static) -> FieldExpr {
    let (lhs, rhs) = (FieldExpr::Field(field.clone()), FieldExpr::Literal(value));
    FieldExpr::Compare { op: CompareOp::Eq, lhs: Box::new(lhs), rhs: Box::new(rhs) }
}

/// Returns the condition `field =~ pattern`, or its negation.
pub(super) fn matching(field: &FieldRef, pattern: String, negated: bool) -> FieldExpr {
    FieldExpr::Match { negated, lhs: Box::new(FieldExpr::Field(field.clone())), pattern }
}

/// Returns patterns that find `pattern` in the middle of a text, or in another case. The last one
/// finds most.
pub(super) fn wider_patterns(pattern: &str) -> Vec<String> {
    let inner = pattern.trim_start_matches(['^', '/']).trim_end_matches(['$', '/']);
    let part = if inner.contains('|') { format!("({inner})") } else { inner.to_owned() };
    let wider = [
        inner.to_owned(),
        format!(".*{part}.*"),
        format!("(?i){inner}"),
        format!("(?i).*{part}.*"),
    ];
    wider.into_iter().filter(|wider| wider != pattern && compile_pattern(wider).is_ok()).collect()
}

/// Returns the pattern that matches exactly `text`. It is quoted only if it has to be, so that it
/// stays readable.
pub(super) fn literally(text: &str) -> String {
    let is_plain = |c: char| c.is_alphanumeric() || " /_-:,@".contains(c);
    if text.chars().all(is_plain) { text.to_owned() } else { format!("\\Q{text}\\E") }
}

/// Returns the pattern that a text with wildcards, such as `GET *` or `%cart%`, probably means.
fn pattern_of_wildcards(text: &str) -> Option<String> {
    let parts: Vec<String> = text.split(['*', '%']).map(literally).collect();
    (parts.len() > 1).then(|| parts.join(".*"))
}

/// Returns the correction for `field = wanted` if all of `stored` have another type.
pub(super) fn other_type(
    field: &FieldRef,
    wanted: &Static,
    stored: &StoredValues,
) -> Option<Correction> {
    let is_text = matches!(wanted, Static::String(_));
    if stored.values.is_empty() || stored.values.iter().any(|value| value.is_text == is_text) {
        return None;
    }
    let Static::String(asked) = wanted else {
        return Some(Correction {
            text: format!("{field} is a string: write \"{wanted}\" in quotes"),
            condition: Some(equals(field, Static::String(wanted.to_string().into()))),
        });
    };
    let value = (asked.parse().ok().map(Static::Int))
        .or_else(|| asked.parse().ok().filter(|it: &f64| it.is_finite()).map(Static::Float))
        .or_else(|| asked.parse().ok().map(Static::Bool))?;
    Some(Correction {
        text: format!("{field} is not a string: write {asked} without quotes"),
        condition: Some(equals(field, value)),
    })
}

/// Returns the correction for `field = asked` if one of `stored` was probably meant.
pub(super) fn other_text(
    field: &FieldRef,
    asked: &str,
    stored: &StoredValues,
) -> Option<Correction> {
    if let Some(pattern) = pattern_of_wildcards(asked).filter(|pattern| stored.matches(pattern)) {
        let meant = matching(field, pattern, false);
        let text = format!("= does not support wildcards: did you mean {meant}?");
        return Some(Correction { text, condition: Some(meant) });
    }
    if asked.len() > TYPED_BYTES_MAX {
        return None;
    }
    let lower = asked.to_lowercase();
    let texts = || stored.texts().filter(|text| text.len() <= TYPED_BYTES_MAX && *text != asked);
    let near = texts()
        .find(|value| value.to_lowercase() == lower)
        .or_else(|| {
            let longer = texts().filter(|value| value.to_lowercase().contains(&lower));
            longer.filter(|_| lower.len() > 2).min_by_key(|value| value.len())
        })
        // Short words are similar to most other short words, so compare the distance with the
        // length. Among very many values, such as ids, a similar one is there by chance.
        .or_else(|| {
            closest(asked, texts()).filter(|near| {
                !stored.is_cut && strsim::osa_distance(asked, near) * 2 <= asked.chars().count()
            })
        })?;
    let (asked, near) = (equals(field, Static::String(asked.into())), Static::String(near.into()));
    Some(Correction {
        text: format!("no span has {asked}: did you mean {near}?"),
        condition: Some(equals(field, near)),
    })
}

/// Returns true if `field` is an attribute that is not among `names`.
pub(super) fn is_unknown(field: &FieldRef, names: &[FieldRef]) -> bool {
    let FieldRef::Attribute { scope, name } = field else { return false };
    let is_in_scope = |known: AttributeScope| match scope.of_own_span() {
        AttributeScope::Any => matches!(known, AttributeScope::Span | AttributeScope::Resource),
        scope => scope == known,
    };
    !names.iter().any(|known| {
        matches!(known, FieldRef::Attribute { scope, name: key } if key == name && is_in_scope(*scope))
    })
}

/// Returns the one of `names` that was probably meant by the attribute `field`.
pub(super) fn other_name<'a>(field: &FieldRef, names: &'a [FieldRef]) -> Option<&'a FieldRef> {
    let name = field.attribute_key();
    let is_renamed = |known: &&FieldRef| are_synonyms(known.attribute_key(), name);
    let same = names.iter().find(|known| known.attribute_key() == name);
    same.or_else(|| names.iter().find(is_renamed)).or_else(|| {
        let typed = Some(field.to_string()).filter(|typed| typed.len() <= TYPED_BYTES_MAX)?;
        let whole: Vec<String> = names.iter().map(ToString::to_string).collect();
        let near = closest(&typed, whole.iter().map(String::as_str))?;
        names.get(whole.iter().position(|known| known == near)?)
    })
}

/// Returns the advice that no span has the attribute `field`.
pub(super) fn no_attribute(field: &FieldRef, meant: Option<&FieldRef>) -> String {
    match meant {
        Some(meant) => format!("no span has the attribute {field}: did you mean {meant}?"),
        None => format!("no span has the attribute {field}"),
    }
}

/// Returns `printed` with double quotes around each text that needs no escapes in them. A printed
/// query has backticks, which few people write.
pub(super) fn with_usual_quotes(printed: &str) -> String {
    let mut out = String::with_capacity(printed.len());
    let (mut rest, mut is_quoted, mut is_escaped) = (printed, false, false);
    while let Some(next) = rest.chars().next() {
        rest = &rest[next.len_utf8()..];
        if next == '`'
            && !is_quoted
            && let Some((text, after)) = rest.split_once('`')
        {
            let needs_escapes = text.contains(|c: char| c == '"' || c == '\\' || c.is_control());
            let quote = if needs_escapes { "`" } else { "\"" };
            out.extend([quote, text, quote]);
            rest = after;
        } else {
            is_quoted ^= next == '"' && !is_escaped;
            is_escaped = is_quoted && next == '\\' && !is_escaped;
            out.push(next);
        }
    }
    out
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use skein_traceql::parse_identifier;

    use super::*;

    fn stored(texts: &[&str], is_text: bool) -> StoredValues {
        let value = |text: &&str| StoredValue { text: (*text).to_owned(), is_text };
        StoredValues { values: texts.iter().map(value).collect(), is_cut: false }
    }

    fn meant(correction: Option<Correction>) -> Option<String> {
        correction.map(|correction| with_usual_quotes(&correction.condition.unwrap().to_string()))
    }

    #[test]
    fn the_text_that_was_meant_is_named() {
        let name = parse_identifier("name").unwrap();
        let mut names = stored(&["shop", "till", "stock-keeping"], true);
        let check = |asked: &str, expected: Option<&str>| {
            assert_eq!(meant(other_text(&name, asked, &names)).as_deref(), expected, "{asked}");
        };
        check("Shop", Some("name = \"shop\""));
        check("shpo", Some("name = \"shop\""));
        check("stock", Some("name = \"stock-keeping\""));
        check("*keep*", Some("name =~ \".*keep.*\""));
        check("warehouse", None);
        check(&"shop".repeat(1_000), None);
        assert_eq!(names.listed().unwrap(), "there are \"shop\", \"till\", \"stock-keeping\"");
        names.is_cut = true;
        assert!(names.listed().unwrap().ends_with(", and many others"));
        assert!(other_text(&name, "shpo", &names).is_none());
    }

    #[test]
    fn other_quotes_never_change_a_query() {
        let query =
            skein_traceql::parse(r#"{ .a = "x" && .b = "\"`y`" && .c =~ "\\d" && .d = "" }"#)
                .unwrap();
        let shown = with_usual_quotes(&query.to_string());
        assert!(shown.contains(r#".a = "x""#) && shown.contains(r#".d = """#), "{shown}");
        assert_eq!(skein_traceql::parse(&shown).unwrap(), query);
    }

    #[test]
    fn the_type_that_was_meant_is_named() {
        let code = parse_identifier("span.code").unwrap();
        let check = |wanted: Static, is_text: bool, expected: Option<&str>| {
            let found = meant(other_type(&code, &wanted, &stored(&["200"], is_text)));
            assert_eq!(found.as_deref(), expected, "{wanted}");
        };
        check(Static::String("500".into()), false, Some("span.code = 500"));
        check(Static::String("bad".into()), false, None);
        check(Static::Int(500), true, Some("span.code = \"500\""));
        check(Static::Int(500), false, None);
    }

    #[test]
    fn a_pattern_that_finds_something_is_named() {
        let values = stored(&["GET /cart", "GET /pay"], true);
        let check = |pattern: &str, expected: Option<&str>| {
            let found = wider_patterns(pattern).into_iter().find(|wider| values.matches(wider));
            assert_eq!(found.as_deref(), expected, "{pattern}");
        };
        check("cart", Some(".*cart.*"));
        check("/cart$", Some(".*cart.*"));
        check("cart|shop", Some(".*(cart|shop).*"));
        check("get .*", Some("(?i)get .*"));
        check("CART", Some("(?i).*CART.*"));
        check("shop", None);
        assert_eq!(pattern_of_wildcards("GET *").as_deref(), Some("GET .*"));
        assert_eq!(pattern_of_wildcards("%a.b").as_deref(), Some(".*\\Qa.b\\E"));
        assert_eq!(pattern_of_wildcards("GET /cart"), None);
    }

    #[test]
    fn the_attribute_that_was_meant_is_named() {
        let field = |name: &str| parse_identifier(name).unwrap();
        let names = ["span.http.status_code", "resource.service.name"].map(field);
        let check = |name: &str, expected: Option<&str>| {
            assert!(is_unknown(&field(name), &names), "{name}");
            assert_eq!(other_name(&field(name), &names), expected.map(field).as_ref(), "{name}");
        };
        check("span.http.response.status_code", Some("span.http.status_code"));
        check("span.service.name", Some("resource.service.name"));
        check("resource.service.nme", Some("resource.service.name"));
        check("span.colour", None);
        for known in [".service.name", "span.http.status_code", "name"] {
            assert!(!is_unknown(&field(known), &names), "{known}");
        }
    }
}
