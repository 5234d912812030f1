//! An object store in memory with seeded delays and failures, and with simulated modification times.
//! It can kill the process before or after any write.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
};

use async_trait::async_trait;
use bytes::Bytes;
use chrono::DateTime;
use futures::{
    FutureExt, StreamExt, TryFutureExt, TryStreamExt,
    stream::{self, BoxStream},
};
use object_store::{
    CopyMode, CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult,
    MultipartUpload, ObjectMeta, ObjectStore, PutMode, PutMultipartOptions, PutOptions, PutPayload,
    PutResult, Result, UploadPart, path::Path,
};
use parking_lot::{Mutex, MutexGuard};
use skein_testkit::random::Random;
use tokio::sync::Notify;

use crate::{
    holds,
    time::{MINUTE, SECOND, Time, shown, sleep},
};

/// The text of every injected error.
pub const INJECTED: &str = "injected failure";
pub const WAL_PREFIX: &str = "@cluster/log/";
const MILLISECOND: u64 = SECOND / 1000;

#[derive(Clone)]
pub struct Object {
    pub bytes: Bytes,
    pub written_unix_nano: u64,
    /// The ETag. Each write has its own.
    pub tag: u64,
}

/// Objects by their paths.
pub type Objects = BTreeMap<String, Object>;

/// The reason why the store lists an object, but does not return it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    Archived,
    ReadError,
}

/// A corrupt byte.
pub struct Tripwire {
    pub path: String,
    pub offset: u64,
    pub was_read: bool,
}

pub struct State {
    pub objects: Objects,
    /// The share of the requests that fail, half of the writes after they have taken effect.
    pub failure_percent: u64,
    /// Selects requests that always fail.
    pub failing_requests: Option<fn(&str) -> bool>,
    /// Selects writes that always fail after they have taken effect.
    pub unanswered_writes: Option<fn(&str) -> bool>,
    /// The process dies at this step of its writes. Each write has two: before and after its effect.
    pub kill_countdown: Option<u64>,
    /// The write at which the process has died.
    pub fatal_write: Option<String>,
    pub tripwire: Option<Tripwire>,
    /// The objects that cannot be read until they are written again, by their tags.
    pub refused: BTreeMap<u64, Refusal>,
    /// The WAL segments that were written since this list was last taken.
    pub wal_writes: Vec<String>,
    pub requests: u64,
    /// One line per request, if they are recorded.
    pub record: Option<Vec<String>>,
    tags: u64,
    random: Random,
}

pub struct Bucket {
    state: Mutex<State>,
    time: Arc<Time>,
    in_flight: AtomicUsize,
    death: Notify,
}

impl Bucket {
    pub fn new(seed: u64, time: Arc<Time>, is_recorded: bool) -> Self {
        let state = State {
            objects: Objects::new(),
            failure_percent: 0,
            failing_requests: None,
            unanswered_writes: None,
            kill_countdown: None,
            fatal_write: None,
            tripwire: None,
            refused: BTreeMap::new(),
            wal_writes: Vec::new(),
            requests: 0,
            record: is_recorded.then(Vec::new),
            tags: 0,
            random: Random::new(seed),
        };
        Self { state: Mutex::new(state), time, in_flight: 0.into(), death: Notify::new() }
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Returns a handle with delays and failures.
    pub fn faulty(self: &Arc<Self>) -> Arc<dyn ObjectStore> {
        Arc::new(Store { bucket: self.clone(), access: Access::Faulty })
    }

    /// Returns a handle with delays only.
    pub fn reliable(self: &Arc<Self>) -> Arc<dyn ObjectStore> {
        Arc::new(Store { bucket: self.clone(), access: Access::Reliable })
    }

    /// Returns a store that has `objects`, and answers without delay.
    pub fn copy_with(self: &Arc<Self>, objects: Objects) -> Arc<dyn ObjectStore> {
        Arc::new(Store { bucket: self.clone(), access: Access::Copy(Arc::new(objects.into())) })
    }

    /// Writes an object as an operator does, and returns its tag.
    pub fn set(&self, path: &str, bytes: Bytes) -> u64 {
        let (written_unix_nano, mut state) = (self.time.now(), self.state());
        state.tags += 1;
        let tag = state.tags;
        state.objects.insert(path.to_owned(), Object { bytes, written_unix_nano, tag });
        tag
    }

    /// Returns when the store has killed the process.
    pub async fn death(&self) {
        while self.state().fatal_write.is_none() {
            self.death.notified().await;
        }
    }

    /// Waits until the process sends no more requests.
    pub async fn quiet(&self) {
        let began = self.time.now();
        loop {
            let before = self.state().requests;
            sleep(100 * MILLISECOND).await;
            if self.in_flight.load(SeqCst) == 0 && self.state().requests == before {
                return;
            }
            assert!(
                self.time.now() - began < 20 * MINUTE,
                "the process never stops sending requests"
            );
        }
    }

    /// Never returns in a process that is dead, or that dies at this step of a write.
    async fn survive(&self, write: Option<&str>) {
        let is_dead = {
            let mut state = self.state();
            if let Some((left, write)) = state.kill_countdown.zip(write) {
                state.kill_countdown = left.checked_sub(1);
                if left == 0 {
                    state.fatal_write = Some(write.to_owned());
                    self.death.notify_one();
                }
            }
            state.fatal_write.is_some()
        };
        if is_dead {
            std::future::pending::<()>().await;
        }
    }
}

#[derive(Clone)]
enum Access {
    Faulty,
    Reliable,
    Copy(Arc<Mutex<Objects>>),
}

#[derive(Clone)]
struct Store {
    bucket: Arc<Bucket>,
    access: Access,
}

/// The fate of a request.
#[derive(Default)]
struct Fate {
    delays: [u64; 2],
    fails_before: bool,
    fails_after: bool,
}

struct InFlight<'a>(&'a AtomicUsize);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, SeqCst);
    }
}

impl Store {
    /// Records a request, and draws its fate.
    fn begin(&self, request: &str) -> Fate {
        let (now, mut state) = (self.bucket.time.now(), self.bucket.state());
        state.requests += 1;
        tracing::debug!(target: "store", "{request}");
        if let Some(record) = &mut state.record {
            record.push(format!("{} {request}", shown(now)));
        }
        let percent = if matches!(self.access, Access::Faulty) { state.failure_percent } else { 0 };
        let always_fails = state.failing_requests.is_some_and(|fails| fails(request));
        let is_unanswered = state.unanswered_writes.is_some_and(|fails| fails(request));
        let random = &mut state.random;
        let delays = [(); 2].map(|()| {
            let is_slow = percent > 0 && random.one_in(100);
            (1 + random.below(if is_slow { 4000 } else { 20 })) * MILLISECOND
        });
        let (fails, is_late) = (random.below(100) < percent, random.one_in(2));
        Fate {
            delays,
            fails_before: always_fails || fails && !is_late,
            fails_after: is_unanswered || fails && is_late,
        }
    }

    /// Sends a request. `effect` gets the objects, and the time and tag for a new one.
    async fn send<T>(
        &self,
        request: String,
        effect: impl FnOnce(&mut Objects, u64, u64) -> Result<T>,
    ) -> Result<T> {
        let (bucket, fate) = (&*self.bucket, self.begin(&request));
        if let Access::Copy(objects) = &self.access {
            return effect(&mut objects.lock(), bucket.time.now(), 0);
        }
        let is_read = ["GET", "LIST"].iter().any(|verb| request.starts_with(verb));
        let write = (!is_read).then_some(request.as_str());
        let failure = || Error::Generic { store: "simulated", source: INJECTED.into() };
        bucket.in_flight.fetch_add(1, SeqCst);
        let _in_flight = InFlight(&bucket.in_flight);
        sleep(fate.delays[0]).await;
        bucket.survive(write).await;
        if fate.fails_before {
            return Err(failure());
        }
        let result = {
            let (now, mut state) = (bucket.time.now(), bucket.state());
            state.tags += 1;
            let tag = state.tags;
            effect(&mut state.objects, now, tag)
        };
        bucket.survive(write).await;
        sleep(fate.delays[1]).await;
        if fate.fails_after { Err(failure()) } else { result }
    }

    async fn listing(self, prefix: String) -> Result<Vec<ObjectMeta>> {
        let list = |objects: &mut Objects, _, _| {
            let below = objects.range(prefix.clone()..).take_while(|it| it.0.starts_with(&prefix));
            Ok(below.map(|(path, object)| described(path, object)).collect())
        };
        self.send(format!("LIST {prefix}"), list).await
    }

    fn note_read(&self, path: &str, range: &Range<u64>) {
        if let Some(wire) = &mut self.bucket.state().tripwire {
            wire.was_read |= wire.path == path && range.contains(&wire.offset);
        }
    }
}

fn described(path: &str, object: &Object) -> ObjectMeta {
    ObjectMeta {
        location: Path::parse(path).unwrap(),
        last_modified: DateTime::from_timestamp_nanos(object.written_unix_nano as i64),
        size: object.bytes.len() as u64,
        e_tag: Some(object.tag.to_string()),
        version: None,
    }
}

fn directory(prefix: Option<&Path>) -> String {
    prefix.filter(|it| !it.as_ref().is_empty()).map_or_else(String::new, |it| format!("{it}/"))
}

fn not_found(path: &Path) -> Error {
    Error::NotFound { path: path.to_string(), source: "no such object".into() }
}

fn exists(path: &Path) -> Error {
    Error::AlreadyExists { path: path.to_string(), source: "the object exists".into() }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("simulated")
    }
}

impl fmt::Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("simulated")
    }
}

#[async_trait]
impl ObjectStore for Store {
    async fn put_opts(&self, path: &Path, data: PutPayload, opts: PutOptions) -> Result<PutResult> {
        let bytes = Bytes::from(data);
        if path.as_ref().starts_with(WAL_PREFIX) {
            self.bucket.state().wal_writes.push(path.to_string());
        }
        let request = format!("PUT {path} {} bytes, {:08x}", bytes.len(), crc32fast::hash(&bytes));
        let put = |objects: &mut Objects, written_unix_nano, tag: u64| {
            let before = objects.get(path.as_ref()).map(|object| object.tag.to_string());
            match opts.mode {
                PutMode::Create if before.is_some() => return Err(exists(path)),
                PutMode::Update(seen) if before.is_none() || seen.e_tag != before => {
                    let (path, source) = (path.to_string(), "the object has changed".into());
                    return Err(Error::Precondition { path, source });
                }
                _ => holds::check_write(objects, path.as_ref(), &bytes, &self.bucket.time),
            }
            objects.insert(path.to_string(), Object { bytes, written_unix_nano, tag });
            Ok(PutResult { e_tag: Some(tag.to_string()), version: None })
        };
        self.send(request, put).await
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        _: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.send(format!("POST {path}"), |_, _, _| Ok(())).await?;
        Ok(Box::new(Upload { store: self.clone(), path: path.clone(), parts: Vec::new() }))
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        let request = match &options.range {
            _ if options.head => format!("GET {path} head"),
            Some(range) => format!("GET {path} {range}"),
            None => format!("GET {path}"),
        };
        let get = |objects: &mut Objects, _, _| {
            objects.get(path.as_ref()).cloned().ok_or_else(|| not_found(path))
        };
        let object = self.send(request, get).await?;
        match self.bucket.state().refused.get(&object.tag).filter(|_| !options.head) {
            Some(Refusal::Archived) => {
                let source =
                    "<Code>InvalidObjectState</Code><StorageClass>GLACIER</StorageClass>".into();
                return Err(Error::PermissionDenied { path: path.to_string(), source });
            }
            Some(Refusal::ReadError) => {
                return Err(Error::Generic {
                    store: "simulated",
                    source: format!("I/O error in {path}").into(),
                });
            }
            None => {}
        }
        let meta = described(path.as_ref(), &object);
        options.check_preconditions(&meta)?;
        let range = options.range.map_or(Ok(0..meta.size), |range| range.as_range(meta.size));
        let range = range.map_err(|e| Error::Generic { store: "simulated", source: e.into() })?;
        if !options.head {
            self.note_read(path.as_ref(), &range);
        }
        let bytes = object.bytes.slice(range.start as usize..range.end as usize);
        let payload = GetResultPayload::Stream(stream::iter([Ok(bytes)]).boxed());
        Ok(GetResult { payload, meta, range, attributes: Default::default() })
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let store = self.clone();
        let delete = move |path: Path| {
            let store = store.clone();
            async move {
                let remove = |objects: &mut Objects, _, _| {
                    holds::check_delete(objects, path.as_ref(), &store.bucket.time);
                    Ok(objects.remove(path.as_ref()))
                };
                store.send(format!("DELETE {path}"), remove).await?;
                Ok(path)
            }
        };
        paths.and_then(delete).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let listing = self.clone().listing(directory(prefix));
        listing.map_ok(|objects| stream::iter(objects).map(Ok)).try_flatten_stream().boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let prefix = directory(prefix);
        let list = |all: &mut Objects, _, _| {
            let (mut directories, mut objects) = (BTreeSet::new(), Vec::new());
            let below = all.range(prefix.clone()..).take_while(|it| it.0.starts_with(&prefix));
            for (path, object) in below {
                match path[prefix.len()..].find('/') {
                    Some(end) => _ = directories.insert(&path[..prefix.len() + end]),
                    None => objects.push(described(path, object)),
                }
            }
            let common_prefixes = directories.iter().map(|it| Path::parse(it).unwrap()).collect();
            Ok(ListResult { common_prefixes, objects })
        };
        self.send(format!("LIST {prefix} with delimiter"), list).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        let copy = |objects: &mut Objects, written_unix_nano, tag| {
            let bytes = objects.get(from.as_ref()).ok_or_else(|| not_found(from))?.bytes.clone();
            if options.mode == CopyMode::Create && objects.contains_key(to.as_ref()) {
                return Err(exists(to));
            }
            objects.insert(to.to_string(), Object { bytes, written_unix_nano, tag });
            Ok(())
        };
        self.send(format!("COPY {from} {to}"), copy).await
    }
}

/// A multipart upload. Each part is a request that can fail, or at which the process can die.
#[derive(Debug)]
struct Upload {
    store: Store,
    path: Path,
    parts: Vec<Bytes>,
}

#[async_trait]
impl MultipartUpload for Upload {
    fn put_part(&mut self, data: PutPayload) -> UploadPart {
        let (store, request) = (self.store.clone(), format!("PART {}", self.path));
        self.parts.extend(data);
        async move { store.send(request, |_, _, _| Ok(())).await }.boxed()
    }

    async fn complete(&mut self) -> Result<PutResult> {
        self.store.put_opts(&self.path, self.parts.drain(..).collect(), Default::default()).await
    }

    async fn abort(&mut self) -> Result<()> {
        self.store.send(format!("ABORT {}", self.path), |_, _, _| Ok(())).await
    }
}
