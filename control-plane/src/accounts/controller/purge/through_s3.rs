//! Purges accounts in cells whose nodes do not support purging. The data is deleted with ordinary S3 requests, within
//! the account's own limits.
//!
//! This is needed as long as a cell may run a build that does not support `POST /admin/v1/accounts/{account}/purge`;
//! `bulkhead fleet` shows the builds. Each control-plane process creates its own key for a purge, with an id that no
//! tenant's key can have, and keeps the secret only in memory.

use super::{PurgeError, Purger};
use crate::{
    directory::record::{Account, Cell},
    limits::{CELL_CALL_TIMEOUT, PURGE_CONCURRENCY, PURGE_PAGES_PER_ROUND},
    s3::{
        Request, Signer,
        responses::{self, Listing},
    },
    secrets,
};
use bulkhead_model::{AccessKeyId, AccountId, api::cell::PlaintextSecretKey, error_text, text};
use bytes::Bytes;
use futures::stream::{self, StreamExt as _};
use http::{Method, StatusCode};

impl Purger {
    /// Deletes a portion of an account's data. Returns whether the account is empty.
    pub(super) async fn purge_through_s3(&self, id: AccountId, record: &Account) -> Result<bool, PurgeError> {
        let Some(cell) = self.directory.local_cell(&record.cell)? else { return Ok(false) };
        let signer = self.get_or_create_signer(id, record, &cell).await?;
        let buckets = self.list_buckets(&signer, &cell).await?;
        for bucket in &buckets {
            self.purge_bucket_pages(id, record, &signer, &cell, bucket).await?;
        }
        Ok(buckets.is_empty())
    }

    /// Returns the credentials with which to delete the account's data, creating them if necessary.
    async fn get_or_create_signer(&self, id: AccountId, record: &Account, cell: &Cell) -> Result<Signer, PurgeError> {
        if let Some(cached) = self.signers.lock().get(&id) {
            return Ok(cached.clone());
        }

        // Delete the tenant's access keys to make room for the one that the purge uses. They are already disabled, but
        // count towards the cell's limit on keys per account.
        for key in &record.keys {
            self.cell_admin.delete_key(&record.cell, id, key).await?;
        }

        let key = AccessKeyId::for_purge(id);
        let secret = secrets::generate_secret(&self.env.rng);
        let body = PlaintextSecretKey { secret_access_key: secret.clone() };
        self.cell_admin.put_key(&record.cell, id, &key, &body).await?;

        let region = if cell.region.is_empty() { "us-east-1" } else { cell.region.as_str() };
        let signer = Signer { region: region.into(), access_key_id: key.to_string(), secret_access_key: secret };
        self.signers.lock().insert(id, signer.clone());
        Ok(signer)
    }

    async fn list_buckets(&self, signer: &Signer, cell: &Cell) -> Result<Vec<String>, PurgeError> {
        let listing = self.send_request(signer, cell, &Request::new(Method::GET, "", "")).await?;
        responses::bucket_names(&listing).ok_or_else(|| PurgeError::InvalidListing("the account".into()))
    }

    /// Deletes up to [`PURGE_PAGES_PER_ROUND`] pages of a bucket's versions, and then the bucket if it is empty.
    async fn purge_bucket_pages(
        &self,
        id: AccountId,
        record: &Account,
        signer: &Signer,
        cell: &Cell,
        bucket: &str,
    ) -> Result<(), PurgeError> {
        let list_request = Request::new(Method::GET, bucket, "")
            .query("encoding-type", "url")
            .query("max-keys", "1000")
            .query("versions", "");

        for _ in 0..PURGE_PAGES_PER_ROUND {
            let page = self.send_request(signer, cell, &list_request).await?;
            let delete_requests = build_delete_requests(bucket, &page)
                .ok_or_else(|| PurgeError::InvalidListing(format!("bucket {bucket}")))?;
            if delete_requests.is_empty() {
                self.send_request(signer, cell, &Request::new(Method::DELETE, bucket, "")).await?;
                tracing::info!(account = %id, bucket, "purged");
                return Ok(self.record_step(record, format!("deleted bucket {bucket}")).await?);
            }

            let version_count = delete_requests.len();
            let deletions = stream::iter(delete_requests)
                .map(|request| async move { self.send_request(signer, cell, &request).await.map(drop) });
            let outcomes: Vec<_> = deletions.buffer_unordered(PURGE_CONCURRENCY).collect().await;
            outcomes.into_iter().collect::<Result<Vec<()>, _>>()?;

            self.record_step(
                record,
                format!("deleted {} from bucket {bucket}", text::format_count(version_count, "more object version")),
            )
            .await?;
        }

        Ok(())
    }

    /// Sends a request to each node in turn until one succeeds.
    async fn send_request(&self, signer: &Signer, cell: &Cell, request: &Request) -> Result<Bytes, PurgeError> {
        let mut last_error = PurgeError::UnexpectedStatus(StatusCode::SERVICE_UNAVAILABLE, request.path().to_owned());
        for node in &cell.nodes {
            let now = self.env.clock.wall_time();
            match request.send(signer, &self.client, node.s3, now, CELL_CALL_TIMEOUT).await {
                Ok(response) if response.status().is_success() => return Ok(response.into_body()),
                // A 404 for a DELETE counts as success: an earlier attempt or another client has already deleted the
                // version or bucket.
                Ok(response) if response.status() == StatusCode::NOT_FOUND && request.method() == Method::DELETE => {
                    return Ok(Bytes::new());
                }
                Ok(response) => {
                    if let Some(reason) = object_lock_message(response.status(), response.body()) {
                        return Err(PurgeError::ObjectLocked(reason));
                    }
                    last_error = PurgeError::UnexpectedStatus(response.status(), request.path().to_owned());
                }
                Err(error) => last_error = error.into(),
            }
        }

        Err(last_error)
    }
}

/// Builds a DELETE request for every version and delete marker in a listing. Returns `None` if the listing is invalid.
fn build_delete_requests(bucket: &str, listing: &[u8]) -> Option<Vec<Request>> {
    let requests = Listing::parse(listing)?.entries.into_iter().map(|version| {
        let key = responses::decode_key(&version.key)?;
        Some(Request::new(Method::DELETE, bucket, &key).query("versionId", &version.version_id))
    });
    requests.collect()
}

/// Returns the error message if a response rejects a deletion because of object lock. The message must be examined,
/// because the error code is the same as for an invalid access key.
fn object_lock_message(status: StatusCode, body: &[u8]) -> Option<String> {
    let message = (status == StatusCode::FORBIDDEN).then(|| responses::parse_error(body).message);
    message.filter(|message| error_text::is_object_lock_denial(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_page_is_not_an_empty_listing() {
        assert!(build_delete_requests("b", b"<html>Bad gateway</html>").is_none());
    }

    #[test]
    fn all_listed_versions_are_deleted_and_object_lock_errors_are_recognised() {
        let listing = "<ListVersionsResult><KeyMarker></KeyMarker><VersionIdMarker></VersionIdMarker>\
                       <NextKeyMarker>b</NextKeyMarker><NextVersionIdMarker>0a</NextVersionIdMarker>\
                       <Version><Key>a%2Fb+c%2B</Key><VersionId>null</VersionId></Version>\
                       <DeleteMarker><Key>b</Key><VersionId>0a</VersionId></DeleteMarker></ListVersionsResult>";

        let requests = build_delete_requests("b", listing.as_bytes()).expect("a listing");
        let targets: Vec<_> = requests.iter().map(Request::path_and_query).collect();
        assert_eq!(targets, ["/b/a/b%20c%2B?versionId=null", "/b/b?versionId=0a"]);

        let rejection = |reason: &str| format!("<Error><Code>AccessDenied</Code><Message>{reason}</Message></Error>");
        let lock_message = "Access Denied because object protected by object lock: this version is kept until Friday.";
        assert_eq!(
            object_lock_message(StatusCode::FORBIDDEN, rejection(lock_message).as_bytes()).as_deref(),
            Some(lock_message)
        );
        assert_eq!(object_lock_message(StatusCode::FORBIDDEN, rejection("Access Denied").as_bytes()), None);
    }
}
