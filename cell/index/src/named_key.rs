//! Named keys of an account and their aliases, as KMS shows them. All of it needs format 10.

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
    /// As the client sent it, but with unique ids ([`bulkhead_policy::with_ids`]). It was valid then.
    pub policy: String,
    pub tags: Tags,
    /// `None` while automatic rotation is off.
    pub rotation: Option<Rotation>,
    pub rotations_on_demand: u32,
    /// The secret of each version, wrapped by the account's key. The last one encrypts new objects. None is dropped before the key is.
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
    pub at: Timestamp,
    /// The length of the waiting period.
    pub days: u32,
    /// The latest known end of a `COMPLIANCE` retention of a version that needs the key. Such a retention never gets shorter.
    pub locked_until: Option<Timestamp>,
}

impl Deletion {
    /// The earliest time at which the key may be destroyed.
    pub fn due(self) -> Timestamp {
        self.locked_until.map_or(self.at, |until| until.max(self.at))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    pub days: u32,
    /// When rotation was switched on, or the last automatic one was made.
    pub since: Timestamp,
}

impl Rotation {
    pub fn next(self, day: Day) -> Timestamp {
        self.since.plus(day.length() * self.days)
    }
}

/// Another name of a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alias {
    /// Begins with `alias/`.
    pub name: String,
    pub key: NamedKeyId,
    pub created: Timestamp,
    pub updated: Timestamp,
}

impl Object {
    /// The named key that this version needs, and the end of its `COMPLIANCE` retention. `None` unless it has both.
    pub fn locked_key(&self) -> Option<(NamedKeyId, Timestamp)> {
        let retention = self.marks.retention.filter(|retention| retention.mode == RetentionMode::Compliance)?;
        Some((self.named_key()?, retention.until))
    }

    pub fn named_key(&self) -> Option<NamedKeyId> {
        match &self.encryption.as_ref()?.kind {
            KeyKind::Named(named) => Some(named.key),
            KeyKind::Account | KeyKind::Customer { .. } => None,
        }
    }
}
