//! The record with which a directory recognises its own claims in the backup target.

use crate::directory::format::V14;
use bulkhead_model::{Timestamp, tagged_record};
use bulkhead_worker::backups::repository::TargetClaimId;
use serde::{Deserialize, Serialize};

/// ```text
///  Writer ─► OlderCopy ─► Detached     `backup detach` also applies to a writer,
///     ▲──────────┴───────────┘         and `backup take-over` leads back
/// ```
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum TargetRole {
    #[default]
    Writer,
    /// Another copy of this fleet has written to the target.
    OlderCopy,
    /// An operator has declared this fleet a test.
    Detached,
}

/// A period in which another copy of the fleet may have made changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MissedPeriod {
    pub since: Timestamp,
    pub until: Timestamp,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TargetClaims {
    pub role: TargetRole,
    /// The latest claims that were made or attempted in each of the latest targets, oldest first.
    pub by_location: Vec<(String, Vec<TargetClaimId>)>,
    /// Set until the accounts have been paused and have received the target's revocations.
    pub missed_period: Option<MissedPeriod>,
    /// Whether the directory has been recovered since its last claim, and may therefore have forgotten later ones.
    pub is_recovered: bool,
    /// Whether `missed_period` waits for revocations that cannot be decrypted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_unreadable_revocations: bool,
}

impl TargetClaims {
    pub const KEY: &'static [u8] = b"target-claims";

    pub fn ids(&self) -> impl Iterator<Item = TargetClaimId> {
        self.by_location.iter().flat_map(|(_, ids)| ids).copied()
    }

    pub fn is_known(&self, id: TargetClaimId) -> bool {
        self.ids().any(|known| known == id)
    }
}

tagged_record!(TargetClaims => "claims of the backup target", V14);
