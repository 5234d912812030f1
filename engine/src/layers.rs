//! The order of this crate's folders, and the test that imports only go down.
//!
//! A file may import from its own folder and from those below it. So there are no circles: each
//! folder can be understood together with the folders below it.

use std::{collections::BTreeSet, fs, path::Path};

/// The folders and files of `src/`, the highest first.
const LAYERS: [&str; 5] = ["service", "sql", "analysis", "plan", "memory"];

/// Returns the modules of the crate that `source` names after `crate::`, outside of comments and
/// tests.
fn imports(source: &str) -> BTreeSet<String> {
    let product = source.split("#[cfg(test)]").next().unwrap_or_default();
    let code: String =
        product.lines().map(|line| line.split("//").next().unwrap_or_default()).collect();
    let name = |text: &str| -> String {
        text.trim_start().chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect()
    };
    let mut found = BTreeSet::new();
    for path in code.split("crate::").skip(1) {
        match path.strip_prefix('{') {
            Some(group) => found.extend(items(group).into_iter().map(name)),
            None => drop(found.insert(name(path))),
        }
    }
    found
}

/// Returns the items of a group of imports. `group` begins behind the opening brace, and may go on
/// behind the closing one.
fn items(group: &str) -> Vec<&str> {
    let (mut depth, mut start, mut items) = (0, 0, Vec::new());
    for (at, c) in group.char_indices() {
        match c {
            '{' => depth += 1,
            '}' if depth == 0 => {
                items.push(&group[start..at]);
                break;
            }
            '}' => depth -= 1,
            ',' if depth == 0 => {
                items.push(&group[start..at]);
                start = at + 1;
            }
            _ => {}
        }
    }
    items
}

/// Checks the files below `path`, which belong to layer number `own`. Adds a message to `wrong` for
/// each import of a higher layer.
fn check(path: &Path, own: usize, wrong: &mut Vec<String>) {
    if path.is_dir() {
        let files = fs::read_dir(path).expect("the folder can be read");
        files.for_each(|file| check(&file.expect("a file").path(), own, wrong));
        return;
    }
    let is_test = path.iter().any(|part| part == "tests" || part == "tests.rs");
    if is_test || path.extension().is_none_or(|ending| ending != "rs") {
        return;
    }
    let source = fs::read_to_string(path).expect("the file can be read");
    for name in imports(&source) {
        if LAYERS.iter().position(|layer| *layer == name).is_some_and(|layer| layer < own) {
            wrong.push(format!("{} imports {name}, which is above it", path.display()));
        }
    }
}

#[test]
fn imports_only_go_down() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut wrong = Vec::new();
    for entry in fs::read_dir(&root).expect("the sources are there") {
        let path = entry.expect("an entry").path();
        let name = path.file_stem().expect("a name").to_string_lossy().into_owned();
        if ["lib", "layers"].contains(&name.as_str()) {
            continue;
        }
        let layer = LAYERS.iter().position(|layer| *layer == name);
        let layer = layer.unwrap_or_else(|| panic!("{name} has no place among the layers"));
        check(&path, layer, &mut wrong);
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn imports_are_found_in_every_form() {
    let source = "use crate::{plan::{node, scan}, sql,\n  eval::Frame};\ncrate::stop::check(); // crate::not\n#[cfg(test)] crate::test";
    let expected = ["eval", "plan", "sql", "stop"].map(String::from);
    assert_eq!(imports(source), expected.into());
}
