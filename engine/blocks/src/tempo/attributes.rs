//! Lists of attributes in a Tempo file.
//!
//! Most attributes are entries of a list with their key, and one list of values per type. Some have
//! a column of their own: a fixed one, or a dedicated one that the block's meta assigns.

use std::collections::HashMap;

use arrow::{
    array::{
        Array, ArrayRef, AsArray, BinaryArray, BooleanArray, Float64Array, Int32Array, Int64Array,
        StringArray, StringDictionaryBuilder, StructArray,
    },
    datatypes::{Float64Type, Int32Type, Int64Type},
};
use skein_base::error::{Error, Result};
use skein_catalog::tempo::TempoVersion;
use skein_spans::columns::{ATTRIBUTE_TYPES, AttributeType};

use super::{
    file::TempoFile,
    json,
    nested::{Dictionary, Nested, column, dictionary},
};

const NONE: u32 = u32::MAX;

/// The attributes of a list of owners: resources, scopes, spans, events or links. Parts that were
/// not read are None.
#[derive(Debug)]
pub(super) struct Attributes {
    entries: Nested<Dictionary>,
    is_array: Option<BooleanArray>,
    /// The values of each entry by type, in the order of [`AttributeType`].
    values: [Option<Nested<ArrayRef>>; ATTRIBUTE_TYPES],
    /// The values whose type has no list of its own, as JSON.
    json: Option<StringArray>,
    /// `AnyValue` messages: the form of all values of events in vParquet3.
    messages: Option<BinaryArray>,
    /// True if the texts were left out on purpose. Then an entry without any other value is a text.
    lacks_texts: bool,
}

/// The names of the value lists in the order of [`AttributeType`].
const VALUES: [&str; ATTRIBUTE_TYPES] = ["Value", "ValueInt", "ValueDouble", "ValueBool"];
const TYPES: [AttributeType; ATTRIBUTE_TYPES] =
    [AttributeType::String, AttributeType::Int, AttributeType::Double, AttributeType::Bool];

/// The columns for values whose type has no list of its own, such as key-value pairs. They hold
/// JSON. Each version of the format has only some of these columns. The first releases with
/// vParquet3 have the last two.
pub(super) const JSON_VALUES: [&str; 4] =
    ["ValueUnsupported", "ValueDropped", "ValueArray", "ValueKVList"];

/// An entry whose value belongs in an attribute column: the number of its owner, and the number of
/// the entry.
type FoundEntry = (u32, u32);

impl Attributes {
    /// Returns the attributes of `owners`, which are resources, scopes, spans, events or links.
    /// Tempo keeps them in the column `Attrs`. Returns None if this column was not read from the
    /// file.
    pub(super) fn of(owners: &StructArray) -> Result<Option<Self>> {
        let Some(list) = Nested::structs_opt(owners, "Attrs")? else { return Ok(None) };
        let items = &list.items;
        let mut values: [Option<Nested<ArrayRef>>; ATTRIBUTE_TYPES] =
            [const { None }; ATTRIBUTE_TYPES];
        let mut messages = None;
        for (name, values) in VALUES.iter().zip(&mut values) {
            match items.column_by_name(name) {
                Some(array) if array.as_binary_opt::<i32>().is_some() => {
                    messages = array.as_binary_opt().cloned();
                }
                Some(array) => *values = Some(Nested::<ArrayRef>::values(array)?),
                None => {}
            }
        }
        let json = JSON_VALUES
            .into_iter()
            .filter_map(|name| items.column_by_name(name)?.as_string_opt::<i32>().cloned())
            .reduce(|first, second| first_texts(&first, &second));
        let is_array = items.column_by_name("IsArray").and_then(|array| array.as_boolean_opt());
        let is_array = is_array.cloned();
        let keys = dictionary(column(items, "Key")?, "Key")?.clone();
        let entries = list.with_items(keys);
        Ok(Some(Self { entries, is_array, values, json, messages, lacks_texts: false }))
    }

    /// Works like [`of`](Self::of), for owners whose text values were not read from the file.
    pub(super) fn without_texts(owners: &StructArray) -> Result<Option<Self>> {
        Ok(Self::of(owners)?.map(|attributes| Self { lacks_texts: true, ..attributes }))
    }

    /// Returns the distinct keys. Entries refer to them by number.
    pub(super) fn keys(&self) -> &StringArray {
        self.entries.items.values().as_string()
    }

    fn key(&self, entry: usize) -> usize {
        self.entries.items.keys().value(entry) as usize
    }

    /// Returns the type of an entry whose value fits an attribute column. Returns None for arrays
    /// and other values without a simple type.
    #[inline]
    pub(super) fn type_of(&self, entry: usize) -> Option<AttributeType> {
        if self.messages.is_some()
            || self.is_array.as_ref().is_some_and(|is_array| is_array.value(entry))
        {
            return None;
        }
        for (kind, values) in TYPES.into_iter().zip(&self.values) {
            if values.as_ref().is_some_and(|values| values.of(entry).len() == 1) {
                return Some(kind);
            }
        }
        let is_json = |json: &StringArray| json.is_valid(entry) && !json.value(entry).is_empty();
        (self.lacks_texts && !self.json.as_ref().is_some_and(is_json))
            .then_some(AttributeType::String)
    }

    /// Calls `take(key, type, is_first)` for every entry. `is_first` is false if an earlier entry
    /// of the same owner has the same key.
    pub(super) fn for_each(&self, mut take: impl FnMut(usize, Option<AttributeType>, bool)) {
        let mut last_owner = vec![NONE; self.keys().len()];
        for owner in 0..self.entries.owners() {
            for entry in self.entries.of(owner) {
                let key = self.key(entry);
                let is_first = last_owner[key] != owner as u32;
                last_owner[key] = owner as u32;
                take(key, self.type_of(entry), is_first);
            }
        }
    }

    /// Finds the entries of attribute columns, which are given as key and type. The result has one
    /// list per column. Of several entries with the same key and owner only the first counts.
    pub(super) fn find(&self, columns: &[(&str, AttributeType)]) -> Vec<Vec<FoundEntry>> {
        let mut found = vec![Vec::new(); columns.len()];
        let slots = self.slots(columns);
        if slots.iter().all(|slots| *slots == [NONE; ATTRIBUTE_TYPES]) {
            return found;
        }
        let mut last_owner = vec![NONE; slots.len()];
        for owner in 0..self.entries.owners() {
            for entry in self.entries.of(owner) {
                let key = self.key(entry);
                let slots = &slots[key];
                if *slots == [NONE; ATTRIBUTE_TYPES] || last_owner[key] == owner as u32 {
                    continue;
                }
                last_owner[key] = owner as u32;
                if let Some(kind) = self.type_of(entry)
                    && let Some(found) = found.get_mut(slots[kind as usize] as usize)
                {
                    found.push((owner as u32, entry as u32));
                }
            }
        }
        found
    }

    /// Returns one item per key, in the order of [`keys`](Self::keys). For each type, the item has
    /// the position of this key and type in `columns`, or [`NONE`].
    fn slots(&self, columns: &[(&str, AttributeType)]) -> Vec<[u32; ATTRIBUTE_TYPES]> {
        let mut by_key: HashMap<&str, [u32; ATTRIBUTE_TYPES]> = HashMap::new();
        for (at, (key, kind)) in columns.iter().enumerate() {
            by_key.entry(*key).or_insert([NONE; ATTRIBUTE_TYPES])[*kind as usize] = at as u32;
        }
        let slots = |key: Option<&str>| by_key.get(key?).copied();
        self.keys().iter().map(|key| slots(key).unwrap_or([NONE; ATTRIBUTE_TYPES])).collect()
    }

    /// Returns for each entry whether it belongs in none of `columns`, see [`find`](Self::find).
    pub(super) fn without_column(&self, columns: &[(&str, AttributeType)]) -> Vec<bool> {
        let slots = self.slots(columns);
        let mut rest = Vec::with_capacity(self.entries.items.len());
        self.for_each(|key, kind, is_first| {
            rest.push(!is_first || kind.is_none_or(|kind| slots[key][kind as usize] == NONE));
        });
        rest
    }

    /// Writes attributes of `owner` as `KeyValue` fields with this number. `is_meant` receives the
    /// number of each entry and returns true if it is to be written.
    pub(super) fn write(
        &self,
        out: &mut Vec<u8>,
        number: u32,
        owner: usize,
        is_meant: impl Fn(usize) -> bool,
    ) {
        for entry in self.entries.of(owner).filter(|&entry| is_meant(entry)) {
            let key = self.keys().value(self.key(entry)).as_bytes();
            json::key_value(&mut *out, number, key, &self.value(entry));
        }
    }

    /// Returns the value of an entry as an `AnyValue` message.
    fn value(&self, entry: usize) -> Vec<u8> {
        if let Some(messages) = &self.messages {
            return messages.value(entry).to_vec();
        }
        let is_array = self.is_array.as_ref().is_some_and(|is_array| is_array.value(entry));
        for values in self.values.iter().flatten() {
            if !values.of(entry).is_empty() {
                return any_value(values, entry, is_array);
            }
        }
        match &self.json {
            _ if is_array => {
                let mut empty = Vec::new();
                json::array(&mut empty, std::iter::empty());
                empty
            }
            Some(text) if text.is_valid(entry) => json::message_of(text.value(entry)),
            _ => Vec::new(),
        }
    }
}

/// Returns the text of each entry in `first`, or that in `second` if it is absent or empty.
fn first_texts(first: &StringArray, second: &StringArray) -> StringArray {
    let is_text = |text: &&str| !text.is_empty();
    first.iter().zip(second).map(|(first, second)| first.filter(is_text).or(second)).collect()
}

/// Returns the values of `owner` as an `AnyValue` message.
fn any_value(values: &Nested<ArrayRef>, owner: usize, is_array: bool) -> Vec<u8> {
    let scalar = |at: usize| {
        let (mut out, items) = (Vec::new(), &values.items);
        if let Some(texts) = items.as_dictionary_opt::<Int32Type>() {
            let text = texts.keys().value(at) as usize;
            json::string(&mut out, texts.values().as_string::<i32>().value(text));
        } else if let Some(ints) = items.as_primitive_opt::<Int64Type>() {
            json::int(&mut out, ints.value(at));
        } else if let Some(doubles) = items.as_primitive_opt::<Float64Type>() {
            json::double(&mut out, doubles.value(at));
        } else if let Some(bools) = items.as_boolean_opt() {
            json::boolean(&mut out, bools.value(at));
        }
        out
    };
    let places = values.of(owner);
    if !is_array && places.len() == 1 {
        return scalar(places.start);
    }
    let (items, mut out) = (places.map(scalar).collect::<Vec<_>>(), Vec::new());
    json::array(&mut out, items.iter().map(Vec::as_slice));
    out
}

/// An attribute with a column of its own in the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct OwnColumn {
    pub(super) key: String,
    pub(super) kind: AttributeType,
    /// The name of the column inside its owner.
    pub(super) name: String,
}

/// The fixed columns of resources and spans: name, key and type.
const RESOURCE_COLUMNS: [(&str, &str, AttributeType); 9] = [
    ("ServiceName", "service.name", AttributeType::String),
    ("Cluster", "cluster", AttributeType::String),
    ("Namespace", "namespace", AttributeType::String),
    ("Pod", "pod", AttributeType::String),
    ("Container", "container", AttributeType::String),
    ("K8sClusterName", "k8s.cluster.name", AttributeType::String),
    ("K8sNamespaceName", "k8s.namespace.name", AttributeType::String),
    ("K8sPodName", "k8s.pod.name", AttributeType::String),
    ("K8sContainerName", "k8s.container.name", AttributeType::String),
];
const SPAN_COLUMNS: [(&str, &str, AttributeType); 3] = [
    ("HttpMethod", "http.method", AttributeType::String),
    ("HttpUrl", "http.url", AttributeType::String),
    ("HttpStatusCode", "http.status_code", AttributeType::Int),
];

/// Returns the attributes of `scope` that have a column in `file`. `owner` is the name of the group
/// that has these columns.
pub(super) fn own_columns(file: &TempoFile, scope: &str, owner: &str) -> Vec<OwnColumn> {
    let fixed: &[(&str, &str, AttributeType)] = match scope {
        "resource" => &RESOURCE_COLUMNS,
        "span" => &SPAN_COLUMNS,
        _ => &[],
    };
    let fixed = fixed.iter().map(|&(name, key, kind)| (name.to_owned(), key.to_owned(), kind));
    let mut columns: Vec<_> = fixed.collect();
    let (mut texts, mut ints) = (0, 0);
    let format = file.meta.tempo.as_deref();
    let only_texts = format.is_none_or(|format| format.version < TempoVersion::V5);
    for column in format.into_iter().flat_map(|format| &format.dedicated_columns) {
        if column.scope != scope || (only_texts && column.kind != "string") {
            continue;
        }
        let (name, kind) = if column.kind == "int" {
            ints += 1;
            (format!("DedicatedAttributes.Int{ints:02}"), AttributeType::Int)
        } else {
            texts += 1;
            (format!("DedicatedAttributes.String{texts:02}"), AttributeType::String)
        };
        columns.push((name, column.name.clone(), kind));
    }
    let columns = columns.into_iter().filter(|(name, ..)| file.has(&format!("{owner}.{name}")));
    columns.map(|(name, key, kind)| OwnColumn { key, kind, name }).collect()
}

/// Returns the values of a column inside `owners`, one list per owner, or None if it was not read.
/// Some versions of the format store a single value per owner and others a list. The result is the
/// same.
pub(super) fn own_values(owners: &StructArray, name: &str) -> Result<Option<Nested<ArrayRef>>> {
    let array = match name.split_once('.') {
        Some((group, name)) => owners
            .column_by_name(group)
            .and_then(|group| group.as_struct_opt()?.column_by_name(name)),
        None => owners.column_by_name(name),
    };
    array.map(Nested::<ArrayRef>::values).transpose()
}

/// Writes the attributes of `owner` that have a column of their own, like [`Attributes::write`].
/// But here `is_meant` receives the number of values. Empty service names are left out, because
/// Tempo stores one for each resource without a service name.
pub(super) fn write_own(
    out: &mut Vec<u8>,
    number: u32,
    columns: &[(&OwnColumn, Nested<ArrayRef>)],
    owner: usize,
    is_meant: impl Fn(usize) -> bool,
) {
    for (column, values) in columns {
        let count = values.of(owner).len();
        if count == 0 || !is_meant(count) {
            continue;
        }
        let value = any_value(values, owner, count > 1);
        if column.name != "ServiceName" || value != [1 << 3 | 2, 0] {
            json::key_value(&mut *out, number, column.key.as_bytes(), &value);
        }
    }
}

/// Builds an attribute column. Row `i` belongs to owner `owners[i]`. The value of an owner is the
/// single value in its own column, if it has one, or else that of the entry that
/// [`Attributes::find`] returned. Errors: `Data`.
pub(super) fn typed_column(
    kind: AttributeType,
    own: Option<&Nested<ArrayRef>>,
    listed: Option<(&Attributes, &[FoundEntry])>,
    owners: &[u32],
    owner_count: usize,
) -> Result<ArrayRef> {
    let mut places = vec![NONE; owner_count];
    let values = listed.and_then(|(attributes, found)| {
        let values = attributes.values[kind as usize].as_ref()?;
        found.iter().for_each(|&(owner, entry)| {
            places[owner as usize] = values.of(entry as usize).start as u32
        });
        (!found.is_empty()).then_some(&values.items)
    });
    let listed = Source { values, places };
    let own = own.map(|own| {
        let place =
            |owner| if own.of(owner).len() == 1 { own.of(owner).start as u32 } else { NONE };
        Source { values: Some(&own.items), places: (0..own.owners()).map(place).collect() }
    });
    let sources: Vec<Source<'_>> =
        own.into_iter().chain([listed]).filter(|source| source.values.is_some()).collect();
    // An attribute can have a value in a column of its own and in the general list of attributes.
    // Its own column wins, because it comes first in `sources`. `place` returns the index of
    // the first source that has a value for an owner, and the position of the value in this source.
    let place = |&owner: &u32| {
        let mut places = sources.iter().map(|source| source.places[owner as usize]).enumerate();
        places.find(|(_, place)| *place != NONE)
    };
    macro_rules! numbers {
        ($array:ty, $read:expr) => {{
            let arrays = sources.iter().filter_map(|source| $read(source.values?));
            let arrays: Vec<_> = arrays.collect();
            if arrays.len() != sources.len() {
                return Err(Error::data("an attribute column has an unexpected type"));
            }
            let value = |owner| {
                place(owner)
                    .map(|(source, place): (usize, u32)| arrays[source].value(place as usize))
            };
            Ok(std::sync::Arc::new(owners.iter().map(value).collect::<$array>()))
        }};
    }
    match kind {
        AttributeType::String => texts(&sources, owners, place),
        AttributeType::Int => {
            numbers!(Int64Array, |array: &'_ ArrayRef| array
                .as_primitive_opt::<Int64Type>()
                .cloned())
        }
        AttributeType::Double => numbers!(Float64Array, |array: &'_ ArrayRef| array
            .as_primitive_opt::<Float64Type>()
            .cloned()),
        AttributeType::Bool => {
            numbers!(BooleanArray, |array: &'_ ArrayRef| array.as_boolean_opt().cloned())
        }
    }
}

/// Values, and for each owner the place of its value, or [`NONE`].
struct Source<'a> {
    values: Option<&'a ArrayRef>,
    places: Vec<u32>,
}

/// Builds a dictionary with only the texts that occur. The dictionary of the file has the texts of
/// all attributes, and queries look at every text of a dictionary.
fn texts(
    sources: &[Source<'_>],
    owners: &[u32],
    place: impl Fn(&u32) -> Option<(usize, u32)>,
) -> Result<ArrayRef> {
    let arrays = sources.iter().filter_map(|source| source.values);
    let arrays = arrays.map(|array| dictionary(array, "Value")).collect::<Result<Vec<_>>>()?;
    let mut codes: Vec<Vec<i32>> =
        arrays.iter().map(|texts| vec![-1; texts.values().len()]).collect();
    let mut builder = StringDictionaryBuilder::<Int32Type>::new();
    let keys: Vec<Option<i32>> = owners
        .iter()
        .map(|owner| -> Result<Option<i32>> {
            let Some((source, place)) = place(owner) else { return Ok(None) };
            let text = arrays[source].keys().value(place as usize) as usize;
            let code = &mut codes[source][text];
            if *code < 0 {
                let value = arrays[source].values().as_string::<i32>().value(text);
                *code = builder.append(value)?;
            }
            Ok(Some(*code))
        })
        .collect::<Result<_>>()?;
    let values = builder.finish().values().clone();
    Ok(std::sync::Arc::new(Dictionary::try_new(Int32Array::from(keys), values)?))
}
