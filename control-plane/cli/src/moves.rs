//! `bulkhead account move`, `bulkhead account moves` and `bulkhead cell drain`.

use super::{
    CliError, Connection, Output,
    operation::Wait,
    output::{table, time},
    question::Yes,
    who::Who,
};
use crate::{
    endpoints::{cells, moves},
    names::Names,
    progress::{Amount, Progress},
};
use bulkhead_api::{AccountMove, BeginMove, Cell, CellState, KeptCopy, MoveState, Moves, ProposedMove};
use bulkhead_control_plane::limits::{POLL_PAUSE, RECONCILE_INTERVAL};
use bulkhead_model::{
    CellId, Timestamp,
    text::{bytes, count, duration},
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
        account: Who,
        #[command(flatten)]
        wait: Wait,
    },
    /// Move an account back to its previous cell.
    ///
    /// Writes made since the move are preserved. Only data that is missing from the kept copy is transferred.
    #[command(after_help = "Example: bulkhead account moves undo team-a")]
    Undo {
        /// Account name, email address or id.
        account: Who,
        #[command(flatten)]
        wait: Wait,
    },
    /// Delete the copies kept after an account's moves.
    ///
    /// The copies are deleted once the account's current cell has verified all of its data. Requires an admin token.
    #[command(after_help = "Example: bulkhead account moves release team-a")]
    Release {
        /// Account name, email address or id.
        account: Who,
        /// Delete the copies immediately, even if they hold the only readable data.
        ///
        /// Also deletes standbys that are waiting to be removed. The last copy of a locked version cannot be deleted.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        yes: Yes,
        #[command(flatten)]
        wait: Wait,
    },
}

pub async fn run(api: &Connection, command: Option<Command>) -> Result<Output, CliError> {
    match command {
        None => {
            let all = api.call(moves::LIST).await?;
            let mut ids: Vec<_> = all.moves.iter().map(|one| one.account_id).collect();
            ids.extend(all.copies.iter().map(|one| one.account_id));
            let names = api.names(ids).await;
            Ok(Output::new(list_text(&all, &names), &all))
        }
        Some(Command::Cancel { account, wait }) => {
            let cancelled = api.call(moves::CANCEL.of(&account)).await?;
            let names = api.names([cancelled.account_id]).await;
            let ended = watch(api, cancelled, wait, &names, Progress::start()).await?;
            Ok(Output::new(sentence(&ended, &names), &ended))
        }
        Some(Command::Undo { account, wait }) => moved(api, api.call(moves::UNDO.of(&account)).await?, wait).await,
        Some(Command::Release { account, force, yes, wait }) => {
            let loss = if force {
                "Data that exists only in them will be lost"
            } else {
                "You will not be able to undo the move"
            };
            yes.ask(&format!("This deletes the kept copies of account {account}. {loss}."))?;
            release(api, &account, force, wait).await
        }
    }
}

/// Releases an account's kept copies and waits until they are deleted or a deletion is blocked.
async fn release(api: &Connection, account: &Who, force: bool, wait: Wait) -> Result<Output, CliError> {
    let copies: Vec<KeptCopy> = api.call(moves::RELEASE.of(account).with("force", force.then_some(true))).await?;
    let clock = Clock::system();
    let deadline = clock.now() + Duration::from_secs(wait.wait);
    let is_released = |one: &KeptCopy| {
        one.until == Timestamp::default()
            && copies.iter().any(|copy| (copy.account_id, &copy.cell) == (one.account_id, &one.cell))
    };
    let mut is_deleted = force;
    while !is_deleted && wait.wait > 0 {
        tokio::time::sleep(POLL_PAUSE).await;
        let left = api.call(moves::LIST).await?.copies.into_iter().find(is_released);
        is_deleted = left.is_none();
        if let Some(KeptCopy { cell, why, .. }) = left.filter(|left| left.why.is_some() || clock.now() >= deadline) {
            let why = why.unwrap_or_else(|| "the account's data is still being verified".into());
            return Err(CliError::Refused(format!(
                "the copy of account {account} in cell {cell} is not deleted yet: {why}; the deletion will be retried (see `bulkhead account moves`)"
            )));
        }
    }
    let state = if is_deleted { "was deleted" } else { "is being deleted" };
    let line = |copy: &KeptCopy| format!("The copy of account {} in cell {} {state}.\n", copy.account_id, copy.cell);
    let text: String = copies.iter().map(line).collect();
    let text = api.with_names(&text).await;
    Ok(Output::new(text, &copies))
}

pub async fn begin(api: &Connection, account: &Who, wanted: &BeginMove, wait: Wait) -> Result<Output, CliError> {
    moved(api, api.send(moves::BEGIN.of(&account), wanted).await?, wait).await
}

async fn moved(api: &Connection, begun: AccountMove, wait: Wait) -> Result<Output, CliError> {
    let names = api.names([begun.account_id]).await;
    let ended = watch(api, begun, wait, &names, Progress::start()).await?;
    if ended.state == MoveState::Failed {
        return Err(CliError::Refused(sentence(&ended, &names).trim_end().to_owned()));
    }
    let output = Output::new(sentence(&ended, &names), &ended);
    if ended.state == MoveState::Done {
        super::damage::check(api, &[ended.account_id], output).await
    } else {
        Ok(output)
    }
}

/// Waits for a move to finish and shows its progress.
pub(super) async fn watch(
    api: &Connection,
    mut one: AccountMove,
    wait: Wait,
    names: &Names,
    mut progress: Progress,
) -> Result<AccountMove, CliError> {
    let clock = Clock::system();
    let deadline = clock.now() + Duration::from_secs(wait.wait);
    while !matches!(one.state, MoveState::Possible | MoveState::Done | MoveState::Failed) && wait.wait > 0 {
        if clock.now() >= deadline {
            let what = format!("the move of account {}", one.account_id);
            return Err(wait.timed_out(&what, "`bulkhead account moves`"));
        }
        show_progress(&mut progress, &one, names);
        tokio::time::sleep(POLL_PAUSE).await;
        let latest = api.call(moves::SHOW.of(&one.account_id)).await?;
        one = updated(one, latest)?;
    }
    Ok(one)
}

fn show_progress(progress: &mut Progress, one: &AccountMove, names: &Names) {
    let verb = match one.state {
        MoveState::Failed | MoveState::Resuming => "Stopping the move of",
        MoveState::Fencing | MoveState::Switched | MoveState::Done => "Cutting over",
        MoveState::Possible | MoveState::Copying => "Moving",
    };
    let why = one.why.as_ref().map(|why| format!(": {why}")).unwrap_or_default();
    let amount = one
        .progress
        .as_ref()
        .map_or(Amount::Unknown, |of| Amount::Bytes { done: of.bytes_copied, total: Some(of.bytes) });
    progress.update(&format!("{verb} {}{why}", route(one, names)), amount);
}

/// The state of a watched move. The control plane shows only an account's latest move, which may be another one by now.
fn updated(watched: AccountMove, latest: AccountMove) -> Result<AccountMove, CliError> {
    if (&latest.from, &latest.to) == (&watched.from, &watched.to) && latest.began_at >= watched.began_at {
        return Ok(AccountMove { is_failover: watched.is_failover || latest.is_failover, ..latest });
    }
    if watched.to.as_ref() == Some(&latest.from) && latest.began_at >= watched.began_at {
        return Ok(AccountMove { state: MoveState::Done, progress: None, why: None, ..watched });
    }
    Err(CliError::Refused(format!(
        "the result is not known because another move or failover of account {} has started; see `bulkhead account moves`",
        watched.account_id
    )))
}

/// Drains a cell and waits until it is empty. Prints each account that has moved or cannot move.
pub async fn drain(api: &Connection, cell: &CellId, wait: Wait) -> Result<Cell, CliError> {
    let clock = Clock::system();
    let mut told = BTreeMap::new();
    let began = clock.wall();
    let deadline = clock.now() + Duration::from_secs(wait.wait);
    let mut one = api.call(moves::DRAIN.of(&cell)).await?;
    let mut progress = Progress::start();
    let total = one.accounts;
    while matches!(one.state, CellState::Closed { .. }) && wait.wait > 0 {
        if clock.now() >= deadline {
            let left = count(one.accounts, "account");
            let waited = duration(Duration::from_secs(wait.wait));
            return Err(CliError::Refused(format!(
                "cell {cell} still has {left} (including copies) after {waited}; the drain continues (see `bulkhead account moves`). \
                 It also waits for any restore into the cell"
            )));
        }
        let done = total.saturating_sub(one.accounts);
        progress.draw(&format!("Draining cell {cell}"), Amount::Accounts { done, total });
        tokio::time::sleep(RECONCILE_INTERVAL).await;
        one = api.call(cells::SHOW.of(&cell)).await?;
        let all = api.call(moves::LIST).await?;
        for news in all.moves.iter().rev() {
            let is_news =
                news.from == *cell && news.since >= began && (news.state == MoveState::Done || news.why.is_some());
            if is_news && told.insert(news.account_id, news.why.clone()) != Some(news.why.clone()) {
                let names = api.names([news.account_id]).await;
                progress.log(news.since, &sentence(news, &names));
            }
        }
    }
    if one.state == CellState::Active {
        return Err(CliError::Refused(format!("the drain was cancelled because cell {cell} was reopened")));
    }
    if wait.wait > 0 && (one.state == CellState::Lost || one.accounts > 0) {
        return Err(CliError::Refused(format!("cell {cell} was written off before its drain finished")));
    }
    Ok(one)
}

/// Suggested moves for `bulkhead fleet`. Empty if the control plane is too old to suggest any.
pub async fn proposals(api: &Connection) -> String {
    let line = |one: &ProposedMove| {
        let ProposedMove { account_id, from, to, why } = one;
        format!(
            "Consider moving account {account_id} out of cell {from}: {why}. Run `bulkhead account move {account_id} --to {to}`.\n"
        )
    };
    let text: String = api.call(moves::PROPOSALS).await.unwrap_or_default().iter().map(line).collect();
    api.with_names(&text).await
}

fn route(one: &AccountMove, names: &Names) -> String {
    let to = one.to.as_ref().map_or_else(|| "another cell".to_owned(), ToString::to_string);
    format!("{} from {} to {to}", names.of(one.account_id), one.from)
}

fn sentence(one: &AccountMove, names: &Names) -> String {
    let route = route(one, names);
    let details = details(one);
    let details = if details.is_empty() { details } else { format!(": {details}") };
    match one.state {
        MoveState::Possible => format!("Would move {route}{details}. Nothing was changed.\n"),
        MoveState::Done => format!("Moved {route}{details}.\n"),
        MoveState::Failed | MoveState::Resuming => format!("Did not move {route}{details}.\n"),
        MoveState::Copying | MoveState::Fencing | MoveState::Switched => format!("Moving {route}{details}.\n"),
    }
}

/// The progress, lag, pause and last error of a move, where known.
fn details(one: &AccountMove) -> String {
    let mut parts = Vec::new();
    if let Some(of) = &one.progress {
        let objects = count(of.objects, "object");
        let size = bytes(of.bytes);
        parts.push(if one.state == MoveState::Possible && of.objects_copied == 0 {
            format!("{objects}, {size}")
        } else {
            format!("{} of {objects} copied ({} of {size})", of.objects_copied, bytes(of.bytes_copied))
        });
        let left = duration(Duration::from_secs(of.seconds_left));
        parts.extend((of.seconds_left > 1).then(|| format!("at least {left} to finish")));
        parts.extend((of.lag > 0).then(|| format!("{} behind", count(of.lag, "change"))));
    }
    let pause = |ms| duration(Duration::from_millis(ms));
    match (one.state, one.pause_ms, one.expected_pause_ms) {
        (_, Some(ms), _) => parts.push(format!("requests paused for up to {}", pause(ms))),
        (MoveState::Copying | MoveState::Fencing, _, Some(ms)) => parts.push(format!("expected pause {}", pause(ms))),
        _ => {}
    }
    parts.extend(one.why.clone());
    parts.join("; ")
}

fn list_text(all: &Moves, names: &Names) -> String {
    let row = |one: &AccountMove| {
        let to = one.to.as_ref().map_or_else(|| "none".to_owned(), ToString::to_string);
        let state = format!("{:?}", one.state).to_lowercase();
        [names.of(one.account_id), one.from.to_string(), to, state, time(one.since), details(one)]
    };
    let hint = "No recent moves. Start one with `bulkhead account move ACCOUNT`.";
    let mut text = table(["account", "from", "to", "state", "since", "details"], all.moves.iter().map(row), hint);
    let row = |one: &KeptCopy| {
        let until = if one.until == Timestamp::default() { "being deleted".to_owned() } else { time(one.until) };
        let undo = if one.follows { "yes" } else { "no" };
        [names.of(one.account_id), one.cell.to_string(), until, undo.to_owned(), one.why.clone().unwrap_or_default()]
    };
    if !all.copies.is_empty() {
        text.push('\n');
        text.push_str(&table(
            ["account", "copy in", "kept until", "can undo", "details"],
            all.copies.iter().map(row),
            "",
        ));
    }
    text
}
