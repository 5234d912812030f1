//! Helps an editor while a user types a query: finds the first mistake, and the words that the
//! grammar allows at the cursor.

use std::ops::Range;

use super::{
    ast::{FieldExpr, FieldRef, INTRINSICS, Intrinsic},
    diagnostic::Diagnostic,
    lenient::usable_part,
    lexer::{CONSTANT_WORDS, Token, TokenKind, is_name_char, lex, stage_words},
    parse,
    parser::syntax_error,
};

/// A fault of a query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// The bytes of the wrong token. None if the query is wrong as a whole, for example because the
    /// types of its operands do not agree.
    pub place: Option<Range<usize>>,
    /// The message, in the words of Tempo.
    pub message: String,
    /// Advice for the user, such as the expected word or a name that is spelled alike. Empty if
    /// there is none.
    pub advice: String,
}

/// Returns the first fault of `query`, or None if it is valid.
pub fn fault(query: &str) -> Option<Fault> {
    if let Some(Diagnostic { start, end, detail, note }) = syntax_error(query) {
        return Some(Fault { place: Some(start..end), message: detail, advice: note });
    }
    let error = parse(query).err()?;
    Some(Fault { place: None, message: error.to_string(), advice: String::new() })
}

/// The words that the grammar allows at the cursor.
#[derive(Debug, Clone, PartialEq)]
pub struct Expected {
    /// The bytes of the word at the caret. A completion replaces them.
    pub place: Range<usize>,
    /// The kind of word.
    pub kind: ExpectedKind,
    /// The words of the language that fit. Attributes and their values are not among them, because
    /// only the data have these.
    pub words: Vec<&'static str>,
    /// The finished conditions before the word in the same braces. An editor can use them as the
    /// filter when it asks for fitting names or values. None if nothing restricts the spans there.
    pub before: Option<FieldExpr>,
}

/// A kind of word.
#[derive(Debug, Clone, PartialEq)]
pub enum ExpectedKind {
    /// An attribute or intrinsic.
    Field,
    /// A value of this field.
    Value(FieldRef),
    /// An operator.
    Operator,
    /// A function behind `|`.
    Stage,
}

const COMPARISONS: [&str; 8] = ["=", "!=", "=~", "!~", ">", ">=", "<", "<="];
const JOINS: [&str; 2] = ["&&", "||"];
const SPANSET_OPERATORS: [&str; 7] = ["|", "&&", "||", ">>", ">", "<<", "~"];

/// Returns what can stand at byte `caret` of `query`. Returns None where nothing can be completed.
pub fn expected_at(query: &str, caret: usize) -> Option<Expected> {
    let caret = query.floor_char_boundary(caret);
    let mut tokens = lex(&query[..caret]);
    tokens.retain(|token| token.kind != TokenKind::End);
    let is_word = |token: &Token| token.end >= caret && !matches!(token.kind, TokenKind::Op(_));
    // A text without its closing quote is an error token. It begins at the opening quote, but may
    // end before the caret.
    let word = tokens
        .pop_if(|token| is_word(token) || matches!(token.kind, TokenKind::Error { .. }))
        .map_or(caret, |token| token.start);
    let place = word..word_end(query, word, caret);
    let braces = |token: &Token| matches!(token.kind, TokenKind::Op("{" | "}"));
    let expected =
        |kind, words, before| Some(Expected { place: place.clone(), kind, words, before });
    let Some(open) =
        tokens.iter().rposition(braces).filter(|&at| tokens[at].kind == TokenKind::Op("{"))
    else {
        return match outside(&tokens)? {
            ExpectedKind::Field => expected(ExpectedKind::Field, intrinsics(), None),
            ExpectedKind::Stage => expected(ExpectedKind::Stage, stage_words().collect(), None),
            kind => expected(kind, SPANSET_OPERATORS.to_vec(), None),
        };
    };
    let terms = &tokens[open + 1..];
    let before = |terms: &[Token]| usable_part(query, terms, None);
    match terms {
        [] => expected(ExpectedKind::Field, intrinsics(), None),
        [.., Token { kind: TokenKind::Op("&&" | "||" | "(" | "!"), .. }] => {
            expected(ExpectedKind::Field, intrinsics(), before(terms))
        }
        [
            others @ ..,
            Token { kind: TokenKind::Field(field), .. },
            Token { kind: TokenKind::Op(op), .. },
        ] if COMPARISONS.contains(op) => {
            expected(ExpectedKind::Value(field.clone()), constants(field), before(others))
        }
        [.., Token { kind: TokenKind::Op(")"), .. }] => {
            expected(ExpectedKind::Operator, JOINS.to_vec(), None)
        }
        [.., Token { kind: TokenKind::Op(_), .. }] => None,
        [.., Token { kind: TokenKind::Op(op), .. }, _] if COMPARISONS.contains(op) => {
            expected(ExpectedKind::Operator, JOINS.to_vec(), None)
        }
        _ => expected(ExpectedKind::Operator, [&COMPARISONS[..], &JOINS[..]].concat(), None),
    }
}

/// Returns the kind of word that can follow `tokens`, which end outside of braces.
fn outside(tokens: &[Token]) -> Option<ExpectedKind> {
    let mut open = Vec::new();
    for (at, token) in tokens.iter().enumerate() {
        match token.kind {
            TokenKind::Op("(") => open.push(at),
            TokenKind::Op(")") => drop(open.pop()),
            _ => {}
        }
    }
    let function = open.last().and_then(|&at| tokens.get(at.checked_sub(1)?));
    match (&tokens.last()?.kind, function.map(|token| &token.kind)) {
        // The arguments of `by (`, `select (`, `avg(` and similar functions are fields.
        (TokenKind::Op("(" | ","), Some(TokenKind::Keyword(word)))
            if !["compare", "with"].contains(word) =>
        {
            Some(ExpectedKind::Field)
        }
        (TokenKind::Op("|"), _) => Some(ExpectedKind::Stage),
        (TokenKind::Op("}" | ")"), None) => Some(ExpectedKind::Operator),
        _ => None,
    }
}

/// Returns the end of the word that begins at `start` and contains `caret`.
fn word_end(query: &str, start: usize, caret: usize) -> usize {
    let rest = &query[caret..];
    if query[start..caret].starts_with(['"', '`']) {
        // The text goes on to the next quote in the line. But if there is none, or if `&&` or `||`
        // stands before it, the current text has no closing quote yet and ends at the caret.
        let quote = &query[start..start + 1];
        let text = rest.split('\n').next().unwrap_or_default();
        return match text.find(quote) {
            Some(end) if !JOINS.iter().any(|join| text[..end].contains(join)) => caret + end + 1,
            _ => caret,
        };
    }
    caret + rest.find(|c| !is_name_char(c)).unwrap_or(rest.len())
}

/// Returns the names of all intrinsics except those of nested sets, which only Grafana uses, and
/// `parent`, which is always refused.
fn intrinsics() -> Vec<&'static str> {
    let for_people = |intrinsic: &Intrinsic| {
        !matches!(
            intrinsic,
            Intrinsic::NestedSetLeft
                | Intrinsic::NestedSetRight
                | Intrinsic::NestedSetParent
                | Intrinsic::Parent
        )
    };
    INTRINSICS
        .iter()
        .map(|(intrinsic, ..)| *intrinsic)
        .filter(for_people)
        .map(Intrinsic::as_str)
        .collect()
}

/// Returns the constants that `field` can be compared with.
fn constants(field: &FieldRef) -> Vec<&'static str> {
    let words = CONSTANT_WORDS.iter().map(|(word, _)| *word);
    match field {
        FieldRef::Intrinsic(Intrinsic::Status) => words.skip(2).take(3).collect(),
        FieldRef::Intrinsic(Intrinsic::Kind) => words.skip(5).collect(),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_fault_has_the_place_of_its_token() {
        assert_eq!(fault("{ status = error } | rate()"), None);
        let found = fault("{ name = \"ä\" && status = eror }").unwrap();
        let start = "{ name = \"ä\" && status = ".len();
        assert_eq!(found.place, Some(start..start + 4));
        assert_eq!(found.message, "unknown identifier: eror");
        assert!(found.advice.contains("error"), "{found:?}");
        let types = fault("{ duration = \"a\" }").unwrap();
        assert!(types.place.is_none() && !types.message.is_empty(), "{types:?}");
    }

    /// Checks what can stand at `^`: the word there, its kind, and the conditions before it.
    fn check(text: &str, expected: &str) {
        let caret = text.find('^').unwrap();
        let query = text.replace('^', "");
        let shown = expected_at(&query, caret).map_or("-".to_owned(), |found| {
            let kind = match &found.kind {
                ExpectedKind::Field => "field".to_owned(),
                ExpectedKind::Value(field) => format!("value of {field}"),
                ExpectedKind::Operator => "operator".to_owned(),
                ExpectedKind::Stage => "stage".to_owned(),
            };
            let before = found.before.map(|before| format!(" with {before}")).unwrap_or_default();
            format!("[{}] {kind}{before}", &query[found.place])
        });
        assert_eq!(shown, expected, "{text}");
    }

    #[test]
    fn completions_fit_the_place_of_the_caret() {
        check("{ ^", "[] field");
        check("{ na^ }", "[na] field");
        check("{ span.ht^tp.route = 1 }", "[span.http.route] field");
        check("{ kind = server && ^ }", "[] field with kind = server");
        check("{ kind = server || ^ }", "[] field");
        check("{ status = ^ }", "[] value of status");
        check("{ status = er^ror }", "[error] value of status");
        check("{ kind = server && name = \"POST /^", "[\"POST /] value of name with kind = server");
        check("{ name = \"POST ^/\" }", "[\"POST /\"] value of name");
        check("{ name = \"POST ^ && kind = \"a\" }", "[\"POST ] value of name");
        check("{ span.\"a b\" = ^ }", "[] value of span.\"a b\"");
        check("{ name ^ }", "[] operator");
        check("{ status = error ^ }", "[] operator");
        check("{ } ^", "[] operator");
        check("{ } | ^", "[] stage");
        check("{ } | ra^", "[ra] stage");
        check("{ } | rate() by (^)", "[] field");
        check("{ } | quantile_over_time(dur^, .9)", "[dur] field");
        check("{ } >> { ^ }", "[] field");
        check("{ } | compare({ status = ^ })", "[] value of status");
        check("^", "-");
        check("{ a = 1 + ^ }", "-");
    }

    #[test]
    fn completed_constants_fit_the_field() {
        let words = |query: &str| expected_at(query, query.len()).unwrap().words;
        assert_eq!(words("{ status = "), ["error", "ok", "unset"]);
        assert!(words("{ kind = ").contains(&"server"));
        assert!(words("{ name = ").is_empty());
        assert!(words("{ ").contains(&"duration") && words("{ } | ").contains(&"rate"));
    }
}
