//! Templates of labels and annotations. They know `{{ $labels.NAME }}` and `{{ $value }}`.

use serde::{Deserialize, Serialize};
use skein_base::error::{Error, Result};

use crate::labels::{Labels, label_name};

/// A text with places for the labels and the value of a result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Template {
    text: String,
    parts: Vec<Part>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Part {
    Text(String),
    Label(String),
    Value,
}

impl Template {
    /// Returns the text with its places filled. A label that the result lacks is empty.
    pub(crate) fn fill(&self, labels: &Labels, value: f64) -> String {
        let filled = self.parts.iter().map(|part| match part {
            Part::Text(text) => text.clone(),
            Part::Label(name) => labels.get(name).cloned().unwrap_or_default(),
            Part::Value => value_text(value),
        });
        filled.collect()
    }
}

/// Writes a number so that Prometheus and Rust read it back.
pub(crate) fn value_text(value: f64) -> String {
    match value {
        f64::INFINITY => "+Inf".to_owned(),
        f64::NEG_INFINITY => "-Inf".to_owned(),
        _ => value.to_string(),
    }
}

impl TryFrom<String> for Template {
    type Error = Error;

    fn try_from(text: String) -> Result<Self> {
        let (mut parts, mut rest) = (Vec::new(), text.as_str());
        while let Some((before, after)) = rest.split_once("{{") {
            let Some((inside, after)) = after.split_once("}}") else {
                return Err(Error::invalid("{{ has no }}"));
            };
            parts.extend([Part::Text(before.to_owned()), part(inside.trim())?]);
            rest = after;
        }
        parts.push(Part::Text(rest.to_owned()));
        Ok(Self { text, parts })
    }
}

impl From<Template> for String {
    fn from(template: Template) -> Self {
        template.text
    }
}

fn part(inside: &str) -> Result<Part> {
    let advice = match inside.strip_prefix("$labels.") {
        _ if inside == "$value" => return Ok(Part::Value),
        Some(name) if label_name(name) == name => return Ok(Part::Label(name.to_owned())),
        Some(name) if !name.is_empty() && !name.contains([' ', '|']) => {
            format!("write {{{{ $labels.{} }}}}", label_name(name))
        }
        _ => "templates know only {{ $labels.NAME }} and {{ $value }}".to_owned(),
    };
    Err(Error::invalid(format!("{{{{ {inside} }}}} is not known: {advice}")))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn parse(text: &str) -> Result<Template> {
        Template::try_from(text.to_owned())
    }

    #[test]
    fn labels_and_the_value_are_filled_in_once() {
        let labels = Labels::from([("a".to_owned(), "{{ $value }}".to_owned())]);
        let template = parse("{ {{$labels.a}}: {{ $value }}{{ $labels.b }} }}").unwrap();
        assert_eq!(template.fill(&labels, 0.25), "{ {{ $value }}: 0.25 }}");
        assert_eq!(parse("{{ $value }}").unwrap().fill(&labels, f64::INFINITY), "+Inf");
    }

    #[test]
    fn anything_else_is_an_error() {
        for (text, advice) in [
            ("{{ $value | humanize }}", "templates know only"),
            ("{{ $labels.a | title }}", "templates know only"),
            ("{{ $labels }}", "templates know only"),
            ("{{ $labels. }}", "templates know only"),
            ("{{ .Value }}", "templates know only"),
            ("{{ $labels.span.http.route }}", "write {{ $labels.span_http_route }}"),
            ("{{ $value", "has no }}"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.message().contains(advice), "{text}: {error}");
        }
    }
}
