//! A copy of the environment variables. Credentials and endpoints are looked up here, so that tests
//! need not change the variables of the process.

use std::{collections::BTreeMap, fmt, path::PathBuf};

/// The environment variables, which can name credentials and endpoints of object stores.
#[derive(Clone, Default)]
pub struct Environment(BTreeMap<String, String>);

impl Environment {
    /// Copies the variables of this process. Those that are not UTF-8 are left out.
    pub fn of_process() -> Self {
        std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
            .collect()
    }

    /// Returns the value of a variable. An empty one counts as missing, as in the vendors' own
    /// tools.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// Returns the value of the first of these variables that has one.
    pub fn first(&self, names: &[&str]) -> Option<&str> {
        names.iter().find_map(|name| self.get(name))
    }

    /// Returns the values of two variables if both have one.
    pub fn pair(&self, first: &str, second: &str) -> Option<(&str, &str)> {
        self.get(first).zip(self.get(second))
    }

    /// Returns the variables whose names begin with `prefix`.
    pub fn starting_with<'a>(
        &'a self,
        prefix: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.0
            .iter()
            .filter(move |(name, _)| name.starts_with(prefix))
            .map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// Returns a path below the user's home folder.
    pub fn in_home(&self, path: &str) -> Option<PathBuf> {
        Some(PathBuf::from(self.first(&["HOME", "USERPROFILE"])?).join(path))
    }
}

impl<K: Into<String>, V: Into<String>> FromIterator<(K, V)> for Environment {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(variables: I) -> Self {
        Self(variables.into_iter().map(|(name, value)| (name.into(), value.into())).collect())
    }
}

/// Shows only names, because values may be secrets.
impl fmt::Debug for Environment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn empty_variables_count_as_absent_and_values_are_not_shown() {
        let environment: Environment =
            [("A", ""), ("B", "hunter2"), ("HOME", "/home/x")].into_iter().collect();
        assert_eq!((environment.get("A"), environment.first(&["A", "B"])), (None, Some("hunter2")));
        assert_eq!(
            (environment.pair("A", "B"), environment.pair("B", "HOME")),
            (None, Some(("hunter2", "/home/x")))
        );
        assert_eq!(
            environment.in_home(".aws/credentials").unwrap(),
            PathBuf::from("/home/x/.aws/credentials")
        );
        assert_eq!(format!("{environment:?}"), r#"{"A", "B", "HOME"}"#);
    }
}
