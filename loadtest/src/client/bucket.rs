//! S3 bucket operations of the load test's client: create, list, configure and delete.

use super::{
    body::Payload,
    outcome::Outcome,
    raw::RawRequest,
    session::{S3Target, Session},
    sign::PayloadSigning,
};
use crate::{
    clock,
    limits::{AVAILABILITY_TIMEOUT, RESPONSE_BYTES_MAX},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use http::Method;
use serde::Deserialize;
use sha2::{Digest as _, Sha256};
use std::sync::Arc;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListBucketsResponse {
    buckets: Buckets,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Buckets {
    #[serde(default)]
    bucket: Vec<Bucket>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Bucket {
    name: String,
}

/// Creates the first bucket of a new account. Retries, because a router may not know the account yet.
///
/// # Errors
/// Returns the last error if no attempt succeeded in time.
pub async fn create_first_bucket(target: &Arc<S3Target>, bucket: &str) -> anyhow::Result<()> {
    let mut session = Session::new(target.clone(), PayloadSigning::Signed);
    clock::retry(AVAILABILITY_TIMEOUT, async || session.ensure_bucket(bucket).await.require_ok("creating a bucket"))
        .await
}

impl Session {
    /// Creates a bucket. Also succeeds if the account already owns the bucket.
    pub async fn ensure_bucket(&mut self, bucket: &str) -> Outcome<()> {
        match self.create_bucket(bucket).await {
            Outcome::Rejected(rejection) if rejection.code == "BucketAlreadyOwnedByYou" => Outcome::Ok(()),
            other => other,
        }
    }

    /// The names of the account's buckets.
    pub async fn list_buckets(&mut self) -> Outcome<Vec<String>> {
        let document = self
            .send_and_parse_xml::<ListBucketsResponse>(
                "ListBuckets",
                RawRequest::new(Method::GET, "", ""),
                RESPONSE_BYTES_MAX,
            )
            .await;
        document.map(|response| response.buckets.bucket.into_iter().map(|bucket| bucket.name).collect())
    }

    /// Creates a bucket.
    pub async fn create_bucket(&mut self, bucket: &str) -> Outcome<()> {
        self.send(RawRequest::new(Method::PUT, bucket, "")).await.map(|_| ())
    }

    /// Replaces a bucket's lifecycle rules with one that deletes the objects under `prefix` after a day.
    pub async fn expire_after_one_day(&mut self, bucket: &str, prefix: &str) -> Outcome<()> {
        let filter = format!("<Filter><Prefix>{prefix}</Prefix></Filter>");
        let rule = format!("<ID>expire</ID>{filter}<Status>Enabled</Status><Expiration><Days>1</Days></Expiration>");
        let body = format!("<LifecycleConfiguration><Rule>{rule}</Rule></LifecycleConfiguration>");
        let request = RawRequest::new(Method::PUT, bucket, "")
            .with_query("lifecycle", "")
            .with_header("x-amz-checksum-sha256", STANDARD.encode(Sha256::digest(&body)))
            .with_payload(Payload::Bytes(body.into()));
        self.send(request).await.map(drop)
    }

    /// Deletes an empty bucket.
    pub async fn delete_bucket(&mut self, bucket: &str) -> Outcome<()> {
        self.send(RawRequest::new(Method::DELETE, bucket, "")).await.map(|_| ())
    }
}
