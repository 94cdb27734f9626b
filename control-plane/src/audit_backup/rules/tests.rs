//! Tests of the findings for backups and logs that were tampered with.

use super::{chain::ChainChecker, log::LogChecker};
use crate::limits::{AUDIT_ENTRIES_KEPT, backups::AUDIT_BACKUP_DELAY_MAX};
use bulkhead_api::{AuditEntry, AuditFile, AuditFileContents, AuditFinding, AuditVerification};
use bulkhead_model::{FleetId, Timestamp};
use std::ops::RangeInclusive;

const NOW: Timestamp = Timestamp(1_000);

fn entries(sequences: RangeInclusive<u64>) -> Vec<AuditEntry> {
    let entry = |sequence| AuditEntry {
        sequence,
        at: Timestamp(0),
        author: "admin".into(),
        action: "SetQuota".into(),
        command: String::new(),
        target: format!("account {sequence}"),
        before: None,
        after: Some(r#"{"quota":{"bytes":1}}"#.into()),
    };
    sequences.map(entry).collect()
}

/// An intact file that continues the file before it.
fn file(number: u64, sequences: RangeInclusive<u64>) -> AuditFile {
    let contents = AuditFileContents {
        is_disowned: false,
        fleet: FleetId(1),
        written_at: Timestamp(number),
        previous_digest: (number > 1).then(|| format!("digest {}", number - 1)),
        first_sequence: *sequences.start(),
        last_sequence: *sequences.end(),
        entries: entries(sequences),
    };
    AuditFile { number, digest: format!("digest {number}"), contents: Some(contents) }
}

fn check_chain(files: &[AuditFile]) -> Vec<AuditFinding> {
    let mut checker = ChainChecker::default();
    files.iter().for_each(|file| checker.add(file));
    checker.finish(NOW)
}

fn check_log(log: Vec<AuditEntry>, files: &[AuditFile], now: Timestamp) -> AuditVerification {
    let newest_sequence = log.last().map_or(0, |entry| entry.sequence);
    let mut checker = LogChecker::new(log);
    files.iter().filter_map(|file| file.contents.as_ref()).for_each(|contents| checker.add(contents));
    checker.finish(newest_sequence, now)
}

fn descriptions(findings: &[AuditFinding]) -> Vec<&str> {
    findings.iter().map(|finding| finding.description.as_str()).collect()
}

#[test]
fn intact_log_and_backup_have_no_findings() {
    let files = [file(1, 1..=3), file(2, 4..=4)];
    assert_eq!(check_chain(&files), []);

    let expected = AuditVerification { verified_entries: 4, pending_entries: 2, ..AuditVerification::default() };
    assert_eq!(check_log(entries(1..=6), &files, NOW), expected);
}

#[test]
fn removed_files_are_reported_with_the_time_of_the_next_file() {
    let findings = check_chain(&[file(2, 4..=4), file(5, 9..=9)]);
    assert_eq!(
        descriptions(&findings),
        [
            "audit/000000/000000001.log is missing",
            "the backup lacks entries 1 to 3",
            "audit/000000/000000003.log to audit/000000/000000004.log are missing",
            "the backup lacks entries 5 to 8",
        ]
    );
    assert_eq!(findings.iter().map(|finding| finding.at.0).collect::<Vec<_>>(), [2, 2, 5, 5]);
}

#[test]
fn damaged_last_file_is_reported_with_the_current_time() {
    let findings = check_chain(&[file(1, 1..=3), AuditFile { contents: None, ..file(2, 4..=4) }]);
    assert_eq!(descriptions(&findings), ["audit/000000/000000002.log is damaged or forged"]);
    assert_eq!(findings[0].at, NOW);
}

#[test]
fn authentic_file_from_another_chain_is_reported() {
    let other = AuditFile { digest: "other".into(), ..file(2, 4..=4) };
    assert_eq!(
        descriptions(&check_chain(&[file(1, 1..=3), other, file(3, 5..=5)])),
        ["audit/000000/000000002.log is not the file that audit/000000/000000003.log continues"]
    );
}

#[test]
fn numbers_that_were_used_again_are_reported_once() {
    let mut after_recovery = file(2, 3..=5);
    let new_entries = &mut after_recovery.contents.as_mut().expect("intact").entries;
    new_entries.iter_mut().for_each(|entry| entry.author = "control-plane".into());
    let log = [entries(1..=2), new_entries.clone()].concat();
    let files = [file(1, 1..=4), after_recovery];

    let findings = check_chain(&files);
    assert!(matches!(descriptions(&findings)[..], [text] if text.contains("lost entries 3 to 4")), "{findings:?}");
    assert_eq!(check_log(log, &files, NOW), AuditVerification { verified_entries: 5, ..AuditVerification::default() });
}

#[test]
fn fleet_that_takes_over_the_target_starts_with_its_first_entry() {
    let mut other_fleet = file(2, 1..=2);
    other_fleet.contents.as_mut().expect("intact").fleet = FleetId(2);
    assert_eq!(check_chain(&[file(1, 1..=9), other_fleet]), []);
}

#[test]
fn changed_and_removed_entries_of_the_control_plane_are_reported() {
    let mut log = entries(1..=8);
    log[3].author = "someone-else".into();
    log[4].after = Some(r#"{"quota":{"bytes":2}}"#.into());
    log[5].after = None;
    log.retain(|entry| ![1, 7].contains(&entry.sequence));

    let verification = check_log(log, &[file(1, 1..=10)], NOW);
    assert_eq!(
        descriptions(&verification.findings),
        [
            "the control plane lacks entry 1",
            "the control plane lacks entry 7",
            "the control plane lacks entries 9 to 10",
            "the control plane and the backup differ in entries 4 to 6",
        ]
    );
    assert_eq!(verification.verified_entries, 3);
}

#[test]
fn expired_entries_are_not_reported() {
    let newest = AUDIT_ENTRIES_KEPT + 5;
    let log = [entries(1..=1), entries(6..=newest)].concat();
    let verification = check_log(log, &[file(1, newest..=newest)], NOW);
    assert_eq!(verification.findings, []);
}

#[test]
fn record_with_a_field_of_a_newer_build_is_counted_but_is_no_finding() {
    let mut log = entries(1..=2);
    log[1].after = Some(r#"{"quota":{"bytes":1,"objects":null}}"#.into());
    let expected =
        AuditVerification { verified_entries: 2, entries_with_other_fields: 1, ..AuditVerification::default() };
    assert_eq!(check_log(log, &[file(1, 1..=2)], NOW), expected);
}

#[test]
fn backup_that_is_absent_or_overdue_is_reported() {
    let absent = check_log(entries(1..=2), &[], NOW);
    assert_eq!(descriptions(&absent.findings), ["the backup does not have entries 1 to 2 yet; see `bulkhead health`"]);

    let overdue = check_log(entries(1..=2), &[file(1, 1..=1)], NOW.plus(AUDIT_BACKUP_DELAY_MAX));
    assert_eq!(descriptions(&overdue.findings), ["the backup does not have entry 2 yet; see `bulkhead health`"]);
}
