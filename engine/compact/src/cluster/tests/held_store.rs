//! A store that holds requests back, so that a test can let other things happen in between.

use std::{fmt, sync::Arc};

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt, stream::BoxStream};
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result, path::Path,
};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

type Filter = Arc<dyn Fn(&Path) -> bool + Send + Sync>;

/// A write on its way to the store.
struct Write {
    location: Path,
    payload: PutPayload,
    options: PutOptions,
    answer: oneshot::Sender<Result<PutResult>>,
}

/// The connection of one process to the store. Others have their own.
#[derive(Clone)]
pub(super) struct HeldStore {
    inner: Arc<dyn ObjectStore>,
    held: Arc<Mutex<Option<Filter>>>,
    writes: Arc<Mutex<Vec<Write>>>,
    first: Arc<Mutex<Option<Filter>>>,
    halfway: Arc<Notify>,
    resumed: Arc<Notify>,
}

impl HeldStore {
    pub(super) fn new(inner: Arc<dyn ObjectStore>) -> Self {
        Self {
            inner,
            held: Arc::default(),
            writes: Arc::default(),
            first: Arc::default(),
            halfway: Arc::default(),
            resumed: Arc::default(),
        }
    }

    /// From now on, writes of the objects for which `held` is true do not reach the store until
    /// [`Self::arrive`] is called.
    pub(super) fn hold(&self, held: impl Fn(&Path) -> bool + Send + Sync + 'static) {
        *self.held.lock() = Some(Arc::new(held));
    }

    /// Returns the number of writes that are held back.
    pub(super) fn on_their_way(&self) -> usize {
        self.writes.lock().len()
    }

    /// Lets the writes that are held back reach the store, whether or not their sender still waits.
    pub(super) async fn arrive(&self) {
        *self.held.lock() = None;
        let writes = std::mem::take(&mut *self.writes.lock());
        for Write { location, payload, options, answer } in writes {
            let result = self.inner.put_opts(&location, payload, options).await;
            // The sender may be dead.
            drop(answer.send(result));
        }
    }

    /// The next listings show the objects for which `first` is true, then wait, and then show the
    /// others as they are at that time.
    pub(super) fn cut(&self, first: impl Fn(&Path) -> bool + Send + Sync + 'static) {
        *self.first.lock() = Some(Arc::new(first));
    }

    /// Waits until a listing has shown its first half.
    pub(super) async fn is_halfway(&self) {
        self.halfway.notified().await;
    }

    /// Lets the listing go on.
    pub(super) fn resume(&self) {
        self.resumed.notify_one();
    }
}

impl fmt::Debug for HeldStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("held")
    }
}

impl fmt::Display for HeldStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("held")
    }
}

#[async_trait]
impl ObjectStore for HeldStore {
    async fn put_opts(
        &self,
        location: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        let is_held = self.held.lock().as_ref().is_some_and(|held| held(location));
        if is_held {
            let (answer, answered) = oneshot::channel();
            let location = location.clone();
            self.writes.lock().push(Write { location, payload, options, answer });
            return answered.await.expect("the test lets it arrive");
        }
        self.inner.put_opts(location, payload, options).await
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.inner.put_multipart_opts(location, options).await
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        self.inner.get_opts(location, options).await
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        self.inner.delete_stream(locations)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let Some(first) = self.first.lock().clone() else { return self.inner.list(prefix) };
        let (store, prefix, others) = (self.clone(), prefix.cloned(), first.clone());
        let before = self.inner.list(prefix.as_ref()).try_filter(move |object| {
            let is_first = first(&object.location);
            async move { is_first }
        });
        let after = futures::stream::once(async move {
            store.halfway.notify_one();
            store.resumed.notified().await;
            store.inner.list(prefix.as_ref())
        });
        let after = after.flatten().try_filter(move |object| {
            let is_other = !others(&object.location);
            async move { is_other }
        });
        before.chain(after).boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.inner.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.inner.copy_opts(from, to, options).await
    }
}
