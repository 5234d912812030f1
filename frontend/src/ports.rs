//! The limits of the ports that serve the API.

use std::time::Duration;

use skein_net::{ServeOptions, Timeouts};

use crate::Frontend;

impl Frontend {
    /// Returns the default limits of a port. Connections are counted in `tempo_tcp_connections`.
    pub fn serve_options(&self) -> ServeOptions {
        ServeOptions {
            connections_max: 10_000,
            streams_max: 1000,
            // A message with a table of spans has some megabytes, and larger frames mean fewer
            // pieces. How much a client may send ahead is limited by the flow-control windows,
            // which are larger.
            frame_bytes_max: 256 << 10,
            timeouts: Timeouts::HTTP,
            grace: Duration::from_secs(30),
            connections: Some(self.metrics.connections.clone()),
            ignores_tenants: !self.multitenancy_enabled,
            ..ServeOptions::default()
        }
    }
}
