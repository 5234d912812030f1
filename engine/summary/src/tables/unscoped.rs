//! Resolves unscoped attributes. `.key` reads the span and then its resource, but tables have most keys
//! only as resource attributes. That is enough if the section `names` shows that no span has the key.

use std::collections::BTreeSet;

use skein_base::error::Result;
use skein_traceql::{AttributeScope, FieldRef};

use super::reader::TableReader;
use crate::names::{Listing, Question, SPAN};

/// The keys of unscoped attributes that are read from resources alone.
pub type ResourceKeys = BTreeSet<String>;

/// Returns the key of an unscoped attribute, and None for other fields.
pub fn unscoped_key(field: &FieldRef) -> Option<String> {
    match field {
        FieldRef::Attribute { scope: AttributeScope::Any, name } => Some(name.clone()),
        _ => None,
    }
}

/// Returns the `keys` that no span of a segment has. Cost: one request, unless there are no keys or the
/// names are cached. Errors: those of the store, `Data`.
pub async fn absent_from_spans(
    reader: TableReader<'_>,
    mut keys: ResourceKeys,
) -> Result<ResourceKeys> {
    if !keys.is_empty() {
        let question = Question { field: None, scope: Some(SPAN), window: None, is_filtered: true };
        let names = Listing::read(reader.segments, reader.tenant, reader.segment, question).await?;
        keys.retain(|key| !names.may_have(key));
    }
    Ok(keys)
}
