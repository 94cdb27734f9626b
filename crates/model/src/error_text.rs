//! Translates error and status messages to codes. No other product code may branch on the wording of a message.
//!
//! A message must be translated if it comes from an error that has no code, or from another program. Some fields of the
//! API hold fixed identifiers as text, which are parsed here too. Other builds also match the constants here, so they
//! must not change.

use serde::{Deserialize, Serialize};

/// A cell's response to a request that gives an access key a secret from before `account rekey`.
pub const REVOKED_SECRET_MESSAGE: &str = "A rekey of the account has revoked this secret. Choose a new one.";
/// A cell's response to a declaration of a secret that somebody has taken out of use.
pub const WITHDRAWN_SECRET_MESSAGE: &str = "This secret was revoked or replaced by hand. Choose a new one.";

pub fn is_revoked_secret(message: &str) -> bool {
    [REVOKED_SECRET_MESSAGE, WITHDRAWN_SECRET_MESSAGE].iter().any(|text| message.contains(text.trim_end_matches('.')))
}

/// The end of the damage marker of a database that has diverged.
pub const DIVERGED_SUFFIX: &str = "had a different result on most other nodes";

pub fn is_divergence(damage_reason: &str) -> bool {
    damage_reason.ends_with(DIVERGED_SUFFIX)
}

/// Whether another S3 service's `400` for a plain GET says that the object needs its owner's key (SSE-C). Services have
/// no error code for that.
pub fn is_missing_customer_key(message: &str) -> bool {
    message.to_ascii_lowercase().contains("encrypt")
}

/// The cause of a failed transfer, for the causes that a caller acts on. The numbers are sent between processes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "u8", into = "u8")]
pub enum TransferErrorCode {
    /// Any other cause, including codes that only newer builds know.
    Other = 0,
    /// The node's build does not have this call.
    UnknownCall = 1,
    /// Another transfer has changed the account's copy since this transfer read the page of data that it is now
    /// importing.
    CopyChanged = 2,
    TicketRevoked = 3,
    /// No transfer worker runs in the account's allowed regions.
    NoWorker = 4,
}

impl From<u8> for TransferErrorCode {
    fn from(number: u8) -> Self {
        match number {
            1 => Self::UnknownCall,
            2 => Self::CopyChanged,
            3 => Self::TicketRevoked,
            4 => Self::NoWorker,
            _ => Self::Other,
        }
    }
}

impl From<TransferErrorCode> for u8 {
    fn from(code: TransferErrorCode) -> Self {
        code as Self
    }
}

/// The kind of an unsent change in a failover's record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnsentChangeKind {
    /// The current version of an object was written or deleted.
    Object,
    EncryptionKeyWritten,
    MessageWritten,
    Other,
}

impl UnsentChangeKind {
    pub fn from_text(text: &str) -> Self {
        match text {
            "object written" | "object deleted" => Self::Object,
            "encryption key written" => Self::EncryptionKeyWritten,
            "message written" => Self::MessageWritten,
            _ => Self::Other,
        }
    }
}

/// The cell or node that a health problem is about. The recorded cause of a service level breach begins with this
/// subject.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProblemSubject<'a> {
    Cell(&'a str),
    Node { cell: &'a str },
    Other,
}

impl<'a> ProblemSubject<'a> {
    /// The control plane's Raft state machine calls this on every replica, so the result for a given text must never
    /// change.
    pub fn from_text(text: &'a str) -> Self {
        match text.split_once(' ') {
            Some(("cell", cell)) => Self::Cell(cell),
            Some(("node", name)) => name.rsplit_once('-').map_or(Self::Other, |(cell, _)| Self::Node { cell }),
            Some(_) | None => Self::Other,
        }
    }
}

/// Splits an API error of the form "FIELD is PROBLEM" into the field and the problem.
pub fn split_invalid_field_error(message: &str) -> Option<(&str, &str)> {
    message.split_once(" is ").filter(|(field, _)| !field.contains(' '))
}

/// Whether `terraform apply` failed because another run changed the state. Its exit code is 1 for every error.
pub fn is_stale_terraform_plan(output: &str) -> bool {
    output.contains("plan is stale")
}

/// Whether an I/O error of RocksDB is `EIO`. RocksDB gives the error number only as text.
pub fn is_rocksdb_eio(message: &str) -> bool {
    message.ends_with("Input/output error")
}

// The tests spell out the texts of released builds, so that they fail if a constant changes.
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_keep_their_numbers_and_unknown_numbers_mean_other() {
        use TransferErrorCode::{CopyChanged, NoWorker, Other, TicketRevoked, UnknownCall};

        for (number, code) in (0..).zip([Other, UnknownCall, CopyChanged, TicketRevoked, NoWorker]) {
            assert_eq!(u8::from(code), number);
            assert_eq!(TransferErrorCode::from(number), code);
        }
        assert_eq!(TransferErrorCode::from(200), Other);
    }

    #[test]
    fn unsent_changes_are_translated() {
        for (text, kind) in [
            ("object written", UnsentChangeKind::Object),
            ("object deleted", UnsentChangeKind::Object),
            ("encryption key written", UnsentChangeKind::EncryptionKeyWritten),
            ("message written", UnsentChangeKind::MessageWritten),
            ("message received", UnsentChangeKind::Other),
            ("version written", UnsentChangeKind::Other),
        ] {
            assert_eq!(UnsentChangeKind::from_text(text), kind, "{text}");
        }
    }

    #[test]
    fn problem_subjects_are_translated() {
        for (text, subject) in [
            ("cell eu-1", ProblemSubject::Cell("eu-1")),
            ("node eu-1-3", ProblemSubject::Node { cell: "eu-1" }),
            ("node 3", ProblemSubject::Other),
            ("router 192.0.2.1:9000", ProblemSubject::Other),
        ] {
            assert_eq!(ProblemSubject::from_text(text), subject, "{text}");
        }
    }

    #[test]
    fn invalid_field_error_must_start_with_single_word() {
        assert_eq!(split_invalid_field_error("quota.bytes is too large"), Some(("quota.bytes", "too large")));
        assert_eq!(split_invalid_field_error("the quota is too large"), None);
    }

    #[test]
    fn errors_of_other_programs_are_translated() {
        assert!(is_stale_terraform_plan("Error: Saved plan is stale / The given plan file can no longer be applied"));
        assert!(!is_stale_terraform_plan("Error: Error acquiring the state lock"));

        assert!(is_rocksdb_eio("IO error: While pread offset 0 len 53: 000009.sst: Input/output error"));
        assert!(!is_rocksdb_eio("IO error: While appending to file: 000009.sst: No space left on device"));
    }
}
