//! Unsent writes: versions that a cell acknowledged but had not copied to the standby before a failover. They are kept
//! in a hidden bucket of their account, in the cell that now serves the account.
//!
//! The hidden bucket is an ordinary bucket, so it moves, fails over, is backed up and is purged with the account, and a
//! lifecycle rule deletes its unlocked objects. Its name is not valid in S3 and is not reserved in the control plane.
//! It has no versioning. Instead, the key of each object encodes the original bucket, key and version id.

use super::{
    format::{self, Record},
    keys::{buckets, entry_with_prefix, named_keys, objects},
    named_key::NamedKey,
    record::{Bucket, BucketId, Object},
    replication::ReplicationStatus,
    restrictions::{self, grants},
    version::{Retention, RetentionMode, Version, VersionAttributes, VersionId},
    version_lookup::{self, RowReader, StoredVersion},
};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_raft_store::{StateReader, StoreError};
use serde::{Deserialize, Serialize};

const HIDDEN_BUCKET_PREFIX: &str = ".unsent-";
/// A string that sorts after the names of hidden buckets, and before all valid bucket names.
pub const NAME_AFTER_HIDDEN_BUCKETS: &str = "/";

pub fn is_hidden_bucket(bucket: &str) -> bool {
    bucket.starts_with(HIDDEN_BUCKET_PREFIX)
}

/// Returns a unique name for a new hidden bucket. Copies of an account tell a recreated bucket from its predecessor by
/// the id of its claim (the reservation of its name). A hidden bucket has no claim, so its name must never be reused.
pub fn new_hidden_bucket_name(account: AccountId, created_at: Timestamp, number: u64) -> String {
    format!("{HIDDEN_BUCKET_PREFIX}{account}-{}-{number}", created_at.0)
}

/// The account's hidden bucket. It exists only while it has versions.
pub fn hidden_bucket(view: &dyn StateReader, account: AccountId) -> Result<Option<Bucket>, StoreError> {
    let mut cursor = view.cursor(buckets::FAMILY);
    cursor.seek(&buckets::by_owner(account, HIDDEN_BUCKET_PREFIX).key)?;
    let name = entry_with_prefix(&*cursor, &buckets::owner_prefix(account))
        .map(|(name, _)| buckets::parse_name(name))
        .transpose()?;
    name.filter(|name| is_hidden_bucket(name)).map_or(Ok(None), |name| buckets::by_name(&name).get(view))
}

/// The bucket and key to which an unsent version belongs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnsentVersion {
    pub bucket: String,
    pub key: String,
    pub metadata: UnsentMetadata,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnsentMetadata {
    pub version: Version,
    pub modified_at: Timestamp,
    /// The time of the failover, or `None` if it is unknown. Merging the version into its bucket never replaces an
    /// object that was written at or after this time.
    pub failed_over_at: Option<Timestamp>,
    /// Whether the version was stored with SSE-S3, because its KMS key was missing from the account.
    pub has_lost_kms_key: bool,
    /// The replication status, if the version is a replica that S3 replication has created.
    pub replica_status: Option<ReplicationStatus>,
}

impl UnsentMetadata {
    /// Whether the unsent version has a legal hold that the bucket's owner placed, while the hold on `current` was only
    /// copied from its replication source. The owner's hold then takes precedence.
    pub fn overrides_source_legal_hold(&self, has_legal_hold: bool, current: &Object) -> bool {
        let is_held_by_source =
            |status: Option<ReplicationStatus>| status.is_some_and(|status| status.has_source_legal_hold());
        has_legal_hold && !is_held_by_source(self.replica_status) && is_held_by_source(current.replication_status)
    }
}

impl Record for UnsentMetadata {
    const TYPE_NAME: &'static str = "the origin of a kept version";
    const NEWEST_FORMAT: u8 = format::V15;

    fn version(&self) -> u8 {
        let is_retagged = matches!(self.replica_status, Some(ReplicationStatus::RetaggedReplica { .. }));
        if is_retagged || self.version.name.is_foreign() { format::V15 } else { format::V14 }
    }
}

impl UnsentVersion {
    /// Returns the version's key in the hidden bucket: `bucket/key/`, followed by the version id and the encoded
    /// [`UnsentMetadata`], both in hex.
    pub fn hidden_bucket_key(&self) -> String {
        self.hidden_key_prefix() + &hex::encode(format::encode(&self.metadata))
    }

    pub fn parse(hidden_key: &str) -> Option<Self> {
        let (bucket, rest) = hidden_key.split_once('/')?;
        let (key, hex_suffix) = rest.rsplit_once('/')?;
        let metadata = format::decode(&hex::decode(hex_suffix.get(32..)?).ok()?).ok()?;
        Some(Self { bucket: bucket.to_owned(), key: key.to_owned(), metadata })
            .filter(|unsent| unsent.hidden_bucket_key() == hidden_key)
    }

    /// The part of [`Self::hidden_bucket_key`] that precedes the metadata. It identifies the version, and does not
    /// depend on the failover.
    fn hidden_key_prefix(&self) -> String {
        format!("{}/{}/{:032x}", self.bucket, self.key, self.metadata.version.id.0)
    }
}

/// Returns the object with this internal version id, even if clients see it as the `null` version.
pub fn find_version(
    rows: &impl RowReader,
    bucket: BucketId,
    key: &str,
    id: VersionId,
) -> Result<Option<Object>, StoreError> {
    match rows.get_row(&objects::row(bucket, key))?.filter(|current| current.version().id == id) {
        Some(current) => Ok(Some(current)),
        None => Ok(version_lookup::find_noncurrent(rows, bucket, key, id)?.and_then(StoredVersion::into_object)),
    }
}

/// Returns the object in a bucket that has the identity of an unsent version. A version that was imported again after
/// the failover has another internal id, and its old internal id may belong to a different version.
pub fn find_same_version(
    rows: &impl RowReader,
    bucket: BucketId,
    key: &str,
    metadata: &UnsentMetadata,
) -> Result<Option<Object>, StoreError> {
    let version = metadata.version;
    let same_internal_id = find_version(rows, bucket, key, version.id)?
        .filter(|object| !version.name.is_foreign() && !object.version().name.is_foreign());
    if same_internal_id.is_some() {
        return Ok(same_internal_id);
    }

    let version_id = version.client_version_id();
    let object = version_lookup::find_version(rows, bucket, key, version_id)?.and_then(StoredVersion::into_object);
    Ok(object.filter(|object| {
        object.version().client_version_id() == version_id
            && (!version.is_null() || object.modified_at == metadata.modified_at)
    }))
}

/// Returns the stored objects that may be the same version as `unsent`: the one in its original bucket, and those
/// already in the hidden bucket.
pub fn find_possible_duplicates(
    view: &impl StateReader,
    account: AccountId,
    unsent: &UnsentVersion,
) -> Result<Vec<Object>, StoreError> {
    let mut candidates = Vec::new();
    if let Some(original_bucket) =
        buckets::by_name(&unsent.bucket).get(view)?.filter(|original_bucket| original_bucket.owner == account)
    {
        candidates.extend(find_same_version(view, original_bucket.id, &unsent.key, &unsent.metadata)?);
    }

    if let Some(bucket_record) = hidden_bucket(view, account)? {
        let mut cursor = view.cursor(objects::FAMILY);
        let prefix = objects::key_prefix(bucket_record.id, unsent.hidden_key_prefix().as_bytes());
        cursor.seek(&prefix)?;

        // Skip rows with a further slash. They belong to a longer object key that happens to start with this prefix.
        while let Some((rest, value)) = entry_with_prefix(&*cursor, &prefix) {
            if !rest.contains(&b'/') {
                candidates.push(format::decode(value)?);
            }
            cursor.advance()?;
        }
    }

    Ok(candidates)
}

/// Whether a KMS key from another cell is missing from the account and should be saved. A key that was deliberately
/// deleted does not count as missing, unless its deletion had been cancelled.
pub fn is_kms_key_missing(view: &dyn StateReader, account: AccountId, key: &NamedKey) -> Result<bool, StoreError> {
    let deletion = restrictions::load_restriction_state(view, account, &grants::key_deletion_restriction(key))?;
    Ok(deletion.is_none_or(|entry| entry.is_lifted) && named_keys::key(account, key.id).get(view)?.is_none())
}

/// The retention and the legal hold of a version.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionLocks {
    /// `None` once the retention period has ended.
    pub retention: Option<Retention>,
    pub has_legal_hold: bool,
}

impl VersionLocks {
    pub fn from_attributes(attributes: &VersionAttributes, now: Timestamp) -> Self {
        Self {
            retention: attributes.retention.filter(|retention| retention.until > now),
            has_legal_hold: attributes.has_legal_hold,
        }
    }

    pub fn is_locked(self) -> bool {
        self != Self::default()
    }

    /// Whether these locks protect at least as long and as strictly as `other`.
    pub fn covers(self, other: Self) -> bool {
        (self.has_legal_hold || !other.has_legal_hold) && retention_covers(self.retention, other.retention)
    }

    /// Returns the weakest locks that cover both, or `None` if one retention is longer and the other has a stricter
    /// mode.
    pub fn union(self, other: Self) -> Option<Self> {
        let has_legal_hold = self.has_legal_hold || other.has_legal_hold;
        let candidates = [self.retention, other.retention].map(|retention| Self { retention, has_legal_hold });
        candidates.into_iter().find(|locks| locks.covers(self) && locks.covers(other))
    }
}

fn retention_covers(retention: Option<Retention>, other: Option<Retention>) -> bool {
    let Some(other) = other else { return true };
    retention.is_some_and(|retention| {
        retention.until >= other.until && (retention.mode == other.mode || retention.mode == RetentionMode::Compliance)
    })
}
