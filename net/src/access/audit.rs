//! Logs who changes stored data or operates the process. Queries and spans are too many for that.

use axum::http::{Extensions, request::Parts};
use skein_base::tenant::{SINGLE_TENANT, TenantId};

use super::{Need, Permission, gateways::Sender, grant::ALL_TENANTS, key_name};
use crate::tenant::TENANT_HEADER;

/// Returns the tenants that a request acts on, unless its handler takes them from elsewhere.
pub(super) fn named_tenants(request: &Parts, multitenancy_enabled: bool) -> Option<&str> {
    if !multitenancy_enabled {
        return Some(SINGLE_TENANT);
    }
    request.headers.get(TENANT_HEADER).and_then(|value| value.to_str().ok())
}

/// Logs an admitted request if its `need` is that of a change. `key` is the name of its key.
pub(super) fn log_change(
    need: Need,
    request: &Parts,
    sender: &Sender,
    key: Option<&str>,
    multitenancy_enabled: bool,
) {
    let is_change = match need {
        Need::Erase | Need::Operate | Need::WriteOrAdmin => true,
        Need::Tenant(Permission::Admin) => !request.method.is_safe(),
        Need::Open | Need::Key | Need::Tenant(_) | Need::Process(_) => false,
    };
    if is_change {
        // Requests that operate the process ignore the tenant header.
        let tenant = named_tenants(request, multitenancy_enabled).filter(|_| need != Need::Operate);
        tracing::info!(
            client = %sender.client(),
            gateway = sender.gateway(),
            method = request.method.as_str(),
            path = request.uri.path(),
            key,
            tenant,
            "admitted an administrative request"
        );
    }
}

/// Logs a request to flush `tenant`, or all tenants. Only the handler knows which, since parameters
/// and bodies can name it. `extensions` are those of the request.
pub fn log_flush(extensions: &Extensions, tenant: Option<&TenantId>) {
    let sender = extensions.get::<Sender>();
    tracing::info!(
        client = sender.map(|sender| tracing::field::display(sender.client())),
        gateway = sender.and_then(Sender::gateway),
        key = key_name(extensions),
        tenant = tenant.map_or(ALL_TENANTS, TenantId::as_str),
        "admitted an administrative request to flush"
    );
}
