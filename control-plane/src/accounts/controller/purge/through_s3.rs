//! Purges accounts in cells whose nodes cannot do it themselves: deletes through S3 like any client, within the account's own limits.
//!
//! Needed as long as a cell may run a build that does not know `POST /admin/v1/accounts/{account}/purge`; `bulkhead fleet` shows the builds. Each process of
//! the control plane makes its own key for a purge, with an id that no tenant's key can have, and keeps the secret in memory only.

use super::{PurgeError, Purger};
use crate::{
    directory::record::{Account, Cell},
    limits::{CELL_CALL_DEADLINE, PURGE_AT_ONCE, PURGE_PAGES},
    s3::Signer,
    secrets,
};
use bulkhead_model::{AccessKeyId, AccountId, api::cell::PutKey, error_text, text};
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
        let (key, secret) = (AccessKeyId::of_purge(id), secrets::secret(&self.env.rng));
        let body = PutKey { secret_access_key: secret.clone() };
        self.cells.put_key(&record.cell, id, &key, &body).await?;
        let region = if home.region.is_empty() { "us-east-1" } else { home.region.as_str() };
        let signer = Signer { region: region.into(), access_key_id: key.to_string(), secret_access_key: secret };
        self.signers.lock().insert(id, signer.clone());
        Ok(signer)
    }

    async fn buckets(&self, signer: &Signer, home: &Cell) -> Result<Vec<String>, PurgeError> {
        let listed = self.ask(signer, home, Method::GET, "/", "").await?;
        Ok(values(&listed, "Name"))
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
        let path = format!("/{bucket}");
        for _ in 0..PURGE_PAGES {
            let page = self.ask(signer, home, Method::GET, &path, "encoding-type=url&max-keys=1000&versions=").await?;
            let found = versions(&page);
            if found.is_empty() {
                self.ask(signer, home, Method::DELETE, &path, "").await?;
                tracing::info!(account = %id, bucket, "purged");
                return Ok(self.note(record, format!("deleted bucket {bucket}")).await?);
            }
            let count = found.len();
            let deleted = stream::iter(found).map(|(key, version)| {
                let (path, query) = (format!("{path}/{}", as_path(&key)), format!("versionId={version}"));
                async move { self.ask(signer, home, Method::DELETE, &path, &query).await.map(|_| ()) }
            });
            let outcomes: Vec<_> = deleted.buffer_unordered(PURGE_AT_ONCE).collect().await;
            outcomes.into_iter().collect::<Result<Vec<()>, _>>()?;
            self.note(record, format!("deleted {} from bucket {bucket}", text::count(count, "more object version")))
                .await?;
        }
        Ok(())
    }

    /// Sends a request to one node after the other until one succeeds.
    async fn ask(
        &self,
        signer: &Signer,
        home: &Cell,
        method: Method,
        path: &str,
        query: &str,
    ) -> Result<String, PurgeError> {
        let mut last = PurgeError::Answer(StatusCode::SERVICE_UNAVAILABLE, path.to_owned());
        for node in &home.nodes {
            let now = self.env.clock.wall();
            let what = (method.clone(), path, query);
            match signer.send(&self.client, node.s3, what, &[], now, CELL_CALL_DEADLINE).await {
                Ok(answer) if answer.status().is_success() => {
                    return Ok(String::from_utf8_lossy(answer.body()).into_owned());
                }
                // An earlier attempt or another client deleted it.
                Ok(answer) if answer.status() == StatusCode::NOT_FOUND && method == Method::DELETE => {
                    return Ok(String::new());
                }
                Ok(answer) => {
                    if let Some(why) = lock(answer.status(), &String::from_utf8_lossy(answer.body())) {
                        return Err(PurgeError::Locked(why));
                    }
                    last = PurgeError::Answer(answer.status(), path.to_owned());
                }
                Err(error) => last = error.into(),
            }
        }
        Err(last)
    }
}

/// The text of every element of this name. Values are bucket names or URL-encoded keys, which need no XML unescaping.
fn values(document: &str, element: &str) -> Vec<String> {
    let (open, close) = (format!("<{element}>"), format!("</{element}>"));
    let parts = document.split(open.as_str()).skip(1);
    parts.filter_map(|part| part.split_once(close.as_str()).map(|(value, _)| value.to_owned())).collect()
}

/// Key and version id of every object and delete marker in a listing of versions.
fn versions(listing: &str) -> Vec<(String, String)> {
    values(listing, "Key").into_iter().zip(values(listing, "VersionId")).collect()
}

/// The message of an answer that refuses a deletion because of object lock. Its code is that of a wrong key.
fn lock(status: StatusCode, body: &str) -> Option<String> {
    let message = values(body, "Message").into_iter().next().filter(|_| status == StatusCode::FORBIDDEN);
    message.filter(|message| error_text::is_object_lock(message))
}

/// Converts a URL-encoded key of a listing to its form in a request path.
fn as_path(key: &str) -> String {
    key.replace('+', "%20").replace("%2F", "/").replace("%2f", "/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_out_of_a_listing() {
        let listing = "<R><Contents><Key>a%2Fb+c</Key></Contents><Contents><Key>d</Key></Contents></R>";
        assert_eq!(values(listing, "Key"), ["a%2Fb+c", "d"]);
        assert_eq!(as_path("a%2Fb+c%2B"), "a/b%20c%2B");
        assert_eq!(values(listing, "Name"), Vec::<String>::new());
    }

    #[test]
    fn old_versions_and_delete_markers_are_found_and_a_lock_is_no_wrong_key() {
        let listing = "<R><KeyMarker></KeyMarker><VersionIdMarker></VersionIdMarker><NextKeyMarker>b</NextKeyMarker>\
                       <NextVersionIdMarker>0a</NextVersionIdMarker>\
                       <Version><Key>a</Key><VersionId>null</VersionId></Version>\
                       <DeleteMarker><Key>b</Key><VersionId>0a</VersionId></DeleteMarker></R>";
        let pairs = [("a", "null"), ("b", "0a")].map(|(key, version)| (key.to_owned(), version.to_owned()));
        assert_eq!(versions(listing), pairs);
        let refusal = |why: &str| format!("<Error><Code>AccessDenied</Code><Message>{why}</Message></Error>");
        let locked = "Access Denied because object protected by object lock: this version is kept until Friday.";
        assert_eq!(lock(StatusCode::FORBIDDEN, &refusal(locked)).as_deref(), Some(locked));
        assert_eq!(lock(StatusCode::FORBIDDEN, &refusal("Access Denied")), None);
    }
}
