//! Filters for the tag endpoints. Grafana sends them while the user still types, so they are often
//! incomplete. The usable conditions are applied and the rest is ignored.

use super::{
    ast::{AttributeScope, CompareOp, FieldExpr, FieldRef, Static},
    fold::fold,
    lexer::{Token, TokenKind, lex},
    parser::parse_field_expr,
    validate::validate_filter,
};

/// Returns the usable part of the first `{ … }` in `text`. Returns None if nothing restricts the
/// spans.
///
/// An unfinished condition counts as true. A condition is unfinished if its value is missing or an
/// empty text, if it has an unknown word, or if the types of its operands do not agree. Missing
/// closing brackets are added. Text after the first filter is ignored.
pub fn tag_filter(text: &str) -> Option<FieldExpr> {
    let tokens = lex(text);
    usable_part(text, spansets(&tokens).first()?, None)
}

/// Like [`tag_filter`], but for a request for the values of `asked`. Editors send the whole query
/// while the user types a value. So conditions on `asked` itself count as true; otherwise there
/// would be no values to suggest. The filter is the `{ … }` with such a condition, or the first one
/// if none has one. If several have one, the user may be typing in any of them, and nothing
/// restricts the spans.
pub fn values_filter(text: &str, asked: &FieldRef) -> Option<FieldExpr> {
    let tokens = lex(text);
    let spansets = spansets(&tokens);
    let mut typed = spansets.iter().filter(|spanset| {
        let mut fields = spanset.iter().filter_map(|token| {
            if let TokenKind::Field(field) = &token.kind { Some(field) } else { None }
        });
        fields.any(|field| may_be_same(field, asked))
    });
    let spanset = match (typed.next(), typed.next()) {
        (Some(_), Some(_)) => return None,
        (Some(only), None) => only,
        (None, _) => spansets.first()?,
    };
    usable_part(text, spanset, Some(asked))
}

/// Returns the tokens inside each `{ … }` of a query. Empty if the query does not begin with a
/// filter.
fn spansets(tokens: &[Token]) -> Vec<&[Token]> {
    let begins = tokens
        .iter()
        .position(|token| token.kind != TokenKind::Op("("))
        .filter(|&at| tokens[at].kind == TokenKind::Op("{"));
    let Some(begins) = begins else { return Vec::new() };
    let closes = |token: &Token| {
        matches!(token.kind, TokenKind::Op("}" | "|") | TokenKind::End | TokenKind::Error { .. })
    };
    let inside = |tokens: &'_ [Token]| tokens.iter().position(closes).unwrap_or(tokens.len());
    tokens[begins + 1..]
        .split(|token| token.kind == TokenKind::Op("{"))
        .map(|tokens| &tokens[..inside(tokens)])
        .collect()
}

/// Returns the usable part of the conditions in `spanset`, the tokens between two braces of `text`.
/// Conditions on `asked` count as true. Returns None if nothing restricts the spans.
pub(super) fn usable_part(
    text: &str,
    spanset: &[Token],
    asked: Option<&FieldRef>,
) -> Option<FieldExpr> {
    let expr = fold(parse_field_expr(text, repair(spanset.to_vec(), text.len())).ok()?);
    let usable = keep_usable(expr, asked);
    (usable != ALWAYS).then_some(usable)
}

/// The filter that every span passes.
const ALWAYS: FieldExpr = FieldExpr::Literal(Static::Bool(true));

/// Returns true if both may mean the same attribute. An attribute without a scope may be in any
/// scope.
fn may_be_same(field: &FieldRef, other: &FieldRef) -> bool {
    match (field, other) {
        (
            FieldRef::Attribute { scope, name },
            FieldRef::Attribute { scope: other_scope, name: other_name },
        ) => {
            name == other_name
                && (scope == other_scope || [scope, other_scope].contains(&&AttributeScope::Any))
        }
        _ => field == other,
    }
}

/// Returns the number of groups of `&&` conditions that `expr` has if it is written as such groups
/// joined by `||`. Stops at the largest number instead of overflowing.
pub fn condition_groups(expr: &FieldExpr) -> usize {
    match expr {
        FieldExpr::And(lhs, rhs) => condition_groups(lhs).saturating_mul(condition_groups(rhs)),
        FieldExpr::Or(lhs, rhs) => condition_groups(lhs).saturating_add(condition_groups(rhs)),
        _ => 1,
    }
}

/// Replaces unfinished conditions by `true` and closes open parentheses.
fn repair(tokens: Vec<Token>, end: usize) -> Vec<Token> {
    let at_end = |kind| Token { kind, start: end, end };
    let mut repaired: Vec<Token> = Vec::with_capacity(tokens.len() + 2);
    // The current condition: where it begins, and whether it has an unknown word, such as a text
    // without its quotes.
    let (mut begins, mut has_word) = (0, false);
    let mut outer = Vec::new();
    for token in tokens.into_iter().chain([at_end(TokenKind::End)]) {
        if matches!(token.kind, TokenKind::Op("&&" | "||" | ")") | TokenKind::End) {
            let unfinished = match repaired[begins..].last().map(|last| &last.kind) {
                None
                | Some(TokenKind::Op("=" | "!=" | "<" | "<=" | ">" | ">=" | "=~" | "!~" | "!")) => {
                    true
                }
                Some(_) => has_word,
            };
            if unfinished {
                repaired.truncate(begins);
                repaired.push(at_end(TokenKind::Literal(Static::Bool(true))));
            }
        }
        match token.kind {
            TokenKind::Op("(") => {
                repaired.push(token);
                outer.push((begins, has_word));
                (begins, has_word) = (repaired.len(), false);
            }
            TokenKind::Op(")") => {
                repaired.push(token);
                (begins, has_word) = outer.pop().unwrap_or((begins, false));
            }
            TokenKind::End => {
                repaired.extend(outer.iter().map(|_| at_end(TokenKind::Op(")"))));
                repaired.push(token);
                break;
            }
            TokenKind::Op("&&" | "||") => {
                repaired.push(token);
                (begins, has_word) = (repaired.len(), false);
            }
            _ => {
                has_word |= is_unknown_word(&token.kind);
                repaired.push(token);
            }
        }
    }
    repaired
}

fn is_unknown_word(token: &TokenKind) -> bool {
    match token {
        TokenKind::Ident(word) => !matches!(word.as_str(), "minInt" | "maxInt" | "contains"),
        TokenKind::Keyword(_) => true,
        _ => false,
    }
}

/// Returns `expr` with every unfinished condition replaced by `true`: conditions on `asked`,
/// comparisons with an empty text, and operands whose types do not agree.
fn keep_usable(expr: FieldExpr, asked: Option<&FieldRef>) -> FieldExpr {
    match expr {
        FieldExpr::And(lhs, rhs) => match (keep_usable(*lhs, asked), keep_usable(*rhs, asked)) {
            (lhs, ALWAYS) => lhs,
            (ALWAYS, rhs) => rhs,
            (lhs, rhs) => FieldExpr::And(Box::new(lhs), Box::new(rhs)),
        },
        FieldExpr::Or(lhs, rhs) => match (keep_usable(*lhs, asked), keep_usable(*rhs, asked)) {
            (ALWAYS, _) | (_, ALWAYS) => ALWAYS,
            (lhs, rhs) => FieldExpr::Or(Box::new(lhs), Box::new(rhs)),
        },
        condition => {
            let mut on_asked = false;
            condition.visit_fields(&mut |field| {
                on_asked |= asked.is_some_and(|asked| may_be_same(field, asked))
            });
            if on_asked || asks_for_nothing(&condition) || validate_filter(&condition).is_err() {
                ALWAYS
            } else {
                condition
            }
        }
    }
}

/// Returns true for `span.a = ""` and `span.a =~ ""`: the user has typed the quotes but not the
/// text yet.
fn asks_for_nothing(condition: &FieldExpr) -> bool {
    match condition {
        FieldExpr::Compare { op: CompareOp::Eq, lhs, rhs } => [lhs, rhs].into_iter().any(
            |side| matches!(&**side, FieldExpr::Literal(Static::String(text)) if text.is_empty()),
        ),
        FieldExpr::Match { negated: false, pattern, .. } => pattern.is_empty(),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::{super::parse_identifier, *};

    fn check(text: &str, asked: &str, expected: &str) {
        let printed = values_filter(text, &parse_identifier(asked).unwrap())
            .map_or("-".to_owned(), |expr| expr.to_string());
        assert_eq!(printed, expected, "{text}, values of {asked}");
    }

    #[test]
    fn the_value_being_typed_does_not_filter_its_completions() {
        let service = "resource.service.name";
        for value in
            ["", "\"\"", "\"fro\"", "\"fro", "fro", "fro-nt", "`fro`", "5", "5xx", "count", "error"]
        {
            check(&format!("{{ resource.service.name = {value} }}"), service, "-");
            check(
                &format!("{{ kind = server && resource.service.name = {value} }}"),
                service,
                "kind = server",
            );
            check(
                &format!("{{ kind = server && resource.service.name != {value} }}"),
                service,
                "kind = server",
            );
        }
        check("{ resource.service.name =~ \"fro|(\" && span.a = 1 }", service, "span.a = 1");
        check(
            "{ (resource.service.name = \"a\" || resource.service.name = \"\") && span.a = 1 }",
            service,
            "span.a = 1",
        );
        check("{ .service.name = \"fro\" && span.a = 1 }", service, "span.a = 1");
        check("{ resource.service.name = \"fro\" && span.a = 1 }", ".service.name", "span.a = 1");
        check("{ name = \"GET\" && span.a = 1 }", "span:name", "span.a = 1");
        // The same name in another scope is a different attribute.
        check("{ span.service.name = \"fro\" }", service, "span.service.name = `fro`");
        check("{ span.foo = }", "span.foo", "-");
    }

    #[test]
    fn the_filter_is_the_one_that_is_being_typed() {
        let service = "resource.service.name";
        check("{ span.a = 1 } && { span.b = 2 }", service, "span.a = 1");
        check(
            "{ span.a = 1 } >> { span.b = 2 && resource.service.name = \"\" }",
            service,
            "span.b = 2",
        );
        check(
            "{ span.a = 1 } | compare({ status = error && resource.service.name = \"\"",
            service,
            "status = error",
        );
        check(
            "{ span.a = 1 && resource.service.name = \"a\" } >> { span.b = 2 && resource.service.name = \"\" }",
            service,
            "-",
        );
    }
}
