//! The traces whose late and resent spans must not be stored as they are.
//!
//! | request | its spans and log records |
//! |---|---|
//! | a deletion that is [committed](crate::cancellation) | are discarded. Before that, a cancellation needs them |
//! | an open mask that is not cancelled | are masked like the stored ones |
//! | a finished mask | are masked by the [`MaskRule`] in its tombstones, since the pattern is gone |
//!
//! Each trace takes 16 bytes of memory.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use futures::{FutureExt, StreamExt, stream};
use object_store::ObjectStore;
use parking_lot::RwLock;
use skein_base::{
    error::{ErrorKind, Result},
    tenant::TenantId,
};
use skein_spans::{BlockId, TraceId};

use crate::{
    cancellation::{Decision, read_decision},
    deletions::{self, Action, RequestObjects},
    records::{unless_damaged, written_unix_nano},
    redaction::{MaskRule, Redaction},
    tombstones::{self, Tombstones},
};

const READS_AT_ONCE: usize = 64;
/// The requests that take effect together. Each batch copies the traces of its tenants.
const BATCH_REQUESTS: usize = 4_096;

type Listing = BTreeMap<(TenantId, BlockId), RequestObjects>;

/// The traces of one request, and what happens to their spans.
#[derive(Default)]
struct Scope {
    hashes: Vec<u64>,
    /// None if the spans are discarded.
    mask: Option<MaskRule>,
}

/// Most masks never meet a late span, so each is compiled when it is needed.
#[derive(Debug)]
struct LazyMask {
    rule: MaskRule,
    compiled: OnceLock<Redaction>,
}

/// The deleted and masked traces of one tenant.
#[derive(Debug, Clone, Default)]
pub struct ErasedTraces {
    /// The hash of each trace and the position of its request, ascending.
    traces: Vec<(u64, usize)>,
    /// The mask of each request.
    masks: Vec<Option<Arc<LazyMask>>>,
    positions: HashMap<BlockId, usize>,
}

impl ErasedTraces {
    /// Returns the positions of the requests that list a trace.
    pub fn requests_of(&self, trace: TraceId) -> impl Iterator<Item = usize> {
        let hash = tombstones::hash(u128::from_be_bytes(trace.0));
        let later = &self.traces[self.traces.partition_point(|entry| entry.0 < hash)..];
        later.iter().take_while(move |entry| entry.0 == hash).map(|entry| entry.1)
    }

    /// Returns true if the spans of a trace are discarded.
    pub fn is_deleted(&self, trace: TraceId) -> bool {
        self.requests_of(trace).any(|request| self.masks[request].is_none())
    }

    /// Returns the mask of the request at a position, or None if it is a deletion.
    pub fn mask(&self, request: usize) -> Option<&Redaction> {
        let mask = self.masks.get(request)?.as_ref()?;
        Some(mask.compiled.get_or_init(|| mask.rule.redaction()))
    }

    fn replace(&mut self, scopes: Vec<(BlockId, Scope)>) {
        let mut is_replaced = vec![false; self.positions.len()];
        for at in scopes.iter().filter_map(|(id, _)| self.positions.get(id)) {
            is_replaced[*at] = true;
        }
        self.traces.retain(|it| !is_replaced[it.1]);
        self.traces.reserve_exact(scopes.iter().map(|(_, scope)| scope.hashes.len()).sum());
        for (id, scope) in scopes {
            let at = *self.positions.entry(id).or_insert(self.masks.len());
            self.masks.resize(self.positions.len(), None);
            self.masks[at] =
                scope.mask.map(|rule| Arc::new(LazyMask { rule, compiled: OnceLock::new() }));
            self.traces.extend(scope.hashes.into_iter().map(|hash| (hash, at)));
        }
        // The stable sort only merges the sorted runs.
        self.traces.sort();
    }
}

/// The erased traces of all tenants. A request whose objects vanish or become corrupt stays in force.
#[derive(Debug, Default)]
pub struct ErasureCache {
    tenants: RwLock<HashMap<TenantId, Arc<ErasedTraces>>>,
    /// The objects that were read. Locked during a refresh.
    known: tokio::sync::Mutex<Listing>,
    was_allowed: AtomicBool,
    has_warned: AtomicBool,
}

impl ErasureCache {
    /// Returns None for a tenant without erased traces.
    pub fn get(&self, tenant: &TenantId) -> Option<Arc<ErasedTraces>> {
        self.tenants.read().get(tenant).filter(|it| !it.traces.is_empty()).cloned()
    }

    /// Reads the requests that have changed, newest first. Cost: one listing, and up to four reads for
    /// each of these. Errors: those of the store; the requests that could be read take effect anyway.
    pub async fn refresh(&self, store: &dyn ObjectStore) -> Result<()> {
        let mut known = self.known.lock().await;
        let mut listed = Vec::from_iter(self.list(store).await?);
        listed.retain(|(request, objects)| known.get(request) != Some(objects));
        listed.sort_by_key(|(_, it)| it.tombstones.as_ref().map_or(u64::MAX, written_unix_nano));
        let mut result = Ok(());
        while !listed.is_empty() {
            let batch = listed.split_off(listed.len().saturating_sub(BATCH_REQUESTS));
            result = result.and(self.read(store, batch, &mut known).await);
        }
        result
    }

    /// A deployment that uses no deletions needs no permission for them.
    async fn list(&self, store: &dyn ObjectStore) -> Result<Listing> {
        let error = match deletions::list_objects(store).await {
            Err(error) if error.kind() == ErrorKind::StoreDenied => error,
            listed => return listed.inspect(|_| self.was_allowed.store(true, Relaxed)),
        };
        if self.was_allowed.load(Relaxed)
            || deletions::list_open(store).await.is_ok_and(|open| !open.is_empty())
        {
            return Err(error);
        }
        if !self.has_warned.swap(true, Relaxed) {
            tracing::warn!(%error, "resent spans of erased traces cannot be recognised; allow listing and reading @deletions/");
        }
        Ok(Listing::new())
    }

    async fn read(
        &self,
        store: &dyn ObjectStore,
        listed: Vec<((TenantId, BlockId), RequestObjects)>,
        known: &mut Listing,
    ) -> Result<()> {
        let mut reads = Vec::new();
        for ((tenant, id), objects) in &listed {
            reads.push(read_scope(store, tenant, *id, objects).boxed());
        }
        let scopes: Vec<_> = stream::iter(reads).buffered(READS_AT_ONCE).collect().await;
        let (mut changed, mut result) = (BTreeMap::<TenantId, Vec<_>>::new(), Ok(()));
        for (((tenant, id), objects), scope) in listed.into_iter().zip(scopes) {
            match scope {
                // A record that cannot be read now may become readable without a change in the listing.
                Ok(None) if objects.decision.is_some() || objects.tombstones.is_some() => {}
                Ok(None) => _ = known.insert((tenant, id), objects),
                Ok(Some(scope)) => {
                    changed.entry(tenant.clone()).or_default().push((id, scope));
                    known.insert((tenant, id), objects);
                }
                Err(error) => result = Err(error),
            }
        }
        for (tenant, scopes) in changed {
            let mut traces = self.get(&tenant).unwrap_or_default();
            Arc::make_mut(&mut traces).replace(scopes);
            self.tenants.write().insert(tenant, traces);
        }
        result
    }
}

/// Returns None for a deletion that is not final, and if the traces are not known.
async fn read_scope(
    store: &dyn ObjectStore,
    tenant: &TenantId,
    id: BlockId,
    listed: &RequestObjects,
) -> Result<Option<Scope>> {
    let mut decision = None;
    if let Some(object) = &listed.decision {
        let read = read_decision(store, tenant, id).await;
        decision = unless_damaged(store, &object.location, read).await?;
    }
    let mut open = None;
    if let Some(object) = &listed.open {
        let read = deletions::read_open(store, tenant, id).await;
        open = unless_damaged(store, &object.location, read).await?;
    }
    // The receipt is read second, since the request may have ended after the listing.
    let path = deletions::done_path(tenant, id);
    let done = unless_damaged(store, &path, deletions::read_at(store, &path, id).await).await?;
    let is_cancelled = matches!(decision, Some(Decision::Cancel(_))) && done.is_none();
    if is_cancelled || done.as_ref().is_some_and(|done| !done.receipt.is_in_force()) {
        return Ok(Some(Scope::default()));
    }
    let is_final = decision == Some(Decision::Commit);
    if let Some(open) = open.filter(|open| is_final || open.action != Action::Delete) {
        let hashes = open.traces.into_iter().map(tombstones::hash).collect();
        return Ok(Some(Scope { hashes, mask: rule_of(open.action) }));
    }
    if done.is_none() && listed.tombstones.is_none() {
        return Ok(None);
    }
    let read = Tombstones::read(store, tenant, id).await;
    let stored = unless_damaged(store, &tombstones::path(tenant, id), read).await?;
    Ok(stored.map(|stored| Scope {
        hashes: stored.erased().collect(),
        mask: stored.mask.or_else(|| match done {
            Some(done) => rule_of(done.action),
            // The receipt is lost, but only masks have levels.
            None => (!stored.levels.is_empty()).then(MaskRule::default),
        }),
    }))
}

fn rule_of(action: Action) -> Option<MaskRule> {
    match action {
        Action::Delete => None,
        Action::Mask { attributes, pattern, detectors } => {
            Some(MaskRule { attributes, pattern, detectors, look_alikes: None })
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use object_store::{ObjectStoreExt, memory::InMemory};

    use super::*;
    use crate::{
        cancellation::{Undo, decide, force_commit, forget},
        deletions::{Deletion, State, create, finish, tests::mask},
        examples::{id, tenant},
        redaction::ShapeSurvey,
    };

    /// Returns what becomes of the attribute `url` in spans of the traces 7, 8 and 9.
    async fn outcomes(cache: &ErasureCache, store: &InMemory) -> [String; 3] {
        cache.refresh(store).await.unwrap();
        let erased = cache.get(&tenant()).unwrap_or_default();
        [7_u128, 8, 9].map(|number| {
            let trace = TraceId(number.to_be_bytes());
            let mut url = SENT.to_owned();
            for mask in erased.requests_of(trace).filter_map(|request| erased.mask(request)) {
                mask.attribute_text("url", &mut url);
            }
            if erased.is_deleted(trace) { DISCARDED.to_owned() } else { url }
        })
    }

    const SENT: &str = "/secret/1";
    const MASKED: &str = "/[redacted]/1";
    const DISCARDED: &str = "discarded";

    #[tokio::test]
    async fn a_mask_is_in_force_from_its_start_and_a_deletion_from_its_commit_until_the_undo() {
        let deletion = Deletion { action: Action::Delete, ..mask(1, &[7, 8]) };
        let shape = ShapeSurvey::new(&["url".into()], Some("secret")).rule();
        for (mut request, rule, [open, committed, done]) in [
            (mask(1, &[7, 8]), Some(shape), [MASKED; 3]),
            // As version 0.6.0 finishes a mask.
            (mask(1, &[7, 8]), None, [MASKED, MASKED, "[redacted]"]),
            (deletion, None, [SENT, DISCARDED, DISCARDED]),
        ] {
            let store = InMemory::new();
            let tenant = tenant();
            let cache = ErasureCache::default();
            create(&store, &tenant, &request).await.unwrap();
            assert_eq!(outcomes(&cache, &store).await, [open, open, SENT]);
            force_commit(&store, &tenant, id(1)).await.unwrap();
            assert_eq!(outcomes(&cache, &store).await, [committed, committed, SENT]);

            let hashes = [7, 8].map(tombstones::hash).into();
            let restored = vec![tombstones::hash(8)];
            let stored = Tombstones { hashes, restored, mask: rule, ..Tombstones::default() };
            stored.write(&store, &tenant, id(1)).await.unwrap();
            request.receipt.state = State::Erased;
            finish(&store, &tenant, &request).await.unwrap();
            assert_eq!(outcomes(&cache, &store).await, [done, SENT, SENT]);
            store.put(&tombstones::path(&tenant, id(1)), "{".into()).await.unwrap();
            assert_eq!(outcomes(&cache, &store).await, [done, SENT, SENT]);

            request.receipt.undo = Some(Undo::default());
            finish(&store, &tenant, &request).await.unwrap();
            assert_eq!(outcomes(&cache, &store).await, [SENT; 3]);
        }
    }

    #[tokio::test]
    async fn a_cancelled_mask_ends_even_if_its_decision_is_never_seen() {
        let store = InMemory::new();
        let request = mask(1, &[7]);
        let caches = [ErasureCache::default(), ErasureCache::default()];
        create(&store, &tenant(), &request).await.unwrap();
        for cache in &caches {
            assert_eq!(outcomes(cache, &store).await, [MASKED, SENT, SENT]);
        }
        decide(&store, &tenant(), id(1), Decision::Cancel(Undo::default())).await.unwrap();
        assert_eq!(outcomes(&caches[0], &store).await, [SENT; 3]);
        finish(&store, &tenant(), &request).await.unwrap();
        forget(&store, &tenant(), id(1)).await.unwrap();
        assert_eq!(outcomes(&caches[1], &store).await, [SENT; 3]);
    }
}
