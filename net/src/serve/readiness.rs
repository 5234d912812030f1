//! Whether the process wants clients. A load balancer sends no new connections to a process that
//! is not ready, but keeps the open ones, and exporters do not reconnect after an error.

use tokio::sync::watch;

/// The readiness of a process, as its ports see it. Clones share the value, which starts as ready.
#[derive(Debug, Clone)]
pub struct Readiness(watch::Sender<bool>);

impl Default for Readiness {
    fn default() -> Self {
        Self(watch::Sender::new(true))
    }
}

impl Readiness {
    /// Changes the value. While it is false, ports still answer, but ask their clients to reconnect.
    pub fn set(&self, is_ready: bool) {
        self.0.send_if_modified(|value| std::mem::replace(value, is_ready) != is_ready);
    }

    /// Returns the value.
    pub fn is_ready(&self) -> bool {
        *self.0.borrow()
    }

    /// Resolves when the process is not ready.
    pub(super) async fn is_lost(&self) {
        // `self` keeps the channel open.
        drop(self.0.subscribe().wait_for(|is_ready| !is_ready).await);
    }
}
