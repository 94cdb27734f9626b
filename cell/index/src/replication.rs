//! Replication by bucket: the rules, the status of a version, and the commands that store replicas. Pure.
//!
//! A version's status is in its own record, so it goes wherever its account goes. [`super::keys::queues`] is an index of those that wait.

use super::{
    format::FORMAT_OF_REPLICAS,
    lifecycle::{Filter, Subject},
    record::BucketId,
    sharing::References,
    storage_class::StorageClass,
    version::{Marks, Tags, VersionId},
};
use bulkhead_model::{AccountId, Timestamp};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The replication configuration of a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replication {
    /// The ARN of the role whose permissions count.
    pub role: String,
    pub rules: Vec<Rule>,
}

/// Options are `None` if the client has left them out, so that it gets back what it stated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    pub id: String,
    pub priority: Option<u32>,
    pub is_enabled: bool,
    pub filter: Filter,
    /// Whether delete markers are replicated. Rules of the first version say nothing, and replicate them.
    pub markers: Option<bool>,
    /// Whether objects with SSE-KMS are replicated.
    pub named_keys: Option<bool>,
    /// The rule says that changes of replicas, and existing objects, are not replicated.
    pub disables: (bool, bool),
    pub destination: Destination,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Destination {
    pub bucket: String,
    /// The owner that the bucket must have.
    pub account: Option<AccountId>,
    /// The named key for replicas of objects with SSE-KMS.
    pub key: Option<String>,
    /// The storage class of replicas. `None` keeps the class of the source.
    #[serde(with = "crate::storage_class::numbered")]
    pub class: Option<StorageClass>,
    /// The rule gives replicas to the destination's owner, who gets them anyway.
    pub names_owner: bool,
}

impl Destination {
    /// The oldest format that can express the destination.
    pub fn format(&self) -> u8 {
        self.class.unwrap_or_default().format().max(FORMAT_OF_REPLICAS)
    }
}

/// `x-amz-replication-status`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Status {
    Pending,
    Completed,
    /// A destination has refused the version. It is tried again.
    Failed,
    Replica,
    /// A replica whose legal hold was placed by its source, which may therefore remove it. Needs format 14.
    HeldReplica,
    /// A replica whose owner has changed its tags. They stay until the source has other tags than those with the digest
    /// `source_tags`, because a source also sends unchanged versions again. Needs format 15.
    RetaggedReplica {
        source_tags: u64,
        is_held_by_source: bool,
    },
}

impl Status {
    pub fn of_replica(is_held_by_source: bool, source_tags: Option<u64>) -> Self {
        match source_tags {
            Some(source_tags) => Self::RetaggedReplica { source_tags, is_held_by_source },
            None if is_held_by_source => Self::HeldReplica,
            None => Self::Replica,
        }
    }

    pub fn is_held_by_source(self) -> bool {
        matches!(self, Self::HeldReplica | Self::RetaggedReplica { is_held_by_source: true, .. })
    }

    /// The digest of the source's tags, if the replica's owner has replaced them.
    pub fn source_tags(self) -> Option<u64> {
        let Self::RetaggedReplica { source_tags, .. } = self else { return None };
        Some(source_tags)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Pending => "PENDING",
            Self::Completed => "COMPLETED",
            Self::Failed => "FAILED",
            Self::Replica | Self::HeldReplica | Self::RetaggedReplica { .. } => "REPLICA",
        }
    }

    pub fn is_replica(self) -> bool {
        matches!(self, Self::Replica | Self::HeldReplica | Self::RetaggedReplica { .. })
    }

    /// Whether some destination still lacks the version.
    pub fn waits(self) -> bool {
        matches!(self, Self::Pending | Self::Failed)
    }
}

/// A version as rules see it.
#[derive(Debug, Clone, Copy)]
pub enum Selected<'s> {
    Object { subject: Subject<'s>, has_named_key: bool },
    Marker { key: &'s str },
}

impl<'s> Selected<'s> {
    pub fn object(key: &'s str, object: &'s super::record::Object) -> Self {
        let kind = object.encryption.as_ref().map(|encryption| &encryption.kind);
        let subject = Subject { key, len: object.len, tags: &object.marks.tags };
        Self::Object { subject, has_named_key: matches!(kind, Some(super::encryption::KeyKind::Named(_))) }
    }
}

impl Replication {
    /// Where a version goes. For each bucket the matching rule with the highest priority decides.
    pub fn destinations(&self, version: Selected<'_>) -> Vec<&Destination> {
        let matches = |rule: &&Rule| match &version {
            Selected::Object { subject, .. } => rule.filter.selects(subject),
            Selected::Marker { key } => !rule.filter.needs_object() && rule.filter.selects_key(key),
        };
        let mut deciding = BTreeMap::<&str, &Rule>::new();
        for rule in self.rules.iter().filter(|rule| rule.is_enabled).filter(matches) {
            let known = deciding.entry(&rule.destination.bucket).or_insert(rule);
            if rule.priority > known.priority {
                *known = rule;
            }
        }
        let replicates = |rule: &&Rule| match version {
            Selected::Object { has_named_key, .. } => !has_named_key || rule.named_keys == Some(true),
            Selected::Marker { .. } => rule.markers != Some(false),
        };
        deciding.into_values().filter(replicates).map(|rule| &rule.destination).collect()
    }
}

pub fn tags_digest(tags: &Tags) -> u64 {
    xxhash_rust::xxh3::xxh3_64(&postcard::to_stdvec(tags).expect("plain data"))
}

/// Tells a version from the same one with other tags or locks.
pub fn revision(marks: &Marks) -> u64 {
    xxhash_rust::xxh3::xxh3_64(&postcard::to_stdvec(marks).expect("plain data"))
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicationCommand {
    /// Stores a version that was made elsewhere.
    Receive { bucket: BucketId, key: String, version: Received },
    /// Sets the status of versions, unless their revision is another by now.
    Settle { bucket: BucketId, versions: Vec<Settlement> },
    // From here on: format 14.
    /// Creates the account's hidden bucket ([`super::unsent`]), unless it has one.
    OpenUnsent { account: bulkhead_model::AccountId },
    /// Moves a version from that hidden bucket into its own. Does nothing if it is not kept any more.
    MergeUnsent { bucket: BucketId, id: String },
    /// Increments the account's [`LatestJob`].
    BeginJob { account: AccountId },
}

/// The number of an account's latest replication job in this cell. Tickets with a lower number are refused.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LatestJob(pub u64);

/// Objects are in their stored format, with this cell's ids of blobs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Received {
    /// Keeps its id and date, and takes its place in the key's history by them. If it is there already, only its tags and locks change.
    Replica {
        object: Bytes,
        body: Option<Bytes>,
    },
    Marker(VersionId),
    /// From a backup. Becomes a new version, unless the key was written at `began` or later.
    Restored {
        object: Bytes,
        body: Option<Bytes>,
        began: Timestamp,
    },
    /// Like `Replica`, but keeps a legal hold that the bucket's owner has placed. Needs format 14.
    Version {
        object: Bytes,
        body: Option<Bytes>,
    },
    /// From a deposed cell, for a hidden bucket. If it is there already, only its locks are added. Needs format 14.
    Unsent {
        object: Bytes,
        body: Option<Bytes>,
    },
    /// Like `Restored`, for an encrypted object that can reference existing blobs of its account. Needs format 14.
    RestoredShared {
        object: Bytes,
        references: References,
        began: Timestamp,
    },
    /// Like `Restored`, or like `RestoredShared` if it has `references`. Keeps the object's legal hold, and its retention
    /// unless that has ended. Needs format 15.
    RestoredWithLocks {
        object: Bytes,
        body: Option<Bytes>,
        references: Option<References>,
        began: Timestamp,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settlement {
    pub key: String,
    pub version: VersionId,
    pub revision: u64,
    pub status: Option<Status>,
}
