//! Finds the tenants of requests.
//!
//! The header `X-Scope-OrgID` names them. If the server asks for keys, [`access`](crate::access)
//! has checked before whether the client may use the name.

use std::borrow::Cow;

use axum::http::HeaderMap;
use skein_base::{
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};

/// The name of the header, and of the gRPC metadata key, with the tenants.
pub const TENANT_HEADER: &str = "x-scope-orgid";

/// The header of an answer that says that the tenant of the request was ignored, because
/// multi-tenancy is off. Our own clients then warn their users.
pub const TENANT_IGNORED_HEADER: &str = "x-skein-tenant-ignored";

/// The message of the error if a request must name its tenant and does not. Tempo has the same.
pub const NO_TENANT: &str = "no org id";

/// Returns the value of [`TENANT_HEADER`] in an HTTP request. If the header occurs several times,
/// the first one counts, as in Tempo.
pub fn first(headers: &HeaderMap) -> Option<Cow<'_, str>> {
    headers.get(TENANT_HEADER).map(|value| String::from_utf8_lossy(value.as_bytes()))
}

/// Returns the value of [`TENANT_HEADER`] in the metadata of a gRPC call. If the key occurs several
/// times, none counts, as in Tempo.
pub fn only(headers: &HeaderMap) -> Option<Cow<'_, str>> {
    let mut values = headers.get_all(TENANT_HEADER).iter();
    let value = values.next().filter(|_| values.next().is_none())?;
    Some(String::from_utf8_lossy(value.as_bytes()))
}

/// Returns the tenant of a request that belongs to one tenant. `header` comes from [`first`] or
/// [`only`]. Without multi-tenancy, it is ignored. Errors: `Denied` with the text [`NO_TENANT`];
/// `Invalid` if the value is no tenant id.
pub fn tenant(header: Option<&str>, multitenancy_enabled: bool) -> Result<TenantId> {
    if multitenancy_enabled { TenantId::parse(required(header)?) } else { Ok(TenantId::single()) }
}

fn required(header: Option<&str>) -> Result<&str> {
    header.filter(|value| !value.is_empty()).ok_or_else(|| Error::new(ErrorKind::Denied, NO_TENANT))
}

/// The tenants of a query. They are sorted, each occurs once, and there is at least one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tenants(Vec<TenantId>);

impl Tenants {
    /// Returns the tenant of all queries if multi-tenancy is off.
    pub fn single() -> Self {
        Self(vec![TenantId::single()])
    }

    /// Parses a header such as `a` or `a|b`. In each part, the text after a colon is ignored.
    /// Errors: `Denied` with the text [`NO_TENANT`] if there is no header; `Invalid` for a wrong
    /// id, and for several tenants unless `many_allowed`, with the same text as Tempo.
    pub fn parse(header: Option<&str>, many_allowed: bool) -> Result<Self> {
        let mut tenants: Vec<TenantId> = required(header)?
            .split('|')
            .map(|part| TenantId::parse(part.split_once(':').map_or(part, |(id, _)| id)))
            .collect::<Result<_>>()?;
        tenants.sort_unstable();
        tenants.dedup();
        if tenants.len() > 1 && !many_allowed {
            return Err(Error::invalid(
                "multiple org IDs present: multi-tenant queries are not enabled \
                 (query_frontend.multi_tenant_queries_enabled)",
            ));
        }
        Ok(Self(tenants))
    }

    /// Returns the ids.
    pub fn ids(&self) -> &[TenantId] {
        &self.0
    }

    /// Returns the tenants as one name, such as `a|b`, for error messages and for the queue of
    /// queries.
    pub fn name(&self) -> String {
        self.0.iter().map(TenantId::as_str).collect::<Vec<_>>().join("|")
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn a_repeated_header_counts_once_in_http_and_not_at_all_in_grpc() {
        let check = |values: &[&'static str], in_http: Option<&str>, in_grpc: Option<&str>| {
            let mut map = HeaderMap::new();
            for value in values {
                map.append(TENANT_HEADER, HeaderValue::from_static(value));
            }
            assert_eq!((first(&map).as_deref(), only(&map).as_deref()), (in_http, in_grpc));
        };
        check(&[], None, None);
        check(&["a"], Some("a"), Some("a"));
        check(&["a", "b"], Some("a"), None);
    }

    #[test]
    fn the_header_is_ignored_while_multitenancy_is_off() {
        let check = |header: Option<&str>, enabled, expected: Result<&str, ErrorKind>| {
            let found = tenant(header, enabled);
            assert_eq!(found.as_ref().map(TenantId::as_str).map_err(Error::kind), expected);
        };
        check(None, false, Ok("single-tenant"));
        check(Some("not/valid"), false, Ok("single-tenant"));
        check(Some("a-1"), true, Ok("a-1"));
        check(None, true, Err(ErrorKind::Denied));
        check(Some(""), true, Err(ErrorKind::Denied));
        check(Some("a|b"), true, Err(ErrorKind::Invalid));
    }

    #[test]
    fn parts_are_checked_sorted_and_taken_once() {
        let check = |header: &str, expected: &str| {
            assert_eq!(Tenants::parse(Some(header), true).unwrap().name(), expected)
        };
        check("a", "a");
        check("b|a|b", "a|b");
        check("a:region=eu|b", "a|b");
        check("*", "*");

        let refused = |header: &str, expected: &str| {
            let error = Tenants::parse(Some(header), true).unwrap_err();
            assert!(error.message().contains(expected), "{header}: {error}");
        };
        refused("", "no org id");
        refused("a||b", "no org id");
        refused("|a", "no org id");
        refused("a|", "no org id");
        refused("a b", "unsupported character");
        refused("a|..", "tenant ID is '.' or '..'");
        refused(&"x".repeat(151), "tenant ID is too long");
    }

    #[test]
    fn several_tenants_can_be_forbidden() {
        assert!(Tenants::parse(Some("a|b"), false).is_err());
        assert!(Tenants::parse(Some("a|a"), false).is_ok());
    }
}
