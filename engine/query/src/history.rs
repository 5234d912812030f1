//! Remembers the latest queries of each tenant, for the SQL table `system.queries`.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use moka::{policy::EvictionPolicy, sync::Cache};
use parking_lot::Mutex;
use skein_base::{
    clock::{Clock, Stopwatch, SystemClock, nanos},
    error::{Error, Result},
    tenant::TenantId,
};

use super::ScanStats;

/// The most queries that are remembered per tenant.
const QUERIES_MAX: usize = 256;

/// The queries of one tenant take at most one part in this many of the log.
const TENANT_DIVISOR: usize = 4;

/// The most bytes that are remembered of the text of a query. Its error has the same limit.
const TEXT_BYTES_MAX: usize = 4096;

/// A query that takes longer than this is reported in the log of the process, not only in
/// [`QueryLog`].
const SLOW: Duration = Duration::from_secs(10);

/// A statement that begins with this comment is recorded without its text and its error, because they
/// name a secret. The search of a deletion is such a statement.
pub const PRIVATE: &str = "/* private */";

/// The language of a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Language {
    Sql,
    Traceql,
}

impl Language {
    /// Returns the name of the language.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Sql => "sql",
            Self::Traceql => "traceql",
        }
    }
}

/// A query that has ended.
#[derive(Debug, Clone)]
pub struct EndedQuery {
    /// The time at which it began.
    pub began_unix_nano: u64,
    /// The language of the query.
    pub language: Language,
    /// The text of the query. Long texts are cut.
    pub text: String,
    /// The duration of the query.
    pub duration_nanos: u64,
    /// The number of rows, traces or series in the answer.
    pub rows: u64,
    /// The error, if the query failed.
    pub error: Option<String>,
    /// The amount of data that it read.
    pub stats: ScanStats,
}

impl EndedQuery {
    fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.text.len() + self.error.as_ref().map_or(0, String::len)
    }
}

type Queries = Arc<Mutex<VecDeque<EndedQuery>>>;

/// The latest queries of each tenant. Tenants without recent queries are forgotten first.
#[derive(Debug)]
pub struct QueryLog {
    /// The queries of each tenant, and their bytes.
    tenants: Cache<TenantId, (Queries, u32)>,
    tenant_bytes_max: usize,
}

impl QueryLog {
    /// Returns an empty log that takes at most `bytes_max`.
    pub fn new(bytes_max: u64) -> Self {
        let tenants = Cache::builder()
            .weigher(|_: &TenantId, (_, bytes): &(Queries, u32)| *bytes)
            .max_capacity(bytes_max)
            .eviction_policy(EvictionPolicy::lru());
        Self { tenants: tenants.build(), tenant_bytes_max: bytes_max as usize / TENANT_DIVISOR }
    }

    fn add(&self, tenant: &TenantId, query: EndedQuery) {
        let (shared, _) = self.tenants.get_with(tenant.clone(), Default::default);
        let mut queries = shared.lock();
        queries.push_back(query);
        let mut bytes: usize = queries.iter().map(EndedQuery::memory_bytes).sum();
        while queries.len() > QUERIES_MAX || bytes > self.tenant_bytes_max {
            bytes -= queries.pop_front().map_or(0, |oldest| oldest.memory_bytes());
        }
        // The cache weighs an entry only when it is inserted.
        self.tenants.insert(tenant.clone(), (shared.clone(), bytes as u32));
    }

    /// Records the beginning of a query. The query appears in the log when the returned value is
    /// ended or dropped.
    pub fn begin(
        self: &Arc<Self>,
        tenant: &TenantId,
        language: Language,
        text: &str,
    ) -> RunningQuery {
        let query = EndedQuery {
            began_unix_nano: SystemClock.now_unix_nano(),
            language,
            text: cut(if text.starts_with(PRIVATE) { PRIVATE } else { text }),
            duration_nanos: 0,
            rows: 0,
            error: Some("the client disconnected, or stopped reading for too long".to_owned()),
            stats: ScanStats::default(),
        };
        RunningQuery {
            log: self.clone(),
            tenant: tenant.clone(),
            watch: Stopwatch::start(),
            query,
            forgotten: false,
        }
    }

    /// Forgets the finished queries of `tenant`.
    pub fn forget(&self, tenant: &TenantId) {
        if let Some((queries, _)) = self.tenants.remove(tenant) {
            queries.lock().clear();
        }
    }

    /// Returns the finished queries of `tenant`, the latest first.
    pub fn latest(&self, tenant: &TenantId) -> Vec<EndedQuery> {
        self.tenants
            .get(tenant)
            .map(|(queries, _)| queries.lock().iter().rev().cloned().collect())
            .unwrap_or_default()
    }
}

fn cut(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned()
}

/// A query that is still running.
#[derive(Debug)]
pub struct RunningQuery {
    log: Arc<QueryLog>,
    tenant: TenantId,
    watch: Stopwatch,
    query: EndedQuery,
    forgotten: bool,
}

impl RunningQuery {
    /// Records the rows and the amount of data read so far.
    pub fn so_far(&mut self, rows: u64, stats: ScanStats) {
        self.query.rows = rows;
        self.query.stats = stats;
    }

    /// Ends the query without recording it. This is for a step that succeeded and belongs to
    /// another query, which is recorded itself.
    pub fn forget(mut self) {
        self.forgotten = true;
    }

    /// Records the end of the query, with its error if it failed.
    pub fn end(mut self, error: Option<&Error>) {
        let is_private = self.query.text == PRIVATE;
        let text = |error: &Error| {
            if is_private { format!("{:?}", error.kind()) } else { cut(&error.to_string()) }
        };
        self.query.error = error.map(text);
    }

    /// Records the end of a query. `counts_of` returns the number of rows and the statistics of a
    /// successful `result`.
    pub fn end_with<T>(mut self, result: &Result<T>, counts_of: impl Fn(&T) -> (usize, ScanStats)) {
        if let Ok(found) = result {
            let (rows, stats) = counts_of(found);
            self.so_far(rows as u64, stats);
        }
        self.end(result.as_ref().err());
    }
}

impl Drop for RunningQuery {
    fn drop(&mut self) {
        if self.forgotten {
            return;
        }
        let elapsed = self.watch.elapsed();
        if elapsed > SLOW {
            let query = &self.query;
            tracing::info!(
                seconds = elapsed.as_secs(),
                tenant = %self.tenant,
                language = query.language.as_str(),
                query = query.text,
                blocks = query.stats.blocks,
                spans = query.stats.spans,
                bytes = query.stats.inspected_bytes(),
                requests = query.stats.store_requests,
                error = query.error,
                "slow query"
            );
        }
        self.query.duration_nanos = nanos(elapsed);
        self.log.add(&self.tenant, self.query.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_is_bounded_and_of_one_tenant() {
        let log = Arc::new(QueryLog::new(16 << 20));
        for number in 0..QUERIES_MAX + 3 {
            log.begin(
                &TenantId::single(),
                Language::Sql,
                &format!("{number}{}", "ä".repeat(TEXT_BYTES_MAX)),
            )
            .end(None);
        }
        let latest = log.latest(&TenantId::single());
        assert_eq!(latest.len(), QUERIES_MAX);
        assert!(
            latest[0].text.starts_with(&(QUERIES_MAX + 2).to_string())
                && latest[0].text.len() <= TEXT_BYTES_MAX
        );
        drop(log.begin(&TenantId::single(), Language::Traceql, "{}"));
        assert!(log.latest(&TenantId::single())[0].error.is_some(), "who leaves is told");
        assert!(TenantId::parse("other").is_ok_and(|other| log.latest(&other).is_empty()));
    }
}
