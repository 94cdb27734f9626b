//! The expected contents of each server and of the backup target. All times are true times.

use crate::fleet::{
    features::objects,
    history::{MINUTE_MS, ObjectWrite},
    sites::Site,
    steps::ACCOUNT_COUNT,
    tenant::Request,
};
use bulkhead_api::BackupPoint;
use bulkhead_control_plane::directory::rules::cell::format_time;
use bulkhead_model::Timestamp;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone)]
pub struct Version {
    pub write: ObjectWrite,
    /// The end of its `COMPLIANCE` retention.
    pub retain_until: Option<u64>,
    /// The earliest time at which a lifecycle rule may delete it.
    pub expires_at: Option<u64>,
}

impl From<ObjectWrite> for Version {
    fn from(write: ObjectWrite) -> Self {
        Self { write, retain_until: None, expires_at: None }
    }
}

impl Version {
    pub fn is_versioned(&self) -> bool {
        self.write.bucket == objects::versioned_bucket(self.write.account)
    }

    /// Whether the retention lasts for longer than any request takes.
    pub fn is_locked(&self, now: u64) -> bool {
        self.retain_until.is_some_and(|retain_until| now + MINUTE_MS < retain_until)
    }

    pub fn may_have_expired(&self, now: u64) -> bool {
        self.expires_at.is_some_and(|expires_at| now >= expires_at)
    }

    pub fn put_request(&self) -> Request {
        let request = objects::put_request(&self.write);
        let Some(retain_until) = self.retain_until else { return request };
        request
            .header("x-amz-object-lock-mode", "COMPLIANCE")
            .header("x-amz-object-lock-retain-until-date", format_time(Timestamp(retain_until)))
    }
}

/// A version as a server lists it.
#[derive(Debug)]
pub struct ListedVersion {
    pub version_id: String,
    pub last_modified: String,
}

/// The versions that a server lists for an account, by [`ObjectWrite::label`].
pub type Listing = BTreeMap<String, ListedVersion>;

/// The versions of an account, by [`ObjectWrite::label`].
#[derive(Clone, Default)]
pub struct Contents(pub BTreeMap<String, Version>);

impl Contents {
    pub fn insert(&mut self, version: Version) {
        if !version.is_versioned() {
            self.0.retain(|_, other| other.write.path() != version.write.path());
        }
        self.0.insert(version.write.label(), version);
    }

    pub fn missing_versions(&self, listing: &Listing, now: u64) -> Vec<&Version> {
        let is_listed = |version: &Version| {
            let version_id = version.write.version_id.as_ref();
            let listed = listing.get(&version.write.label());
            listed.is_some_and(|listed| version_id.is_none_or(|version_id| *version_id == listed.version_id))
        };
        self.0.values().filter(|version| !is_listed(version) && !version.may_have_expired(now)).collect()
    }

    pub fn differences(&self, listing: &Listing, now: u64) -> Vec<String> {
        let missing = self.missing_versions(listing, now).into_iter();
        let unexpected = listing.keys().filter(|label| !self.0.contains_key(*label));
        missing
            .map(|version| format!("{} is missing", version.write.label()))
            .chain(unexpected.map(|label| format!("{label} should not exist")))
            .collect()
    }
}

#[derive(Clone, Default)]
pub struct Server {
    pub site: Site,
    pub accounts: [Contents; ACCOUNT_COUNT],
    /// The indexes of the grants that this server must refuse.
    pub revoked: BTreeSet<usize>,
    /// Set for a copy beside a running original. Nothing that it does may reach the original or a restore.
    pub is_test_copy: bool,
}

/// A backup that `backup start` has reported.
#[derive(Clone)]
pub struct Backup {
    pub account: usize,
    pub point: BackupPoint,
    /// The position of its contents in [`Target::states`].
    pub state_index: usize,
    pub finished_at: u64,
}

#[derive(Default)]
pub struct Target {
    /// The successful backups, oldest first, without those of test copies.
    pub backups: Vec<Backup>,
    /// For each account, its contents after each change, except on test copies. A scheduled backup may have any of
    /// them.
    pub states: [Vec<Contents>; ACCOUNT_COUNT],
    /// The grants that were revoked before a successful backup.
    pub revoked: BTreeSet<usize>,
    /// The grants whose revocation may have reached the target. Every other grant must keep working.
    pub may_be_revoked: BTreeSet<usize>,
}

impl Target {
    /// Returns the account's contents at its last successful backup, and after each later change.
    pub fn latest_states(&self, account: usize) -> &[Contents] {
        let last_backup = self.backups.iter().rfind(|backup| backup.account == account);
        &self.states[account][last_backup.expect("the set-up backs up every account").state_index..]
    }
}
