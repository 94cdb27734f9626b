//! Golden bytes of the formats that version 11 added.

use super::{Lines, cell};
use crate::{
    directory::{
        command::{CommandSet as _, Outcome, Refusal},
        record::{
            backups::{BackupPlan, RestoreRecord},
            moves::{CopyRecord, FailoverRecord, MoveRecord, Phase, Purpose},
        },
    },
    transfers::{
        backups::{command::BackupCommand, record::BackupRecord},
        standbys::{command::StandbyCommand, record::UnsentPage},
    },
};
use bulkhead_api::{
    AccountBackup, BackupPoint, BackupRestore, BackupScope, BackupTarget, InSync, RestoreOutcome, Restored,
};
use bulkhead_model::{
    AccountId, Epoch, Timestamp,
    api::control_plane::{Figures, UnsentChange},
};
use bulkhead_moves::Move;

const AT: Timestamp = Timestamp(300);

fn text(text: &str) -> Option<String> {
    Some(text.into())
}

fn add_standbys(lines: &mut Lines, account: AccountId) {
    let in_sync = Some(InSync { position: 1, at: AT });
    let epoch = Epoch(2);
    let room = Figures { accounts: 1, bytes: 2, objects: 3, requests: 4 };
    for phase in [Phase::Deposed, Phase::Clearing, Phase::Copying, Phase::Following] {
        lines.add(&format!("CopyRecord.{phase:?}"), &CopyRecord::of_standby(epoch, phase, in_sync));
    }
    for purpose in [Purpose::Switchover, Purpose::Failover] {
        let state = Move::new(cell(), cell(), epoch, None);
        let record = MoveRecord {
            state,
            room,
            began: AT,
            since: AT,
            by: "ci".into(),
            trouble: None,
            expected_pause_ms: None,
            purpose,
        };
        lines.add(&format!("MoveRecord.{purpose:?}"), &record);
    }
    let position = Some(vec![1]);
    let unsent = Some((3, text("w")));
    lines.add("FailoverRecord", &FailoverRecord { to: cell(), epoch, at: AT, in_sync, position, pages: 4, unsent });
    let changes =
        vec![UnsentChange { at: AT, what: "w".into(), bucket: text("b"), name: text("n"), version: text("v") }];
    lines.add("UnsentPage", &UnsentPage(changes.clone()));
    for command in [
        StandbyCommand::SetRegions { account, regions: vec!["r".into()] },
        StandbyCommand::AddStandby { account, cell: cell(), seen: room, holds: Figures::default() },
        StandbyCommand::RemoveStandby { account, cell: cell() },
        StandbyCommand::NoteStandby {
            account,
            cell: cell(),
            seen: (epoch, Phase::Copying),
            to: Phase::Following,
            in_sync,
            trouble: text("t"),
        },
        StandbyCommand::FailOver { account, to: cell() },
        StandbyCommand::NoteFailover { account, from: cell(), epoch, position: vec![1] },
        StandbyCommand::NoteUnsent { account, from: cell(), epoch, page: 1, changes },
        StandbyCommand::EndUnsent { account, from: cell(), epoch, changes: 1, why: text("w") },
    ] {
        lines.command(&command.name(), command);
    }
    lines.add("Outcome.Standby", &Outcome::Err(Refusal::Standby { account, why: "w".into() }));
}

fn add_backups(lines: &mut Lines, account: AccountId) {
    let target = BackupTarget {
        to: "t".into(),
        key_file: "k".into(),
        credentials_file: text("c"),
        ca_file: text("a"),
        signing_region: "s".into(),
        region: text("r"),
        compliance: true,
        every_hours: 2,
        full_days: 3,
        keep_days: 4,
        drill_days: 5,
        drill_cell: Some(cell()),
    };
    let point = BackupPoint { at: AT, chain: "c".into(), index: 1, cell: cell(), objects: 2, bytes: 3, written: 4 };
    let outcome = RestoreOutcome {
        objects: 1,
        bytes: 2,
        failed: text("f"),
        trouble: text("t"),
        left_out: 3,
        named: vec!["n".into()],
    };
    let restore = |what| BackupRestore {
        account_id: account,
        point: point.clone(),
        what,
        skip_damaged: true,
        began: Timestamp(1),
        ended: Some(AT),
        outcome: outcome.clone(),
    };
    let scopes = vec![BackupScope::Account(account), BackupScope::Cell(cell()), BackupScope::All];
    let last_drill = Some((AT, text("w")));
    let last_good_drill = Some(restore(Restored::Drill { to: None }));
    lines.add(
        "BackupPlan",
        &BackupPlan { target: Some(target.clone()), since: AT, scopes, revision: 1, last_drill, last_good_drill },
    );
    let backup = AccountBackup { account_id: account, last: Some(point.clone()), due: AT, why: text("w") };
    lines.add("BackupRecord", &BackupRecord { backup, is_stopped: true, is_unusable: false });
    lines.add(
        "RestoreRecord",
        &RestoreRecord {
            restore: restore(Restored::Account { to: Some(cell()) }),
            copy: Some((cell(), Epoch(2))),
            keeps_locks: false,
        },
    );
    let objects =
        restore(Restored::Objects { bucket: "b".into(), prefix: "p".into(), is_one_key: true, into: "i".into() });
    for command in [
        BackupCommand::SetBackupTarget(target),
        BackupCommand::SetBackupScope { scope: BackupScope::All, is_wanted: true },
        BackupCommand::StartBackups { accounts: vec![account] },
        BackupCommand::StopBackups { accounts: vec![account] },
        BackupCommand::NoteBackup { account, seen: Timestamp(1), ended: Ok(point), next: AT },
        BackupCommand::ForgetBackups { account },
        BackupCommand::BeginRestore { restore: objects, copy: None },
        BackupCommand::NoteRestore { account, began: AT, outcome, ends: true },
        BackupCommand::RefuseDrill { why: "w".into() },
    ] {
        lines.command(&command.name(), command);
    }
    lines.add("Outcome.Backup", &Outcome::Err(Refusal::Backup { why: "w".into() }));
}

#[test]
fn everything_that_version_11_brought_has_the_bytes_it_was_released_with() {
    let mut lines = Lines::default();
    let account = AccountId::new(AccountId::FIRST).expect("in range");
    add_standbys(&mut lines, account);
    add_backups(&mut lines, account);
    lines.assert_version(11);
    lines.assert_pinned(include_str!("v11.txt"));
}
