//! Explains why this process may not write to a local directory.

use std::{
    fmt, fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use rustix::{
    fs::{Access, AtFlags, CWD, accessat},
    io::Errno,
};

/// A directory that refuses this process. It is displayed with its cause and its fix.
#[derive(Debug)]
pub struct Unwritable {
    directory: PathBuf,
    /// True if the mount is read-only, and false if permissions are missing.
    pub is_read_only_mount: bool,
}

impl Unwritable {
    /// Checks the directory `path`, or the one in which it would be created. Writes nothing, and
    /// blocks. Other faults return None, and are left to the first use.
    pub fn of(path: &Path) -> Option<Self> {
        let path = std::path::absolute(path).ok()?;
        let directory = path.ancestors().find(|it| it.is_dir())?;
        let needed = Access::WRITE_OK | Access::EXEC_OK;
        let is_read_only_mount = match accessat(CWD, directory, needed, AtFlags::EACCESS) {
            Err(Errno::ACCESS) => false,
            Err(Errno::ROFS) => true,
            _ => return None,
        };
        Some(Self { directory: directory.to_owned(), is_read_only_mount })
    }
}

impl fmt::Display for Unwritable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (directory, user) = (self.directory.display(), user_id());
        if self.is_read_only_mount {
            return write!(f, "'{directory}' is on a read-only file system; mount a volume there");
        }
        write!(f, "user {user} may not write to '{directory}'")?;
        if let Ok(found) = fs::metadata(&self.directory) {
            write!(f, " (owner {}, mode {:o})", found.uid(), found.mode() & 0o7777)?;
        }
        write!(f, "; give the directory to this user with chown -R, or set fsGroup in Kubernetes")
    }
}

#[allow(unsafe_code)]
fn user_id() -> u32 {
    // SAFETY: `geteuid` has no arguments and cannot fail.
    unsafe { libc::geteuid() }
}

/// Adds the explanation to a refused write of `path`. Other errors stay as they are.
pub(crate) fn explained(path: &Path, error: io::Error) -> io::Error {
    let kind = error.kind();
    if !matches!(kind, io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem) {
        return error;
    }
    match Unwritable::of(path) {
        Some(cause) => io::Error::new(kind, format!("{error}: {cause}")),
        None => error,
    }
}
