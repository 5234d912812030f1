//! Turns what people type into a search box into TraceQL: a condition without braces, `key=value`
//! pairs, or a text to look for.

use std::sync::LazyLock;

use regex::Regex;
use serde::Serialize;
use skein_base::{conventions::HTTP_STATUS, pattern};
use skein_traceql::{AttributeScope, FieldRef, durations_without_unit, escaped, parse, quoted};

const FIELD: &str = concat!(
    r"(?:(?:span|resource|event|link|instrumentation|trace)[.:]|\.)[^\s=!<>]+",
    "|name|status|statusMessage|kind|duration|traceDuration|rootName|rootServiceName",
);
const KEY: &str = r"[A-Za-z_.][0-9A-Za-z_.:-]*";
const OPERATOR: &str = "[=!]~|[=!<>]=|[=<>]";
const QUOTED: &str = r#""(?:[^"\\]|\\.)*""#;
const SEPARATOR: &str = r"\s*(?:&&|\|\|)\s*|\s+(?:and|or)\s+|,?\s+";

const AND: &str = "&&";
const OR: &str = "||";

/// Server spans record only the path of a URL.
const PATH_FIELDS: [&str; 2] = ["span.url.path", "span.http.target"];

static WHOLE_FIELD: LazyLock<Regex> = LazyLock::new(|| compiled(&format!("^(?:{FIELD})$")));
static CONDITION: LazyLock<Regex> =
    LazyLock::new(|| compiled(&format!(r"^\(*(?:{FIELD})\s*(?:=|!=|!~|<|>)")));
/// Captures a key, an operator, a value, the words after it, and the separator before the next pair.
/// The words are a text to look for, or the rest of the value, as in `name = GET /cart`.
static PAIR: LazyLock<Regex> = LazyLock::new(|| {
    let value = format!(r#"{QUOTED}|[^\s"~=<>&|][^\s"&|]*?"#);
    let words = format!(r#"\s+(?:{QUOTED}|[^\s"&|][^"&|]*?)"#);
    let next = format!(r"({SEPARATOR}){KEY}\s*(?:{OPERATOR})");
    compiled(&format!(r"(?i)^({KEY})\s*({OPERATOR})\s*({value})({words})??(?:$|{next})"))
});
/// Only a known field ends the text, since `WHERE id=3` is a text.
static TEXT_AND_PAIRS: LazyLock<Regex> = LazyLock::new(|| {
    compiled(&format!(r"^([^=<>]+?)\s+((?:service|{FIELD})\s*(?:{OPERATOR}).*)$"))
});
/// Values that TraceQL must not read as strings.
static OPERAND: LazyLock<Regex> =
    LazyLock::new(|| compiled(r"^(?:nil|(?:span|resource)\.[0-9A-Za-z_.]+)$"));
/// Values that may follow `<` or `>`. `List<String>` is a text.
static ORDERED: LazyLock<Regex> =
    LazyLock::new(|| compiled(r#"^(?:-?\.?[0-9][0-9A-Za-z_.µ]*|".*")$"#));
static SCALAR: LazyLock<Regex> =
    LazyLock::new(|| compiled(r"^(?:-?[0-9]{1,18}(?:\.[0-9]+)?|true|false)$"));
static ARITHMETIC: LazyLock<Regex> = LazyLock::new(|| compiled(r"^[-+*/%^]\s"));
static LEADING_AND: LazyLock<Regex> = LazyLock::new(|| compiled(r"(?i)^and\s+"));
static URL: LazyLock<Regex> = LazyLock::new(|| compiled(r"^https?://[^/\s]+(/[^?#\s]+)$"));

fn compiled(source: &str) -> Regex {
    pattern::compile(source).expect("the pattern is a constant")
}

/// The ways to read an input. A message such as `order_id=7 not found` also looks like a condition, so
/// a client that finds nothing with `query` tries `text`.
#[derive(Debug, Serialize)]
pub(crate) struct Reading {
    /// None if the input can only be a text. It may be invalid, and running it tells why.
    query: Option<String>,
    /// The search for the input as a text.
    text: String,
    /// The search for traces in which each condition holds on some span, if several must hold.
    across: Option<String>,
    /// The input as the fields of `by()`, if it is a list of keys.
    fields: Option<String>,
    /// A warning about a duration without a unit.
    hint: Option<String>,
}

impl Reading {
    pub(crate) fn of(typed: &str) -> Self {
        let is_traceql = typed.contains('{') && parse(typed).is_ok();
        let parts = if is_traceql { None } else { parts_of(typed.trim()) };
        let query = if is_traceql {
            Some(typed.to_owned())
        } else {
            parts.as_ref().map(|parts| format!("{{ {} }}", parts.join(" ")))
        };
        Self {
            hint: query.as_deref().and_then(unit_hint),
            query,
            text: text_query(unquoted(typed)),
            across: parts.as_deref().and_then(across_spans),
            fields: fields_of(typed),
        }
    }
}

/// Returns conditions with `&&` or `||` between them, or None for a text.
fn parts_of(typed: &str) -> Option<Vec<String>> {
    if let Some(parts) = pairs_of(typed) {
        return Some(parts);
    }
    if CONDITION.is_match(typed) {
        return Some(vec![typed.to_owned()]);
    }
    let found = TEXT_AND_PAIRS.captures(typed)?;
    let pairs = pairs_of(&found[2])?;
    let mut parts = vec![containing(unquoted(&found[1])), AND.to_owned()];
    if pairs.iter().any(|part| part == OR) {
        parts.push(format!("({})", pairs.join(" ")));
    } else {
        parts.extend(pairs);
    }
    Some(parts)
}

fn across_spans(parts: &[String]) -> Option<String> {
    if parts.len() < 2 || parts.iter().any(|part| part == OR) {
        return None;
    }
    let filters: Vec<String> = parts.iter().step_by(2).map(|it| format!("{{ {it} }}")).collect();
    Some(filters.join(" && "))
}

/// Works like [`parts_of`] for `key=value` pairs.
fn pairs_of(mut rest: &str) -> Option<Vec<String>> {
    let mut parts = Vec::new();
    loop {
        let found = PAIR.captures(rest)?;
        let operator = match &found[2] {
            "==" => "=",
            operator => operator,
        };
        let words = found.get(4).map_or("", |words| words.as_str());
        parts.push(pair_of(&found[1], operator, &found[3], words)?);
        let Some(separator) = found.get(5) else { return Some(parts) };
        let is_or = matches!(separator.as_str().trim().to_lowercase().as_str(), "||" | "or");
        parts.push(if is_or { OR } else { AND }.to_owned());
        rest = &rest[separator.end()..];
    }
}

/// Translates a pair and the words after it.
fn pair_of(key: &str, operator: &str, value: &str, words: &str) -> Option<String> {
    let text = words.trim();
    if text.is_empty() {
        return condition_of(key, operator, value);
    }
    if is_duration(key) && matches!(text, "ns" | "us" | "µs" | "ms" | "s" | "m" | "h") {
        return condition_of(key, operator, &format!("{value}{text}"));
    }
    let first = condition_of(key, operator, value.strip_suffix(',').unwrap_or(value))?;
    let sought = containing(unquoted(&LEADING_AND.replace(text, "")));
    let with_text = format!("({first} && {sought})");
    if is_enum(key) || is_duration(key) || is_code(key) || operator.contains(['<', '>']) {
        // Arithmetic is left to TraceQL.
        return (!ARITHMETIC.is_match(text)).then_some(with_text);
    }
    if value.starts_with('"') || text.starts_with('"') || (key == "service" && operator != "=") {
        return Some(with_text);
    }
    let whole = condition_of(key, operator, &format!("{value}{words}"))?;
    // Most span names have a space. Of any other value, only the spans can tell where it ends.
    let is_whole = operator != "=" || matches!(key, "name" | "span:name");
    Some(if is_whole { whole } else { format!("({with_text} || {whole})") })
}

fn condition_of(key: &str, operator: &str, value: &str) -> Option<String> {
    let field = field_of(key);
    let term = |operand: &str| format!("{field} {operator} {operand}");
    let bare = unquoted(value);
    if is_code(key)
        && let Some(condition) = code_condition(key, operator, bare)
    {
        return Some(condition);
    }
    if is_enum(key) {
        return Some(term(&bare.to_lowercase()));
    }
    if is_duration(key) || OPERAND.is_match(value) {
        return Some(term(value));
    }
    if operator.contains(['<', '>']) {
        return ORDERED.is_match(value).then(|| term(value));
    }
    let string = if value.starts_with('"') { term(value) } else { term(&quoted(value)) };
    let may_be_scalar = !operator.ends_with('~') && is_scalar(bare);
    Some(if may_be_scalar { format!("({} || {string})", term(bare)) } else { string })
}

/// Compares an HTTP status with a code or a class, such as `5xx`. Some SDKs send the code as a string.
/// Strings of three digits have the same order as their numbers.
fn code_condition(key: &str, operator: &str, value: &str) -> Option<String> {
    let is_class = matches!(value.as_bytes(), [b'1'..=b'5', b'x' | b'X', b'x' | b'X']);
    let is_number = value.len() == 3 && value.bytes().all(|byte| byte.is_ascii_digit());
    let digit = value.chars().next()?;
    let of_field = |field: String| match operator {
        "=" if is_class => Some(format!(
            r#"({field} >= {digit}00 && {field} <= {digit}99) || {field} =~ "{digit}..""#
        )),
        "!=" if is_class => {
            Some(format!(r#"{field} < {digit}00 || {field} > {digit}99 || {field} !~ "{digit}..""#))
        }
        _ if is_number && !operator.ends_with('~') => {
            Some(format!(r#"{field} {operator} {value} || {field} {operator} "{value}""#))
        }
        _ => None,
    };
    // A span's own status is never a number.
    let fields = if key == "status" {
        HTTP_STATUS.map(|key| format!("span.{key}")).to_vec()
    } else {
        vec![field_of(key)]
    };
    let terms: Vec<String> = fields.into_iter().map(of_field).collect::<Option<_>>()?;
    Some(format!("({})", terms.join(" || ")))
}

/// Returns the TraceQL field for a key, which may lack its scope.
fn field_of(key: &str) -> String {
    if key == "service" {
        return "resource.service.name".to_owned();
    }
    if WHOLE_FIELD.is_match(key) {
        return key.to_owned();
    }
    let is_of_events = key.starts_with("exception.")
        || matches!(key, "log.body" | "log.severity_number" | "log.severity_text");
    let scope = if is_of_events { AttributeScope::Event } else { AttributeScope::Any };
    FieldRef::Attribute { scope, name: key.to_owned() }.to_string()
}

fn fields_of(typed: &str) -> Option<String> {
    if !typed.chars().all(|it| it.is_ascii_alphanumeric() || "_.:, -".contains(it)) {
        return None;
    }
    let fields: Vec<String> = typed.split(',').map(|key| field_of(key.trim())).collect();
    Some(fields.join(", "))
}

fn is_enum(key: &str) -> bool {
    matches!(key, "status" | "kind" | "span:status" | "span:kind")
}

fn is_duration(key: &str) -> bool {
    matches!(
        key,
        "duration" | "span:duration" | "trace:duration" | "traceDuration" | "event:timeSinceStart"
    )
}

fn is_code(key: &str) -> bool {
    let field = field_of(key);
    key == "status" || HTTP_STATUS.iter().any(|known| field.ends_with(&format!(".{known}")))
}

/// Returns true if a value could be stored as a number or a boolean, and also as a string.
fn is_scalar(value: &str) -> bool {
    SCALAR.is_match(value)
        || value.parse::<i64>().is_ok_and(|it| it != i64::MIN && it.to_string() == value)
}

fn unquoted(typed: &str) -> &str {
    let inner = typed.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    inner.filter(|inner| !inner.is_empty()).unwrap_or(typed)
}

fn containing(text: &str) -> String {
    format!("contains({})", quoted(text))
}

/// Returns the search for a text. A URL also finds the spans that have only its path.
fn text_query(text: &str) -> String {
    let anywhere = containing(text);
    let Some(url) = URL.captures(text) else { return format!("{{ {anywhere} }}") };
    let path = quoted(&format!("(?i).*{}.*", escaped(&url[1])));
    let in_paths = PATH_FIELDS.map(|field| format!("{field} =~ {path}")).join(" || ");
    format!("{{ ({anywhere} || {in_paths}) }}")
}

fn unit_hint(query: &str) -> Option<String> {
    let comparisons = durations_without_unit(query);
    let number = comparisons.first()?.rsplit(['<', '>', '=']).next()?.trim();
    Some(format!(
        "The duration {number} has no unit, so it means nanoseconds. Add one, as in {number}ms."
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(typed: &str, condition: &str) {
        assert_eq!(Reading::of(typed).query, Some(format!("{{ {condition} }}")), "{typed}");
    }

    #[test]
    fn traceql_stays_as_it_is_and_a_condition_gets_its_braces() {
        check("{ status = error }", "status = error");
        check("status = error", "status = error");
        check("duration>1s && kind = server", "duration > 1s && kind = server");
        check(r#"span.a =~ "b.*""#, r#"span.a =~ "b.*""#);
        check("resource.service.name = cart", r#"resource.service.name = "cart""#);
        check("name = GET /cart", r#"name = "GET /cart""#);
        check(r#"http.route="/a b""#, r#".http.route = "/a b""#);
        check("exception.type=KeyError", r#"event.exception.type = "KeyError""#);
        check("span.cost = 5 && span.n > 1", r#"(span.cost = 5 || span.cost = "5") && span.n > 1"#);
        check("log.severity_text=WARN", r#"event.log.severity_text = "WARN""#);
        check("event:name = exception", r#"event:name = "exception""#);
        check("span:status = error", "span:status = error");
        let nested = "(span.a = 1 || span.b = 2) && span.c > 1 + 2";
        check(nested, nested);
    }

    #[test]
    fn any_pairs_become_conditions() {
        for separator in [" ", " && ", "&&", " and ", " AND ", ", "] {
            let typed = format!("status=error{separator}service=payments");
            check(&typed, r#"status = error && resource.service.name = "payments""#);
        }
        check("currency=CHF", r#".currency = "CHF""#);
        check(
            "currency != CHF items>3 duration<=1.5s",
            r#".currency != "CHF" && .items > 3 && duration <= 1.5s"#,
        );
        check("name=GET /cart kind=SERVER", r#"name = "GET /cart" && kind = server"#);
        check(r#"note="a and b=c" city==Orly"#, r#".note = "a and b=c" && .city = "Orly""#);
        check("code!=200", r#"(.code != 200 || .code != "200")"#);
        check("a=x or b=~y.*", r#".a = "x" || .b =~ "y.*""#);
        check("url=http://a/b?c=d", r#".url = "http://a/b?c=d""#);
        check("user != nil && span.a > span.b", ".user != nil && span.a > span.b");
        check(
            "a=9223372036854775807",
            r#"(.a = 9223372036854775807 || .a = "9223372036854775807")"#,
        );
        check("a=9223372036854775808", r#".a = "9223372036854775808""#);
    }

    #[test]
    fn a_text_may_precede_or_follow_a_condition() {
        check("checkout duration>1s", r#"contains("checkout") && duration > 1s"#);
        check(
            "no stock service=a or kind=client",
            r#"contains("no stock") && (resource.service.name = "a" || kind = client)"#,
        );
        check(
            "service=a KeyError",
            r#"((resource.service.name = "a" && contains("KeyError")) || resource.service.name = "a KeyError")"#,
        );
        check(
            r#"service="a b" no stock"#,
            r#"(resource.service.name = "a b" && contains("no stock"))"#,
        );
        check(
            r#"service=a "no stock""#,
            r#"(resource.service.name = "a" && contains("no stock"))"#,
        );
        check(
            "status=error KeyError kind=server",
            r#"(status = error && contains("KeyError")) && kind = server"#,
        );
        check("duration > 5 ms", "duration > 5ms");
        check("duration > 1s + 2s", "duration > 1s + 2s");
    }

    #[test]
    fn status_codes_match_numbers_and_strings() {
        let old = ".http.status_code";
        let new = "span.http.response.status_code";
        check("http.status_code=500", &format!(r#"({old} = 500 || {old} = "500")"#));
        check("http.status_code>499", &format!(r#"({old} > 499 || {old} > "499")"#));
        check(
            "http.status_code=5xx",
            &format!(r#"(({old} >= 500 && {old} <= 599) || {old} =~ "5..")"#),
        );
        check(
            "http.status_code!=2XX",
            &format!(r#"({old} < 200 || {old} > 299 || {old} !~ "2..")"#),
        );
        let both = format!(
            r#"({new} >= 500 || {new} >= "500" || span{old} >= 500 || span{old} >= "500")"#
        );
        check("status>=500", &both);
        check("status>=500 KeyError", &format!(r#"({both} && contains("KeyError"))"#));
    }

    #[test]
    fn anything_else_is_a_text() {
        for typed in [
            "KeyError",
            "status 500",
            r#""id=3""#,
            "a=1&b=2",
            "List<String>",
            "x => y",
            "WHERE id=3",
            "https://a.example/b?c=d",
            r#"{"error": 1}"#,
            "f(x)",
            "/a/{id}",
        ] {
            assert_eq!(Reading::of(typed).query, None, "{typed}");
        }
        assert_eq!(Reading::of(r#"a.b "c""#).text, r#"{ contains("a.b \"c\"") }"#);
        assert_eq!(Reading::of(r#""status = error""#).text, r#"{ contains("status = error") }"#);
        let url = Reading::of("http://shop/cart").text;
        assert!(url.contains(r#"cart") || span.url.path =~ "(?i).*/cart.*""#), "{url}");
    }

    #[test]
    fn conditions_that_must_all_hold_can_be_sought_on_different_spans() {
        for (typed, expected) in [
            ("service=a b=CHF", Some(r#"{ resource.service.name = "a" } && { .b = "CHF" }"#)),
            ("checkout duration>1s", Some(r#"{ contains("checkout") } && { duration > 1s }"#)),
            (r#"a="x && y" and b=z"#, Some(r#"{ .a = "x && y" } && { .b = "z" }"#)),
            ("service=a", None),
            ("a=x or b=y c=z", None),
            ("some text", None),
            (r#"{ .a = "x" && .b = "y" }"#, None),
        ] {
            assert_eq!(Reading::of(typed).across.as_deref(), expected, "{typed}");
        }
    }

    #[test]
    fn keys_get_their_scopes() {
        let fields = Reading::of("service, http.route,name").fields;
        assert_eq!(fields.as_deref(), Some("resource.service.name, .http.route, name"));
        assert_eq!(Reading::of(r#"span."a b""#).fields, None);
    }

    #[test]
    fn a_duration_without_a_unit_gets_a_hint() {
        for typed in ["{ duration > 1000 }", "duration>=1000"] {
            assert!(Reading::of(typed).hint.is_some_and(|hint| hint.ends_with(" 1000ms.")));
        }
        for typed in ["{ duration > 10ms }", "{ duration > 0 }", "{ span.duration > 5 }"] {
            assert_eq!(Reading::of(typed).hint, None, "{typed}");
        }
    }
}
