//! Checks the control plane's audit log for gaps, and compares it with its backup.

use super::{
    comparison::{Agreement, compare_entries},
    describe_entries,
};
use crate::limits::{AUDIT_ENTRIES_KEPT, backups::AUDIT_BACKUP_DELAY_MAX};
use bulkhead_api::{AuditEntry, AuditFileContents, AuditFinding, AuditFindingKind, AuditVerification};
use bulkhead_model::Timestamp;
use std::collections::BTreeMap;

/// Receives this fleet's intact files in the order of their numbers.
pub struct LogChecker {
    /// The control plane's entries, each with the closest agreement with any backed-up entry of the same number.
    entries: BTreeMap<u64, (AuditEntry, Option<Agreement>)>,
    last_backed_up: Option<u64>,
}

impl LogChecker {
    pub fn new(entries: Vec<AuditEntry>) -> Self {
        let entries = entries.into_iter().map(|entry| (entry.sequence, (entry, None))).collect();
        Self { entries, last_backed_up: None }
    }

    pub fn add(&mut self, file: &AuditFileContents) {
        self.last_backed_up = Some(file.last_sequence);
        for backed_up in &file.entries {
            if let Some((entry, closest)) = self.entries.get_mut(&backed_up.sequence) {
                let agreement = compare_entries(entry, backed_up);
                *closest = Some(closest.map_or(agreement, |closest| closest.min(agreement)));
            }
        }
    }

    /// `newest_sequence` is the number of the control plane's newest entry after all files were read.
    pub fn finish(mut self, newest_sequence: u64, now: Timestamp) -> AuditVerification {
        let first_kept = newest_sequence.saturating_sub(AUDIT_ENTRIES_KEPT) + 1;
        self.entries = self.entries.split_off(&first_kept);
        let last_backed_up = self.last_backed_up.unwrap_or(0);

        let mut findings = Vec::new();
        let mut report = |kind, description| findings.push(AuditFinding { kind, at: now, description });

        let last_read = self.entries.keys().next_back().copied().unwrap_or(0);
        let holes = (first_kept..=last_read).filter(|sequence| !self.entries.contains_key(sequence));
        let lost_tail = (newest_sequence < last_backed_up).then_some((newest_sequence + 1, last_backed_up));
        for (first, last) in to_ranges(holes).into_iter().chain(lost_tail) {
            let entries = describe_entries(first, last);
            report(AuditFindingKind::LostEntries, format!("the control plane lacks {entries}"));
        }

        for (first, last) in to_ranges(self.sequences_with(Agreement::Different)) {
            let entries = describe_entries(first, last);
            report(AuditFindingKind::ChangedEntries, format!("the control plane and the backup differ in {entries}"));
        }

        // Entries that are missing before the end of the backup are a finding of the chain.
        let pending: Vec<_> = self.entries.range(last_backed_up + 1..).map(|(_, (entry, _))| entry).collect();
        if let Some((oldest, newest)) = pending.first().zip(pending.last())
            && (self.last_backed_up.is_none() || oldest.at.plus(AUDIT_BACKUP_DELAY_MAX) < now)
        {
            let entries = describe_entries(oldest.sequence, newest.sequence);
            let description = format!("the backup does not have {entries} yet; see `bulkhead health`");
            report(AuditFindingKind::NotBackedUp, description);
        }

        let entries_with_other_fields = self.sequences_with(Agreement::OtherFields).count() as u64;
        AuditVerification {
            findings,
            verified_entries: self.sequences_with(Agreement::Equal).count() as u64 + entries_with_other_fields,
            entries_with_other_fields,
            pending_entries: pending.len() as u64,
        }
    }

    fn sequences_with(&self, agreement: Agreement) -> impl Iterator<Item = u64> {
        self.entries.iter().filter(move |(_, (_, closest))| *closest == Some(agreement)).map(|(sequence, _)| *sequence)
    }
}

/// Joins ascending numbers into inclusive ranges.
fn to_ranges(numbers: impl Iterator<Item = u64>) -> Vec<(u64, u64)> {
    let mut ranges: Vec<(u64, u64)> = Vec::new();
    for number in numbers {
        match ranges.last_mut() {
            Some((_, last)) if *last + 1 == number => *last = number,
            Some(_) | None => ranges.push((number, number)),
        }
    }
    ranges
}
