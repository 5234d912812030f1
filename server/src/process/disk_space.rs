//! Reports the free space on the disks of the WAL and of local blocks. A full one stops ingestion.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use prometheus::IntGaugeVec;
use skein_base::{clock::Stopwatch, error::Result, metrics::Register};
use skein_store::Backend;

use super::{ProcessContext, Task, write_checks::has_wal_on_disk};

const CHECK_PERIOD: Duration = Duration::from_secs(15);
const WARNING_INTERVAL: Duration = Duration::from_secs(3_600);
/// A disk is nearly full if less than one part in this many is free.
const FREE_PARTS: u64 = 10;

/// The directories to watch, each with the value of the label `directory`.
pub(super) struct Disks {
    directories: Vec<(&'static str, PathBuf)>,
    available: IntGaugeVec,
    size: IntGaugeVec,
    /// The last warning about each directory.
    warned: BTreeMap<&'static str, Stopwatch>,
}

impl Disks {
    /// Errors: `Internal` if the metrics are registered already.
    pub(super) fn of(shared: &ProcessContext) -> Result<Self> {
        let trace = &shared.settings.storage.trace;
        let wal = has_wal_on_disk(&shared.settings).then(|| ("wal", trace.wal.path.clone()));
        let blocks = (trace.store.backend == Backend::Local)
            .then(|| ("blocks", PathBuf::from(&trace.store.local.path)));
        let gauges = |name: &str, help: &str| shared.registry.gauges(name, help, &["directory"]);
        Ok(Self {
            directories: wal.into_iter().chain(blocks).collect(),
            available: gauges("skein_disk_available_bytes", "Free space on a directory's disk")?,
            size: gauges("skein_disk_size_bytes", "Size of a directory's disk")?,
            warned: BTreeMap::new(),
        })
    }

    /// Checks the disks now, and then regularly.
    pub(super) async fn spawn(mut self) -> Task {
        self.check().await;
        Task::spawn("disk space", |mut stopped| async move {
            loop {
                tokio::select! {
                    () = &mut stopped => return Ok(()),
                    () = async {
                        tokio::time::sleep(CHECK_PERIOD).await;
                        self.check().await;
                    } => {}
                }
            }
        })
    }

    async fn check(&mut self) {
        for (name, path) in &self.directories {
            // A network file system may take long to respond.
            let asked = path.clone();
            let found = tokio::task::spawn_blocking(move || rustix::fs::statvfs(asked)).await;
            let Ok(Ok(disk)) = found else { continue };
            let [available_bytes, size_bytes] =
                [disk.f_bavail, disk.f_blocks].map(|blocks| blocks.saturating_mul(disk.f_frsize));
            self.available.with_label_values(&[*name]).set(available_bytes as i64);
            self.size.with_label_values(&[*name]).set(size_bytes as i64);
            if available_bytes < size_bytes / FREE_PARTS
                && self.warned.get(name).is_none_or(|it| it.elapsed() >= WARNING_INTERVAL)
            {
                self.warned.insert(*name, Stopwatch::start());
                tracing::warn!(
                    ?path,
                    available_bytes,
                    size_bytes,
                    "the disk is nearly full, and a full one stops ingestion; grow the volume, or \
                     lower block_retention or compaction.max_bytes"
                );
            }
        }
    }
}
