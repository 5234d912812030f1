//! `LIKE` and `ILIKE` as patterns of TraceQL. These are compiled once per process, and the usual ones
//! need no regular expression. Arrow compiles its pattern again for each batch.

use arrow::{array::ArrayRef, buffer::BooleanBuffer, datatypes::DataType};
use datafusion::physical_expr::expressions::{CastExpr, Column, LikeExpr, Literal};
use skein_base::error::Result;
use skein_eval::{Frame, matcher::Matcher, vector::Vector};
use skein_spans::read::{Texts, Typed};
use skein_traceql::{FieldExpr, Static};

use super::RowExpression;
use crate::sql::columns::SqlType;

/// A pattern for the texts of one column.
#[derive(Debug, Clone)]
pub(super) struct Like {
    pattern: String,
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
        let pattern = pattern_of(text, like.case_insensitive());
        let is_text = matches!(column.kind, SqlType::Dictionary | SqlType::Text | SqlType::Hex);
        // TraceQL refuses some very long patterns that Arrow accepts.
        (is_text && Matcher::of(&pattern).is_ok())
            .then(|| Self { pattern, negated: like.negated() })
    }

    /// Returns for which of `texts` the condition is true. Errors: `Exhausted`, `Data`.
    pub(super) fn holds(&self, texts: &ArrayRef, frame: &Frame) -> Result<BooleanBuffer> {
        // The ids of SQL have all their digits, so they are matched like any text.
        let matcher = frame.matcher(&FieldExpr::Literal(Static::Nil), &self.pattern)?;
        Ok(Vector::Typed(Typed::Text(Texts::of(texts)?)).matches(&matcher, self.negated))
    }
}

fn pattern_of(like: &str, ignores_case: bool) -> String {
    let mut pattern = String::from(if ignores_case { "(?i)" } else { "" });
    let mut characters = like.chars();
    while let Some(character) = characters.next() {
        let plain = match character {
            '%' | '_' => {
                pattern.push_str(if character == '%' { ".*" } else { "." });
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
