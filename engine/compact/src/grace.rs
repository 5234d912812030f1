//! The grace period: when new settings retain less than before, no file of the tenant is deleted for a
//! day. Queries follow the new settings at once, but `skein restore` can bring everything back.
//!
//! | object | content |
//! |---|---|
//! | `@catalog/retention/<tenant>` | the [`Record`]: the settings that a scheduler last applied, and the grace period |
//! | `@catalog/checkpoints/<tenant>` | the manifest before the new settings first removed something |
//!
//! During a grace period, the scheduler, `skein restore` and `skein retention confirm` all change the
//! record, so they use conditional writes. At other times only schedulers write it. A scheduler also
//! begins a grace period before it deletes an unusual share of a tenant, whatever has marked the blocks.

use std::time::Duration;

use object_store::{ObjectStore, UpdateVersion, path::Path};
use serde::{Deserialize, Serialize};
use skein_base::{
    clock::format_duration,
    error::{ErrorKind, Result},
    tenant::TenantId,
};
use skein_catalog::{
    Catalog,
    checkpoint::Checkpoint,
    conditional::{self, TRIES_MAX, changes_too_often},
    manifest::{catalog_path, catalog_prefix},
    records,
};
use skein_store::{
    checksum,
    swap::{self, ConditionalWriter, Swap},
};

use crate::{CompactionSettings, TenantCompaction, keep::KeepRule};

/// The length of a grace period.
pub const GRACE_PERIOD: Duration = Duration::from_hours(24);

/// The settings that decide what a tenant retains.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Policy {
    pub(crate) block_retention: Duration,
    pub(crate) keep: Vec<KeepRule>,
    pub(crate) max_bytes: u64,
}

impl Policy {
    pub(crate) fn of(settings: &CompactionSettings) -> Self {
        let CompactionSettings { block_retention, keep, max_bytes, .. } = settings;
        Self { block_retention: *block_retention, keep: keep.clone(), max_bytes: *max_bytes }
    }

    /// Returns a sentence for each way in which `after` retains less.
    pub(crate) fn losses(&self, after: &Self) -> Vec<String> {
        let mut losses = self.losses_by_age(after);
        if after.max_bytes > 0 && (self.max_bytes == 0 || after.max_bytes < self.max_bytes) {
            losses.push(format!("max_bytes was reduced to {}", after.max_bytes));
        }
        losses
    }

    /// Works like [`losses`](Self::losses), without `max_bytes`.
    pub(crate) fn losses_by_age(&self, after: &Self) -> Vec<String> {
        let (mut losses, kept) = (Vec::new(), after.block_retention);
        if !kept.is_zero() && (self.block_retention.is_zero() || kept < self.block_retention) {
            losses.push(format!("retention was reduced from {}", shown(self.block_retention)));
        }
        for old in self.keep.iter().filter(|old| !kept.is_zero() && kept < old.kept_for) {
            let covers = |new: &KeepRule| {
                (new.query == old.query || new.matches_all())
                    && new.kept_for >= old.kept_for
                    && new.sample_rate >= old.sample_rate
            };
            if !after.keep.iter().any(covers) {
                let is_gone = after.keep.iter().all(|new| new.name != old.name);
                let fate = if is_gone { "was removed" } else { "may keep less than before" };
                losses.push(format!("the rule '{}' of compaction.keep {fate}", old.name));
            }
        }
        losses
    }
}

/// Returns a retention as text.
pub(crate) fn shown(retention: Duration) -> String {
    let is_endless = retention.is_zero() || retention >= TenantCompaction::ENDLESS_RETENTION;
    if is_endless { "forever".to_owned() } else { format_duration(retention) }
}

/// Returns a sentence for each way in which the settings `after` retain less than `before`.
pub fn losses(before: &CompactionSettings, after: &CompactionSettings) -> Vec<String> {
    Policy::of(before).losses(&Policy::of(after))
}

/// A running grace period.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Grace {
    /// The time of the last change that retains less.
    pub(crate) since_unix_nano: u64,
    /// The settings before the first such change. None if they are not known.
    pub(crate) previous: Option<Policy>,
    /// True once the new settings may have removed something. Only then are files kept.
    pub(crate) has_checkpoint: bool,
    /// True from a restore until the scheduler has seen it.
    pub(crate) is_restored: bool,
}

/// What the scheduler has stored about the retention of a tenant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    pub(crate) policy: Policy,
    pub(crate) grace: Option<Grace>,
    /// True from a grace period until the blocks that it has kept are deleted. They get no second one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_reviewed: bool,
}

impl Record {
    /// Returns true during a grace period.
    pub fn has_grace_period(&self) -> bool {
        self.grace.is_some()
    }

    /// Returns true if files are kept that would be deleted otherwise.
    pub fn keeps_files(&self) -> bool {
        self.grace.as_ref().is_some_and(|grace| grace.has_checkpoint)
    }

    /// Returns true if `settings` still retain less than those before the grace period.
    pub(crate) fn is_reduced(&self, settings: &CompactionSettings) -> bool {
        let previous = self.grace.as_ref().and_then(|grace| grace.previous.as_ref());
        previous.is_some_and(|previous| !previous.losses(&Policy::of(settings)).is_empty())
    }

    /// Returns the ways in which the scheduler's last settings retain less than `settings`.
    pub(crate) fn losses_of_running(&self, settings: &CompactionSettings) -> Vec<String> {
        Policy::of(settings).losses(&self.policy)
    }
}

pub(crate) fn record_path(tenant: &TenantId) -> Path {
    catalog_path("retention", tenant)
}

pub(crate) fn checkpoint_path(tenant: &TenantId) -> Path {
    catalog_path("checkpoints", tenant)
}

/// Reads the record of a tenant. Returns None if it is missing or corrupt. Errors: those of the store.
pub async fn read(store: &dyn ObjectStore, tenant: &TenantId) -> Result<Option<Record>> {
    Ok(read_versioned(store, tenant).await?.0)
}

/// Works like [`read`], and also returns the version of the object, even of a corrupt one.
pub(crate) async fn read_versioned(
    store: &dyn ObjectStore,
    tenant: &TenantId,
) -> Result<(Option<Record>, Option<UpdateVersion>)> {
    let path = record_path(tenant);
    let Some(found) = swap::read(store, &path).await? else { return Ok((None, None)) };
    let record = or_none(checksum::from_json::<Record>(&path, &found.bytes).map(Some))?;
    Ok((record, Some(found.version)))
}

/// Writes the record if the object still has the version `seen`. Returns false if another process was
/// faster. Errors: those of the store.
pub(crate) async fn replace(
    store: &dyn ObjectStore,
    writer: &ConditionalWriter,
    tenant: &TenantId,
    record: &Record,
    seen: Option<&UpdateVersion>,
) -> Result<bool> {
    let (path, bytes) = (record_path(tenant), checksum::to_json(record)?);
    Ok(writer.write(store, &path, bytes, seen).await? == Swap::Done)
}

/// Reads the checkpoint of a grace period. Result and errors: see [`read`].
pub(crate) async fn read_checkpoint(
    store: &dyn ObjectStore,
    tenant: &TenantId,
) -> Result<Option<Checkpoint>> {
    or_none(records::read(store, &checkpoint_path(tenant)).await)
}

/// Deletes the checkpoints of grace periods that have ended, for the tenants that `catalog` serves. An
/// old copy of the store brings them back. Errors: those of the store; `Data` for a corrupt record.
pub(crate) async fn delete_orphans(store: &dyn ObjectStore, catalog: &Catalog) -> Result<()> {
    let mut checkpoints = records::list_by_tenant(store, &catalog_prefix("checkpoints")).await?;
    checkpoints.retain(|tenant, _| catalog.serves(tenant));
    for (tenant, object) in checkpoints {
        let record = records::read::<Record>(store, &record_path(&tenant)).await?;
        if record.is_none_or(|record| !record.has_grace_period()) {
            records::delete(store, &object.location).await?;
        }
    }
    Ok(())
}

fn or_none<T>(read: Result<Option<T>>) -> Result<Option<T>> {
    match read {
        Err(error) if error.kind() == ErrorKind::Data => Ok(None),
        read => read,
    }
}

/// Ends the grace period, so that the files are deleted. Returns false if there is none. Errors: those
/// of the store.
pub async fn confirm(store: &dyn ObjectStore, tenant: &TenantId) -> Result<bool> {
    let writer = conditional::writer();
    for _ in 0..TRIES_MAX {
        let (record, seen) = read_versioned(store, tenant).await?;
        let Some(mut record) = record.filter(Record::has_grace_period) else { return Ok(false) };
        record.grace = None;
        records::delete(store, &checkpoint_path(tenant)).await?;
        if replace(store, &writer, tenant, &record, seen.as_ref()).await? {
            return Ok(true);
        }
    }
    Err(changes_too_often(&record_path(tenant)))
}

/// Tells the scheduler of a restore. If its settings are the old ones again, it ends the grace period.
pub(crate) async fn note_restore(store: &dyn ObjectStore, tenant: &TenantId) -> Result<()> {
    let writer = conditional::writer();
    for _ in 0..TRIES_MAX {
        let (record, seen) = read_versioned(store, tenant).await?;
        let Some(mut record) = record else { return Ok(()) };
        let Some(grace) = &mut record.grace else { return Ok(()) };
        grace.is_restored = true;
        if replace(store, &writer, tenant, &record, seen.as_ref()).await? {
            return Ok(());
        }
    }
    Err(changes_too_often(&record_path(tenant)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_settings_that_keep_less_are_announced() {
        let with = |rules: &[(&str, &str, u64, f64)], max_bytes| {
            let rule = |&(name, query, days, sample_rate): &(&str, &str, u64, f64)| {
                KeepRule::new(name, query, Duration::from_secs(days * 86_400), sample_rate).unwrap()
            };
            let keep = rules.iter().map(rule).collect();
            CompactionSettings { keep, max_bytes, ..Default::default() }
        };
        let errors = "{ status = error }";
        let before = with(&[("errors", errors, 30, 0.5)], 100);
        for more in
            [("renamed", errors, 30, 0.5), ("errors", errors, 40, 1.), ("all", "{ }", 30, 1.)]
        {
            assert_eq!(losses(&before, &with(&[more], 0)), [""; 0], "{more:?}");
        }
        for less in [(errors, 29, 0.5), (errors, 30, 0.4), ("{ status = ok }", 30, 0.5)] {
            let found = losses(&before, &with(&[("errors", less.0, less.1, less.2)], 100));
            assert_eq!(found, ["the rule 'errors' of compaction.keep may keep less than before"]);
        }
        let expected =
            ["the rule 'errors' of compaction.keep was removed", "max_bytes was reduced to 99"];
        assert_eq!(losses(&before, &with(&[], 99)), expected);
    }
}
