//! [`HeadBlocks`]: opens the listed versions of live spans, in this process or in others.

use skein_base::{error::Result, tenant::TenantId};
use skein_source::{SourceRef, live::RemoteLive, scan_plan::LiveRef, split::PartSource};

use super::{local_live::LocalLive, split_planner::Evaluated};

#[derive(Clone, Copy)]
pub(super) struct HeadBlocks<'a> {
    /// Those that are open already.
    pub(super) pinned: &'a [(LiveRef, SourceRef)],
    pub(super) local: &'a LocalLive,
    /// The name of this process, if it is a worker of a cluster.
    pub(super) own: Option<&'a str>,
    /// None outside a cluster.
    pub(super) remote: Option<&'a dyn RemoteLive>,
}

impl HeadBlocks<'_> {
    /// Returns a head block as one source. With `only`, another process sends just these traces, in any
    /// number of sources. Errors: `Unavailable`, also if the version is gone.
    pub(super) async fn open(
        &self,
        tenant: &TenantId,
        name: &LiveRef,
        only: Option<(&[u128], Evaluated<'_>)>,
    ) -> Result<Vec<SourceRef>> {
        if let Some((_, source)) = self.pinned.iter().find(|(pinned, _)| pinned == name) {
            return Ok(vec![source.clone()]);
        }
        match (self.remote.filter(|_| self.own != Some(&*name.at.worker)), only) {
            (Some(remote), Some((ids, Evaluated::Spans))) => {
                remote.span_keys(tenant, name.id, &name.at, ids).await
            }
            (Some(remote), only) => {
                remote.traces(tenant, name.id, &name.at, only.map(|it| it.0)).await
            }
            (None, _) => Ok(vec![self.local.listed(tenant, name.id, name.at.version)?]),
        }
    }

    /// Returns the parts of the traces `ids` in a head block. For [`Evaluated::Spans`], they may have
    /// only the ids and starts of their spans. Errors: those of [`open`](Self::open).
    pub(super) async fn parts(
        &self,
        tenant: &TenantId,
        name: &LiveRef,
        ids: &[u128],
        evaluated: Evaluated<'_>,
    ) -> Result<Vec<PartSource>> {
        let part = |spans| PartSource {
            id: name.id,
            version: Some(name.at.version),
            ..PartSource::of(spans)
        };
        Ok(self.open(tenant, name, Some((ids, evaluated))).await?.into_iter().map(part).collect())
    }
}
