//! The object `@cluster/scheduler`: which process schedules, and which merges are handed out.
//!
//! It is changed only by compare-and-swap, and only by the scheduler that it names, or by the
//! process that takes the scheduler's place. So a scheduler that was replaced fails at its next
//! write and can hand out nothing more.

use std::sync::Arc;

use object_store::{ObjectStore, UpdateVersion, path::Path};
use serde::{Deserialize, Serialize};
use skein_base::error::{Error, Result};
use skein_spans::BlockId;
use skein_store::{swap, swap::Swap};
use uuid::Uuid;

use super::Merge;

/// The path of the object. `@cluster` cannot be the name of a tenant.
const PATH: &str = "@cluster/scheduler";
/// How often a write is tried. It is tried again only if the object has changed since it was read.
const TRIES_MAX: usize = 3;

/// A merge that was handed out and is not known to be finished.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct OpenMerge {
    #[serde(flatten)]
    pub(super) merge: Merge,
    /// The worker that has the merge. None if the merge was withdrawn, so that no worker may finish
    /// it.
    pub(super) worker: Option<String>,
    /// How often the merge was handed out.
    pub(super) attempts: u32,
    /// The time at which the merge was last handed out or withdrawn.
    pub(super) since_unix_nano: u64,
}

/// The contents of the object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct State {
    /// A random name, another one for each time that a process becomes the scheduler.
    pub(super) scheduler: String,
    /// Grows with every write of this scheduler, which shows that the scheduler is alive. It also
    /// makes every written text unique.
    pub(super) beat: u64,
    pub(super) merges: Vec<OpenMerge>,
}

/// Reads the object. Returns None if there was never a scheduler. Cost: one request. Errors:
/// `Unavailable`; `Data` if the text is damaged.
pub(super) async fn read(store: &dyn ObjectStore) -> Result<Option<(State, UpdateVersion)>> {
    let Some(found) = swap::read(store, &Path::from(PATH)).await? else { return Ok(None) };
    let state = serde_json::from_slice(&found.bytes)
        .map_err(|e| Error::data(format!("{PATH} is damaged")).with_source(e))?;
    Ok(Some((state, found.version)))
}

/// Returns true if a worker may still finish the merge into `output`. Cost: one request. Errors:
/// see [`read`].
pub(super) async fn is_open(store: &dyn ObjectStore, output: BlockId) -> Result<bool> {
    let merges = read(store).await?.map(|(state, _)| state.merges).unwrap_or_default();
    Ok(merges.iter().any(|open| open.merge.output == output && open.worker.is_some()))
}

/// The time during which a process is the scheduler.
#[derive(Debug)]
pub(super) struct Term {
    store: Arc<dyn ObjectStore>,
    scheduler: String,
    beat: u64,
}

impl Term {
    /// Makes this process the scheduler, if the object is still as it was `seen`. Returns None if
    /// another process was faster. Cost: one request. Errors: `Unavailable`.
    pub(super) async fn begin(
        store: Arc<dyn ObjectStore>,
        seen: Option<&(State, UpdateVersion)>,
    ) -> Result<Option<Self>> {
        let mut term = Self { store, scheduler: Uuid::new_v4().to_string(), beat: 0 };
        let merges = seen.map(|(state, _)| state.merges.as_slice()).unwrap_or_default();
        let text = term.next_text(merges)?;
        let path = Path::from(PATH);
        let swap = match seen {
            None => swap::create(&*term.store, &path, text.into()).await?,
            Some((_, version)) => swap::replace(&*term.store, &path, text.into(), version).await?,
        };
        Ok((swap == Swap::Done).then_some(term))
    }

    /// Replaces the list of merges. Returns the size of the object, or None if another process has
    /// become the scheduler. Cost: two requests. Errors: `Unavailable`; then the list may or may
    /// not have been written, and the next write settles it.
    pub(super) async fn write(&mut self, merges: &[OpenMerge]) -> Result<Option<usize>> {
        for _ in 0..TRIES_MAX {
            // Read the version each time. An earlier write without an answer may have arrived
            // since, and it is harmless: nobody was given the merges in it.
            let Some((state, version)) = read(&*self.store).await? else { return Ok(None) };
            if state.scheduler != self.scheduler {
                return Ok(None);
            }
            let text = self.next_text(merges)?;
            let bytes = text.len();
            let swap =
                swap::replace(&*self.store, &Path::from(PATH), text.into(), &version).await?;
            if swap == Swap::Done {
                return Ok(Some(bytes));
            }
        }
        Err(Error::unavailable(format!("{PATH} changes too often")))
    }

    fn next_text(&mut self, merges: &[OpenMerge]) -> Result<Vec<u8>> {
        self.beat += 1;
        let state =
            State { scheduler: self.scheduler.clone(), beat: self.beat, merges: merges.to_vec() };
        serde_json::to_vec(&state)
            .map_err(|e| Error::internal(format!("writing {PATH}")).with_source(e))
    }
}

/// Watches the scheduler, to take its place when it falls silent.
#[derive(Debug, Default)]
pub(super) struct Standby {
    /// The scheduler and beat that the object had at the last look, and how many looks in a row
    /// have found the same.
    seen: Option<(String, u64, u32)>,
}

impl Standby {
    /// Looks at the object. If it is missing, or has had the same beat for `silent_looks` looks
    /// after the first one, this process becomes the scheduler. Then returns its term, and the
    /// merges that are handed out. Returns None if another process is the scheduler. Cost: one or
    /// two requests. Errors: those of [`read`]. They do not count as silence, since the scheduler
    /// may have the same trouble with the store.
    pub(super) async fn look(
        &mut self,
        store: &Arc<dyn ObjectStore>,
        silent_looks: u32,
    ) -> Result<Option<(Term, Vec<OpenMerge>)>> {
        let before = self.seen.take();
        let found = read(&**store).await?;
        if let Some((state, _)) = &found {
            let looks = match before {
                Some((scheduler, beat, looks))
                    if scheduler == state.scheduler && beat == state.beat =>
                {
                    looks + 1
                }
                _ => 0,
            };
            if looks < silent_looks {
                self.seen = Some((state.scheduler.clone(), state.beat, looks));
                return Ok(None);
            }
        }
        let term = Term::begin(store.clone(), found.as_ref()).await?;
        Ok(term.map(|term| (term, found.map(|(state, _)| state.merges).unwrap_or_default())))
    }
}
