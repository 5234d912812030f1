//! Answers the requests that list, read, write and delete objects.

use axum::{
    body::Body,
    http::{HeaderMap, Response, StatusCode, header},
};
use bytes::Bytes;
use futures::TryStreamExt;
use object_store::{
    Error as StoreError, GetOptions, GetRange, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode,
    UpdateVersion, path::Path,
};

use super::{
    Answer, Conditions, Parameters, condition_failed, header_text, ok, slow_down, written,
};

/// The most objects in one answer to a listing. S3 has the same limit.
const PAGE_OBJECTS: usize = 1000;

fn escaped(key: &str) -> String {
    key.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

/// Answers `ListObjectsV2`. A listing with a delimiter is not divided into pages.
pub(super) async fn list(store: &dyn ObjectStore, query: &Parameters) -> Answer {
    let parse = |name: &str| query.get(name).and_then(|key| Path::parse(key).ok());
    let prefix = parse("prefix").filter(|prefix| !prefix.as_ref().is_empty());
    let is_flat = !query.contains_key("delimiter");
    let page = if is_flat { PAGE_OBJECTS } else { usize::MAX };
    let (objects, folders) = if !is_flat {
        let found = store.list_with_delimiter(prefix.as_ref()).await?;
        (found.objects, found.common_prefixes)
    } else {
        let start = parse("continuation-token").or_else(|| parse("start-after"));
        let objects = match &start {
            Some(start) => store.list_with_offset(prefix.as_ref(), start),
            None => store.list(prefix.as_ref()),
        };
        let mut objects: Vec<ObjectMeta> = objects.try_collect().await?;
        // A folder is listed in any order, but a page begins after the last key of the one before.
        objects.sort_unstable_by(|a, b| a.location.cmp(&b.location));
        (objects, Vec::new())
    };
    let mut xml = String::from("<ListBucketResult>");
    for object in objects.iter().take(page) {
        xml += &format!(
            "<Contents><Key>{}</Key><LastModified>{}</LastModified><ETag>{}</ETag><Size>{}</Size></Contents>",
            escaped(object.location.as_ref()),
            object.last_modified.to_rfc3339(),
            object.e_tag.as_deref().unwrap_or_default(),
            object.size
        );
    }
    for folder in &folders {
        xml += &format!(
            "<CommonPrefixes><Prefix>{}/</Prefix></CommonPrefixes>",
            escaped(folder.as_ref())
        );
    }
    if objects.len() > page {
        let last = escaped(objects[page - 1].location.as_ref());
        xml += &format!(
            "<IsTruncated>true</IsTruncated><NextContinuationToken>{last}</NextContinuationToken>"
        );
    }
    Ok(ok(xml + "</ListBucketResult>"))
}

pub(super) async fn get(
    store: &dyn ObjectStore,
    key: &Path,
    headers: &HeaderMap,
    head: bool,
    conditions: Conditions,
) -> Answer {
    let range = header_text(headers, header::RANGE).and_then(parse_range);
    let is_part = range.is_some();
    let result = store.get_opts(key, GetOptions { range, head, ..Default::default() }).await?;
    let e_tag = result.meta.e_tag.as_deref().unwrap_or("\"0\"");
    let quote = if conditions == Conditions::WithoutQuotes { "\"" } else { "" };
    let mut response = Response::builder()
        .header(header::ETAG, format!("{quote}{e_tag}{quote}"))
        .header(header::LAST_MODIFIED, result.meta.last_modified.to_rfc2822())
        .header(header::CONTENT_LENGTH, result.range.end - result.range.start);
    if is_part {
        let (start, end) = (result.range.start, result.range.end.saturating_sub(1));
        response = response
            .status(StatusCode::PARTIAL_CONTENT)
            .header(header::CONTENT_RANGE, format!("bytes {start}-{end}/{}", result.meta.size));
    }
    let body = if head { Body::empty() } else { Body::from_stream(result.into_stream()) };
    response.body(body).map_err(|e| StoreError::Generic { store: "bucket", source: e.into() })
}

fn parse_range(text: &str) -> Option<GetRange> {
    let (start, end) = text.strip_prefix("bytes=")?.split_once('-')?;
    Some(match (start, end) {
        ("", last) => GetRange::Suffix(last.parse().ok()?),
        (start, "") => GetRange::Offset(start.parse().ok()?),
        (start, end) => GetRange::Bounded(start.parse().ok()?..end.parse::<u64>().ok()? + 1),
    })
}

/// Writes an object. `conditions` says how `If-None-Match` and `If-Match` are treated.
pub(super) async fn put(
    store: &dyn ObjectStore,
    key: &Path,
    bytes: Bytes,
    headers: &HeaderMap,
    conditions: Conditions,
) -> Answer {
    let matches_any = conditions == Conditions::MatchesMissing && store.head(key).await.is_err();
    let mode = match header_text(headers, header::IF_MATCH) {
        _ if conditions == Conditions::Ignored => PutMode::Overwrite,
        _ if headers.contains_key(header::IF_NONE_MATCH) => PutMode::Create,
        Some(_) if matches_any => PutMode::Overwrite,
        Some(e_tag) => PutMode::Update(UpdateVersion { e_tag: Some(e_tag.into()), version: None }),
        None => PutMode::Overwrite,
    };
    let has_condition = !matches!(mode, PutMode::Overwrite);
    if has_condition && conditions == Conditions::Refused {
        return Ok(condition_failed());
    }
    let result = store.put_opts(key, bytes.into(), mode.into()).await?;
    let is_lost = has_condition && conditions == Conditions::AnswersLost;
    Ok(if is_lost { slow_down() } else { written(result.e_tag.as_deref()) })
}

/// Deletes the keys that an XML text names.
pub(super) async fn delete(store: &dyn ObjectStore, xml: &str) -> Answer {
    let mut deleted = String::from("<DeleteResult>");
    for part in xml.split("<Key>").skip(1) {
        let key = part.split("</Key>").next().unwrap_or_default();
        let name = key.replace("&lt;", "<").replace("&gt;", ">").replace("&amp;", "&");
        match store.delete(&Path::parse(name)?).await {
            Ok(()) | Err(StoreError::NotFound { .. }) => {}
            Err(error) => return Err(error),
        }
        deleted += &format!("<Deleted><Key>{key}</Key></Deleted>");
    }
    Ok(ok(deleted + "</DeleteResult>"))
}
