//! Reads trace ids as people save them: lists, CSV and TSV with a header, tables and JSON.
//!
//! A wrong id leaves a trace that was meant to go. So a line that is unclear is refused by its
//! number, and none is skipped in silence.

use std::{collections::BTreeSet, fs::File, io::Read, path::Path};

use serde_json::Value;
use skein_base::{
    error::{Error, Result},
    text,
};
use unicode_width::UnicodeWidthStr;

use crate::table;

const FILE_BYTES_MAX: u64 = 128 << 20;
/// A header may stand below this many lines of titles.
const TITLE_LINES_MAX: usize = 20;
const DELIMITERS: [u8; 4] = *b"\t,;|";
/// The names of a column of ids, in the form of [`letters`], the clearest first.
const COLUMN_NAMES: [&str; 4] = ["traceid", "traceids", "trace", "traces"];
/// An id with this many digits is no span id, count or time.
const UNMISTAKABLE_DIGITS: usize = 20;
/// Spreadsheets keep this many digits of a number.
const SPREADSHEET_DIGITS: usize = 15;
/// The most wrong lines that an error names.
const FAULTS_MAX: usize = 10;

/// Reads the ids in a file, or in standard input for `-`. Errors: `Invalid`.
pub(super) fn read(path: &Path) -> Result<BTreeSet<u128>> {
    let mut bytes = Vec::new();
    let mut read_all =
        |source: &mut dyn Read| source.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes);
    let (name, outcome) = if path == Path::new("-") {
        ("standard input".to_owned(), read_all(&mut std::io::stdin()))
    } else {
        (path.display().to_string(), File::open(path).and_then(|mut file| read_all(&mut file)))
    };
    let length =
        outcome.map_err(|e| Error::invalid(format!("failed to read {name}")).with_source(e))?;
    if length as u64 > FILE_BYTES_MAX {
        return Err(Error::invalid(format!("{name} is larger than 128 MiB: save only the ids")));
    }
    parse(&bytes).map_err(|error| error.context(name))
}

fn parse(bytes: &[u8]) -> Result<BTreeSet<u128>> {
    if [&b"PK\x03\x04"[..], b"\xD0\xCF\x11\xE0", b"\x1F\x8B", b"PAR1"]
        .iter()
        .any(|it| bytes.starts_with(it))
    {
        return Err(Error::invalid("this is not a text file: unpack it, or save it as CSV"));
    }
    // Ids are ASCII, so a code page matters only to the other columns.
    let text = text::decode_lossy(bytes);
    // Files that were joined have byte-order marks in the middle.
    let text = text
        .replace("\r\n", "\n")
        .replace('\r', "\n")
        .replace(['\u{feff}', '\u{200b}', '\u{1a}'], "");
    let text = without_decoration(&text);
    let mut ids = Ids::default();
    if text.trim_start().starts_with(['[', '{']) {
        read_json(&text, &mut ids)?;
    } else if let Some(header) = Header::find(&text) {
        header.read_rows(&text, &mut ids)?;
    } else {
        read_list(&text, &mut ids);
    }
    ids.finish()
}

/// Removes terminal colours, Markdown fences and `//` comments. The lines keep their numbers.
fn without_decoration(text: &str) -> String {
    let mut parts = text.split("\u{1b}[");
    let mut plain = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let end = part.trim_start_matches(|c: char| c.is_ascii_digit() || c == ';');
        plain += end.strip_prefix('m').unwrap_or(part);
    }
    let is_decoration = |line: &str| {
        let fence = line.trim().strip_prefix("```");
        fence.is_some_and(|language| language.chars().all(char::is_alphabetic))
            || line.trim_start().starts_with("// ")
    };
    plain.split_inclusive('\n').map(|line| if is_decoration(line) { "\n" } else { line }).collect()
}

/// Reads one id. Errors: the reason why `cell` is none.
pub(super) fn parse_id(cell: &str) -> Result<u128, &'static str> {
    // Spreadsheets keep a cell as text if it is written ="…" or '….
    let text = unquoted(unquoted(cell).trim_start_matches('=')).to_ascii_lowercase();
    let parts: Vec<&str> = text.split('-').collect();
    let digits = match parts.iter().map(|part| part.len()).collect::<Vec<_>>()[..] {
        // The header `traceparent`, and an id of AWS X-Ray.
        [2, 32, 16, 2] => parts[1].to_owned(),
        [1, 8, 24] if parts[0] == "1" => parts[1..].concat(),
        // With fewer digits, a date would pass.
        [_, _, ..] if parts.concat().len() == 32 => parts.concat(),
        _ => text.strip_prefix("0x").unwrap_or(&text).to_owned(),
    };
    let is_hex = digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    let is_rounded = if is_hex {
        let significant = text.trim_start_matches('0');
        significant.len() > SPREADSHEET_DIGITS + 2
            && significant.bytes().all(|byte| byte.is_ascii_digit())
            && significant.trim_end_matches('0').len() <= SPREADSHEET_DIGITS
    } else {
        text.starts_with(|c: char| c.is_ascii_digit())
            && text.replace(',', ".").parse::<f64>().is_ok()
    };
    match u128::from_str_radix(&digits, 16) {
        _ if is_rounded && is_hex => Err(
            "looks like a number that a spreadsheet has rounded. Export the column as text, or prefix the id with 0x if it is correct",
        ),
        _ if is_rounded => Err(
            "is a number: a spreadsheet has converted the id, and lost its digits. Export the column as text",
        ),
        Ok(id) if is_hex && digits.len() <= 32 => Ok(id),
        _ => Err("is not a trace id of 1 to 32 hexadecimal digits"),
    }
}

fn unquoted(cell: &str) -> &str {
    cell.trim_matches(|c: char| c.is_whitespace() || "\"'`“”„‘’".contains(c))
}

/// Returns the letters and digits of a name, in lower case.
fn letters(name: &str) -> String {
    name.chars().filter(char::is_ascii_alphanumeric).map(|c| c.to_ascii_lowercase()).collect()
}

fn is_unmistakable(cell: &str) -> bool {
    cell.len() >= UNMISTAKABLE_DIGITS && parse_id(cell).is_ok()
}

fn words(line: &str) -> Vec<&str> {
    let words = line.split(|c: char| c.is_whitespace() || ",;|".contains(c));
    words.filter(|word| !unquoted(word).is_empty()).collect()
}

/// Returns true for blank lines, comments and the rules of a table.
fn is_filler(line: &str) -> bool {
    // `#N/A` and the like are the errors of a spreadsheet.
    let is_error =
        ["#N/A", "#NUM", "#REF", "#VALUE", "#NAME"].iter().any(|it| line.starts_with(it));
    !line.contains(char::is_alphanumeric) || (line.trim_start().starts_with('#') && !is_error)
}

/// The ids so far, and the lines that have none.
#[derive(Default)]
struct Ids {
    found: BTreeSet<u128>,
    faults: Vec<String>,
    fault_count: usize,
}

impl Ids {
    /// `line` is called only for a wrong id.
    fn add(&mut self, cell: &str, line: impl FnOnce() -> usize) {
        match parse_id(cell) {
            Ok(id) => self.found.extend([id]),
            Err(reason) => self.refuse(cell, reason, line),
        }
    }

    fn refuse(&mut self, cell: &str, reason: &str, line: impl FnOnce() -> usize) {
        self.fault_count += 1;
        if self.faults.len() < FAULTS_MAX {
            let cell = table::shortened(&table::clean(cell.trim()), 60);
            self.faults.push(format!("line {}: \"{cell}\" {reason}", line()));
        }
    }

    fn finish(self) -> Result<BTreeSet<u128>> {
        let more = match self.fault_count - self.faults.len() {
            0 => String::new(),
            more => format!("\nand {more} more"),
        };
        match () {
            () if self.fault_count > 0 => Err(Error::invalid(self.faults.join("\n") + &more)),
            () if self.found.is_empty() => Err(Error::invalid(
                "found no trace ids. Give one per line, or in a column or JSON field named trace_id",
            )),
            () => Ok(self.found),
        }
    }
}

/// Reads a file without a header that names trace ids.
fn read_list(text: &str, ids: &mut Ids) {
    let lines = (1..).zip(text.lines()).filter(|(_, line)| !is_filler(line));
    for (at, (number, line)) in lines.enumerate() {
        let cells = words(line);
        let is_list = cells.iter().all(|cell| is_unmistakable(cell));
        match cells[..] {
            [name] if at == 0 && ["id", "ids"].contains(&letters(name).as_str()) => {}
            [cell] | ["-" | "*", cell] => ids.add(cell, || number),
            _ if is_list => cells.iter().for_each(|cell| ids.add(cell, || number)),
            // Such as 1,2E+31.
            _ if parse_id(line).is_err_and(|reason| reason.contains("spreadsheet")) => {
                ids.add(line, || number);
            }
            _ => ids.refuse(
                line,
                "is not one trace id. A table needs a header with a column named trace_id",
                || number,
            ),
        }
    }
}

/// The header of a table.
struct Header {
    /// The number of lines before it.
    skipped: usize,
    /// None for columns that are aligned with spaces.
    delimiter: Option<u8>,
    column: usize,
    is_only_column: bool,
    /// The characters before the column, if it is aligned.
    offset: usize,
}

impl Header {
    /// Returns the first header. A title may also be `Traces`, so a clearer name goes first.
    fn find(text: &str) -> Option<Self> {
        // Ids above a header would be skipped as a title.
        let has_no_id =
            |line: &&str| parse_id(line).is_err() && !words(line).into_iter().any(is_unmistakable);
        let lines: Vec<&str> = text.lines().take(TITLE_LINES_MAX).take_while(has_no_id).collect();
        let lines = &lines;
        let mut places =
            COLUMN_NAMES.into_iter().flat_map(|name| (0..lines.len()).map(move |at| (name, at)));
        places.find_map(|(name, at)| Self::of(lines[at], at, name))
    }

    fn of(line: &str, skipped: usize, name: &str) -> Option<Self> {
        let is_it = |cell: &str| letters(cell) == name;
        // With another delimiter, the whole line is one cell.
        let delimited = DELIMITERS.into_iter().filter_map(|delimiter| {
            let cells = reader(line, delimiter).into_records().next()?.ok()?;
            Some((cells.len(), cells.iter().position(is_it)?, delimiter))
        });
        if let Some((columns, column, delimiter)) = delimited.max() {
            // Below a single name, a comma belongs to the value.
            let is_only_column = columns == 1;
            let delimiter = Some(if is_only_column { b'\t' } else { delimiter });
            return Some(Self { skipped, delimiter, column, is_only_column, offset: 0 });
        }
        let cells: Vec<&str> = line.split("  ").collect();
        let column = cells.iter().position(|cell| is_it(cell))?;
        let offset = cells[..column].iter().map(|cell| cell.width() + 2).sum();
        Some(Self { skipped, delimiter: None, column, is_only_column: false, offset })
    }

    fn read_rows(&self, text: &str, ids: &mut Ids) -> Result<()> {
        let rows = text.splitn(self.skipped + 2, '\n').nth(self.skipped + 1).unwrap_or_default();
        let first = self.skipped + 2;
        let is_header = |cell: &str| COLUMN_NAMES.contains(&letters(cell).as_str());
        let Some(delimiter) = self.delimiter else {
            for (number, line) in (first..).zip(rows.lines()).filter(|(_, it)| !is_filler(it)) {
                let cell = word_at(line, self.offset);
                match Summary::of(line) {
                    Some(Summary::Cut) => ids.refuse(line, CUT, || number),
                    Some(Summary::Whole) => {}
                    None if is_header(cell) => {}
                    None if cell.len() >= UNMISTAKABLE_DIGITS => ids.add(cell, || number),
                    // Cells with spaces can shift a column, so only a full id is trusted.
                    None => ids.refuse(line, "has no full trace id below the header", || number),
                }
            }
            return Ok(());
        };
        let mut reader = reader(rows, delimiter);
        let mut record = csv::StringRecord::new();
        let failed = |error| Error::invalid("failed to read the table").with_source(error);
        while reader.read_record(&mut record).map_err(failed)? {
            // The position of a record is before the blank lines above it.
            let start = record.position().map_or(0, |position| position.byte() as usize);
            let end = reader.position().byte() as usize;
            let row = rows[start..end].trim_start_matches('\n');
            let number = || first + rows[..end - row.len()].matches('\n').count();
            let cell = record.get(self.column).unwrap_or_default();
            // The first cell of a row may begin with `#`, as the number of a ticket does.
            let has_value = self.column > 0 && cell.contains(|c: char| c.is_ascii_digit());
            let is_comment = is_filler(row) && !has_value && parse_id(cell).is_err();
            match Summary::of(row) {
                _ if is_comment || is_header(cell) => {}
                Some(Summary::Cut) if record.len() == 1 => ids.refuse(row, CUT, number),
                Some(Summary::Whole) if record.len() == 1 => {}
                // An unclosed quote swallows the rows below it.
                _ if row.trim_end().contains('\n') && row.matches('"').count() % 2 == 1 => {
                    ids.refuse(row, "has a quote that is not closed", number);
                }
                _ if unquoted(cell).is_empty() => ids.refuse(row, "has no trace id", number),
                _ if self.is_only_column
                    && record.iter().skip(1).any(|it| !unquoted(it).is_empty()) =>
                {
                    ids.refuse(row, "has more columns than the header", number);
                }
                _ => ids.add(cell, number),
            }
        }
        Ok(())
    }
}

/// Returns the first word that begins at the column `offset` of a terminal, or after it.
fn word_at(line: &str, offset: usize) -> &str {
    let mut column = 0;
    let mut words = line.split(' ').filter(|word| {
        let start = column;
        column += word.width() + 1;
        start >= offset && !word.is_empty()
    });
    words.next().unwrap_or_default()
}

const CUT: &str = "indicates that the list is truncated. Save all rows, or pass the query itself";

/// A line of `skein query`, `skein sql` or `psql` that is not a row.
enum Summary {
    Whole,
    /// More rows exist than the table has.
    Cut,
}

impl Summary {
    fn of(line: &str) -> Option<Self> {
        let words: Vec<&str> = line.split_whitespace().take(3).collect();
        let is_count =
            |word: &str| word.trim_start_matches('(').replace(',', "").parse::<u64>().is_ok();
        let is_noun =
            |word: &str| ["row", "trace"].contains(&word.trim_end_matches(['s', ')', ',', ';']));
        match words[..] {
            ["…", count, "more"] if is_count(count) => Some(Self::Whole),
            ["the", "first", count] if is_count(count) => Some(Self::Cut),
            [count, noun, ..] if is_count(count) && is_noun(noun) => {
                Some(if line.contains("--") { Self::Cut } else { Self::Whole })
            }
            _ => None,
        }
    }
}

fn reader(text: &str, delimiter: u8) -> csv::Reader<&[u8]> {
    let mut builder = csv::ReaderBuilder::new();
    builder.delimiter(delimiter).has_headers(false).flexible(true).from_reader(text.as_bytes())
}

/// Reads one JSON document or several. Errors: `Invalid` for wrong syntax.
fn read_json(text: &str, ids: &mut Ids) -> Result<()> {
    let mut documents = serde_json::Deserializer::from_str(text).into_iter::<Value>();
    loop {
        let start = documents.byte_offset();
        let Some(document) = documents.next() else { return Ok(()) };
        let document =
            document.map_err(|error| Error::invalid("invalid JSON").with_source(error))?;
        Json { text, start, ids: &mut *ids }.read(&document, true);
    }
}

struct Json<'a> {
    text: &'a str,
    /// The offset of the document in `text`.
    start: usize,
    ids: &'a mut Ids,
}

impl Json<'_> {
    /// Returns false if `value` has no id. `is_list` is true where each item must have one.
    fn read(&mut self, value: &Value, is_list: bool) -> bool {
        let (text, start) = (self.text, self.start);
        let line_of = |part: &str| {
            let rest = &text[start..];
            let at = rest.find(part).unwrap_or(rest.len() - rest.trim_start().len());
            1 + text[..start + at].matches('\n').count()
        };
        match value {
            Value::Array(items) => {
                let mut has_id = is_list;
                items.iter().for_each(|item| has_id |= self.read(item, is_list));
                has_id
            }
            Value::Object(fields) => {
                let field = |name: &str| fields.iter().find(|(key, _)| letters(key) == name);
                // The fields next to a trace id are not read: links have the ids of other traces.
                if let Some((_, own)) = COLUMN_NAMES.into_iter().find_map(field) {
                    return self.read(own, true);
                }
                let mut has_id = false;
                fields.values().for_each(|value| has_id |= self.read(value, false));
                if is_list && !has_id {
                    let shown = value.to_string();
                    self.ids.refuse(&shown, "has no field named trace_id", || line_of(&shown));
                }
                has_id || is_list
            }
            _ if !is_list => false,
            Value::String(cell) => {
                self.ids.add(cell, || line_of(cell));
                true
            }
            other => {
                let shown = other.to_string();
                self.ids.refuse(&shown, "is not a trace id in quotes", || line_of(&shown));
                true
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use skein_testkit::{
        effort::sample_or_all,
        random::{Random, fuzz_rounds, seed},
    };

    use super::*;

    fn spelled(id: u128, random: &mut Random) -> String {
        let full = format!("{id:032x}");
        let dashed = [0..8, 8..12, 12..16, 16..20, 20..32].map(|part| &full[part]).join("-");
        let forms = [
            format!("{id:x}"),
            full.to_uppercase(),
            format!("0x{full}"),
            format!(" {full} "),
            format!("'{full}"),
            format!("00-{full}-00f067aa0ba902b7-01"),
            dashed,
        ];
        random.pick(&forms.each_ref()).clone()
    }

    #[test]
    fn every_layout_spelling_and_encoding_gives_the_same_ids() {
        let mut random = Random::new(seed("every_layout_spelling_and_encoding_gives_the_same_ids"));
        // The text before the rows, a row, and the text after them.
        let layouts = [
            ("", "@\n", ""),
            ("# to delete\n\n", "\"@\",\n\n", ""),
            ("```json\n// ids\n", "[\"@\"]\n", "```\n"),
            ("n,trace_id\n# note\n", "#1,\u{1b}[1;32m@\u{1b}[0m\n", ""),
            ("ID\n", "@\n", ""),
            ("Trace ID\n", "@\n", ""),
            ("span_id,trace_id,note\n", "00f067aa0ba902b7,@,\"a,\nb\"\n", ",,\n"),
            ("sep=;\nTraces;;\n\nName;\"TraceId\";ms\n", "grün;\"@\";1,5\n", ""),
            ("traceID\tn\n", "@\t1\n", ""),
            ("| n | trace_id |\n|---|---|\n", "| 1 | @ |\n", ""),
            (
                "trace    start (UTC)\n",
                "@  2025-01-01\n     … 3 more\n",
                "3 traces with 9 matching spans\n",
            ),
            (
                "",
                "{\"span_id\": \"1\", \"trace_id\": \"@\", \"links\": [{\"traceId\": \"2\"}]}\n",
                "",
            ),
            ("", "[\"@\"]\n", ""),
            ("", "{\"metrics\": {}, \"traces\": [{\"traceID\": \"@\"}]}\n", ""),
        ];
        for _ in fuzz_rounds(sample_or_all(150, 500)) {
            let id = |_| (u128::from(random.bits()) << 56) | (0xa << 100) | 0xb;
            let ids: BTreeSet<u128> = (0..3).map(id).collect();
            let (head, row, foot) = random.pick(&layouts);
            let rows: String =
                ids.iter().map(|&id| row.replace('@', &spelled(id, &mut random))).collect();
            let text =
                format!("{head}{rows}{foot}").replace('\n', random.pick(&["\n", "\r\n", "\r"]));
            let marked = format!("\u{feff}{text}");
            let encodings: [Vec<u8>; 4] = [
                text.chars().map(|c| u8::try_from(c).unwrap_or(b'?')).collect(),
                marked.clone().into_bytes(),
                marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
                marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            ];
            for bytes in &encodings[usize::from(text.contains('…'))..] {
                assert_eq!(parse(bytes).map_err(|it| it.to_string()), Ok(ids.clone()), "{text}");
            }
        }
    }

    #[test]
    fn an_unclear_line_is_refused_by_its_number() {
        for (text, expected) in [
            ("af7\n\n1.2E+31\n", "line 3: \"1.2E+31\" is a number"),
            ("af7\n1,2E+31\n", "line 2: \"1,2E+31\" is a number"),
            ("trace_id\n1,2E+31\n", "line 2: \"1,2E+31\" is a number"),
            ("title\nn,trace_id\n\"a\nb\",af7\n\n2,4711.0\n", "line 6: \"4711.0\" is a number"),
            ("12345678901234500000000000000000\n", "line 1: \"1234"),
            ("[\n\"af7\",\n\"1E+31\"]", "line 3: \"1E+31\" is a number"),
            ("{\"trace_id\": \"a\"}\n{\"span_id\": \"b\"}\n", "line 2: "),
            ("ticket,trace_id\n#1,1.2E+31\n", "line 2: "),
            ("[4711]", "in quotes"),
            ("af7\n2025-01-05\n", "line 2: "),
            ("af7\n#N/A\n", "line 2: "),
            ("af7,200\n", "needs a header"),
            ("span_id\n00f067aa0ba902b7\n", "line 1: "),
            ("trace_id,n\n,1\n", "line 2: \",1\" has no trace id"),
            ("trace_id,n\na,\"x\nb,y\n", "not closed"),
            (
                "trace  n\n20 traces with 20 matching spans; the newest, --limit 100 shows more\n",
                "truncated",
            ),
            ("trace_id\n", "found no trace ids"),
            ("", "found no trace ids"),
        ] {
            let error = parse(text.as_bytes()).unwrap_err();
            assert!(error.message().contains(expected), "{text:?}: {error}");
        }
    }
}
