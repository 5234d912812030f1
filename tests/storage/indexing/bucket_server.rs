//! A single process on a bucket that a test can look into and change.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use object_store::{ObjectStore, memory::InMemory};
use serde_json::{Value, json};
use skein_bucket::s3::{Bucket, Rules};
use skein_catalog::manifest::Manifest;

use super::orders::{Orders, ROUND_SPANS, TENANT};
use crate::{
    storage::stores::start_bucket,
    support::harness::{Client, Server, merge, nothing_is_cut, wait},
};

pub const CATALOG: &str = "@catalog/";
pub const MANIFEST: &str = "@catalog/roots/shop";
pub const SEGMENTS: &str = "@catalog/periods/shop/";
pub const MARKERS: &str = "@catalog/new/shop/";

/// Objects by key.
pub type Objects = BTreeMap<String, Bytes>;

/// Returns settings under which blocks are written and indexed only on request.
pub fn on_request() -> Value {
    let mut settings = nothing_is_cut();
    merge(&mut settings, json!({ "compactor": { "compaction": { "compaction_cycle": "24h" } } }));
    settings
}

/// Returns settings that say whether small blocks are merged. If they are not, a late span leaves a
/// patch and hidden rows.
pub fn merging(is_on: bool) -> Value {
    json!({ "overrides": { "defaults": { "compaction": { "compaction_disabled": !is_on } } } })
}

/// Returns the settings of a process that soon notices what others do to its store.
pub fn watchful() -> Value {
    json!({
        "storage": { "trace": { "blocklist_poll": "200ms" } },
        "compactor": { "compaction": { "compaction_cycle": "200ms" } },
    })
}

pub fn without_compactor() -> Value {
    json!({ "compactor": { "disabled": true } })
}

/// Starts a process with its blocks in `bucket` and its log on disk. It indexes on request, and
/// merges nothing.
pub fn start_on(bucket: &Bucket, overlay: Value) -> Server {
    let mut s3 = bucket.s3();
    merge(&mut s3, json!({ "access_key": "a", "secret_key": "b", "hedge_requests_up_to": 1 }));
    // A cache on disk would hide damage from the next start.
    let trace =
        json!({ "backend": "s3", "s3": s3, "local": null, "disk_cache": { "max_bytes": 0 } });
    let mut settings = on_request();
    for changes in [json!({ "storage": { "trace": trace } }), merging(false), overlay] {
        merge(&mut settings, changes);
    }
    Server::start(settings)
}

/// The process, its bucket and the spans that it must have.
pub struct BucketServer {
    pub server: Server,
    pub bucket: Bucket,
    pub store: Arc<dyn ObjectStore>,
    pub orders: Orders,
}

impl BucketServer {
    /// Starts on an empty bucket, as [`start_on`] does.
    pub fn start(overlay: Value) -> Self {
        let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
        let bucket = wait(Bucket::serve(store.clone(), Rules::default())).unwrap();
        Self { server: start_on(&bucket, overlay), bucket, store, orders: Orders::of(TENANT) }
    }

    /// Starts with three indexed rounds. The last two have made a patch each.
    pub fn indexed(overlay: Value) -> Self {
        let mut shop = Self::start(overlay);
        (0..3).for_each(|_| shop.index_round());
        assert_eq!(shop.patches().len(), 2, "{:?}", shop.metas());
        shop.assert_indexed("at the beginning");
        shop
    }

    pub fn client(&self) -> &Client {
        self.server.client()
    }

    pub fn send_round(&mut self) {
        self.orders.send_round(self.server.client());
    }

    pub fn flush_round(&mut self) {
        self.send_round();
        self.client().flush();
    }

    pub fn index_round(&mut self) {
        self.send_round();
        self.client().run_indexing();
    }

    pub fn restart(&mut self) {
        self.server.stop();
        self.server.restart();
    }

    #[track_caller]
    pub fn assert_exact(&self, when: &str) {
        self.orders.assert_exact(when, self.client());
    }

    /// Fails unless the answers are exact, and the manifest has just the blocks of the folder.
    #[track_caller]
    pub fn assert_indexed(&self, when: &str) {
        self.assert_exact(when);
        let (manifest, metas) = (self.manifest(), self.metas());
        let ids = metas.keys().map(|id| u128::from_str_radix(&id.replace('-', ""), 16).unwrap());
        let expected = (metas.len() as u64, ids.fold(0, u128::wrapping_add));
        let totals = manifest.totals();
        assert_eq!((totals.blocks, totals.id_sum), expected, "{when}: {manifest:?}\n{metas:?}");
    }

    /// Indexes, and checks that this process and the next one work as if nothing had happened.
    #[track_caller]
    pub fn assert_recovers(&mut self, when: &str) {
        self.client().run_indexing();
        self.assert_indexed(&format!("{when}, indexed"));
        self.index_round();
        self.restart();
        self.assert_indexed(&format!("{when}, a round and a restart later"));
    }

    /// Fails unless a program that knows only blocks finds each span once. Earlier versions are such
    /// programs.
    #[track_caller]
    pub fn assert_exact_without_catalog(&self, when: &str) {
        let copy = start_bucket(Rules::default());
        for (key, bytes) in self.objects("shop/") {
            copy.set_object(&key, Some(bytes));
        }
        let reader = start_on(&copy, without_compactor());
        self.orders.assert_exact(&format!("{when}, without {CATALOG}"), reader.client());
    }

    /// Returns the objects whose keys begin with `prefix`.
    pub fn objects(&self, prefix: &str) -> Objects {
        let keys = self.bucket.objects().into_iter().filter(|key| key.starts_with(prefix));
        keys.filter_map(|key| self.bucket.object(&key).map(|bytes| (key, bytes))).collect()
    }

    /// Removes the objects whose keys begin with `prefix`, and returns them. There must be some.
    #[track_caller]
    pub fn remove(&self, prefix: &str) -> Objects {
        let objects = self.objects(prefix);
        assert!(!objects.is_empty(), "there is no {prefix}");
        objects.keys().for_each(|key| self.bucket.set_object(key, None));
        objects
    }

    /// Writes objects as a restore does: the metas come last.
    pub fn put(&self, objects: &Objects) {
        for metas in [false, true] {
            let own = objects.iter().filter(|(key, _)| key.ends_with("/meta.json") == metas);
            own.for_each(|(key, bytes)| self.bucket.set_object(key, Some(bytes.clone())));
        }
    }

    #[track_caller]
    pub fn manifest(&self) -> Manifest {
        serde_json::from_slice(&self.bucket.object(MANIFEST).expect("there is a root")).unwrap()
    }

    /// Returns the number of spans of each block with a `meta.json`, by the name of its folder.
    pub fn metas(&self) -> BTreeMap<String, u64> {
        let block = |(key, bytes): (String, Bytes)| {
            let name = key.strip_prefix("shop/")?.strip_suffix("/meta.json")?.to_owned();
            let meta: Value = serde_json::from_slice(&bytes).unwrap();
            Some((name, meta["totalSpans"].as_u64().unwrap()))
        };
        self.objects("shop/").into_iter().filter_map(block).collect()
    }

    /// Returns the folders of the patches, as prefixes of keys.
    pub fn patches(&self) -> Vec<String> {
        let small = self.metas().into_iter().filter(|(_, spans)| *spans < ROUND_SPANS);
        small.map(|(name, _)| format!("shop/{name}/")).collect()
    }
}

/// Returns true if a request, as [`Bucket::intercept`] names it, changes the bucket.
pub fn is_write(request: &str) -> bool {
    !request.starts_with("GET") && !request.starts_with("HEAD")
}
