//! An in-memory store that implements as much of S3 as the test scenarios need. It can have one defect, to show that
//! the scenarios pass with a correct store and fail with a defective one.

use bulkhead_loadtest::{
    client::{Credentials, Payload, S3Target},
    load::LoadAccount,
    null_server,
};
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    fmt::Write as _,
    sync::Arc,
};
use tokio::task::JoinSet;

/// A defect of the fake store. `OmitFromListing` and `IgnorePreconditions` affect every request. The others affect one
/// in [`REQUESTS_PER_DEFECT`] requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Defect {
    None,
    /// Acknowledges a write without storing it.
    LoseWrite,
    /// Returns the previous version.
    StaleRead,
    /// Flips a bit of an object.
    CorruptRead,
    /// Leaves a key out of a listing.
    OmitFromListing,
    /// Ignores preconditions, so that every writer succeeds.
    IgnorePreconditions,
}

const REQUESTS_PER_DEFECT: u64 = 25;

#[derive(Debug, Clone)]
struct Object {
    etag: String,
    version: String,
    bytes: Bytes,
}

#[derive(Default)]
struct Store {
    objects: BTreeMap<String, Vec<Object>>,
    request_count: u64,
}

/// A running store.
pub struct FakeStore {
    pub target: Arc<S3Target>,
    _server: JoinSet<()>,
}

impl FakeStore {
    pub fn account(&self) -> LoadAccount {
        LoadAccount { target: self.target.clone(), bucket: "bucket".into() }
    }

    /// Starts a store that listens on a free loopback port until it is dropped.
    pub async fn start(defect: Defect) -> Self {
        let (listener, address) = null_server::listen(0).await.expect("a loopback port is free");
        let endpoint = format!("http://{address}");
        let credentials =
            Credentials { access_key_id: "A".into(), secret_access_key: "s".into(), region: "us-east-1".into() };
        let target = Arc::new(S3Target::new(&endpoint, credentials).expect("the endpoint is valid"));
        let store = Arc::new(Mutex::new(Store::default()));

        let mut server = JoinSet::new();
        server.spawn(null_server::serve_connections(listener, move |request| serve(request, store.clone(), defect)));
        Self { target, _server: server }
    }
}

async fn serve(
    request: Request<Incoming>,
    store: Arc<Mutex<Store>>,
    defect: Defect,
) -> Result<Response<Payload>, Infallible> {
    let (head, body) = request.into_parts();
    let body = body.collect().await.map(|body| body.to_bytes()).unwrap_or_default();
    let header = |name: &str| head.headers.get(name).and_then(|value| value.to_str().ok()).map(str::to_owned);
    let path = head.uri.path().trim_start_matches('/').to_owned();
    let mut store = store.lock();
    store.request_count += 1;

    let should_inject_defect = defect != Defect::None && store.request_count.is_multiple_of(REQUESTS_PER_DEFECT);
    let Some((_, key)) = path.split_once('/') else {
        let response = if head.method == Method::GET {
            list(&store, head.uri.query().unwrap_or(""), defect)
        } else {
            ok_response(Bytes::new())
        };
        return Ok(response);
    };

    let current = store.objects.get(key).and_then(|versions| versions.last()).cloned();
    Ok(match head.method {
        Method::PUT => {
            let if_none_match = header("if-none-match");
            let if_match = header("if-match");
            let etag = |object: &Object| object.etag.clone();
            let is_precondition_met = if_none_match.is_none_or(|_| current.is_none())
                && if_match.is_none_or(|expected_etag| current.as_ref().map(etag) == Some(expected_etag));
            if !is_precondition_met && defect != Defect::IgnorePreconditions {
                return Ok(error_response(StatusCode::PRECONDITION_FAILED, "PreconditionFailed"));
            }

            let etag = format!("\"{}\"", store.request_count);
            let object =
                Object { etag: etag.clone(), version: header("x-amz-meta-version").unwrap_or_default(), bytes: body };
            if !(defect == Defect::LoseWrite && should_inject_defect) {
                store.objects.entry(key.to_owned()).or_default().push(object);
            }
            object_response(&etag, "", Bytes::new())
        }
        Method::DELETE => {
            store.objects.remove(key);
            Response::builder().status(204).body(Payload::Empty).expect("the response is valid")
        }
        _ => match read(&store, key, defect, should_inject_defect) {
            Some(object) => object_response(&object.etag, &object.version, object.bytes),
            None => error_response(StatusCode::NOT_FOUND, "NoSuchKey"),
        },
    })
}

fn read(store: &Store, key: &str, defect: Defect, should_inject_defect: bool) -> Option<Object> {
    let versions = store.objects.get(key)?;
    let position_from_end = if defect == Defect::StaleRead && should_inject_defect { 2.min(versions.len()) } else { 1 };
    let mut object = versions[versions.len() - position_from_end].clone();
    if defect == Defect::CorruptRead && should_inject_defect && !object.bytes.is_empty() {
        let mut bytes = object.bytes.to_vec();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        object.bytes = bytes.into();
    }

    Some(object)
}

/// Handles a listing request. Returns at most `max-keys` keys that match the prefix and follow the continuation token,
/// or their common prefixes if there is a delimiter.
fn list(store: &Store, query: &str, defect: Defect) -> Response<Payload> {
    let parameter = |name: &str| {
        let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
        let value = pairs.into_iter().find(|(key, _)| *key == name)?.1;
        Some(percent_encoding::percent_decode_str(value).decode_utf8_lossy().into_owned())
    };

    let prefix = parameter("prefix").unwrap_or_default();
    let continuation_token = parameter("continuation-token").unwrap_or_default();
    let max_keys = parameter("max-keys").and_then(|text| text.parse().ok()).unwrap_or(1000);
    let mut keys: Vec<&String> =
        store.objects.keys().filter(|key| key.starts_with(&prefix) && **key > continuation_token).collect();
    if defect == Defect::OmitFromListing && !keys.is_empty() {
        keys.remove(keys.len() / 2);
    }

    let mut xml = String::from("<ListBucketResult>");
    let is_truncated = keys.len() > max_keys && parameter("delimiter").is_none();
    if parameter("delimiter").is_some() {
        let common_prefixes: BTreeSet<&str> =
            keys.iter().filter_map(|key| key.split_once('/').map(|(first, _)| first)).collect();
        for prefix in common_prefixes {
            write!(xml, "<CommonPrefixes><Prefix>{prefix}/</Prefix></CommonPrefixes>")
                .expect("writing to a String cannot fail");
        }
    } else {
        keys.truncate(max_keys);
        for key in &keys {
            write!(xml, "<Contents><Key>{key}</Key><Size>1</Size><ETag>e</ETag></Contents>")
                .expect("writing to a String cannot fail");
        }
    }

    write!(xml, "<IsTruncated>{is_truncated}</IsTruncated>").expect("writing to a String cannot fail");
    if let Some(last) = keys.last().filter(|_| is_truncated) {
        write!(xml, "<NextContinuationToken>{last}</NextContinuationToken>").expect("writing to a String cannot fail");
    }
    ok_response((xml + "</ListBucketResult>").into())
}

fn ok_response(body: Bytes) -> Response<Payload> {
    Response::new(Payload::Bytes(body))
}

fn object_response(etag: &str, version: &str, body: Bytes) -> Response<Payload> {
    let builder = Response::builder().header("etag", etag).header("x-amz-meta-version", version);
    builder.body(Payload::Bytes(body)).expect("both headers are printable")
}

fn error_response(status: StatusCode, code: &str) -> Response<Payload> {
    let body = format!("<Error><Code>{code}</Code><Message></Message></Error>");
    Response::builder().status(status).body(Payload::Bytes(body.into())).expect("the response is valid")
}
