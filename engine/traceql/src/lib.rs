//! TraceQL: turns the text of a query into a validated syntax tree. It supports the whole language,
//! metrics included, and knows nothing of spans, schemas or plans. Begin with [`parse`] and the
//! tree in [`ast`].
//!
//! ```text
//! text → lexer → parser → fold → validate → Query (ast)
//! ```
//!
//! | module | job |
//! |---|---|
//! | `lexer`, `parser` | text to tokens to tree |
//! | `fold` | computes constant expressions; the evaluator uses the same arithmetic |
//! | `validate` | checks types, patterns and limits |
//! | [`ast`] | the tree |
//! | `visit`, `print` | finds the fields of a tree; prints it as TraceQL |
//! | `narrowing`, `readable` | derives searches from a query; prints them for people |
//! | `pattern` | regular expressions |
//! | `ids` | the spelling of ids |
//! | `lenient` | incomplete filters, for the tag endpoints |
//! | `caret` | faults and completion, for editors |
//! | `span_filter` | a filter over the spans of one trace |
//! | `diagnostic` | errors with their position |
//! | `synonyms` | names that people try, for advice in errors |
//! | `units`, `number_patterns` | durations without a unit and patterns that list numbers, for advice |
//!
//! Invariant TQ-1: the time for parsing grows linearly with the length of the query. Neither
//! parsing nor recursion over the tree can overflow the stack ([`ast::DEPTH_MAX`]).

pub mod ast;
mod caret;
mod diagnostic;
mod fold;
mod ids;
mod lenient;
mod lexer;
mod narrowing;
mod number_patterns;
mod parser;
mod pattern;
mod print;
mod readable;
mod span_filter;
mod synonyms;
mod units;
mod validate;
mod visit;

#[cfg(test)]
mod tests;

pub use ast::{
    Aggregate, AggregateFilter, ArithOp, AttributeScope, CompareOp, FieldExpr, FieldRef, Form,
    Hint, Intrinsic, Kind, MetricsExpr, MetricsFunction, OverTime, Pipeline, Query, QueryBody,
    Relation, SecondStage, SpansetExpr, SpansetOp, Stage, Static, Status,
};
pub use caret::{Expected, ExpectedKind, Fault, expected_at, fault};
pub use fold::{Computed, arith, compare, int_pow};
pub use ids::{SPAN_ID_DIGITS, TRACE_ID_DIGITS, padded_id};
pub use lenient::{condition_groups, tag_filter, values_filter};
pub use number_patterns::NumberPattern;
pub use pattern::{alternatives, compile_and_measure, compile_pattern, translate_pattern};
pub use print::GoDuration;
pub use readable::{escaped, quoted};
use skein_base::error::Result;
pub use span_filter::parse_span_filter;
pub use units::durations_without_unit;

/// Parses, folds and validates a query. Errors: `Invalid`. The message of a syntax error begins
/// with `parse error at line L, col C: ` and the words of Tempo; the next lines show the position
/// and what was expected. If the syntax is right but validation fails, the message is one line with
/// the wrong expression.
pub fn parse(query: &str) -> Result<Query> {
    let query = fold::fold_query(parser::parse_query(query)?);
    validate::validate_query(&query)?;
    Ok(query)
}

/// Parses the name of an attribute or intrinsic: `span.http.url`, `span."a b"`, `.foo`, `name`,
/// `span:name`. Errors: `Invalid`. The message begins with `failed to parse identifier NAME: parse
/// error at …`.
pub fn parse_identifier(name: &str) -> Result<FieldRef> {
    parser::parse_field_ref(name)
}
