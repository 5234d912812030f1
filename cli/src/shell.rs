//! Writes commands that people can paste into a shell.

use std::{
    env,
    path::{Path, PathBuf},
};

use super::table;

/// Returns `text` as one word of a shell.
pub(crate) fn word(text: &str) -> String {
    let is_plain = |c: char| c.is_alphanumeric() || "/._-+@%,:=".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Returns the options for a window between two times in Unix seconds.
pub(crate) fn window(start_seconds: u64, end_seconds: u64) -> String {
    let time = |seconds: u64| table::seconds(seconds.saturating_mul(1_000_000_000));
    format!("--start '{}' --end '{}'", time(start_seconds), time(end_seconds))
}

/// Returns how to call this program from the current folder.
pub(crate) fn program() -> String {
    let Ok(program) = env::current_exe() else { return "skein".to_owned() };
    let path = env::var_os("PATH").unwrap_or_default();
    shortest_call(&program, &env::current_dir().unwrap_or_default(), env::split_paths(&path))
}

/// Returns the name of `program` if the shell finds it by name. Otherwise returns its path,
/// relative if the program lies below `here`.
fn shortest_call(
    program: &Path,
    here: &Path,
    mut search_path: impl Iterator<Item = PathBuf>,
) -> String {
    let name = Path::new(program.file_name().unwrap_or_default());
    let is_found = search_path
        .find_map(|dir| dir.join(name).canonicalize().ok())
        .is_some_and(|found| found == program);
    let path = match program.strip_prefix(here) {
        _ if is_found => name.to_owned(),
        // The shell would search for a name without a slash in `PATH`.
        Ok(below) if below == name => Path::new(".").join(below),
        Ok(below) => below.to_owned(),
        Err(_) => program.to_owned(),
    };
    word(&path.display().to_string())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::fs;

    use super::*;

    #[test]
    fn the_program_is_called_in_the_shortest_way_that_works() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().canonicalize().unwrap();
        let program = dir.join("it's built/skein");
        fs::create_dir(program.parent().unwrap()).unwrap();
        fs::write(&program, "").unwrap();
        let call = |here: &Path, search_path: &[&Path]| {
            shortest_call(&program, here, search_path.iter().map(|dir| dir.to_path_buf()))
        };
        let own = program.parent().unwrap();
        assert_eq!(call(own, &[&dir, own]), "skein");
        assert_eq!(call(own, &[]), "./skein");
        assert_eq!(call(&dir, &[]), r"'it'\''s built/skein'");
        assert_eq!(
            call(Path::new("/elsewhere"), &[]),
            format!(r"'{}/it'\''s built/skein'", dir.display())
        );
        // Another program with the same name comes first in `PATH`.
        fs::write(dir.join("skein"), "").unwrap();
        assert_eq!(call(own, &[&dir, own]), "./skein");
    }
}
