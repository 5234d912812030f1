//! The only way to skip a test. A skip is always printed, and the environment can forbid it.
//!
//! | variable | a test fails instead of being skipped if it lacks |
//! |---|---|
//! | `SKEIN_REQUIRE_STORES=1` | a program |
//! | `SKEIN_REQUIRE_ALL=1` | a program, or a right or feature of the machine |

use std::io::Write;

/// Returns the program that a test needs. If it is missing, prints the reason and returns None, so
/// that the test can end.
#[track_caller]
pub fn or_skip<T>(test: &str, needed: Result<T, String>) -> Option<T> {
    skip_unless_demanded(test, needed, &["SKEIN_REQUIRE_STORES", "SKEIN_REQUIRE_ALL"])
}

/// Like [`or_skip`], for a need that no installation can meet: the rights of root, mounts,
/// namespaces, `/proc`, IPv6.
#[track_caller]
pub fn or_skip_on_this_machine<T>(test: &str, needed: Result<T, String>) -> Option<T> {
    skip_unless_demanded(test, needed, &["SKEIN_REQUIRE_ALL"])
}

#[track_caller]
fn skip_unless_demanded<T>(test: &str, needed: Result<T, String>, demands: &[&str]) -> Option<T> {
    let reason = match needed {
        Ok(needed) => return Some(needed),
        Err(reason) => reason,
    };
    let is_set = |variable: &&&str| std::env::var(variable).is_ok_and(|value| value == "1");
    if let Some(variable) = demands.iter().find(is_set) {
        panic!("{test} must run, since {variable} is 1, but {reason}");
    }
    // The test runner hides the output of `eprintln!`, but not a direct write. The runner may be in
    // the middle of a line, so begin a new one.
    let _ = std::io::stderr().write_all(format!("\nskipped: {test}: {reason}\n").as_bytes());
    None
}
