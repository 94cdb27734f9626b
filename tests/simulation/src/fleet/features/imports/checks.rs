//! Compares an imported bucket with the changes that the importer and the tenant made to it.

use super::{Change, FINISH, OPEN, Operation, TENANT_KEY, TENANT_PUT, TENANT_VERSION_ID, bucket};
use crate::fleet::{
    features::{Invariant, VersionExpectation, accounts},
    history::{CLOCK_SKEW_MS, Event, History, Outcome},
    object_audit,
    oracle::exemptions,
    run::Fleet,
    tenant::{Request, xml_elements},
};
use bulkhead_cell_index::date::parse_xml_date;
use bulkhead_model::{Timestamp, api::import::BucketImport};
use std::collections::BTreeSet;

pub const REQUIRED_VERSIONS_COUNTER: &str = "imported versions required";
pub const REQUIRED_DELETIONS_COUNTER: &str = "deletions of imported versions checked";

/// An entry of the bucket's listing.
#[derive(Debug)]
struct ListedVersion {
    key: String,
    version_id: String,
    date: Timestamp,
    /// The size and the ETag. `None` for a delete marker.
    object: Option<(usize, String)>,
}

impl ListedVersion {
    fn has_id_of(&self, change: &Change) -> bool {
        self.key == change.write.key && self.version_id == change.version_id
    }

    fn has_content_of(&self, change: &Change) -> bool {
        let size = self.object.as_ref().map(|(size, _)| *size);
        let expected_size = (change.operation != Operation::AddMarker).then_some(change.write.size);
        self.key == change.write.key && size == expected_size && change.operation != Operation::Delete
    }
}

pub async fn check_bucket(fleet: &Fleet, account: usize, changes: &[Change]) {
    let listing = list_versions(fleet, account).await;
    let mut ids = BTreeSet::new();
    for version in &listing {
        fleet.require(ids.insert((&version.key, &version.version_id)), Invariant::ImportsPreserved, || {
            format!("{version:?} is listed twice")
        });
        check_origin(fleet, account, version, changes);
    }

    let mut positions = Vec::new();
    for change in changes.iter().filter(|change| is_last_change_of_version(&fleet.history(), change, changes)) {
        if change.operation == Operation::Delete {
            check_deletion(fleet, change, &listing);
        } else if let Some(position) = check_version_survives(fleet, change, &listing).await {
            positions.push((change.write.key, position));
        }
    }

    // The listing of a key starts with its newest version.
    positions.sort_by_key(|(key, _)| *key);
    let is_ordered = positions.is_sorted_by(|older, newer| older.0 != newer.0 || older.1 > newer.1);
    fleet.require(is_ordered, Invariant::ImportsPreserved, || format!("the versions are out of order: {listing:?}"));

    if !accounts::may_be_purged(&fleet.history(), account, fleet.now_ms()) {
        check_import_state(fleet, account).await;
        check_tenant_was_refused(fleet, account);
    }
}

async fn list_versions(fleet: &Fleet, account: usize) -> Vec<ListedVersion> {
    let reply = fleet.send_with_retries(account, Request::new("GET", format!("{}?versions=", bucket(account)))).await;
    let parse_entry = |entry: &str| {
        let field = |name| xml_elements(entry, name).next();
        let size = field("Size").map(|size| size.parse().expect("a size"));
        ListedVersion {
            key: entry.split_once("</Key>").expect("a key").0.to_owned(),
            version_id: field("VersionId").expect("a version id").to_owned(),
            date: field("LastModified").and_then(parse_xml_date).expect("a date"),
            object: size.zip(field("ETag").map(|etag| etag.replace("&quot;", "").replace('"', ""))),
        }
    };

    // Split at the first field of each entry, to keep the order of objects and delete markers.
    let entries = reply.text().split("<Key>").skip(1);
    entries.filter(|_| reply.is_success()).map(parse_entry).collect()
}

/// Checks that an imported version has the date and the ETag that the importer sent, and that the tenant chose neither
/// the id nor the date of a version.
fn check_origin(fleet: &Fleet, account: usize, version: &ListedVersion, changes: &[Change]) {
    let history = fleet.history();
    if version.key == TENANT_KEY {
        let opened_at = history.events_of_kinds(account, &[OPEN]).next().map_or(0, |open| open.started_at);
        let is_own_version =
            version.version_id != TENANT_VERSION_ID && version.date.0 + 1_000 + CLOCK_SKEW_MS >= opened_at;
        return fleet.require(is_own_version, Invariant::ImportsPreserved, || format!("the tenant stored {version:?}"));
    }

    // Rewinds and merges add versions with ids of Bulkhead.
    if !changes.iter().any(|change| version.has_id_of(change)) {
        return;
    }

    let has_rewind = history.has_event_since(0, account, &["rewind"]);
    let is_source = |change: &Change| {
        // A rewind writes a new object, or a version that is newer than a marker that is imported afterwards.
        let may_be_later = has_rewind && (change.write.version_id.is_none() || version.object.is_none());
        history.events[change.write.event_index].outcome != Outcome::Rejected
            && version.has_id_of(change)
            && version.has_content_of(change)
            && version.object.as_ref().is_none_or(|(_, etag)| *etag == change.etag())
            && (version.date == change.date || may_be_later && version.date > change.date)
    };
    fleet
        .require(changes.iter().any(is_source), Invariant::ImportsPreserved, || format!("nobody imported {version:?}"));
}

/// Whether the change was acknowledged, and no other change of its version can have followed it.
fn is_last_change_of_version(history: &History, change: &Change, changes: &[Change]) -> bool {
    let event = &history.events[change.write.event_index];
    let may_follow = |other: &Change| {
        let other_event = &history.events[other.write.event_index];
        other.write.event_index != change.write.event_index
            && (other.write.key, other.version_id) == (change.write.key, change.version_id)
            && other_event.outcome != Outcome::Rejected
            && other_event.latest_possible_effect_at() >= event.started_at
    };
    event.is_success() && !changes.iter().any(may_follow)
}

fn check_deletion(fleet: &Fleet, deletion: &Change, listing: &[ListedVersion]) {
    let history = fleet.history();
    let event = &history.events[deletion.write.event_index];
    let undoing_kinds: &[&str] = if deletion.write.version_id.is_some() { &["merge"] } else { &["merge", "rewind"] };
    if history.may_be_rolled_back(event)
        || history.has_event_since(event.started_at, deletion.write.account, undoing_kinds)
    {
        return;
    }

    fleet.increment_counter(REQUIRED_DELETIONS_COUNTER.into());
    fleet.require(!listing.iter().any(|version| version.has_id_of(deletion)), Invariant::DeletedStaysDeleted, || {
        format!("version {} of {} is back", deletion.version_id, deletion.write.path())
    });
}

/// Checks that a version exists and is readable by its id, unless it may be lost like any other write. Returns its
/// position in the listing, if the order of the import determines that position.
async fn check_version_survives(fleet: &Fleet, change: &Change, listing: &[ListedVersion]) -> Option<usize> {
    let write = &change.write;
    let may_be_unsent = fleet.history().may_be_rolled_back(&fleet.history().events[write.event_index]);
    let is_marker = change.operation == Operation::AddMarker;
    if object_audit::version_expectation(fleet, write) != VersionExpectation::MustExist || is_marker && may_be_unsent {
        return None;
    }

    fleet.increment_counter(REQUIRED_VERSIONS_COUNTER.into());
    // A merge gives a `null` version an id.
    let may_have_other_id = may_be_unsent && change.version_id == "null";
    let position = listing
        .iter()
        .position(|version| version.has_content_of(change) && (version.has_id_of(change) || may_have_other_id));

    let exists = match position {
        Some(_) if is_marker => true,
        Some(position) => {
            let request = Request::new("GET", format!("{}?versionId={}", write.path(), listing[position].version_id));
            let reply = fleet.send_with_retries(write.account, request).await;
            reply.body == write.body() && reply.header("etag").is_some_and(|etag| etag.contains(&change.etag()))
        }
        None => may_be_unsent && object_audit::has_readable_unsent_write(fleet, write).await,
    };

    fleet.require(exists, Invariant::WritesReadable, || {
        format!("{}, imported as {}, is lost: {listing:?}", write.label(), change.version_id)
    });
    position.filter(|_| !may_be_unsent)
}

/// Returns an acknowledged event of this kind that no failover or restore can have undone.
fn certain_event<'h>(history: &'h History, account: usize, kind: &str) -> Option<&'h Event> {
    history.events.iter().find(|event| {
        event.kind == kind && event.account == Some(account) && event.is_success() && !history.may_be_rolled_back(event)
    })
}

/// Checks that a finished import stays finished, and that any other import stays open.
async fn check_import_state(fleet: &Fleet, account: usize) {
    let must_be_open = {
        let history = fleet.history();
        match (certain_event(&history, account, OPEN), certain_event(&history, account, FINISH)) {
            // An attempt to open the bucket that got no response may have arrived late.
            (_, Some(finish)) if !history.has_event_since(finish.started_at, account, &[OPEN]) => false,
            (Some(_), None) if !history.has_event_since(0, account, &[FINISH]) => true,
            _ => return,
        }
    };

    let request = Request::new("GET", format!("{}?import-state=", bucket(account)));
    let reply = fleet.send_with_retries(account, request).await;
    let is_open = serde_json::from_slice::<BucketImport>(&reply.body).ok().map(|import| import.is_open);
    fleet.require(is_open == Some(must_be_open), Invariant::ImportsPreserved, || {
        format!("the import of {} should have is_open = {must_be_open}: {reply} {}", bucket(account), reply.text())
    });
}

/// Checks that none of the tenant's writes was acknowledged while the bucket was open.
fn check_tenant_was_refused(fleet: &Fleet, account: usize) {
    let history = fleet.history();
    let Some(open) = certain_event(&history, account, OPEN) else { return };
    for put in history.events_of_kinds(account, &[TENANT_PUT]).filter(|put| put.is_success()) {
        let may_be_closed = put.started_at < open.ended_at
            || history.events_of_kinds(account, &[FINISH]).any(|finish| finish.started_at <= put.ended_at)
            || put.cell != open.cell && exemptions::may_still_serve_after_rollback(&history, account, put.cell);
        fleet.require(may_be_closed, Invariant::ImportsPreserved, || {
            format!("the tenant wrote {} during the import", put.subject)
        });
    }
}
