//! Cuts a response to a page that fits a model's context.
//!
//! The items of a JSON response, such as its spans or series, are ranked. A page has as many as fit,
//! in their usual places, so it keeps the form of the API. Its field `omitted` says what is missing
//! and how to get it.

use std::{mem::take, ops::Range};

use serde_json::{Value, json};
use skein_base::{error::Result, memory::Reservation};

/// The default of the argument `max_characters`.
pub(super) const CHARS_DEFAULT: usize = 19_000;
/// The characters that are kept for the note below a part of a document.
const NOTE_CHARS: usize = 120;

/// The most characters of a string, and the most entries of a list or map within an item.
#[derive(Debug, Clone, Copy)]
struct Detail(usize, usize);

/// All requested items are on the page if they fit with strings of this length. Their strings are
/// then as long as the page allows.
const STRING_CHARS_MIN: usize = 300;
/// Otherwise, items are added with each of these in turn, until the page is full.
const FOR_SOME_ITEMS: [Detail; 5] = [
    Detail(STRING_CHARS_MIN, usize::MAX),
    Detail(STRING_CHARS_MIN, 100),
    Detail(100, 100),
    Detail(100, 16),
    Detail(40, 2),
];
/// Smaller objects, such as a span, keep all their fields.
const FIELDS_MIN: usize = 16;

/// The values outside of the items whose size the senders of spans decide.
const AROUND_ITEMS: &str = "base compare summary/base summary/compare";

/// The part of a response that the caller has asked for.
#[derive(Debug, Clone, Copy)]
pub(super) struct Page {
    pub(super) offset: usize,
    pub(super) limit: Option<usize>,
    pub(super) chars_max: usize,
}

impl Page {
    /// Returns the ranks of the requested items among `total`.
    fn ranks(&self, total: usize) -> Range<usize> {
        let end = self.limit.map_or(total, |limit| self.offset.saturating_add(limit));
        self.offset.min(total)..end.min(total)
    }

    /// Returns true if `text` certainly needs no cut.
    pub(super) fn holds_all(&self, text: &str) -> bool {
        self.offset == 0 && self.limit.is_none() && text.chars().count() <= self.chars_max
    }
}

/// What a response lists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum List {
    Traces,
    Series,
    Spans,
    Changes,
    Names,
    Values,
}

impl List {
    /// Returns the paths of the arrays with its items. `*` is each entry of an array or object.
    fn paths(self) -> &'static str {
        match self {
            Self::Traces => "traces",
            Self::Series => "series",
            // The pages of a trace are not cut from its JSON.
            Self::Spans => "",
            Self::Changes => {
                "summary/changedServices summary/services patch/modified patch/added patch/removed \
                 changedServices services modified added removed"
            }
            Self::Names => "scopes/*/tags",
            Self::Values => "tagValues/*",
        }
    }

    /// Returns the name of the items with their order, and a way to get fewer.
    fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Traces => ("traces, newest first", "narrow the query"),
            Self::Series => ("series, highest peak first", "narrow the query"),
            Self::Spans => ("spans: roots, then errors, then the longest", "pass filter-query"),
            Self::Changes => ("list entries", "use explain-trace"),
            Self::Names => ("names", "pass scope"),
            Self::Values => ("values", "pass filter-query"),
        }
    }

    /// Returns the rank of an item. Lower ones come first. Equal ones are taken from all arrays in turn.
    fn rank(self, item: &Value) -> f64 {
        match self {
            Self::Series => {
                let points = item["samples"].as_array().into_iter().flatten().chain([item]);
                let sizes = points.filter_map(|point| point["value"].as_f64()).map(f64::abs);
                -sizes.fold(0.0, f64::max)
            }
            _ => 0.0,
        }
    }

    /// Removes the least useful part of an item in a response that is too long. Returns a note if
    /// there was such a part.
    fn trim(self, item: &mut Value, chars_max: usize) -> Option<&'static str> {
        match self {
            Self::Traces => {
                item.as_object_mut()?.remove("spanSet")?;
                Some("spanSet is left out, as spanSets repeats it.")
            }
            Self::Series => {
                let (samples, mut chars) = (item.get_mut("samples")?.as_array_mut()?, 0);
                // The rest of the page is for labels, exemplars and notes.
                let last_dropped = samples.iter().rposition(|sample| {
                    chars += sample.to_string().len() + 1;
                    chars > chars_max / 4 * 3
                })?;
                samples.drain(..=last_dropped);
                Some(
                    "Long series have only their newest samples: use a longer step or an earlier end.",
                )
            }
            _ => None,
        }
    }

    fn each_array(self, response: &mut Value, mut visit: impl FnMut(usize, &mut Vec<Value>)) {
        let mut number = 0;
        for path in self.paths().split(' ') {
            for array in select(response, path).into_iter().filter_map(Value::as_array_mut) {
                visit(number, array);
                number += 1;
            }
        }
    }
}

fn select<'a>(root: &'a mut Value, path: &str) -> Vec<&'a mut Value> {
    let mut found = vec![root];
    for step in path.split('/') {
        for value in take(&mut found) {
            match (step, value) {
                ("*", Value::Array(entries)) => found.extend(entries.iter_mut()),
                ("*", Value::Object(fields)) => found.extend(fields.values_mut()),
                (_, value) => found.extend(value.get_mut(step)),
            }
        }
    }
    found
}

/// The items of a response by rank, and the response around them.
pub(super) trait Listing {
    /// Returns the number of items.
    fn total(&self) -> usize;

    /// Returns the item of `rank`, shortened. Errors: those of reading it.
    fn item(&self, rank: usize, shortener: &mut Shortener) -> Result<Value>;

    /// Returns the response with `items`, each after its rank. Values around them are shortened.
    fn response(&self, items: Vec<(usize, Value)>, shortener: &mut Shortener) -> Value;

    /// Returns a note about what all items lack.
    fn note(&self) -> Option<&'static str> {
        None
    }
}

struct Item {
    rank: f64,
    /// The number of its array, and its position there.
    place: (usize, usize),
    value: Value,
}

/// A response that is taken apart.
struct Parts {
    list: List,
    /// The response with empty arrays.
    frame: Value,
    /// By rank.
    items: Vec<Item>,
    /// The note of [`List::trim`].
    trimmed: Option<&'static str>,
}

impl Listing for Parts {
    fn total(&self) -> usize {
        self.items.len()
    }

    fn item(&self, rank: usize, shortener: &mut Shortener) -> Result<Value> {
        Ok(shortener.shortened(&self.items[rank].value))
    }

    fn response(&self, mut items: Vec<(usize, Value)>, shortener: &mut Shortener) -> Value {
        items.sort_by_key(|(rank, _)| self.items[*rank].place);
        let mut items = items.into_iter().peekable();
        let mut response = self.frame.clone();
        self.list.each_array(&mut response, |array, values| {
            while let Some((_, value)) = items.next_if(|it| self.items[it.0].place.0 == array) {
                values.push(value);
            }
        });
        for path in AROUND_ITEMS.split(' ') {
            for value in select(&mut response, path) {
                *value = shortener.shortened(value);
            }
        }
        response
    }

    fn note(&self) -> Option<&'static str> {
        self.trimmed
    }
}

/// Returns about the memory that [`of_json`] takes. Each object is at least one node of a B-tree.
pub(super) fn working_bytes(json: &str) -> usize {
    let cost = |byte: u8| -> usize {
        match byte {
            b'{' => 640,
            b',' => 96,
            _ => 2,
        }
    };
    json.bytes().map(cost).sum()
}

/// Returns a page of a JSON response. The caller reserves its [`working_bytes`].
pub(super) fn of_json(text: String, list: List, page: Page) -> Result<String> {
    let Ok(mut frame @ Value::Object(_)) = serde_json::from_str::<Value>(&text) else {
        let reason = "the response is nested too deeply to be shortened: pass max_characters=0 without offset and limit";
        return Ok(json!({ "omitted": reason }).to_string());
    };
    let mut items = Vec::new();
    list.each_array(&mut frame, |array, values| {
        for (at, value) in take(values).into_iter().enumerate() {
            items.push(Item { rank: list.rank(&value), place: (array, at), value });
        }
    });
    items.sort_by(|a, b| a.rank.total_cmp(&b.rank).then(a.place.1.cmp(&b.place.1)));
    let mut trimmed = None;
    if text.chars().count() > page.chars_max {
        let requested = page.ranks(items.len());
        for item in &mut items[requested] {
            trimmed = list.trim(&mut item.value, page.chars_max).or(trimmed);
        }
    }
    fill(&Parts { list, frame, items, trimmed }, list, page, &Reservation::default())
}

/// Returns the fullest page of `listing`. `memory` grows with its items. Errors: those of the listing,
/// `Exhausted`.
pub(super) fn fill(
    listing: &dyn Listing,
    list: List,
    page: Page,
    memory: &Reservation,
) -> Result<String> {
    let mut draft = Draft { listing, list, page, memory, items: Vec::new() };
    let text = match draft.with_all_items()? {
        Some(text) => Some(text),
        None => draft.with_some_items()?,
    };
    let nothing = || json!({ "omitted": "not even one item fits: raise max_characters" });
    Ok(text.unwrap_or_else(|| nothing().to_string()))
}

/// An item of a [`Draft`].
struct Shown {
    value: Value,
    chars: usize,
    is_cut: bool,
}

/// A page while it is filled.
struct Draft<'a> {
    listing: &'a dyn Listing,
    list: List,
    page: Page,
    memory: &'a Reservation,
    /// The first of the requested items.
    items: Vec<Shown>,
}

impl Draft<'_> {
    fn requested(&self) -> Range<usize> {
        self.page.ranks(self.listing.total())
    }

    /// Returns the page with all requested items and the longest strings, or None if they do not fit.
    fn with_all_items(&mut self) -> Result<Option<String>> {
        if let Some(text) = self.all_with(usize::MAX)? {
            return Ok(Some(text));
        }
        let Some(mut best) = self.all_with(STRING_CHARS_MIN)? else { return Ok(None) };
        let mut fitting = STRING_CHARS_MIN;
        let mut too_long = self.page.chars_max;
        // An exact length is not worth rendering all items again.
        while too_long > fitting + fitting / 32 {
            let middle = fitting.midpoint(too_long);
            match self.all_with(middle)? {
                Some(text) => (best, fitting) = (text, middle),
                None => too_long = middle,
            }
        }
        Ok(Some(best))
    }

    fn all_with(&mut self, string_chars: usize) -> Result<Option<String>> {
        let detail = Detail(string_chars, usize::MAX);
        self.extend(detail)?;
        let has_all = self.items.len() == self.requested().len();
        let text = if has_all { self.text(self.items.len(), detail) } else { None };
        self.items.clear();
        self.memory.settle(0)?;
        Ok(text)
    }

    /// Returns the page with the most items that fits, or None if not even one does.
    fn with_some_items(&mut self) -> Result<Option<String>> {
        // Less detail cuts the labels of a series, and gains little.
        let full_chars = if self.list == List::Series { 0 } else { self.page.chars_max / 4 * 3 };
        let mut best: Option<String> = None;
        for detail in FOR_SOME_ITEMS {
            let before = self.items.len();
            self.extend(detail)?;
            let counts = Vec::from_iter(before + 1..=self.items.len());
            let added = counts.partition_point(|&count| self.text(count, detail).is_some());
            self.items.truncate(before + added);
            if added > 0 {
                best = self.text(self.items.len(), detail);
            }
            if best.as_ref().is_some_and(|text| text.chars().count() > full_chars) {
                break;
            }
        }
        Ok(best)
    }

    /// Adds the next items, as long as they alone do not exceed the page.
    fn extend(&mut self, detail: Detail) -> Result<()> {
        let mut chars: usize = self.items.iter().map(|item| item.chars).sum();
        for rank in self.requested().skip(self.items.len()) {
            let mut shortener = self.shortener(detail);
            let value = self.listing.item(rank, &mut shortener)?;
            let text = value.to_string();
            let item = Shown { value, chars: text.chars().count(), is_cut: shortener.is_cut };
            chars += item.chars;
            if chars > self.page.chars_max {
                break;
            }
            // The response has a copy of each item.
            self.memory.grow(2 * working_bytes(&text))?;
            self.items.push(item);
        }
        Ok(())
    }

    fn shortener(&self, detail: Detail) -> Shortener {
        // A marker among samples or labels would break their form.
        let detail = if self.list == List::Series { Detail(detail.0, usize::MAX) } else { detail };
        Shortener { detail, is_cut: false }
    }

    /// Returns the page with the first `count` items, or None if it is too long. `detail` applies to
    /// the values around them.
    fn text(&self, count: usize, detail: Detail) -> Option<String> {
        let items = &self.items[..count];
        let values = self.requested().zip(items.iter().map(|item| item.value.clone()));
        let mut shortener = self.shortener(detail);
        let mut response = self.listing.response(values.collect(), &mut shortener);
        let notes = self.notes(count, shortener.is_cut || items.iter().any(|item| item.is_cut));
        if !notes.is_empty() {
            response["omitted"] = notes.join(" ").into();
        }
        Some(response.to_string()).filter(|text| text.chars().count() <= self.page.chars_max)
    }

    fn notes(&self, count: usize, is_cut: bool) -> Vec<String> {
        let (items, narrower) = self.list.words();
        let total = self.listing.total();
        let next = self.page.offset + count;
        let cut = "Strings and lists that end in … are truncated: request fewer items, or raise max_characters.";
        let notes = [
            (count < total).then(|| format!("This page has {count} of {total} {items}.")),
            (next < total).then(|| {
                format!("For more, pass offset={next}, {narrower}, or raise max_characters.")
            }),
            is_cut.then(|| cut.to_owned()),
            self.listing.note().map(str::to_owned),
        ];
        notes.into_iter().flatten().collect()
    }
}

/// Copies values within a [`Detail`], and notes whether a copy lacks something.
pub(super) struct Shortener {
    detail: Detail,
    is_cut: bool,
}

impl Shortener {
    pub(super) fn shortened(&mut self, value: &Value) -> Value {
        let Detail(chars_max, entries_max) = self.detail;
        match value {
            Value::String(text) if text.len() > chars_max => {
                let Some((end, _)) = text.char_indices().nth(chars_max) else {
                    return value.clone();
                };
                self.is_cut = true;
                format!("{}…", &text[..end]).into()
            }
            Value::Array(entries) => {
                let more = (entries.len() > entries_max).then(|| json!("…"));
                self.is_cut |= more.is_some();
                entries.iter().take(entries_max).map(|it| self.shortened(it)).chain(more).collect()
            }
            Value::Object(fields) => {
                let fields_max = entries_max.max(FIELDS_MIN);
                let more = (fields.len() > fields_max).then(|| ("…".to_owned(), json!("…")));
                self.is_cut |= more.is_some();
                let kept = fields.iter().take(fields_max);
                kept.map(|(key, it)| (key.clone(), self.shortened(it))).chain(more).collect()
            }
            _ => value.clone(),
        }
    }
}

/// Returns a page of a document, whose items are its lines. It has at least one line.
pub(super) fn of_document(text: &str, page: Page) -> String {
    if page.holds_all(text) {
        return text.to_owned();
    }
    let (mut out, mut chars, total) = (String::new(), NOTE_CHARS, text.lines().count());
    for (at, line) in text.split_inclusive('\n').enumerate().skip(page.offset) {
        chars += line.chars().count();
        if chars > page.chars_max && at > page.offset {
            return format!("{out}\n[{} more lines: pass offset={at}]", total - at);
        }
        out.push_str(line);
    }
    out
}
