//! Reads Go's literals for numbers, characters and strings.

use super::value::Value;

/// Reads the number at the start of `text`. Returns it with the text after it.
pub(super) fn number(text: &str) -> Result<(Value, &str), String> {
    let mut before = 'e';
    let length = text.find(|c: char| {
        let is_sign = matches!(c, '+' | '-') && matches!(before, 'e' | 'E');
        before = c;
        !(is_sign || c.is_ascii_alphanumeric() || matches!(c, '.' | '_'))
    });
    let (written, rest) = text.split_at(length.unwrap_or(text.len()));
    let plain = written.replace('_', "").to_ascii_lowercase();
    let unsigned = plain.trim_start_matches(['+', '-']);
    let sign = &plain[..plain.len() - unsigned.len()];
    let (radix, digits) = match unsigned.split_at_checked(2) {
        Some(("0x", digits)) => (16, digits),
        Some(("0o", digits)) => (8, digits),
        Some(("0b", digits)) => (2, digits),
        Some(_) if unsigned.starts_with('0') => (8, unsigned),
        _ => (10, unsigned),
    };
    let whole = i64::from_str_radix(&format!("{sign}{digits}"), radix).ok().map(Value::Int);
    let fraction = || {
        let value = plain.parse().ok().filter(|value: &f64| value.is_finite());
        value.filter(|_| plain.contains(['.', 'e'])).map(Value::Float)
    };
    let value = whole.or_else(fraction).filter(|_| has_valid_underscores(written, radix));
    Ok((value.ok_or_else(|| format!("bad number syntax: {written}"))?, rest))
}

/// Returns true if each underscore is between two digits, or between a base prefix and a digit.
fn has_valid_underscores(number: &str, radix: u32) -> bool {
    let is_digit = |c: char| c.is_digit(radix.max(10));
    let number = number.trim_start_matches(['+', '-']).to_ascii_lowercase();
    number.match_indices('_').all(|(at, _)| {
        let (before, after) = (&number[..at], &number[at + 1..]);
        let follows_prefix = matches!(before, "0x" | "0o" | "0b");
        (follows_prefix || before.ends_with(is_digit)) && after.starts_with(is_digit)
    })
}

/// Reads the string at the start of `text`, which begins with `"`, `'` or a backtick. Returns it
/// with the text after it.
pub(crate) fn quoted(text: &str) -> Result<(String, &str), String> {
    let unterminated = || "unterminated quoted string".to_owned();
    let mut chars = text.chars();
    let quote = chars.next().ok_or_else(unterminated)?;
    if quote == '`' {
        let (raw, rest) = chars.as_str().split_once('`').ok_or_else(unterminated)?;
        return Ok((raw.replace('\r', ""), rest));
    }
    // `\x` and octal escapes stand for bytes.
    let mut bytes = Vec::new();
    loop {
        match chars.next().filter(|c| *c != '\n').ok_or_else(unterminated)? {
            '\\' => chars = escape(chars.as_str(), quote, &mut bytes)?.chars(),
            c if c == quote => {
                return Ok((String::from_utf8_lossy(&bytes).into_owned(), chars.as_str()));
            }
            c => bytes.extend(c.encode_utf8(&mut [0; 4]).bytes()),
        }
    }
}

/// Reads the escape sequence whose backslash stands before `text`. Returns the text after it.
fn escape<'a>(text: &'a str, quote: char, bytes: &mut Vec<u8>) -> Result<&'a str, String> {
    let letter = text.chars().next().unwrap_or(' ');
    let wrong =
        || format!("unknown escape sequence \\{letter}: write \\\\{letter}, or use backticks");
    let code = |from: usize, until: usize, radix: u32| {
        let digits = text.get(from..until).filter(|it| it.chars().all(|c| c.is_digit(radix)));
        digits.and_then(|digits| u32::from_str_radix(digits, radix).ok()).ok_or_else(wrong)
    };
    let length = match letter {
        'u' | 'U' => {
            let length = if letter == 'u' { 5 } else { 9 };
            let c = char::from_u32(code(1, length, 16)?).ok_or_else(wrong)?;
            bytes.extend(c.encode_utf8(&mut [0; 4]).bytes());
            length
        }
        'x' | '0'..='7' => {
            let byte = if letter == 'x' { code(1, 3, 16)? } else { code(0, 3, 8)? };
            bytes.push(u8::try_from(byte).map_err(|_| wrong())?);
            3
        }
        _ if letter == quote || letter == '\\' => {
            bytes.push(letter as u8);
            1
        }
        _ => {
            bytes.push(7 + "abtnvfr".find(letter).ok_or_else(wrong)? as u8);
            1
        }
    };
    Ok(&text[length..])
}
