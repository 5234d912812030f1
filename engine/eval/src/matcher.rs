//! [`Matcher`]: the compiled pattern of `=~` and `!~`.

use std::sync::{Arc, LazyLock, OnceLock};

use memchr::memmem::Finder;
use moka::{policy::EvictionPolicy, sync::Cache};
use regex::Regex;
use skein_base::{error::Result, substring::Substring};
use skein_spans::value::Value;
use skein_traceql::{SPAN_ID_DIGITS, alternatives, compile_and_measure};

use super::literals::{Literals, SAME_CASE_START, contained_text};

/// The memory for recent patterns.
static RECENT_BYTES: OnceLock<u64> = OnceLock::new();
/// The memory for recent patterns in a process without an engine.
const RECENT_BYTES_DEFAULT: u64 = 16 << 20;

/// Sets the memory for the recent patterns of this process. Only a call before the first pattern
/// has an effect.
pub fn keep_patterns_within(bytes: u64) {
    RECENT_BYTES.get_or_init(|| bytes);
}

/// Drops the recent patterns and texts of this process. The search of a deletion may name a secret.
pub fn forget_patterns() {
    crate::text::forget();
    RECENT.invalidate_all();
    RECENT.run_pending_tasks();
}

/// Returns the most memory that a compiled pattern may take.
fn weight(pattern: &str, matcher: &Matcher) -> u32 {
    const ENTRY_BYTES: usize = 1 << 10;
    (ENTRY_BYTES + 3 * pattern.len() + matcher.bytes()).try_into().unwrap_or(u32::MAX)
}

/// The most recently used patterns. Each row group asks for the patterns of its query, and compiling
/// one takes longer than searching a small block.
static RECENT: LazyLock<Cache<String, Arc<Matcher>>> = LazyLock::new(|| {
    Cache::builder()
        .weigher(|pattern: &String, matcher: &Arc<Matcher>| weight(pattern, matcher))
        .max_capacity(*RECENT_BYTES.get_or_init(|| RECENT_BYTES_DEFAULT))
        .eviction_policy(EvictionPolicy::lru())
        .build()
});

/// A compiled pattern of `=~`. Simple patterns are recognised and work without a regular
/// expression, which is faster.
#[derive(Debug, Clone)]
pub enum Matcher {
    /// No special characters: equality.
    Exact(String),
    /// Plain texts with `.*` between them.
    Wildcards {
        /// The text before the first `.*`.
        prefix: String,
        /// The texts that must follow in this order.
        between: Vec<Finder<'static>>,
        /// The text after the last `.*`.
        suffix: String,
        /// See [`required_part`](Self::required_part).
        required: String,
    },
    /// A text anywhere in the value: `(?i).*text.*` or `(?-i).*text.*`.
    Contains(Substring),
    /// Any other pattern.
    Regex {
        /// The compiled pattern.
        regex: Regex,
        /// Its memory.
        bytes: usize,
        /// See [`required_part`](Self::required_part).
        required: String,
    },
    /// A pattern for ids with up to this many digits. An id matches if the pattern matches it with
    /// any number of leading zeros.
    Id(Box<Self>, usize),
}

impl Matcher {
    /// Compiles `pattern`, unless it was used recently. It must match the whole value, and `.` also
    /// matches line ends. Errors: `Invalid`.
    pub fn of(pattern: &str) -> Result<Arc<Self>> {
        if let Some(matcher) = RECENT.get(pattern) {
            return Ok(matcher);
        }
        let matcher = Arc::new(Self::new(pattern)?);
        RECENT.insert(pattern.to_owned(), matcher.clone());
        Ok(matcher)
    }

    fn new(pattern: &str) -> Result<Self> {
        if let Some(text) = contained_text(pattern) {
            let compile = if pattern.starts_with(SAME_CASE_START) {
                Substring::exact
            } else {
                Substring::new
            };
            return compile(&text).map(Self::Contains);
        }
        let (regex, bytes) = compile_and_measure(pattern)?;
        let literals = Literals::of(pattern);
        let required = literals.longest();
        Ok(match literals.pieces().as_deref() {
            Some([exact]) => Self::Exact(exact.clone()),
            Some([prefix, between @ .., suffix]) => Self::Wildcards {
                prefix: prefix.clone(),
                between: between.iter().map(|text| Finder::new(text).into_owned()).collect(),
                suffix: suffix.clone(),
                required,
            },
            _ => Self::Regex { regex, bytes, required },
        })
    }

    /// Compiles `pattern` for ids with up to `digits` digits. Capital letters match small ones.
    /// Leading zeros are optional for trace ids, which searches show without them, and in a list of
    /// whole span ids. Other patterns see the 16 digits of a span id. Errors: `Invalid`.
    pub fn of_ids(pattern: &str, digits: usize) -> Result<Self> {
        let has_capitals = pattern.contains(|c: char| c.is_ascii_uppercase());
        let matcher =
            if has_capitals { Self::of(&format!("(?i:{pattern})")) } else { Self::of(pattern) };
        let matcher = Arc::unwrap_or_clone(matcher?);
        let is_word = |part: &str| part.bytes().all(|byte| byte.is_ascii_alphanumeric());
        let is_lenient = digits != SPAN_ID_DIGITS || alternatives(pattern).all(is_word);
        Ok(if is_lenient { Self::Id(Box::new(matcher), digits) } else { matcher })
    }

    /// Returns a text that every match contains. It is empty if none is known.
    pub fn required_part(&self) -> &str {
        match self {
            Self::Exact(required)
            | Self::Wildcards { required, .. }
            | Self::Regex { required, .. } => required,
            Self::Contains(_) | Self::Id(..) => "",
        }
    }

    /// Returns the memory of the compiled pattern, without its texts.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Regex { bytes, .. } => *bytes,
            Self::Wildcards { between, .. } => size_of_val(&**between),
            Self::Contains(text) => text.memory_bytes(),
            Self::Id(pattern, _) => pattern.bytes(),
            _ => 0,
        }
    }

    /// Returns whether `text` matches.
    #[inline]
    pub fn is_match(&self, text: &str) -> bool {
        match self {
            Self::Exact(exact) => text == exact,
            Self::Wildcards { prefix, between, suffix, .. } => {
                let inner = text.strip_prefix(&**prefix).and_then(|it| it.strip_suffix(&**suffix));
                inner.is_some_and(|inner| has_in_order(inner.as_bytes(), between))
            }
            Self::Contains(part) => part.is_in(text.as_bytes()),
            Self::Regex { regex, .. } => regex.is_match(text),
            Self::Id(pattern, digits) => {
                let padded = format!("{text:0>digits$}");
                let leading_zeros = padded.len() - padded.trim_start_matches('0').len();
                (0..=leading_zeros).any(|at| pattern.is_match(&padded[at..]))
            }
        }
    }

    /// Returns whether `value` satisfies `=~`, or `!~` if `negated` is true. Only texts and lists
    /// of texts can. A list satisfies `=~` if one element matches, and `!~` if none does. If a key
    /// was sent more than once, one value that satisfies the operator is enough.
    pub fn matches(&self, value: &Value, negated: bool) -> bool {
        match value {
            Value::String(text) => self.is_match(text) != negated,
            Value::Array(values) if negated && !values.are_of_repeated_key() => {
                values.iter().all(|value| self.matches(value, true))
            }
            Value::Array(values) => values.iter().any(|value| self.matches(value, negated)),
            _ => false,
        }
    }
}

/// Returns true if `left` has the texts of `finders` one after another.
#[inline]
fn has_in_order(mut left: &[u8], finders: &[Finder]) -> bool {
    finders.iter().all(|finder| {
        let Some(at) = finder.find(left) else { return false };
        left = &left[at + finder.needle().len()..];
        true
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use skein_testkit::random::{Random, seed};
    use skein_traceql::compile_pattern;

    use super::*;

    #[test]
    fn plain_patterns_equal_their_regular_expressions() {
        let texts = ["", "a", "ab", "xab", "abx", "xabx", "a\nb", "\n"];
        let plain = ["ab", "ab.*", ".*ab", ".*ab.*", ".*", ".*.*", "", "a.b", "(?i)AB", "a|b"];
        let caseless = ["(?i).*AB.*", ".*(?i)B.*", r"(?i).*a\.*", "(?i).*A|X.*", "(?i).*?B.*"];
        let same_case = ["(?-i).*AB.*", "(?-i).*ab.*"];
        for pattern in plain.into_iter().chain(caseless).chain(same_case) {
            let matcher = Matcher::new(pattern).unwrap();
            let regex = compile_pattern(pattern).unwrap();
            for text in texts {
                assert_eq!(matcher.is_match(text), regex.is_match(text), "{pattern:?} on {text:?}");
            }
        }
    }

    /// RE2 has no word boundaries `\<` and `\>`, unlike the `regex` crate.
    #[test]
    fn escaped_angle_brackets_are_plain_with_and_without_a_regular_expression() {
        for pattern in [r"(?i).*\<b\>.*", r".*\<b\>.*", r".*\<b\>.+"] {
            let matcher = Matcher::new(pattern).unwrap();
            let regex = compile_pattern(pattern).unwrap();
            for (text, expected) in [("a <b> c", true), ("a b c", false)] {
                assert_eq!(
                    [matcher.is_match(text), regex.is_match(text)],
                    [expected; 2],
                    "{pattern}"
                );
            }
        }
    }

    #[test]
    fn random_patterns_equal_their_regular_expressions_and_matches_have_the_required_part() {
        const PARTS: [&str; 26] = [
            "a", "a", "b", "ä", "1", ".*", ".*", ".", "*", "+", "?", "|", "(", ")", "(a|b)",
            "[a)]", "{", "{0,1}", "}", r"\.", r"\d", "$", "(?i)", "(?-s)", "(a.*)", "[b]",
        ];
        let mut random = Random::new(seed("random_patterns_equal_their_regular_expressions"));
        let mut text_of = |parts: &[&str], most: u64| -> String {
            let count = random.bits() % (most + 1);
            (0..count).map(|_| parts[random.bits() as usize % parts.len()]).collect()
        };
        let texts: Vec<String> =
            (0..500).map(|_| text_of(&["a", "b", "ä", "1", ".", "A", "\n"], 5)).collect();
        for pattern in (0..1000).map(|_| text_of(&PARTS, 5)) {
            let Ok(regex) = compile_pattern(&pattern) else { continue };
            let matcher = Matcher::new(&pattern).unwrap();
            for text in &texts {
                let expected = regex.is_match(text);
                assert_eq!(matcher.is_match(text), expected, "{pattern:?} on {text:?}");
                assert!(
                    !expected || text.contains(matcher.required_part()),
                    "{pattern:?} on {text:?}"
                );
            }
        }
    }

    #[test]
    fn a_pattern_matches_an_id_in_every_spelling() {
        let check = |pattern: &str, id: &str, expected| {
            let matcher = Matcher::of_ids(pattern, if id.len() == 16 { 16 } else { 32 }).unwrap();
            assert_eq!(matcher.is_match(id), expected, "{pattern} {id}");
        };
        for pattern in ["af7", "AF7", "0Af7", "0000000000000af7", "x|AF7", "^(1|af7)$", "0+AF."] {
            check(pattern, "af7", true);
            check(pattern, "0000000000000af7", true);
        }
        check(&format!("{:0>32}", "af7"), "af7", true);
        for pattern in ["f7", "af", "b.*", "af70"] {
            check(pattern, "af7", false);
        }
        check("a.*", "af7", true);
        check("a.*", "0000000000000af7", false);
        check("0+", "0000000000000000", true);
    }

    /// Uses the cache of the process, so no other test may fill that cache.
    #[test]
    fn a_pattern_is_compiled_once_until_many_others_follow() {
        let first = Matcher::of("once|only").unwrap();
        assert!(Arc::ptr_eq(&first, &Matcher::of("once|only").unwrap()));
        RECENT.run_pending_tasks();
        for number in 0..200 {
            let matcher = Matcher::of(&format!("x|{number}")).unwrap();
            assert!(matcher.is_match(&number.to_string()) && !matcher.is_match("once"));
        }
        RECENT.run_pending_tasks();
        assert!(!RECENT.contains_key("once|only"));
    }
}
