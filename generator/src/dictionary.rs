//! A dictionary that gives each distinct text a number. Series are found by the numbers of their
//! labels' values, so a span whose texts were seen before copies no text.

use skein_spans::pool::Pool;

/// The number of the empty text. Labels with this value are left out.
pub const EMPTY: u32 = 0;

/// A dictionary of this many bytes is built again with only the texts that are still in use.
const BYTES_MAX: usize = 64 << 20;
/// A dictionary of this many texts is built again too.
const TEXTS_MAX: usize = 1 << 20;

/// Distinct texts, each with a number.
#[derive(Debug)]
pub struct Dictionary {
    pool: Pool,
    text_bytes_max: usize,
}

impl Dictionary {
    /// Makes a dictionary that cuts texts after `text_bytes_max` bytes.
    pub fn new(text_bytes_max: usize) -> Self {
        let mut pool = Pool::default();
        pool.intern(b"");
        Self { pool, text_bytes_max }
    }

    /// Returns the number of `text`, and adds it if it is new. A text that is too long is cut.
    /// Bytes that are no UTF-8 are replaced.
    #[inline]
    pub fn number(&mut self, text: &[u8]) -> u32 {
        if text.is_empty() {
            return EMPTY;
        }
        // All texts in the pool are UTF-8, so a text that is there needs no check.
        if text.len() <= self.text_bytes_max
            && let Some(number) = self.pool.find(text)
        {
            return number;
        }
        self.new_number(text)
    }

    fn new_number(&mut self, text: &[u8]) -> u32 {
        match std::str::from_utf8(text) {
            Ok(text) => self.pool.intern(self.cut(text).as_bytes()),
            Err(_) => {
                let text = String::from_utf8_lossy(text).into_owned();
                self.new_number(text.as_bytes())
            }
        }
    }

    /// Returns the number of `text`, without cutting it. For texts that were cut before, or are
    /// made of such texts.
    pub fn whole(&mut self, text: &str) -> u32 {
        self.pool.intern(text.as_bytes())
    }

    /// Returns the beginning of `text`, up to the limit for texts. Never cuts within a character.
    pub fn cut<'a>(&self, text: &'a str) -> &'a str {
        &text[..text.floor_char_boundary(self.text_bytes_max)]
    }

    /// Returns the text with number `number`.
    pub fn text(&self, number: u32) -> &str {
        std::str::from_utf8(self.pool.get(number)).unwrap_or_default()
    }

    /// Returns an empty dictionary with the same limit for texts.
    pub fn emptied(&self) -> Self {
        Self::new(self.text_bytes_max)
    }

    /// Returns true if the dictionary is so large that the texts in use should be moved to a new
    /// one.
    pub fn is_full(&self) -> bool {
        self.pool.bytes_len() > BYTES_MAX || self.pool.len() > TEXTS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_texts_have_equal_numbers() {
        let mut texts = Dictionary::new(5);
        assert_eq!(texts.number(b""), EMPTY);
        let a = texts.number(b"a");
        assert_eq!((texts.number(b"a"), texts.text(a)), (a, "a"));
        assert_ne!(texts.number(b"b"), a);
    }

    #[test]
    fn long_texts_are_cut_between_characters() {
        let mut texts = Dictionary::new(5);
        let cut = texts.number("abcdß".as_bytes());
        assert_eq!(texts.number(b"abcd"), cut);
        assert_eq!(texts.text(cut), "abcd");
        let replaced = texts.number(b"a\xff");
        assert_eq!(texts.text(replaced), "a\u{fffd}");
    }
}
