//! The options of a session, which drivers set when they connect: the catalog and the schema. The
//! tenant determines both. So nothing is stored, and an option can only be set to the value that it
//! has already.

use prost::Message;
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_engine::sql::session::{CATALOG, schema_name};
use skein_proto::flight_session::{Closed, OptionError, OptionErrors, OptionValue, SessionOptions};

/// `INVALID_NAME` of Flight.proto: the option does not exist.
const INVALID_NAME: i32 = 1;
/// `INVALID_VALUE` of Flight.proto.
const INVALID_VALUE: i32 = 2;
/// `CLOSED` of Flight.proto.
const CLOSED: i32 = 1;

/// Returns the options of a session of `tenant`.
fn options(tenant: &TenantId) -> [(&'static str, String); 2] {
    [("catalog", CATALOG.to_owned()), ("schema", schema_name(tenant))]
}

/// Returns the answer to a `SetSessionOptionsRequest`, with an error for each option that cannot be
/// set. Errors: `Invalid` if the body cannot be decoded.
pub(crate) fn set(tenant: &TenantId, body: &[u8]) -> Result<Vec<u8>> {
    let asked = SessionOptions::decode(body)
        .map_err(|error| Error::invalid("reading a SetSessionOptionsRequest").with_source(error))?;
    let options = options(tenant);
    let error = |(name, value): (String, OptionValue)| {
        let value = match options.iter().find(|(option, _)| *option == name) {
            None => INVALID_NAME,
            // A missing value resets the option.
            Some((_, own)) if value.text.as_ref().is_none_or(|text| text == own) => return None,
            Some(_) => INVALID_VALUE,
        };
        Some((name, OptionError { value }))
    };
    Ok(OptionErrors { errors: asked.options.into_iter().filter_map(error).collect() }
        .encode_to_vec())
}

/// Returns the answer to a `GetSessionOptionsRequest`.
pub(crate) fn get(tenant: &TenantId) -> Vec<u8> {
    let options =
        options(tenant).map(|(name, value)| (name.to_owned(), OptionValue { text: Some(value) }));
    SessionOptions { options: options.into() }.encode_to_vec()
}

/// Returns the answer to a `CloseSessionRequest`.
pub(crate) fn close() -> Vec<u8> {
    Closed { status: CLOSED }.encode_to_vec()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn session_options_can_be_set_to_their_only_value() {
        let tenant = TenantId::parse("shop").unwrap();
        let option = |name: &str, value: Option<&str>| {
            (name.to_owned(), OptionValue { text: value.map(str::to_owned) })
        };
        let asked = SessionOptions {
            options: [
                option("catalog", Some("skein")),
                option("schema", None),
                option("colour", Some("red")),
            ]
            .into(),
        };
        let told = OptionErrors::decode(&*set(&tenant, &asked.encode_to_vec()).unwrap()).unwrap();
        assert_eq!(
            told.errors,
            [("colour".to_owned(), OptionError { value: INVALID_NAME })].into()
        );
        let other = SessionOptions { options: [option("catalog", Some("other"))].into() };
        let told = OptionErrors::decode(&*set(&tenant, &other.encode_to_vec()).unwrap()).unwrap();
        assert_eq!(
            told.errors,
            [("catalog".to_owned(), OptionError { value: INVALID_VALUE })].into()
        );
        let own = SessionOptions::decode(&*get(&tenant)).unwrap();
        assert_eq!(
            own.options,
            [option("catalog", Some("skein")), option("schema", Some("shop"))].into()
        );
    }
}
