//! A model of the object versions whose ids the simulated clients have received, and of the states that each version
//! may be in. It performs no I/O.
//!
//! Logical times come from the counter with which [`crate::recorder`] orders the clients' operations. Dates and `now`
//! are wall-clock times in milliseconds.

use bulkhead_cell_limits::CLOCK_SKEW_MAX;
use bulkhead_service::env::Rng;
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

/// A version's key and id, ordered as in a listing: by key, then the newest first.
pub type VersionRef = (String, Reverse<String>);

/// The difference that is allowed between the cell's time and that of the clients while all clocks are correct.
const CLOCK_TOLERANCE_MS: u64 = 1_000;

/// The content of a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VersionContent {
    DeleteMarker,
    /// An object, identified by the unique number that [`crate::recorder`] assigned to its content.
    Object(u64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeletionState {
    NotDeleted,
    /// The version's deletion is in progress, or its outcome is unknown.
    MaybeDeleted,
    /// The version's deletion was acknowledged at this logical time.
    Deleted(u64),
}

/// A version whose write was acknowledged.
#[derive(Debug)]
struct Version {
    content: VersionContent,
    /// The logical times at which the write started and ended.
    write_interval: (u64, u64),
    deletion_state: DeletionState,
    /// The end of the version's acknowledged retention, or 0 if it has none.
    locked_until: u64,
    /// Whether retention was requested, in which case a deletion may be rejected.
    may_be_locked: bool,
}

/// All known versions.
#[derive(Default)]
pub struct VersionLedger {
    versions: BTreeMap<VersionRef, Version>,
    /// The contents of writes that were rejected or not executed.
    never_stored_content_ids: BTreeSet<u64>,
    /// The largest error that the cell's time may have. The cell ignores a clock that is far off, but may adopt the
    /// time of one that is only slightly off.
    clock_error_ms: u64,
}

impl VersionLedger {
    /// Records that a node's clock is off by this much from now on.
    pub fn record_clock_skew(&mut self, skew_ms: i64) {
        let accepted_skew_ms =
            CLOCK_TOLERANCE_MS + self.clock_error_ms + u64::try_from(CLOCK_SKEW_MAX.as_millis()).unwrap_or(u64::MAX);
        if skew_ms.unsigned_abs() <= accepted_skew_ms {
            self.clock_error_ms = self.clock_error_ms.max(skew_ms.unsigned_abs());
        }
    }

    /// Whether the cell's time may be `date` or later.
    pub fn may_have_reached(&self, date: u64, now: u64) -> bool {
        now + CLOCK_TOLERANCE_MS + self.clock_error_ms >= date
    }

    /// Records an acknowledged write, with the logical times at which it started and ended.
    pub fn record_write(
        &mut self,
        version_ref: &VersionRef,
        content: VersionContent,
        write_interval: (u64, u64),
    ) -> Result<(), String> {
        let version = Version {
            content,
            write_interval,
            deletion_state: DeletionState::NotDeleted,
            locked_until: 0,
            may_be_locked: false,
        };

        match self.versions.insert(version_ref.clone(), version) {
            None => Ok(()),
            Some(other) => Err(format!("{version_ref:?} is the id of {content:?} and of {other:?}")),
        }
    }

    /// Records that this content was never stored.
    pub fn record_never_stored(&mut self, content_id: u64) {
        self.never_stored_content_ids.insert(content_id);
    }

    /// Returns a random version of one of these keys, or of any key if `keys` is empty.
    pub fn random_version(&self, rng: &Rng, keys: &[&str]) -> Option<VersionRef> {
        let candidates = || self.versions.keys().filter(|(key, _)| keys.is_empty() || keys.contains(&key.as_str()));
        let count = candidates().count() as u64;
        (count > 0).then(|| candidates().nth(usize::try_from(rng.below(count)).ok()?).cloned())?
    }

    /// All versions.
    pub fn version_refs(&self) -> Vec<VersionRef> {
        self.versions.keys().cloned().collect()
    }

    /// The versions that have had a retention date set and were not deleted.
    pub fn locked_versions(&self) -> Vec<VersionRef> {
        let locked_versions = self
            .versions
            .iter()
            .filter(|(_, version)| version.deletion_state == DeletionState::NotDeleted && version.locked_until > 0);
        locked_versions.map(|(version_ref, _)| version_ref.clone()).collect()
    }

    /// Whether a version still exists although its retention has certainly expired.
    pub fn exists_after_retention(&self, version_ref: &VersionRef, now: u64) -> bool {
        let has_expired = |version: &Version| version.locked_until + CLOCK_TOLERANCE_MS + self.clock_error_ms < now;
        self.versions
            .get(version_ref)
            .is_some_and(|version| version.deletion_state == DeletionState::NotDeleted && has_expired(version))
    }

    /// Records that a client starts to delete a version. Returns false if another client is deleting or has deleted it,
    /// because concurrent deletions would make the outcome ambiguous.
    pub fn begin_deletion(&mut self, version_ref: &VersionRef) -> bool {
        let Some(version) =
            self.versions.get_mut(version_ref).filter(|version| version.deletion_state == DeletionState::NotDeleted)
        else {
            return false;
        };
        version.deletion_state = DeletionState::MaybeDeleted;
        true
    }

    /// Records the outcome of a deletion.
    pub fn end_deletion(
        &mut self,
        version_ref: &VersionRef,
        deletion_state: DeletionState,
        now: u64,
    ) -> Result<(), String> {
        if let Some(version) = self.versions.get_mut(version_ref) {
            version.deletion_state = deletion_state;
        }
        self.check_lock(version_ref, now)
    }

    /// Records that a deletion was rejected because of an object lock.
    pub fn record_deletion_rejected(&mut self, version_ref: &VersionRef) -> Result<(), String> {
        let Some(version) = self.versions.get_mut(version_ref) else { return Ok(()) };
        version.deletion_state = DeletionState::NotDeleted;
        if version.may_be_locked { Ok(()) } else { Err(format!("{version_ref:?} is locked, which nobody asked for")) }
    }

    /// Records that a client requests retention.
    pub fn record_lock_request(&mut self, version_ref: &VersionRef) {
        if let Some(version) = self.versions.get_mut(version_ref) {
            version.may_be_locked = true;
        }
    }

    /// Records acknowledged retention.
    pub fn record_lock(&mut self, version_ref: &VersionRef, retain_until: u64, now: u64) -> Result<(), String> {
        if let Some(version) = self.versions.get_mut(version_ref) {
            version.may_be_locked = true;
            version.locked_until = retain_until;
        }
        self.check_lock(version_ref, now)
    }

    /// Fails if the version was deleted before its retention date.
    fn check_lock(&self, version_ref: &VersionRef, now: u64) -> Result<(), String> {
        let Some(version) = self.versions.get(version_ref) else { return Ok(()) };
        if matches!(version.deletion_state, DeletionState::Deleted(_))
            && !self.may_have_reached(version.locked_until, now)
        {
            return Err(format!("{version_ref:?} was deleted at {now}, before its date: {version:?}"));
        }
        Ok(())
    }

    /// Checks the result of reading a version. The read started at logical time `started_at` and has just ended.
    pub fn check_read(
        &self,
        version_ref: &VersionRef,
        started_at: u64,
        observed: Option<VersionContent>,
        now: u64,
    ) -> Result<(), String> {
        if let Some(VersionContent::Object(content_id)) = observed
            && self.never_stored_content_ids.contains(&content_id)
        {
            return Err(format!("{version_ref:?} has content {content_id}, whose write was refused"));
        }

        let Some(version) = self.versions.get(version_ref) else { return Ok(()) };
        let may_be_deleted =
            version.deletion_state != DeletionState::NotDeleted && self.may_have_reached(version.locked_until, now);
        match observed {
            None if version.write_interval.1 < started_at && !may_be_deleted => {
                Err(format!("{version_ref:?} is gone at {now}: {version:?}"))
            }
            Some(observed) if observed != version.content => {
                Err(format!("{version_ref:?} is {observed:?}: {version:?}"))
            }
            Some(_) if matches!(version.deletion_state, DeletionState::Deleted(deleted_at) if deleted_at < started_at) => {
                Err(format!("{version_ref:?} is back after its deletion: {version:?}"))
            }
            None | Some(_) => Ok(()),
        }
    }

    /// Checks a page of a listing. The page counts as a read of every version within `bounds`, whose start is exclusive
    /// and whose end is inclusive.
    pub fn check_page(
        &self,
        started_at: u64,
        bounds: (Option<&VersionRef>, Option<&VersionRef>),
        listed: &BTreeMap<VersionRef, VersionContent>,
        now: u64,
    ) -> Vec<String> {
        let (after, last) = bounds;
        let is_in_page = |version_ref: &&VersionRef| {
            after.is_none_or(|after| *version_ref > after) && last.is_none_or(|last| *version_ref <= last)
        };
        let version_refs: BTreeSet<&VersionRef> =
            self.versions.keys().filter(is_in_page).chain(listed.keys()).collect();
        let find_violation = |version_ref: &VersionRef| {
            self.check_read(version_ref, started_at, listed.get(version_ref).copied(), now).err()
        };
        version_refs
            .into_iter()
            .filter_map(|version_ref| find_violation(version_ref).map(|reason| format!("in a listing, {reason}")))
            .collect()
    }

    /// Reports pairs of a key's versions whose ids are not in the order of their writes.
    pub fn find_order_violations(&self) -> Vec<String> {
        let mut violations = Vec::new();
        // The version whose write ended first, among the newer versions of the same key.
        let mut earliest_ended_newer_version: Option<(&VersionRef, &Version)> = None;
        for (version_ref, version) in &self.versions {
            let newer = earliest_ended_newer_version.filter(|(newer, _)| newer.0 == version_ref.0);
            if let Some((newer, newer_version)) =
                newer.filter(|(_, newer)| newer.write_interval.1 < version.write_interval.0)
            {
                violations.push(format!(
                    "{version_ref:?} was written after {newer:?}, but is older: {version:?}, {newer_version:?}"
                ));
            }

            earliest_ended_newer_version = newer
                .filter(|(_, newer)| newer.write_interval.1 < version.write_interval.1)
                .or(Some((version_ref, version)));
        }

        violations
    }
}
