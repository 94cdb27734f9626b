//! Lists and changes the versions in one bucket of the destination, except for uploading their bytes.

use super::{
    source_page::Page,
    version::{Version, stored_headers},
};
use crate::{Destination, Error, Result, client::Call};
use bulkhead_model::{
    Timestamp,
    api::import::{self, ObjectDetails, VersionDetails, VersionsPage},
};
use bulkhead_s3_client::responses::{Listing, decode_key};
use http::Method;
use quick_xml::escape::escape;
use std::collections::BTreeMap;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

const BYPASS_HEADER: &str = "x-amz-bypass-governance-retention";

pub struct TargetBucket {
    pub destination: Destination,
    pub name: String,
}

impl TargetBucket {
    pub fn new(destination: &Destination, name: &str) -> Self {
        Self { destination: destination.clone(), name: name.into() }
    }

    pub fn request(&self, method: Method, key: &str) -> Call<'_> {
        self.destination.request(method, &self.name, key)
    }

    pub async fn list(&self, marker: Option<&(String, String)>) -> Result<Page> {
        let mut call = self.request(Method::GET, "").query("import-versions", "");
        if let Some((key, id)) = marker {
            call = call.query("key-marker", key).query("version-id-marker", id);
        }

        let convert = |VersionDetails { key, version_id, modified_at, object }| {
            let object = object.map(|object| ObjectDetails { headers: stored_headers(object.headers), ..object });
            (key, Version { has_details: true, ..Version::new(version_id, modified_at, object) })
        };
        let VersionsPage { versions, next } = call.json().await?;
        Ok(Page { entries: versions.into_iter().map(convert).collect(), next })
    }

    /// Starts a request that makes `version` the newest one of its key.
    pub fn import(&self, method: Method, key: &str, version: &Version) -> Call<'_> {
        let call = self.request(method, key).header(import::VERSION_ID_HEADER, &version.id);
        let call = call.header(import::DATE_HEADER, version.modified_at.0.to_string());
        version.object.iter().fold(call, |call, object| call.header(import::ETAG_HEADER, &object.etag))
    }

    /// Deletes a version, unless it has a compliance retention.
    pub async fn delete(&self, key: &str, version: &Version) -> Result<()> {
        self.unlock(key, version).await?;
        self.request(Method::DELETE, key).query("versionId", &version.id).send_optional(&["NoSuchVersion"]).await?;
        Ok(())
    }

    /// Removes the locks of a version, so that it can be deleted or replaced.
    pub async fn unlock(&self, key: &str, version: &Version) -> Result<()> {
        let Some(object) = &version.object else { return Ok(()) };
        let now = self.destination.env().clock.wall_time();

        if object.retention.as_ref().is_some_and(|(_, until)| *until > now) {
            self.set_retention(key, &version.id, None).await?;
        }
        if object.has_legal_hold {
            self.set_legal_hold(key, &version.id, false).await?;
        }

        Ok(())
    }

    pub async fn set_tags(&self, key: &str, id: &str, tags: &BTreeMap<String, String>) -> Result<()> {
        let format_tag = |(name, value): (&String, &String)| {
            format!("<Tag><Key>{}</Key><Value>{}</Value></Tag>", escape(name), escape(value))
        };
        let tags: String = tags.iter().map(format_tag).collect();

        let call = self.subresource(key, id, "tagging").body(format!("<Tagging><TagSet>{tags}</TagSet></Tagging>"));
        call.send().await.map(drop)
    }

    pub async fn set_retention(&self, key: &str, id: &str, retention: Option<&(String, Timestamp)>) -> Result<()> {
        let mut elements = String::new();
        if let Some((mode, until)) = retention {
            let date = OffsetDateTime::from_unix_timestamp_nanos(i128::from(until.0) * 1_000_000).ok();
            let date = date.and_then(|date| date.format(&Rfc3339).ok());
            let date = date.ok_or_else(|| Error::Usage("the retention ends after the year 9999".into()))?;
            elements = format!("<Mode>{}</Mode><RetainUntilDate>{date}</RetainUntilDate>", escape(mode));
        }

        let call = self.subresource(key, id, "retention").header(BYPASS_HEADER, "true");
        call.body(format!("<Retention>{elements}</Retention>")).send().await.map(drop)
    }

    pub async fn set_legal_hold(&self, key: &str, id: &str, is_on: bool) -> Result<()> {
        let document = format!("<LegalHold><Status>{}</Status></LegalHold>", if is_on { "ON" } else { "OFF" });
        self.subresource(key, id, "legal-hold").body(document).send().await.map(drop)
    }

    fn subresource(&self, key: &str, id: &str, name: &str) -> Call<'_> {
        self.request(Method::PUT, key).query(name, "").query("versionId", id)
    }

    pub async fn abort_upload(&self, key: &str, upload_id: &str) -> Result<()> {
        let call = self.request(Method::DELETE, key).query("uploadId", upload_id);
        call.send_optional(&["NoSuchUpload"]).await.map(drop)
    }

    /// Aborts the uploads that earlier importers left.
    pub async fn abort_all_uploads(&self) -> Result<()> {
        let first_page = self.request(Method::GET, "").query("uploads", "").query("encoding-type", "url");
        let mut call = first_page.clone();
        loop {
            let listing = Listing::parse(call.send().await?.body());
            let listing = listing.ok_or_else(|| call.invalid_response("expected a list of uploads"))?;

            for upload in &listing.entries {
                let key = decode_key(&upload.key).ok_or_else(|| call.invalid_response("a key is not UTF-8"))?;
                self.abort_upload(&key, &upload.upload_id).await?;
                call = first_page.clone().query("key-marker", &key).query("upload-id-marker", &upload.upload_id);
            }

            if !listing.is_truncated || listing.entries.is_empty() {
                return Ok(());
            }
        }
    }
}
