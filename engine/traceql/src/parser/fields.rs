//! Parses field expressions: the conditions and values inside braces.

use super::{
    Deep, LEVEL_ADD, LEVEL_COMPARE, LEVEL_NOT, PATTERNS_MAX, Parsed, Parser, arith_level, arith_op,
    compare_op,
};
use crate::{
    ast::{CONTAINS, FieldExpr, FieldRef, Static},
    diagnostic::{Diagnostic, nearest},
    lexer::{Token, TokenKind, field_words, is_name_char, scope_words},
    synonyms,
};

impl Parser<'_> {
    pub(super) fn field_expr(&mut self) -> Parsed<Deep<FieldExpr>> {
        let mut expr = self.field_operators(LEVEL_COMPARE)?;
        loop {
            let op = self.peek_op();
            if !matches!(op, "&&" | "||") {
                return Ok(expr);
            }
            let mut terms = vec![expr];
            while self.take_op(op) {
                terms.push(self.field_operators(LEVEL_COMPARE)?);
            }
            expr =
                self.join_chain(terms, if op == "&&" { FieldExpr::And } else { FieldExpr::Or })?;
        }
    }

    fn field_operators(&mut self, level_min: u8) -> Parsed<Deep<FieldExpr>> {
        let mut lhs = self.field_operand()?;
        loop {
            let op = self.peek_op();
            let level = match op {
                "=~" | "!~" => LEVEL_COMPARE,
                op if compare_op(op).is_some() => LEVEL_COMPARE,
                op if arith_op(op).is_some() => arith_level(op),
                _ => return Ok(lhs),
            };
            if level < level_min {
                return Ok(lhs);
            }
            self.advance();
            if matches!(op, "=" | "!=") && self.peek().kind == TokenKind::Nil {
                self.advance();
                lhs = self.check_depth(lhs.map(if op == "=" {
                    FieldExpr::Missing
                } else {
                    FieldExpr::Exists
                }))?;
                continue;
            }
            let rhs_at = self.at;
            let rhs = match op {
                "^" => self.deeper(|parser| parser.field_operators(level))?,
                _ => self.field_operators(level + 1)?,
            };
            let joined = match (op, compare_op(op), arith_op(op)) {
                ("=~" | "!~", ..) => self.pattern_match(op == "!~", lhs, rhs),
                (_, Some(op), _) => lhs.join(rhs, |lhs, rhs| FieldExpr::Compare { op, lhs, rhs }),
                (_, _, Some(op)) => lhs.join(rhs, |lhs, rhs| FieldExpr::Arith { op, lhs, rhs }),
                _ => return self.unexpected_at(rhs_at, "", ""),
            };
            lhs = self.check_depth(joined)?;
        }
    }

    fn pattern_match(
        &mut self,
        negated: bool,
        lhs: Deep<FieldExpr>,
        rhs: Deep<FieldExpr>,
    ) -> Deep<FieldExpr> {
        self.count_pattern();
        let pattern = match rhs.node {
            FieldExpr::Literal(Static::String(pattern)) => pattern.to_string(),
            other => {
                let op = if negated { "!~" } else { "=~" };
                self.refuse(format!("pattern must be a literal string: {} {op} {other}", lhs.node));
                String::new()
            }
        };
        lhs.map(|lhs| FieldExpr::Match { negated, lhs, pattern })
    }

    fn field_operand(&mut self) -> Parsed<Deep<FieldExpr>> {
        match &self.peek().kind {
            TokenKind::Op("(") => {
                self.advance();
                let inner = self.deeper(Self::field_expr)?;
                self.expect_behind_expr(")")?;
                Ok(inner)
            }
            TokenKind::Op("-") => {
                self.advance();
                let operand = self.deeper(|parser| parser.field_operators(LEVEL_ADD + 1))?;
                self.check_depth(operand.map(FieldExpr::Negate))
            }
            TokenKind::Op("!") => {
                self.advance();
                let operand = self.deeper(|parser| parser.field_operators(LEVEL_NOT + 1))?;
                self.check_depth(operand.map(FieldExpr::Not))
            }
            TokenKind::Nil => self.nil_first(),
            TokenKind::Literal(value) => {
                let literal = FieldExpr::Literal(value.clone());
                self.advance();
                Ok(Deep::leaf(literal))
            }
            TokenKind::Field(field) => {
                let field = FieldExpr::Field(field.clone());
                self.advance();
                Ok(Deep::leaf(field))
            }
            TokenKind::Ident(word) if word == CONTAINS => self.contains(),
            TokenKind::Ident(word) => {
                let value = match word.as_str() {
                    "minInt" => i64::MIN,
                    "maxInt" => i64::MAX,
                    _ => return self.unknown_identifier(),
                };
                self.advance();
                Ok(Deep::leaf(FieldExpr::Literal(Static::Int(value))))
            }
            TokenKind::Keyword(word) => {
                let scoped = || field_words().find(|known| known.split_once(':').is_some_and(|(_, name)| name == *word));
                let note = match synonyms::field(word).or_else(scoped) {
                    Some(known) => format!("did you mean {known}?"),
                    None => format!("a reserved word; as an attribute it is .{word} or span.{word}"),
                };
                self.unexpected("", note)
            }
            TokenKind::Op("=") => self.unexpected("", "equality is written with one ="),
            TokenKind::Op(op @ ("<" | ">")) if self.before() == Some(&TokenKind::Op("=")) => {
                self.unexpected("", format!("the operator is {op}="))
            }
            _ => self.unexpected("", "expected a value: an attribute such as span.http.method, an intrinsic such as duration, or a constant"),
        }
    }

    /// Parses `contains("text")`.
    fn contains(&mut self) -> Parsed<Deep<FieldExpr>> {
        const USAGE: &str = "contains(\"text\") takes one string and searches the whole span; \
                             for one field, write name =~ \"(?i).*text.*\"";
        self.advance();
        if !self.take_op("(") {
            return self.unexpected(", expecting (", USAGE);
        }
        let TokenKind::Literal(Static::String(text)) = &self.peek().kind else {
            return self.unexpected(", expecting STRING", USAGE);
        };
        let field = FieldRef::Text(text.to_string());
        self.advance();
        if !self.take_op(")") {
            return self.unexpected(", expecting )", USAGE);
        }
        self.count_pattern();
        Ok(Deep::leaf(FieldExpr::Field(field)))
    }

    /// Counts a regular expression, or a text that becomes one.
    fn count_pattern(&mut self) {
        self.patterns += 1;
        if self.patterns > PATTERNS_MAX {
            self.refuse(format!(
                "more than {PATTERNS_MAX} regular expressions in one query: join them with |"
            ));
        }
    }

    /// Parses `nil = expr` and `nil != expr`.
    fn nil_first(&mut self) -> Parsed<Deep<FieldExpr>> {
        self.advance();
        let op = self.peek_op();
        if !matches!(op, "=" | "!=") {
            return self
                .unexpected(", expecting = or !=", "nil can only be compared with = and !=");
        }
        self.advance();
        if self.peek().kind == TokenKind::Nil {
            self.advance();
            return Ok(Deep::leaf(FieldExpr::Literal(Static::Bool(false))));
        }
        let operand = self.deeper(|parser| parser.field_operators(LEVEL_COMPARE + 1))?;
        self.check_depth(operand.map(if op == "=" {
            FieldExpr::Missing
        } else {
            FieldExpr::Exists
        }))
    }

    pub(super) fn field_ref(&mut self) -> Parsed<FieldRef> {
        match &self.peek().kind {
            TokenKind::Field(field) => {
                let field = field.clone();
                self.advance();
                Ok(field)
            }
            TokenKind::Ident(_) => self.unknown_identifier(),
            _ => self.unexpected(
                "",
                "expected an attribute such as span.http.method, or an intrinsic such as duration",
            ),
        }
    }

    /// Returns the error for an unknown word where a field or constant is expected.
    pub(super) fn unknown_identifier<T>(&self) -> Parsed<T> {
        let Token { kind: TokenKind::Ident(word), start, end } = self.peek() else {
            return self.unexpected("", "");
        };
        let behind = &self.source[*end..];
        let is_word = word.starts_with(|c: char| c == '_' || c.is_alphabetic());
        let name = behind
            .strip_prefix('.')
            .map(|name| name.split(|c: char| !is_name_char(c)).next().unwrap_or(name));
        let note = match (word.as_str(), name) {
            (quoted, _) if quoted.starts_with('\'') => "strings are written in \"double\" or `back` quotes".to_owned(),
            ("not" | "NOT", _) => "the operator is !".to_owned(),
            ("null" | "NULL" | "None", _) => "did you mean nil?".to_owned(),
            ("trace", Some(name)) => match nearest(name, ["id", "duration", "rootName", "rootService"]) {
                Some(near) => format!("did you mean trace:{near}?"),
                None => format!("attributes have no trace scope: did you mean span.{name} or resource.{name}?"),
            },
            (word, Some(name)) => match (nearest(word, scope_words()), synonyms::scope(word)) {
                (_, Some(scope)) => format!("did you mean {scope}.{word}.{name}?"),
                (Some(scope), None) => format!("did you mean {scope}.{name}?"),
                (None, None) => format!("an attribute begins with its scope: did you mean .{word}.{name}, span.{word}.{name} or resource.{word}.{name}?"),
            },
            (_, None) if is_word && behind.starts_with('-') => {
                let text = self.source[*start..].split(|c| !is_name_char(c)).next().unwrap_or(word);
                format!("did you mean the string \"{text}\"?")
            }
            (word, None) if is_word => match synonyms::field(word).or_else(|| nearest(word, field_words())) {
                Some(near) => format!("did you mean {near}?"),
                None => format!("did you mean .{word}, span.{word}, resource.{word} or the string \"{word}\"?"),
            },
            _ => "expected a value: an attribute such as span.http.method, an intrinsic such as duration, or a constant".to_owned(),
        };
        Err(Box::new(Diagnostic {
            start: *start,
            end: *end,
            detail: format!("unknown identifier: {word}"),
            note,
        }))
    }
}
