//! Error messages without their ids, so that the errors of one cause can be grouped.

/// Replaces a word with a digit.
const PLACEHOLDER: &str = "{*}";
/// Ends a message that was cut.
const CUT: char = '…';
/// The rest of a message is usually a stack trace or a payload.
const BYTES_MAX: usize = 200;
/// Matches the words that [`PLACEHOLDER`] replaces.
const ID_PATTERN: &str = "[0-9A-Za-z_-]*[0-9][0-9A-Za-z_-]*";
/// After these words, a number from 100 to 599 is a status code.
const BEFORE_STATUS: [&str; 7] = ["", "http", "status", "code", "error", "returned", "response"];

fn is_separator(character: char) -> bool {
    !character.is_ascii_alphanumeric() && !matches!(character, '_' | '-')
}

fn is_status(word: &str, before: &str) -> bool {
    word.len() == 3
        && word.parse::<u16>().is_ok_and(|code| (100..600).contains(&code))
        && BEFORE_STATUS.iter().any(|it| it.eq_ignore_ascii_case(before))
}

/// Returns the start of a message's first line, with `{*}` for each word that has a digit. Status
/// codes stay, because they tell causes apart.
pub fn without_ids(message: &str) -> String {
    let mut masked = String::new();
    let mut before = "";
    for piece in message.split_inclusive(is_separator) {
        if masked.len() >= BYTES_MAX {
            masked.push(CUT);
            break;
        }
        let word = piece.trim_end_matches(is_separator);
        let separator = &piece[word.len()..];
        let is_id = word.contains(|it: char| it.is_ascii_digit()) && !is_status(word, before);
        // Words are ASCII, so they can be cut at any byte.
        let room = BYTES_MAX - masked.len();
        if !is_id && word.len() > room {
            masked.push_str(&word[..room]);
            masked.push(CUT);
            break;
        }
        masked.push_str(if is_id { PLACEHOLDER } else { word });
        if matches!(separator, "\n" | "\r") {
            masked.push(CUT);
            break;
        }
        masked.push_str(separator);
        if !word.is_empty() {
            before = word;
        }
    }
    masked
}

/// Returns a regular expression for the messages of which [`without_ids`] makes `masked`.
pub fn pattern_of(masked: &str) -> String {
    let start = masked.strip_suffix(CUT);
    let parts: Vec<String> =
        start.unwrap_or(masked).split(PLACEHOLDER).map(regex::escape).collect();
    let pattern = parts.join(ID_PATTERN);
    match start {
        None => pattern,
        Some(start) if start.len() >= BYTES_MAX => format!("(?s){pattern}.+"),
        Some(_) => format!(r"(?s){pattern}(?:[\r\n].*|{CUT})"),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn ids_are_masked_and_the_pattern_finds_the_message() {
        for (message, expected) in [
            ("GET /pay?order=7 failed", "GET /pay?order={*} failed"),
            ("no job 3f2b8c1e-abcd-4b6f-9a57-1c2d3e4f5a6b", "no job {*}"),
            ("HTTP 503 for order 503", "HTTP 503 for order {*}"),
            ("größe (12) fehlt\n  at main.js:1", "größe ({*}) fehlt…"),
            ("still waiting…", "still waiting…"),
            ("x".repeat(300).as_str(), format!("{}…", "x".repeat(200)).as_str()),
            ("", ""),
        ] {
            assert_eq!(without_ids(message), expected);
            let pattern = crate::pattern::compile(&format!("^(?:{})$", pattern_of(expected)));
            assert!(pattern.unwrap().is_match(message), "{message}");
        }
    }

    #[test]
    fn the_pattern_of_a_first_line_finds_no_longer_line() {
        let pattern = format!("^(?:{})$", pattern_of(&without_ids("failed\n  at main")));
        assert!(!crate::pattern::compile(&pattern).unwrap().is_match("failed to connect"));
    }
}
