//! A bucket in memory behind the protocol of S3, which Google Cloud Storage speaks as well, as far
//! as Skein needs it, with conditional writes. It can be slow, fail, lose answers and insist on a
//! region.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::{Duration, SystemTime};

use axum::body::Body;
use axum::extract::{Query, Request, State};
use axum::http::{HeaderMap, Method, Response, StatusCode, header};
use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::harness::wait;
use crate::stalling_store::{range_of, respond};

pub const NAME: &str = "traces";

/// How a bucket behaves.
#[derive(Clone, Copy, Default)]
pub struct Rules {
    /// The region of the bucket. Requests that are signed for another region are refused, except
    /// the question for the region.
    pub region: Option<&'static str>,
    /// Where refusals name the right region: in a header, in their text, or nowhere.
    pub tells_region: Tells,
    /// How long each write takes.
    pub write_time: Duration,
    /// The part of an upload with this number gets no answer at its first attempt.
    pub lost_part: Option<usize>,
    /// The behaviour in conditional writes.
    pub conditions: Conditions,
}

/// How a bucket treats writes with `If-None-Match` or `If-Match`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Conditions {
    #[default]
    Honoured,
    /// Honoured, but a write that succeeds is answered with an error. The client repeats the write,
    /// and the bucket refuses the repetition.
    AnswersLost,
    /// Every write succeeds.
    Ignored,
    /// No write with a condition succeeds.
    Refused,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Tells {
    #[default]
    Header,
    Text,
    Nothing,
}

/// The faults of the server. A test can change them at any time.
#[derive(Clone, Copy, Debug, Default)]
pub struct Faults {
    /// The longest time that an answer is held back.
    pub delay: Duration,
    /// The percentage of requests that are refused.
    pub refused_percent: u32,
    /// The percentage of writes that succeed but are answered with an error.
    pub denied_percent: u32,
}

struct Object {
    bytes: Bytes,
    /// Differs between all writes.
    version: u64,
    written: SystemTime,
}

impl Object {
    fn e_tag(&self) -> String {
        format!("\"{}\"", self.version)
    }
}

/// The running server.
pub struct Bucket {
    pub address: SocketAddr,
    shared: Arc<Shared>,
}

struct Shared {
    rules: Rules,
    faults: Mutex<Faults>,
    writes: AtomicU64,
    objects: Mutex<BTreeMap<String, Object>>,
    uploads: Mutex<HashMap<String, BTreeMap<usize, Bytes>>>,
    /// How often each part of an upload came.
    parts: Mutex<BTreeMap<(String, usize), usize>>,
    /// The names of all signers, each once.
    signers: Mutex<BTreeSet<String>>,
}

impl Bucket {
    pub fn start(rules: Rules) -> Self {
        let shared = Arc::new(Shared {
            rules,
            faults: Mutex::default(),
            writes: AtomicU64::new(0),
            objects: Mutex::default(),
            uploads: Mutex::default(),
            parts: Mutex::default(),
            signers: Mutex::default(),
        });
        let router = axum::Router::new().fallback(answer).with_state(shared.clone());
        let address = wait(async {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });
            address
        });
        Self { address, shared }
    }

    /// `storage.trace.s3` of a process that keeps its blocks here, without a region and
    /// credentials.
    pub fn s3(&self) -> Value {
        json!({ "bucket": NAME, "endpoint": self.address.to_string(), "insecure": true })
    }

    /// Returns how often each part came, in the order of uploads and parts.
    pub fn parts(&self) -> BTreeMap<(String, usize), usize> {
        self.shared.parts.lock().clone()
    }

    /// Uploads that were begun and neither completed nor aborted.
    pub fn unfinished(&self) -> usize {
        self.shared.uploads.lock().len()
    }

    /// Returns who has signed the requests since the last call: a key, `Bearer …`, or an empty text
    /// for requests without a signature.
    pub fn signers(&self) -> Vec<String> {
        std::mem::take(&mut *self.shared.signers.lock()).into_iter().collect()
    }

    pub fn objects(&self) -> Vec<String> {
        self.shared.objects.lock().keys().cloned().collect()
    }

    /// Returns the contents of an object, or None if it does not exist.
    pub fn object(&self, key: &str) -> Option<Bytes> {
        self.shared.objects.lock().get(key).map(|object| object.bytes.clone())
    }

    /// Sets the faults of later requests.
    pub fn fail(&self, faults: Faults) {
        *self.shared.faults.lock() = faults;
    }
}

impl Shared {
    /// Writes an object if the conditions in the headers hold.
    fn put(&self, key: String, bytes: Bytes, headers: &HeaderMap) -> Response<Body> {
        let condition = |name| headers.get(name).map(|value| value.to_str().unwrap());
        let mut objects = self.objects.lock();
        let found = objects.get(&key).map(Object::e_tag);
        let (none_match, matching) =
            (condition(header::IF_NONE_MATCH), condition(header::IF_MATCH));
        let is_broken = none_match.is_some() && found.is_some()
            || matching.is_some_and(|wanted| Some(wanted) != found.as_deref());
        let conditions = none_match.or(matching).map(|_| self.rules.conditions);
        if conditions == Some(Conditions::Refused)
            || is_broken && conditions != Some(Conditions::Ignored)
        {
            return respond(StatusCode::PRECONDITION_FAILED, Vec::new());
        }
        let version = self.writes.fetch_add(1, SeqCst) + 1;
        let object = Object { bytes, version, written: SystemTime::now() };
        let response = with_e_tag(respond(StatusCode::OK, Vec::new()), &object.e_tag());
        objects.insert(key, object);
        match conditions {
            Some(Conditions::AnswersLost) => respond(StatusCode::SERVICE_UNAVAILABLE, Vec::new()),
            _ => response,
        }
    }

    /// Removes the keys that a request of `DeleteObjects` names.
    fn delete(&self, request: &str) -> String {
        let keys = request.split("<Key>").skip(1).filter_map(|rest| rest.split_once("</Key>"));
        let mut objects = self.objects.lock();
        let deleted: String = keys
            .map(|(key, _)| {
                objects.remove(key);
                format!("<Deleted><Key>{key}</Key></Deleted>")
            })
            .collect();
        format!("<DeleteResult>{deleted}</DeleteResult>")
    }
}

fn with_e_tag(mut response: Response<Body>, e_tag: &str) -> Response<Body> {
    response.headers_mut().insert(header::ETAG, e_tag.parse().unwrap());
    response
}

/// Returns the text of a URL's path without its escapes.
fn unescaped(path: &str) -> String {
    let mut parts = path.split('%');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        bytes.push(u8::from_str_radix(&part[..2], 16).unwrap());
        bytes.extend(&part.as_bytes()[2..]);
    }
    String::from_utf8(bytes).unwrap()
}

/// Returns the key and the region of a signature, or the whole header if it is none.
fn signer(headers: &HeaderMap) -> (String, Option<String>) {
    let authorization =
        headers.get(header::AUTHORIZATION).map(|value| value.to_str().unwrap()).unwrap_or_default();
    match authorization.split_once("Credential=") {
        Some((_, credential)) => {
            let mut parts = credential.split('/');
            (parts.next().unwrap().to_owned(), parts.nth(1).map(str::to_owned))
        }
        None => (authorization.trim().to_owned(), None),
    }
}

/// Answers a request, with the faults of this moment.
async fn answer(State(shared): State<Arc<Shared>>, request: Request) -> Response<Body> {
    let faults = *shared.faults.lock();
    let failed = || respond(StatusCode::SERVICE_UNAVAILABLE, Vec::new());
    if !faults.delay.is_zero() {
        tokio::time::sleep(faults.delay.mul_f64(rand::random())).await;
    }
    if rand::random_range(0..100) < faults.refused_percent {
        return failed();
    }
    let is_write = !matches!(*request.method(), Method::GET | Method::HEAD);
    let answer = answer_well(shared, request).await;
    if is_write && rand::random_range(0..100) < faults.denied_percent { failed() } else { answer }
}

async fn answer_well(shared: Arc<Shared>, request: Request) -> Response<Body> {
    let (head, body) = request.into_parts();
    let Query(query) = Query::<HashMap<String, String>>::try_from_uri(&head.uri).unwrap();
    let path = unescaped(head.uri.path());
    let key =
        path.trim_start_matches('/').strip_prefix(NAME).unwrap().trim_start_matches('/').to_owned();
    let (signer, region) = signer(&head.headers);
    shared.signers.lock().insert(signer);
    let rules = shared.rules;
    if let Some(wanted) = rules
        .region
        .filter(|wanted| Some(*wanted) != region.as_deref() && !query.contains_key("location"))
    {
        let told = if rules.tells_region == Tells::Text {
            format!("<Region>{wanted}</Region>")
        } else {
            String::new()
        };
        let text = format!(
            "<?xml version=\"1.0\"?><Error><Code>AuthorizationHeaderMalformed</Code>{told}</Error>"
        );
        let mut refusal = respond(StatusCode::BAD_REQUEST, text.into_bytes());
        if rules.tells_region == Tells::Header {
            refusal.headers_mut().insert("x-amz-bucket-region", wanted.parse().unwrap());
        }
        return refusal;
    }
    let body = axum::body::to_bytes(body, usize::MAX).await.unwrap();
    let ok = |text: String| respond(StatusCode::OK, text.into_bytes());
    let upload = query.get("uploadId");
    match (head.method, upload) {
        (Method::GET, _) if query.contains_key("location") => ok(format!(
            "<LocationConstraint xmlns=\"x\">{}</LocationConstraint>",
            rules.region.unwrap_or_default()
        )),
        (Method::GET, _) if key.is_empty() => {
            let of = |name: &str| query.get(name).map(String::as_str).unwrap_or_default();
            ok(list(&shared.objects.lock(), of("prefix"), of("delimiter"), of("start-after")))
        }
        (Method::GET | Method::HEAD, _) => match shared.objects.lock().get(&key) {
            Some(object) => with_e_tag(read(&object.bytes, &head.headers), &object.e_tag()),
            None => respond(StatusCode::NOT_FOUND, Vec::new()),
        },
        (Method::PUT, Some(upload)) => {
            let number: usize = query["partNumber"].parse().unwrap();
            let times = *shared
                .parts
                .lock()
                .entry((upload.clone(), number))
                .and_modify(|times| *times += 1)
                .or_insert(1);
            if rules.lost_part == Some(number) && times == 1 {
                std::future::pending::<()>().await;
            }
            tokio::time::sleep(rules.write_time).await;
            match shared.uploads.lock().get_mut(upload) {
                Some(parts) => parts.insert(number, body),
                None => return respond(StatusCode::NOT_FOUND, Vec::new()),
            };
            ok(String::new())
        }
        (Method::PUT, None) => {
            tokio::time::sleep(rules.write_time).await;
            shared.put(key, body, &head.headers)
        }
        (Method::POST, Some(upload)) => {
            let parts = shared.uploads.lock().remove(upload).unwrap();
            let whole: Vec<u8> = parts.values().flatten().copied().collect();
            shared.put(key, whole.into(), &HeaderMap::new());
            ok("<CompleteMultipartUploadResult><ETag>\"1\"</ETag></CompleteMultipartUploadResult>"
                .to_owned())
        }
        (Method::POST, None) if query.contains_key("uploads") => {
            let id = shared.parts.lock().len().to_string()
                + "-"
                + &shared.uploads.lock().len().to_string();
            shared.uploads.lock().insert(id.clone(), BTreeMap::new());
            ok(format!(
                "<InitiateMultipartUploadResult><UploadId>{id}</UploadId></InitiateMultipartUploadResult>"
            ))
        }
        (Method::POST, None) if query.contains_key("delete") => {
            ok(shared.delete(std::str::from_utf8(&body).unwrap()))
        }
        (Method::DELETE, None) => {
            shared.objects.lock().remove(&key);
            respond(StatusCode::NO_CONTENT, Vec::new())
        }
        (Method::DELETE, Some(upload)) => {
            shared.uploads.lock().remove(upload);
            respond(StatusCode::NO_CONTENT, Vec::new())
        }
        _ => respond(StatusCode::NOT_IMPLEMENTED, Vec::new()),
    }
}

fn read(bytes: &Bytes, headers: &HeaderMap) -> Response<Body> {
    match headers.get(header::RANGE) {
        None => respond(StatusCode::OK, bytes.to_vec()),
        Some(range) => {
            let (first, last) = range_of(range.to_str().unwrap(), bytes.len());
            let mut response = respond(StatusCode::PARTIAL_CONTENT, bytes[first..=last].to_vec());
            response.headers_mut().insert(
                header::CONTENT_RANGE,
                format!("bytes {first}-{last}/{}", bytes.len()).parse().unwrap(),
            );
            response
        }
    }
}

/// Returns the answer to `ListObjectsV2`, everything on one page.
fn list(
    objects: &BTreeMap<String, Object>,
    prefix: &str,
    delimiter: &str,
    start_after: &str,
) -> String {
    let (mut contents, mut prefixes) = (String::new(), BTreeSet::new());
    let is_asked = |key: &str| key.starts_with(prefix) && key > start_after;
    for (key, object) in objects.iter().filter(|(key, _)| is_asked(key)) {
        match key[prefix.len()..].find(delimiter).filter(|_| !delimiter.is_empty()) {
            Some(at) => drop(prefixes.insert(&key[..prefix.len() + at + delimiter.len()])),
            None => {
                contents += &format!(
                    "<Contents><Key>{key}</Key><LastModified>{}</LastModified><ETag>{}</ETag><Size>{}</Size></Contents>",
                    date(object.written),
                    object.e_tag(),
                    object.bytes.len()
                );
            }
        }
    }
    let prefixes: String = prefixes
        .iter()
        .map(|prefix| format!("<CommonPrefixes><Prefix>{prefix}</Prefix></CommonPrefixes>"))
        .collect();
    format!(
        "<ListBucketResult><Name>{NAME}</Name><IsTruncated>false</IsTruncated>{contents}{prefixes}</ListBucketResult>"
    )
}

/// Returns a time as in `2026-01-01T00:00:00.000Z`.
fn date(time: SystemTime) -> String {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap();
    let (mut days, seconds) = (since.as_secs() / 86_400, since.as_secs() % 86_400);
    let is_leap = |year: u64| year.is_multiple_of(4) && !year.is_multiple_of(100);
    let mut year = 1970;
    while days >= 365 + u64::from(is_leap(year)) {
        days -= 365 + u64::from(is_leap(year));
        year += 1;
    }
    let mut month = 0;
    let lengths = [31, 28 + u64::from(is_leap(year)), 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
    while days >= lengths[month] {
        days -= lengths[month];
        month += 1;
    }
    let (hour, minute, second) = (seconds / 3600, seconds / 60 % 60, seconds % 60);
    let (month, day, millis) = (month + 1, days + 1, since.subsec_millis());
    format!("{year}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{millis:03}Z")
}
