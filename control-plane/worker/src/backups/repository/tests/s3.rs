//! A simulated S3 store with one bucket, `b`, and fault injection.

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
pub struct FakeS3 {
    pub files: BTreeMap<String, Bytes>,
    /// The keys of the files that were written with an object lock retention date.
    pub locked_keys: BTreeSet<String>,
    /// Delete markers, which only a listing of versions shows.
    pub delete_markers: BTreeSet<String>,
    pub has_object_lock: bool,
    pub has_versioning: bool,
    pub ignores_if_none_match: bool,
    pub ignores_ranges: bool,
    /// Rejects requests for the bucket's settings, as for a token that covers only objects.
    pub denies_settings: bool,
    /// Uses the headers and parameters of Google Cloud Storage.
    pub is_gcs: bool,
    /// Injected faults. Each one applies to a single request.
    pub faults: Vec<Fault>,
}

#[derive(Clone)]
pub struct Fault {
    /// A substring of `METHOD URI` that selects the request.
    pub request_pattern: &'static str,
    pub status: u16,
    pub code: &'static str,
    /// Whether the request takes effect before the error is returned.
    pub takes_effect: bool,
}

type S3Response = (StatusCode, Bytes);
type QueryParameters = BTreeMap<String, String>;

fn error_response(status: u16, code: &str) -> S3Response {
    let body = format!("<Error><Code>{code}</Code><Message>m</Message></Error>");
    (StatusCode::from_u16(status).expect("a status"), body.into())
}

fn xml_response(root: &str, children: &str) -> S3Response {
    (StatusCode::OK, format!("<?xml version=\"1.0\"?>\n<{root} xmlns=\"urn:s3\">{children}</{root}>").into())
}

pub fn routes(store: Arc<Mutex<FakeS3>>) -> Router {
    Router::new().fallback(handle).with_state(store)
}

async fn handle(
    State(store): State<Arc<Mutex<FakeS3>>>,
    Query(query): Query<QueryParameters>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> S3Response {
    let mut store = store.lock();
    let request = format!("{method} {uri}");
    let has_header = |prefix| headers.keys().any(|name| name.as_str().starts_with(prefix));
    if has_header("x-amz-") && has_header("x-goog-") {
        return error_response(400, "ExcessHeaderValues");
    }

    let fault = store
        .faults
        .iter()
        .position(|fault| request.contains(fault.request_pattern))
        .map(|index| store.faults.remove(index));

    let execute = || match uri.path().strip_prefix("/b/") {
        Some(key) => store.handle_object_request(&method, (key, &query), &headers, body),
        None => store.handle_bucket_request(&query, &headers),
    };

    let response = fault.as_ref().is_none_or(|fault| fault.takes_effect).then(execute);
    fault.map(|fault| error_response(fault.status, fault.code)).or(response).expect("failed or executed")
}

impl FakeS3 {
    fn handle_object_request(
        &mut self,
        method: &Method,
        (key, query): (&str, &QueryParameters),
        headers: &HeaderMap,
        body: Bytes,
    ) -> S3Response {
        if method == Method::PUT {
            let is_create_only = if self.is_gcs {
                headers.get("x-goog-if-generation-match").is_some_and(|generation| generation == "0")
            } else {
                headers.contains_key("if-none-match") && !self.ignores_if_none_match
            };
            if self.files.contains_key(key) && is_create_only {
                return error_response(412, "PreconditionFailed");
            }
            self.locked_keys.extend(headers.contains_key("x-amz-object-lock-mode").then(|| key.to_owned()));
            self.files.insert(key.into(), body);
            return (StatusCode::OK, Bytes::new());
        }

        if method == Method::DELETE {
            if self.is_gcs && !self.files.contains_key(key) {
                return error_response(404, "NoSuchKey");
            }

            let version = query.get(if self.is_gcs { "generation" } else { "versionId" });
            if self.has_versioning && version.is_none_or(|version| version != "v") {
                self.delete_markers.insert(key.into());
            } else if !self.delete_markers.remove(key) {
                self.files.remove(key);
            }
            return (StatusCode::NO_CONTENT, Bytes::new());
        }

        let Some(file) = self.files.get(key) else { return error_response(404, "NoSuchKey") };
        let range = headers.get("range").and_then(|range| range.to_str().ok()?.strip_prefix("bytes=")?.split_once('-'));
        let Some((first, last)) = range.filter(|_| !self.ignores_ranges) else { return (StatusCode::OK, file.clone()) };
        let [first, last] = [first, last].map(|number| number.parse::<usize>().expect("a number"));
        if first >= file.len() {
            return error_response(416, "InvalidRange");
        }
        (StatusCode::PARTIAL_CONTENT, file.slice(first..file.len().min(last + 1)))
    }

    fn handle_bucket_request(&self, query: &QueryParameters, headers: &HeaderMap) -> S3Response {
        if self.denies_settings && !query.contains_key("prefix") {
            return error_response(403, "AccessDenied");
        }

        if query.contains_key("object-lock") {
            let enabled = xml_response("ObjectLockConfiguration", "<ObjectLockEnabled>Enabled</ObjectLockEnabled>");
            return if self.has_object_lock {
                enabled
            } else {
                error_response(404, "ObjectLockConfigurationNotFoundError")
            };
        }

        if query.contains_key("versioning") {
            return xml_response(
                "VersioningConfiguration",
                if self.has_versioning { "<Status>Enabled</Status>" } else { "" },
            );
        }

        let prefix = &query["prefix"];
        let uses_gcs_format = self.is_gcs && !headers.contains_key("x-goog-interop-list-objects-format");
        let id = if uses_gcs_format { "Generation" } else { "VersionId" };
        let mut children = Vec::new();
        for key in self.files.keys().filter(|key| key.starts_with(prefix)) {
            let subdirectory = key[prefix.len()..].split_once('/').filter(|_| query.contains_key("delimiter"));
            let entry_xml =
                |name: &str| format!("<{name}><Key>{key}</Key><{id}>v</{id}><Owner><ID>o</ID></Owner></{name}>");
            if query.contains_key("versions") {
                children.extend(self.delete_markers.contains(key).then(|| entry_xml("DeleteMarker")));
                children.push(entry_xml("Version"));
            } else if !self.delete_markers.contains(key) {
                let common_prefix =
                    |(name, _)| format!("<CommonPrefixes><Prefix>{prefix}{name}/</Prefix></CommonPrefixes>");
                children.push(subdirectory.map_or_else(|| entry_xml("Contents"), common_prefix));
            }
        }

        children.dedup();
        let root = if query.contains_key("versions") { "ListVersionsResult" } else { "ListBucketResult" };
        let leading_elements = "<Name>b</Name><KeyMarker/><IsTruncated>false</IsTruncated>";
        xml_response(root, &format!("\n  {leading_elements}\n  {}\n", children.join("\n  ")))
    }
}
