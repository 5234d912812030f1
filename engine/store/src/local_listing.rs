//! Lists a local directory as a bucket lists its objects: one that cannot be read is still there.
//!
//! The listing of `object_store` omits a file whose `stat` fails, so it seems deleted, and ends at the
//! first broken link or directory. Here, each of these is an empty object that [`is_unreadable`].

use std::{
    fs::{self, DirEntry, Metadata, ReadDir},
    io::{self, ErrorKind},
    os::unix::fs::MetadataExt,
    path::{Path as FilePath, PathBuf},
    time::UNIX_EPOCH,
};

use futures::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use object_store::{Error, ListResult, ObjectMeta, Result, path::Path};

use crate::{corruption, durable::object_of_unfinished};

/// The ETag of an unreadable entry.
const UNREADABLE: &str = "unreadable";
/// The objects that one blocking task lists.
const PAGE_OBJECTS: usize = 1024;

/// Returns true if `object` stands for a local file or directory of which only the name is known.
pub fn is_unreadable(object: &ObjectMeta) -> bool {
    object.e_tag.as_deref() == Some(UNREADABLE)
}

/// Returns true if `error` is the failure to open a local file that a listing would show.
pub fn is_unreadable_file(error: &Error) -> bool {
    let Error::Generic { store: "LocalFileSystem", source } = error else { return false };
    source.source().and_then(|it| it.downcast_ref::<io::Error>()).is_some_and(is_damage)
}

/// Returns true if `error` is the refusal to list a local directory, for lack of permissions.
pub fn is_forbidden_directory(error: &Error) -> bool {
    let Error::Generic { store: "local directory", source } = error else { return false };
    source.downcast_ref::<io::Error>().is_some_and(|it| it.kind() == ErrorKind::PermissionDenied)
}

/// Tells the fault of one entry from that of the process or the mount, such as too many open files.
fn is_damage(error: &io::Error) -> bool {
    match error.raw_os_error() {
        Some(libc::EACCES | libc::EPERM | libc::EIO | libc::ELOOP | libc::EBADMSG) => true,
        #[cfg(target_os = "linux")]
        Some(libc::EUCLEAN) => true,
        _ => false,
    }
}

/// Returns true if a listing can continue after `error`. Below `@`, readers of markers and requests
/// would take an unreadable directory for an empty one.
fn is_isolated(path: &Path, is_directory: bool, error: &io::Error) -> bool {
    is_damage(error) && !(is_directory && path.as_ref().starts_with('@'))
}

fn failed(path: &Path, error: &io::Error) -> Error {
    let source = io::Error::new(error.kind(), format!("reading '{path}': {error}"));
    Error::Generic { store: "local directory", source: source.into() }
}

/// A depth-first walk that follows links. Its methods block.
pub(crate) struct Walk {
    root: PathBuf,
    /// The prefix, until its directory is opened.
    prefix: Option<Path>,
    /// Only later paths are listed.
    offset: Path,
    open: Vec<(Path, ReadDir)>,
    /// Collects the directories if the walk does not enter them.
    directories: Option<Vec<Path>>,
}

impl Walk {
    pub(crate) fn new(root: &FilePath, prefix: Option<&Path>) -> Self {
        Self {
            root: root.to_owned(),
            prefix: Some(prefix.cloned().unwrap_or_default()),
            offset: Path::default(),
            open: Vec::new(),
            directories: None,
        }
    }

    /// Returns all objects after `offset`, in any order.
    pub(crate) fn objects(self, offset: Path) -> BoxStream<'static, Result<ObjectMeta>> {
        let pages = stream::try_unfold(Self { offset, ..self }, |mut walk| async move {
            if walk.prefix.is_none() && walk.open.is_empty() {
                return Ok::<_, Error>(None);
            }
            let read = move || walk.page(PAGE_OBJECTS).map(|page| Some((page, walk)));
            tokio::task::spawn_blocking(read).await?
        });
        pages.map_ok(|page| stream::iter(page).map(Ok::<_, Error>)).try_flatten().boxed()
    }

    /// Returns the objects and the directories directly below the prefix.
    pub(crate) fn children(mut self) -> Result<ListResult> {
        self.directories = Some(Vec::new());
        let objects = self.page(usize::MAX)?;
        let mut common_prefixes = self.directories.unwrap_or_default();
        common_prefixes.sort();
        Ok(ListResult { common_prefixes, objects })
    }

    fn page(&mut self, objects_max: usize) -> Result<Vec<ObjectMeta>> {
        if let Some(prefix) = self.prefix.take() {
            let path: PathBuf = self.root.join(prefix.as_ref()).components().collect();
            match fs::read_dir(&path) {
                Ok(entries) => self.open.push((prefix, entries)),
                Err(error) if error.kind() == ErrorKind::NotFound || path.is_file() => {}
                Err(error) => return Err(failed(&prefix, &error)),
            }
        }
        let mut objects = Vec::new();
        while objects.len() < objects_max
            && let Some((directory, entries)) = self.open.last_mut()
        {
            match entries.next() {
                Some(Ok(entry)) => {
                    // A name that is no valid key belongs to another program.
                    let Ok(name) = entry.file_name().into_string() else { continue };
                    let Ok(path) = Path::parse(format!("{directory}/{name}")) else { continue };
                    objects.extend(self.visit(&entry, &path).map_err(|e| failed(&path, &e))?);
                }
                Some(Err(error)) if error.kind() != ErrorKind::NotFound => {
                    let path = directory.clone();
                    self.open.pop();
                    if self.open.is_empty() || !is_isolated(&path, true, &error) {
                        return Err(failed(&path, &error));
                    }
                    objects.push(self.unreadable(&path, &error).map_err(|e| failed(&path, &e))?);
                }
                _ => drop(self.open.pop()),
            }
        }
        Ok(objects)
    }

    /// Returns the object of an entry, or enters its directory.
    fn visit(&mut self, entry: &DirEntry, path: &Path) -> io::Result<Option<ObjectMeta>> {
        let is_shown = *path > self.offset && object_of_unfinished(path.as_ref()).is_none();
        let kind = entry.file_type().ok();
        if !is_shown && kind.is_some_and(|it| it.is_file()) {
            return Ok(None);
        }
        let is_directory = kind.is_some_and(|it| it.is_dir());
        let found = if is_directory { self.enter(entry, path) } else { self.follow(entry, path) };
        let error = match found {
            Ok(object) => return Ok(object.filter(|_| is_shown)),
            Err(error) => error,
        };
        match error.kind() {
            ErrorKind::NotFound => Ok(None),
            // Another client of the NFS server has removed the file.
            ErrorKind::StaleNetworkFileHandle if !is_directory => Ok(None),
            _ if !is_isolated(path, is_directory, &error) => Err(error),
            _ => is_shown.then(|| self.unreadable(path, &error)).transpose(),
        }
    }

    /// Reports an entry, and returns the object that stands for it.
    fn unreadable(&self, path: &Path, error: &io::Error) -> io::Result<ObjectMeta> {
        corruption::found_unreadable(path, error);
        // Files are renamed into place, so none is newer than its directory.
        let parent = fs::metadata(self.root.join(path.as_ref()).with_file_name(""))?;
        Ok(ObjectMeta { size: 0, e_tag: Some(UNREADABLE.to_owned()), ..object(path, &parent)? })
    }

    fn follow(&mut self, entry: &DirEntry, path: &Path) -> io::Result<Option<ObjectMeta>> {
        let file = entry.path();
        let metadata = fs::metadata(&file)?;
        if !metadata.is_dir() {
            return metadata.is_file().then(|| object(path, &metadata)).transpose();
        }
        let id = |it: &Metadata| (it.dev(), it.ino());
        if file.ancestors().skip(1).flat_map(fs::metadata).any(|it| id(&it) == id(&metadata)) {
            return Err(io::Error::from_raw_os_error(libc::ELOOP));
        }
        self.enter(entry, path)
    }

    fn enter(&mut self, entry: &DirEntry, path: &Path) -> io::Result<Option<ObjectMeta>> {
        match &mut self.directories {
            Some(directories) => directories.push(path.clone()),
            None => self.open.push((path.clone(), fs::read_dir(entry.path())?)),
        }
        Ok(None)
    }
}

/// Describes a file as a read of `object_store` does.
fn object(path: &Path, metadata: &Metadata) -> io::Result<ObjectMeta> {
    let (modified, size) = (metadata.modified()?, metadata.len());
    let micros = modified.duration_since(UNIX_EPOCH).unwrap_or_default().as_micros();
    Ok(ObjectMeta {
        location: path.clone(),
        last_modified: modified.into(),
        size,
        e_tag: Some(format!("{:x}-{micros:x}-{size:x}", metadata.ino())),
        version: None,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::os::unix::fs::symlink;

    use object_store::{ObjectStore, ObjectStoreExt, local::LocalFileSystem};

    use super::*;
    use crate::DurableLocal;

    async fn sorted(objects: BoxStream<'static, Result<ObjectMeta>>) -> Vec<ObjectMeta> {
        let mut objects: Vec<ObjectMeta> = objects.try_collect().await.unwrap();
        objects.sort_by(|a, b| a.location.cmp(&b.location));
        objects
    }

    #[tokio::test]
    async fn a_sound_directory_is_listed_as_the_library_lists_it() {
        let dir = tempfile::tempdir().unwrap();
        let names = ["top", "t/a/x", "t/a/x#1", "t/b c/%2A*é", "@t/x"].map(String::from);
        for name in names.into_iter().chain((0..=PAGE_OBJECTS).map(|it| format!("many/{it}"))) {
            fs::create_dir_all(dir.path().join(&name).parent().unwrap()).unwrap();
            fs::write(dir.path().join(&name), &name).unwrap();
        }
        for (target, link) in [("a", "t/directory"), ("a/x", "t/file"), ("none", "t/dangling")] {
            symlink(target, dir.path().join(link)).unwrap();
        }
        let own = DurableLocal::open(dir.path()).unwrap();
        let library = LocalFileSystem::new_with_prefix(dir.path()).unwrap();
        for prefix in ["", "t", "t/b c", "top", "none"].map(Path::from) {
            let list = async |store: &dyn ObjectStore| {
                let children = store.list_with_delimiter(Some(&prefix)).await.unwrap();
                let later = sorted(store.list_with_offset(Some(&prefix), &"t/a/x".into())).await;
                let all = sorted(store.list(Some(&prefix))).await;
                (children.common_prefixes, children.objects, later, all)
            };
            assert_eq!(list(&own).await, list(&library).await, "{prefix}");
        }
    }

    #[tokio::test]
    async fn an_unreadable_entry_is_listed_and_hides_no_other() {
        let dir = tempfile::tempdir().unwrap();
        let store = DurableLocal::open(dir.path()).unwrap();
        store.put(&"t/sound".into(), "x".into()).await.unwrap();
        symlink("itself", dir.path().join("t/itself")).unwrap();
        symlink("..", dir.path().join("t/up")).unwrap();
        let all = sorted(store.list(None)).await;
        let found: Vec<_> =
            all.iter().map(|it| (it.location.as_ref(), is_unreadable(it))).collect();
        assert_eq!(found, [("t/itself", true), ("t/sound", false), ("t/up", true)]);
        assert_eq!(store.list_with_delimiter(Some(&"t".into())).await.unwrap().objects.len(), 3);
        assert!(is_unreadable_file(&store.head(&"t/itself".into()).await.unwrap_err()));
        assert!(store.list(Some(&"t/itself".into())).try_next().await.is_err());
    }
}
