//! Checks that the files of the audit log's backup form an unbroken chain.

use super::describe_entries;
use bulkhead_api::{AuditFile, AuditFileContents, AuditFinding, AuditFindingKind};
use bulkhead_model::{FleetId, Timestamp};
use bulkhead_worker::backups::repository::audit_file_path;

/// Receives the files in the order of their numbers.
#[derive(Default)]
pub struct ChainChecker {
    last_number: u64,
    /// The digest of the last file, unless that file is damaged.
    last_digest: Option<String>,
    /// The fleet and the last sequence number of the last intact file.
    last_entry: Option<(FleetId, u64)>,
    /// The findings since the last intact file.
    undated_findings: Vec<(AuditFindingKind, String)>,
    findings: Vec<AuditFinding>,
}

impl ChainChecker {
    pub fn add(&mut self, file: &AuditFile) {
        let expected_number = self.last_number + 1;
        let previous_digest = self.last_digest.take().filter(|_| file.number == expected_number);
        if file.number > expected_number {
            let first_path = audit_file_path(expected_number);
            let description = match file.number - 1 {
                last if last == expected_number => format!("{first_path} is missing"),
                last => format!("{first_path} to {} are missing", audit_file_path(last)),
            };
            self.report(AuditFindingKind::MissingFiles, description);
        }
        self.last_number = file.number;

        let path = audit_file_path(file.number);
        let Some(contents) = &file.contents else {
            return self.report(AuditFindingKind::DamagedFile, format!("{path} is damaged or forged"));
        };

        if previous_digest.is_some() && previous_digest != contents.previous_digest {
            let description = format!("{} is not the file that {path} continues", audit_file_path(file.number - 1));
            self.report(AuditFindingKind::ReplacedFile, description);
        }

        self.last_digest = Some(file.digest.clone());
        if !contents.is_disowned {
            self.check_sequence_numbers(contents);
            self.last_entry = Some((contents.fleet, contents.last_sequence));
        }
        self.date_findings(contents.written_at);
    }

    pub fn finish(mut self, now: Timestamp) -> Vec<AuditFinding> {
        self.date_findings(now);
        self.findings
    }

    fn check_sequence_numbers(&mut self, contents: &AuditFileContents) {
        // A fleet that takes over the target starts with its own first entry.
        let last_entry = self.last_entry.filter(|(fleet, _)| *fleet == contents.fleet);
        let last_sequence = last_entry.map_or(0, |(_, sequence)| sequence);

        if contents.first_sequence > last_sequence + 1 {
            let entries = describe_entries(last_sequence + 1, contents.first_sequence - 1);
            self.report(AuditFindingKind::NotBackedUp, format!("the backup lacks {entries}"));
        } else if contents.first_sequence <= last_sequence {
            let entries = describe_entries(contents.first_sequence, last_sequence);
            let description = format!(
                "the control plane lost {entries} and used the numbers again, as it does in a recovery; the backup has \
                 both"
            );
            self.report(AuditFindingKind::LostEntries, description);
        }
    }

    fn report(&mut self, kind: AuditFindingKind, description: String) {
        self.undated_findings.push((kind, description));
    }

    fn date_findings(&mut self, at: Timestamp) {
        let findings = self.undated_findings.drain(..);
        self.findings.extend(findings.map(|(kind, description)| AuditFinding { kind, at, description }));
    }
}
