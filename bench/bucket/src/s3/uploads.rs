//! Answers the requests of uploads in parts.

use std::collections::{BTreeMap, HashMap};

use axum::{
    body::Body,
    http::{Response, StatusCode},
};
use bytes::Bytes;
use object_store::{ObjectStoreExt, path::Path};

use super::{Answer, BucketState, Parameters, no_content, ok, refusal, written};

#[derive(Default)]
pub(super) struct Uploads {
    begun: u64,
    /// The parts of each upload that is neither completed nor aborted.
    pub(super) open: HashMap<String, BTreeMap<usize, Bytes>>,
    /// How often each part of an upload came.
    pub(super) attempts: BTreeMap<(String, usize), usize>,
}

pub(super) fn begin(shared: &BucketState) -> Response<Body> {
    let mut uploads = shared.uploads.lock();
    uploads.begun += 1;
    let id = format!("{:08}", uploads.begun);
    uploads.open.insert(id.clone(), BTreeMap::new());
    ok(format!(
        "<InitiateMultipartUploadResult><UploadId>{id}</UploadId></InitiateMultipartUploadResult>"
    ))
}

pub(super) async fn put_part(
    shared: &BucketState,
    upload: &str,
    query: &Parameters,
    bytes: Bytes,
) -> Response<Body> {
    let Some(number) = query.get("partNumber").and_then(|number| number.parse::<usize>().ok())
    else {
        return refusal(StatusCode::BAD_REQUEST, "InvalidArgument");
    };
    let attempt = *shared
        .uploads
        .lock()
        .attempts
        .entry((upload.to_owned(), number))
        .and_modify(|attempts| *attempts += 1)
        .or_insert(1);
    if shared.rules.lost_part == Some(number) && attempt == 1 {
        std::future::pending::<()>().await;
    }
    shared.take_write_time().await;
    let mut uploads = shared.uploads.lock();
    let Some(parts) = uploads.open.get_mut(upload) else { return unknown() };
    parts.insert(number, bytes);
    written(None)
}

pub(super) async fn complete(shared: &BucketState, upload: &str, key: &Path) -> Answer {
    let Some(parts) = shared.uploads.lock().open.remove(upload) else { return Ok(unknown()) };
    let e_tag =
        shared.store.put(key, parts.into_values().collect()).await?.e_tag.unwrap_or_default();
    Ok(ok(format!(
        "<CompleteMultipartUploadResult><ETag>{e_tag}</ETag></CompleteMultipartUploadResult>"
    )))
}

pub(super) fn abort(shared: &BucketState, upload: &str) -> Response<Body> {
    shared.uploads.lock().open.remove(upload);
    no_content()
}

fn unknown() -> Response<Body> {
    refusal(StatusCode::NOT_FOUND, "NoSuchUpload")
}
