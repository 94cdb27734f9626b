//! An account's undo log, which has the previous values of recent changes, and the rewind that uses it to return the
//! account to an earlier time.

use crate::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The maximum retention period of an undo log, in days.
pub const UNDO_DAYS_MAX: u16 = 90;

/// How far back an account can be rewound, and how much space its undo log uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "UndoLog")]
pub struct UndoLogStatus {
    pub days: u16,
    /// Whether `days` comes from the setting `cell.undo-days`.
    pub is_default: bool,
    /// The earliest time to which the account can be rewound; `None` without an undo log.
    pub earliest: Option<Timestamp>,
    /// When records were last deleted before they expired, to free space.
    pub shortened_at: Option<Timestamp>,
    /// Whether the log still covers less than `days` for that reason.
    #[serde(default)]
    pub is_shortened: bool,
    /// The size of the objects that are kept only because the undo log refers to them.
    pub bytes: u64,
    pub records: u64,
    /// The last rewind in this cell.
    #[serde(rename = "restore")]
    pub rewind: Option<RewindStatus>,
    /// The buckets that have their own retention period, or from whose history objects were erased.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub buckets: Vec<BucketHistoryStatus>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BucketHistoryStatus {
    pub bucket: String,
    /// `None` if the bucket follows the account's retention period.
    pub days: Option<u16>,
    /// The number of keys and prefixes that were erased during the period that the undo log covers.
    pub erasures: usize,
    /// Whether records are still being deleted. They can no longer be read.
    pub is_deleting: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetBucketUndoDays {
    pub bucket: String,
    /// 0 keeps no history of the bucket's objects. `None` follows the account's retention period.
    pub days: Option<u16>,
}

/// Erases the overwritten and deleted objects of one key or prefix from the undo log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct EraseHistory {
    pub bucket: String,
    pub key: String,
    /// Selects every key that begins with `key`.
    #[serde(default)]
    pub is_prefix: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetUndoDays {
    /// 0 deletes the undo log. `None` follows the setting `cell.undo-days`.
    pub days: Option<u16>,
}

/// The time to rewind to, and the part of the account to rewind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RewindTarget {
    pub at: Timestamp,
    /// `None` selects every bucket, and the account's users, groups, roles and policies.
    #[serde(default)]
    pub bucket: Option<String>,
    /// Only objects whose keys begin with this, and no settings. Needs a bucket.
    #[serde(default)]
    pub prefix: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BeginRewind {
    pub target: RewindTarget,
    /// Any number that differs from the id of the last rewind. A retry with the same id does not start another rewind.
    pub id: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RewindStatus {
    pub id: u32,
    pub target: RewindTarget,
    /// When the rewind started. A second rewind to this time undoes it.
    #[serde(rename = "began")]
    pub started_at: Timestamp,
    #[serde(rename = "ended")]
    pub finished_at: Option<Timestamp>,
    pub counts: RewindCounts,
    /// The first items that could not be rewound, each with the reason.
    pub failures: Vec<String>,
    /// An operator has stopped the rewind. The first entry of `failures` reports its progress at that time.
    #[serde(default)]
    pub cancelled: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CancelRewind {
    /// The [`RewindStatus::id`] of the rewind to cancel.
    pub id: u32,
}

/// The actions, such as lifecycle rules and replication, that a rewind or a forced failover has paused in an account
/// until an operator confirms them. Also lists the KMS keys that are pending deletion, and warnings about changes that
/// the rewind or failover may have lost.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Timers")]
pub struct PausedActions {
    pub paused_rules: Vec<PausedLifecycleRules>,
    pub key_deletions: Vec<KeyDeletion>,
    /// The replication rules and webhooks that send nothing until they are confirmed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "paused_deliveries")]
    pub paused_replication_and_webhooks: Vec<String>,
    /// The resources that were restored without some of their permissions, because the tenant had withdrawn those
    /// permissions in the meantime.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub withdrawn_access: Vec<String>,
    /// The keys among `key_deletions` that are not destroyed until they are confirmed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub paused_key_deletions: Vec<String>,
    /// The object ACLs and object tags that may be outdated, and therefore grant no access until they are confirmed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub paused_object_access: Vec<String>,
    /// The buckets in which a change of the default KMS key, or of an object's key or lock, may have been undone.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "outdated_protection")]
    pub outdated_keys_or_locks: Vec<String>,
    /// The access keys that were revoked or restricted, but whose cell learned of it only after the account was back in
    /// service.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "late_revocations")]
    pub keys_revoked_late: Vec<String>,
    /// The backups that may have writes which the account has lost.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub newer_backups: Vec<String>,
}

/// The lifecycle rules of a bucket that delete nothing until they are confirmed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "PausedRules")]
pub struct PausedLifecycleRules {
    pub bucket: String,
    pub count: u64,
    /// The ids of the first few paused rules.
    pub rules: Vec<String>,
}

/// A KMS key that is pending deletion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeyDeletion {
    pub key: String,
    /// The earliest time at which the key is destroyed.
    pub at: Timestamp,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ConfirmRules")]
pub struct ResumePausedActions {
    /// `None` selects every bucket of the account.
    #[serde(default)]
    pub bucket: Option<String>,
    /// Also grant the permissions in [`PausedActions::withdrawn_access`] again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restore_access: bool,
    /// Confirms only the paused ACLs and tags of objects, so that they grant access again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "object_access")]
    pub object_access_only: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RewindCounts {
    /// The number of object keys whose current state was compared with their state at the target time.
    pub compared: u64,
    /// Objects that are restored, or whose earlier contents, headers or tags are restored.
    pub restored: u64,
    /// Objects that are deleted because they did not exist at the target time.
    pub deleted: u64,
    /// Buckets that are restored, or get their earlier settings.
    pub buckets: u64,
    /// The number of users, groups, roles, policies and identity providers that are changed.
    pub identities: u64,
    pub failed: u64,
}

/// Requests one page of the changes that a rewind would make.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "AskRewindPlan")]
pub struct RewindPlanRequest {
    pub target: RewindTarget,
    /// The [`RewindPlan::next`] value of the previous page.
    #[serde(default)]
    pub from: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RewindPlan {
    pub changes: Vec<PlannedChange>,
    /// The number of object keys that were examined for this page.
    pub compared: u64,
    /// `None` on the last page.
    pub next: Option<String>,
    /// The objects that would stay as they are, because their history was erased or not kept. Only on the first page.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub without_history: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PlannedChange {
    pub effect: RewindEffect,
    /// `object`, `bucket`, `paused lifecycle rule`, `user`, `group`, `role`, `policy` or `identity provider`.
    pub kind: String,
    /// `BUCKET/KEY` for an object, and `BUCKET/ID` for a lifecycle rule.
    pub name: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(rename = "Effect")]
pub enum RewindEffect {
    #[serde(rename = "bring-back")]
    Recreate,
    Revert,
    Delete,
}
