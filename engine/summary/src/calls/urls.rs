//! Avoids decoding URLs, which are the largest of the columns that name peers.
//!
//! A URL names a peer only if its span has no host name. Otherwise [`peers_of`](super::peers_of) needs
//! to know only that the span has a URL.

use arrow::buffer::BooleanBuffer;
use skein_base::{
    conventions::{PEER_NAME, SERVER_ADDRESS, URL},
    error::Result,
};
use skein_eval::{ColumnNeeds, Frame, vector::kind_of};
use skein_source::SourceRef;
use skein_spans::schema::Column;
use skein_traceql::Kind;

use super::peers::{field_of, peer_needs, text_of};

/// Works like [`peer_needs`], but with the presence of URLs in place of their values. These columns are
/// enough unless the frame then [lacks URLs](lacks_urls).
pub fn peer_needs_without_urls(source: &SourceRef) -> ColumnNeeds {
    let mut needs = peer_needs(source);
    for key in URL {
        let mut own = ColumnNeeds::default();
        own.add_field(&field_of(key), source);
        // Values in the rest column or in lists have no presence.
        if own.columns.iter().any(|it| !matches!(it, Column::Attribute(_))) {
            continue;
        }
        for column in &mut needs.columns {
            if let Column::Attribute(at) = *column
                && own.columns.contains(&Column::Attribute(at))
            {
                *column = Column::Presence(at);
            }
        }
    }
    needs
}

/// Returns true if a URL that `frame` has not loaded may name a peer. Errors: `Data`, `Internal`,
/// `Exhausted`.
pub fn lacks_urls(frame: &Frame) -> Result<bool> {
    let unread = URL.into_iter().filter_map(|key| rows_with_unread(frame, key));
    let Some(unread) = unread.reduce(|one, other| &one | &other) else { return Ok(false) };
    let kinds = frame.small_ints(Column::Kind)?;
    let hosts = [frame.vector(&field_of(SERVER_ADDRESS))?, frame.vector(&field_of(PEER_NAME))?];
    let has_host =
        |row: usize| hosts.iter().filter_map(|it| text_of(it, row)).any(|host| !host.is_empty());
    let needs_url = |row: usize| kind_of(kinds.value(row)) != Kind::Server && !has_host(row);
    Ok(unread.set_indices().any(needs_url))
}

/// If `frame` has loaded only the presence of the attribute `key`, returns the rows that have it.
pub(super) fn rows_with_unread(frame: &Frame, key: &str) -> Option<BooleanBuffer> {
    let schema = frame.source().schema();
    if schema.attribute_columns(key).all(|(at, _)| frame.has(Column::Attribute(at))) {
        return None;
    }
    let mut rows = BooleanBuffer::new_unset(frame.len());
    for (at, _) in schema.attribute_columns(key) {
        rows = &rows | frame.presence(at)?;
    }
    Some(rows)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use skein_proto::otlp::common::v1::any_value::Value;
    use skein_source::stats::ScanMetrics;
    use skein_testkit::memory::unlimited_pool;

    use super::*;
    use crate::random_blocks::{TestSpan, block_of, pair};

    #[tokio::test]
    async fn only_a_span_without_a_host_needs_its_url() {
        let span = |attributes: &[(&str, &str)]| TestSpan {
            second: 1_700_000_000,
            attributes: attributes
                .iter()
                .map(|&(key, text)| pair(key, Value::StringValue(text.into())))
                .collect(),
            ..TestSpan::default()
        };
        let url = (URL[0], "https://a.test/");
        for (host, expected) in [
            ((SERVER_ADDRESS, "a.test"), false),
            ((PEER_NAME, "a.test"), false),
            ((SERVER_ADDRESS, ""), true),
            (("peer.service", "a"), true),
        ] {
            let block = block_of(&[span(&[]), span(&[host, url])]).await;
            let mut frame = Frame::new(block.clone(), 0, None, &unlimited_pool());
            let metrics = ScanMetrics::default();
            frame.load(&peer_needs_without_urls(&block), &metrics).await.unwrap();
            assert_eq!(rows_with_unread(&frame, URL[0]).unwrap().count_set_bits(), 1);
            assert_eq!(lacks_urls(&frame).unwrap(), expected, "{host:?}");
            frame.load(&peer_needs(&block), &metrics).await.unwrap();
            assert!(!lacks_urls(&frame).unwrap(), "{host:?}");
        }
    }
}
