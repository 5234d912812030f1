//! Depends on all libraries of the workspace, and has no code.
//!
//! Cargo builds a library with those features that the selected packages ask for. So without this
//! crate, `cargo test -p …` would ask for other features than `cargo test` does, and build Arrow and
//! DataFusion again. The tests of each crate depend on this one, directly or through
//! `skein-testkit`. The product does not.

#[cfg(test)]
mod tests {
    /// Returns the names in a section of a manifest, without our own crates.
    fn libraries<'a>(manifest: &'a str, section: &str) -> Vec<&'a str> {
        let lines = manifest.lines().skip_while(|line| *line != section).skip(1);
        let mut names: Vec<_> = lines
            .take_while(|line| !line.starts_with('['))
            .filter_map(|line| line.split([' ', '.']).next())
            .filter(|name| !name.is_empty() && *name != "#" && !name.starts_with("skein-"))
            .collect();
        names.sort_unstable();
        names
    }

    #[test]
    fn all_libraries_of_the_workspace_are_listed() {
        let all = libraries(include_str!("../../../Cargo.toml"), "[workspace.dependencies]");
        assert!(all.contains(&"datafusion"), "{all:?}");
        assert_eq!(libraries(include_str!("../Cargo.toml"), "[dependencies]"), all);
    }
}
