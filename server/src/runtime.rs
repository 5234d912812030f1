//! The runtimes. Network and storage run on one, queries and their answers on two others, so that a
//! heavy query does not delay an acknowledgement. Lookups, rules and compaction jobs each have their
//! own, so that they wait for no scan.

use std::sync::OnceLock;

use skein_base::error::{Error, Result};
use tokio::runtime::{Builder, Handle, Runtime};

/// Stack size of the threads for queries. The syntax trees and plans of SQL are walked recursively,
/// so large ones need a large stack. Only the used part takes memory.
const QUERY_STACK_BYTES: usize = 64 << 20;
/// Stack size of all other threads. This is tokio's default.
const STACK_BYTES: usize = 2 << 20;

/// The memory of the process for each thread of a runtime. A thread holds the buffers of its
/// current work, and the allocator keeps freed memory for each.
const BYTES_PER_THREAD: u64 = 128 << 20;

/// The memory limit of the process.
static MEMORY_BYTES: OnceLock<u64> = OnceLock::new();

/// Sizes the runtimes that start from now on for a process with `total_bytes` of memory.
pub(crate) fn size_for(total_bytes: u64) {
    MEMORY_BYTES.get_or_init(|| total_bytes);
}

/// Returns the number of threads of each runtime.
pub(crate) fn threads() -> usize {
    let cores = std::thread::available_parallelism().map_or(2, usize::from);
    MEMORY_BYTES.get().map_or(cores, |&bytes| threads_of(cores, bytes))
}

/// A pod without a CPU limit sees all cores of its node, however little memory it has.
fn threads_of(cores: usize, total_bytes: u64) -> usize {
    cores.min(usize::try_from(total_bytes / BYTES_PER_THREAD).unwrap_or(usize::MAX).max(2))
}

/// Returns the runtime for receivers, HTTP and gRPC servers, the log, the object store, and writing
/// live spans to blocks.
pub fn io() -> Result<Runtime> {
    build("io", threads(), STACK_BYTES)
}

/// Returns the runtime for queries and the compaction scheduler.
pub fn query() -> Result<Runtime> {
    build("query", threads(), QUERY_STACK_BYTES)
}

/// Returns the threads that parse queries and write answers. They are not those of queries, so that
/// refusals and finished answers do not wait for scans. They last as long as the process.
pub fn api() -> Result<Handle> {
    static API: OnceLock<Result<Runtime>> = OnceLock::new();
    lasting(&API, "api", || {})
}

/// Returns the threads for traces by id, and for the names and values of attributes. On the query
/// threads, each step of theirs would wait behind all running scans. They last as long as the process.
pub fn lookups() -> Result<Handle> {
    static LOOKUPS: OnceLock<Result<Runtime>> = OnceLock::new();
    lasting(&LOOKUPS, "lookup", || {})
}

/// Returns the threads for rules and their queries. They last as long as the process.
pub fn rules() -> Result<Handle> {
    static RULES: OnceLock<Result<Runtime>> = OnceLock::new();
    lasting(&RULES, "rules", skein_engine::memory::mark_thread_of_rules)
}

/// Returns the threads for compaction jobs. Unindexed blocks make queries slower, so indexing that waited
/// for queries would fall ever further behind. They last as long as the process.
pub fn compaction() -> Result<Handle> {
    static COMPACTION: OnceLock<Result<Runtime>> = OnceLock::new();
    lasting(&COMPACTION, "compact", || {})
}

fn lasting(cell: &OnceLock<Result<Runtime>>, name: &str, on_start: fn()) -> Result<Handle> {
    match cell.get_or_init(|| build_with(name, threads(), QUERY_STACK_BYTES, on_start)) {
        Ok(runtime) => Ok(runtime.handle().clone()),
        Err(error) => Err(Error::internal(error.to_string())),
    }
}

/// Returns the runtime of the client subcommands.
pub fn client() -> Result<Runtime> {
    build("client", 2, STACK_BYTES)
}

fn build(name: &str, threads: usize, stack_bytes: usize) -> Result<Runtime> {
    build_with(name, threads, stack_bytes, || {})
}

fn build_with(name: &str, threads: usize, stack_bytes: usize, on_start: fn()) -> Result<Runtime> {
    let name = format!("skein-{name}");
    let runtime = Builder::new_multi_thread()
        .worker_threads(threads)
        .thread_name(&name)
        .thread_stack_size(stack_bytes)
        .on_thread_start(on_start)
        .enable_all()
        .build();
    runtime
        .map_err(|error| Error::internal(format!("starting the runtime {name}")).with_source(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_follow_memory_and_cores() {
        assert_eq!([128, 512, 2048, 65_536].map(|mib| threads_of(64, mib << 20)), [2, 4, 16, 64]);
        assert_eq!([1, 2].map(|cores| threads_of(cores, 128 << 20)), [1, 2]);
    }
}
