//! Waits for restores and drills (test restores whose copy is deleted afterwards), and describes their results.

use super::{CliError, Connection, Output, operation::WaitOption, output::format_time};
use crate::{
    account_names::AccountNames,
    endpoints::{accounts, backups},
    limits::PROGRESS_POLL_INTERVAL,
    progress::{Progress, ProgressAmount},
};
use bulkhead_api::{BackupRestore, RestoreKind};
use bulkhead_model::{
    AccountId, CellId,
    api::control_plane::AccountState,
    text::{format_bytes, format_count, format_duration},
};
use bulkhead_service::env::Clock;
use std::time::Duration;

/// Waits for restores to finish and shows their progress. Returns the names of their accounts.
pub async fn watch(
    api: &Connection,
    restores: &mut [BackupRestore],
    wait: WaitOption,
) -> Result<AccountNames, CliError> {
    let clock = Clock::system();
    let deadline = clock.now() + Duration::from_secs(wait.wait);
    let account_ids: Vec<_> = restores.iter().map(|restore| restore.account_id).collect();
    let names = api.account_names(account_ids).await;
    for restore in restores {
        let mut progress = Progress::start();
        while restore.finished_at.is_none() && clock.now() < deadline {
            show_progress(&mut progress, restore, &names);
            tokio::time::sleep(PROGRESS_POLL_INTERVAL).await;
            let latest_restore = api.call(backups::LAST_RESTORE.with_ids(&restore.account_id)).await?;
            if latest_restore.started_at != restore.started_at {
                let account = restore.account_id;
                return Err(CliError::Failed(format!(
                    "the result for account {account} is not known because another restore or drill has started; run \
                     the command again"
                )));
            }

            *restore = latest_restore;
        }
    }

    Ok(names)
}

fn show_progress(progress: &mut Progress, restore: &BackupRestore, names: &AccountNames) {
    let account = names.label_for(restore.account_id);
    let message = match (&restore.outcome.last_error, &restore.outcome.failure_reason) {
        (Some(reason), _) => format!("Retrying the restore of {account}: {reason}"),
        (None, Some(reason)) => format!("Stopping the restore of {account}: {reason}"),
        (None, None) => format!("Restoring {account}"),
    };

    // A backup records only the size of the whole account, so the total is unknown when a bucket or prefix is restored.
    let total = (!matches!(restore.kind, RestoreKind::Objects { .. })).then_some(restore.backup_point.bytes);
    progress.update(&message, ProgressAmount::Bytes { done: restore.outcome.bytes, total });
}

/// Waits for restores to finish and reports their results. Fails if anything was not restored.
pub async fn wait_and_report(
    api: &Connection,
    mut restores: Vec<BackupRestore>,
    start_errors: String,
    wait: WaitOption,
) -> Result<Output, CliError> {
    let names = watch(api, &mut restores, wait).await?;
    let is_unsuccessful = |restore: &BackupRestore| {
        restore.outcome.failure_reason.is_some()
            || restore.outcome.skipped_count > 0
            || restore.finished_at.is_none() && wait.wait > 0
    };

    let has_failed = !start_errors.is_empty() || restores.iter().any(is_unsuccessful);
    let is_completed_restore = |restore: &&BackupRestore| {
        !matches!(restore.kind, RestoreKind::Drill { .. })
            && restore.finished_at.is_some()
            && restore.outcome.failure_reason.is_none()
    };

    let paused_actions_text = super::paused_actions::paused_actions_notice(
        api,
        restores.iter().filter(is_completed_restore).map(|restore| restore.account_id).collect(),
    )
    .await;

    let mut suspension_notices = String::new();
    for restore in restores
        .iter()
        .filter(is_completed_restore)
        .filter(|restore| matches!(restore.kind, RestoreKind::Account { .. }))
    {
        suspension_notices += &suspension_notice(api, restore.account_id, &names).await;
    }

    let text = restores
        .iter()
        .map(|restore| describe_restore(restore, &names))
        .chain([start_errors, suspension_notices, paused_actions_text])
        .collect();

    let output = Output::new(text, &restores).with_exit_status(has_failed.into());
    let account_restores = restores.iter().filter(|restore| matches!(restore.kind, RestoreKind::Account { .. }));
    super::damage::fail_if_damaged(api, &account_restores.map(|restore| restore.account_id).collect::<Vec<_>>(), output)
        .await
}

async fn suspension_notice(api: &Connection, id: AccountId, names: &AccountNames) -> String {
    let name = names.label_for(id);
    match api.call(accounts::SHOW.with_ids(&id)).await {
        Ok(account) if account.state == AccountState::Suspended => format!(
            "Account {name} is suspended, because it had been suspended or deleted. A deletion does not continue by \
             itself, so resume the account or delete it again.\n"
        ),
        Ok(_) => String::new(),
        Err(error) => format!("Could not check whether account {name} is suspended: {error}\n"),
    }
}

pub fn describe_restore(restore: &BackupRestore, names: &AccountNames) -> String {
    let BackupRestore { account_id, backup_point, kind: restore_kind, started_at, finished_at, outcome, .. } = restore;
    let account = names.label_for(*account_id);
    let format_destination = |to: &Option<CellId>| to.as_ref().map(|to| format!(" into cell {to}")).unwrap_or_default();
    let (kind_label, success_verb, destination) = match restore_kind {
        RestoreKind::Account { to } => ("restore", "Restored", format_destination(to)),
        RestoreKind::Objects { destination_bucket: bucket, .. } => {
            ("restore", "Restored", format!(" into bucket {bucket}"))
        }
        RestoreKind::Drill { to: None } => ("drill", "Drill passed without a restore: read back", String::new()),
        RestoreKind::Drill { to } => ("restore drill", "Drill passed: restored", format_destination(to)),
    };

    let restore_label = format!("The {kind_label} of account {account}{destination}");
    let amount = format!("{} ({})", format_count(outcome.objects, "object"), format_bytes(outcome.bytes));
    let mut text = match (finished_at, &outcome.failure_reason, &outcome.last_error) {
        (Some(_), Some(reason), _) => format!("{restore_label} has failed: {reason}\n"),
        (Some(finished_at), None, _) => {
            let elapsed = format_duration(Duration::from_millis(finished_at.0.saturating_sub(started_at.0)));
            let backup_time = format_time(backup_point.at);
            let partial_verb =
                if *restore_kind == (RestoreKind::Drill { to: None }) { "Read back" } else { "Restored only" };
            let verb = if outcome.skipped_count == 0 { success_verb } else { partial_verb };
            format!(
                "{verb} {amount} of account {account}{destination} in {elapsed}, from the backup of {backup_time}.\n"
            )
        }
        (None, _, Some(reason)) => {
            format!("{restore_label} is being retried, so its result is not known yet: {reason}\n")
        }
        (None, Some(reason), None) => format!("{restore_label} is being stopped: {reason}\n"),
        (None, None, None) => format!("{restore_label} is under way: {amount} so far.\n"),
    };

    if finished_at.is_some() && outcome.skipped_count > 0 {
        text.push_str(&format!("Not restored ({}):\n", outcome.skipped_count));
        outcome.skipped_examples.iter().for_each(|name| text.push_str(&format!("  {name}\n")));
        if let unlisted_count @ 1.. = outcome.skipped_count.saturating_sub(outcome.skipped_examples.len() as u64) {
            text.push_str(&format!("  and {unlisted_count} more; restore one --prefix at a time to list them\n"));
        }
    }

    text
}
