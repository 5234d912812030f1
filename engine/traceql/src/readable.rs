//! Prints searches as people write them: with double quotes, and without needless parentheses. The
//! text parses to a search with the same meaning.

use super::{
    ast::{FieldExpr, Pipeline, SpansetExpr, Stage, Static},
    print::holds_pipeline,
};

/// Returns a string literal in double quotes.
pub fn quoted(text: &str) -> String {
    let escaped = text.replace('\\', "\\\\").replace('"', "\\\"");
    format!("\"{}\"", escaped.replace('\n', "\\n").replace('\r', "\\r"))
}

/// Returns a regular expression that matches `text`.
pub fn escaped(text: &str) -> String {
    let mut pattern = String::new();
    for character in text.chars() {
        if r"\.+*?()|[]{}^$".contains(character) {
            pattern.push('\\');
        }
        pattern.push(character);
    }
    pattern
}

impl Pipeline {
    /// Returns its text for people.
    pub fn readable(&self) -> String {
        let stage = |stage: &Stage| match stage {
            Stage::Spansets(it) => spansets(it),
            other => other.to_string(),
        };
        Vec::from_iter(self.stages.iter().map(stage)).join(" | ")
    }
}

fn spansets(expr: &SpansetExpr) -> String {
    match expr {
        SpansetExpr::Filter(FieldExpr::Literal(Static::Bool(true))) => "{ }".to_owned(),
        SpansetExpr::Filter(filter) => format!("{{ {} }}", condition(filter)),
        SpansetExpr::Pipeline(pipeline) => format!("({})", pipeline.readable()),
        SpansetExpr::Binary { op, lhs, rhs } => {
            let operand = |operand: &SpansetExpr| match operand {
                SpansetExpr::Pipeline(_) => spansets(operand),
                SpansetExpr::Filter(_) if !holds_pipeline(expr) => spansets(operand),
                _ => format!("({})", spansets(operand)),
            };
            format!("{} {} {}", operand(lhs), op.as_str(), operand(rhs))
        }
    }
}

fn condition(expr: &FieldExpr) -> String {
    let operand = |operand: &FieldExpr| match (expr, operand) {
        (FieldExpr::And(..), FieldExpr::Or(..))
        | (FieldExpr::Or(..), FieldExpr::And(..))
        | (_, FieldExpr::Not(_)) => format!("({})", condition(operand)),
        _ => condition(operand),
    };
    match expr {
        FieldExpr::And(lhs, rhs) => format!("{} && {}", operand(lhs), operand(rhs)),
        FieldExpr::Or(lhs, rhs) => format!("{} || {}", operand(lhs), operand(rhs)),
        FieldExpr::Compare { op, lhs, rhs } => match (&**lhs, &**rhs) {
            (FieldExpr::Field(field), FieldExpr::Literal(Static::String(text))) => {
                format!("{field} {} {}", op.as_str(), quoted(text))
            }
            _ => expr.to_string(),
        },
        FieldExpr::Match { negated, lhs, pattern } if matches!(**lhs, FieldExpr::Field(_)) => {
            format!("{lhs} {} {}", if *negated { "!~" } else { "=~" }, quoted(pattern))
        }
        _ => expr.to_string(),
    }
}
