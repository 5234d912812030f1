//! The gate of an API port that asks for no key. Such a port lets everybody read and write, but
//! erasing data still needs a decision of the operator.

use std::{fmt, sync::Arc};

use axum::{
    body::Body,
    http::{Method, Response, header, request::Parts},
};
use skein_base::error::{Error, ErrorKind};

use super::{Need, NeedOf, audit::log_change, gateways::Sender, refusal::refuse};
use crate::serve::{Client, Gate, Pass};

/// Decides which requests may pass a port without keys.
pub struct KeylessGate {
    need: NeedOf,
    allows_erasure: bool,
    multitenancy_enabled: bool,
}

/// A request extension: this request must not erase data.
#[derive(Clone, Copy)]
pub(super) struct ErasureForbidden;

impl ErasureForbidden {
    pub(super) fn error() -> Error {
        Error::new(
            ErrorKind::Denied,
            "erasing data requires an API key with the permission 'admin', but this server has no \
             keys: configure access.key_file, or set access.allow_deletions_without_key to true",
        )
    }
}

impl KeylessGate {
    /// Makes the gate. `allows_erasure` is the setting `access.allow_deletions_without_key`.
    pub fn new(need: NeedOf, allows_erasure: bool, multitenancy_enabled: bool) -> Self {
        Self { need, allows_erasure, multitenancy_enabled }
    }

    fn check(&self, need: Need, request: &Parts) -> Result<(), Error> {
        match need {
            Need::Erase if !self.allows_erasure => Err(ErasureForbidden::error()),
            // Tempo's routes act on GET, so an image on any web page could stop the process. Over
            // plain HTTP, nothing in such a request tells which page has caused it.
            Need::Operate if request.method != Method::POST && is_from_browser(request) => {
                Err(Error::new(
                    ErrorKind::Denied,
                    "use POST: this endpoint changes the state of the process",
                ))
            }
            _ => Ok(()),
        }
    }
}

fn is_from_browser(request: &Parts) -> bool {
    let agent = request.headers.get(header::USER_AGENT);
    agent.is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"))
}

impl Gate for KeylessGate {
    fn admit(
        &self,
        request: &mut Parts,
        client: Client,
    ) -> Result<Option<Arc<dyn Pass>>, Box<Response<Body>>> {
        let need = (self.need)(request);
        self.check(need, request).map_err(|error| refuse(request, client, &error))?;
        let sender = Sender::new(client.address, &request.headers, &[]);
        log_change(need, request, &sender, None, self.multitenancy_enabled);
        request.extensions.insert(sender);
        if !self.allows_erasure {
            request.extensions.insert(ErasureForbidden);
        }
        Ok(None)
    }
}

impl fmt::Debug for KeylessGate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeylessGate")
            .field("allows_erasure", &self.allows_erasure)
            .finish_non_exhaustive()
    }
}
