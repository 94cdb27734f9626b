//! Named keys, which are the KMS keys that a tenant manages, and their aliases. All of these records require data
//! format 10.

use super::{
    encryption::{KeyKind, NamedKeyId},
    lifecycle::Day,
    record::Object,
    version::{RetentionMode, Tags},
};
use bulkhead_model::Timestamp;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedKey {
    pub id: NamedKeyId,
    pub created: Timestamp,
    pub description: String,
    pub state: KeyState,
    /// The key policy as the client sent it, with the unique ids of its users and roles added by
    /// [`bulkhead_policy::with_ids`]. It was validated when it was stored.
    pub policy: String,
    pub tags: Tags,
    /// `None` while automatic rotation is off.
    pub rotation: Option<Rotation>,
    pub rotations_on_demand: u32,
    /// The secret of each version, wrapped by the account's key. The last one encrypts new objects. No version is
    /// deleted before the key itself.
    pub versions: Vec<Bytes>,
}

/// ```text
///  Enabled ◄──► Disabled ◄─cancel─┐
///     └────────────┴──────► PendingDeletion ──► (destroyed)
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyState {
    Enabled,
    Disabled,
    PendingDeletion(Deletion),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deletion {
    /// The end of the waiting period.
    pub waiting_ends_at: Timestamp,
    /// The length of the waiting period.
    pub days: u32,
    /// The latest known end of a `COMPLIANCE` retention period among the object versions that are encrypted with this
    /// key. The key must not be destroyed before then, and such a period can never be shortened.
    pub locked_until: Option<Timestamp>,
}

impl Deletion {
    /// The earliest time at which the key may be destroyed.
    pub fn due_at(self) -> Timestamp {
        self.locked_until.map_or(self.waiting_ends_at, |until| until.max(self.waiting_ends_at))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    pub days: u32,
    /// When rotation was enabled, or when the last automatic rotation happened.
    pub since: Timestamp,
}

impl Rotation {
    pub fn next_due_at(self, day: Day) -> Timestamp {
        self.since.plus(day.length() * self.days)
    }
}

/// An alternative name for a KMS key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alias {
    /// Begins with `alias/`.
    pub name: String,
    pub key: NamedKeyId,
    pub created: Timestamp,
    pub updated: Timestamp,
}

impl Object {
    /// Returns the KMS key that encrypts this version, and the end of the version's `COMPLIANCE` retention. Returns
    /// `None` unless the version has both.
    pub fn locked_key(&self) -> Option<(NamedKeyId, Timestamp)> {
        let retention = self.attributes.retention.filter(|retention| retention.mode == RetentionMode::Compliance)?;
        Some((self.named_key()?, retention.until))
    }

    pub fn named_key(&self) -> Option<NamedKeyId> {
        match &self.encryption.as_ref()?.kind {
            KeyKind::Named(key_use) => Some(key_use.key),
            KeyKind::Account | KeyKind::Customer { .. } => None,
        }
    }
}
