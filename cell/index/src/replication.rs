//! Bucket replication: the rules, the status of a version, and the commands that store replicas. All functions are
//! pure.
//!
//! A version's status is stored in its own record, so it moves with its account. [`super::keys::replication`] indexes
//! the versions that await replication.

use super::{
    format::REPLICATION_MIN_FORMAT,
    lifecycle::{FilterInput, ObjectFilter},
    record::BucketId,
    sharing::BlobReferences,
    storage_class::StorageClass,
    version::{Tags, VersionAttributes, VersionId},
};
use bulkhead_model::{AccountId, Timestamp};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The replication configuration of a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicationConfig {
    /// The ARN of the role whose permissions are used for replication.
    pub role_arn: String,
    pub rules: Vec<ReplicationRule>,
}

/// A replication rule. Options that the client omitted are `None`, so that the rule can be returned as it was sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicationRule {
    pub id: String,
    pub priority: Option<u32>,
    pub is_enabled: bool,
    pub filter: ObjectFilter,
    /// Whether delete markers are replicated. Rules in version 1 of S3's replication schema do not specify this, and
    /// always replicate them.
    pub replicates_delete_markers: Option<bool>,
    /// Whether objects with SSE-KMS are replicated.
    pub replicates_kms_objects: Option<bool>,
    /// Whether the rule explicitly disables two options: first the replication of changes to replicas, and second the
    /// replication of existing objects.
    pub explicitly_disabled_options: (bool, bool),
    pub destination: ReplicationDestination,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicationDestination {
    pub bucket: String,
    /// The account that must own the destination bucket.
    pub expected_owner: Option<AccountId>,
    /// The KMS key that encrypts the replicas of SSE-KMS objects.
    pub kms_key: Option<String>,
    /// The storage class of replicas. `None` keeps the class of the source.
    #[serde(with = "crate::storage_class::numbered")]
    pub storage_class: Option<StorageClass>,
    /// Whether the rule has `AccessControlTranslation`. This has no effect, because the destination's owner always owns
    /// the replicas.
    pub overrides_owner: bool,
}

impl ReplicationDestination {
    /// Returns the oldest data format in which this destination can be stored.
    pub fn min_format(&self) -> u8 {
        self.storage_class.unwrap_or_default().min_format().max(REPLICATION_MIN_FORMAT)
    }
}

/// `x-amz-replication-status`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicationStatus {
    Pending,
    Completed,
    /// A destination has rejected the version. Replication will be retried.
    Failed,
    Replica,
    /// A replica whose legal hold was copied from its source, so the source may also remove the hold. Requires data
    /// format 14.
    ReplicaWithSourceLegalHold,
    /// A replica whose owner has changed its tags. `source_tags_digest` identifies the source's tags at that time. A
    /// source may resend an unchanged version, so the owner's tags are overwritten only if the source's tags no longer
    /// match the digest. Requires data format 15.
    RetaggedReplica {
        source_tags_digest: u64,
        has_source_legal_hold: bool,
    },
}

impl ReplicationStatus {
    pub fn for_replica(has_source_legal_hold: bool, source_tags_digest: Option<u64>) -> Self {
        match source_tags_digest {
            Some(source_tags_digest) => Self::RetaggedReplica { source_tags_digest, has_source_legal_hold },
            None if has_source_legal_hold => Self::ReplicaWithSourceLegalHold,
            None => Self::Replica,
        }
    }

    pub fn has_source_legal_hold(self) -> bool {
        matches!(self, Self::ReplicaWithSourceLegalHold | Self::RetaggedReplica { has_source_legal_hold: true, .. })
    }

    /// The digest of the source's tags, if the replica's owner has replaced them.
    pub fn source_tags_digest(self) -> Option<u64> {
        let Self::RetaggedReplica { source_tags_digest, .. } = self else { return None };
        Some(source_tags_digest)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Pending => "PENDING",
            Self::Completed => "COMPLETED",
            Self::Failed => "FAILED",
            Self::Replica | Self::ReplicaWithSourceLegalHold | Self::RetaggedReplica { .. } => "REPLICA",
        }
    }

    pub fn is_replica(self) -> bool {
        matches!(self, Self::Replica | Self::ReplicaWithSourceLegalHold | Self::RetaggedReplica { .. })
    }

    /// Whether any destination is still missing the version.
    pub fn awaits_replication(self) -> bool {
        matches!(self, Self::Pending | Self::Failed)
    }
}

/// The properties of a version that replication rules test.
#[derive(Debug, Clone, Copy)]
pub enum ReplicationCandidate<'s> {
    Object { filter_input: FilterInput<'s>, uses_kms_key: bool },
    DeleteMarker { key: &'s str },
}

impl<'s> ReplicationCandidate<'s> {
    pub fn object(key: &'s str, object: &'s super::record::Object) -> Self {
        let kind = object.encryption.as_ref().map(|encryption| &encryption.key_kind);
        let filter_input = FilterInput { key, len: object.len, tags: &object.attributes.tags };
        Self::Object {
            filter_input,
            uses_kms_key: matches!(kind, Some(super::encryption::EncryptionKeyKind::Named(_))),
        }
    }
}

impl ReplicationConfig {
    /// Returns the destinations of a version. For each destination bucket, the matching rule with the highest priority
    /// applies.
    pub fn destinations(&self, candidate: ReplicationCandidate<'_>) -> Vec<&ReplicationDestination> {
        let matches = |rule: &&ReplicationRule| match &candidate {
            ReplicationCandidate::Object { filter_input, .. } => rule.filter.matches(filter_input),
            ReplicationCandidate::DeleteMarker { key } => {
                !rule.filter.has_size_or_tag_condition() && rule.filter.matches_key(key)
            }
        };

        let mut rule_by_bucket = BTreeMap::<&str, &ReplicationRule>::new();
        for rule in self.rules.iter().filter(|rule| rule.is_enabled).filter(matches) {
            let best_rule = rule_by_bucket.entry(&rule.destination.bucket).or_insert(rule);
            if rule.priority > best_rule.priority {
                *best_rule = rule;
            }
        }

        let replicates = |rule: &&ReplicationRule| match candidate {
            ReplicationCandidate::Object { uses_kms_key, .. } => {
                !uses_kms_key || rule.replicates_kms_objects == Some(true)
            }
            ReplicationCandidate::DeleteMarker { .. } => rule.replicates_delete_markers != Some(false),
        };

        rule_by_bucket.into_values().filter(replicates).map(|rule| &rule.destination).collect()
    }
}

pub fn tags_digest(tags: &Tags) -> u64 {
    xxhash_rust::xxh3::xxh3_64(&postcard::to_vec(tags).expect("tags can always be serialized"))
}

/// Returns a hash of a version's mutable attributes, which changes when its tags, retention or legal hold change.
pub fn attributes_hash(attributes: &VersionAttributes) -> u64 {
    xxhash_rust::xxh3::xxh3_64(&postcard::to_vec(attributes).expect("attributes can always be serialized"))
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicationCommand {
    /// Stores a version that was created in another bucket or cell.
    StoreVersion { bucket: BucketId, key: String, version: IncomingVersion },
    /// Sets the status of versions, unless their [`attributes_hash`] has changed in the meantime.
    UpdateStatus { bucket: BucketId, versions: Vec<ReplicationStatusUpdate> },
    // The following commands require data format 14 or later.
    /// Creates the account's hidden bucket, unless it already exists. The bucket holds writes that had not reached the
    /// standby before a failover: see [`super::unsent`].
    CreateUnsentWritesBucket { account: bulkhead_model::AccountId },
    /// Moves a version from the hidden bucket into its original bucket. Does nothing if the hidden bucket no longer has
    /// it.
    MergeUnsentWrite { bucket: BucketId, unsent_key: String },
    /// Increments the account's [`LatestReplicationJob`], which invalidates the tickets of earlier jobs.
    StartJob { account: AccountId },
}

/// The number of an account's latest replication job in this cell. A worker whose ticket (temporary credential) has a
/// lower number is rejected.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LatestReplicationJob(pub u64);

/// A version that is received from another bucket, another cell or a backup. `object` is an encoded object record,
/// which already uses this cell's blob ids.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum IncomingVersion {
    ReplicaV13(crate::legacy::Replica),
    DeleteMarker(VersionId),
    /// An object from a backup. It becomes a new version, unless the key has been written since the restore started at
    /// `started_at`.
    Restored {
        object: Bytes,
        body: Option<Bytes>,
        started_at: Timestamp,
    },
    /// A replica. It keeps its version id and date, which determine its position in the key's history. If the version
    /// already exists, only its tags and locks are updated, and a legal hold that the bucket's owner has placed is
    /// kept. Requires data format 14.
    Replica {
        object: Bytes,
        body: Option<Bytes>,
    },
    /// A version that the account's former cell had not copied to the standby before a failover. It is stored in a
    /// hidden bucket. If it already exists, only its retention and legal hold are added. Requires data format 14.
    Unsent {
        object: Bytes,
        body: Option<Bytes>,
    },
    /// Like `Restored`, for an encrypted object that can reference existing blobs of its account. Requires data format
    /// 14.
    RestoredWithSharedBlobs {
        object: Bytes,
        references: BlobReferences,
        started_at: Timestamp,
    },
    /// Like `Restored`, or like `RestoredWithSharedBlobs` if it has `references`. Keeps the object's legal hold, and
    /// its retention unless that has ended. Requires data format 15.
    RestoredWithLocks {
        object: Bytes,
        body: Option<Bytes>,
        references: Option<BlobReferences>,
        started_at: Timestamp,
    },
    /// A replicated delete marker that has a foreign id. Requires data format 15.
    ImportedDeleteMarker(crate::version::Version),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicationStatusUpdate {
    pub key: String,
    pub version: VersionId,
    pub attributes_hash: u64,
    pub status: Option<ReplicationStatus>,
}
