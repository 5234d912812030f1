//! `LIKE` and `ILIKE` as patterns of TraceQL. These are compiled once per process, and the usual ones
//! need no regular expression. Arrow compiles its pattern again for each batch.

use arrow::{
    array::{Array, ArrayRef},
    buffer::BooleanBuffer,
    datatypes::DataType,
};
use datafusion::physical_expr::expressions::{CastExpr, Column, LikeExpr, Literal};
use skein_base::error::Result;
use skein_eval::{Frame, matcher::Matcher};
use skein_spans::read::Texts;
use skein_traceql::{FieldExpr, Static};

use super::RowExpression;
use crate::columns::SqlType;

/// A pattern for the texts of one column.
#[derive(Debug, Clone)]
pub(super) struct Like {
    pattern: String,
    /// The pattern with `%` for each `_`, if it has one. This needs no regular expression, and drops
    /// most texts. Names such as `updated_at` make `_` frequent.
    rough: Option<String>,
    negated: bool,
}

impl Like {
    /// Returns the pattern if `expression` matches a column of texts with a constant.
    pub(super) fn of(expression: &RowExpression) -> Option<Self> {
        let like = expression.expr().downcast_ref::<LikeExpr>()?;
        let matched = match like.expr().downcast_ref::<CastExpr>() {
            Some(cast) if matches!(cast.cast_type(), DataType::Utf8 | DataType::Utf8View) => {
                cast.expr()
            }
            _ => like.expr(),
        };
        let column = expression.columns().get(matched.downcast_ref::<Column>()?.index())?;
        let text = like.pattern().downcast_ref::<Literal>()?.value().try_as_str()??;
        let flags = if like.case_insensitive() { "(?i)" } else { "" };
        let pattern = format!("{flags}{}", pattern_of(text, "."));
        let rough = Some(pattern_of(text, ".*")).filter(|it| flags.is_empty() && *it != pattern);
        let is_text = matches!(column.kind, SqlType::Dictionary | SqlType::Text | SqlType::Hex);
        // TraceQL refuses some very long patterns that Arrow accepts.
        let compiles = |pattern: &String| Matcher::of(pattern).is_ok();
        (is_text && compiles(&pattern)).then(|| Self {
            pattern,
            rough: rough.filter(compiles),
            negated: like.negated(),
        })
    }

    /// Returns the pattern, unless the condition is that it does not match.
    pub(super) fn required_pattern(&self) -> Option<&str> {
        (!self.negated).then_some(self.pattern.as_str())
    }

    /// Returns for which of `texts` the condition is true. Errors: `Exhausted`, `Data`.
    pub(super) fn holds(&self, texts: &ArrayRef, frame: &Frame) -> Result<BooleanBuffer> {
        // The ids of SQL have all their digits, so they are matched like any text.
        let matcher = |pattern: &str| frame.matcher(&FieldExpr::Literal(Static::Nil), pattern);
        let (exact, rough) =
            (matcher(&self.pattern)?, self.rough.as_deref().map(matcher).transpose()?);
        let passes = |text: &str| {
            let is_match =
                rough.as_ref().is_none_or(|it| it.is_match(text)) && exact.is_match(text);
            is_match != self.negated
        };
        let rows = texts.len();
        Ok(match Texts::of(texts)? {
            Texts::Dictionary(dictionary, entries) if entries.len() <= rows => {
                let entries: Vec<bool> = entries.iter().map(|it| it.is_some_and(passes)).collect();
                let keys = dictionary.keys();
                let passes = |row| keys.is_valid(row) && entries[keys.value(row) as usize];
                BooleanBuffer::collect_bool(rows, passes)
            }
            texts => BooleanBuffer::collect_bool(rows, |row| texts.get(row).is_some_and(passes)),
        })
    }
}

/// Translates the pattern `like`, with `any_one` in the place of `_`.
pub(crate) fn pattern_of(like: &str, any_one: &str) -> String {
    let mut pattern = String::new();
    let mut characters = like.chars();
    while let Some(character) = characters.next() {
        let plain = match character {
            '%' | '_' => {
                pattern.push_str(if character == '%' { ".*" } else { any_one });
                continue;
            }
            // A backslash at the end stands for itself.
            '\\' => characters.next().unwrap_or('\\'),
            other => other,
        };
        if r"\.+*?()|[]{}^$".contains(plain) {
            pattern.push('\\');
        }
        pattern.push(plain);
    }
    pattern
}
