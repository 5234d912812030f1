//! Plain text for a terminal: tables, numbers, times.

use std::{io::IsTerminal, time::Duration};

use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

/// Columns of a terminal that does not tell its width.
const WIDTH_DEFAULT: usize = 120;
/// Spaces between two columns.
const GAP: usize = 2;
/// The width down to which a column of words may be shortened. If the table still does not fit, its
/// last columns are left out.
const WORDS_WIDTH_MIN: usize = 8;
/// Widest column in a pipe or a file, where nothing is cut. Longer cells push the rest of their own
/// row to the right, so that one long cell does not fill all other rows with blanks.
const WHOLE_WIDTH_MAX: usize = 60;
/// Text is never wrapped into narrower lines.
const WRAPPED_WIDTH_MIN: usize = 18;

/// The properties of the terminal or file to which text is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Screen {
    /// Columns of the terminal. None for a pipe or a file, where nothing is cut.
    pub width: Option<usize>,
    /// Whether colours are shown.
    pub colour: bool,
}

impl Screen {
    /// Returns the properties of standard output. `NO_COLOR` and `TERM=dumb` switch colours off.
    pub fn of_stdout() -> Self {
        let is_terminal = std::io::stdout().is_terminal();
        let is_set = |name: &str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
        let is_dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
        Self {
            width: is_terminal.then(|| {
                terminal_size::terminal_size_of(std::io::stdout())
                    .map(|(width, _)| usize::from(width.0))
                    .filter(|width| *width > 0)
                    .unwrap_or(WIDTH_DEFAULT)
            }),
            colour: is_terminal && !is_set("NO_COLOR") && !is_dumb,
        }
    }

    /// A file or a pipe.
    pub const PLAIN: Self = Self { width: None, colour: false };

    /// Returns how many rows are shown: `limit` if it is given, else all in a pipe, and `usual` in
    /// a terminal.
    pub fn rows(self, limit: Option<u32>, usual: usize) -> usize {
        match (limit, self.width) {
            (Some(limit), _) => limit as usize,
            (None, Some(_)) => usual,
            (None, None) => usize::MAX,
        }
    }

    /// `text` in the colour for failures.
    pub fn red(self, text: &str) -> String {
        self.styled("31", text)
    }

    /// `text` in the colour for what stands out.
    pub fn cyan(self, text: &str) -> String {
        self.styled("36", text)
    }

    /// `text` less bright than its surroundings.
    pub fn dim(self, text: &str) -> String {
        self.styled("2", text)
    }

    /// `text` brighter than its surroundings.
    pub fn bold(self, text: &str) -> String {
        self.styled("1", text)
    }

    fn styled(self, code: &str, text: &str) -> String {
        if self.colour && !text.is_empty() {
            format!("\x1b[{code}m{text}\x1b[0m")
        } else {
            text.to_owned()
        }
    }
}

/// Returns the width of the terminal in columns, or `usize::MAX` for a pipe or a file.
pub fn width() -> usize {
    Screen::of_stdout().width.unwrap_or(usize::MAX)
}

/// How the cells of a column are aligned, and whether they may be shortened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Align {
    /// Words, which are shortened where the terminal is narrow.
    Left,
    /// Numbers.
    Right,
    /// Ids and times: on the left, and never shortened.
    Whole,
}

/// Returns the widths of the columns that fit into `width`, first to last. If the table is too
/// wide, the widest columns of words are shortened first. If this is not enough, the last columns
/// are left out.
pub fn widths(heading: &[(&str, Align)], rows: &[Vec<String>], width: usize) -> Vec<usize> {
    let mut widths: Vec<usize> = heading.iter().map(|(name, _)| name.width()).collect();
    for row in rows {
        for (place, cell) in widths.iter_mut().zip(row) {
            *place = (*place).max(shown_width(cell));
        }
    }
    if width == usize::MAX {
        for (place, (name, align)) in widths.iter_mut().zip(heading) {
            if *align == Align::Left {
                *place = (*place).min(WHOLE_WIDTH_MAX.max(name.width()));
            }
        }
        return widths;
    }
    let total = |widths: &[usize]| widths.iter().sum::<usize>() + GAP * widths.len().max(1) - GAP;
    while total(&widths) > width {
        let words = (0..widths.len())
            .filter(|at| heading[*at].1 == Align::Left && widths[*at] > WORDS_WIDTH_MIN);
        match words.max_by_key(|at| widths[*at]) {
            Some(widest) => widths[widest] -= 1,
            None if widths.len() > 1 => drop(widths.pop()),
            None => break,
        }
    }
    widths
}

/// Returns the table as text. For the widths of its columns see [`widths`].
pub fn render(heading: &[(&str, Align)], rows: &[Vec<String>], width: usize) -> String {
    lines(heading, rows, width).iter().map(|line| format!("{line}\n")).collect()
}

/// Works like [`render`], but returns the lines. The first one is the heading.
pub fn lines(heading: &[(&str, Align)], rows: &[Vec<String>], width: usize) -> Vec<String> {
    let widths = widths(heading, rows, width);
    let names: Vec<String> = heading.iter().map(|(name, _)| (*name).to_owned()).collect();
    let line = |row: &Vec<String>| {
        let mut line = String::new();
        for ((cell, (_, align)), column) in row.iter().zip(heading).zip(&widths) {
            let cell = if width == usize::MAX { clean(cell) } else { shortened(cell, *column) };
            let blanks = " ".repeat(column.saturating_sub(cell.width()));
            match align {
                Align::Right => line.extend([blanks.as_str(), &cell]),
                Align::Left | Align::Whole => line.extend([cell.as_str(), &blanks]),
            }
            line.push_str(&" ".repeat(GAP));
        }
        line.truncate(line.trim_end().len());
        line
    };
    std::iter::once(&names).chain(rows).map(line).collect()
}

/// `text` on one line: control characters become spaces.
pub fn clean(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
}

fn shown_width(text: &str) -> usize {
    text.chars().map(|c| if c.is_control() { 1 } else { c.width().unwrap_or(0) }).sum()
}

/// Returns `text` on one line of at most `width` columns. If it is cut, it ends with `…`.
pub fn shortened(text: &str, width: usize) -> String {
    let text = clean(text);
    if text.width() <= width {
        return text;
    }
    let mut out = String::new();
    let mut used = 1;
    for c in text.chars() {
        used += c.width().unwrap_or(0);
        if used > width {
            break;
        }
        out.push(c);
    }
    out.push('…');
    out
}

/// Returns `text` without control characters: in a pipe as one line, in a terminal in at most
/// `lines_max` lines of about `width` columns. The last line tells if more is left.
pub fn in_lines(text: &str, width: Option<usize>, lines_max: usize) -> Vec<String> {
    let Some(width) = width.map(|width| width.max(WRAPPED_WIDTH_MIN)) else {
        return Vec::from_iter((!text.is_empty()).then(|| clean(text)));
    };
    let mut lines = wrapped(text, width);
    if lines.len() > lines_max {
        lines.truncate(lines_max);
        if let Some(last) = lines.last_mut() {
            *last = shortened(&format!("{last}…"), width);
        }
    }
    lines
}

/// Returns `text` in lines of `width` columns, broken between words where that is possible.
fn wrapped(text: &str, width: usize) -> Vec<String> {
    let (mut lines, mut line) = (Vec::new(), String::new());
    for mut word in clean(text).split_whitespace() {
        if !line.is_empty() && line.width() + 1 + word.width() > width {
            lines.push(std::mem::take(&mut line));
        }
        // A word that is longer than a line, such as a class name or a URL, is broken too.
        while let Some(end) = end_of_columns(word, width) {
            lines.push(word[..end].to_owned());
            word = &word[end..];
        }
        if !line.is_empty() {
            line.push(' ');
        }
        line.push_str(word);
    }
    lines.extend((!line.is_empty()).then_some(line));
    lines
}

/// Returns the position of the first character of `text` that does not fit into `width` columns.
fn end_of_columns(text: &str, width: usize) -> Option<usize> {
    let mut taken = 0;
    text.char_indices().find_map(|(at, c)| {
        taken += c.width().unwrap_or(0);
        (taken > width).then_some(at)
    })
}

/// Returns a share of one in whole per cent. Only none is 0 %, and only all is 100 %.
pub fn percent(share: f64) -> String {
    match share * 100.0 {
        0.0 => "0 %".to_owned(),
        percent if percent < 1.0 => "<1 %".to_owned(),
        percent if percent < 100.0 => format!("{:.0} %", percent.min(99.0)),
        _ => "100 %".to_owned(),
    }
}

/// Returns a count with its noun: `1 span`, `1,200 spans`.
pub fn count(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", grouped(number), if number == 1 { "" } else { "s" })
}

/// Returns a number with separators between thousands.
pub fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut out = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

/// Returns a size for reading.
pub fn bytes(bytes: u64) -> String {
    match bytes {
        0..10_000 => format!("{bytes} B"),
        10_000..10_000_000 => format!("{:.1} kB", bytes as f64 / 1e3),
        10_000_000..10_000_000_000 => format!("{:.1} MB", bytes as f64 / 1e6),
        _ => format!("{:.1} GB", bytes as f64 / 1e9),
    }
}

/// Returns a number for reading, with three significant digits. From 1,000 on, all digits before
/// the point are shown. Extremely large and small numbers have an exponent.
pub fn number(number: f64) -> String {
    let size = number.abs();
    match size {
        _ if !number.is_finite() => number.to_string(),
        0.0 => "0".to_owned(),
        _ if size >= 1e15 => format!("{number:.2e}"),
        _ if size >= 999.5 => {
            format!("{}{}", if number < 0.0 { "-" } else { "" }, grouped(size.round() as u64))
        }
        _ if size < 1e-4 => format!("{number:.2e}"),
        _ => {
            let decimals = (2 - size.log10().floor() as i32).max(0) as usize;
            let text = format!("{number:.decimals$}");
            if text.contains('.') {
                text.trim_end_matches('0').trim_end_matches('.').to_owned()
            } else {
                text
            }
        }
    }
}

/// Returns a duration for reading: three significant digits and a unit, or minutes and seconds from
/// a minute on.
pub fn duration(duration: Duration) -> String {
    let nanos = duration.as_nanos();
    let of = |unit: f64| {
        let size = nanos as f64 / unit;
        let decimals = if size < 9.995 { 2 } else { usize::from(size < 99.95) };
        format!("{size:.decimals$}")
    };
    // Each limit is half a digit below the next unit, so that nothing is shown as 1000 of the
    // smaller one.
    match nanos {
        0..1_000 => format!("{nanos} ns"),
        1_000..999_500 => format!("{} µs", of(1e3)),
        999_500..999_500_000 => format!("{} ms", of(1e6)),
        999_500_000..60_000_000_000 => format!("{} s", of(1e9)),
        _ => skein_base::clock::format_duration(Duration::from_secs(duration.as_secs())),
    }
}

/// Returns a time in UTC, to the millisecond.
pub fn time(unix_nano: u64) -> String {
    let text = skein_base::clock::format_rfc3339(unix_nano / 1_000_000 * 1_000_000);
    text.trim_end_matches('Z').replace('T', " ")
}

/// Returns a time in UTC, to the second.
pub fn seconds(unix_nano: u64) -> String {
    time(unix_nano / 1_000_000_000 * 1_000_000_000)
}

/// Returns the date of a time, such as `2026-12-18`.
pub fn day(unix_nano: u64) -> String {
    seconds(unix_nano).chars().take_while(|letter| *letter != ' ').collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADING: [(&str, Align); 3] =
        [("name", Align::Left), ("n", Align::Right), ("text", Align::Left)];

    fn rows(cells: &[[&str; 3]]) -> Vec<Vec<String>> {
        cells.iter().map(|row| row.map(str::to_owned).to_vec()).collect()
    }

    #[test]
    fn the_widest_words_give_way() {
        let rows = rows(&[["a", "1", &"x".repeat(50)], ["long", "12345", "y"]]);
        let lines = lines(&HEADING, &rows, 40);
        assert_eq!(lines[0], "name      n  text");
        assert_eq!(lines[2], "long  12345  y");
        assert_eq!(lines[1].width(), 40, "{}", lines[1]);
        assert!(lines[1].ends_with('…'));
    }

    #[test]
    fn columns_that_do_not_fit_are_left_out() {
        let rows = rows(&[["a long name", "123456789012", "words"]]);
        assert_eq!(
            lines(&HEADING, &rows, 22),
            ["name                 n", "a long …  123456789012"]
        );
        assert_eq!(widths(&HEADING, &rows, 22).len(), 2);
    }

    #[test]
    fn nothing_is_cut_in_a_pipe() {
        let long = "x".repeat(500);
        let rows = rows(&[[&long, "1", "end"], ["short", "2", "end"]]);
        let lines = lines(&HEADING, &rows, usize::MAX);
        assert!(lines[1].starts_with(&long) && lines[1].ends_with("end"));
        assert_eq!(lines[2].width(), WHOLE_WIDTH_MAX + 2 + 1 + 2 + 3, "{}", lines[2]);
    }

    #[test]
    fn wide_characters_take_two_columns() {
        let rows = rows(&[["時間", "1", "a"], ["ab", "2", "b"]]);
        assert_eq!(lines(&HEADING, &rows, 80), ["name  n  text", "時間  1  a", "ab    2  b"]);
        assert_eq!(shortened("時間時間", 5), "時間…");
        assert_eq!(shortened("時間時間", 4), "時…");
    }

    #[test]
    fn numbers_are_readable() {
        assert_eq!([0, 999, 1_000, 1_234_567].map(grouped), ["0", "999", "1,000", "1,234,567"]);
        assert_eq!(bytes(12_345), "12.3 kB");
        assert_eq!([1, 2].map(|n| count(n, "span")), ["1 span", "2 spans"]);
        assert_eq!(time(1_661_140_300_123_456_789), "2022-08-22 03:51:40.123");
        assert_eq!(seconds(1_661_140_300_123_456_789), "2022-08-22 03:51:40");
        assert_eq!(shortened("a\nb\tc", 9), "a b c");
        let check = |value: f64, expected: &str| assert_eq!(number(value), expected);
        check(0.0, "0");
        check(0.25, "0.25");
        check(1.23456, "1.23");
        check(99.95, "100");
        check(999.7, "1,000");
        check(1_234_567.8, "1,234,568");
        check(-12.34, "-12.3");
        check(0.000_012_3, "1.23e-5");
        check(f64::NAN, "NaN");
    }

    #[test]
    fn durations_have_three_digits() {
        let check = |nanos: u64, expected: &str| {
            assert_eq!(duration(Duration::from_nanos(nanos)), expected, "{nanos}");
        };
        check(0, "0 ns");
        check(999, "999 ns");
        check(1_500_000, "1.50 ms");
        check(12_345_678, "12.3 ms");
        check(254_600_000, "255 ms");
        check(999_499_999, "999 ms");
        check(999_500_000, "1.00 s");
        check(99_960, "100 µs");
        check(1_570_000_000, "1.57 s");
        check(90_000_000_000, "1m30s");
    }
}
