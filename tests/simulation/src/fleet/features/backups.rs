//! The fleet simulation's backups: accounts are backed up, and are then restored as a whole, one bucket at a time, or
//! in drills (test restores).

use super::{Action, Actor, Feature, Invariant, VersionExpectation, accounts, cells, objects};
use crate::fleet::{
    history::{AccountRollback, CLOCK_SKEW_MS, History, ObjectWrite},
    object_audit,
    operator::{CommandResult, WAIT_OPTION, reports_unknown_outcome},
    programs::{CellNumber, cell_number},
    run::Fleet,
    steps::{ACCOUNT_COUNT, Step},
};
use async_trait::async_trait;
use bulkhead_api::{self as api, BackupRestore, RestoreKind};

pub struct Backups;

#[async_trait(?Send)]
impl Feature for Backups {
    fn actions(&self) -> Vec<Action> {
        vec![
            Actor::Operator.action("backup", 6).mark_prerequisite(),
            Actor::Operator.action("restore", 2),
            Actor::Operator.action("restore-objects", 3).mark_changes_current_version(),
            Actor::Operator.action("drill", 3),
            Actor::Operator.action("cancel-restore", 1),
        ]
    }

    fn scripted_scenarios(&self) -> &'static [&'static str] {
        &["backup 1500 purge 3000 lose-cell", "backup 1500 move 800 release 2500 lose-cell 100 write-off 2000"]
    }

    async fn perform_action(&self, fleet: &Fleet, step: Step) {
        let name = step.action.name;
        let account = step.account;
        let id = fleet.account_id(step.account);
        match name {
            "backup" => drop(back_up(fleet, account).await),
            "restore" if step.with_chance_one_in("by id", 3) => {
                drop(restore(fleet, Some(account), &id.to_string()).await)
            }
            "restore" => drop(restore(fleet, None, "--all").await),
            "drill" => drill(fleet, account).await,
            "cancel-restore" => {
                let cancel = async {
                    fleet.sleep_ms(step.pick("delay", &[100, 200, 400, 700])).await;
                    fleet.run_cli_and_record(name, account, format!("backup cancel {id} {WAIT_OPTION}")).await
                };
                tokio::join!(drill(fleet, account), cancel);
            }
            _ => {
                let bucket =
                    step.pick("bucket", &[objects::unversioned_bucket(account), objects::versioned_bucket(account)]);
                let command_result = fleet
                    .run_cli_and_record(
                        name,
                        account,
                        format!("backup restore {id} --bucket {bucket} --yes {WAIT_OPTION}"),
                    )
                    .await;
                if let (true, Ok([restore_status])) =
                    (command_result.is_success(), command_result.json::<[BackupRestore; 1]>())
                {
                    let restores_into_same_bucket = matches!(&restore_status.kind, RestoreKind::Objects { destination_bucket, .. } if *destination_bucket == bucket);
                    fleet.require(restores_into_same_bucket, Invariant::CommandsReportAccurately, || {
                        format!("a restore of {bucket} says: {}", command_result.text)
                    });

                    object_audit::check_objects_restored(
                        fleet,
                        account,
                        &bucket,
                        (restore_status.backup_point.at.0, command_result.started_at),
                        false,
                    )
                    .await;
                }
            }
        }
    }

    async fn follow_runbook(&self, fleet: &Fleet, _: bool) -> Result<(), String> {
        let backups: api::BackupOverview = fleet.query_cli("backup list").await?;
        if backups.target.is_none() {
            return Err("the fleet has lost its backup target".into());
        }

        let mut result = Ok(());
        for account in 0..ACCOUNT_COUNT {
            let id = fleet.account_id(account);
            let may_be_purged = accounts::may_be_purged(&fleet.history(), account, fleet.now_ms());
            if !may_be_purged
                && last_intact_backup_at(&fleet.history(), account, u64::MAX).is_some()
                && fleet.fetch_account(account).await?.is_none()
            {
                let command_result = restore(fleet, Some(account), &id.to_string()).await;
                if command_result.text.contains("cell stamp") {
                    cells::stamp_cell(fleet, fleet.provisioner.next_cell()).await;
                }
                result = Err(format!("account {id} is being restored: {}", command_result.text));
            }
        }

        result
    }

    fn version_expectation(&self, history: &History, write: &ObjectWrite, _: u64) -> VersionExpectation {
        let started_at = history.events[write.event_index].started_at;
        let has_other_write =
            history.writes.iter().any(|other| other.path() == write.path() && other.size != write.size);
        VersionExpectation::MayBeRemoved.if_true_else_must_exist(
            write.version_id.is_none()
                && has_other_write
                && history.has_event_since(started_at, write.account, &["restore-objects"]),
        )
    }

    /// Checks that a new backup is restorable even if an earlier backup of the account was damaged.
    async fn run_destructive_checks(&self, fleet: &Fleet) {
        for account in 0..ACCOUNT_COUNT {
            if fleet.history().has_event_since(0, account, &["damage-backup"]) {
                back_up(fleet, account).await;
                drill(fleet, account).await;
            }
        }
    }
}

/// Returns the start time of the last backup that succeeded before `time`, provided that no fault or command can have
/// damaged that backup.
fn last_intact_backup_at(history: &History, account: usize, time: u64) -> Option<u64> {
    let last_backup = history
        .events_of_kinds(account, &["backup"])
        .filter(|event| event.is_success() && event.ended_at < time)
        .last()?;
    // An incremental backup reads the `.index` files of the earlier backups, but checks only the lengths of their
    // `.pack` files. A corrupted pack file therefore goes unnoticed and also affects later backups.
    let has_corrupt_pack_file =
        history.events_of_kinds(account, &["damage-backup"]).any(|event| event.subject.contains(".pack has"));
    (!has_corrupt_pack_file
        && !history.has_event_since(last_backup.started_at, account, &["damage-backup", "remove-backups"]))
    .then_some(last_backup.started_at)
}

/// Backs up an account. Returns whether the command succeeded.
pub async fn back_up(fleet: &Fleet, account: usize) -> bool {
    let command_result = fleet
        .run_cli_and_record("backup", account, format!("backup start {} {WAIT_OPTION}", fleet.account_id(account)))
        .await;
    let Ok(Some(backup_status)) =
        command_result.json::<Vec<api::AccountBackupStatus>>().map(|mut backups| backups.pop())
    else {
        return false;
    };
    let is_backup_new = backup_status
        .last_backup
        .is_some_and(|last_backup| last_backup.at.0 + CLOCK_SKEW_MS >= command_result.started_at);
    fleet.require(is_backup_new || !command_result.is_success(), Invariant::CommandsReportAccurately, || {
        format!("no backup was made: {}", command_result.text)
    });

    if backup_status.last_error.is_some() {
        fleet.sleep_ms(3_500).await;
        let interfering_event_kinds =
            ["backup", "stop-backups", "recover", "jump", "purge", "drill", "restore", "restore-objects", "write-off"];
        let has_no_interfering_event = || {
            fleet
                .history()
                .events
                .iter()
                .filter(|event| {
                    interfering_event_kinds.contains(&event.kind) && event.ended_at > command_result.started_at
                })
                .count()
                == 1
        };

        fleet.expect_health_warning("account-backup", has_no_interfering_event).await;
    }

    command_result.is_success()
}

pub async fn drill(fleet: &Fleet, account: usize) {
    let command_result = fleet
        .run_cli_and_record("drill", account, format!("backup drill {} {WAIT_OPTION}", fleet.account_id(account)))
        .await;
    let is_backup_intact = last_intact_backup_at(&fleet.history(), account, command_result.started_at).is_some();
    let drill_reports_damage =
        command_result.text.contains("is damaged") && !fleet.history().has_event_since(0, account, &["damage-chunk"]);
    fleet.require(!(is_backup_intact && drill_reports_damage), Invariant::CommandsReportAccurately, || {
        format!("a backup succeeded, but: {}", command_result.text)
    });

    if let (true, Ok([drill_status])) = (command_result.is_success(), command_result.json::<[BackupRestore; 1]>()) {
        let is_drill = matches!(drill_status.kind, RestoreKind::Drill { .. });
        fleet.require(is_drill, Invariant::CommandsReportAccurately, || {
            format!("a drill says: {}", command_result.text)
        });
    }
}

/// Restores the accounts of a cell that was written off (declared permanently lost), and checks that the command omits
/// none that has an intact backup.
pub async fn restore_cell(fleet: &Fleet, cell: CellNumber) {
    let written_off_accounts = fleet.run_cli(&format!("cell written-off c{cell}")).await.text;
    let command_result = restore(fleet, None, &format!("--cell c{cell}")).await;
    for account in (0..ACCOUNT_COUNT)
        .filter(|_| command_result.is_success() || command_result.text.contains("no account to restore"))
    {
        let id = fleet.account_id(account).to_string();
        let is_missing = matches!(fleet.fetch_account(account).await, Ok(None));
        let history = fleet.history();
        let must_be_restored = written_off_accounts.contains(&id)
            && last_intact_backup_at(&history, account, command_result.started_at).is_some()
            && !history.has_event_since(0, account, &["purge", "delete-account"])
            && !history.has_event_since(command_result.started_at + 1, account, &["write-off", "recover"]);

        fleet.require(!(must_be_restored && is_missing), Invariant::CommandsReportAccurately, || {
            format!("{id} is left out: {}", command_result.text)
        });
    }
}

/// Restores the accounts that the command-line arguments in `selection` select. `account` is set if they select a
/// single account.
pub async fn restore(fleet: &Fleet, account: Option<usize>, selection: &str) -> CommandResult {
    let event_index = fleet.history().events.len();
    let candidates = (0..ACCOUNT_COUNT).filter(|candidate| account.is_none_or(|selected| selected == *candidate));
    fleet
        .history_mut()
        .rollbacks
        .extend(candidates.map(|account| AccountRollback::to_unknown_copy(event_index, account)));

    let command_result =
        fleet.run_cli_and_record("restore", account, format!("backup restore {selection} {WAIT_OPTION}")).await;
    if !command_result.is_success() && reports_unknown_outcome(&command_result.text) {
        return command_result;
    }

    fleet.history_mut().rollbacks.retain(|rollback| rollback.event_index != event_index);
    for BackupRestore { account_id, backup_point, kind: restore_kind, .. } in
        command_result.json::<Vec<BackupRestore>>().unwrap_or_default()
    {
        let account = fleet.account_index(account_id);
        let target_cell =
            if let RestoreKind::Account { to } = restore_kind { to.map(|to| cell_number(to.as_str())) } else { None };
        fleet.history_mut().rollbacks.push(AccountRollback {
            event_index,
            account,
            target_cell,
            copy_complete_until: backup_point.at.0,
        });

        let is_newest_backup_restored = last_intact_backup_at(&fleet.history(), account, command_result.started_at)
            .is_none_or(|last_backup_at| backup_point.at.0 + CLOCK_SKEW_MS >= last_backup_at);
        fleet.require(is_newest_backup_restored, Invariant::CommandsReportAccurately, || {
            format!("an older backup is restored: {}", command_result.text)
        });
    }

    command_result
}
