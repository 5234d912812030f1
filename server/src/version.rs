//! The version of this binary. `main` supplies the commit, so a new commit rebuilds no library.

use std::sync::OnceLock;

/// The semantic version, from the workspace's `Cargo.toml`.
pub const NUMBER: &str = env!("CARGO_PKG_VERSION");

/// The warning that an unoptimised build prints, or None in an optimised one.
pub const UNOPTIMISED: Option<&str> = if cfg!(debug_assertions) {
    Some(
        "this build is unoptimised and many times slower than a release; for real use and for \
         measurements, run `cargo install --locked --path .`",
    )
} else {
    None
};

static COMMIT: OnceLock<&str> = OnceLock::new();

/// Records the commit of this binary. Empty means unknown. Only the first call counts.
pub fn set_commit(commit: &'static str) {
    COMMIT.get_or_init(|| commit);
}

/// Returns the commit, or None if the binary was built without it.
pub fn commit() -> Option<&'static str> {
    COMMIT.get().copied().filter(|commit| !commit.is_empty())
}

/// Returns the version with the commit as build metadata, such as `1.2.3+41e73e2e`.
pub fn full() -> String {
    commit().map_or_else(|| NUMBER.to_owned(), |commit| format!("{NUMBER}+{commit}"))
}
