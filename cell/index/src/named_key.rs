//! Named keys, which are the KMS keys that a tenant manages, and their aliases. All of these records require data
//! format 10.

use super::{
    encryption::{EncryptionKeyKind, NamedKeyId},
    lifecycle::DayLength,
    record::Object,
    version::{RetentionMode, Tags},
};
use bulkhead_model::Timestamp;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedKey {
    pub id: NamedKeyId,
    pub created_at: Timestamp,
    pub description: String,
    pub state: KeyState,
    /// The key policy as the client sent it, with the unique ids of its users and roles added by
    /// [`bulkhead_policy::add_principal_ids`]. It was validated when it was stored.
    pub policy: String,
    pub tags: Tags,
    /// `None` while automatic rotation is off.
    pub rotation: Option<KeyRotation>,
    pub on_demand_rotation_count: u32,
    /// The key material of each version of the key, wrapped by the account's key. The last version encrypts new
    /// objects. No version is deleted before the key itself.
    pub wrapped_versions: Vec<Bytes>,
}

/// ```text
///  Enabled ◄──► Disabled ◄─cancel─┐
///     └────────────┴──────► PendingDeletion ──► (destroyed)
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyState {
    Enabled,
    Disabled,
    PendingDeletion(KeyDeletionSchedule),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyDeletionSchedule {
    /// The end of the waiting period.
    pub waiting_period_ends_at: Timestamp,
    /// The length of the waiting period.
    pub waiting_period_days: u32,
    /// The latest known end of a `COMPLIANCE` retention period among the object versions that are encrypted with this
    /// key. The key must not be destroyed before then, and such a period can never be shortened.
    pub locked_until: Option<Timestamp>,
}

impl KeyDeletionSchedule {
    /// The earliest time at which the key may be destroyed.
    pub fn earliest_deletion_time(self) -> Timestamp {
        self.locked_until.map_or(self.waiting_period_ends_at, |until| until.max(self.waiting_period_ends_at))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRotation {
    pub period_days: u32,
    /// When rotation was enabled, or when the last automatic rotation happened.
    pub period_started_at: Timestamp,
}

impl KeyRotation {
    pub fn next_due_at(self, day_length: DayLength) -> Timestamp {
        self.period_started_at.plus(day_length.duration() * self.period_days)
    }
}

/// An alternative name for a KMS key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyAlias {
    /// Begins with `alias/`.
    pub name: String,
    pub key_id: NamedKeyId,
    pub created_at: Timestamp,
    pub updated_at: Timestamp,
}

impl Object {
    /// Returns the KMS key that encrypts this version, and the end of the version's `COMPLIANCE` retention. Returns
    /// `None` unless the version has both.
    pub fn kms_key_and_compliance_retention_end(&self) -> Option<(NamedKeyId, Timestamp)> {
        let retention = self.attributes.retention.filter(|retention| retention.mode == RetentionMode::Compliance)?;
        Some((self.named_key_id()?, retention.until))
    }

    pub fn named_key_id(&self) -> Option<NamedKeyId> {
        match &self.encryption.as_ref()?.key_kind {
            EncryptionKeyKind::Named(key_ref) => Some(key_ref.key_id),
            EncryptionKeyKind::Account | EncryptionKeyKind::Customer { .. } => None,
        }
    }
}
