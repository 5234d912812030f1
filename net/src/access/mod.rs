//! Access control. This is the only place that decides about keys, permissions and tenants.
//!
//! Gates stand in front of every port, and [`serve`](crate::serve) asks them before any handler sees
//! a request. So the same rules hold for HTTP, gRPC, Arrow Flight and all receivers. A
//! [`sites::SiteGate`] comes first, and rejects foreign web pages. A server without keys then has a
//! [`KeylessGate`], and one with keys a [`Guard`], which works in these steps:
//!
//! 1. The caller of [`Access::guard`] says what a path [needs](Need). On the ports of receivers,
//!    this is the permission `write` for every path. On the other ports, a path that the caller does not
//!    know needs `admin` for all tenants.
//! 2. `credentials` finds the secret in the request: a bearer token, the password of basic
//!    authentication, or a cookie.
//! 3. `keys` and [`tokens`] find the [`Grant`] of this secret: its tenants and permissions.
//! 4. The guard compares this grant with what the path needs, and writes the tenants into
//!    `X-Scope-OrgID`. Handlers read only this header.
//! 5. While a request sends or receives, its secret is checked again every second. So a removed
//!    key or an expired token loses its streams.
//!
//! The guard does not see the body of a request. If only the body shows the right or the tenant,
//! the handler must check by itself, with [`require`], [`require_tenant`] or [`require_erasure`]:
//!
//! - `flight/src/sql/put.rs`: `DoPut` needs `read` for a query and `write` for spans.
//! - `flight/src/sql/actions.rs`: each action declares its permission.
//! - `frontend/src/http/keeping.rs`: keeping a trace for a shorter time than before erases data.
//! - `ingest/src/receivers/otel_arrow.rs`: each batch of a stream can name its own tenant.
//!
//! | module | job |
//! |---|---|
//! | `credentials` | finds the secret in the headers of a request |
//! | [`grant`] | permissions, tenants, and the limit of a key |
//! | [`keys`] | the file with the hashes of keys |
//! | [`tokens`] | JSON Web Tokens of an identity provider |
//! | `guard` | checks the key of each request to a port |
//! | `keyless` | protects data from erasure if there are no keys |
//! | [`sites`] | rejects the requests of foreign web pages |
//! | `audit` | logs who changes data or operates the process |
//! | `refusal` | the response to a rejected request |
//! | `identity` | tells a client who it is signed in as |
//! | [`gateways`] | the client behind a gateway, for the log |
//! | `login` | the page on which people log in, and the cookie that keeps their key |
//! | [`provider`] | the login at an identity provider |

mod audit;
mod credentials;
pub mod gateways;
pub mod grant;
mod guard;
mod identity;
mod keyless;
pub mod keys;
mod login;
pub mod provider;
mod refusal;
pub mod sites;
#[cfg(test)]
mod tests;
pub mod tokens;

use std::{
    fmt,
    path::PathBuf,
    sync::{Arc, OnceLock},
};

use axum::http::request;
use prometheus::{IntCounterVec, Registry};
use skein_base::{
    clock::Stopwatch,
    error::{Error, ErrorKind, Result},
    metrics::Register,
};

pub use self::{
    audit::log_flush,
    credentials::{flight_token, named_database, named_tenant},
    grant::Permission,
    guard::{Guard, is_permitted, key_name, require, require_erasure, require_tenant},
    identity::Identity,
    keyless::KeylessGate,
};
use self::{gateways::Network, grant::Grant, keys::KeyFile, provider::Provider, tokens::Tokens};

/// The key or right that a request needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need {
    /// No key.
    Open,
    /// Any key. Handlers ask for a right with [`require`] if the body decides about it.
    Key,
    /// This permission for the tenants that the request names.
    Tenant(Permission),
    /// `write` or `admin` for the tenants that the request names.
    WriteOrAdmin,
    /// `admin` for the tenants that the request names, since it erases data or undoes an erasure. A
    /// server without keys rejects it, unless its operator has allowed that.
    Erase,
    /// This permission for all tenants, since the answer is about the whole process.
    Process(Permission),
    /// `admin` for all tenants, since the request stops or changes the process. A browser that only
    /// follows a link is refused, whatever its cookie says.
    Operate,
}

/// Returns the key or permission that a request needs.
pub type NeedOf = Arc<dyn Fn(&request::Parts) -> Need + Send + Sync>;

/// The settings that decide which requests a process accepts.
#[derive(Default)]
pub struct AccessSettings {
    /// The file with API keys. None if no keys are accepted.
    pub key_file: Option<PathBuf>,
    /// Checks the tokens of an identity provider. None if no tokens are accepted.
    pub tokens: Option<Arc<Tokens>>,
    /// The identity provider to which the page `/login` can send people. None if they can only
    /// enter a key or token there.
    pub provider: Option<Provider>,
    /// The gateways that are trusted to name their clients in `X-Forwarded-For`.
    pub gateways: Vec<Network>,
    /// Whether requests name their tenants.
    pub multitenancy_enabled: bool,
}

/// The keys and tokens that a process accepts.
pub struct Access {
    keys: Option<KeyFile>,
    tokens: Option<Arc<Tokens>>,
    provider: Option<Provider>,
    gateways: Vec<Network>,
    multitenancy_enabled: bool,
    refused: IntCounterVec,
    clock: Stopwatch,
    /// Counts the processes among which clients divide their requests.
    processes: OnceLock<Box<dyn Fn() -> usize + Send + Sync>>,
}

impl Access {
    /// Reads the file with keys, if there is one. This blocks. Errors: `Invalid`, with the file and
    /// the reason; `Internal` if `registry` has the metrics already.
    pub fn open(settings: AccessSettings, registry: &Registry) -> Result<Arc<Self>> {
        let AccessSettings { key_file, tokens, provider, gateways, multitenancy_enabled } =
            settings;
        let refused = registry.counters(
            "skein_requests_refused_total",
            "Requests rejected by key, permission, tenant or rate limit checks",
            &["reason"],
        )?;
        let admitted = registry.counters(
            "skein_requests_admitted_total",
            "Requests admitted, by API key name",
            &["key"],
        )?;
        Ok(Arc::new(Self {
            keys: key_file.map(|file| KeyFile::open(&file, admitted)).transpose()?,
            tokens,
            provider,
            gateways,
            multitenancy_enabled,
            refused,
            clock: Stopwatch::start(),
            processes: OnceLock::new(),
        }))
    }

    /// Divides the limits of keys by the number of processes that take the same requests.
    pub fn share_limits(&self, processes: impl Fn() -> usize + Send + Sync + 'static) {
        // An error means that this was called before, with the same cluster.
        let _ = self.processes.set(Box::new(processes));
    }

    /// Returns the part that checks tokens, if they are accepted.
    pub fn tokens(&self) -> Option<&Arc<Tokens>> {
        self.tokens.as_ref()
    }

    /// Returns the guard of a port. `need` returns the key or right that a request needs.
    pub fn guard(
        self: &Arc<Self>,
        need: impl Fn(&request::Parts) -> Need + Send + Sync + 'static,
    ) -> Guard {
        Guard::new(self.clone(), Arc::new(need))
    }

    /// Returns what `secret` allows. Errors: `Denied`, with the reason; `Unavailable` for a token
    /// that cannot be checked yet.
    fn grant(&self, secret: &str) -> Result<Arc<Grant>> {
        if let Some(grant) = self.keys.as_ref().and_then(|keys| keys.find(secret)) {
            return Ok(grant);
        }
        match &self.tokens {
            Some(tokens) if tokens::is_token(secret) => tokens.grant(secret).map(Arc::new),
            _ => Err(Error::new(ErrorKind::Denied, "unknown key")),
        }
    }
}

impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Access")
            .field("keys", &self.keys)
            .field("tokens", &self.tokens.is_some())
            .finish_non_exhaustive()
    }
}
