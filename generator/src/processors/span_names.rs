//! `span_name_sanitization`: replaces the variable words of span names with `<_>`.
//!
//! As in the log parser Drain (He et al., 2017), names are grouped by their length and then followed
//! word by word through a prefix tree. Each service has its own tree. A position becomes variable
//! when it has seen two different ids, or more than [`WORDS_MAX`] other words. Words that were
//! already frequent by then keep their own series, and so does the first word unless it is an id.
//!
//! A variable part may contain separators, as a slug or a base64 token does. So words form *segments*,
//! such as the parts of a path, and a name's length is its number of segments. A whole segment is
//! replaced if it looks random where several others did, or if it begins with a variable word.
//!
//! The tree stores only the hashes of paths, so its memory does not depend on the length of names.

use std::hash::{BuildHasher, Hash};

use foldhash::quality::FixedState;
use hashbrown::HashMap;

use crate::{dictionary::Dictionary, series::distinct::Distinct, settings::Sanitization};

const WILDCARD: &str = "<_>";
/// The most distinct words at a position that is not variable.
const WORDS_MAX: u32 = 100;
/// A word is frequent once it has been seen this often. A name counts once per request.
const FREQUENT: u32 = 3;
/// The most words that a tenant's trees remember. With full trees, every unknown id is replaced.
const KNOWN_WORDS_MAX: usize = 100_000;
const UUID_BYTES: usize = 36;
/// The most distinct random segments at a position that is not variable. A few may be real names.
const TOKENS_MAX: u32 = 3;
/// A shorter segment cannot be told from a name.
const TOKEN_BYTES_MIN: usize = 16;
/// The characters that separate words, but not segments.
const INNER_SEPARATORS: [char; 7] = ['-', '_', '.', '+', '~', '%', '@'];

/// Sanitizes the span names in the keys of series.
#[derive(Debug, Default)]
pub struct Sanitizer {
    is_dry_run: bool,
    /// The place of the span name in a key.
    name_at: usize,
    patterns: Patterns,
    /// The pattern of each service and name in the current batch, as dictionary numbers.
    of_batch: HashMap<(u32, u32), u32>,
    now_unix_milli: i64,
    keys: Distinct,
    /// Spans whose name was replaced.
    pub sanitized: u64,
}

impl Sanitizer {
    pub(super) fn new(mode: Sanitization, name_at: usize) -> Option<Self> {
        let is_dry_run = mode == Sanitization::DryRun;
        (mode != Sanitization::Disabled).then(|| Self { is_dry_run, name_at, ..Self::default() })
    }

    pub(super) fn begin_batch(&mut self, now_unix_milli: i64) {
        self.of_batch.clear();
        self.now_unix_milli = now_unix_milli;
    }

    /// Learns from the span name in `key`, and replaces it unless this is a dry run.
    pub(super) fn apply(&mut self, key: &mut [u32], service: u32, texts: &mut Dictionary) {
        let name = key[self.name_at];
        let pattern = *self.of_batch.entry((service, name)).or_insert_with(|| {
            let pattern =
                self.patterns.learn(texts.text(service), texts.text(name), self.now_unix_milli);
            texts.number(pattern.as_bytes())
        });
        key[self.name_at] = pattern;
        self.keys.add(1, hash(&*key));
        if self.is_dry_run {
            key[self.name_at] = name;
        } else {
            self.sanitized += u64::from(pattern != name);
        }
    }

    /// Returns about how many distinct keys there are after sanitization.
    pub(super) fn distinct_keys(&self) -> usize {
        self.keys.estimate()
    }

    /// Forgets what was not seen for `milli`.
    pub fn expire(&mut self, now_unix_milli: i64, milli: i64) {
        self.keys.renew(now_unix_milli, milli);
        self.patterns.forget_before(now_unix_milli - milli);
    }
}

#[derive(Debug, Default)]
struct Patterns {
    positions: HashMap<u64, Position>,
    words: HashMap<u64, Word>,
    /// The last pattern. This is a field only to reuse its memory.
    text: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Kind {
    Word,
    Id,
    /// A segment that looks random.
    Token,
}

impl Kind {
    fn distinct_max(self) -> u32 {
        match self {
            Self::Word => WORDS_MAX,
            Self::Id => 1,
            Self::Token => TOKENS_MAX,
        }
    }
}

/// The words of one kind that follow one prefix.
#[derive(Debug, Default)]
struct Position {
    words: u32,
    /// When a word was last replaced here. None unless the position is variable.
    replaced_unix_milli: Option<i64>,
}

#[derive(Debug)]
struct Word {
    position: u64,
    sightings: u32,
    seen_unix_milli: i64,
}

impl Patterns {
    /// Adds a name, and returns its pattern.
    fn learn(&mut self, service: &str, name: &str, now_unix_milli: i64) -> &str {
        self.text.clear();
        let mut path = hash((service, segments(name).count()));
        for (at, (delimiter, segment)) in segments(name).enumerate() {
            self.text.push_str(delimiter);
            let start = hash((path, delimiter));
            path = match self.learn_token(start, segment, now_unix_milli) {
                Some(path) => path,
                None => self.learn_words(start, segment, at == 0, now_unix_milli),
            };
        }
        &self.text
    }

    /// Adds a segment if it is a token, and returns the path after it.
    fn learn_token(&mut self, path: u64, segment: &str, now_unix_milli: i64) -> Option<u64> {
        if segment.len() < TOKEN_BYTES_MIN {
            return None;
        }
        let (label, token) = segment.split_at(label_bytes(segment));
        let (position, shape) = (hash((path, label, Kind::Token)), Shape::of(token));
        if !(shape.is_random() || shape.may_be_random() && self.is_variable(position)) {
            return None;
        }
        let is_kept = self.keeps(position, token, Kind::Token, now_unix_milli);
        self.text.extend([label, if is_kept { token } else { WILDCARD }]);
        Some(hash((path, label, WILDCARD)))
    }

    /// Adds the words of a segment, and returns the path after it.
    fn learn_words(
        &mut self,
        mut path: u64,
        segment: &str,
        begins_name: bool,
        now_unix_milli: i64,
    ) -> u64 {
        for (at, (delimiter, word)) in words(segment).enumerate() {
            let kind = if is_id(word) { Kind::Id } else { Kind::Word };
            let is_kept = word.is_empty()
                || (begins_name && at == 0 && kind == Kind::Word)
                || self.keeps(hash((path, delimiter, kind)), word, kind, now_unix_milli);
            let shown = if is_kept { word } else { WILDCARD };
            self.text.extend([delimiter, shown]);
            let ends_segment =
                !is_kept && at == 0 && self.is_variable(hash((path, delimiter, Kind::Word)));
            path = hash((path, delimiter, if kind == Kind::Id { WILDCARD } else { shown }));
            if ends_segment {
                break;
            }
        }
        path
    }

    fn is_variable(&self, position: u64) -> bool {
        self.positions.get(&position).is_some_and(|it| it.replaced_unix_milli.is_some())
    }

    /// Notes `word` at a position. Returns false if it is a variable part.
    fn keeps(&mut self, position: u64, word: &str, kind: Kind, now_unix_milli: i64) -> bool {
        let is_full = self.words.len().max(self.positions.len()) >= KNOWN_WORDS_MAX;
        if is_full && !self.positions.contains_key(&position) {
            return kind == Kind::Word;
        }
        let (here, key) = (self.positions.entry(position).or_default(), hash((position, word)));
        let is_variable = here.replaced_unix_milli.is_some();
        match self.words.get_mut(&key) {
            Some(known) if !is_variable || (kind == Kind::Word && known.sightings >= FREQUENT) => {
                known.sightings = known.sightings.saturating_add(1);
                known.seen_unix_milli = now_unix_milli;
            }
            None if !is_variable && here.words < kind.distinct_max() => {
                if !is_full {
                    here.words += 1;
                    self.words.insert(
                        key,
                        Word { position, sightings: 1, seen_unix_milli: now_unix_milli },
                    );
                }
            }
            _ => {
                here.replaced_unix_milli = Some(now_unix_milli);
                return false;
            }
        }
        true
    }

    fn forget_before(&mut self, unix_milli: i64) {
        for (_, word) in self.words.extract_if(|_, word| word.seen_unix_milli < unix_milli) {
            self.positions.entry(word.position).and_modify(|position| position.words -= 1);
        }
        self.positions.retain(|_, position| {
            position.replaced_unix_milli.take_if(|time| *time < unix_milli);
            position.words > 0 || position.replaced_unix_milli.is_some()
        });
    }
}

fn hash(value: impl Hash) -> u64 {
    FixedState::default().hash_one(value)
}

/// Returns each segment with the delimiters before it. The last segment may be empty.
fn segments(mut name: &str) -> impl Iterator<Item = (&str, &str)> {
    let is_inner = |c: char| c.is_alphanumeric() || INNER_SEPARATORS.contains(&c);
    std::iter::from_fn(move || {
        if name.is_empty() {
            return None;
        }
        let (delimiter, rest) = name.split_at(name.find(is_inner).unwrap_or(name.len()));
        // The value of a parameter may be base64, which has slashes.
        let is_value = delimiter.ends_with('=');
        let end = rest.find(|c: char| !(is_inner(c) || is_value && c == '/')).unwrap_or(rest.len());
        name = &rest[end..];
        Some((delimiter, &rest[..end]))
    })
}

/// Returns the length of the plain words before a token, such as `reset-`.
fn label_bytes(segment: &str) -> usize {
    let is_plain = |part: &&str| {
        part.strip_suffix(INNER_SEPARATORS).is_some_and(|word| {
            word.len() >= 4
                && word.bytes().all(|byte| byte.is_ascii_alphabetic())
                && word.bytes().skip(1).filter(u8::is_ascii_uppercase).count() * 5 < word.len()
        })
    };
    segment.split_inclusive(INNER_SEPARATORS).take_while(is_plain).map(str::len).sum()
}

/// How often a text changes between digits, upper and lower case. Base64 begins a new run about every
/// second character, and a name in camel case every fifth. Numbers, hashes and UUIDs are left out,
/// since they are replaced as words.
#[derive(Debug, Default)]
struct Shape {
    characters: usize,
    runs: usize,
    has_upper: bool,
    has_lower: bool,
    has_digit: bool,
}

impl Shape {
    fn of(text: &str) -> Self {
        let mut shape = Self::default();
        for (_, word) in words(text).filter(|(_, word)| !is_hexadecimal(word)) {
            let mut last = b' ';
            for byte in word.bytes().filter(u8::is_ascii_alphanumeric) {
                let continues = match byte {
                    b'0'..=b'9' => last.is_ascii_digit(),
                    b'A'..=b'Z' => last.is_ascii_uppercase(),
                    _ => last.is_ascii_alphabetic(),
                };
                shape.characters += 1;
                shape.runs += usize::from(!continues);
                shape.has_upper |= byte.is_ascii_uppercase();
                shape.has_lower |= byte.is_ascii_lowercase();
                shape.has_digit |= byte.is_ascii_digit();
                last = byte;
            }
        }
        shape
    }

    fn is_random(&self) -> bool {
        self.may_be_random()
            && self.characters >= TOKEN_BYTES_MIN
            && self.runs * 12 >= self.characters * 5
    }

    /// Returns true for nearly all tokens, but also for some names.
    fn may_be_random(&self) -> bool {
        self.has_upper && self.has_lower && (self.has_digit || self.runs * 5 >= self.characters)
    }
}

fn is_hexadecimal(word: &str) -> bool {
    word.bytes().all(|byte| byte == b'-' || byte.is_ascii_hexdigit())
}

/// Returns each word with the delimiters before it. A UUID is one word. The last word may be empty.
fn words(mut name: &str) -> impl Iterator<Item = (&str, &str)> {
    std::iter::from_fn(move || {
        if name.is_empty() {
            return None;
        }
        let (delimiter, rest) =
            name.split_at(name.find(char::is_alphanumeric).unwrap_or(name.len()));
        let end = if rest.get(..UUID_BYTES).is_some_and(is_uuid) {
            UUID_BYTES
        } else {
            rest.find(|c: char| !c.is_alphanumeric()).unwrap_or(rest.len())
        };
        name = &rest[end..];
        Some((delimiter, &rest[..end]))
    })
}

fn is_uuid(text: &str) -> bool {
    is_hexadecimal(text) && text.split('-').map(str::len).eq([8, 4, 4, 4, 12])
}

/// Returns true for numbers, hashes and generated keys, but not for `v2`, `oauth2` or `base64`.
fn is_id(word: &str) -> bool {
    let digits = word.bytes().filter(u8::is_ascii_digit).count();
    digits == word.len() || digits >= 3 || (is_hexadecimal(word) && word.len() >= 8)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn letters(number: usize) -> String {
        hash(number).to_be_bytes().iter().map(|byte| char::from(b'g' + byte % 20)).collect()
    }

    #[test]
    fn names_converge_to_the_templates_that_made_them() {
        let templates = [
            "GET /users/<_>",
            "GET /users/<_>/data",
            "GET /users/<_>/settings/",
            "GET /users/me",
            "query-<_>-<_>",
            "größe?q=<_>",
            "HTTP/1.1 GET",
            "GET /api/v1/cart",
            "GET /api/v2/cart",
            "",
        ];
        let values: [fn(usize) -> String; 5] = [
            |n| n.to_string(),
            |n| format!("{:016x}", hash(n)),
            |n| format!("{:08x}-abcd-4def-{n:04x}-0123456789ab", hash(n) as u32),
            |n| format!("user{n}"),
            letters,
        ];
        for value in values {
            let mut patterns = Patterns::default();
            for round in 0..300 {
                for template in templates {
                    let name = template.replace(WILDCARD, &value(round));
                    let pattern = patterns.learn("shop", &name, 0);
                    assert!(round < 250 || pattern == template, "{name} became {pattern}");
                }
            }
        }
    }

    fn token(number: usize, length: usize, signs: &str) -> String {
        let alphabet: Vec<char> =
            ('A'..='Z').chain('a'..='z').chain('0'..='9').chain(signs.chars()).collect();
        (0..length).map(|at| alphabet[hash((number, at)) as usize % alphabet.len()]).collect()
    }

    #[test]
    fn a_variable_part_may_contain_separators() {
        type Name = fn(usize) -> String;
        let names: [(Name, &str, usize); 7] = [
            (|n| format!("GET /reset/{}", token(n, 22, "-_")), "GET /reset/<_>", 25),
            (|n| format!("GET /u/{n}/{}/edit", token(n, 43, "-_")), "GET /u/<_>/<_>/edit", 15),
            (|n| format!("open?key={}&a", token(n, 32, "+/")), "open?key=<_>&a", 25),
            (|n| format!("session-{}", token(n, 32, "-_")), "session-<_>", 25),
            (|n| format!("GET /{}.{}", token(n, 36, "-_"), token(!n, 80, "-_")), "GET /<_>", 15),
            (|n| format!("SendMail-{:016x}-{n}", hash(n)), "SendMail-<_>-<_>", 3),
            (|n| format!("GET /{}", vec![letters(n); 1 + n % 7].join("-")), "GET /<_>", 101),
        ];
        for (name, template, most) in names {
            let mut patterns = Patterns::default();
            let found: BTreeSet<String> =
                (0..2_000).map(|n| patterns.learn("shop", &name(n), 0).to_owned()).collect();
            assert!(found.contains(template) && found.len() <= most, "{template}: {found:?}");
        }
    }

    #[test]
    fn names_in_camel_case_are_no_tokens() {
        let mut patterns = Patterns::default();
        for n in 0..50 {
            patterns.learn("shop", &format!("GET /{}", token(n, 32, "-_")), 0);
        }
        for name in [
            "GET /requestNewPassword",
            "GET /password-reset-confirmation",
            "S3.ListObjectsV2",
            "EC2.DescribeIpv6Pools",
            "aws.S3.GetObjectAcl",
            "OAuth2TokenFilter.doFilter",
            "shop.v1.CartService/GetCartByUserId",
            "k8s.io.api.v1.GetPodByID",
        ] {
            assert_eq!(patterns.learn("shop", name, 0), name);
        }
    }

    #[test]
    fn many_operations_stay_apart_if_each_service_has_few() {
        let (mut patterns, mut found) = (Patterns::default(), BTreeSet::new());
        for n in 0..1_000 {
            found.insert(patterns.learn("one", &letters(n), 0).to_owned());
            found.insert(
                patterns.learn(&letters(n % 20), &format!("GET /{}", letters(n)), 0).to_owned(),
            );
        }
        assert_eq!(found.len(), 2_000);
    }

    #[test]
    fn the_trees_are_bounded_and_forget_stale_names() {
        let mut patterns = Patterns::default();
        patterns.learn("shop", &"x ".repeat(KNOWN_WORDS_MAX + 10), 0);
        assert_eq!(patterns.learn("shop", "GET /users/1", 0), "GET /users/<_>");
        assert_eq!(patterns.words.len(), KNOWN_WORDS_MAX);
        patterns.forget_before(1);
        assert!(patterns.words.is_empty() && patterns.positions.is_empty());
    }
}
