//! Identifies who sends a query, so that the users of a tenant can take turns in the queue.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use axum::http::{Extensions, HeaderMap, HeaderValue};
use skein_net::access::key_name;

/// The header in which Grafana names the user who is logged in.
const GRAFANA_HEADER: &str = "x-grafana-user";

tokio::task_local! {
    static CURRENT: User;
}

/// The hash of a user's name, which may be long. The default is the anonymous user.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) struct User(u64);

impl User {
    /// Returns the user with this name.
    pub(crate) fn named(name: &[u8]) -> Self {
        Self(BuildHasherDefault::<DefaultHasher>::default().hash_one(name))
    }

    /// Returns the user of a request: its key or the subject of its token, and Grafana's user.
    /// The requests of MCP tools have their caller in `extensions`.
    pub(crate) fn of(extensions: &Extensions, headers: &HeaderMap) -> Self {
        let key = key_name(extensions).map(str::as_bytes);
        let names = [key, headers.get(GRAFANA_HEADER).map(HeaderValue::as_bytes)];
        // All users of a Grafana share the key of its data source.
        let hash = names
            .into_iter()
            .flatten()
            .fold(0, |hash, name| u64::rotate_left(hash, 1) ^ Self::named(name).0);
        extensions.get::<Self>().copied().unwrap_or(Self(hash))
    }

    /// Returns the user for whom this task works. It is anonymous outside of [`Self::scope`].
    pub(crate) fn current() -> Self {
        CURRENT.try_with(|user| *user).unwrap_or_default()
    }

    /// Runs `work` for this user. Tasks that it spawns do not inherit the user.
    pub(crate) fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, work)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grafana_names_the_user_of_a_request_without_a_key() {
        let (mut extensions, mut headers) = (Extensions::new(), HeaderMap::new());
        assert_eq!(User::of(&extensions, &headers), User::default());
        headers.insert(GRAFANA_HEADER, HeaderValue::from_static("alice"));
        assert_eq!(User::of(&extensions, &headers), User::named(b"alice"));
        extensions.insert(User::named(b"bob"));
        assert_eq!(User::of(&extensions, &headers), User::named(b"bob"));
    }
}
