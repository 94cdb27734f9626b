//! Purges accounts in cells whose nodes cannot do it themselves: deletes through S3 like any client, within the account's own limits.
//!
//! Needed as long as a cell may run a build that does not know `POST /admin/v1/accounts/{account}/purge`; `bulkhead fleet` shows the builds. Each process of
//! the control plane makes its own key for a purge, with an id that no tenant's key can have, and keeps the secret in memory only.

use super::{PurgeError, Purger};
use crate::{
    directory::record::{Account, Cell},
    limits::{CELL_CALL_DEADLINE, PURGE_AT_ONCE, PURGE_PAGES},
    s3::{
        Request, Signer,
        responses::{self, Listing},
    },
    secrets,
};
use bulkhead_model::{AccessKeyId, AccountId, api::cell::PutKey, error_text, text};
use bytes::Bytes;
use futures::stream::{self, StreamExt as _};
use http::{Method, StatusCode};

impl Purger {
    /// Deletes some of what an account holds. Returns whether that was all.
    pub(super) async fn purge_through_s3(&self, id: AccountId, record: &Account) -> Result<bool, PurgeError> {
        let Some(home) = self.directory.local_cell(&record.cell)? else { return Ok(false) };
        let signer = self.signer(id, record, &home).await?;
        let buckets = self.buckets(&signer, &home).await?;
        for bucket in &buckets {
            self.empty(id, record, &signer, &home, bucket).await?;
        }
        Ok(buckets.is_empty())
    }

    /// A key with which to delete the account's data.
    async fn signer(&self, id: AccountId, record: &Account, home: &Cell) -> Result<Signer, PurgeError> {
        if let Some(known) = self.signers.lock().get(&id) {
            return Ok(known.clone());
        }
        // These keys are disabled already, but count towards the cell's limit.
        for key in &record.keys {
            self.cells.delete_key(&record.cell, id, key).await?;
        }
        let key = AccessKeyId::of_purge(id);
        let secret = secrets::secret(&self.env.rng);
        let body = PutKey { secret_access_key: secret.clone() };
        self.cells.put_key(&record.cell, id, &key, &body).await?;
        let region = if home.region.is_empty() { "us-east-1" } else { home.region.as_str() };
        let signer = Signer { region: region.into(), access_key_id: key.to_string(), secret_access_key: secret };
        self.signers.lock().insert(id, signer.clone());
        Ok(signer)
    }

    async fn buckets(&self, signer: &Signer, home: &Cell) -> Result<Vec<String>, PurgeError> {
        let listed = self.ask(signer, home, &Request::new(Method::GET, "", "")).await?;
        responses::bucket_names(&listed).ok_or_else(|| PurgeError::InvalidListing("the account".into()))
    }

    /// Deletes some pages of a bucket's versions, and the bucket once it is empty.
    async fn empty(
        &self,
        id: AccountId,
        record: &Account,
        signer: &Signer,
        home: &Cell,
        bucket: &str,
    ) -> Result<(), PurgeError> {
        let list = Request::new(Method::GET, bucket, "")
            .query("encoding-type", "url")
            .query("max-keys", "1000")
            .query("versions", "");
        for _ in 0..PURGE_PAGES {
            let page = self.ask(signer, home, &list).await?;
            let found =
                deletions(bucket, &page).ok_or_else(|| PurgeError::InvalidListing(format!("bucket {bucket}")))?;
            if found.is_empty() {
                self.ask(signer, home, &Request::new(Method::DELETE, bucket, "")).await?;
                tracing::info!(account = %id, bucket, "purged");
                return Ok(self.note(record, format!("deleted bucket {bucket}")).await?);
            }
            let count = found.len();
            let deleted =
                stream::iter(found).map(|request| async move { self.ask(signer, home, &request).await.map(drop) });
            let outcomes: Vec<_> = deleted.buffer_unordered(PURGE_AT_ONCE).collect().await;
            outcomes.into_iter().collect::<Result<Vec<()>, _>>()?;
            self.note(record, format!("deleted {} from bucket {bucket}", text::count(count, "more object version")))
                .await?;
        }
        Ok(())
    }

    /// Sends a request to one node after the other until one succeeds.
    async fn ask(&self, signer: &Signer, home: &Cell, request: &Request) -> Result<Bytes, PurgeError> {
        let mut last = PurgeError::Answer(StatusCode::SERVICE_UNAVAILABLE, request.path().to_owned());
        for node in &home.nodes {
            let now = self.env.clock.wall();
            match request.send(signer, &self.client, node.s3, now, CELL_CALL_DEADLINE).await {
                Ok(answer) if answer.status().is_success() => return Ok(answer.into_body()),
                // An earlier attempt or another client deleted it.
                Ok(answer) if answer.status() == StatusCode::NOT_FOUND && request.method() == Method::DELETE => {
                    return Ok(Bytes::new());
                }
                Ok(answer) => {
                    if let Some(why) = lock(answer.status(), answer.body()) {
                        return Err(PurgeError::Locked(why));
                    }
                    last = PurgeError::Answer(answer.status(), request.path().to_owned());
                }
                Err(error) => last = error.into(),
            }
        }
        Err(last)
    }
}

/// The requests that delete every object and delete marker in a listing of versions. `None` if the listing is invalid.
fn deletions(bucket: &str, listing: &[u8]) -> Option<Vec<Request>> {
    let requests = Listing::parse(listing)?.files.into_iter().map(|version| {
        let key = responses::decode_key(&version.key)?;
        Some(Request::new(Method::DELETE, bucket, &key).query("versionId", &version.version_id))
    });
    requests.collect()
}

/// The message of an answer that refuses a deletion because of object lock. Its code is that of a wrong key.
fn lock(status: StatusCode, body: &[u8]) -> Option<String> {
    let message = Some(responses::error(body).message).filter(|_| status == StatusCode::FORBIDDEN);
    message.filter(|message| error_text::is_object_lock(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_page_is_not_an_empty_listing() {
        assert!(deletions("b", b"<html>Bad gateway</html>").is_none());
    }

    #[test]
    fn old_versions_and_delete_markers_are_found_and_a_lock_is_no_wrong_key() {
        let listing = "<ListVersionsResult><KeyMarker></KeyMarker><VersionIdMarker></VersionIdMarker>\
                       <NextKeyMarker>b</NextKeyMarker><NextVersionIdMarker>0a</NextVersionIdMarker>\
                       <Version><Key>a%2Fb+c%2B</Key><VersionId>null</VersionId></Version>\
                       <DeleteMarker><Key>b</Key><VersionId>0a</VersionId></DeleteMarker></ListVersionsResult>";
        let requests = deletions("b", listing.as_bytes()).expect("a listing");
        let targets: Vec<_> = requests.iter().map(Request::target).collect();
        assert_eq!(targets, ["/b/a/b%20c%2B?versionId=null", "/b/b?versionId=0a"]);
        let refusal = |why: &str| format!("<Error><Code>AccessDenied</Code><Message>{why}</Message></Error>");
        let locked = "Access Denied because object protected by object lock: this version is kept until Friday.";
        assert_eq!(lock(StatusCode::FORBIDDEN, refusal(locked).as_bytes()).as_deref(), Some(locked));
        assert_eq!(lock(StatusCode::FORBIDDEN, refusal("Access Denied").as_bytes()), None);
    }
}
