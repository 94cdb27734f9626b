//! Asks the source about the versions in one bucket. "Not found" is accepted only with a definite error code.

use super::{
    source_page::{Document, Page},
    version::{CUSTOMER_KEY_REASON, NULL_ID, Version, header},
};
use crate::{Error, Result, Source, client::Call};
use bulkhead_model::{api::import::ObjectDetails, error_text::is_missing_customer_key};
use bulkhead_s3_client::responses::{parse_error, parse_xml};
use http::{HeaderMap, StatusCode};
use serde::Deserialize;
use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};
use tokio::sync::OnceCell;

pub struct SourceBucket {
    pub source: Source,
    pub name: String,
    /// These become false when the source answers `NotImplemented`.
    has_versions: AtomicBool,
    has_tags: AtomicBool,
    has_object_lock: OnceCell<bool>,
}

/// The answer to a HEAD request.
pub enum Presence {
    Object(HeaderMap),
    /// With the marker's version id.
    Marker(String),
    /// An object that cannot be read without its owner's key.
    CustomerEncrypted,
    Absent,
}

impl SourceBucket {
    pub fn new(source: &Source, name: &str) -> Self {
        Self {
            source: source.clone(),
            name: name.into(),
            has_versions: true.into(),
            has_tags: true.into(),
            has_object_lock: OnceCell::new(),
        }
    }

    /// With a prefix, the listing has no details, because MinIO omits them for hidden keys.
    pub async fn list(&self, prefix: &str, marker: Option<&(String, String)>) -> Result<Page> {
        let call = self.source.get(&self.name, "").query("encoding-type", "url");
        let call = if prefix.is_empty() { call } else { call.query("prefix", prefix) };

        if self.has_versions.load(Relaxed) {
            let mut call = call.clone().query("versions", "");
            if prefix.is_empty() {
                call = call.query("metadata", "true");
            }
            if let Some((key, id)) = marker {
                call = call.query("key-marker", key);
                call = if id.is_empty() { call } else { call.query("version-id-marker", id) };
            }

            match read_page(&call, "ListVersionsResult").await {
                Err(error) if error.is_not_implemented() && prefix.is_empty() && marker.is_none() => {
                    self.has_versions.store(false, Relaxed);
                }
                result => return result,
            }
        }

        let call = call.query("list-type", "2");
        let call = marker.into_iter().fold(call, |call, (key, _)| call.query("start-after", key));
        read_page(&call, "ListBucketResult").await
    }

    /// Starts a GET of a version, or of the current version.
    pub fn get(&self, key: &str, id: Option<&str>) -> Call<'_> {
        self.select_version(self.source.get(&self.name, key), id)
    }

    pub fn head(&self, key: &str, id: Option<&str>) -> Call<'_> {
        self.select_version(self.source.head(&self.name, key), id)
    }

    fn select_version<'c>(&self, call: Call<'c>, id: Option<&str>) -> Call<'c> {
        id.filter(|_| self.has_versions.load(Relaxed)).into_iter().fold(call, |call, id| call.query("versionId", id))
    }

    /// Asks whether a version, or the current version, exists.
    pub async fn find(&self, key: &str, id: Option<&str>) -> Result<Presence> {
        let head = self.head(key, id).header("x-amz-checksum-mode", "ENABLED");
        let response = head.send_for_any_status().await?;
        let status = response.status();
        if status == StatusCode::OK {
            return Ok(Presence::Object(response.into_parts().0.headers));
        }

        let is_marker = header(response.headers(), "x-amz-delete-marker") == Some("true");
        if status == StatusCode::METHOD_NOT_ALLOWED || (status == StatusCode::NOT_FOUND && is_marker) {
            let id = id.or(header(response.headers(), "x-amz-version-id")).unwrap_or(NULL_ID);
            return Ok(Presence::Marker(id.into()));
        }
        if header(response.headers(), "x-minio-error-code").is_some_and(is_absent_code) {
            return Ok(Presence::Absent);
        }

        // The response to HEAD has no error code, so a missing key looks like a missing bucket or a proxy's error.
        let call = self.get(key, id).header("range", "bytes=0-0");
        let response = call.send_for_any_status().await?;
        if response.status().is_success() || response.status() == StatusCode::RANGE_NOT_SATISFIABLE {
            // The key was written in the meantime, or only HEAD fails.
            return Ok(Presence::Object(head.send().await?.into_parts().0.headers));
        }

        let error = parse_error(response.body());
        match response.status() {
            StatusCode::NOT_FOUND if is_absent_code(&error.code) => Ok(Presence::Absent),
            StatusCode::BAD_REQUEST if is_missing_customer_key(&error.message) => Ok(Presence::CustomerEncrypted),
            _ => Err(Error::rejected(call.describe(), &response)),
        }
    }

    /// Reads the headers, locks and tags of a version. Returns false if the version is gone or has been replaced.
    /// `only_headers` saves the requests for tags and hidden locks, if the listing has already shown them.
    pub async fn read_details(&self, key: &str, version: &mut Version, only_headers: bool) -> Result<bool> {
        let headers = match self.find(key, Some(&version.id)).await? {
            Presence::Object(headers) => headers,
            Presence::CustomerEncrypted => {
                version.skip_reason = Some(CUSTOMER_KEY_REASON);
                return Ok(true);
            }
            Presence::Marker(_) | Presence::Absent => return Ok(false),
        };

        version.set_response_headers(&headers);
        version.has_details = true;
        let Some(object) = &mut version.object else { return Ok(false) };
        let is_same_write = header(&headers, "etag").map(|etag| etag.trim_matches('"')) == Some(&object.etag);
        if only_headers {
            return Ok(is_same_write);
        }

        let Some(tags) = self.read_tags(key, &version.id).await? else { return Ok(false) };
        object.tags = tags;
        Ok(is_same_write && self.confirm_absent_locks(key, &version.id, object).await?)
    }

    /// Returns `None` if the version is gone.
    pub async fn read_tags(&self, key: &str, id: &str) -> Result<Option<BTreeMap<String, String>>> {
        if !self.has_tags.load(Relaxed) {
            return Ok(Some(BTreeMap::new()));
        }

        match self.get(key, Some(id)).query("tagging", "").xml::<Tagging>("Tagging").await {
            Ok(tagging) => Ok(Some(tagging.tag_set.tags.into_iter().map(|tag| (tag.key, tag.value)).collect())),
            Err(error) if error.is_not_implemented() => {
                self.has_tags.store(false, Relaxed);
                Ok(Some(BTreeMap::new()))
            }
            Err(error) if is_gone(&error) => Ok(None),
            Err(error) => Err(with_permission_advice(error)),
        }
    }

    /// Fails if the source's key may not read the locks of a version, because listings and HEAD then silently omit
    /// them. Returns false if the version is gone.
    async fn confirm_absent_locks(&self, key: &str, id: &str, object: &ObjectDetails) -> Result<bool> {
        let read_configuration = || async {
            let call = self.source.get(&self.name, "").query("object-lock", "");
            let response = call.send_optional(&["ObjectLockConfigurationNotFoundError", "NotImplemented"]).await?;
            Ok::<_, Error>(response.is_some())
        };
        if !*self.has_object_lock.get_or_try_init(read_configuration).await? {
            return Ok(true);
        }

        let locks = [("retention", object.retention.is_some()), ("legal-hold", object.has_legal_hold)];
        for (subresource, _) in locks.into_iter().filter(|(_, is_present)| !is_present) {
            let call = self.get(key, Some(id)).query(subresource, "");
            match call.send_optional(&["NoSuchObjectLockConfiguration"]).await {
                Ok(Some(response)) if !parse_xml::<Lock>(response.body()).is_some_and(|lock| lock.is_absent()) => {
                    return Err(call.invalid_response("the version has a lock that HEAD did not show"));
                }
                Ok(_) => {}
                Err(error) if is_gone(&error) => return Ok(false),
                Err(error) => return Err(with_permission_advice(error)),
            }
        }

        Ok(true)
    }
}

fn with_permission_advice(error: Error) -> Error {
    if error.code() != Some("AccessDenied") {
        return error;
    }
    Error::Usage(format!("{error}. Use a source key that may read tags, retention and legal holds"))
}

async fn read_page(call: &Call<'_>, root: &str) -> Result<Page> {
    call.xml::<Document>(root).await?.into_page().map_err(|reason| call.invalid_response(reason))
}

fn is_absent_code(code: &str) -> bool {
    matches!(code, "NoSuchKey" | "NoSuchVersion")
}

/// Whether a GET failed because the object was deleted, or was replaced by another object or by a delete marker.
pub fn is_gone(error: &Error) -> bool {
    error.code().is_some_and(|code| is_absent_code(code) || matches!(code, "PreconditionFailed" | "MethodNotAllowed"))
}

/// A retention or a legal hold.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Lock {
    mode: String,
    status: String,
}

impl Lock {
    fn is_absent(&self) -> bool {
        self.mode.is_empty() && !self.status.eq_ignore_ascii_case("ON")
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Tagging {
    tag_set: TagSet,
}

#[derive(Deserialize)]
struct TagSet {
    #[serde(rename = "Tag", default)]
    tags: Vec<Tag>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Tag {
    key: String,
    #[serde(default)]
    value: String,
}
