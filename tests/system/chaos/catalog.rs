//! Faults that hit only the writes of markers, manifests or index segments. These writes are so few that the
//! faults of the whole store would seldom hit them.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use rand::{RngExt, rngs::StdRng, seq::IndexedRandom};
use skein_bucket::s3::Bucket;

pub const MANIFESTS: &str = "@catalog/roots/";
const MARKERS: &str = "@catalog/new/";
const SEGMENTS: &str = "@catalog/periods/";

/// Asks the scheduler to index a tenant's blocks, as `POST /flush?settle=true` does.
pub fn urge(bucket: &Bucket, tenant: &str) {
    let key = format!("{MARKERS}{tenant}/now");
    if bucket.object(&key).is_none() {
        bucket.set_object(&key, Some("".into()));
    }
}

/// A delay or a refusal of the writes below a folder.
#[derive(Clone, Copy, Debug)]
pub struct CatalogFault {
    folder: &'static str,
    delay: Duration,
    /// The status with which they are refused. Clients repeat a request after 503, but not after 403.
    status: Option<u16>,
}

impl CatalogFault {
    pub fn random(random: &mut StdRng) -> Self {
        Self {
            folder: [MARKERS, MANIFESTS, SEGMENTS].choose(random).unwrap(),
            delay: Duration::from_millis(random.random_range(0..6000)),
            status: *[None, Some(403), Some(503)].choose(random).unwrap(),
        }
    }
}

/// The present fault. Clones share it.
#[derive(Clone, Default)]
pub struct CatalogFaults(Arc<Mutex<Option<CatalogFault>>>);

impl CatalogFaults {
    pub fn set(&self, fault: Option<CatalogFault>) {
        *self.0.lock().unwrap() = fault;
    }

    /// Returns how long a request waits, and the status with which it is refused then.
    pub fn fate(&self, request: &str) -> (Duration, Option<u16>) {
        let key = request.strip_prefix("PUT ").unwrap_or_default();
        let fault = self.0.lock().unwrap().filter(|fault| key.starts_with(fault.folder));
        fault.map_or((Duration::ZERO, None), |fault| (fault.delay, fault.status))
    }
}
