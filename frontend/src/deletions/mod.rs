//! Turns a request to delete or mask into a stored list of trace ids. Queries hide these traces from
//! then on, and the scheduler erases them. `docs/retention.md` is the manual.
//!
//! The query and the pattern of a request name a secret. No log and no metric may get them.
//!
//! | module | job |
//! |---|---|
//! | `request` | reads and checks the body |
//! | `matches` | finds all traces of a query |
//! | `receipt` | the state of a deletion as JSON |

mod matches;
mod receipt;
mod request;

use std::sync::Arc;

pub(crate) use matches::Matches;
pub(crate) use receipt::receipt;
pub(crate) use request::Request;
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
    time::Window,
};
use skein_catalog::{
    deletions::{self, Action, Deletion, Receipt},
    ranges::Ranges,
};
use skein_spans::BlockId;

use self::request::Traces;
use crate::Frontend;

/// What has become of a request. Only [`Stored`](Outcome::Stored) has changed anything.
pub(crate) enum Outcome {
    /// The request is a dry run, or no trace matches.
    Counted(Matches),
    /// More traces match than the request allows.
    TooMany(Matches),
    /// The search could not see all traces, for this reason.
    Partial(String),
    Stored(Arc<Deletion>),
}

impl Frontend {
    /// Finds the traces of `request`, and stores their ids unless it is a dry run. Errors: those of
    /// the search and of the store.
    pub(crate) async fn request_deletion(
        &self,
        tenant: &TenantId,
        request: &Request,
        key_name: Option<String>,
    ) -> Result<Outcome> {
        let (found, query) = match &request.traces {
            Traces::Listed(ids) => (Matches::of_ids(ids), None),
            Traces::Matching { query, window } => {
                let _turn = self.queue.admit(tenant.as_str()).await?;
                let began_unix_nano = self.clock.now_unix_nano();
                // The view of this process may be old, and still hide the traces of these masks.
                for mask in self.open_masks(tenant).await?.into_iter().filter(|it| !it.hides()) {
                    self.catalog.set_deletion(tenant, Arc::new(mask));
                }
                let found =
                    Matches::search(self, tenant, query, *window, request.traces_max).await?;
                // Look afterwards: a mask may have begun, or a block have failed, during the search.
                if !request.allows_partial
                    && let Some(reason) = self.unsearched(tenant, *window, began_unix_nano).await?
                {
                    return Ok(Outcome::Partial(reason));
                }
                (found, Some(query.clone()))
            }
        };
        if found.count > request.traces_max {
            return Ok(Outcome::TooMany(found));
        }
        if request.is_dry_run || found.count == 0 {
            return Ok(Outcome::Counted(found));
        }
        let deletion = Arc::new(Deletion {
            id: BlockId::random(),
            action: request.action.clone(),
            query,
            receipt: Receipt {
                key_name,
                requested_unix_nano: self.clock.now_unix_nano(),
                traces: found.count,
                ..Receipt::default()
            },
            times: found.times,
            traces: found.ids.into_iter().collect(),
        });
        deletions::create(&*self.store, tenant, &deletion).await?;
        self.catalog.set_deletion(tenant, deletion.clone());
        tracing::info!(
            %tenant,
            deletion = %deletion.id,
            traces = deletion.receipt.traces,
            key = deletion.receipt.key_name,
            "stored a request to delete or mask traces"
        );
        Ok(Outcome::Stored(deletion))
    }

    /// Returns the deletion with this id. Errors: `NotFound`, and those of the store.
    pub(crate) async fn deletion(&self, tenant: &TenantId, id: &str) -> Result<Deletion> {
        let unknown = || Error::not_found(format!("there is no deletion {id:?}"));
        let id = BlockId::parse(id).map_err(|_| unknown())?;
        deletions::read(&*self.store, tenant, id).await?.ok_or_else(unknown)
    }

    /// Returns all deletions of a tenant, newest first. Errors: those of the store.
    pub(crate) async fn deletions(&self, tenant: &TenantId) -> Result<Vec<Deletion>> {
        deletions::list(&*self.store, tenant).await
    }

    /// Returns the masks that are not erased yet.
    async fn open_masks(&self, tenant: &TenantId) -> Result<Vec<Deletion>> {
        let mut masks = Vec::new();
        for id in deletions::list_open_of(&*self.store, tenant).await? {
            let open = deletions::read_open(&*self.store, tenant, id).await?;
            masks.extend(open.filter(|deletion| deletion.action != Action::Delete));
        }
        Ok(masks)
    }

    /// Returns the reason why a search of `window` may have missed traces that will be visible
    /// later. None if it has seen all.
    async fn unsearched(
        &self,
        tenant: &TenantId,
        window: Option<Window>,
        began_unix_nano: u64,
    ) -> Result<Option<String>> {
        let hid_traces = |mask: &&Deletion| {
            let rewritten = mask.receipt.rewritten_unix_nano;
            (mask.hides() || rewritten.is_some_and(|time| time >= began_unix_nano))
                && window.is_none_or(|it| mask.times.overlaps(&Ranges::seconds_of(it)))
        };
        if let Some(mask) = self.open_masks(tenant).await?.iter().find(hid_traces) {
            return Ok(Some(format!(
                "the search cannot see the traces that the mask {} hides: ask again when this is rewritten",
                mask.id
            )));
        }
        let unreadable = self.catalog.unreadable().into_iter().find(|(of, ..)| of == tenant);
        Ok(unreadable.map(|(_, block, reason)| {
            format!("the block {block} cannot be searched ({reason}): restore or remove it")
        }))
    }
}
