//! Golden bytes of the records and commands that directory format 11 added. The labels in the golden file never change,
//! so some are former names of types and variants.

use super::{GoldenLines, sample_cell_id};
use crate::{
    directory::{
        command::{CommandOutcome, DirectoryCommand as _, Rejection},
        record::{
            backups::{BackupConfig, RestoreRecord},
            moves::{CopyRecord, FailoverRecord, MovePurpose, MoveRecord, StandbyPhase},
        },
    },
    transfers::{
        backups::{command::BackupCommand, record::BackupRecord},
        standbys::{command::StandbyCommand, record::UnsentChangePage},
    },
};
use bulkhead_api::{
    AccountBackupStatus, BackupPoint, BackupRestore, BackupScope, BackupTarget, RestoreKind, RestoreOutcome, SyncPoint,
};
use bulkhead_model::{
    AccountId, Epoch, Timestamp,
    api::control_plane::{ResourceAmounts, UnsentChange},
};
use bulkhead_transfer::Move;

const TIME: Timestamp = Timestamp(300);

fn text(text: &str) -> Option<String> {
    Some(text.into())
}

fn add_standbys(lines: &mut GoldenLines, account: AccountId) {
    let sync_point = Some(SyncPoint { feed_position: 1, at: TIME });
    let epoch = Epoch(2);
    let reserved = ResourceAmounts { accounts: 1, bytes: 2, objects: 3, requests: 4 };
    for phase in [StandbyPhase::Deposed, StandbyPhase::Clearing, StandbyPhase::Copying, StandbyPhase::Following] {
        lines.add(&format!("CopyRecord.{phase:?}"), &CopyRecord::for_standby(epoch, phase, sync_point));
    }

    for purpose in [MovePurpose::Switchover, MovePurpose::Failover] {
        let state = Move::new(sample_cell_id(), sample_cell_id(), epoch, None);
        let record = MoveRecord {
            state,
            reserved,
            started_at: TIME,
            step_entered_at: TIME,
            started_by: "ci".into(),
            last_error: None,
            expected_pause_ms: None,
            purpose,
        };

        lines.add(&format!("MoveRecord.{purpose:?}"), &record);
    }

    let feed_position = Some(vec![1]);
    let unsent_count_and_error = Some((3, text("w")));
    lines.add(
        "FailoverRecord",
        &FailoverRecord {
            to: sample_cell_id(),
            epoch,
            failed_over_at: TIME,
            sync_point,
            feed_position,
            unsent_page_count: 4,
            unsent_count_and_error,
        },
    );

    let changes = vec![UnsentChange {
        at: TIME,
        description: "w".into(),
        bucket: text("b"),
        name: text("n"),
        version: text("v"),
    }];

    lines.add("UnsentPage", &UnsentChangePage(changes.clone()));
    for command in [
        StandbyCommand::SetRegions { account, regions: vec!["r".into()] },
        StandbyCommand::AddStandbyV11 {
            account,
            cell: sample_cell_id(),
            observed_load: reserved,
            stored_usage: ResourceAmounts::default(),
        },
        StandbyCommand::RemoveStandby { account, cell: sample_cell_id() },
        StandbyCommand::RecordStandbyState {
            account,
            cell: sample_cell_id(),
            expected: (epoch, StandbyPhase::Copying),
            to: StandbyPhase::Following,
            sync_point,
            last_error: Some("t".into()),
        },
        StandbyCommand::FailOver { account, to: sample_cell_id() },
        StandbyCommand::RecordFailoverPosition { account, from: sample_cell_id(), epoch, position: vec![1] },
        StandbyCommand::RecordUnsentChangePage { account, from: sample_cell_id(), epoch, page: 1, changes },
        StandbyCommand::FinishUnsentChangeList {
            account,
            from: sample_cell_id(),
            epoch,
            change_count: 1,
            reason: text("w"),
        },
    ] {
        lines.add_command(&command.name(), command);
    }

    lines.add("Outcome.Standby", &CommandOutcome::Err(Rejection::StandbyConflict { account, reason: "w".into() }));
}

fn add_backups(lines: &mut GoldenLines, account: AccountId) {
    let target = BackupTarget {
        location: "t".into(),
        key_file: "k".into(),
        credentials_file: text("c"),
        ca_file: text("a"),
        signing_region: "s".into(),
        region: text("r"),
        use_compliance_mode: true,
        interval_hours: 2,
        full_interval_days: 3,
        keep_days: 4,
        drill_interval_days: 5,
        drill_cell: Some(sample_cell_id()),
    };

    let backup_point = BackupPoint {
        at: TIME,
        chain: "c".into(),
        last_index_number: 1,
        cell: sample_cell_id(),
        objects: 2,
        bytes: 3,
        written_bytes: 4,
    };
    let outcome = RestoreOutcome {
        objects: 1,
        bytes: 2,
        failure_reason: text("f"),
        last_error: text("t"),
        skipped_count: 3,
        skipped_examples: vec!["n".into()],
    };

    let restore = |kind| BackupRestore {
        account_id: account,
        backup_point: backup_point.clone(),
        kind,
        skip_damaged: true,
        started_at: Timestamp(1),
        finished_at: Some(TIME),
        outcome: outcome.clone(),
    };

    let scopes = vec![BackupScope::Account(account), BackupScope::Cell(sample_cell_id()), BackupScope::All];
    let last_drill = Some((TIME, text("w")));
    let last_successful_drill = Some(restore(RestoreKind::Drill { to: None }));
    lines.add(
        "BackupPlan",
        &BackupConfig {
            target: Some(target.clone()),
            target_set_at: TIME,
            scopes,
            revision: 1,
            last_drill,
            last_successful_drill,
        },
    );

    let backup = AccountBackupStatus {
        account_id: account,
        last_backup: Some(backup_point.clone()),
        due_at: TIME,
        last_error: text("w"),
    };
    lines.add(
        "BackupRecord",
        &BackupRecord { backup, is_stopped: true, is_unusable: false, requests: Default::default() },
    );
    lines.add(
        "RestoreRecord",
        &RestoreRecord {
            restore: restore(RestoreKind::Account { to: Some(sample_cell_id()) }),
            destination: Some((sample_cell_id(), Epoch(2))),
            preserves_object_locks: false,
        },
    );

    let object_restore = restore(RestoreKind::Objects {
        bucket: "b".into(),
        prefix: "p".into(),
        is_single_key: true,
        destination_bucket: "i".into(),
    });
    for command in [
        BackupCommand::SetBackupTarget(target),
        BackupCommand::SetBackupScope { scope: BackupScope::All, is_enabled: true },
        BackupCommand::StartBackups { accounts: vec![account] },
        BackupCommand::StopBackups { accounts: vec![account] },
        BackupCommand::RecordBackupResult {
            account,
            expected_due_at: Timestamp(1),
            result: Ok(backup_point),
            next_due_at: TIME,
        },
        BackupCommand::DeleteBackupRecord { account },
        BackupCommand::BeginRestore { restore: object_restore, destination: None },
        BackupCommand::RecordRestoreProgress { account, started_at: TIME, outcome, is_final: true },
        BackupCommand::RecordDrillStartFailure { reason: "w".into() },
    ] {
        lines.add_command(&command.name(), command);
    }

    lines.add("Outcome.Backup", &CommandOutcome::Err(Rejection::BackupConflict { reason: "w".into() }));
}

#[test]
fn directory_format_11_encodings_match_release() {
    let mut lines = GoldenLines::default();
    let account = AccountId::new(AccountId::FIRST).expect("in range");
    add_standbys(&mut lines, account);
    add_backups(&mut lines, account);
    lines.assert_matches(include_str!("v11.txt"));
}
