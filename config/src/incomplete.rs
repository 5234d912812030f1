//! Finds features that have only a part of the settings that they need.
//!
//! The server logs these warnings at startup. They do not fail `-config.verify`, because the other
//! part may be added later, or by a flag.

use skein_base::tenant::SINGLE_TENANT;
use skein_generator::settings::{LimiterType, Processor};
use skein_store::Backend;

use super::{
    LimitsSection, Settings,
    tenants::{ANY_TENANT, TenantLimits},
};

/// Returns a warning for each such feature, which names the missing key. `tenants` are the entries of
/// the overrides file.
pub fn warnings(settings: &Settings, tenants: &TenantLimits) -> Vec<String> {
    let mut warnings = of_generator(settings, tenants);
    warnings.extend(of_storage(settings));
    let ruler = &settings.ruler;
    let has_receiver =
        ruler.alertmanager_url.iter().chain([&ruler.webhook_url]).any(|url| !url.is_empty());
    if has_receiver && !ruler.is_on() {
        warnings.push(
            "ruler: has a receiver of alerts, but no rules are evaluated; set ruler.directory"
                .into(),
        );
    }
    let mut names = tenants.iter().map(|(tenant, _)| tenant.as_str());
    if !settings.multitenancy_enabled
        && let Some(tenant) = names.find(|name| ![SINGLE_TENANT, ANY_TENANT].contains(name))
    {
        warnings.push(format!(
            "overrides.per_tenant_override_config: the entry for {tenant} has no effect, because \
             all data belongs to {SINGLE_TENANT}; set multitenancy_enabled: true"
        ));
    }
    warnings
}

fn of_generator(settings: &Settings, tenants: &TenantLimits) -> Vec<String> {
    let generator = &settings.metrics_generator;
    let mut all: Vec<&LimitsSection> = tenants.iter().map(|(_, limits)| limits).collect();
    all.push(&settings.overrides.defaults);
    let mut names = all.iter().flat_map(|limits| &limits.metrics_generator.processors);
    let has_processors =
        names.any(|name| Processor::parse(name).is_some() && name != "local-blocks");
    let has_target = !generator.storage.remote_write.is_empty();
    let has_other_series =
        settings.ruler.is_on() || settings.overrides.user_configurable_overrides.enabled;
    let limits_entities = all.iter().any(|it| it.metrics_generator.max_active_entities > 0);
    let warnings = [
        (
            has_target && !has_processors && !has_other_series,
            "metrics_generator.storage.remote_write: no metrics are generated, because no tenant \
             has processors; set overrides.defaults.metrics_generator.processors: \
             [span-metrics, service-graphs]",
        ),
        (
            has_processors && !has_target,
            "metrics_generator.processors: the generated metrics are sent nowhere; set \
             metrics_generator.storage.remote_write, or scrape /metrics-generator/metrics",
        ),
        (
            limits_entities && generator.limiter_type != LimiterType::Entity,
            "metrics_generator.max_active_entities: has no effect; set \
             metrics_generator.limiter_type: entity",
        ),
    ];
    warnings.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.into()).collect()
}

fn of_storage(settings: &Settings) -> Option<String> {
    let store = &settings.storage.trace.store;
    let sse = &store.s3.sse;
    if store.backend == Backend::S3
        && sse.kind.is_empty()
        && !(sse.kms_key_id.is_empty() && sse.encryption_key.is_empty())
    {
        return Some(
            "storage.trace.s3.sse: its key is not used; set storage.trace.s3.sse.type".into(),
        );
    }
    let buckets = [
        ("s3", &store.s3.bucket),
        ("gcs", &store.gcs.bucket_name),
        ("azure", &store.azure.container_name),
    ];
    let (backend, _) = buckets.into_iter().find(|(_, bucket)| !bucket.is_empty())?;
    (store.backend == Backend::Local).then(|| {
        format!(
            "storage.trace.{backend}: is not used, and blocks are stored in a local directory; set \
             storage.trace.backend: {backend}"
        )
    })
}
