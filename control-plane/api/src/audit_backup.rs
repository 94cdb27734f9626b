//! The backup of the audit log: its files in the backup target, and the result of verifying them.

use crate::AuditEntry;
use bulkhead_model::{FleetId, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Some audit files, in the order of their numbers. A page without files is the last.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditFilePage {
    /// The fleet that responds.
    pub fleet: FleetId,
    pub now: Timestamp,
    pub files: Vec<AuditFile>,
}

/// A file in the backup target with consecutive entries of the audit log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditFile {
    /// Files are numbered consecutively from 1.
    pub number: u64,
    /// The SHA-256 of the stored file, in hexadecimal.
    pub digest: String,
    /// Absent if the file is damaged, or was not written with the backup key.
    pub contents: Option<AuditFileContents>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditFileContents {
    /// The fleet that wrote the file.
    pub fleet: FleetId,
    pub written_at: Timestamp,
    /// The digest of the file before this one.
    pub previous_digest: Option<String>,
    /// The sequence numbers of the file's first and last entry.
    pub first_sequence: u64,
    pub last_sequence: u64,
    /// The entries that match the request's filters.
    pub entries: Vec<AuditEntry>,
    /// Whether a test copy of the fleet wrote the file, whose entries therefore do not count.
    #[serde(default)]
    pub is_disowned: bool,
}

/// A gap or a sign of tampering in the audit log or its backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditFinding {
    pub kind: AuditFindingKind,
    /// When the next intact file was written, or the time of the verification if there is none.
    pub at: Timestamp,
    pub description: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AuditFindingKind {
    MissingFiles,
    DamagedFile,
    /// A file was written with the backup key, but is not the one that the next file refers to.
    ReplacedFile,
    /// Entries are missing from the backup.
    NotBackedUp,
    /// The control plane has lost entries that the backup has.
    LostEntries,
    /// The control plane has other entries than the backup under the same numbers.
    ChangedEntries,
}

/// The result of `bulkhead audit --verify`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditVerification {
    pub findings: Vec<AuditFinding>,
    /// The number of the control plane's entries that agree with their backup.
    pub verified_entries: u64,
    /// The number of verified entries whose records have fields on only one side.
    pub entries_with_other_fields: u64,
    /// The number of entries that are newer than the backup.
    pub pending_entries: u64,
}

/// The result of `bulkhead audit --from-backup`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackedUpAuditEntries {
    pub entries: Vec<AuditEntry>,
    pub findings: Vec<AuditFinding>,
}
