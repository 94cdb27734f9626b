//! `bulkhead account move`, `bulkhead account moves` and `bulkhead cell drain`: move accounts between cells.
//!
//! After a move, the source cell retains a *kept copy* of the account for some days, so that the move can be undone.

use super::{
    CliError, Connection, Output,
    account_ref::AccountRef,
    operation::WaitOption,
    output::{format_time, render_table},
    prompt::Confirmation,
};
use crate::{
    account_names::AccountNames,
    endpoints::{cells, moves},
    limits::{PROGRESS_LINE_INTERVAL, PROGRESS_POLL_INTERVAL},
    progress::{Progress, ProgressAmount},
};
use bulkhead_api::{AccountMove, Cell, CellState, KeptCopy, MoveOverview, MoveRequest, MoveState, ProposedMove};
use bulkhead_hosting::limits::POLL_INTERVAL;
use bulkhead_model::{
    CellId, Timestamp,
    text::{format_bytes, format_count, format_duration},
};
use bulkhead_service::env::Clock;
use clap::Subcommand;
use std::{collections::BTreeMap, time::Duration};

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Cancel a move before its cutover.
    ///
    /// The account stays in its current cell, and the partial copy is deleted.
    #[command(after_help = "Example: bulkhead account moves cancel team-a")]
    Cancel {
        /// Account name, email address or id.
        account: AccountRef,
        #[command(flatten)]
        wait: WaitOption,
    },
    /// Move an account back to its previous cell.
    ///
    /// Writes made since the move are preserved. Only data that is missing from the kept copy is transferred.
    #[command(after_help = "Example: bulkhead account moves undo team-a")]
    Undo {
        /// Account name, email address or id.
        account: AccountRef,
        #[command(flatten)]
        wait: WaitOption,
    },
    /// Delete the copies kept after an account's moves.
    ///
    /// The copies are deleted once the account's current cell has verified all of its data. Requires an admin token.
    #[command(after_help = "Example: bulkhead account moves release team-a")]
    Release {
        /// Account name, email address or id.
        account: AccountRef,
        /// Delete the copies immediately, even if they hold the only readable data.
        ///
        /// Also deletes standbys that are waiting to be removed. The last copy of a locked version cannot be deleted.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        yes: Confirmation,
        #[command(flatten)]
        wait: WaitOption,
    },
}

pub async fn run(api: &Connection, command: Option<Command>) -> Result<Output, CliError> {
    match command {
        None => {
            let overview = api.call(moves::LIST).await?;
            let mut account_ids: Vec<_> = overview.moves.iter().map(|entry| entry.account_id).collect();
            account_ids.extend(overview.copies.iter().map(|entry| entry.account_id));
            let names = api.account_names(account_ids).await;
            Ok(Output::new(format_move_overview(&overview, &names), &overview))
        }
        Some(Command::Cancel { account, wait }) => {
            let cancelled_move = api.call(moves::CANCEL.with_ids(&account)).await?;
            let names = api.account_names([cancelled_move.account_id]).await;
            let final_move = watch(api, cancelled_move, wait, &names, Progress::start()).await?;
            Ok(Output::new(describe_move(&final_move, &names), &final_move))
        }
        Some(Command::Undo { account, wait }) => {
            wait_and_report(api, api.call(moves::UNDO.with_ids(&account)).await?, wait).await
        }
        Some(Command::Release { account, force, yes: confirmation, wait }) => {
            let consequence = if force {
                "Data that exists only in them will be lost"
            } else {
                "You will not be able to undo the move"
            };
            if confirmation.will_prompt() {
                let amount = crate::deleted_amount::of_account(api, &account).await;
                confirmation
                    .confirm(&format!("{amount}\nThis deletes the kept copies of account {account}. {consequence}."))?;
            }
            delete_kept_copies(api, &account, force, wait).await
        }
    }
}

/// Requests the deletion of an account's kept copies, and waits until they are deleted or a deletion is blocked.
async fn delete_kept_copies(
    api: &Connection,
    account: &AccountRef,
    force: bool,
    wait: WaitOption,
) -> Result<Output, CliError> {
    let copies: Vec<KeptCopy> =
        api.call(moves::RELEASE_COPIES.with_ids(account).with_query("force", force.then_some(true))).await?;
    let clock = Clock::system();
    let deadline = clock.now() + Duration::from_secs(wait.wait);
    let is_pending_deletion = |kept_copy: &KeptCopy| {
        kept_copy.kept_until == Timestamp::default()
            && copies.iter().any(|copy| (copy.account_id, &copy.cell) == (kept_copy.account_id, &kept_copy.cell))
    };

    let mut are_all_deleted = force;
    while !are_all_deleted && wait.wait > 0 {
        tokio::time::sleep(POLL_INTERVAL).await;
        let remaining_copy = api.call(moves::LIST).await?.copies.into_iter().find(is_pending_deletion);
        are_all_deleted = remaining_copy.is_none();
        if let Some(KeptCopy { cell, reason, .. }) =
            remaining_copy.filter(|remaining_copy| remaining_copy.reason.is_some() || clock.now() >= deadline)
        {
            let reason = reason.unwrap_or_else(|| "the account's data is still being verified".into());
            return Err(CliError::Failed(format!(
                "the copy of account {account} in cell {cell} is not deleted yet: {reason}; the deletion will be \
                 retried (see `bulkhead account moves`)"
            )));
        }
    }

    let state = if are_all_deleted { "was deleted" } else { "is being deleted" };
    let format_line =
        |copy: &KeptCopy| format!("The copy of account {} in cell {} {state}.\n", copy.account_id, copy.cell);
    let text: String = copies.iter().map(format_line).collect();
    let text = api.add_account_names(&text).await;
    Ok(Output::new(text, &copies))
}

pub async fn start(
    api: &Connection,
    account: &AccountRef,
    request: &MoveRequest,
    wait: WaitOption,
) -> Result<Output, CliError> {
    wait_and_report(api, api.call_with_body(moves::START.with_ids(&account), request).await?, wait).await
}

async fn wait_and_report(api: &Connection, account_move: AccountMove, wait: WaitOption) -> Result<Output, CliError> {
    let names = api.account_names([account_move.account_id]).await;
    let final_move = watch(api, account_move, wait, &names, Progress::start()).await?;
    if final_move.state == MoveState::Failed {
        return Err(CliError::Failed(describe_move(&final_move, &names).trim_end().to_owned()));
    }

    let output = Output::new(describe_move(&final_move, &names), &final_move);
    if final_move.state == MoveState::Done {
        super::damage::fail_if_damaged(api, &[final_move.account_id], output).await
    } else {
        Ok(output)
    }
}

/// Waits for a move to finish and shows its progress.
pub(super) async fn watch(
    api: &Connection,
    mut account_move: AccountMove,
    wait: WaitOption,
    names: &AccountNames,
    mut progress: Progress,
) -> Result<AccountMove, CliError> {
    let clock = Clock::system();
    let deadline = clock.now() + Duration::from_secs(wait.wait);
    while !matches!(account_move.state, MoveState::Possible | MoveState::Done | MoveState::Failed) && wait.wait > 0 {
        if clock.now() >= deadline {
            let description = format!("the move of account {}", account_move.account_id);
            return Err(wait.timeout_error(&description, "`bulkhead account moves`"));
        }
        show_progress(&mut progress, &account_move, names);
        tokio::time::sleep(POLL_INTERVAL).await;
        let latest = api.call(moves::SHOW.with_ids(&account_move.account_id)).await?;
        account_move = refresh_watched_move(account_move, latest)?;
    }

    Ok(account_move)
}

fn show_progress(progress: &mut Progress, account_move: &AccountMove, names: &AccountNames) {
    let verb = match account_move.state {
        MoveState::Failed | MoveState::Resuming => "Stopping the move of",
        MoveState::Fencing | MoveState::Switched | MoveState::Done => "Cutting over",
        MoveState::Possible | MoveState::Copying => "Moving",
    };

    let reason = account_move.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
    let amount = account_move.progress.as_ref().map_or(ProgressAmount::Unknown, |progress| ProgressAmount::Bytes {
        done: progress.bytes_copied,
        total: Some(progress.bytes),
    });
    progress.update(&format!("{verb} {}{reason}", format_account_and_cells(account_move, names)), amount);
}

/// Returns the updated state of a watched move. The control plane reports only an account's latest move. If the latest
/// move is a different one that starts from the watched move's destination, the watched move must have completed.
fn refresh_watched_move(watched: AccountMove, latest: AccountMove) -> Result<AccountMove, CliError> {
    if (&latest.from, &latest.to) == (&watched.from, &watched.to) && latest.started_at >= watched.started_at {
        return Ok(AccountMove {
            is_forced_failover: watched.is_forced_failover || latest.is_forced_failover,
            ..latest
        });
    }
    if watched.to.as_ref() == Some(&latest.from) && latest.started_at >= watched.started_at {
        return Ok(AccountMove { state: MoveState::Done, progress: None, reason: None, ..watched });
    }

    Err(CliError::Failed(format!(
        "the result is not known because another move or failover of account {} has started; see `bulkhead account \
         moves`",
        watched.account_id
    )))
}

/// Drains a cell and waits until it is empty. Prints each account that has moved or cannot move, and
/// anything else that delays the drain.
pub async fn drain(api: &Connection, cell: &CellId, wait: WaitOption) -> Result<Cell, CliError> {
    let clock = Clock::system();
    let mut last_printed_reasons = BTreeMap::new();
    let started_at = clock.wall_time();
    let deadline = clock.now() + Duration::from_secs(wait.wait);
    let mut cell_status = api.call(moves::DRAIN.with_ids(&cell)).await?;
    let mut progress = Progress::start();
    let initial_account_count = cell_status.account_count;
    let mut printed_blockers = Vec::<String>::new();
    let mut next_blocker_check_at = clock.now();

    while matches!(cell_status.state, CellState::Closed { .. }) && wait.wait > 0 {
        if clock.now() >= deadline {
            let remaining_accounts = format_count(cell_status.account_count, "account");
            let timeout = format_duration(Duration::from_secs(wait.wait));
            return Err(CliError::Failed(format!(
                "cell {cell} still has {remaining_accounts} (including copies) after {timeout}; the drain continues \
                 (see `bulkhead account moves`). It also waits for any restore into the cell"
            )));
        }

        if clock.now() >= next_blocker_check_at {
            next_blocker_check_at = clock.now() + PROGRESS_LINE_INTERVAL;
            let blockers = api.call(moves::DRAIN_BLOCKERS.with_ids(&cell)).await?;
            for blocker in blockers.iter().filter(|blocker| !printed_blockers.contains(*blocker)) {
                let line = api.add_account_names(&format!("The drain is waiting: {blocker}")).await;
                progress.log(clock.wall_time(), &line);
            }
            printed_blockers = blockers;
        }

        let moved_count = initial_account_count.saturating_sub(cell_status.account_count);
        progress.update_bar_only(
            &format!("Draining cell {cell}"),
            ProgressAmount::Accounts { done: moved_count, total: initial_account_count },
        );
        tokio::time::sleep(PROGRESS_POLL_INTERVAL).await;
        cell_status = api.call(cells::SHOW.with_ids(&cell)).await?;

        let overview = api.call(moves::LIST).await?;
        for account_move in overview.moves.iter().rev() {
            let should_print = account_move.from == *cell
                && account_move.state_entered_at >= started_at
                && (account_move.state == MoveState::Done || account_move.reason.is_some());
            if should_print
                && last_printed_reasons.insert(account_move.account_id, account_move.reason.clone())
                    != Some(account_move.reason.clone())
            {
                let names = api.account_names([account_move.account_id]).await;
                progress.log(account_move.state_entered_at, &describe_move(account_move, &names));
            }
        }
    }

    if cell_status.state == CellState::Active {
        return Err(CliError::Failed(format!("the drain was cancelled because cell {cell} was reopened")));
    }
    if wait.wait > 0 && (cell_status.state == CellState::Lost || cell_status.account_count > 0) {
        return Err(CliError::Failed(format!("cell {cell} was written off before its drain finished")));
    }
    Ok(cell_status)
}

/// Formats the suggested moves for `bulkhead fleet`. Returns an empty string if they cannot be fetched.
pub async fn format_proposed_moves(api: &Connection) -> String {
    let format_line = |proposal: &ProposedMove| {
        let ProposedMove { account_id, from, to, reason } = proposal;
        format!(
            "Consider moving account {account_id} out of cell {from}: {reason}. Run `bulkhead account move \
             {account_id} --to {to}`.\n"
        )
    };

    let text: String = api.call(moves::LIST_PROPOSALS).await.unwrap_or_default().iter().map(format_line).collect();
    api.add_account_names(&text).await
}

fn format_account_and_cells(account_move: &AccountMove, names: &AccountNames) -> String {
    let to = account_move.to.as_ref().map_or_else(|| "another cell".to_owned(), ToString::to_string);
    format!("{} from {} to {to}", names.label_for(account_move.account_id), account_move.from)
}

fn describe_move(account_move: &AccountMove, names: &AccountNames) -> String {
    let account_and_cells = format_account_and_cells(account_move, names);
    let details = format_details(account_move);
    let details = if details.is_empty() { details } else { format!(": {details}") };
    match account_move.state {
        MoveState::Possible => format!("Would move {account_and_cells}{details}. Nothing was changed.\n"),
        MoveState::Done => format!("Moved {account_and_cells}{details}.\n"),
        MoveState::Failed | MoveState::Resuming => format!("Did not move {account_and_cells}{details}.\n"),
        MoveState::Copying | MoveState::Fencing | MoveState::Switched => {
            format!("Moving {account_and_cells}{details}.\n")
        }
    }
}

/// Formats the move's progress, the number of changes still to be copied, the cutover pause and the last error,
/// omitting any that are unknown.
fn format_details(account_move: &AccountMove) -> String {
    let mut parts = Vec::new();
    if let Some(progress) = &account_move.progress {
        let objects = format_count(progress.objects, "object");
        let size = format_bytes(progress.bytes);
        parts.push(if account_move.state == MoveState::Possible && progress.objects_copied == 0 {
            format!("{objects}, {size}")
        } else {
            format!(
                "{} of {objects} copied ({} of {size})",
                progress.objects_copied,
                format_bytes(progress.bytes_copied)
            )
        });

        let remaining_time = format_duration(Duration::from_secs(progress.remaining_seconds));
        parts.extend((progress.remaining_seconds > 1).then(|| format!("at least {remaining_time} to finish")));
        parts.extend(
            (progress.lag_changes > 0).then(|| format!("{} behind", format_count(progress.lag_changes, "change"))),
        );
    }

    let format_pause = |ms| format_duration(Duration::from_millis(ms));
    match (account_move.state, account_move.pause_ms, account_move.expected_pause_ms) {
        (_, Some(ms), _) => parts.push(format!("requests paused for up to {}", format_pause(ms))),
        (MoveState::Copying | MoveState::Fencing, _, Some(ms)) => {
            parts.push(format!("expected pause {}", format_pause(ms)))
        }
        _ => {}
    }

    parts.extend(account_move.reason.clone());
    parts.join("; ")
}

fn format_move_overview(overview: &MoveOverview, names: &AccountNames) -> String {
    let move_row = |account_move: &AccountMove| {
        let to = account_move.to.as_ref().map_or_else(|| "none".to_owned(), ToString::to_string);
        let state = format!("{:?}", account_move.state).to_lowercase();
        [
            names.label_for(account_move.account_id),
            account_move.from.to_string(),
            to,
            state,
            format_time(account_move.state_entered_at),
            format_details(account_move),
        ]
    };

    let empty_message = "No recent moves. Start one with `bulkhead account move ACCOUNT`.";
    let mut text = render_table(
        ["account", "from", "to", "state", "since", "details"],
        overview.moves.iter().map(move_row),
        empty_message,
    );

    let copy_row = |kept_copy: &KeptCopy| {
        let kept_until = if kept_copy.kept_until == Timestamp::default() {
            "being deleted".to_owned()
        } else {
            format_time(kept_copy.kept_until)
        };
        let can_undo = if kept_copy.receives_changes { "yes" } else { "no" };
        [
            names.label_for(kept_copy.account_id),
            kept_copy.cell.to_string(),
            kept_until,
            can_undo.to_owned(),
            kept_copy.reason.clone().unwrap_or_default(),
        ]
    };

    if !overview.copies.is_empty() {
        text.push('\n');
        text.push_str(&render_table(
            ["account", "copy in", "kept until", "can undo", "details"],
            overview.copies.iter().map(copy_row),
            "",
        ));
    }

    text
}
