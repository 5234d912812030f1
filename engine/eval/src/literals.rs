//! Finds the plain texts in a pattern. With them, most patterns need no regular expression, and the
//! others need it only for values that contain such a text.

/// A part of a pattern outside of all groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Token {
    /// A character that must occur exactly once.
    Plain(char),
    /// `.`
    Dot,
    /// `.*`
    Anything,
    Other,
}

/// If `pattern` has only plain texts and `.*` between them, returns these texts. The first and the
/// last are empty if the pattern begins or ends with `.*`.
pub(crate) fn pieces(pattern: &str) -> Option<Vec<String>> {
    let tokens = tokens(pattern)?;
    let is_simple = tokens.iter().all(|token| matches!(token, Token::Plain(_) | Token::Anything));
    is_simple.then(|| texts(&tokens).collect())
}

/// Returns the longest text that is certain to be in every match of `pattern`. It may be empty.
pub(crate) fn longest_required(pattern: &str) -> String {
    texts(&tokens(pattern).unwrap_or_default()).max_by_key(String::len).unwrap_or_default()
}

/// Returns the plain texts between all other tokens.
fn texts(tokens: &[Token]) -> impl Iterator<Item = String> + '_ {
    let plain = |token: &Token| if let Token::Plain(it) = token { Some(*it) } else { None };
    let texts = tokens.split(move |token| plain(token).is_none());
    texts.map(move |text| text.iter().filter_map(plain).collect())
}

/// Splits a valid pattern. Returns None if it has alternatives outside of groups, and for syntax
/// that changes the meaning of the characters after it, such as flags and quoting.
fn tokens(pattern: &str) -> Option<Vec<Token>> {
    let has_flags = pattern.split("(?").skip(1).any(|after| !after.starts_with(':'));
    if has_flags || ["[:", "[]", "[^]", "\\Q"].iter().any(|unusual| pattern.contains(unusual)) {
        return None;
    }
    let (mut tokens, mut depth, mut left) = (Vec::new(), 0_usize, pattern.chars().peekable());
    while let Some(next) = left.next() {
        let token = match next {
            '\\' => match left.next()? {
                sign if sign.is_ascii_punctuation() => Token::Plain(sign),
                'd' | 'D' | 'w' | 'W' | 's' | 'S' => Token::Other,
                _ => return None,
            },
            '[' => loop {
                match left.next()? {
                    ']' => break Token::Other,
                    '\\' => drop(left.next()),
                    _ => {}
                }
            },
            '(' | ')' => {
                depth = if next == '(' { depth + 1 } else { depth.checked_sub(1)? };
                Token::Other
            }
            _ if depth > 0 => Token::Other,
            '|' => return None,
            '*' | '+' | '?' | '{' => {
                while next == '{' && left.next_if(|it| matches!(it, '0'..='9' | ',')).is_some() {}
                match (tokens.pop(), next) {
                    (Some(Token::Dot), '*') => Token::Anything,
                    _ => Token::Other,
                }
            }
            '.' => Token::Dot,
            '^' | '$' | ']' | '}' => Token::Other,
            plain => Token::Plain(plain),
        };
        tokens.push(if depth > 0 { Token::Other } else { token });
    }
    Some(tokens)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_texts_are_found_between_wildcards() {
        let texts = |texts: &[&str]| Some(texts.iter().map(|&text| text.to_owned()).collect());
        assert_eq!(pieces(r".*S3.*a\.b-c"), texts(&["", "S3", "a.b-c"]));
        assert_eq!(pieces(""), texts(&[""]));
        assert_eq!(pieces("a.b"), None);
    }

    #[test]
    fn a_required_text_has_no_optional_character() {
        for (pattern, required) in [
            (r"/api/v\d+/orders/(new|old)", "/orders/"),
            ("timeouts? [0-9]{1,1000}", "timeout"),
            ("(?:goose)*x[)]yz", "yz"),
            ("goose|swan", ""),
            ("goose)|(swan", ""),
            ("(?i)goose", ""),
            (r"\x41", ""),
        ] {
            assert_eq!(longest_required(pattern), required, "{pattern}");
        }
    }
}
