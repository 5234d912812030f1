//! `skein verify`: checks a store or a backup for corrupt and missing objects. It only reads, and the
//! server may be running.
//!
//! | module | job |
//! |---|---|
//! | `losses` | compares the store with the witness in the WAL directory |
//! | `report` | prints findings as they come, and the totals |
//! | `wal` | verifies WAL segments on disk and in the store |

mod losses;
mod report;
mod wal;

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
};

use clap::Args;
use futures::{StreamExt, stream};
use object_store::ObjectStore;
use skein_base::{
    error::{Error, Result},
    tenant::TenantId,
};
use skein_catalog::meta::tenant_path;
use skein_compact::verify::{Depth, Item, ObjectKind, Verdict, Verifier};
use skein_config::flags;
use skein_spans::BlockId;
use skein_store::{Backend, DurableLocal};

use self::report::{Format, Report};
use super::storage::{is_directory, open_store, settings_of};

/// The number of blocks that are verified concurrently.
const ITEMS_AT_ONCE: usize = 8;
/// The exit status if an object has a problem. 1 and 2 mean that the command could not run.
const HAS_FINDINGS: u8 = 3;

/// Arguments of `skein verify`.
#[derive(Args)]
#[command(after_help = "\
Verify a backup:
  skein verify /backup/blocks
  skein verify s3://traces-backup -- -config.file=skein.yaml
Verify the store and the WAL of a server:
  skein verify --wal /var/lib/skein/wal -- -config.file=skein.yaml

Exit status: 0 no problem, 3 an object is corrupt, missing or unreadable, 1 the check could not run.")]
pub struct Arguments {
    /// A store or a backup: a directory, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or
    /// az://CONTAINER/PREFIX. A bucket is accessed with the server's endpoint and credentials.
    /// Default: the server's store.
    location: Option<String>,
    /// Restrict to this tenant. Can be repeated.
    #[arg(long, value_name = "TENANT")]
    tenant: Vec<String>,
    /// Also verify this WAL directory. Without a store, verify only this.
    #[arg(long, value_name = "DIRECTORY")]
    wal: Option<PathBuf>,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    format: Format,
    /// Server flags that specify the storage.
    #[arg(last = true, value_name = "FLAGS")]
    flags: Vec<String>,
}

/// Verifies all that the arguments name, and prints the report.
pub async fn run(arguments: Arguments) -> Result<ExitCode> {
    let Arguments { location, tenant, wal, format, flags } = arguments;
    let mut chosen = tenant.iter().map(|it| TenantId::parse(it)).collect::<Result<Vec<_>>>()?;
    chosen.sort();
    chosen.dedup();
    let on_disk = wal.as_deref().map(wal::OnDisk::open).transpose()?;
    let mut report = Report::new(format);
    if location.is_some() || !flags.is_empty() || on_disk.is_none() {
        let (store, directory) = open(location.as_deref(), &flags).await?;
        if !verify_store(&store, &chosen, &mut report).await? {
            return Err(nothing_found(directory.as_deref()));
        }
        if let Some(witness) = on_disk.as_ref().and_then(wal::OnDisk::witness) {
            losses::verify(&store, &witness, &chosen, &mut report).await?;
        }
    }
    if let Some(on_disk) = on_disk {
        on_disk.verify(&mut report)?;
    }
    Ok(if report.finish()? { ExitCode::SUCCESS } else { ExitCode::from(HAS_FINDINGS) })
}

/// Opens the store at `location`, or else that of the server. Also returns its directory, unless it is
/// a bucket.
async fn open(
    location: Option<&str>,
    flags: &[String],
) -> Result<(Arc<dyn ObjectStore>, Option<PathBuf>)> {
    let loaded = skein_config::load(&flags::parse(flags).map_err(Error::invalid)?)?;
    let mut trace = loaded.settings.storage.trace;
    if let Some(location) = location {
        trace.store = settings_of("skein verify", location, &trace.store)?;
    }
    let is_local = trace.store.backend == Backend::Local;
    let directory = PathBuf::from(&trace.store.local.path);
    if is_local && location.is_some() {
        // Opening a store would create its directory.
        if !is_directory(&directory)? {
            return Err(Error::not_found(format!(
                "{} is not a directory. Specify a bucket as s3://BUCKET/PREFIX, and a configuration file after --, as in -- -config.file=skein.yaml",
                directory.display()
            )));
        }
        return Ok((Arc::new(DurableLocal::open(&directory)?), Some(directory)));
    }
    let store = open_store(&trace, &prometheus::Registry::new()).await?;
    Ok((store, is_local.then_some(directory)))
}

/// Verifies the `chosen` tenants, or all. Returns false if the store has no object of Skein or Tempo.
async fn verify_store(
    store: &Arc<dyn ObjectStore>,
    chosen: &[TenantId],
    report: &mut Report,
) -> Result<bool> {
    let verifier = Verifier::new(store.clone(), Depth::Full, report.meter());
    let (mut tenants, mut state) = verifier.tenants_and_state().await?;
    let no_tenant = |tenant: &TenantId| {
        Error::not_found(format!(
            "the store has no objects of tenant {tenant}; check --tenant and the path"
        ))
    };
    if !chosen.is_empty() {
        if let Some(unknown) = chosen.iter().find(|tenant| !tenants.contains(tenant)) {
            return Err(no_tenant(unknown));
        }
        tenants = chosen.to_vec();
        state.retain(|item| item.tenant().is_some_and(|tenant| chosen.contains(&tenant)));
    }
    for (number, tenant) in tenants.iter().enumerate() {
        let items = match verifier.items_of(tenant).await {
            Ok(items) => items,
            // The other tenants are still verified.
            Err(error) => {
                let mut verdict = Verdict::default();
                verdict.add(&tenant_path(tenant), ObjectKind::IndexedBlocks, Err(error));
                report.add(verdict)?;
                continue;
            }
        };
        let has_state = || state.iter().any(|item| item.tenant().as_ref() == Some(tenant));
        if items.is_empty() && !chosen.is_empty() && !has_state() {
            return Err(no_tenant(tenant));
        }
        report.begin(format!("{tenant} ({} of {})", number + 1, tenants.len()), items.len());
        verify_items(&verifier, &items, report).await?;
    }
    report.begin("manifests and other state".to_owned(), state.len());
    verify_items(&verifier, &state, report).await?;
    if chosen.is_empty() {
        wal::verify_in_store(&**store, report).await?;
    }
    Ok(!report.is_empty())
}

async fn verify_items(verifier: &Verifier, items: &[Item], report: &mut Report) -> Result<()> {
    let mut verdicts = stream::iter(items).map(|it| verifier.verify(it)).buffered(ITEMS_AT_ONCE);
    while let Some(verdict) = verdicts.next().await {
        report.add(verdict)?;
    }
    Ok(())
}

/// Returns the error for a store without objects. If the directory is near a store, names that.
fn nothing_found(directory: Option<&Path>) -> Error {
    let Some(directory) = directory else {
        return Error::not_found(
            "nothing was verified: the bucket has no blocks. Check its name and prefix",
        );
    };
    let children = |path: &Path| -> Vec<PathBuf> {
        std::fs::read_dir(path).into_iter().flatten().flatten().map(|it| it.path()).collect()
    };
    let is_block = |path: &PathBuf| {
        path.is_dir()
            && path.file_name().is_some_and(|it| BlockId::parse(&it.to_string_lossy()).is_ok())
    };
    let is_store =
        |path: &PathBuf| children(path).iter().any(|it| children(it).iter().any(is_block));
    let whole = std::path::absolute(directory).unwrap_or_else(|_| directory.to_owned());
    let above = whole.ancestors().skip(1).take(2).map(Path::to_owned);
    let has_blocks = is_block(&whole) || children(&whole).iter().any(is_block);
    let mut near = children(directory).into_iter().chain(above.filter(|_| has_blocks));
    let advice = match near.find(is_store) {
        Some(store) => format!("Did you mean {}?", store.display()),
        None => "A store has one directory per tenant, with one directory per block".to_owned(),
    };
    Error::not_found(format!(
        "nothing was verified: {} has no blocks. {advice}",
        directory.display()
    ))
}
