//! Reads all objects of a simulated fleet after its faults have ended, and compares them with the acknowledged writes.
//!
//! Every write has a unique size, which identifies it in listings.

use super::{
    features::{Invariant, VersionExpectation, imports},
    history::{CLOCK_SKEW_MS, ObjectWrite, Outcome},
    oracle::{self, exemptions},
    run::Fleet,
    steps::ACCOUNT_COUNT,
    tenant::{Reply, Request, xml_elements},
};
use bulkhead_api::Account;
use serde_json::Value;
use std::{collections::BTreeSet, fs};

/// An object version that the audit found, either in a bucket's listing or among the unsent writes (those that had not
/// been copied to the standby before a failover).
struct FoundVersion {
    write: ObjectWrite,
    /// `None` for an unsent write.
    version_id: Option<String>,
    is_readable: bool,
}

pub async fn verify_all_objects(fleet: &Fleet) {
    let accounts: Vec<Account> = fleet.query_cli_with_retries("account list").await;
    let is_missing = |account: &usize| accounts.iter().all(|entry| entry.account_id != fleet.account_id(*account));
    fleet.history_mut().missing_accounts = (0..ACCOUNT_COUNT).filter(is_missing).collect();
    for account in 0..ACCOUNT_COUNT {
        let mut found_versions = Vec::new();
        if !is_missing(&account) {
            let list_buckets_reply = fleet.send_with_retries(account, Request::new("GET", "")).await;
            fleet.require(list_buckets_reply.is_success(), Invariant::OperationsFinish, || {
                format!("{} gets {list_buckets_reply}", fleet.account_id(account))
            });
            for bucket in xml_elements(list_buckets_reply.text(), "Name").filter(|name| is_audited(name)) {
                found_versions.extend(read_versions(fleet, account, bucket).await);
            }

            let unsent_writes = read_unsent_writes(fleet, account).await;
            if !unsent_writes.is_empty() {
                oracle::check_health_warns_of(fleet, format!("unsent writes of account {}", fleet.account_id(account)))
                    .await;
            }
            found_versions.extend(unsent_writes);
        }

        found_versions.iter().for_each(|found_version| check_version_may_exist(fleet, found_version));
        let acknowledged = fleet.history().acknowledged_writes(account);
        acknowledged.iter().for_each(|write| check_acknowledged_write_survives(fleet, write, &found_versions));
        for path in acknowledged.iter().map(ObjectWrite::path).collect::<BTreeSet<_>>() {
            let expected = fleet.history().known_value_during(account, &path, (fleet.now_ms(), fleet.now_ms()));
            if let Some(expected) = expected.filter(|_| !is_missing(&account)) {
                let reply = fleet.send_with_retries(account, Request::new("GET", &path)).await;
                let invariant =
                    if expected.is_some() { Invariant::WritesReadable } else { Invariant::DeletedStaysDeleted };
                check_get_response(fleet, invariant, &path, expected, &reply);
            }
        }
    }
}

/// Whether the history lists the writes to this bucket. The other buckets have their own checks.
fn is_audited(bucket: &str) -> bool {
    !["replicas", "history-", imports::BUCKET_PREFIX].iter().any(|prefix| bucket.starts_with(prefix))
}

fn find_write(fleet: &Fleet, account: usize, path: &str, size: usize) -> Option<ObjectWrite> {
    let is_match = |write: &&ObjectWrite| write.size == size && write.account == account && write.path() == path;
    let write = fleet.history().writes.iter().find(is_match).cloned();
    fleet.require(write.is_some(), Invariant::WritesReadable, || format!("nobody wrote {size} bytes to {path}"));
    write
}

async fn read_versions(fleet: &Fleet, account: usize, bucket: &str) -> Vec<FoundVersion> {
    let listing = fleet.send_with_retries(account, Request::new("GET", format!("{bucket}?versions="))).await;
    let mut found_versions = Vec::new();
    if !listing.is_success() {
        fleet.log(format!("tenant {}: list {bucket}: {listing}", fleet.account_id(account)));
    }

    for entry in xml_elements(listing.text(), "Version") {
        let [key, version_id, size] =
            ["Key", "VersionId", "Size"].map(|name| xml_elements(entry, name).next().expect(name));
        let path = format!("{bucket}/{key}");
        let Some(write) = find_write(fleet, account, &path, size.parse().expect("a size")) else { continue };
        let class = xml_elements(entry, "StorageClass").next();
        fleet.require(class == Some(write.storage_class()), Invariant::WritesReadable, || {
            format!("{} has class {class:?}", write.label())
        });

        let request = Request::new("GET", format!("{path}?versionId={version_id}"));
        let reply = match version_expectation(fleet, &write) {
            VersionExpectation::MayBeDestroyed => fleet.send(account, request).await,
            _ => fleet.send_with_retries(account, request).await,
        };

        if !reply.is_success() {
            fleet.log(format!("tenant {}: get {}: {reply}", fleet.account_id(account), write.label()));
        }

        let is_intact = !reply.is_success() || reply.body == write.body();
        fleet.require(is_intact, Invariant::WritesReadable, || format!("{} has wrong bytes", write.label()));
        found_versions.push(FoundVersion {
            write,
            version_id: Some(version_id.into()),
            is_readable: reply.is_success(),
        });
    }

    found_versions
}

/// Downloads the account's unsent writes, and returns the entries of the command's report.
async fn download_unsent_writes(fleet: &Fleet, account: usize) -> Vec<Value> {
    if fleet.history().rollbacks(account).next().is_none() {
        return Vec::new();
    }

    let command = format!("account unsent {} --download unsent --allow-sse-s3", fleet.account_id(account));
    let report: Value = fleet.query_cli_with_retries(&command).await;
    report["versions"].as_array().expect("a list").clone()
}

fn is_download_of(entry: &Value, write: &ObjectWrite) -> bool {
    entry["file"].as_str().is_some_and(|file| fs::read(file).is_ok_and(|bytes| bytes == write.body()))
}

pub async fn has_readable_unsent_write(fleet: &Fleet, write: &ObjectWrite) -> bool {
    download_unsent_writes(fleet, write.account).await.iter().any(|entry| is_download_of(entry, write))
}

async fn read_unsent_writes(fleet: &Fleet, account: usize) -> Vec<FoundVersion> {
    let read_entry = |entry: &Value| {
        let bucket = entry["bucket"].as_str().filter(|name| is_audited(name))?;
        let write = find_write(
            fleet,
            account,
            &format!("{bucket}/{}", entry["key"].as_str()?),
            entry["size"].as_u64()? as usize,
        )?;

        let is_readable = is_download_of(entry, &write);
        fleet.log(format!("# left behind: {} {}", write.label(), entry["skipped"].as_str().unwrap_or_default()));
        fleet.increment_counter("versions left behind".into());
        Some(FoundVersion { write, version_id: None, is_readable })
    };

    download_unsent_writes(fleet, account).await.iter().filter_map(read_entry).collect()
}

pub fn version_expectation(fleet: &Fleet, write: &ObjectWrite) -> VersionExpectation {
    let history = fleet.history();
    let now = fleet.now_ms();
    if oracle::may_have_lost_all_copies(&history, &history.events[write.event_index], &write.label()) {
        return VersionExpectation::MayBeDestroyed;
    }

    fleet
        .features
        .iter()
        .map(|feature| feature.version_expectation(&history, write, now))
        .max()
        .unwrap_or(VersionExpectation::MustExist)
}

fn check_acknowledged_write_survives(fleet: &Fleet, write: &ObjectWrite, found_versions: &[FoundVersion]) {
    let history = fleet.history();
    let put_event = &history.events[write.event_index];
    let may_be_removed = fleet.features.iter().any(|feature| {
        feature.version_expectation(&history, write, fleet.now_ms()) == VersionExpectation::MayBeRemoved
    });

    if !may_be_removed
        && oracle::may_have_lost_all_copies(&history, put_event, &write.label())
        && found_versions.iter().all(|found_version| found_version.write.label() != write.label())
    {
        oracle::check_loss_reported(fleet, put_event);
    }

    let invariant = match version_expectation(fleet, write) {
        VersionExpectation::MustExist => Invariant::WritesReadable,
        VersionExpectation::Locked => Invariant::LockedVersionsSurvive,
        VersionExpectation::MayBeRemoved | VersionExpectation::MayBeDestroyed => {
            return fleet.increment_counter("versions excused".into());
        }
    };

    let may_be_unsent = history.may_be_rolled_back(put_event);
    let has_expected_version_id = |found_version: &FoundVersion| {
        may_be_unsent || found_version.version_id.as_deref() == write.version_id.as_deref().or(Some("null"))
    };
    let exists = found_versions.iter().any(|found_version| {
        found_version.write.label() == write.label()
            && found_version.is_readable
            && has_expected_version_id(found_version)
    });
    fleet.increment_counter("versions required".into());
    fleet.require(exists, invariant, || {
        format!("{} of account {} is lost", write.label(), fleet.account_id(write.account))
    });
}

fn check_version_may_exist(fleet: &Fleet, FoundVersion { write, version_id, .. }: &FoundVersion) {
    let history = fleet.history();
    let write_label = write.label();
    let is_rejected = history.events[write.event_index].outcome == Outcome::Rejected;
    fleet.require(!is_rejected, Invariant::DeletedStaysDeleted, || {
        format!("{write_label} exists although its PUT was refused")
    });

    let is_deleted = history.events_of_kinds(write.account, &["delete-version"]).any(|deletion| {
        let is_undone = history.may_be_rolled_back(deletion)
            || history.has_event_since(deletion.started_at, write.account, &["merge"]);
        deletion.subject == write_label && deletion.is_success() && !is_undone
    });

    fleet.require(!is_deleted || *version_id != write.version_id, Invariant::DeletedStaysDeleted, || {
        format!("{write_label} is back")
    });
}

/// Checks the response to a GET against the value that the key must have. Statuses other than 200 and 404 are accepted,
/// because they say nothing about the stored value.
pub fn check_get_response(
    fleet: &Fleet,
    invariant: Invariant,
    path: &str,
    expected: Option<ObjectWrite>,
    reply: &Reply,
) {
    let is_correct = match (&expected, reply.status) {
        (Some(write), 200) => reply.body == write.body(),
        (Some(write), 404) => {
            write.key == "temporary"
                || invariant != Invariant::CommandsReportAccurately
                    && version_expectation(fleet, write) != VersionExpectation::MustExist
        }
        (None, 200) => false,
        _ => true,
    };

    let expected = expected.map_or_else(|| "nothing".into(), |write| write.label());
    fleet.require(is_correct, invariant, || {
        format!("GET {path} returns {} bytes, {reply}; expected {expected}", reply.body.len())
    });
}

/// Checks that a restore or rewind that started at `started_at` has restored the objects that were current at
/// `restore_point`.
pub async fn check_objects_restored(
    fleet: &Fleet,
    account: usize,
    prefix: &str,
    (restore_point, started_at): (u64, u64),
    deletes_newer_objects: bool,
) {
    let paths: BTreeSet<_> = fleet.history().acknowledged_writes(account).iter().map(ObjectWrite::path).collect();
    for path in paths.iter().filter(|path| path.starts_with(prefix) && !path.ends_with("temporary")) {
        let expected = fleet.history().known_value_during(
            account,
            path,
            (restore_point - CLOCK_SKEW_MS, restore_point + CLOCK_SKEW_MS),
        );

        let Some(expected) = expected.filter(|expected| deletes_newer_objects || expected.is_some()) else { continue };
        let reply = fleet.send(account, Request::new("GET", path)).await;
        let history = fleet.history();
        let version_changing_event_count = history
            .events_of_kinds(account, &history.version_changing_event_kinds)
            .filter(|event| event.latest_possible_effect_at() >= started_at)
            .count();

        let interfering_event_kinds =
            ["put", "delete", "delete-version", "delete-bucket", "tag", "hold", "lift-hold", "purge", "delete-account"];
        if version_changing_event_count == 1
            && !history.has_event_since(started_at - CLOCK_SKEW_MS, account, &interfering_event_kinds)
            && !exemptions::may_lack_undo_log(&history, account)
        {
            fleet.increment_counter("objects brought back".into());
            check_get_response(fleet, Invariant::CommandsReportAccurately, path, expected, &reply);
        }
    }
}
