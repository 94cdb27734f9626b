//! Versions that a failover left behind. They are kept in a hidden bucket of their account, in the cell that serves it.
//!
//! That bucket is an ordinary one, so it moves, fails over, is backed up and is purged with the account, and a lifecycle rule deletes what is not locked.
//! Its name is not valid in S3 and is not claimed in the directory. It has no versioning: the key of each object says which version it is.

use super::{
    format::{self, Record},
    history::{self, Found, Rows},
    keys::{buckets, named_keys, objects, within},
    named_key::NamedKey,
    record::{Bucket, BucketId, Object},
    replication::Status,
    restrictions::{self, grants},
    version::{Marks, Retention, RetentionMode, Version, VersionId},
};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_replica::{Reader, StoreError};
use serde::{Deserialize, Serialize};

const PREFIX: &str = ".unsent-";
/// Sorts after the names of hidden buckets, and before all valid names.
pub const AFTER_HIDDEN: &str = "/";

pub fn is_hidden(bucket: &str) -> bool {
    bucket.starts_with(PREFIX)
}

/// The name of a new hidden bucket. Copies tell a bucket from an earlier one of its name by the claim, which this one lacks, so no name is used twice.
pub fn bucket_name(account: AccountId, created: Timestamp, number: u64) -> String {
    format!("{PREFIX}{account}-{}-{number}", created.0)
}

/// The account's hidden bucket. It exists only while it has versions.
pub fn bucket(view: &dyn Reader, account: AccountId) -> Result<Option<Bucket>, StoreError> {
    let mut cursor = view.cursor(buckets::FAMILY);
    cursor.seek(&buckets::by_owner(account, PREFIX).key)?;
    let name = within(&*cursor, &buckets::of_owner(account)).map(|(name, _)| buckets::name(name)).transpose()?;
    name.filter(|name| is_hidden(name)).map_or(Ok(None), |name| buckets::by_name(&name).get(view))
}

/// Where a kept version belongs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kept {
    pub bucket: String,
    pub key: String,
    pub origin: Origin,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    pub version: Version,
    pub modified: Timestamp,
    /// Objects from this time on may have been written after the failover, so a merge never replaces them. `None` if the time is unknown.
    pub failed_over: Option<Timestamp>,
    /// The account lacked the version's KMS key, so the version is kept with SSE-S3.
    pub has_lost_key: bool,
    /// The status of a version that is a replica.
    pub replica: Option<Status>,
}

impl Origin {
    /// Whether the owner of this replica had set the legal hold that the `present` one has only from its source.
    pub fn takes_over_hold(&self, has_hold: bool, present: &Object) -> bool {
        let is_held_by_source = |status: Option<Status>| status.is_some_and(|status| status.is_held_by_source());
        has_hold && !is_held_by_source(self.replica) && is_held_by_source(present.replication)
    }
}

impl Record for Origin {
    const WHAT: &'static str = "the origin of a kept version";
    const NEWEST: u8 = format::V15;

    fn version(&self) -> u8 {
        if let Some(Status::RetaggedReplica { .. }) = self.replica { format::V15 } else { format::V14 }
    }
}

impl Kept {
    /// The version's key in the hidden bucket: `bucket/key/`, the version id and the origin, both in hex.
    pub fn id(&self) -> String {
        self.prefix() + &hex::encode(format::encode(&self.origin))
    }

    pub fn parse(id: &str) -> Option<Self> {
        let (bucket, rest) = id.split_once('/')?;
        let (key, digits) = rest.rsplit_once('/')?;
        let origin = format::decode(&hex::decode(digits.get(32..)?).ok()?).ok()?;
        Some(Self { bucket: bucket.to_owned(), key: key.to_owned(), origin }).filter(|kept| kept.id() == id)
    }

    /// The part of [`Self::id`] that does not depend on the failover.
    fn prefix(&self) -> String {
        format!("{}/{}/{:032x}", self.bucket, self.key, self.origin.version.id.0)
    }
}

/// The object that has this version id, whether or not clients know it as `null`.
pub fn version(rows: &impl Rows, bucket: BucketId, key: &str, id: VersionId) -> Result<Option<Object>, StoreError> {
    match rows.row(&objects::row(bucket, key))?.filter(|current| current.version().id == id) {
        Some(current) => Ok(Some(current)),
        None => Ok(history::old(rows, bucket, key, id)?.and_then(Found::object)),
    }
}

/// The objects that may be this version: the one in its own bucket, and those that are kept already.
pub fn instances(view: &impl Reader, account: AccountId, kept: &Kept) -> Result<Vec<Object>, StoreError> {
    let mut found = Vec::new();
    if let Some(own) = buckets::by_name(&kept.bucket).get(view)?.filter(|own| own.owner == account) {
        found.extend(version(view, own.id, &kept.key, kept.origin.version.id)?);
    }
    if let Some(hidden) = bucket(view, account)? {
        let mut cursor = view.cursor(objects::FAMILY);
        let prefix = objects::at(hidden.id, kept.prefix().as_bytes());
        cursor.seek(&prefix)?;
        // With a further slash, the row belongs to a longer key.
        while let Some((rest, value)) = within(&*cursor, &prefix) {
            if !rest.contains(&b'/') {
                found.push(format::decode(value)?);
            }
            cursor.advance()?;
        }
    }
    Ok(found)
}

/// Whether the account lacks a KMS key that another cell has. A key that was destroyed counts only if its deletion had been cancelled.
pub fn lacks_key(view: &dyn Reader, account: AccountId, key: &NamedKey) -> Result<bool, StoreError> {
    let deletion = restrictions::entry(view, account, &grants::key_deletion(key))?;
    Ok(deletion.is_none_or(|entry| entry.is_lifted) && named_keys::key(account, key.id).get(view)?.is_none())
}

/// The retention and the legal hold of a version.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Locks {
    /// `None` once it has ended.
    pub retention: Option<Retention>,
    pub legal_hold: bool,
}

impl Locks {
    pub fn of(marks: &Marks, now: Timestamp) -> Self {
        Self { retention: marks.retention.filter(|retention| retention.until > now), legal_hold: marks.legal_hold }
    }

    pub fn is_locked(self) -> bool {
        self != Self::default()
    }

    /// Whether these locks protect at least as long and as strictly as `other`.
    pub fn covers(self, other: Self) -> bool {
        (self.legal_hold || !other.legal_hold) && outlasts(self.retention, other.retention)
    }

    /// The weakest locks that cover both. `None` if one retention is longer and the other one stricter.
    pub fn union(self, other: Self) -> Option<Self> {
        let legal_hold = self.legal_hold || other.legal_hold;
        let both = [self.retention, other.retention].map(|retention| Self { retention, legal_hold });
        both.into_iter().find(|locks| locks.covers(self) && locks.covers(other))
    }
}

fn outlasts(own: Option<Retention>, other: Option<Retention>) -> bool {
    let Some(other) = other else { return true };
    own.is_some_and(|own| own.until >= other.until && (own.mode == other.mode || own.mode == RetentionMode::Compliance))
}
