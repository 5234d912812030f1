//! Which spans are the requests of a service.
//!
//! A request is an entry span that is not a worker's own step. Some senders give their spans no kind, so
//! the definition depends on the services of a time range.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use skein_base::{clock::format_rfc3339, error::Result, tenant::TenantId};
use skein_traceql::{escaped, quoted};

use crate::Frontend;

/// A client span without a parent is a worker's poll.
const ROOT: &str = "nestedSetParent < 0 && kind != client";
/// Other steps lack their parent while their request still runs, and so look like entry spans.
const SQL_KINDS: &str = "kind IN ('server', 'consumer', 'unspecified') \
    OR (kind <> 'client' AND parent_span_id IS NULL)";
const SERVICE: &str = "\"resource.service.name\"";
/// With more services that have no request, the kinds of all spans are ignored.
const NAMED_MAX: usize = 500;

/// The conditions for requests. None means that no condition is needed.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Requests {
    /// For the table `spans`.
    sql: String,
    /// The TraceQL condition. It applies to spans whose parent is not in their own service.
    entries: Option<String>,
    /// An approximation in TraceQL. Rollup tables know the kind of a span and whether it is a root, but
    /// not whether another service has called it.
    rollups: Option<String>,
}

#[derive(Deserialize)]
struct Row {
    service: String,
}

impl Requests {
    /// `unmarked` are the services without a span that looks like a request. All their entry spans
    /// count. With `only`, the conditions hold for that service alone, and name no other.
    pub(crate) fn new(unmarked: &[String], only: Option<&str>) -> Self {
        let is_unmarked = only.is_some_and(|only| unmarked.iter().any(|it| it == only));
        if is_unmarked || unmarked.len() > NAMED_MAX {
            return Self { sql: "is_entry".to_owned(), entries: None, rollups: None };
        }
        let mut sql = SQL_KINDS.to_owned();
        let mut rollups = format!("kind = server || kind = consumer || ({ROOT})");
        if only.is_none() && !unmarked.is_empty() {
            let literals: Vec<String> = unmarked.iter().map(|name| literal(name)).collect();
            sql = format!("{sql} OR {SERVICE} IN ({})", literals.join(", "));
            let patterns: Vec<String> = unmarked.iter().map(|name| escaped(name)).collect();
            rollups =
                format!("{rollups} || resource.service.name =~ {}", quoted(&patterns.join("|")));
        }
        Self {
            sql: format!("is_entry AND ({sql})"),
            entries: Some(format!("{rollups} || kind = unspecified")),
            rollups: Some(rollups),
        }
    }
}

fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// Returns the services that have spans between two Unix nanoseconds, but no request, in order. Rollup
/// tables answer this for whole minutes. The caller holds a query slot. Errors: those of SQL.
pub(crate) async fn unmarked_services(
    frontend: &Frontend,
    tenant: &TenantId,
    start: u64,
    end: u64,
) -> Result<Vec<String>> {
    let times =
        format!("TIMESTAMP '{}', TIMESTAMP '{}'", format_rfc3339(start), format_rfc3339(end));
    let services = |query: &str| {
        format!(
            "SELECT {SERVICE} AS service FROM traceql_metrics('{query}', {times}) \
             WHERE value > 0 AND {SERVICE} IS NOT NULL"
        )
    };
    let memory = frontend.answer_memory();
    let without_servers = format!(
        "{} GROUP BY 1 HAVING NOT bool_or(kind IN ('server', 'consumer'))",
        services("{ } | count_over_time() by (resource.service.name, kind)")
    );
    let with_roots =
        services(&format!("{{ {ROOT} }} | count_over_time() by (resource.service.name)"));
    let mut unmarked = BTreeSet::<String>::new();
    let add = |row: Row| _ = unmarked.insert(row.service);
    frontend.visit_rows(tenant, &without_servers, &memory, add).await?;
    if !unmarked.is_empty() {
        let remove = |row: Row| _ = unmarked.remove(&row.service);
        frontend.visit_rows(tenant, &with_roots, &memory, remove).await?;
    }
    Ok(unmarked.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_entry_spans_of_a_service_without_kinds_are_its_requests() {
        let unmarked = ["a.b".to_owned(), "c'|d".to_owned()];
        let all = Requests::new(&unmarked, None);
        assert!(
            all.sql.ends_with(r#" OR "resource.service.name" IN ('a.b', 'c''|d'))"#),
            "{all:?}"
        );
        let named = r#"|| resource.service.name =~ "a\\.b|c'\\|d""#;
        assert!(all.rollups.is_some_and(|rollups| rollups.ends_with(named)));
        let any_kind = Requests { sql: "is_entry".to_owned(), entries: None, rollups: None };
        assert_eq!(Requests::new(&unmarked, Some("a.b")), any_kind);
        assert_eq!(Requests::new(&unmarked, Some("web")), Requests::new(&[], None));
        let many: Vec<String> = (0..=NAMED_MAX).map(|at| format!("s{at}")).collect();
        assert_eq!(Requests::new(&many, Some("web")), any_kind);
    }
}
