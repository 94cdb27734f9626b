//! An S3 store with one bucket, `b`, that fails when it is told to.

use axum::{
    Router,
    extract::{Query, State},
};
use bytes::Bytes;
use http::{HeaderMap, Method, StatusCode, Uri};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

#[derive(Default)]
pub struct S3 {
    pub files: BTreeMap<String, Bytes>,
    /// The files that were written with a retention.
    pub locked: BTreeSet<String>,
    /// Delete markers, which only a listing of versions shows.
    pub markers: BTreeSet<String>,
    pub has_lock: bool,
    pub has_versions: bool,
    pub ignores_conditions: bool,
    pub ignores_ranges: bool,
    /// Each answers one request.
    pub faults: Vec<Fault>,
}

#[derive(Clone)]
pub struct Fault {
    /// A part of `METHOD URI`.
    pub request: &'static str,
    pub status: u16,
    pub code: &'static str,
    /// The request is executed before it fails.
    pub is_executed: bool,
}

type Answer = (StatusCode, Bytes);
type Parameters = BTreeMap<String, String>;

fn error(status: u16, code: &str) -> Answer {
    let body = format!("<Error><Code>{code}</Code><Message>m</Message></Error>");
    (StatusCode::from_u16(status).expect("a status"), body.into())
}

fn document(root: &str, children: &str) -> Answer {
    (StatusCode::OK, format!("<?xml version=\"1.0\"?>\n<{root} xmlns=\"urn:s3\">{children}</{root}>").into())
}

pub fn routes(store: Arc<Mutex<S3>>) -> Router {
    Router::new().fallback(answer).with_state(store)
}

async fn answer(
    State(store): State<Arc<Mutex<S3>>>,
    Query(query): Query<Parameters>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Answer {
    let mut store = store.lock();
    let request = format!("{method} {uri}");
    let fault = store.faults.iter().position(|fault| request.contains(fault.request)).map(|at| store.faults.remove(at));
    let execute = || match uri.path().strip_prefix("/b/") {
        Some(key) => store.object(&method, (key, &query), &headers, body),
        None => store.bucket(&query),
    };
    let executed = fault.as_ref().is_none_or(|fault| fault.is_executed).then(execute);
    fault.map(|fault| error(fault.status, fault.code)).or(executed).expect("failed or executed")
}

impl S3 {
    fn object(
        &mut self,
        method: &Method,
        (key, query): (&str, &Parameters),
        headers: &HeaderMap,
        body: Bytes,
    ) -> Answer {
        if method == Method::PUT {
            if self.files.contains_key(key) && headers.contains_key("if-none-match") && !self.ignores_conditions {
                return error(412, "PreconditionFailed");
            }
            self.locked.extend(headers.contains_key("x-amz-object-lock-mode").then(|| key.to_owned()));
            self.files.insert(key.into(), body);
            return (StatusCode::OK, Bytes::new());
        }
        if method == Method::DELETE {
            if self.has_versions && !query.contains_key("versionId") {
                self.markers.insert(key.into());
            } else if !self.markers.remove(key) {
                self.files.remove(key);
            }
            return (StatusCode::NO_CONTENT, Bytes::new());
        }
        let Some(file) = self.files.get(key) else { return error(404, "NoSuchKey") };
        let range = headers.get("range").and_then(|range| range.to_str().ok()?.strip_prefix("bytes=")?.split_once('-'));
        let Some((first, last)) = range.filter(|_| !self.ignores_ranges) else { return (StatusCode::OK, file.clone()) };
        let [first, last] = [first, last].map(|number| number.parse::<usize>().expect("a number"));
        if first >= file.len() {
            return error(416, "InvalidRange");
        }
        (StatusCode::PARTIAL_CONTENT, file.slice(first..file.len().min(last + 1)))
    }

    fn bucket(&self, query: &Parameters) -> Answer {
        if query.contains_key("object-lock") {
            let enabled = document("ObjectLockConfiguration", "<ObjectLockEnabled>Enabled</ObjectLockEnabled>");
            return if self.has_lock { enabled } else { error(404, "ObjectLockConfigurationNotFoundError") };
        }
        if query.contains_key("versioning") {
            return document(
                "VersioningConfiguration",
                if self.has_versions { "<Status>Enabled</Status>" } else { "" },
            );
        }
        let prefix = &query["prefix"];
        let mut children = Vec::new();
        for key in self.files.keys().filter(|key| key.starts_with(prefix)) {
            let below = key[prefix.len()..].split_once('/').filter(|_| query.contains_key("delimiter"));
            let version = |name: &str| {
                format!("<{name}><Key>{key}</Key><VersionId>v</VersionId><Owner><ID>o</ID></Owner></{name}>")
            };
            if query.contains_key("versions") {
                children.extend(self.markers.contains(key).then(|| version("DeleteMarker")));
                children.push(version("Version"));
            } else if !self.markers.contains(key) {
                let common = |(name, _)| format!("<CommonPrefixes><Prefix>{prefix}{name}/</Prefix></CommonPrefixes>");
                children.push(below.map_or_else(|| version("Contents"), common));
            }
        }
        children.dedup();
        let root = if query.contains_key("versions") { "ListVersionsResult" } else { "ListBucketResult" };
        let head = "<Name>b</Name><KeyMarker/><IsTruncated>false</IsTruncated>";
        document(root, &format!("\n  {head}\n  {}\n", children.join("\n  ")))
    }
}
