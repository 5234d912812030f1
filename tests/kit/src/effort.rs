//! The number of cases that generated and exhaustive tests run.

/// Returns `usual`, or `soak` if `SKEIN_ALL_CASES` is set, as in `.ci/soak`.
pub fn usual_or_soak<T>(usual: T, soak: T) -> T {
    if std::env::var_os("SKEIN_ALL_CASES").is_some() { soak } else { usual }
}
