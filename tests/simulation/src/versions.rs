//! Simulated clients that write, read, delete, lock and list object versions. Only versions of [`VERSION_TEST_KEYS`]
//! are deleted, and the rest of the workload does not use those keys. Deleting a version changes what a plain GET
//! returns, and the consistency check in [`crate::recorder`] does not model that.

use crate::{
    client::{BUCKET, Client, Reply, RequestOutcome},
    setup::BucketKind,
    version_ledger::{DeletionState, VersionContent, VersionRef},
    workload::new_content,
};
use bulkhead_cell_ops::etag;
use bulkhead_loadtest::client::{Payload, RawRequest, Rejection};
use http::Method;
use std::{cmp::Reverse, collections::BTreeMap};

/// The keys whose versions are deleted and locked.
pub const VERSION_TEST_KEYS: [&str; 3] = ["a/v", "v", "v/1"];
/// The maximum number of versions that a client requests in one page.
const PAGE_SIZE_MAX: u64 = 200;
/// The number of different retention periods: 2, 4, 8 seconds and so on. Some expire during the run and some do not.
const RETENTION_PERIOD_COUNT: u64 = 10;

/// Runs a random operation.
pub async fn run_random_operation(client: &mut Client) {
    match client.env.rng.below(20) {
        0..7 => {
            let version_ref = client.recorder.version_ledger().random_version(&client.env.rng, &[]);
            if let Some(version_ref) = version_ref {
                read(client, &version_ref).await;
            }
        }
        7..10 => drop(put(client, None).await),
        10 => delete(client).await,
        11..14 => {
            let version_ref = client.recorder.version_ledger().random_version(&client.env.rng, &VERSION_TEST_KEYS);
            if let Some(version_ref) = version_ref {
                delete_version(client, &version_ref).await;
            }
        }
        14..16 => {
            let after = client.recorder.version_ledger().random_version(&client.env.rng, &[]);
            list(client, after, 2).await;
        }
        _ if client.bucket_kind == BucketKind::ObjectLockEnabled => lock_and_try_delete(client).await,
        _ => drop(put(client, None).await),
    }
}

/// Records the version that a write created, and returns it. `content_id` is `None` for a deletion.
pub fn record_version(
    client: &Client,
    key: &str,
    started_at: u64,
    content_id: Option<u64>,
    outcome: &RequestOutcome<Reply>,
) -> Option<VersionRef> {
    let reply = match (outcome, content_id) {
        (RequestOutcome::Succeeded(reply), _) => reply,
        (RequestOutcome::Rejected(_) | RequestOutcome::NotExecuted, Some(content_id)) => {
            client.recorder.version_ledger().record_never_stored(content_id);
            return None;
        }
        (RequestOutcome::Rejected(_) | RequestOutcome::NotExecuted | RequestOutcome::Unknown, _) => return None,
    };

    let is_versioned = client.bucket_kind != BucketKind::Unversioned;
    if reply.version_id.is_some() != is_versioned || reply.is_delete_marker != (is_versioned && content_id.is_none()) {
        client.recorder.record_violation(format!(
            "a write of {key} to a {:?} bucket was answered with {reply:?}",
            client.bucket_kind
        ));
    }

    let version_ref = (key.to_owned(), Reverse(reply.version_id.clone()?));
    let version_content = content_id.map_or(VersionContent::DeleteMarker, VersionContent::Object);
    let write_interval = (started_at, client.recorder.next_logical_time());
    let result = client.recorder.version_ledger().record_write(&version_ref, version_content, write_interval);
    client.recorder.record_if_violation(result);
    Some(version_ref)
}

fn random_key(client: &Client) -> &'static str {
    VERSION_TEST_KEYS[usize::try_from(client.env.rng.below(VERSION_TEST_KEYS.len() as u64)).expect("few keys")]
}

/// Puts an object, with `COMPLIANCE` retention if `retain_until` is given.
async fn put(client: &mut Client, retain_until: Option<u64>) -> Option<VersionRef> {
    let key = random_key(client);
    let content_id = new_content(client);
    let mut request =
        RawRequest::new(Method::PUT, BUCKET, key).with_payload(Payload::Bytes(client.recorder.content_of(content_id)));
    if let Some(retain_until) = retain_until {
        request = request.with_header("x-amz-object-lock-mode", "COMPLIANCE");
        request = request.with_header("x-amz-object-lock-retain-until-date", format_date(retain_until));
    }

    let started_at = client.recorder.next_logical_time();
    let outcome = client.send("put version", request).await;
    if let RequestOutcome::Rejected(reason) = &outcome {
        check_retention_date_has_passed(client, retain_until, reason);
    }

    let version_ref = record_version(client, key, started_at, Some(content_id), &outcome)?;
    if let Some(retain_until) = retain_until {
        let result = client.recorder.version_ledger().record_lock(&version_ref, retain_until, client.wall_time_ms());
        client.recorder.record_if_violation(result);
    }
    Some(version_ref)
}

/// Checks a rejected lock request. The rejection is correct only if the retention date has passed.
fn check_retention_date_has_passed(client: &Client, retain_until: Option<u64>, reason: &Rejection) {
    let now = client.wall_time_ms();
    if !retain_until.is_some_and(|retain_until| client.recorder.version_ledger().may_have_reached(retain_until, now)) {
        client
            .recorder
            .record_violation(format!("at {now}, a write with retention until {retain_until:?} was refused: {reason}"));
    }
}

/// Deletes a key by creating a delete marker.
async fn delete(client: &mut Client) {
    let key = random_key(client);
    let started_at = client.recorder.next_logical_time();
    let outcome = client.send("delete", RawRequest::new(Method::DELETE, BUCKET, key)).await;
    if let RequestOutcome::Rejected(reason) = &outcome {
        client.recorder.record_violation(format!("a deletion of {key} was refused: {reason}"));
    }
    record_version(client, key, started_at, None, &outcome);
}

/// Puts an object under retention, and tries to delete it before the retention ends.
async fn lock_and_try_delete(client: &mut Client) {
    let retain_until = (client.wall_time_ms() / 1_000 + (2 << client.env.rng.below(RETENTION_PERIOD_COUNT))) * 1_000;
    let locks_on_put = client.env.rng.below(2) == 0;
    let Some(version_ref) = put(client, locks_on_put.then_some(retain_until)).await else { return };
    if !locks_on_put {
        put_retention(client, &version_ref, retain_until).await;
    }

    for _ in 0..2 {
        delete_version(client, &version_ref).await;
        tokio::time::sleep(client.env.rng.jitter(client.think_time_max)).await;
    }
}

/// Puts an existing version under retention.
async fn put_retention(client: &mut Client, version_ref: &VersionRef, retain_until: u64) {
    let (key, Reverse(id)) = version_ref;
    let date = format_date(retain_until);
    let document = format!("<Retention><Mode>COMPLIANCE</Mode><RetainUntilDate>{date}</RetainUntilDate></Retention>");
    let request = RawRequest::new(Method::PUT, BUCKET, key).with_query("retention", "").with_query("versionId", id);
    client.recorder.version_ledger().record_lock_request(version_ref);

    let started_at = client.recorder.next_logical_time();
    let outcome = client.send("lock version", request.with_payload(Payload::Bytes(document.into()))).await;
    let now = client.wall_time_ms();
    let result = match outcome {
        RequestOutcome::Succeeded(_) => client.recorder.version_ledger().record_lock(version_ref, retain_until, now),
        RequestOutcome::Rejected(reason) if reason.code == "NoSuchVersion" => {
            client.recorder.version_ledger().check_read(version_ref, started_at, None, now)
        }
        RequestOutcome::Rejected(reason) => {
            return check_retention_date_has_passed(client, Some(retain_until), &reason);
        }
        RequestOutcome::NotExecuted | RequestOutcome::Unknown => return,
    };

    client.recorder.record_if_violation(result);
}

/// Deletes a version by its id, unless another client is deleting it.
async fn delete_version(client: &mut Client, version_ref: &VersionRef) {
    if !client.recorder.version_ledger().begin_deletion(version_ref) {
        return;
    }

    let (key, Reverse(id)) = version_ref;
    let outcome =
        client.send("delete version", RawRequest::new(Method::DELETE, BUCKET, key).with_query("versionId", id)).await;
    let ended_at = client.recorder.next_logical_time();
    let now = client.wall_time_ms();
    let result = match outcome {
        RequestOutcome::Succeeded(_) => {
            client.recorder.update_counts(|counts| counts.versions_deleted += 1);
            client.recorder.version_ledger().end_deletion(version_ref, DeletionState::Deleted(ended_at), now)
        }
        RequestOutcome::Rejected(reason) if reason.status == 403 => {
            client.recorder.update_counts(|counts| counts.deletions_blocked_by_lock += 1);
            client.recorder.version_ledger().record_deletion_rejected(version_ref)
        }
        RequestOutcome::Rejected(reason) => Err(format!("a deletion of {version_ref:?} was refused: {reason}")),
        RequestOutcome::NotExecuted => {
            client.recorder.version_ledger().end_deletion(version_ref, DeletionState::NotDeleted, now)
        }
        RequestOutcome::Unknown => return,
    };

    client.recorder.record_if_violation(result);
}

/// Reads a version by its id. Returns whether there was a definite response.
async fn read(client: &mut Client, version_ref: &VersionRef) -> bool {
    let (key, Reverse(id)) = version_ref;
    for _ in 0..client.read_attempts_max() {
        let started_at = client.recorder.next_logical_time();
        let observed = match client
            .send("get version", RawRequest::new(Method::GET, BUCKET, key).with_query("versionId", id))
            .await
        {
            RequestOutcome::Succeeded(reply) => {
                let Some(content_id) =
                    client.recorder.content_id_of_body(&reply.body).filter(|_| reply.version_id.as_ref() == Some(id))
                else {
                    client
                        .recorder
                        .record_violation(format!("{version_ref:?}: {} bytes of another version", reply.body.len()));
                    return true;
                };

                client.recorder.record_last_modified(content_id, reply.last_modified);
                Some(VersionContent::Object(content_id))
            }
            RequestOutcome::Rejected(reason) if reason.code == "MethodNotAllowed" => Some(VersionContent::DeleteMarker),
            RequestOutcome::Rejected(reason) if reason.code == "NoSuchVersion" => None,
            RequestOutcome::Rejected(reason) => {
                client.recorder.record_violation(format!("a read of {version_ref:?} was refused: {reason}"));
                return true;
            }
            RequestOutcome::NotExecuted | RequestOutcome::Unknown => {
                client.pause_before_retry().await;
                continue;
            }
        };

        client.recorder.update_counts(|counts| counts.versions_read += 1);
        let result =
            client.recorder.version_ledger().check_read(version_ref, started_at, observed, client.wall_time_ms());
        client.recorder.record_if_violation(result);
        return true;
    }

    false
}

/// Lists the versions after `after`, in at most `max_pages` pages. Returns whether every request got a response.
async fn list(client: &mut Client, after: Option<VersionRef>, max_pages: usize) -> bool {
    let mut after = after;
    for _ in 0..max_pages {
        match list_page(client, after.as_ref()).await {
            None => return false,
            Some(None) => return true,
            Some(next) => after = next,
        }
    }

    true
}

/// Lists and checks one page. Returns where the next page starts, if there is one. The outer `None` means that there
/// was no response.
async fn list_page(client: &mut Client, after: Option<&VersionRef>) -> Option<Option<VersionRef>> {
    for _ in 0..client.read_attempts_max() {
        let mut request = RawRequest::new(Method::GET, BUCKET, "");
        if let Some((key, _)) = after {
            request = request.with_query("key-marker", key);
        }

        request = request.with_query("max-keys", (1 + client.env.rng.below(PAGE_SIZE_MAX)).to_string());
        if let Some((_, Reverse(id))) = after {
            request = request.with_query("version-id-marker", id);
        }

        let started_at = client.recorder.next_logical_time();
        match client.send("list versions", request.with_query("versions", "")).await {
            RequestOutcome::Succeeded(reply) => {
                client.recorder.update_counts(|counts| counts.version_pages += 1);
                let page = Page::parse(client, &String::from_utf8_lossy(&reply.body));
                let result = page.and_then(|page| page.check(client, started_at, after).map(|()| page.next_marker));
                return result
                    .inspect_err(|reason| client.recorder.record_violation(format!("a listing of versions: {reason}")))
                    .ok();
            }
            RequestOutcome::Rejected(reason) => {
                client.recorder.record_violation(format!("a listing of versions was refused: {reason}"));
                return None;
            }
            RequestOutcome::NotExecuted | RequestOutcome::Unknown => client.pause_before_retry().await,
        }
    }

    None
}

/// A page of versions.
struct Page {
    /// The versions, each with whether it is reported as the latest of its key.
    versions: Vec<(VersionRef, VersionContent, bool)>,
    /// The last version of the page, if more follow.
    next_marker: Option<VersionRef>,
}

impl Page {
    fn parse(client: &Client, document: &str) -> Result<Self, String> {
        let parse_ref = |xml_fragment: &str, key: &str, id: &str| {
            Some((element_text(xml_fragment, key)?.to_owned(), Reverse(element_text(xml_fragment, id)?.to_owned())))
        };

        // Delete markers are versions without an ETag.
        let document = document.replace("DeleteMarker>", "Version>");
        let (page_header, versions) = document.split_once("<Version>").unwrap_or((document.as_str(), ""));
        let parse_version = |xml_fragment: &str| {
            let version_content = match element_text(xml_fragment, "ETag") {
                None => VersionContent::DeleteMarker,
                Some(tag) => VersionContent::Object(
                    client.recorder.content_id_of_etag(etag::parse(&tag.replace("&quot;", "\""))?)?,
                ),
            };
            Some((
                parse_ref(xml_fragment, "Key", "VersionId")?,
                version_content,
                element_text(xml_fragment, "IsLatest")? == "true",
            ))
        };

        let version_fragments = versions.split("<Version>").filter(|xml_fragment| !xml_fragment.is_empty());
        let versions = version_fragments
            .map(|xml_fragment| parse_version(xml_fragment).ok_or_else(|| format!("nobody wrote {xml_fragment}")));
        Ok(Self {
            versions: versions.collect::<Result<_, _>>()?,
            next_marker: parse_ref(page_header, "NextKeyMarker", "NextVersionIdMarker"),
        })
    }

    /// Checks the page after `after`, which was requested at logical time `started_at`.
    fn check(&self, client: &Client, started_at: u64, after: Option<&VersionRef>) -> Result<(), String> {
        let mut previous = after;
        for (index, (version_ref, _, is_latest)) in self.versions.iter().enumerate() {
            if previous.is_some_and(|previous| previous >= version_ref) {
                return Err(format!("{version_ref:?} comes after {previous:?}"));
            }

            let is_first = previous.is_none_or(|previous| previous.0 != version_ref.0);
            // The first version of a page may have become the latest of its key since the previous page.
            if *is_latest != is_first && (is_first || index > 0) {
                return Err(format!("{version_ref:?} after {previous:?} is said to be the latest: {is_latest}"));
            }
            previous = Some(version_ref);
        }

        if self.next_marker.is_some() && self.next_marker.as_ref() != previous {
            return Err(format!("it ends with {previous:?}, and the next page begins after {:?}", self.next_marker));
        }

        let listed: BTreeMap<VersionRef, VersionContent> = self
            .versions
            .iter()
            .map(|(version_ref, version_content, _)| (version_ref.clone(), *version_content))
            .collect();

        let bounds = (after, self.next_marker.as_ref());
        let violations =
            client.recorder.version_ledger().check_page(started_at, bounds, &listed, client.wall_time_ms());
        violations.into_iter().for_each(|message| client.recorder.record_violation(message));
        Ok(())
    }
}

/// The text of the first element of this name.
fn element_text<'d>(document: &'d str, name: &str) -> Option<&'d str> {
    let (_, rest) = document.split_once(&format!("<{name}>"))?;
    Some(rest.split_once(&format!("</{name}>"))?.0)
}

/// Formats a time in milliseconds since 1970 as a date in whole seconds, as object lock headers and documents use it.
fn format_date(time_ms: u64) -> String {
    let format = time::macros::format_description!("[year]-[month]-[day]T[hour]:[minute]:[second]Z");
    let time = time::OffsetDateTime::from_unix_timestamp_nanos(i128::from(time_ms) * 1_000_000);
    time.expect("a time of this century").format(format).expect("a date has all components")
}

/// Lists and reads every version after all faults have ended, and tries to delete those that are or were locked.
pub async fn read_everything(client: &mut Client) {
    if !list(client, None, usize::MAX).await {
        client.recorder.record_violation("versions cannot be listed although all faults have ended".into());
    }

    let version_refs = client.recorder.version_ledger().version_refs();
    for version_ref in version_refs {
        if !read(client, &version_ref).await {
            client.recorder.record_violation(format!("{version_ref:?} cannot be read although all faults have ended"));
        }
    }

    let locked_versions = client.recorder.version_ledger().locked_versions();
    for version_ref in locked_versions {
        for _ in 0..client.read_attempts_max() {
            delete_version(client, &version_ref).await;
            if !client.recorder.version_ledger().exists_after_retention(&version_ref, client.wall_time_ms()) {
                break;
            }
            client.pause_before_retry().await;
        }

        if client.recorder.version_ledger().exists_after_retention(&version_ref, client.wall_time_ms()) {
            client.recorder.record_violation(format!("{version_ref:?} cannot be deleted although its date has passed"));
        }
    }
}
