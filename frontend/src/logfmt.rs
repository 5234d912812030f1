//! Parses the parameter `tags` of a search, such as `key=value key2="a value"`, and converts it to
//! TraceQL.

use skein_base::error::{Error, Result};

/// Parses logfmt pairs in their order. A key without `=` has an empty value. Errors: `Invalid`,
/// with the position counted from 1.
pub(crate) fn parse_tags(text: &str) -> Result<Vec<(String, String)>> {
    let bytes = text.as_bytes();
    let bad =
        |what: &str, at: usize| Error::invalid(format!("invalid tags: {what} at pos {}", at + 1));
    let mut tags: Vec<(String, String)> = Vec::new();
    let mut at = 0;
    while at < bytes.len() {
        if bytes[at] <= b' ' {
            at += 1;
            continue;
        }
        let key_end = at
            + bytes[at..]
                .iter()
                .take_while(|&&byte| byte > b' ' && byte != b'=' && byte != b'"')
                .count();
        let key = &text[at..key_end];
        if bytes.get(key_end) == Some(&b'"') {
            return Err(bad("unexpected '\"'", key_end));
        }
        if key.is_empty() {
            return Err(bad("unexpected '='", at));
        }
        at = key_end;
        let mut value = String::new();
        if bytes.get(at) == Some(&b'=') {
            at += 1;
            if bytes.get(at) == Some(&b'"') {
                let inside = &text[at + 1..];
                let length =
                    quoted_length(inside).ok_or_else(|| bad("unterminated quoted value", at))?;
                value = quoted_value(&inside[..length]);
                at += length + 2;
                if bytes.get(at).is_some_and(|&byte| byte > b' ') {
                    return Err(bad("unexpected character after a quoted value", at));
                }
            } else {
                let end = at + bytes[at..].iter().take_while(|&&byte| byte > b' ').count();
                value.push_str(&text[at..end]);
                if let Some(inside) = value.find(['=', '"']) {
                    return Err(bad(
                        &format!("unexpected '{}'", &value[inside..=inside]),
                        at + inside,
                    ));
                }
                at = end;
            }
        }
        if tags.iter().any(|(known, _)| known == key) {
            return Err(Error::invalid(format!("invalid tags: tag {key} has been set twice")));
        }
        tags.push((key.to_owned(), value));
    }
    Ok(tags)
}

/// Returns the length of a quoted value: up to the first quote without a backslash before it. If
/// there is none, up to the last quote, as in `"C:\Temp\"`.
fn quoted_length(text: &str) -> Option<usize> {
    let mut escaped = false;
    let ends = |byte: u8| {
        let ends = byte == b'"' && !escaped;
        escaped = byte == b'\\' && !escaped;
        ends
    };
    text.bytes().position(ends).or_else(|| text.rfind('"'))
}

/// Returns the value for the text between quotes. If a backslash begins no valid escape, as in
/// `"App\Jobs\nightly"`, the author did not think of escapes, and all backslashes are taken
/// literally. The only exception is `\"`.
fn quoted_value(text: &str) -> String {
    unescaped(text).unwrap_or_else(|| text.replace("\\\"", "\""))
}

/// Replaces the escapes of JSON. Returns None if a backslash begins no valid escape.
fn unescaped(text: &str) -> Option<String> {
    let (mut out, mut rest) = (String::with_capacity(text.len()), text);
    while let Some((plain, escape)) = rest.split_once('\\') {
        let letter = escape.chars().next()?;
        let (c, after) = match letter {
            '"' | '\\' | '/' | '\'' => (letter, &escape[1..]),
            'n' => ('\n', &escape[1..]),
            'r' => ('\r', &escape[1..]),
            't' => ('\t', &escape[1..]),
            'b' => ('\u{8}', &escape[1..]),
            'f' => ('\u{c}', &escape[1..]),
            _ => unicode_escape(escape)?,
        };
        out.push_str(plain);
        out.push(c);
        rest = after;
    }
    out.push_str(rest);
    Some(out)
}

/// Reads an escape such as `u00e9` at the start of `text`. Returns its character and the rest.
/// Characters beyond 16 bits have two such escapes.
fn unicode_escape(text: &str) -> Option<(char, &str)> {
    let unit = |text: &str| {
        let digits = text.strip_prefix('u')?.get(..4)?;
        digits
            .bytes()
            .all(|byte| byte.is_ascii_hexdigit())
            .then(|| u16::from_str_radix(digits, 16).ok())
            .flatten()
    };
    let (first, after) = (unit(text)?, &text[5..]);
    let second = after.strip_prefix('\\').and_then(unit);
    let c = char::decode_utf16([first].into_iter().chain(second))
        .next()?
        .unwrap_or(char::REPLACEMENT_CHARACTER);
    Some((c, if c.len_utf16() == 2 { &after[6..] } else { after }))
}

/// Returns a TraceQL query for traces in which every tag occurs in some span and whose duration is
/// within the limits, both included. A limit of 0 means none.
pub(crate) fn to_traceql<'a>(
    tags: impl IntoIterator<Item = (&'a str, &'a str)>,
    min_ms: u32,
    max_ms: u32,
) -> String {
    let mut parts: Vec<String> =
        tags.into_iter().map(|(key, value)| condition(key, value)).collect();
    if min_ms > 0 {
        parts.push(format!("{{ traceDuration >= {min_ms}ms }}"));
    }
    if max_ms > 0 {
        parts.push(format!("{{ traceDuration <= {max_ms}ms }}"));
    }
    if parts.is_empty() { "{ }".into() } else { parts.join(" && ") }
}

fn condition(key: &str, value: &str) -> String {
    let contains = |field: &str| {
        format!("{{ {field} =~ {} }}", quoted(&format!("(?s).*{}.*", regex::escape(value))))
    };
    match key {
        "root.name" => contains("rootName"),
        "root.service.name" => contains("rootServiceName"),
        "service.name" => contains("resource.service.name"),
        "name" => contains("name"),
        "status.code" => format!(
            "{{ status = {} }}",
            if matches!(value, "ok" | "error") { value } else { "unset" }
        ),
        _ => {
            let key = quoted(key);
            let mut values = vec![quoted(value)];
            // Attributes such as `http.status_code` are integers, while a tag is always text.
            if value.parse::<i64>().is_ok_and(|number| number.to_string() == value) {
                values.push(value.to_owned());
            }
            let either: Vec<String> = values
                .iter()
                .flat_map(|value| {
                    [format!("span.{key} = {value}"), format!("resource.{key} = {value}")]
                })
                .collect();
            format!("{{ {} }}", either.join(" || "))
        }
    }
}

/// Returns `text` as a TraceQL string. The same form is valid for quoted attribute names, which
/// only have these two escapes.
pub(crate) fn quoted(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + 2);
    out.push('"');
    for c in text.chars() {
        match c {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            c => out.push(c),
        }
    }
    out.push('"');
    out
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn pairs_are_read() {
        let check = |text: &str, expected: &[(&str, &str)]| {
            let expected: Vec<(String, String)> =
                expected.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
            assert_eq!(parse_tags(text).unwrap(), expected, "{text}");
        };
        check("", &[]);
        check("a=b", &[("a", "b")]);
        check("  a=b   c=d ", &[("a", "b"), ("c", "d")]);
        check(r#"a="b c" d="x\"y\\z\u00e9""#, &[("a", "b c"), ("d", "x\"y\\zé")]);
        check("flag a=", &[("flag", ""), ("a", "")]);
        check("é=ü", &[("é", "ü")]);
        check("a=\"b\nc\td\"", &[("a", "b\nc\td")]);
        check(r#"a="b\nc" d="\ud83d\ude00\ud83d""#, &[("a", "b\nc"), ("d", "😀\u{fffd}")]);
    }

    #[test]
    fn backslashes_that_are_no_escapes_are_meant() {
        let check = |text: &str, expected: &str| {
            assert_eq!(parse_tags(text).unwrap(), [("a".to_owned(), expected.to_owned())], "{text}")
        };
        check(r"a=App\Jobs\new", r"App\Jobs\new");
        check(r#"a="App\Jobs""#, r"App\Jobs");
        check(r#"a="App\\Jobs""#, r"App\Jobs");
        check(r#"a="App\Jobs\nightly""#, r"App\Jobs\nightly");
        check(r#"a="C:\Temp\""#, r"C:\Temp\");
        check(r#"a="\d+ \"x\"""#, r#"\d+ "x""#);
        check(r#"a="\u12""#, r"\u12");
    }

    #[test]
    fn mistakes_are_named_with_their_position() {
        let check = |text: &str, expected: &str| {
            assert_eq!(parse_tags(text).unwrap_err().message(), expected, "{text}")
        };
        check("=b", "invalid tags: unexpected '=' at pos 1");
        check("a=b=c", "invalid tags: unexpected '=' at pos 4");
        check("a=\"b", "invalid tags: unterminated quoted value at pos 3");
        check("a\"b=c", "invalid tags: unexpected '\"' at pos 2");
        check("a=1 a=2", "invalid tags: tag a has been set twice");
    }

    #[test]
    fn tags_become_spansets_that_the_trace_must_have() {
        let check = |tags: &[(&str, &str)], min, max, expected: &str| {
            assert_eq!(to_traceql(tags.iter().copied(), min, max), expected)
        };
        check(&[], 0, 0, "{ }");
        check(&[], 100, 200, "{ traceDuration >= 100ms } && { traceDuration <= 200ms }");
        check(&[("service.name", "a.b")], 0, 0, r#"{ resource.service.name =~ "(?s).*a\\.b.*" }"#);
        check(
            &[("name", "GET"), ("status.code", "what")],
            0,
            0,
            r#"{ name =~ "(?s).*GET.*" } && { status = unset }"#,
        );
        check(&[("k\"", "v")], 0, 0, r#"{ span."k\"" = "v" || resource."k\"" = "v" }"#);
        check(
            &[("c", "200")],
            0,
            0,
            r#"{ span."c" = "200" || resource."c" = "200" || span."c" = 200 || resource."c" = 200 }"#,
        );
        check(&[("c", "007")], 0, 0, r#"{ span."c" = "007" || resource."c" = "007" }"#);
    }
}
