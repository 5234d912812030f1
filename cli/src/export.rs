//! `skein export`: writes all spans of a server as Grafana Tempo blocks, including those that are only
//! in its WAL. The server may be running. `lake` implements `--format parquet`.

mod lake;

use std::{
    collections::BTreeSet,
    io,
    path::{Component, Path, PathBuf},
    process::ExitCode,
    sync::Arc,
};

use clap::{Args, ValueEnum};
use object_store::ObjectStore;
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_catalog::{
    Catalog, CatalogMetrics,
    meta::{FORMAT, META_NAME},
    poll::Poller,
    ranges::Ranges,
    segment::VisibleBlock,
};
use skein_compact::export::Export;
use skein_config::{
    LogBackend, Settings,
    cluster::Mode,
    flags,
    settings::{TraceStorageSection, WalSection},
};
use skein_ingest::log::snapshot::{KnownBlocks, LogSnapshot};
use skein_store::{Backend, DurableLocal};

use super::{
    output,
    storage::{indexed_blocks, open_store},
    table,
};

/// The memory within which an export for Tempo usually stays.
const TEMPO_MEMORY_BYTES: u64 = 512 << 20;

/// Arguments of `skein export`.
#[derive(Args)]
#[command(after_help = "\
Parquet is exported through a running server:
  skein export --format parquet --to /lake/spans --url http://skein:3200 --start 2d

For Tempo blocks, specify the storage with server flags after --:
  skein export --to /backup/blocks -- -config.file=skein.yaml
  skein export --to /backup/blocks -- -storage.trace.local.path=/var/skein/blocks -storage.trace.wal.path=/var/skein/wal")]
pub struct Arguments {
    /// Output format.
    #[arg(long, value_enum, default_value_t = Format::Tempo)]
    format: Format,
    /// Output directory. For Tempo blocks, use a new one for each export, and use it as Tempo's local
    /// storage or copy it to Tempo's bucket. For Parquet, reuse it to resume or update an export.
    #[arg(long, value_name = "FOLDER")]
    to: PathBuf,
    /// Restrict to this tenant. Can be repeated.
    #[arg(long, value_name = "TENANT")]
    tenant: Vec<String>,
    /// Replication factor recorded in the blocks. Tempo 2 searches blocks with 0 and computes
    /// metrics from blocks with 1. Tempo 3 uses both.
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    replication_factor: u32,
    #[command(flatten)]
    lake: lake::LakeArguments,
    /// Server flags that specify the storage.
    #[arg(last = true, value_name = "FLAGS")]
    flags: Vec<String>,
}

/// The formats that can be written.
#[derive(Clone, Copy, ValueEnum)]
enum Format {
    /// Grafana Tempo blocks in vParquet4 format.
    Tempo,
    /// The table whole_spans as Parquet files, in one directory per day.
    Parquet,
}

/// Writes all live blocks one after another, and the spans that are in no block yet.
pub async fn run(arguments: Arguments) -> Result<ExitCode> {
    match arguments.format {
        Format::Tempo => arguments.lake.check_unused()?,
        Format::Parquet if arguments.flags.is_empty() => {
            return lake::run(&arguments.lake, &arguments.tenant, &arguments.to).await;
        }
        Format::Parquet => {
            return Err(Error::invalid(
                "--format parquet queries a running server: use --url instead of storage flags",
            ));
        }
    }
    skein_base::allocator::keep_within(TEMPO_MEMORY_BYTES);
    let loaded = skein_config::load(&flags::parse(&arguments.flags).map_err(Error::invalid)?)?;
    let trace = &loaded.settings.storage.trace;
    let registry = prometheus::Registry::new();
    let store = open_store(trace, &registry).await?;
    // Open the logs before the list of blocks is read. Otherwise spans that become a block in
    // between would be in neither, see `LogSnapshot`.
    let mut logs = LogSnapshot::all_in_store(&*store).await?;
    let log_folder = log_folder(&loaded.settings)?;
    let own_log = log_folder.map(LogSnapshot::of_folder).transpose()?.flatten();
    let catalog = Arc::new(Catalog::new(CatalogMetrics::new(&registry)?));
    let poller = Poller::new(store.clone(), catalog.clone(), &trace.store)
        .screening(skein_compact::ids::READER);
    let polled = poller.poll_once().await?;
    if let Some(tenant) = polled.failed_tenants.first() {
        return Err(Error::unavailable(format!("failed to list the blocks of tenant {tenant}")));
    }
    let (stored, mut known) = (catalog.tenants(), KnownBlocks::new());
    for (tenant, blocks) in stored.iter().zip(poller.known_blocks_of(&stored).await) {
        known.insert(tenant.clone(), blocks?);
    }
    let folder = trace.wal.path.display();
    // If the flags name only the blocks, the log in the working folder may be that of another
    // server. So it is read only if a block here has spans of it.
    let is_log_named =
        trace.wal != WalSection::default() || *trace == TraceStorageSection::default();
    match own_log {
        Some(log) if is_log_named || log.has_blocks_in(&known) => logs.push(log),
        Some(_) => eprintln!(
            "skein: skipping the WAL in {folder}, because no block in this storage came from it. To include it, specify its absolute path: -storage.trace.wal.path=/…"
        ),
        None if log_folder.is_some() && logs.is_empty() => eprintln!(
            "skein: no WAL found in {folder}, so unflushed spans are not exported. Specify the WAL with -storage.trace.wal.path=DIR"
        ),
        None => {}
    }
    let mut unwritten = Vec::new();
    for log in logs {
        unwritten.extend(log.unwritten(&known)?);
    }
    let tenants: BTreeSet<TenantId> = match arguments.tenant.as_slice() {
        [] => {
            let of_logs = unwritten.iter().map(|head_block| head_block.tenant.clone());
            catalog.tenants().into_iter().chain(of_logs).collect()
        }
        named => named.iter().map(|name| TenantId::parse(name)).collect::<Result<_>>()?,
    };
    let has_spans = |tenant: &TenantId| {
        let view = catalog.snapshot(tenant);
        !view.blocklist.live().is_empty()
            || view.manifest.as_ref().is_some_and(|manifest| manifest.totals().blocks > 0)
            || unwritten.iter().any(|head_block| head_block.tenant == *tenant)
    };
    if !tenants.iter().any(has_spans) {
        return Err(Error::not_found(
            "nothing was exported: this storage has no blocks, and its WAL has no spans. Specify \
             another storage after --, as in -- -config.file=skein.yaml",
        ));
    }
    check_target(&arguments.to, &tenants, trace)?;
    check_no_native_blocks(&arguments.to, &tenants)?;
    let target: Arc<dyn ObjectStore> = Arc::new(DurableLocal::open(&arguments.to)?);
    let replication_factor = arguments.replication_factor;
    for tenant in &tenants {
        let (mut written, mut downsampled) = (Vec::new(), 0);
        let view = catalog.snapshot(tenant);
        let export = Export::new(&view, &*target, replication_factor)?;
        for block in view.blocklist.live() {
            downsampled += u64::from(block.downsampled.is_some());
            written.extend(export.block(&store, block, &Ranges::default()).await?);
        }
        for VisibleBlock { block, hidden } in indexed_blocks(&store, &catalog, tenant).await? {
            downsampled += u64::from(block.meta.downsampled.is_some());
            written.extend(export.block(&store, &block.meta, &hidden).await?);
        }
        for head_block in unwritten.iter().filter(|head_block| head_block.tenant == *tenant) {
            let (set, id) = (head_block.set.clone(), head_block.block);
            written.extend(export.spans(set, tenant, id).await?);
        }
        output::print(&format!(
            "{tenant}: {} blocks, {} traces, {}\n",
            table::grouped(written.len() as u64),
            table::grouped(written.iter().map(|block| block.total_traces).sum()),
            table::bytes(written.iter().map(|block| block.data_bytes).sum())
        ))?;
        if downsampled > 0 {
            eprintln!(
                "skein: {tenant} has {}. Tempo does not support sampling weights, so it counts only the remaining traces",
                table::count(downsampled, "downsampled block")
            );
        }
    }
    if polled.unreadable_blocks > 0 {
        eprintln!(
            "skein: {} could not be read and were skipped; see /status/unreadable_blocks on the server",
            table::count(polled.unreadable_blocks as u64, "block")
        );
        return Ok(ExitCode::FAILURE);
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the folder in which the server has its log, or None if it keeps the log in the store.
fn log_folder(settings: &Settings) -> Result<Option<&Path>> {
    let is_on_disk =
        settings.mode()? == Mode::Single && settings.ingester.log.backend == LogBackend::Disk;
    Ok(is_on_disk.then_some(&*settings.storage.trace.wal.path))
}

/// Checks that no block of these tenants would be written into a folder that the server uses. An
/// exported block has the id of the original and would replace it, and Tempo's format cannot hold
/// all of its data. Errors: `Invalid`.
fn check_target(
    target: &Path,
    tenants: &BTreeSet<TenantId>,
    trace: &TraceStorageSection,
) -> Result<()> {
    let mut used = vec![("storage.trace.wal.path", trace.wal.path.clone())];
    if trace.store.backend == Backend::Local {
        used.push(("storage.trace.local.path", PathBuf::from(&trace.store.local.path)));
    }
    let resolved = |path: &Path| {
        resolved(path).map_err(|e| Error::invalid(path.display().to_string()).with_source(e))
    };
    for (key, folder) in used {
        let real = resolved(&folder)?;
        for tenant in tenants {
            let written = resolved(&target.join(tenant.as_str()))?;
            if written.starts_with(&real) || real.starts_with(&written) {
                return Err(Error::invalid(format!(
                    "--to {} would write into {}, which the server uses itself ({key}): specify a new directory and use it as Tempo's storage",
                    target.display(),
                    folder.display()
                )));
            }
        }
    }
    Ok(())
}

/// Checks that the target is not a backup or the storage of another server, whose blocks would be
/// overwritten by exported ones with the same id. Errors: `Invalid`.
fn check_no_native_blocks(target: &Path, tenants: &BTreeSet<TenantId>) -> Result<()> {
    let is_native = |block: &PathBuf| {
        let meta = std::fs::read(block.join(META_NAME)).unwrap_or_default();
        let meta: serde_json::Value = serde_json::from_slice(&meta).unwrap_or_default();
        meta["format"].as_str().is_some_and(|format| format.starts_with(FORMAT))
    };
    let listings = tenants.iter().filter_map(|it| target.join(it.as_str()).read_dir().ok());
    match listings.flatten().flatten().map(|entry| entry.path()).find(is_native) {
        Some(block) => Err(Error::invalid(format!(
            "--to {} contains Skein blocks, such as {}, which the export could overwrite: specify a new directory",
            target.display(),
            block.display()
        ))),
        None => Ok(()),
    }
}

/// Returns the absolute path without links and `..`. The last folders need not exist.
fn resolved(path: &Path) -> io::Result<PathBuf> {
    let mut resolved = PathBuf::new();
    for step in std::path::absolute(path)?.components() {
        if step == Component::ParentDir {
            resolved.pop();
            continue;
        }
        resolved.push(step);
        if let Ok(real) = resolved.canonicalize() {
            resolved = real;
        }
    }
    Ok(resolved)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn folders_of_the_server_are_no_target() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        std::fs::create_dir_all(at("data/blocks")).unwrap();
        std::fs::create_dir_all(at("blocks-tempo")).unwrap();
        std::os::unix::fs::symlink(at("data"), at("link")).unwrap();
        let mut trace = TraceStorageSection::default();
        trace.store.local.path = at("data/blocks").display().to_string();
        trace.wal.path = at("data/wal");
        let check = |to: &str, tenant: &str| {
            let tenants = ["shop", tenant].map(|name| TenantId::parse(name).unwrap());
            check_target(&at(to), &BTreeSet::from(tenants), &trace)
        };
        for (to, tenant) in [
            ("data/blocks", "a"),
            ("data/blocks/", "a"),
            ("data/blocks/new/deeper", "a"),
            ("link/blocks", "a"),
            ("link/blocks/new", "a"),
            ("new/../data/blocks", "a"),
            ("data", "blocks"),
            ("data", "wal"),
            ("data/wal/new", "a"),
            (".", "data"),
        ] {
            let refused = check(to, tenant).unwrap_err();
            assert!(refused.message().contains("specify a new directory"), "{to}: {refused}");
        }
        for to in ["data", "data/blocks-tempo", "blocks-tempo", "new", "new/deeper", "link/new"] {
            check(to, "a").unwrap();
        }
    }
}
