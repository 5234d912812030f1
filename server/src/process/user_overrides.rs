//! Limits that tenants set themselves with `/api/overrides`.
//!
//! The limits of each tenant are one object, `overrides/<tenant>/overrides.json`. Their version is
//! the store's ETag. A change names the version that it replaces. So if two changes are made at the
//! same time, one of them is refused.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use axum::{
    Router,
    body::Bytes,
    extract::{Query, State},
    http::{
        HeaderMap, HeaderName, HeaderValue, StatusCode,
        header::{CONTENT_TYPE, ETAG, IF_MATCH},
    },
    response::{IntoResponse, Response},
    routing::get,
};
use futures::{StreamExt, TryStreamExt, stream};
use object_store::{ObjectStore, ObjectStoreExt, UpdateVersion, path::Path};
use parking_lot::RwLock;
use prometheus::Registry;
use serde::Deserialize;
use serde_json::Value;
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_config::{
    Settings,
    user_overrides::{UserLimits, UserOverridesSection},
};
use skein_generator::{
    generator::OverridesSource, settings::GeneratorOverrides, usage::CostAttribution,
};
use skein_net::{status, tenant};
use skein_store::{
    Access, StoreMetrics,
    swap::{self, ConditionalWriter, Swap},
};
use tokio::sync::watch;

use super::{ProcessContext, Task, overrides::Overrides};

/// The folder with the limits of all tenants.
const FOLDER: &str = "overrides";
/// The object with the limits of a tenant.
const FILE: &str = "overrides.json";

/// The version of limits that do not exist yet.
const NO_VERSION: &str = "0";

/// The largest limits that are accepted, in bytes.
const BODY_BYTES_MAX: usize = 1 << 20;

/// The most tenants whose limits are fetched at the same time.
const READS_AT_ONCE: usize = 32;

/// The limits of a tenant with their version.
#[derive(Debug, Clone, PartialEq)]
struct Stored {
    limits: UserLimits,
    version: String,
}

/// The limits of all tenants that have set some.
#[derive(Default)]
pub struct UserOverrides {
    tenants: RwLock<BTreeMap<TenantId, UserLimits>>,
    /// The limits of each tenant combined with those of the configuration. Kept so that unchanged
    /// limits are returned as the same `Arc`, which the generator compares quickly.
    merged: RwLock<HashMap<TenantId, Merged>>,
}

/// The limits of the configuration, and the same with those of the tenant laid over them.
type Merged = (Arc<GeneratorOverrides>, Arc<GeneratorOverrides>);

impl UserOverrides {
    /// Returns the limits of `tenant` laid over `base`, those of the configuration.
    pub fn over(
        &self,
        tenant: &TenantId,
        base: Arc<GeneratorOverrides>,
    ) -> Arc<GeneratorOverrides> {
        let tenants = self.tenants.read();
        let Some(own) = tenants.get(tenant) else { return base };
        if let Some((of, merged)) = self.merged.read().get(tenant)
            && Arc::ptr_eq(of, &base)
        {
            return merged.clone();
        }
        let merged = Arc::new(own.over(&base));
        self.merged.write().insert(tenant.clone(), (base, merged.clone()));
        merged
    }

    /// Returns `base` with the dimensions that `tenant` has set, if it has set some.
    pub fn cost_attribution(
        &self,
        tenant: &TenantId,
        base: Arc<CostAttribution>,
    ) -> Arc<CostAttribution> {
        let tenants = self.tenants.read();
        let own =
            tenants.get(tenant).and_then(|it| it.cost_attribution.as_ref()?.dimensions.as_ref());
        let Some(own) = own else { return base };
        let dimensions =
            own.iter().map(|(key, label)| (key.clone(), Some(label.clone()))).collect();
        Arc::new(CostAttribution { max_cardinality: base.max_cardinality, dimensions })
    }

    fn set(&self, tenant: &TenantId, limits: Option<UserLimits>) {
        let mut tenants = self.tenants.write();
        match limits {
            Some(limits) => drop(tenants.insert(tenant.clone(), limits)),
            None => drop(tenants.remove(tenant)),
        }
        self.merged.write().remove(tenant);
    }

    fn replace(&self, all: BTreeMap<TenantId, UserLimits>) {
        let mut tenants = self.tenants.write();
        if *tenants != all {
            *tenants = all;
            self.merged.write().clear();
        }
    }
}

/// Reads and writes the limits in the store.
pub struct UserOverridesStore {
    store: Arc<dyn ObjectStore>,
    writer: ConditionalWriter,
    settings: UserOverridesSection,
    overrides: Arc<Overrides>,
    multitenancy_enabled: bool,
    /// Held while limits are changed, because some stores lack conditional writes. A poll
    /// holds it too. Otherwise it could put limits back in force that were replaced meanwhile.
    changing: tokio::sync::Mutex<()>,
}

fn path(tenant: &TenantId) -> Path {
    Path::from_iter([FOLDER, tenant.as_str(), FILE])
}

/// Returns a version in the form that requests use. It has no quotes, because clients return it
/// with or without them.
fn shown(version: Option<&UpdateVersion>) -> String {
    let text = version.map(|version| version.e_tag.as_ref().or(version.version.as_ref()));
    text.map_or(NO_VERSION, |text| text.map_or("?", |text| text.trim_matches('"'))).to_owned()
}

fn parse(bytes: &[u8]) -> Result<UserLimits> {
    serde_json::from_slice(bytes).map_err(|error| Error::invalid(error.to_string()))
}

/// Reads stored limits. Tempo or a later version may have written keys that this version cannot
/// use. These are left out and returned, so that the tenant keeps its other limits.
fn parse_stored(bytes: &[u8]) -> Result<(UserLimits, Vec<String>)> {
    let wrong = |error: serde_json::Error| Error::invalid(error.to_string());
    let mut limits: Value = serde_json::from_slice(bytes).map_err(wrong)?;
    let mut left_out = Vec::new();
    remove_unusable(&mut limits, &[], &mut left_out);
    Ok((serde_json::from_value(limits).map_err(wrong)?, left_out))
}

/// Removes the keys that [`UserLimits`] refuses from the section at `path`.
fn remove_unusable(section: &mut Value, path: &[&str], left_out: &mut Vec<String>) {
    let Value::Object(section) = section else { return };
    section.retain(|key, value| {
        let path = [path, &[key.as_str()]].concat();
        let is_usable = |value: &Value| {
            let wrap = |inner: Value, key: &&str| Value::from_iter([(*key, inner)]);
            serde_json::from_value::<UserLimits>(path.iter().rfold(value.clone(), wrap)).is_ok()
        };
        if is_usable(value) {
            return true;
        }
        remove_unusable(value, &path, left_out);
        let is_kept = is_usable(value);
        if !is_kept {
            left_out.push(path.join("."));
        }
        is_kept
    });
}

/// The reason why limits were not changed.
enum Refused {
    /// The store has another version.
    Version,
    Other(Error),
}

impl From<Error> for Refused {
    fn from(error: Error) -> Self {
        Self::Other(error)
    }
}

impl From<object_store::Error> for Refused {
    fn from(error: object_store::Error) -> Self {
        Self::Other(error.into())
    }
}

/// The answer to a request without a tenant or version.
type Refusal = (StatusCode, String);

impl UserOverridesStore {
    /// Reads the limits of all tenants. If those of a tenant are corrupt, it keeps the ones that
    /// were read before. Errors: `Unavailable`.
    pub async fn poll(&self) -> Result<()> {
        let _changing = self.changing.lock().await;
        let objects: Vec<_> = self.store.list(Some(&Path::from(FOLDER))).try_collect().await?;
        let mut tenants = Vec::new();
        for object in objects {
            let parts: Vec<_> = object.location.parts().collect();
            if let [_, id, file] = &parts[..]
                && file.as_ref() == FILE
            {
                tenants.extend(TenantId::parse(id.as_ref()).ok());
            }
        }
        let read = |tenant: TenantId| async move {
            let stored = self.read(&tenant).await?;
            Ok::<_, Error>((tenant, stored))
        };
        let stored: Vec<_> =
            stream::iter(tenants).map(read).buffer_unordered(READS_AT_ONCE).try_collect().await?;
        let mut all = BTreeMap::new();
        for (tenant, stored) in stored {
            let Some((bytes, _)) = stored else { continue };
            let before = self.overrides.of_users().tenants.read().get(&tenant).cloned();
            match parse_stored(&bytes) {
                Ok((limits, keys)) => {
                    if !keys.is_empty() && before.as_ref() != Some(&limits) {
                        tracing::warn!(%tenant, keys = %keys.join(","), "ignoring unknown keys or invalid values in user-configurable overrides");
                    }
                    all.insert(tenant, limits);
                }
                Err(error) => {
                    tracing::error!(%tenant, %error, "failed to parse user-configurable overrides");
                    all.extend(before.map(|limits| (tenant, limits)));
                }
            }
        }
        self.overrides.of_users().replace(all);
        Ok(())
    }

    /// Polls regularly until `stop`.
    pub async fn run(&self, mut stop: watch::Receiver<bool>) {
        let period = self.settings.poll_interval.max(Duration::from_millis(1));
        while tokio::time::timeout(period, stop.wait_for(|stop| *stop)).await.is_err() {
            if let Err(error) = self.poll().await {
                tracing::warn!(%error, "failed to reload user-configurable overrides; the previous overrides remain in effect");
            }
        }
    }

    async fn read(&self, tenant: &TenantId) -> Result<Option<(Bytes, UpdateVersion)>> {
        let found = swap::read(&*self.store, &path(tenant)).await?;
        Ok(found.map(|found| (found.bytes, found.version)))
    }

    async fn stored(&self, tenant: &TenantId) -> Result<Option<Stored>> {
        let Some((bytes, version)) = self.read(tenant).await? else { return Ok(None) };
        Ok(Some(Stored { limits: parse_stored(&bytes)?.0, version: shown(Some(&version)) }))
    }

    /// Replaces limits that have `version`. Returns the new version.
    async fn write(
        &self,
        tenant: &TenantId,
        limits: &UserLimits,
        version: &str,
    ) -> Result<String, Refused> {
        let current = self.read(tenant).await?.map(|(_, version)| version);
        if shown(current.as_ref()) != version {
            return Err(Refused::Version);
        }
        let body = serde_json::to_vec(limits)
            .map_err(|error| Error::internal("writing overrides").with_source(error))?;
        let written =
            self.writer.write(&*self.store, &path(tenant), body.into(), current.as_ref()).await?;
        if written == Swap::Lost {
            return Err(Refused::Version);
        }
        self.overrides.of_users().set(tenant, Some(limits.clone()));
        let written = self.read(tenant).await?;
        Ok(shown(written.map(|(_, version)| version).as_ref()))
    }

    fn tenant(&self, headers: &HeaderMap) -> Result<TenantId, Refusal> {
        tenant::tenant(tenant::first(headers).as_deref(), self.multitenancy_enabled)
            .map_err(|error| (status::http(&error), format!("{error}\n")))
    }

    /// Checks limits before they are stored. Errors: `Invalid`.
    fn check(&self, tenant: &TenantId, limits: &UserLimits, parameters: &Parameters) -> Result<()> {
        limits.validate()?;
        let is_checked = self.settings.api.check_for_conflicting_runtime_overrides
            && parameters.skip_conflicting_overrides_check.as_deref() != Some("true");
        if is_checked && self.overrides.tenants().iter().any(|(id, _)| id == tenant) {
            return Err(Error::invalid(format!(
                "tenant {tenant} has an entry in the overrides file, which may conflict; add the \
                 parameter skip-conflicting-overrides-check=true to set these overrides anyway"
            )));
        }
        Ok(())
    }
}

/// The parameters of requests.
#[derive(Debug, Deserialize)]
struct Parameters {
    scope: Option<String>,
    #[serde(rename = "skip-conflicting-overrides-check")]
    skip_conflicting_overrides_check: Option<String>,
}

type Api = State<Arc<UserOverridesStore>>;

/// Opens the store of `user_configurable_overrides` and reads the limits. Returns None if the API
/// is turned off. Errors: `Invalid` for settings that cannot work, `Unavailable` if the store does
/// not answer.
pub async fn open(shared: &ProcessContext) -> Result<Option<Arc<UserOverridesStore>>> {
    let settings = &shared.settings.overrides.user_configurable_overrides;
    if !settings.enabled {
        return Ok(None);
    }
    // The store of blocks has registered metrics with these names already, so use a separate
    // registry.
    let metrics = StoreMetrics::new(&Registry::new())?;
    let opened = skein_store::open(&settings.client.store(), &Access::default(), metrics).await;
    let opened =
        opened.map_err(|error| error.context("overrides.user_configurable_overrides.client"))?;
    let store = UserOverridesStore {
        store: opened,
        writer: ConditionalWriter::new(Path::from(FOLDER)),
        settings: settings.clone(),
        overrides: shared.overrides.clone(),
        multitenancy_enabled: shared.settings.multitenancy_enabled,
        changing: tokio::sync::Mutex::default(),
    };
    store.poll().await?;
    Ok(Some(Arc::new(store)))
}

/// Starts to read the store regularly.
pub fn spawn(store: Option<Arc<UserOverridesStore>>) -> Task {
    Task::spawn_watching(
        "user-configurable overrides",
        &tokio::runtime::Handle::current(),
        |stop| async move {
            if let Some(store) = store {
                store.run(stop).await;
            }
            Ok(())
        },
    )
}

/// Returns the pages of the API, if it is turned on.
pub fn pages(store: Option<&Arc<UserOverridesStore>>, settings: &Settings) -> Router {
    store.map_or_else(Router::new, |store| router(store.clone(), &settings.http_api_prefix))
}

/// Returns the routes for `/api/overrides`, below the prefix of the API.
fn router(store: Arc<UserOverridesStore>, prefix: &str) -> Router {
    let methods = get(read).post(replace).patch(change).delete(remove);
    Router::new().route(&format!("{prefix}/api/overrides"), methods).with_state(store)
}

fn answer(status: StatusCode, text: impl Into<String>) -> Response {
    (status, text.into()).into_response()
}

fn failure(refused: Refused) -> Response {
    match refused {
        Refused::Version => answer(StatusCode::PRECONDITION_FAILED, "version does not match\n"),
        Refused::Other(error) => {
            use skein_base::error::ErrorKind;
            // All other errors come from the store. It may deny access to this server, but this
            // does not mean that the client is denied.
            let status = match error.kind() {
                ErrorKind::Invalid => StatusCode::BAD_REQUEST,
                ErrorKind::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
                _ => StatusCode::INTERNAL_SERVER_ERROR,
            };
            answer(status, format!("{error}\n"))
        }
    }
}

fn with_version(version: &str, response: impl IntoResponse) -> Response {
    let mut response = response.into_response();
    if let Ok(version) = HeaderValue::from_str(version) {
        response.headers_mut().insert(ETAG, version);
    }
    response
}

fn json(limits: &UserLimits) -> ([(HeaderName, &'static str); 1], String) {
    let text =
        serde_json::to_string(limits).unwrap_or_else(|error| format!("{{\"error\":\"{error}\"}}"));
    ([(CONTENT_TYPE, "application/json")], text)
}

async fn read(
    State(store): Api,
    Query(parameters): Query<Parameters>,
    headers: HeaderMap,
) -> Response {
    let tenant = match store.tenant(&headers) {
        Ok(tenant) => tenant,
        Err(refused) => return refused.into_response(),
    };
    let is_merged = match parameters.scope.as_deref() {
        None | Some("" | "api") => false,
        Some("merged") => true,
        Some(other) => {
            let text = format!("unknown scope \"{other}\", valid options are api and merged\n");
            return answer(StatusCode::BAD_REQUEST, text);
        }
    };
    match store.stored(&tenant).await {
        Ok(None) => StatusCode::NOT_FOUND.into_response(),
        Ok(Some(stored)) if is_merged => {
            let limits = stored.limits.in_force(&store.overrides.generator(&tenant));
            with_version(&stored.version, json(&limits))
        }
        Ok(Some(stored)) => with_version(&stored.version, json(&stored.limits)),
        Err(error) => failure(error.into()),
    }
}

/// Returns the version that a request replaces.
fn replaced(headers: &HeaderMap) -> Result<String, Refusal> {
    let version = headers.get(IF_MATCH).and_then(|version| version.to_str().ok());
    let version = version.map(|version| version.trim_matches('"').to_owned());
    version.filter(|version| !version.is_empty()).ok_or_else(|| {
        (StatusCode::PRECONDITION_REQUIRED, "must specify If-Match header\n".to_owned())
    })
}

async fn replace(
    State(store): Api,
    Query(parameters): Query<Parameters>,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let (tenant, version) = match (store.tenant(&headers), replaced(&headers)) {
        (Ok(tenant), Ok(version)) => (tenant, version),
        (Err(refused), _) | (_, Err(refused)) => return refused.into_response(),
    };
    if body.len() > BODY_BYTES_MAX {
        return answer(StatusCode::PAYLOAD_TOO_LARGE, "the overrides are too large\n");
    }
    let limits = match parse(&body).and_then(|limits| {
        store.check(&tenant, &limits, &parameters)?;
        Ok(limits)
    }) {
        Ok(limits) => limits,
        Err(error) => return failure(error.into()),
    };
    let _changing = store.changing.lock().await;
    match store.write(&tenant, &limits, &version).await {
        Ok(version) => with_version(&version, StatusCode::OK),
        Err(refused) => failure(refused),
    }
}

/// Changes some keys by a JSON merge patch (RFC 7396).
async fn change(
    State(store): Api,
    Query(parameters): Query<Parameters>,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let tenant = match store.tenant(&headers) {
        Ok(tenant) => tenant,
        Err(refused) => return refused.into_response(),
    };
    let _changing = store.changing.lock().await;
    let changed = async {
        let patch: Value = serde_json::from_slice(&body)
            .map_err(|error| Error::invalid(format!("the patch is not valid JSON: {error}")))?;
        let stored = store.stored(&tenant).await?;
        let version = stored.as_ref().map_or(NO_VERSION, |stored| &stored.version).to_owned();
        let limits = stored.map(|stored| stored.limits).unwrap_or_default();
        let mut limits = serde_json::to_value(limits)
            .map_err(|error| Error::internal("reading overrides").with_source(error))?;
        merge_patch(&mut limits, patch);
        let limits = parse(limits.to_string().as_bytes())?;
        store.check(&tenant, &limits, &parameters)?;
        let version = store.write(&tenant, &limits, &version).await?;
        Ok::<_, Refused>((limits, version))
    };
    match changed.await {
        Ok((limits, version)) => with_version(&version, json(&limits)),
        Err(refused) => failure(refused),
    }
}

fn merge_patch(target: &mut Value, patch: Value) {
    let Value::Object(patch) = patch else {
        *target = patch;
        return;
    };
    if !target.is_object() {
        *target = Value::Object(serde_json::Map::new());
    }
    let Value::Object(target) = target else { return };
    for (key, value) in patch {
        if value.is_null() {
            target.remove(&key);
        } else {
            merge_patch(target.entry(key).or_insert(Value::Null), value);
        }
    }
}

async fn remove(State(store): Api, headers: HeaderMap) -> Response {
    let (tenant, version) = match (store.tenant(&headers), replaced(&headers)) {
        (Ok(tenant), Ok(version)) => (tenant, version),
        (Err(refused), _) | (_, Err(refused)) => return refused.into_response(),
    };
    let _changing = store.changing.lock().await;
    let removed = async {
        let current = store.read(&tenant).await?.map(|(_, version)| version);
        if shown(current.as_ref()) != version {
            return Err(Refused::Version);
        }
        if current.is_some() {
            store.store.delete(&path(&tenant)).await.map_err(Error::from)?;
        }
        store.overrides.of_users().set(&tenant, None);
        Ok(())
    };
    match removed.await {
        Ok(()) => StatusCode::OK.into_response(),
        Err(refused) => failure(refused),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn patches_follow_rfc_7396() {
        // This is the example in section 3 of the RFC.
        let mut target = json!({
            "title": "Goodbye!", "author": { "givenName": "John", "familyName": "Doe" },
            "tags": ["example", "sample"], "content": "This will be unchanged"
        });
        merge_patch(
            &mut target,
            json!({ "title": "Hello!", "phoneNumber": "+01-123-456-7890", "author": { "familyName": null }, "tags": ["example"] }),
        );
        assert_eq!(
            target,
            json!({
                "title": "Hello!", "author": { "givenName": "John" }, "tags": ["example"],
                "content": "This will be unchanged", "phoneNumber": "+01-123-456-7890"
            })
        );
    }
}
