//! Waits for restores and drills, and describes their results.

use super::{CliError, Connection, Output, operation::Wait, output::time};
use crate::{
    endpoints::{accounts, backups},
    names::Names,
    progress::{Amount, Progress},
};
use bulkhead_api::{BackupRestore, Restored};
use bulkhead_control_plane::limits::RECONCILE_INTERVAL;
use bulkhead_model::{
    AccountId, CellId,
    api::control_plane::AccountState,
    text::{bytes, count, duration},
};
use bulkhead_service::env::Clock;
use std::time::Duration;

/// Waits for restores to finish and shows their progress. Returns the names of their accounts.
pub async fn watch(api: &Connection, all: &mut [BackupRestore], wait: Wait) -> Result<Names, CliError> {
    let clock = Clock::system();
    let deadline = clock.now() + Duration::from_secs(wait.wait);
    let ids: Vec<_> = all.iter().map(|one| one.account_id).collect();
    let names = api.names(ids).await;
    for one in all {
        let mut progress = Progress::start();
        while one.ended.is_none() && clock.now() < deadline {
            show_progress(&mut progress, one, &names);
            tokio::time::sleep(RECONCILE_INTERVAL).await;
            let last = api.call(backups::LAST_RESTORE.of(&one.account_id)).await?;
            if last.began != one.began {
                let account = one.account_id;
                return Err(CliError::Refused(format!(
                    "the result for account {account} is not known because another restore or drill has started; run the command again"
                )));
            }
            *one = last;
        }
    }
    Ok(names)
}

fn show_progress(progress: &mut Progress, one: &BackupRestore, names: &Names) {
    let account = names.of(one.account_id);
    let message = match (&one.outcome.trouble, &one.outcome.failed) {
        (Some(why), _) => format!("Retrying the restore of {account}: {why}"),
        (None, Some(why)) => format!("Stopping the restore of {account}: {why}"),
        (None, None) => format!("Restoring {account}"),
    };
    // A backup records the size of the whole account, but not the size of a bucket or prefix.
    let total = (!matches!(one.what, Restored::Objects { .. })).then_some(one.point.bytes);
    progress.update(&message, Amount::Bytes { done: one.outcome.bytes, total });
}

/// Waits for restores, and reports them. Fails if anything was not restored.
pub async fn ended(
    api: &Connection,
    mut all: Vec<BackupRestore>,
    refusals: String,
    wait: Wait,
) -> Result<Output, CliError> {
    let names = watch(api, &mut all, wait).await?;
    let is_bad = |one: &BackupRestore| {
        one.outcome.failed.is_some() || one.outcome.left_out > 0 || one.ended.is_none() && wait.wait > 0
    };
    let has_failed = !refusals.is_empty() || all.iter().any(is_bad);
    let is_served = |one: &&BackupRestore| {
        !matches!(one.what, Restored::Drill { .. }) && one.ended.is_some() && one.outcome.failed.is_none()
    };
    let timers = super::timers::notice(api, all.iter().filter(is_served).map(|one| one.account_id).collect()).await;
    let mut suspensions = String::new();
    for one in all.iter().filter(is_served).filter(|one| matches!(one.what, Restored::Account { .. })) {
        suspensions += &suspension_notice(api, one.account_id, &names).await;
    }
    let text = all.iter().map(|one| sentence(one, &names)).chain([refusals, suspensions, timers]).collect();
    let output = Output::new(text, &all).ending_with(has_failed.into());
    let whole = all.iter().filter(|one| matches!(one.what, Restored::Account { .. }));
    super::damage::check(api, &whole.map(|one| one.account_id).collect::<Vec<_>>(), output).await
}

async fn suspension_notice(api: &Connection, id: AccountId, names: &Names) -> String {
    let name = names.of(id);
    match api.call(accounts::SHOW.of(&id)).await {
        Ok(account) if account.state == AccountState::Suspended => format!(
            "Account {name} is suspended, because it had been suspended or deleted. A deletion does not continue by \
             itself, so resume the account or delete it again.\n"
        ),
        Ok(_) => String::new(),
        Err(error) => format!("Could not check whether account {name} is suspended: {error}\n"),
    }
}

pub fn sentence(restore: &BackupRestore, names: &Names) -> String {
    let BackupRestore { account_id, point, what, began, ended, outcome, .. } = restore;
    let account = names.of(*account_id);
    let cell = |to: &Option<CellId>| to.as_ref().map(|to| format!(" into cell {to}")).unwrap_or_default();
    let (kind, success, place) = match what {
        Restored::Account { to } => ("restore", "Restored", cell(to)),
        Restored::Objects { into, .. } => ("restore", "Restored", format!(" into bucket {into}")),
        Restored::Drill { to } => ("restore drill", "Drill passed: restored", cell(to)),
    };
    let what = format!("The {kind} of account {account}{place}");
    let amount = format!("{} ({})", count(outcome.objects, "object"), bytes(outcome.bytes));
    let mut text = match (ended, &outcome.failed, &outcome.trouble) {
        (Some(_), Some(why), _) => format!("{what} has failed: {why}\n"),
        (Some(ended), None, _) => {
            let took = duration(Duration::from_millis(ended.0.saturating_sub(began.0)));
            let from = time(point.at);
            let verb = if outcome.left_out == 0 { success } else { "Restored only" };
            format!("{verb} {amount} of account {account}{place} in {took}, from the backup of {from}.\n")
        }
        (None, _, Some(why)) => format!("{what} is being retried, so its result is not known yet: {why}\n"),
        (None, Some(why), None) => format!("{what} is being stopped: {why}\n"),
        (None, None, None) => format!("{what} is under way: {amount} so far.\n"),
    };
    if ended.is_some() && outcome.left_out > 0 {
        text.push_str(&format!("Not restored ({}):\n", outcome.left_out));
        outcome.named.iter().for_each(|one| text.push_str(&format!("  {one}\n")));
        if let more @ 1.. = outcome.left_out.saturating_sub(outcome.named.len() as u64) {
            text.push_str(&format!("  and {more} more; restore one --prefix at a time to list them\n"));
        }
    }
    text
}
