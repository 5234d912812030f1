//! Parses YAML within bounds. All YAML goes through this module; `clippy.toml` bans the other ways.
//!
//! A small file can expand to gigabytes through aliases, and the parser needs quadratic time for
//! deep nesting. So `tree` counts size and depth while `parser` reads, and stops at the first value
//! that exceeds a limit. An alias shares the nodes of its anchor, so nothing is copied until the
//! whole document is known to fit. `deserializer` then fills a type from the tree, with merge keys
//! (`<<`) applied. Every error has a line.

mod deserializer;
mod parser;
#[cfg(test)]
mod tests;
mod tree;

use std::fmt;

use serde::de::DeserializeOwned;

pub use self::tree::{Content, Node};
use self::{
    parser::{Event, Parser},
    tree::Builder,
};
use crate::error::{Error, Result};

/// The default limit for [`Document::expanded_bytes`].
pub const BYTES_MAX: usize = 32 << 20;

/// The parser compares each `%TAG` directive with all earlier ones.
const DIRECTIVES_MAX: usize = 1_000;

/// Parses the only document of `text` within [`BYTES_MAX`]. Errors: `Invalid`, with the line.
pub fn parse<T: DeserializeOwned>(text: &str) -> Result<T> {
    Document::read(text, BYTES_MAX)?.deserialize()
}

/// A document of a text.
#[derive(Debug)]
pub struct Document {
    /// The content. It is null if the text has none.
    pub root: Node,
    /// The size with all aliases expanded: the bytes of all keys and values, and 32 more for each.
    pub expanded_bytes: usize,
    /// The line at which a further document with content begins. That document is not read.
    pub next_at_line: Option<usize>,
}

impl Document {
    /// Reads the first document of `text`, which may expand to `bytes_max`. Errors: `Invalid`, with
    /// the line, and with the usual fix if there is one.
    pub fn read(text: &str, bytes_max: usize) -> Result<Self> {
        let mut parser = open(text, bytes_max)?;
        let first = Self::next(&mut parser, Builder::new(0, bytes_max))?;
        let (root, expanded_bytes) = first.unwrap_or_else(|| Builder::new(0, bytes_max).finish());
        Ok(Self { root, expanded_bytes, next_at_line: next_document_line(&mut parser) })
    }

    /// Reads all documents of `text`, empty ones included. Together they may expand to `bytes_max`.
    /// Errors: as [`read`](Self::read).
    pub fn read_all(text: &str, bytes_max: usize) -> Result<Vec<Self>> {
        let mut parser = open(text, bytes_max)?;
        let (mut documents, mut bytes) = (Vec::new(), 0);
        while let Some((root, total)) = Self::next(&mut parser, Builder::new(bytes, bytes_max))? {
            documents.push(Self { root, expanded_bytes: total - bytes, next_at_line: None });
            bytes = total;
        }
        Ok(documents)
    }

    /// Returns what `builder` makes of the next document, or None at the end of the text.
    fn next(parser: &mut Parser<'_>, mut builder: Builder) -> Result<Option<(Node, usize)>> {
        let text = parser.text;
        loop {
            match parser.next().map_err(|error| error.explained(text))? {
                (Event::StreamEnd, _) => return Ok(None),
                (Event::DocumentEnd, _) => return Ok(Some(builder.finish())),
                (event, position) => {
                    builder.add(event, position).map_err(|error| error.explained(text))?;
                }
            }
        }
    }

    /// Fills a `T` from the document. Errors: `Invalid`, with the path and line of the wrong value,
    /// or if the text has a further document.
    pub fn deserialize<T: DeserializeOwned>(&self) -> Result<T> {
        if let Some(line) = self.next_at_line {
            return Err(Error::invalid(format!(
                "a second YAML document begins at line {line}: a file can have only one"
            )));
        }
        deserializer::deserialize(&self.root)
    }
}

fn open(text: &str, bytes_max: usize) -> Result<Parser<'_>> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    if text.len() > bytes_max {
        let limit = tree::shown_size(bytes_max);
        return Err(Error::invalid(format!("the YAML is larger than the limit of {limit}")));
    }
    if text.matches("%TAG").count() > DIRECTIVES_MAX {
        let problem = format!("the YAML has more than {DIRECTIVES_MAX} %TAG directives");
        return Err(Error::invalid(problem));
    }
    Parser::new(text)
}

fn next_document_line(parser: &mut Parser<'_>) -> Option<usize> {
    let mut start = None;
    loop {
        match parser.next() {
            Ok((Event::StreamEnd, _)) => return None,
            Ok((Event::DocumentStart, position)) => start = Some(position.line as usize),
            Ok((Event::DocumentEnd, _)) => start = None,
            Ok((Event::Scalar { text, is_plain: true, .. }, _)) if tree::is_null(&text) => {}
            Ok(_) => return start,
            Err(error) => return start.or(Some(error.position.line as usize)),
        }
    }
}

/// A place in the text. Lines and columns count from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    line: u32,
    column: u32,
}

impl Position {
    /// Returns the line.
    pub fn line(self) -> u32 {
        self.line
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {} column {}", self.line, self.column)
    }
}

/// The usual fixes for syntax errors, by a part of their message.
const FIXES: &[(&str, &str)] = &[
    (
        "mapping values are not allowed",
        "keys of one section need the same indentation, and a string that contains a colon \
         followed by a space needs quotes",
    ),
    ("did not find expected key", "keys of one section need the same indentation"),
    ("did not find expected '-'", "items of one list need the same indentation"),
    ("cannot start any token", "a string that begins with this character needs quotes"),
    ("unknown escape character", "use single quotes, or write the backslash twice"),
    ("scanning an alias", "a string that begins with * needs quotes"),
    ("scanning an anchor", "a string that begins with & needs quotes"),
    ("unknown anchor", "a string that begins with * needs quotes"),
];

/// Returns true for characters that look like a space or like nothing, but are text to YAML. They come
/// with lines that are copied from web pages.
fn is_invisible(character: char) -> bool {
    (character.is_whitespace() && !character.is_ascii())
        || matches!(character, '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}')
}

/// Names the first invisible character of `text`, for an error message.
pub fn invisible_character(text: &str) -> Option<String> {
    let character = text.chars().find(|character| is_invisible(*character))?;
    let name = if character == '\u{a0}' { "a no-break space" } else { "an invisible character" };
    Some(format!("{name}, U+{:04X}; retype it", u32::from(character)))
}

/// Names the last invisible character up to line `last` that stands where YAML needs a space: in the
/// indentation, or after the colon of a key. The parser fails only at a later line.
fn invisible_in_syntax(text: &str, last: usize) -> Option<String> {
    let of_line = |(index, line): (usize, &str)| {
        let content = line.trim_start_matches([' ', '-']);
        let after_key = content.split_once(':').filter(|_| !content.starts_with('#'));
        let places = [content, after_key.map_or("", |(_, rest)| rest)];
        let place = places.into_iter().find(|place| place.starts_with(is_invisible))?;
        Some(format!("line {} has {}", index + 1, invisible_character(place)?))
    };
    text.lines().enumerate().take(last).filter_map(of_line).last()
}

/// A syntax error or an exceeded limit.
struct ReadError {
    message: String,
    position: Position,
}

impl ReadError {
    fn new(problem: &str, position: Position) -> Self {
        Self { message: format!("{problem} at {position}"), position }
    }

    fn explained(self, text: &str) -> Error {
        let Self { message, position } = self;
        let line = position.line as usize;
        if let Some(advice) = invisible_in_syntax(text, line) {
            return Error::invalid(format!("{message} ({advice})"));
        }
        let is_indented_by_tab =
            |line: &str| line[..line.len() - line.trim_start().len()].contains('\t');
        // The parser may report a tab only on the line after it.
        let mut nearby = text.lines().enumerate().take(line).skip(line.saturating_sub(2));
        let fix = match nearby.find(|(_, line)| is_indented_by_tab(line)) {
            Some((index, _)) => format!(" (line {} is indented by a tab; use spaces)", index + 1),
            None => (FIXES.iter().find(|(part, _)| message.contains(part)))
                .map_or_else(String::new, |(_, fix)| format!(" ({fix})")),
        };
        Error::invalid(message + &fix)
    }
}
