//! `bulkhead account move`, `bulkhead account moves`, and waiting for a drain.

use bulkhead_model::text::bytes;
use super::{
    CliError, Connection, Output,
    operation::Wait,
    output::{table, time},
    question::Yes,
    who::Who,
};
use crate::{
    endpoints::{cells, moves},
    limits::MOVE_TOLD_EVERY,
};
use bulkhead_control_plane::{
    limits::{POLL_PAUSE, RECONCILE_INTERVAL},
};
use bulkhead_model::{
    CellId, Timestamp,
    api::control_plane::{AccountMove, BeginMove, Cell, CellState, KeptCopy, MoveState, Moves, ProposedMove},
};
use bulkhead_service::env::Clock;
use clap::Subcommand;
use std::{collections::BTreeMap, time::Duration};

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Give up a move that is not decided yet. The account stays in its cell, and what was copied is deleted.
    #[command(after_help = "Example: bulkhead account moves cancel 123456789012")]
    Cancel {
        account: Who,
        #[command(flatten)]
        wait: Wait,
    },
    /// Move an account back to the cell that it has left, with everything that was written since. Only what that cell's copy lacks is copied.
    #[command(after_help = "Example: bulkhead account moves undo 123456789012")]
    Undo {
        account: Who,
        #[command(flatten)]
        wait: Wait,
    },
    /// Delete the copies that an account's moves have left, as soon as its cell has read all of its bytes. Needs a token with role admin.
    #[command(after_help = "Example: bulkhead account moves release 123456789012")]
    Release {
        account: Who,
        /// Delete them now, and removed standbys too, even if they hold the only readable data. A last copy with locked versions is refused.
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
        None => Ok(Output::of(list_text, &api.call(moves::LIST).await?)),
        Some(Command::Cancel { account, wait }) => {
            let ended = watch(api, api.call(moves::CANCEL.of(&account)).await?, wait).await?;
            Ok(Output::of(sentence, &ended))
        }
        Some(Command::Undo { account, wait }) => moved(api, api.call(moves::UNDO.of(&account)).await?, wait).await,
        Some(Command::Release { account, force, yes, wait }) => {
            let loss = if force { "Data that only they have is lost" } else { "Its move cannot be undone then" };
            yes.ask(&format!("This deletes the copies of account {account} in other cells. {loss}."))?;
            release(api, &account, force, wait).await
        }
    }
}

/// Releases an account's copies, and waits until they are deleted or one has a reason to stay.
async fn release(api: &Connection, account: &Who, force: bool, wait: Wait) -> Result<Output, CliError> {
    let (copies, clock): (Vec<KeptCopy>, _) =
        (api.call(moves::RELEASE.of(account).with("force", force.then_some(true))).await?, Clock::system());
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
            let why = why.unwrap_or_else(|| "the account is still being read".into());
            return Err(CliError::Refused(format!(
                "the copy of account {account} in cell {cell} is not deleted yet: {why}; the deletion is retried, and `bulkhead account moves` shows it"
            )));
        }
    }
    let state = if is_deleted { "was deleted" } else { "is being deleted" };
    let line = |copy: &KeptCopy| format!("The copy of account {} in cell {} {state}.\n", copy.account_id, copy.cell);
    Ok(Output::new(copies.iter().map(line).collect(), &copies))
}

pub async fn begin(api: &Connection, account: &Who, wanted: &BeginMove, wait: Wait) -> Result<Output, CliError> {
    moved(api, api.send(moves::BEGIN.of(&account), wanted).await?, wait).await
}

async fn moved(api: &Connection, begun: AccountMove, wait: Wait) -> Result<Output, CliError> {
    let ended = watch(api, begun, wait).await?;
    if ended.state == MoveState::Failed {
        return Err(CliError::Refused(sentence(&ended).trim_end().to_owned()));
    }
    let output = Output::of(sentence, &ended);
    if ended.state == MoveState::Done {
        super::damage::check(api, &[ended.account_id], output).await
    } else {
        Ok(output)
    }
}

/// Waits for a move to end, and prints its progress on standard error.
pub(super) async fn watch(api: &Connection, mut one: AccountMove, wait: Wait) -> Result<AccountMove, CliError> {
    let clock = Clock::system();
    let (deadline, mut told) = (clock.now() + Duration::from_secs(wait.wait), None);
    while !matches!(one.state, MoveState::Possible | MoveState::Done | MoveState::Failed) && wait.wait > 0 {
        if clock.now() >= deadline {
            let look =
                "it continues; `bulkhead account moves` shows its progress. It also waits for restores into the cell";
            return Err(CliError::Refused(format!(
                "the move of account {} has not ended after {} s: {look}",
                one.account_id, wait.wait
            )));
        }
        if told.is_none_or(|told| clock.now() >= told + MOVE_TOLD_EVERY) {
            eprint!("{}  {}", time(clock.wall()), sentence(&one));
            told = Some(clock.now());
        }
        tokio::time::sleep(POLL_PAUSE).await;
        let latest = api.call(moves::SHOW.of(&one.account_id)).await?;
        one = updated(one, latest)?;
    }
    Ok(one)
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
        "the result is not known, because another move or failover of account {} has taken the place of this one; `bulkhead account moves` shows it",
        watched.account_id
    )))
}

/// Begins to drain a cell, and waits until it is empty. Prints each account that leaves it, or cannot.
pub async fn drain(api: &Connection, cell: &CellId, wait: Wait) -> Result<Cell, CliError> {
    let (clock, mut told) = (Clock::system(), BTreeMap::new());
    let (began, deadline) = (clock.wall(), clock.now() + Duration::from_secs(wait.wait));
    let mut one = api.call(moves::DRAIN.of(&cell)).await?;
    while matches!(one.state, CellState::Closed { .. }) && wait.wait > 0 {
        if clock.now() >= deadline {
            let look = "the drain continues; `bulkhead account moves` shows its progress";
            return Err(CliError::Refused(format!(
                "cell {cell} still has {} accounts or copies after {} s: {look}",
                one.accounts, wait.wait
            )));
        }
        tokio::time::sleep(RECONCILE_INTERVAL).await;
        one = api.call(cells::SHOW.of(&cell)).await?;
        let all = api.call(moves::LIST).await?;
        let is_news = |of: &&AccountMove| {
            of.from == *cell && of.since >= began && (of.state == MoveState::Done || of.why.is_some())
        };
        for news in all.moves.iter().rev().filter(is_news) {
            let text = sentence(news);
            if told.insert(news.account_id, news.why.clone()) != Some(news.why.clone()) {
                eprint!("{}  {text}", time(news.since));
            }
        }
    }
    if one.state == CellState::Active {
        return Err(CliError::Refused(format!("cell {cell} was opened again, which has ended its drain")));
    }
    if wait.wait > 0 && (one.state == CellState::Lost || one.accounts > 0) {
        return Err(CliError::Refused(format!("cell {cell} was written off before its drain had finished")));
    }
    Ok(one)
}

/// Lines for `bulkhead fleet`. A control plane of an older build proposes nothing.
pub async fn proposals(api: &Connection) -> String {
    let line = |one: &ProposedMove| {
        let ProposedMove { account_id, from, to, why } = one;
        format!(
            "Account {account_id} should leave cell {from}: {why}. `bulkhead account move {account_id} --to {to}` moves it.\n"
        )
    };
    api.call(moves::PROPOSALS).await.unwrap_or_default().iter().map(line).collect()
}

fn sentence(one: &AccountMove) -> String {
    let (account, from, details) = (one.account_id, &one.from, details(one));
    let to = one.to.as_ref().map_or_else(|| "another cell".to_owned(), |to| format!("cell {to}"));
    let details = if details.is_empty() { details } else { format!(": {details}") };
    match one.state {
        MoveState::Possible => {
            format!("Account {account} can move from cell {from} to {to}{details}. Nothing was changed.\n")
        }
        MoveState::Done => format!("Account {account} has moved from cell {from} to {to}{details}.\n"),
        MoveState::Failed | MoveState::Resuming => format!("Account {account} stays in cell {from}{details}.\n"),
        MoveState::Copying | MoveState::Fencing | MoveState::Switched => {
            format!("Account {account} is moving from cell {from} to {to}{details}.\n")
        }
    }
}

/// Progress, lag, pause and trouble, as far as they are known.
fn details(one: &AccountMove) -> String {
    let mut parts = Vec::new();
    if let Some(of) = &one.progress {
        let (copied, all) = (bytes(of.bytes_copied), bytes(of.bytes));
        parts.push(format!("{} of {} objects and {copied} of {all} are there", of.objects_copied, of.objects));
        parts.extend((of.seconds_left > 1).then(|| format!("the rest takes at least {} s", of.seconds_left)));
        parts.extend((of.lag > 0).then(|| format!("{} changes behind", of.lag)));
    }
    match (one.state, one.pause_ms, one.expected_pause_ms) {
        (_, Some(ms), _) => parts.push(format!("its requests waited for up to {ms} ms")),
        (MoveState::Copying | MoveState::Fencing, _, Some(ms)) => parts.push(format!("expected pause {ms} ms")),
        _ => {}
    }
    parts.extend(one.why.clone());
    parts.join("; ")
}

fn list_text(all: &Moves) -> String {
    let row = |one: &AccountMove| {
        let to = one.to.as_ref().map_or_else(|| "none".to_owned(), ToString::to_string);
        let state = format!("{:?}", one.state).to_lowercase();
        [one.account_id.to_string(), one.from.to_string(), to, state, time(one.since), details(one)]
    };
    let hint = "No account has moved lately; `bulkhead account move ACCOUNT` moves one.";
    let mut text = table(["account", "from", "to", "state", "since", "details"], all.moves.iter().map(row), hint);
    let row = |one: &KeptCopy| {
        let until = if one.until == Timestamp::default() { "being deleted".to_owned() } else { time(one.until) };
        let undo = if one.follows { "yes" } else { "no" };
        [one.account_id.to_string(), one.cell.to_string(), until, undo.to_owned(), one.why.clone().unwrap_or_default()]
    };
    if !all.copies.is_empty() {
        text.push('\n');
        text.push_str(&table(["account", "copy in", "kept until", "undo", "details"], all.copies.iter().map(row), ""));
    }
    text
}
