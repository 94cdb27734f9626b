//! Makes the first requests to the source, and finds the buckets to import. A wrong URL or key fails here, before
//! anything is changed.

use crate::{
    Dialect, Error, Result, Source, limits,
    minio_export::{self, IamExport},
};
use bulkhead_model::api::import::{BucketImport, SOURCE_BYTES_MAX};
use bulkhead_s3_client::responses;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde::{Deserialize, de::IgnoredAny};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SourceKind {
    /// MinIO with its root key, from which no policy can hide anything.
    MinioAsRoot,
    Minio,
    Other,
}

/// A source, and those of its buckets that a command is about.
pub struct Selection {
    pub source: Source,
    /// The name that the destination's buckets record as their source.
    pub source_name: String,
    /// `None` unless the source is MinIO or a fork of it.
    pub dialect: Option<Dialect>,
    pub buckets: BTreeSet<String>,
    /// False if the operator chose the buckets.
    pub has_all_buckets: bool,
}

impl Selection {
    /// Selects all buckets if `buckets` is empty. The default `source_name` is the URL.
    pub async fn load(source: Source, source_name: Option<String>, mut buckets: BTreeSet<String>) -> Result<Self> {
        let source_name = source_name.unwrap_or_else(|| source.endpoint().url.clone());
        if !(1..=SOURCE_BYTES_MAX).contains(&source_name.len()) {
            return Err(Error::Usage(format!("--source-name must be 1 to {SOURCE_BYTES_MAX} bytes long")));
        }

        let has_all_buckets = buckets.is_empty();
        if has_all_buckets {
            buckets = list_buckets(&source).await.map_err(|error| with_advice(&source, &error))?;
        } else {
            for bucket in &buckets {
                require_bucket(&source, bucket).await?;
            }
        }

        let dialect = minio_export::detect_dialect(&source).await?;
        if dialect.is_none() {
            let checks: Vec<_> = buckets.iter().map(|bucket| refuse_open_bucket(&source, bucket)).collect();
            stream::iter(checks).buffered(limits::BUCKET_LOOKUPS_MAX).try_collect::<()>().await?;
        }

        Ok(Self { source, source_name, dialect, buckets, has_all_buckets })
    }

    /// Replaces the dialect that the source's responses suggest.
    pub fn set_dialect(&mut self, dialect: Dialect) -> Result<()> {
        if !self.is_minio() {
            return Err(Error::Usage("the source is neither MinIO nor Silo; omit --source-dialect".into()));
        }
        self.dialect = Some(dialect);
        Ok(())
    }

    /// Whether the source is MinIO or a fork of it.
    pub fn is_minio(&self) -> bool {
        self.dialect.is_some()
    }

    /// A key that cannot be shown to be MinIO's root key is taken for another one, which only costs more requests.
    pub async fn source_kind(&self) -> SourceKind {
        if !self.is_minio() {
            return SourceKind::Other;
        }

        let key = &self.source.endpoint().access_key_id;
        let is_root = |export: IamExport| !export.users.contains_key(key) && !export.service_accounts.contains_key(key);
        if IamExport::read(&self.source).await.is_ok_and(is_root) { SourceKind::MinioAsRoot } else { SourceKind::Minio }
    }

    /// The sizes that MinIO's scanner last measured. They only scale a progress bar, so a failure gives no sizes.
    pub async fn approximate_sizes(&self) -> BTreeMap<String, u64> {
        #[derive(Default, Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct DataUsage {
            buckets_usage_info: BTreeMap<String, BucketUsage>,
        }

        #[derive(Deserialize)]
        struct BucketUsage {
            size: u64,
        }

        if !self.is_minio() {
            return BTreeMap::new();
        }

        let call = self.source.get("minio", "admin/v3/datausageinfo");
        let usage = tokio::time::timeout(limits::FIRST_CONTACT_TIME_MAX, call.json::<DataUsage>()).await;
        let usage = usage.ok().and_then(Result::ok).unwrap_or_default();
        usage.buckets_usage_info.into_iter().map(|(bucket, usage)| (bucket, usage.size)).collect()
    }
}

async fn list_buckets(source: &Source) -> Result<BTreeSet<String>> {
    let call = source.get("", "");
    let names = responses::bucket_names(call.send().await?.body());
    Ok(names.ok_or_else(|| call.invalid_response("expected a list of buckets"))?.into_iter().collect())
}

/// Does not list all buckets, because the source's key may have access to only some.
async fn require_bucket(source: &Source, bucket: &str) -> Result<()> {
    let call = source.get(bucket, "").query("list-type", "2").query("max-keys", "1");
    match call.xml::<IgnoredAny>("ListBucketResult").await {
        Ok(_) => Ok(()),
        Err(error) if matches!(error.code(), Some("NoSuchBucket" | "InvalidBucketName")) => {
            Err(Error::Usage(format!("the source has no bucket {bucket}; check --bucket")))
        }
        Err(error) => Err(with_advice(source, &error)),
    }
}

/// After an early change of DNS, the source's URL leads to the destination. Both sides would always look equal.
async fn refuse_open_bucket(source: &Source, bucket: &str) -> Result<()> {
    // Other services refuse this request, or respond with a listing.
    let call = source.get(bucket, "").query("import-state", "").query("max-keys", "1");
    let response = call.send_for_any_status().await?;
    if !serde_json::from_slice::<BucketImport>(response.body()).is_ok_and(|import| import.is_open) {
        return Ok(());
    }

    Err(Error::Usage(format!(
        "bucket {bucket} at {} is itself being imported, so this URL probably leads to the destination.\nSpecify the \
         source's own address, and its earlier URL as --source-name.",
        source.endpoint().url
    )))
}

fn with_advice(source: &Source, error: &Error) -> Error {
    let advice = match error.code() {
        Some("InvalidAccessKeyId" | "SignatureDoesNotMatch" | "AccessDenied") => {
            "Check BULKHEAD_SOURCE_ACCESS_KEY_ID and BULKHEAD_SOURCE_SECRET_ACCESS_KEY."
        }
        Some("AuthorizationHeaderMalformed") => "Check --source-region.",
        Some("RequestTimeTooSkewed") => "Synchronise the clocks of the source and of this machine.",
        _ if source.endpoint().url.starts_with("https:") => {
            "Check that the URL is that of the S3 API. For a private CA, specify --source-ca-bundle."
        }
        _ => "Check that the source is running, and that the URL is that of its S3 API.",
    };

    Error::Usage(format!("cannot read from {}: {error}\n{advice}", source.endpoint().url))
}
