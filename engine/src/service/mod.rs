//! The engine as the other crates see it. It answers the questions of [`query`](skein_query), runs
//! SQL statements, and analyses what changed.
//!
//! `skein-frontend` knows only the traits. `skein-flight` also uses [`engine::Engine`] itself, to
//! run parts of a query on a cluster. This is the top layer of the engine: it may use all other
//! folders, and none of them uses it.
//!
//! | module | owns |
//! |---|---|
//! | [`engine`] | blocks, live spans and caches of one process, and queries over them |
//! | [`tags`] | names and values of attributes |
//! | [`found`] | the names or values of a request, and which of them a cut list keeps |
//! | [`trace`] | one trace, whole or filtered |
//! | [`tail`] | the matches of a search while spans arrive |

pub mod engine;
pub mod found;
pub mod tags;
pub mod tail;
pub mod trace;

use async_trait::async_trait;
use skein_base::{error::Result, tenant::TenantId, time::Window};
pub use skein_changes::{Changes, Differences};

use self::tail::{Tail, TailPass, TailRequest};
pub use crate::analysis::DifferencesRequest;
use crate::sql::session::SqlStatement;

/// Finds what changed in the spans of a tenant, and why. Dropping a returned future stops the work.
#[async_trait]
pub trait AnalysisService: Send + Sync + 'static {
    /// Returns the incidents of `window`, which should not reach into the future. Errors: those of
    /// opening blocks, `Exhausted`.
    async fn changes(&self, tenant: &TenantId, window: Window) -> Result<Changes>;

    /// Ranks how the traces that a query selects differ from others. Errors: `Invalid` if a query is
    /// not a TraceQL search, those of opening blocks, `Exhausted`.
    async fn differences(
        &self,
        tenant: &TenantId,
        request: DifferencesRequest,
    ) -> Result<Differences>;
}

/// Runs SQL statements and tails over the spans of a tenant.
#[async_trait]
pub trait SqlService: Send + Sync + 'static {
    /// Parses, checks and plans a statement over the spans that are stored and live now. Errors:
    /// `Invalid` if the text is not exactly one reading statement or cannot be planned, and those
    /// of opening blocks.
    async fn prepare(&self, tenant: &TenantId, text: &str) -> Result<SqlStatement>;

    /// Starts to follow the matches of a search. Spans that arrive after this call returns are not
    /// missed. Errors: `Invalid` for a query that does not parse, for a metrics query and for
    /// unknown columns. Also those of opening blocks.
    async fn tail(&self, tenant: &TenantId, request: TailRequest) -> Result<Tail>;

    /// Runs one pass of a tail: searches the traces that got spans since the last pass, within the
    /// tenant's limits. If a pass fails or is dropped, the tail is lost. Errors: those of
    /// [`Tail::pass`].
    async fn tail_pass(&self, tail: Tail) -> Result<(Tail, TailPass)>;
}
