//! Verifies the objects that are neither blocks nor index segments.

use object_store::{ObjectStoreExt, path::Path};
use skein_base::{error::Result, tenant::TenantId};
use skein_catalog::{deletions, kept, log_records, manifest::Manifest, tombstones};
use skein_spans::BlockId;
use skein_store::{checksum, corruption};

use super::{Integrity, ObjectKind, Verdict, Verifier, items::OVERRIDES};

impl Verifier {
    pub(super) async fn verify_state(&self, path: &Path) -> Verdict {
        let parts: Vec<&str> = path.as_ref().split('/').collect();
        let kind = match parts[..] {
            ["@catalog", "roots", _] => ObjectKind::Manifest,
            ["@kept", _] => ObjectKind::KeptList,
            ["@deletions", "open", _, _] => ObjectKind::Deletion,
            ["@cluster", "logs", _] => ObjectKind::WalOwner,
            _ => ObjectKind::State,
        };
        let mut verdict = Verdict::default();
        if let Some(result) = self.check_state(path, &parts).await.transpose() {
            verdict.add(path, kind, result);
        }
        verdict.excuse_missing();
        if let ["@deletions", "done", tenant, id] = parts[..]
            && let (Ok(tenant), Ok(id)) = (TenantId::parse(tenant), BlockId::parse(id))
            && verdict.findings.is_empty()
            && let Ok(Some(done)) = deletions::read_at(&*self.store, path, id).await
            && done.receipt.has_tombstones
            && done.receipt.is_in_force()
        {
            // Tombstones that exist are an item of their own.
            let path = tombstones::path(&tenant, id);
            if let Err(error @ object_store::Error::NotFound { .. }) = self.store.head(&path).await
            {
                verdict.add(&path, kind, Err(error.into()));
            }
        }
        verdict
    }

    /// Returns None for an object that Skein does not write, or that has nothing to verify.
    async fn check_state(&self, path: &Path, parts: &[&str]) -> Result<Option<Integrity>> {
        let store = &*self.store;
        let last = parts.last().copied().unwrap_or_default();
        let (tenant, id) = (TenantId::parse(last).ok(), BlockId::parse(last).ok());
        if let (["@catalog", "replicas", owner, _], Some(id)) = (parts, id)
            && let Ok(owner) = TenantId::parse(owner)
        {
            return self.verify_replica(&owner, path, id).await.map(Some);
        }
        if let ["@catalog", log_records::FOLDER, _, name] = parts
            && name.split('.').next().is_some_and(|block| BlockId::parse(block).is_ok())
        {
            let object = store.get(path).await?.bytes().await?;
            return log_records::verify(path, &object).map(|_| Some(Integrity::Verified));
        }
        let is_json = match parts {
            ["@catalog", "replicas", _, "manifest.json"] | [OVERRIDES, _, _] => true,
            ["@catalog", "scrub"] | ["@cluster", "scheduler"] => true,
            ["@catalog", _, _] | ["@kept", _] | ["@cluster", "logs" | "rules", _] => {
                tenant.is_some()
            }
            ["@deletions", _, _, _] => id.is_some(),
            _ => false,
        };
        // File managers leave such files in backups.
        if !is_json || last == ".DS_Store" || last.starts_with("._") {
            return Ok(None);
        }
        let mut bytes = store.get(path).await?.bytes().await?;
        if let ["@cluster", "rules", _] = parts {
            bytes = zstd::decode_all(&*bytes).map_err(|e| corruption::found(path, e))?.into();
        }
        let integrity = checksum::verify(path, &bytes)?;
        if integrity == Integrity::NoChecksum {
            match (parts, tenant, id) {
                (["@catalog", "roots", _], Some(tenant), _) => {
                    drop(Manifest::read(store, &tenant).await?)
                }
                (["@kept", _], Some(tenant), _) => drop(kept::read(store, &tenant).await?),
                (["@deletions", "open" | "done", ..], _, Some(id)) => {
                    drop(deletions::read_at(store, path, id).await?);
                }
                _ => {}
            }
        }
        Ok(Some(integrity))
    }
}
