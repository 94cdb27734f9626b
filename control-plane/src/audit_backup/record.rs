//! The contents of an audit file. `docs/reference/backup-format.md` describes them, and every later build must read
//! them.

use crate::directory::record::AuditRecord;
use bulkhead_model::{FleetId, Timestamp};
use bulkhead_worker::backups::repository::RawAuditFile;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditFileRecord {
    pub fleet: FleetId,
    pub written_at: Timestamp,
    pub previous_digest: Option<String>,
    /// The sequence number of the first entry. The others follow consecutively.
    pub first_sequence: u64,
    /// Never empty.
    pub entries: Vec<AuditRecord>,
    /// The number of the target's claim under which the file was written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim: Option<u32>,
}

impl AuditFileRecord {
    /// Returns `None` if the file is damaged.
    pub fn decode(file: &RawAuditFile) -> Option<Self> {
        serde_json::from_slice(file.plaintext.as_ref()?).ok()
    }

    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("plain data")
    }

    pub fn last_sequence(&self) -> u64 {
        self.first_sequence + self.entries.len() as u64 - 1
    }
}
