//! Interprets the tag name in a request for attribute values.
//!
//! Tag names are listed without quotes, with any characters. Clients send them back in several
//! ways: with a scope, in quotes, or escaped once too often. So there may be several readings. The
//! most likely one comes first, and the next one is used if it has no values.

use skein_base::error::{Error, Result};
use skein_traceql::{AttributeScope, FieldRef, parse_identifier};

use crate::{http::unescaped, service::tags::INTRINSICS};

/// The scopes of attributes that can have values.
const SCOPES: [AttributeScope; 6] = [
    AttributeScope::Any,
    AttributeScope::Span,
    AttributeScope::Resource,
    AttributeScope::Event,
    AttributeScope::Link,
    AttributeScope::Instrumentation,
];

/// The possible readings as TraceQL. Each field occurs once.
#[derive(Default)]
struct Readings(Vec<(FieldRef, String)>);

impl Readings {
    fn add(&mut self, field: FieldRef, text: String) {
        if !self.0.iter().any(|(known, _)| *known == field) {
            self.0.push((field, text));
        }
    }

    fn add_attribute(&mut self, scope: AttributeScope, name: &str) {
        let field = FieldRef::Attribute { scope, name: name.to_owned() };
        let text = field.to_string();
        self.add(field, text);
    }

    fn add_identifier(&mut self, text: &str) {
        if let Ok(field) = parse_identifier(text) {
            self.add(field, text.to_owned());
        }
    }

    fn texts(self) -> Vec<String> {
        self.0.into_iter().map(|(_, text)| text).collect()
    }
}

/// Returns the readings of a name with a scope, such as `span."a b"`. The quotes may be missing.
/// Errors: `Invalid`, with the same text as Tempo.
pub(crate) fn scoped(tag: &str) -> Result<Vec<String>> {
    check(tag)?;
    let mut readings = Readings::default();
    for tag in [tag, &unescaped(tag)] {
        readings.add_identifier(tag);
        for scope in SCOPES {
            if let Some(name) = tag.strip_prefix(scope.prefix()) {
                readings.add_attribute(scope, name);
            }
        }
    }
    if readings.0.is_empty() {
        parse_identifier(tag).map_err(|error| error.context("please provide a valid tagName"))?;
    }
    Ok(readings.texts())
}

/// Returns the readings of a name without a scope. Errors: `Invalid` for an empty name.
pub(crate) fn flat(tag: &str) -> Result<Vec<String>> {
    check(tag)?;
    let mut readings = Readings::default();
    for tag in [tag, &unescaped(tag)] {
        match tag {
            "root.name" => readings.add_identifier("rootName"),
            "root.service.name" => readings.add_identifier("rootServiceName"),
            name if INTRINSICS.contains(&name) => readings.add_identifier(name),
            _ => {}
        }
        // `Any` covers attributes of spans and resources.
        for scope in [
            AttributeScope::Any,
            AttributeScope::Event,
            AttributeScope::Link,
            AttributeScope::Instrumentation,
        ] {
            readings.add_attribute(scope, tag);
        }
        readings.add_identifier(tag);
    }
    Ok(readings.texts())
}

fn check(tag: &str) -> Result<()> {
    if tag.is_empty() { Err(Error::invalid("please provide a non-empty tagName")) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn scoped_names_are_read_in_the_form_of_the_list() {
        let check =
            |tag: &str, expected: &[&str]| assert_eq!(scoped(tag).unwrap(), expected, "{tag}");
        check("span.http.url", &["span.http.url"]);
        check("span:name", &["span:name"]);
        check(".a", &[".a"]);
        check("span.a b", &["span.\"a b\""]);
        check("span.\"a b\"", &["span.\"a b\"", "span.\"\\\"a b\\\"\""]);
        check("span.a%20b", &["span.a%20b", "span.\"a b\""]);
        check("span.quo\"te", &["span.\"quo\\\"te\""]);
        check("resource.back\\slash", &["resource.back\\slash"]);
        check("event.a(b)", &["event.\"a(b)\""]);
        check("span.", &["span.\"\""]);
        let error = scoped("app.user.id").unwrap_err();
        assert!(
            error.message().starts_with(
                "please provide a valid tagName: failed to parse identifier app.user.id: "
            ),
            "{error}"
        );
        assert_eq!(scoped("").unwrap_err().message(), "please provide a non-empty tagName");
    }

    #[test]
    fn a_name_without_a_scope_is_looked_for_in_all() {
        let check =
            |tag: &str, expected: &[&str]| assert_eq!(flat(tag).unwrap(), expected, "{tag}");
        check("a b", &[".\"a b\"", "event.\"a b\"", "link.\"a b\"", "instrumentation.\"a b\""]);
        check("name", &["name", ".name", "event.name", "link.name", "instrumentation.name"]);
        assert_eq!(
            flat("root.service.name").unwrap()[..2],
            ["rootServiceName", ".root.service.name"]
        );
        assert_eq!(flat("resource.service.name").unwrap().last().unwrap(), "resource.service.name");
        assert_eq!(
            flat("a%2Fb").unwrap()[..5],
            [".a%2Fb", "event.a%2Fb", "link.a%2Fb", "instrumentation.a%2Fb", ".a/b"]
        );
    }
}
