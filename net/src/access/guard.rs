//! Checks the key, the permissions and the tenants of each request to a port, before a handler sees it.

use std::{fmt, sync::Arc};

use axum::{
    body::Body,
    http::{
        Extensions, HeaderMap, HeaderValue, Method, Response, StatusCode, Uri, Version, header,
        request::Parts,
    },
    response::{IntoResponse, Redirect},
};
use skein_base::{
    error::{Error, ErrorKind, Result},
    tenant::TenantId,
};
use tonic::{Code, Status};

use super::{
    Access, Need, NeedOf,
    audit::{log_change, named_tenants},
    credentials::{Credentials, named_database},
    gateways::Sender,
    grant::{Grant, Permission, Scope},
    keyless::ErasureForbidden,
    login,
    refusal::text_response,
};
use crate::{
    serve::{Client, Gate, Pass, is_grpc},
    status,
    tenant::{TENANT_HEADER, Tenants},
};

const FLIGHT_PATH: &str = "/arrow.flight.protocol.FlightService/";

/// Decides which requests may pass a port, by their keys, permissions and tenants.
#[derive(Clone)]
pub struct Guard {
    access: Arc<Access>,
    need: NeedOf,
    has_login: bool,
}

/// Why a request is refused.
struct Refusal {
    /// The label `reason` of the metric `skein_requests_refused_total`.
    reason: &'static str,
    /// The name of the key, if it is known.
    key: Option<String>,
    error: Error,
}

impl Refusal {
    /// The reason if nobody knows who sends the request.
    const UNKNOWN: &str = "unknown_key";

    fn unknown(message: impl Into<String>) -> Self {
        Self { reason: Self::UNKNOWN, key: None, error: Error::new(ErrorKind::Denied, message) }
    }

    fn of(key: &Grant, reason: &'static str, message: String) -> Self {
        let error = Error::new(ErrorKind::Denied, message);
        Self { reason, key: Some(key.name().to_owned()), error }
    }
}

/// The key and the sender of an admitted request. They are stored in the request's extensions,
/// where [`require`] finds them.
#[derive(Clone)]
struct Admitted {
    access: Arc<Access>,
    key: Arc<Grant>,
    sender: Sender,
    method: Method,
    uri: Uri,
    /// The tenants that the request names, for the log.
    tenants: Option<String>,
}

/// The secret of a running request, and the grant with which the request was admitted.
struct KeyPass {
    admitted: Admitted,
    secret: String,
}

impl Pass for KeyPass {
    fn check(&self) -> std::result::Result<(), Status> {
        let Admitted { access, key, sender, method, uri, tenants } = &self.admitted;
        let (code, refusal) = match access.grant(&self.secret) {
            Ok(now) if now.covers(key) => return Ok(()),
            // Only the handler knows which permissions and tenants a stream uses. The key may still
            // have them, so choose a code upon which clients try again.
            Ok(_) => {
                let message = format!(
                    "{} has lost a permission or access to a tenant: retry the request",
                    key.description()
                );
                (Code::Unavailable, Refusal::of(key, "right", message))
            }
            Err(reason) => {
                (Code::Unauthenticated, Refusal::of(key, Refusal::UNKNOWN, reason.to_string()))
            }
        };
        access.log(&refusal, sender, method.as_str(), uri.path(), tenants.as_deref());
        Err(Status::new(code, refusal.error.message()))
    }
}

#[cfg(test)]
pub(super) fn admitted(extensions: &mut Extensions, access: Arc<Access>, key: Arc<Grant>) {
    let sender = Sender::new(([127, 0, 0, 1], 0).into(), &HeaderMap::new(), &[]);
    extensions.insert(Admitted {
        access,
        key,
        sender,
        method: Method::POST,
        uri: Uri::from_static("/"),
        tenants: None,
    });
}

/// Checks whether the key of a request has `right`. Handlers call this if only the body of a
/// request shows which permission is needed. `extensions` are those of the request. If its port has no
/// guard, everything is allowed. Errors: `Denied`.
pub fn require(extensions: &Extensions, permission: Permission) -> Result<()> {
    let Some(Admitted { access, key, sender, method, uri, tenants }) = extensions.get() else {
        return Ok(());
    };
    has(key, permission).map_err(|refusal| {
        access.log(&refusal, sender, method.as_str(), uri.path(), tenants.as_deref());
        refusal.error
    })
}

/// Checks whether the key of a request is for `tenant`. Handlers call this if only the body of a
/// request names the tenant. `extensions` are those of the request. If its port has no guard,
/// everything is allowed. Errors: `Denied`.
pub fn require_tenant(extensions: &Extensions, tenant: &TenantId) -> Result<()> {
    let Some(Admitted { access, key, sender, method, uri, .. }) = extensions.get() else {
        return Ok(());
    };
    is_for(key, tenant).map_err(|refusal| {
        access.log(&refusal, sender, method.as_str(), uri.path(), Some(tenant.as_str()));
        refusal.error
    })
}

/// Checks whether a request may erase data, as [`Need::Erase`] does. Handlers call this if only
/// stored state shows that it would. `extensions` are those of the request. Errors: `Denied`.
pub fn require_erasure(extensions: &Extensions) -> Result<()> {
    if extensions.get::<ErasureForbidden>().is_some() {
        return Err(ErasureForbidden::error());
    }
    require(extensions, Permission::Admin)
}

/// Returns true if [`require`] would pass. Unlike that, it logs nothing.
pub fn is_permitted(extensions: &Extensions, permission: Permission) -> bool {
    grant_of(extensions).is_none_or(|grant| grant.has(permission))
}

/// Returns the name of the key of a request. None if its port has no guard.
pub fn key_name(extensions: &Extensions) -> Option<&str> {
    grant_of(extensions).map(Grant::name)
}

pub(super) fn grant_of(extensions: &Extensions) -> Option<&Grant> {
    extensions.get::<Admitted>().map(|admitted| &*admitted.key)
}

fn is_for(key: &Grant, tenant: &TenantId) -> std::result::Result<(), Refusal> {
    if key.scope().contains(tenant) {
        return Ok(());
    }
    let message = format!("{} has no access to tenant '{tenant}'", key.description());
    Err(Refusal::of(key, "tenant", message))
}

fn has(key: &Grant, permission: Permission) -> std::result::Result<(), Refusal> {
    if key.has(permission) {
        return Ok(());
    }
    let message = format!("{} lacks the permission '{}'", key.description(), permission.name());
    Err(Refusal::of(key, "right", message))
}

impl Access {
    /// Writes the log line of a refused request, and counts it. The secret is never part of the
    /// line.
    fn log(
        &self,
        refusal: &Refusal,
        sender: &Sender,
        method: &str,
        path: &str,
        tenant: Option<&str>,
    ) {
        self.refused.with_label_values(&[refusal.reason]).inc();
        let key = refusal.key.as_deref().unwrap_or_default();
        let (tenant, reason) = (tenant.unwrap_or_default(), refusal.error.message());
        let (client, gateway) = (sender.client(), sender.gateway());
        tracing::warn!(
            %client, gateway, method, path, key, tenant, reason,
            "rejected a request"
        );
    }

    /// Checks a request, and writes its tenants into the header from which handlers read them.
    fn check(&self, need: Need, request: &mut Parts) -> std::result::Result<Arc<Grant>, Refusal> {
        let Some(credentials) = Credentials::of(&request.headers) else {
            return Err(Refusal::unknown(
                "this server requires an API key, as a bearer token or as the basic authentication password",
            ));
        };
        let key = self.grant(&credentials.secret).map_err(|error| Refusal {
            reason: Refusal::UNKNOWN,
            key: None,
            error,
        })?;
        if need == Need::Operate && credentials.is_cookie && request.method != Method::POST {
            // Otherwise, a link on any web page could stop or change the process, since the browser
            // of an operator would send the cookie.
            let message = "use POST: this endpoint changes the state of the process".to_owned();
            return Err(Refusal::of(&key, "right", message));
        }
        match need {
            Need::Open | Need::Key => {}
            Need::Tenant(permission) | Need::Process(permission) => has(&key, permission)?,
            Need::WriteOrAdmin if key.has(Permission::Admin) => {}
            Need::WriteOrAdmin => has(&key, Permission::Write)?,
            Need::Erase | Need::Operate => has(&key, Permission::Admin)?,
        }
        let invalid = |error| Refusal { reason: "tenant", key: Some(key.name().into()), error };
        let asked = if self.multitenancy_enabled {
            let is_flight = request.uri.path().starts_with(FLIGHT_PATH);
            let database = named_database(&request.headers).filter(|_| is_flight);
            let fallback = credentials.tenant.or(database);
            asked_tenants(&mut request.headers, fallback, key.scope()).map_err(invalid)?
        } else {
            vec![TenantId::single()]
        };
        asked.iter().try_for_each(|tenant| is_for(&key, tenant))?;
        let is_for_all = *key.scope() == Scope::All || !self.multitenancy_enabled;
        if matches!(need, Need::Process(_) | Need::Operate) && !is_for_all {
            let message = format!(
                "this endpoint requires access to all tenants, which {} does not have",
                key.description()
            );
            return Err(Refusal::of(&key, "tenant", message));
        }
        key.admit(self.clock.elapsed(), || self.processes.get().map_or(1, |count| count()))
            .map_err(|rate| {
                let message = format!(
                    "too many requests with {}: the limit for this process is {} per second",
                    key.description(),
                    (rate * 1000.0).round() / 1000.0
                );
                let error = Error::exhausted(message);
                Refusal { reason: "rate", key: Some(key.name().into()), error }
            })?;
        Ok(key)
    }
}

/// Returns the tenants that a request names in `X-Scope-OrgID` or else in `fallback`, and writes
/// them into this header. If it names none and its key is for a single tenant, this tenant counts.
/// Otherwise, the list is empty. Errors: `Invalid`.
fn asked_tenants(
    headers: &mut HeaderMap,
    fallback: Option<String>,
    scope: &Scope,
) -> Result<Vec<TenantId>> {
    // Refuse a repeated header: handlers differ in which of its values they read, so a handler
    // could use a tenant that was not checked here.
    if headers.get_all(TENANT_HEADER).iter().count() > 1 {
        return Err(Error::invalid("several org ids: send the header X-Scope-OrgID once"));
    }
    let named = headers.get(TENANT_HEADER).map(|value| String::from_utf8_lossy(value.as_bytes()));
    let named = named.filter(|name| !name.is_empty()).map(|name| name.into_owned());
    let only = || scope.only().map(|tenant| tenant.as_str().to_owned());
    let Some(named) = named.or(fallback).or_else(only) else { return Ok(Vec::new()) };
    let tenants = Tenants::parse(Some(&named), true)?.ids().to_vec();
    let value = HeaderValue::from_str(&named)
        .map_err(|error| Error::invalid("X-Scope-OrgID").with_source(error))?;
    headers.insert(TENANT_HEADER, value);
    Ok(tenants)
}

impl Guard {
    pub(super) fn new(access: Arc<Access>, need: NeedOf) -> Self {
        Self { access, need, has_login: false }
    }

    /// Sends people without a key to the form of [`Access::login`].
    pub fn with_login(self) -> Self {
        Self { has_login: true, ..self }
    }

    /// Returns the answer to a refused request.
    fn answer(&self, refusal: &Refusal, request: &Parts) -> Response<Body> {
        let is_unknown =
            refusal.reason == Refusal::UNKNOWN && refusal.error.kind() == ErrorKind::Denied;
        let message = refusal.error.message();
        if request.version == Version::HTTP_2 && is_grpc(&request.headers) {
            let code = match status::grpc(&refusal.error) {
                _ if is_unknown => Code::Unauthenticated,
                // Upon `ResourceExhausted`, senders of spans do not try again but drop the spans.
                Code::ResourceExhausted => Code::Unavailable,
                code => code,
            };
            return Status::new(code, message).into_http();
        }
        if is_unknown && self.has_login && login::is_for_person(request) {
            return Redirect::to(&login::path_back_to(&request.uri)).into_response();
        }
        let code = if is_unknown { StatusCode::UNAUTHORIZED } else { status::http(&refusal.error) };
        let mut response = text_response(code, message);
        if is_unknown {
            let challenge = HeaderValue::from_static("Bearer realm=\"skein\"");
            response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
        }
        if matches!(code, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE) {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response
    }
}

impl Gate for Guard {
    fn admit(
        &self,
        request: &mut Parts,
        client: Client,
    ) -> std::result::Result<Option<Arc<dyn Pass>>, Box<Response<Body>>> {
        let need = (self.need)(request);
        if need == Need::Open {
            return Ok(None);
        }
        let sender = Sender::new(client.address, &request.headers, &self.access.gateways);
        let multitenancy_enabled = self.access.multitenancy_enabled;
        match self.access.check(need, request) {
            Ok(key) => {
                log_change(need, request, &sender, Some(key.name()), multitenancy_enabled);
                request.extensions.insert(sender);
                let admitted = Admitted {
                    access: self.access.clone(),
                    key,
                    sender,
                    method: request.method.clone(),
                    uri: request.uri.clone(),
                    tenants: named_tenants(request, multitenancy_enabled).map(str::to_owned),
                };
                request.extensions.insert(admitted.clone());
                let secret = Credentials::of(&request.headers).map(|found| found.secret);
                Ok(Some(Arc::new(KeyPass { admitted, secret: secret.unwrap_or_default() })))
            }
            Err(refusal) => {
                let tenant = request.headers.get(TENANT_HEADER);
                let tenant = tenant.and_then(|value| value.to_str().ok());
                let (method, path) = (request.method.as_str(), request.uri.path());
                self.access.log(&refusal, &sender, method, path, tenant);
                Err(Box::new(self.answer(&refusal, request)))
            }
        }
    }
}

impl fmt::Debug for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.access.fmt(f)
    }
}
