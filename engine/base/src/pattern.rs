//! Compiles regular expressions within bounded memory. `clippy.toml` bans all other ways.
//!
//! The `regex` crate limits only the compiled program. Before it gets there, it expands each class
//! into its ranges, and two bytes such as `\w` become kilobytes. So a pattern passes three checks,
//! and each bounds the memory of the next: its length, its classes, and its compiled size.
//!
//! A pattern may be a secret, so no error here quotes it.

use regex::{Regex, RegexBuilder, bytes};
use regex_syntax::ast::{
    self, Ast, ClassPerl, ClassPerlKind, ClassSetBinaryOp, ClassSetItem, Flag, Flags,
    parse::ParserBuilder,
};

use crate::error::{Error, Result};

/// The longest pattern.
pub const PATTERN_BYTES_MAX: usize = 256 << 10;
/// A pattern of this length cannot exceed the limits on classes.
const SHORT_BYTES: usize = 512;
/// The most `[` in a pattern. The syntax tree of a class takes about a kilobyte.
const CLASSES_MAX: usize = 16_384;
/// The memory of an expanded class with hundreds of ranges, such as `\pL`.
const LARGE_CLASS_BYTES: usize = 32 << 10;
const LARGE_CLASSES_MAX: usize = 512;

/// The compiled size in which most patterns fit.
const COMPILED_BYTES_MIN: usize = 16 << 10;
/// The compiled size that a query allows a pattern of any length. It is enough for `.{1000}`, and
/// small enough for all patterns of a query together.
const COMPILED_BYTES_IN_QUERY: usize = 1 << 20;
/// The compiled size that all other patterns may have. It is the default of the library.
const COMPILED_BYTES_DEFAULT: usize = 10 << 20;
/// The additional size per byte of the pattern, so that a list of thousands of words fits.
const COMPILED_BYTES_PER_BYTE: usize = 256;
const COMPILED_BYTES_FOR_LENGTH_MAX: usize = 32 << 20;
/// The most memory for the states that a pattern remembers while it searches.
const STATES_BYTES_MAX: usize = 2 << 20;

/// Compiles a pattern in the syntax of the `regex` crate. Errors: `Invalid`.
pub fn compile(pattern: &str) -> Result<Regex> {
    check_length(pattern)?;
    check_classes(pattern)?;
    build(pattern, COMPILED_BYTES_DEFAULT, STATES_BYTES_MAX).map_err(refusal)
}

/// Compiles a pattern of a query, and returns it with about the most memory that one search takes.
/// `pattern` was made of a text of `written_bytes`, which has passed [`check_length`]. Errors:
/// `Invalid`.
pub fn compile_and_measure(pattern: &str, written_bytes: usize) -> Result<(Regex, usize)> {
    check_classes(pattern)?;
    let for_length = bytes_for_length(written_bytes);
    // The library does not tell the size of a pattern, only whether it fits into a limit.
    let (mut bytes, bytes_max) =
        (COMPILED_BYTES_MIN + for_length / 4, COMPILED_BYTES_IN_QUERY + for_length);
    loop {
        let states_bytes = STATES_BYTES_MAX.min(8 * bytes);
        match build(pattern, bytes, states_bytes) {
            // A pattern is compiled forwards and backwards.
            Ok(regex) => return Ok((regex, 2 * bytes + states_bytes)),
            Err(regex::Error::CompiledTooBig(_)) if bytes < bytes_max => {
                bytes = bytes_max.min(4 * bytes);
            }
            Err(error) => return Err(refusal(error)),
        }
    }
}

/// Compiles a stored or generated pattern for bytes. It allows every size that the other functions allow. The
/// caller runs [`check_length`] and [`check_classes`] before it stores a pattern. They are not
/// repeated here, because a pattern that an earlier version has accepted must keep working. Errors:
/// `Invalid`.
#[allow(clippy::disallowed_methods)]
pub fn compile_stored(pattern: &str) -> Result<bytes::Regex> {
    let bytes_max = COMPILED_BYTES_DEFAULT + bytes_for_length(pattern.len());
    bytes::RegexBuilder::new(pattern).size_limit(bytes_max).build().map_err(refusal)
}

/// Checks a pattern that a library will compile with the default size limit and with flags that are
/// not known here. Cost: nearly nothing for a short pattern. Errors: `Invalid`.
pub fn check_for_library(pattern: &str) -> Result<()> {
    check_length(pattern)?;
    if pattern.len() <= SHORT_BYTES {
        return Ok(());
    }
    check_brackets(pattern)?;
    // The flag `x` turns parts of a pattern into comments, so the pattern has two readings.
    let bytes = match [false, true].map(|has_comments| class_bytes(pattern, has_comments, true)) {
        [Err(error), Err(_)] => return Err(error),
        readings => readings.into_iter().flatten().max().unwrap_or(0),
    };
    check_class_bytes(bytes)
}

/// Errors: `Invalid` if `pattern` has more than [`PATTERN_BYTES_MAX`] bytes.
pub fn check_length(pattern: &str) -> Result<()> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(Error::invalid(format!(
            "the pattern is too large: it has {} bytes, and the limit is {PATTERN_BYTES_MAX}. Split it up",
            pattern.len()
        )));
    }
    Ok(())
}

/// Errors: `Invalid` if the character classes of `pattern` would take too much memory.
pub fn check_classes(pattern: &str) -> Result<()> {
    if pattern.len() <= SHORT_BYTES {
        return Ok(());
    }
    check_brackets(pattern)?;
    check_class_bytes(class_bytes(pattern, false, false)?)
}

fn check_brackets(pattern: &str) -> Result<()> {
    if pattern.bytes().filter(|&byte| byte == b'[').count() > CLASSES_MAX {
        return Err(Error::invalid(format!(
            "the pattern is too large: it has more than {CLASSES_MAX} character classes. Use a repetition such as \\w+"
        )));
    }
    Ok(())
}

fn check_class_bytes(bytes: usize) -> Result<()> {
    if bytes > LARGE_CLASSES_MAX * LARGE_CLASS_BYTES {
        return Err(Error::invalid(format!(
            "the pattern is too large: its Unicode classes take more memory than {LARGE_CLASSES_MAX} times \\pL. Use a repetition such as \\pL+, or an ASCII class such as [a-z]"
        )));
    }
    Ok(())
}

fn bytes_for_length(length: usize) -> usize {
    COMPILED_BYTES_PER_BYTE.saturating_mul(length).min(COMPILED_BYTES_FOR_LENGTH_MAX)
}

#[allow(clippy::disallowed_methods)]
fn build(pattern: &str, bytes_max: usize, states_bytes: usize) -> Result<Regex, regex::Error> {
    RegexBuilder::new(pattern).size_limit(bytes_max).dfa_size_limit(states_bytes).build()
}

fn refusal(error: regex::Error) -> Error {
    if let regex::Error::CompiledTooBig(bytes) = error {
        return Error::invalid(format!(
            "the pattern is too large: compiled, it takes more than {} KiB. Use smaller counts in {{…}}",
            bytes >> 10
        ));
    }
    // The lines before the last one quote the pattern.
    let text = error.to_string();
    Error::invalid(text.lines().last().unwrap_or_default().trim_start_matches("error: "))
}

/// Estimates the memory of the expanded classes. Errors: `Invalid` for wrong syntax.
fn class_bytes(pattern: &str, has_comments: bool, ignores_case: bool) -> Result<usize> {
    let tree = ParserBuilder::new().ignore_whitespace(has_comments).build().parse(pattern);
    let tree = tree.map_err(|error| Error::invalid(error.kind().to_string()))?;
    ast::visit(&tree, Classes { ignores_case, ..Classes::default() })
}

#[derive(Default)]
struct Classes {
    bytes: usize,
    /// The further memory if case is ignored: each letter of a class then adds a range.
    folded_bytes: usize,
    /// True if any part of the pattern ignores case.
    ignores_case: bool,
    /// True if the current class in brackets has a great part of Unicode.
    is_wide: bool,
}

impl Classes {
    fn add_perl(&mut self, class: &ClassPerl) {
        self.bytes += match class.kind {
            ClassPerlKind::Word => LARGE_CLASS_BYTES,
            ClassPerlKind::Digit => 1 << 10,
            ClassPerlKind::Space => 1 << 7,
        };
    }

    fn note(&mut self, flags: &Flags) {
        self.ignores_case |= flags.flag_state(Flag::CaseInsensitive) == Some(true);
    }

    /// The library folds the case anew at each bracket and each set operation.
    fn fold(&mut self) {
        self.folded_bytes += usize::from(self.is_wide) * LARGE_CLASS_BYTES;
    }
}

impl ast::Visitor for Classes {
    type Output = usize;
    type Err = Error;

    fn finish(self) -> Result<usize> {
        Ok(self.bytes + usize::from(self.ignores_case) * self.folded_bytes)
    }

    fn visit_post(&mut self, node: &Ast) -> Result<()> {
        match node {
            Ast::ClassUnicode(_) => self.bytes += LARGE_CLASS_BYTES,
            Ast::ClassPerl(class) => self.add_perl(class),
            Ast::ClassBracketed(_) => {
                self.fold();
                self.is_wide = false;
            }
            Ast::Flags(set) => self.note(&set.flags),
            Ast::Group(group) => group.flags().into_iter().for_each(|flags| self.note(flags)),
            _ => {}
        }
        Ok(())
    }

    fn visit_class_set_item_post(&mut self, item: &ClassSetItem) -> Result<()> {
        match item {
            ClassSetItem::Unicode(_) => {
                self.bytes += LARGE_CLASS_BYTES;
                self.is_wide = true;
            }
            ClassSetItem::Perl(class) => {
                self.add_perl(class);
                self.is_wide |= class.negated || class.kind == ClassPerlKind::Word;
            }
            ClassSetItem::Range(range) if !range.end.c.is_ascii() => {
                let characters = (range.end.c as usize).saturating_sub(range.start.c as usize);
                self.folded_bytes += LARGE_CLASS_BYTES.min(16 * characters);
            }
            ClassSetItem::Ascii(class) => self.is_wide |= class.negated,
            ClassSetItem::Bracketed(class) => {
                self.fold();
                self.is_wide |= class.negated;
            }
            _ => {}
        }
        Ok(())
    }

    fn visit_class_set_binary_op_post(&mut self, _: &ClassSetBinaryOp) -> Result<()> {
        self.fold();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn each_limit_refuses_with_its_reason() {
        let wide = r"[\x00-\x{10FFFF}]";
        for (pattern, part) in [
            ("a".repeat(PATTERN_BYTES_MAX + 1), "the limit is 262144"),
            ("[a]".repeat(CLASSES_MAX + 1), "character classes"),
            (r"\w".repeat(LARGE_CLASSES_MAX + 1), "Unicode classes"),
            (r"[a\pL]".repeat(LARGE_CLASSES_MAX + 1), "Unicode classes"),
            (r"\d".repeat(20_000), "Unicode classes"),
            (format!("(?i){}", wide.repeat(1_000)), "Unicode classes"),
            (format!("(?i:{})", "[a[^b]]".repeat(1_000)), "Unicode classes"),
        ] {
            for error in [compile(&pattern).unwrap_err(), check_for_library(&pattern).unwrap_err()]
            {
                assert!(error.message().contains(part), "{pattern:.30}: {error}");
            }
        }
        assert!(compile("(a{1000}){1000}").unwrap_err().message().contains("10240 KiB"));
    }

    #[test]
    fn a_library_may_add_flags() {
        let folded = r"[\x00-\x{10FFFF}]".repeat(1_000);
        let in_a_comment = format!("#\\p{{\n{}#}}", r"\w".repeat(1_000));
        for pattern in [folded, in_a_comment] {
            check_classes(&pattern).unwrap();
            check_for_library(&pattern).unwrap_err();
        }
    }

    #[test]
    fn long_lists_of_routes_pass() {
        let routes: Vec<String> = (0..2_000).map(|at| format!(r"/a{at}/[^/]+/\d+/[а-я]")).collect();
        check_for_library(&format!("(?i){}", routes.join("|"))).unwrap();
    }

    #[test]
    fn errors_do_not_quote_the_pattern() {
        for pattern in ["secret(".to_owned(), "secret(".repeat(100), r"secret\p{x}".to_owned()] {
            for error in [compile(&pattern).unwrap_err(), compile_stored(&pattern).unwrap_err()] {
                assert!(!error.to_string().contains("secret"), "{error}");
            }
        }
    }
}
