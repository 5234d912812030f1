//! A trace as text: where its time went, why it failed, and which traces it is linked with.
//!
//! | module | job |
//! |---|---|
//! | [`tree`] | the spans as a tree, with self times and the critical path |
//! | [`lines`] | which spans share a line, and which lines are shown |
//! | [`calls`] | the statements and URLs behind a slow operation |
//! | [`failures`] | why a span failed |
//! | [`links`] | the other sides of links, such as the sender of a message |
//! | [`logs`] | the severity and the text of log records |
//! | [`models`] | calls of language models, and their tokens |
//! | [`skew`] | corrects clock skew |
//! | [`picture`] | draws the lines |

mod calls;
mod failures;
mod lines;
mod links;
mod logs;
mod models;
mod picture;
mod skew;
mod tree;

#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use serde::de::DeserializeOwned;
use skein_base::error::{Error, Result};
use skein_proto::otlp::trace::v1::{ResourceSpans, Span, TracesData};

pub use self::picture::{Detail, Style};
use self::{links::Links, models::ModelCalls};

/// How long a statement for the [`Context`] may take.
const PATIENCE: Duration = Duration::from_secs(3);

/// Runs SQL for the tenant of a trace.
pub trait Statements: Sync {
    /// Returns the rows of `statement` as JSON. Errors: those of `/api/sql`.
    fn rows(&self, statement: String) -> impl Future<Output = Result<Bytes>> + Send;
}

/// A trace with the facts about it that its spans do not have.
pub struct Trace {
    resource_spans: Vec<ResourceSpans>,
    context: Context,
}

/// Facts from the server's tables. A server without SQL, such as Tempo, has none.
#[derive(Debug, Default)]
struct Context {
    links: Links,
    models: ModelCalls,
}

impl Trace {
    /// Reads the protobuf of `/api/traces/{id}`, and asks for the other sides of links and for the
    /// calls of models. This takes at most three statements. Errors: `Data` for `answer`.
    pub async fn read(answer: Bytes, sql: &impl Statements) -> Result<Self> {
        // The trace in the answer is encoded like OTLP's `TracesData`, so that type can decode it.
        let TracesData { resource_spans } = TracesData::decode(answer)
            .map_err(|error| Error::data("reading the server's response").with_source(error))?;
        Ok(Self::of(resource_spans, sql).await)
    }

    /// Works like [`read`](Self::read) for a trace that is decoded already.
    pub(crate) async fn of(resource_spans: Vec<ResourceSpans>, sql: &impl Statements) -> Self {
        let spans = spans_of(&resource_spans);
        let (links, models) = tokio::join!(Links::read(&spans, sql), ModelCalls::read(&spans, sql));
        Self { resource_spans, context: Context { links, models } }
    }

    /// Draws the spans as a tree, parents first, siblings by start.
    pub fn render(&self, style: Style) -> String {
        picture::render(&self.resource_spans, &self.context, style)
    }
}

fn spans_of(resource_spans: &[ResourceSpans]) -> Vec<&Span> {
    let scopes = resource_spans.iter().flat_map(|resource| &resource.scope_spans);
    scopes.flat_map(|scope| &scope.spans).collect()
}

/// Returns the rows of a statement, or None if it fails or takes too long.
async fn rows<T: DeserializeOwned>(sql: &impl Statements, statement: String) -> Option<Vec<T>> {
    let answer = tokio::time::timeout(PATIENCE, sql.rows(statement)).await.ok()?.ok()?;
    serde_json::from_slice(&answer).ok()
}
