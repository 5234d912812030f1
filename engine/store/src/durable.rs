//! A local folder as an object store. Writes are on the disk when they return, because a block must
//! outlive the log that it came from. Files and folders are synced, and `meta.json` in particular
//! is either complete or absent.

use std::{
    fmt,
    fs::{self, File, OpenOptions},
    io::{self, Write},
    ops::Range,
    path::{Path as FilePath, PathBuf},
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, ObjectStoreExt, PutMode, PutMultipartOptions, PutOptions, PutPayload, PutResult,
    RenameOptions, Result, UpdateVersion, UploadPart, local::LocalFileSystem, path::Path,
};
use skein_base::{
    clock::{Clock, SystemClock},
    error,
};
use tokio::sync::Mutex;

use crate::{local_listing::Walk, permissions::explained};

/// An unfinished file of this age may be removed. No upload takes this long, so its process has
/// died.
const STALE_AFTER: Duration = Duration::from_secs(24 * 3600);
/// Deleting the last object of a directory removes it, and its empty parents. A concurrent write may
/// just be creating these, and then fails and is retried. The limit is high because continuous
/// deletions can cause more than 1,000 consecutive failures.
const DIRECTORY_TRIES_MAX: usize = 100_000;

/// A folder of objects. A write goes to a file beside the target (`name#1`, which listings do not
/// show). This file is synced and then renamed.
#[derive(Debug)]
pub struct DurableLocal {
    inner: LocalFileSystem,
    root: PathBuf,
    /// Lets one task at a time wait for the lock on the root folder. Each waiter blocks a thread, and
    /// the holder of the lock needs threads of the same pool to finish.
    replacing: Arc<Mutex<()>>,
}

impl DurableLocal {
    /// Opens a folder, and creates it if necessary. Errors: `Unavailable` if it cannot be created
    /// or opened.
    pub fn open(path: impl AsRef<FilePath>) -> error::Result<Self> {
        let path = path.as_ref();
        let failed = |e: io::Error| {
            error::Error::unavailable(format!("opening the block directory '{}'", path.display()))
                .with_source(explained(path, e))
        };
        fs::create_dir_all(path).map_err(failed)?;
        let root = path.canonicalize().map_err(failed)?;
        // A plain delete leaves empty folders, which would be listed as blocks for ever.
        let inner = LocalFileSystem::new_with_prefix(&root)?.with_automatic_cleanup(true);
        Ok(Self { inner, root, replacing: Arc::default() })
    }

    /// Returns true if less than a tenth of the disk of `folder`, and less than 1 GiB, is free.
    pub fn is_nearly_full(folder: &FilePath) -> bool {
        #[cfg(unix)]
        if let Ok(disk) = rustix::fs::statvfs(folder) {
            let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
            return disk.f_bavail < disk.f_blocks / 10 && free_bytes < 1 << 30;
        }
        false
    }

    /// Removes the files of writes below `folder` that were begun more than a day ago and never
    /// finished. Other programs may use such names too. So `is_own` gets the path of the object
    /// within `folder`, and says whether Skein writes it. This blocks.
    pub fn remove_unfinished_files(folder: &FilePath, is_own: &dyn Fn(&str) -> bool) {
        Self::remove_unfinished_files_older(folder, STALE_AFTER, is_own);
    }

    /// Works like [`remove_unfinished_files`](Self::remove_unfinished_files) with another age.
    pub fn remove_unfinished_files_older(
        folder: &FilePath,
        age: Duration,
        is_own: &dyn Fn(&str) -> bool,
    ) {
        remove_stale(folder, "", age, is_own);
    }

    /// Runs file operations on a thread that may block.
    async fn blocking<T: Send + 'static>(
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        match tokio::task::spawn_blocking(work).await {
            Ok(Ok(value)) => Ok(value),
            Ok(Err(source)) => {
                Err(Error::Generic { store: "local directory", source: source.into() })
            }
            Err(source) => Err(source.into()),
        }
    }

    /// Replaces an object if it still has the version `seen`. A lock on the root folder keeps other
    /// processes from replacing the object between the check and the write. Errors: `Precondition`
    /// if it has another version, `NotFound` if it does not exist.
    async fn replace(
        &self,
        location: &Path,
        payload: PutPayload,
        seen: UpdateVersion,
    ) -> Result<PutResult> {
        let (path, root) = (self.inner.path_to_filesystem(location)?, self.root.clone());
        let turn = self.replacing.clone().lock_owned().await;
        let lock = Self::blocking({
            let root = root.clone();
            move || {
                let folder = File::open(root)?;
                folder.lock()?;
                Ok((folder, turn))
            }
        })
        .await?;
        let found = self.inner.head(location).await?;
        if found.e_tag != seen.e_tag {
            return Err(Error::Precondition {
                path: location.to_string(),
                source: "the file has changed since it was read".into(),
            });
        }
        // The write keeps the lock, because it goes on even if the caller gives up.
        let write = move || write_synced(&path, &root, &payload).map(|()| lock);
        let lock = Self::blocking(write).await?;
        let e_tag = self.inner.head(location).await?.e_tag;
        drop(lock);
        Ok(PutResult { e_tag, version: None })
    }

    async fn sync(&self, location: &Path) -> Result<()> {
        let (path, root) = (self.inner.path_to_filesystem(location)?, self.root.clone());
        Self::blocking(move || sync_file(&path, &root)).await
    }
}

/// Syncs the folders above `path` up to the root. Each of them may be new.
fn sync_folders(path: &FilePath, root: &FilePath) -> io::Result<()> {
    for folder in path.ancestors().skip(1).take_while(|folder| folder.starts_with(root)) {
        sync_unless_deleted(folder)?;
    }
    Ok(())
}

fn sync_file(path: &FilePath, root: &FilePath) -> io::Result<()> {
    sync_unless_deleted(path).and_then(|()| sync_folders(path, root))
}

/// A write has succeeded even if somebody has already deleted its object.
fn sync_unless_deleted(path: &FilePath) -> io::Result<()> {
    match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        file => file?.sync_all(),
    }
}

/// Returns true for the errors of `create_dir_all` when a directory is removed under it.
fn is_directory_race(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::AlreadyExists)
}

/// Runs a write of the library, and repeats it if it could not create its directories.
async fn with_directories<T, F: Future<Output = Result<T>>>(write: impl Fn() -> F) -> Result<T> {
    for _ in 1..DIRECTORY_TRIES_MAX {
        match write().await {
            // A missing source and an existing target are errors of other kinds.
            Err(Error::Generic { source, .. })
                if source
                    .source()
                    .and_then(|it| it.downcast_ref())
                    .is_some_and(is_directory_race) => {}
            outcome => return outcome,
        }
    }
    write().await
}

/// Creates a new file beside `path`, with the folders above it.
fn create_beside(path: &FilePath) -> io::Result<(File, PathBuf)> {
    let (mut number, mut tries) = (1u64, 0);
    loop {
        let mut beside = path.as_os_str().to_owned();
        beside.push(format!("#{number}"));
        let beside = PathBuf::from(beside);
        match OpenOptions::new().write(true).create_new(true).open(&beside) {
            Ok(file) => return Ok((file, beside)),
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => number += 1,
            Err(e) if e.kind() == io::ErrorKind::NotFound => {
                tries += 1;
                if let Err(e) = fs::create_dir_all(path.parent().ok_or(e)?)
                    && (!is_directory_race(&e) || tries >= DIRECTORY_TRIES_MAX)
                {
                    return Err(e);
                }
            }
            Err(e) => return Err(e),
        }
    }
}

/// Writes and syncs `payload` beside `path`, then renames it into place.
fn write_synced(path: &FilePath, root: &FilePath, payload: &PutPayload) -> io::Result<()> {
    let (mut file, beside) = create_beside(path).map_err(|error| explained(path, error))?;
    let written =
        payload.iter().try_for_each(|bytes| file.write_all(bytes)).and_then(|()| file.sync_all());
    drop(file);
    if let Err(e) = written.and_then(|()| fs::rename(&beside, path)) {
        // Report the first error. If this fails as well, a later start removes the file.
        let _ = fs::remove_file(&beside);
        return Err(e);
    }
    sync_folders(path, root)
}

/// Returns the path of the object if `path` is that of an unfinished write.
pub(crate) fn object_of_unfinished(path: &str) -> Option<&str> {
    let (object, number) = path.rsplit_once('#')?;
    (!number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit())).then_some(object)
}

fn remove_stale(
    folder: &FilePath,
    prefix: &str,
    stale_after: Duration,
    is_own: &dyn Fn(&str) -> bool,
) {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let Ok(meta) = entry.metadata() else { continue };
        let path = format!("{prefix}{}", entry.file_name().to_string_lossy());
        if meta.is_dir() {
            remove_stale(&entry.path(), &format!("{path}/"), stale_after, is_own);
        } else if object_of_unfinished(&path).is_some_and(is_own)
            && meta.modified().is_ok_and(|time| time.elapsed().is_ok_and(|age| age >= stale_after))
            && let Err(error) = fs::remove_file(entry.path())
        {
            tracing::warn!(path = %entry.path().display(), %error, "failed to remove an incomplete file");
        }
    }
}

impl fmt::Display for DurableLocal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.root.display())
    }
}

#[async_trait]
impl ObjectStore for DurableLocal {
    async fn put_opts(
        &self,
        location: &Path,
        payload: PutPayload,
        opts: PutOptions,
    ) -> Result<PutResult> {
        if let PutMode::Update(seen) = opts.mode {
            return self.replace(location, payload, seen).await;
        }
        if opts.mode != PutMode::Overwrite || !opts.attributes.is_empty() {
            let put = || self.inner.put_opts(location, payload.clone(), opts.clone());
            let result = with_directories(put).await?;
            self.sync(location).await?;
            return Ok(result);
        }
        let (path, root) = (self.inner.path_to_filesystem(location)?, self.root.clone());
        Self::blocking(move || write_synced(&path, &root, &payload)).await?;
        Ok(PutResult { e_tag: None, version: None })
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        opts: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        let inner =
            with_directories(|| self.inner.put_multipart_opts(location, opts.clone())).await?;
        Ok(Box::new(DurableUpload {
            inner,
            path: self.inner.path_to_filesystem(location)?,
            root: self.root.clone(),
        }))
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        self.inner.get_opts(location, options).await
    }

    async fn get_ranges(&self, location: &Path, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        let path = self.inner.path_to_filesystem(location)?;
        if let Some(found) = crate::page_cache::read_ranges(&path, ranges).await {
            return Ok(found);
        }
        self.inner.get_ranges(location, ranges).await
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        self.inner.delete_stream(locations)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        Walk::new(&self.root, prefix).objects(Path::default())
    }

    fn list_with_offset(
        &self,
        prefix: Option<&Path>,
        offset: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        Walk::new(&self.root, prefix).objects(offset.clone())
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let walk = Walk::new(&self.root, prefix);
        tokio::task::spawn_blocking(move || walk.children()).await?
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        with_directories(|| self.inner.copy_opts(from, to, options.clone())).await?;
        self.sync(to).await
    }

    async fn rename_opts(&self, from: &Path, to: &Path, options: RenameOptions) -> Result<()> {
        with_directories(|| self.inner.rename_opts(from, to, options.clone())).await?;
        // As in a bucket, the object gets a new time. A block is deleted by the time of its mark.
        let path = self.inner.path_to_filesystem(to)?;
        let now = UNIX_EPOCH + Duration::from_nanos(SystemClock.now_unix_nano());
        Self::blocking(move || File::open(path)?.set_modified(now)).await?;
        self.sync(to).await
    }
}

#[derive(Debug)]
struct DurableUpload {
    inner: Box<dyn MultipartUpload>,
    path: PathBuf,
    root: PathBuf,
}

#[async_trait]
impl MultipartUpload for DurableUpload {
    fn put_part(&mut self, data: PutPayload) -> UploadPart {
        self.inner.put_part(data)
    }

    async fn complete(&mut self) -> Result<PutResult> {
        let result = self.inner.complete().await?;
        let (path, root) = (self.path.clone(), self.root.clone());
        DurableLocal::blocking(move || sync_file(&path, &root)).await?;
        Ok(result)
    }

    async fn abort(&mut self) -> Result<()> {
        self.inner.abort().await
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use futures::TryStreamExt;
    use object_store::ObjectStoreExt;

    use super::*;

    fn names(folder: &FilePath) -> Vec<String> {
        let mut names: Vec<_> = fs::read_dir(folder)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn conditional_writes_may_outnumber_the_blocking_threads() {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.max_blocking_threads(2).enable_time().build().unwrap();
        let folder = tempfile::tempdir().unwrap();
        let store = DurableLocal::open(folder.path()).unwrap();
        let written = runtime.block_on(async {
            let mut writes = Vec::new();
            for number in 0..8 {
                let (store, path) = (&store, Path::from(format!("rules/{number}")));
                store.put(&path, "old".into()).await.unwrap();
                let e_tag = store.head(&path).await.unwrap().e_tag;
                let mode = PutMode::Update(UpdateVersion { e_tag, version: None });
                writes.push(async move { store.put_opts(&path, "new".into(), mode.into()).await });
            }
            let all = futures::future::try_join_all(writes);
            tokio::time::timeout(Duration::from_secs(60), all).await
        });
        runtime.shutdown_background();
        assert_eq!(written.expect("the writes are deadlocked").unwrap().len(), 8);
    }

    #[tokio::test]
    async fn writes_replace_and_leave_nothing_beside() {
        let folder = tempfile::tempdir().unwrap();
        let store = DurableLocal::open(folder.path()).unwrap();
        let path = Path::from("t/b/meta.json");
        for text in ["first", "second"] {
            store.put(&path, text.into()).await.unwrap();
            assert_eq!(store.get(&path).await.unwrap().bytes().await.unwrap(), text);
        }
        let mut upload = store.put_multipart(&Path::from("t/b/data.parquet")).await.unwrap();
        upload.put_part(PutPayload::from_static(b"ab")).await.unwrap();
        upload.put_part(PutPayload::from_static(b"c")).await.unwrap();
        upload.complete().await.unwrap();
        assert_eq!(fs::read(folder.path().join("t/b/data.parquet")).unwrap(), b"abc");
        assert_eq!(names(&folder.path().join("t/b")), ["data.parquet", "meta.json"]);
    }

    #[tokio::test]
    async fn a_create_does_not_replace() {
        let folder = tempfile::tempdir().unwrap();
        let store = DurableLocal::open(folder.path()).unwrap();
        let path = Path::from("x");
        store.put_opts(&path, "first".into(), PutMode::Create.into()).await.unwrap();
        let error =
            store.put_opts(&path, "second".into(), PutMode::Create.into()).await.unwrap_err();
        assert!(matches!(error, Error::AlreadyExists { .. }), "{error}");
        assert_eq!(store.get(&path).await.unwrap().bytes().await.unwrap(), "first");
    }

    #[tokio::test]
    async fn a_failed_write_leaves_the_old_object() {
        let folder = tempfile::tempdir().unwrap();
        let store = DurableLocal::open(folder.path()).unwrap();
        // A folder in place of the target makes the rename fail.
        fs::create_dir_all(folder.path().join("t/x/inside")).unwrap();
        store.put(&Path::from("t/x"), "text".into()).await.unwrap_err();
        assert_eq!(names(&folder.path().join("t")), ["x"]);
    }

    #[tokio::test]
    async fn unfinished_files_are_not_listed_and_removed_when_stale() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("t")).unwrap();
        for name in ["x", "x#1", "y#2", "z#a"] {
            fs::write(folder.path().join("t").join(name), "text").unwrap();
        }
        let store = DurableLocal::open(folder.path()).unwrap();
        let listed: Vec<_> =
            store.list(None).map_ok(|meta| meta.location.to_string()).try_collect().await.unwrap();
        assert!(
            listed.iter().all(|path| !path.ends_with("#1") && !path.ends_with("#2")),
            "{listed:?}"
        );
        DurableLocal::remove_unfinished_files(folder.path(), &|_| true);
        assert_eq!(
            names(&folder.path().join("t")).len(),
            4,
            "they are young: another process may be writing them"
        );
        remove_stale(folder.path(), "", Duration::ZERO, &|object| object != "t/y");
        assert_eq!(names(&folder.path().join("t")), ["x", "y#2", "z#a"]);
    }

    #[tokio::test]
    async fn writes_succeed_while_empty_directories_are_removed() {
        use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
        let folder = tempfile::tempdir().unwrap();
        let store = DurableLocal::open(folder.path()).unwrap();
        let (is_done, root) = (std::sync::Arc::new(AtomicBool::new(false)), store.root.clone());
        let stop = is_done.clone();
        // The same steps as the deletion of another object in these directories.
        let remover = std::thread::spawn(move || {
            while !stop.load(Relaxed) {
                for directory in ["a/b/c", "a/b", "a"] {
                    let _ = fs::remove_dir(root.join(directory));
                }
            }
        });
        let (path, mut failures) = (Path::from("a/b/c/x"), Vec::new());
        for mode in [PutMode::Overwrite, PutMode::Create].iter().cycle().take(200) {
            match store.put_opts(&path, "text".into(), mode.clone().into()).await {
                Ok(_) => store.delete(&path).await.unwrap(),
                Err(error) => failures.push(error.to_string()),
            }
        }
        is_done.store(true, Relaxed);
        remover.join().unwrap();
        assert!(failures.is_empty(), "{} failures, such as {}", failures.len(), failures[0]);
    }

    #[tokio::test]
    async fn deleting_the_last_object_removes_the_folder() {
        let folder = tempfile::tempdir().unwrap();
        let store = DurableLocal::open(folder.path()).unwrap();
        store.put(&Path::from("t/b/x"), "text".into()).await.unwrap();
        store.delete(&Path::from("t/b/x")).await.unwrap();
        assert!(names(folder.path()).is_empty());
    }
}
