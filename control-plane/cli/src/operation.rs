//! `bulkhead operation`. Other commands use [`watch`] to wait for the operations that they start.

use super::{
    CliError, Connection, Output,
    output::{table, time},
};
use crate::{
    endpoints::{cells, operations},
    limits::WATCH_SECONDS,
    names::Names,
    progress::{Amount, Progress},
};
use bulkhead_api::{CellState, Operation, OperationKind, OperationState, OperationStep};
use bulkhead_control_plane::limits::POLL_PAUSE;
use bulkhead_model::{AccountId, text::duration};
use bulkhead_service::env::Clock;
use clap::{Args, Subcommand};
use std::time::Duration;

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List recent operations, newest first.
    #[command(after_help = "Example: bulkhead operation list")]
    List,
    /// Show an operation and its steps.
    #[command(after_help = "Example: bulkhead operation show 7")]
    Show {
        /// Operation id, as shown by `bulkhead operation list`.
        #[arg(value_parser = number)]
        operation: u64,
    },
    /// Follow an operation until it finishes.
    #[command(after_help = "Example: bulkhead operation watch 7")]
    Watch {
        /// Operation id, as shown by `bulkhead operation list`.
        #[arg(value_parser = number)]
        operation: u64,
        #[command(flatten)]
        wait: Wait,
    },
}

/// The `--wait` option of commands that start an operation.
#[derive(Debug, Clone, Copy, Args)]
pub struct Wait {
    /// Seconds to wait for completion; 0 returns immediately. The operation continues in the background.
    #[arg(long, value_name = "SECONDS", default_value_t = WATCH_SECONDS)]
    pub wait: u64,
}

impl Wait {
    /// The error for an operation that is still running when the wait is over.
    pub(crate) fn timed_out(self, what: &str, see: &str) -> CliError {
        let waited = duration(Duration::from_secs(self.wait));
        CliError::Refused(format!("{what} is still running after {waited}, so its result is not known yet; see {see}"))
    }
}

fn number(text: &str) -> Result<u64, &'static str> {
    text.parse().map_err(|_| "expected an operation id, as shown by `bulkhead operation list`")
}

impl Command {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        match self {
            Self::List => {
                let all = api.call(operations::LIST).await?;
                let ids: Vec<_> = all.iter().filter_map(account_of).collect();
                let names = api.names(ids).await;
                Ok(Output::new(list_text(&all, &names), &all))
            }
            Self::Show { operation } => {
                let one = api.call(operations::SHOW.of(&operation)).await?;
                let text = api.with_names(&show_text(&one)).await;
                Ok(Output::new(text, &one))
            }
            Self::Watch { operation, wait } => {
                let one = api.call(operations::SHOW.of(&operation)).await?;
                let ended = watch(api, one, wait, "").await?;
                Ok(Output::of(watched_text, &ended))
            }
        }
    }
}

/// Waits for an operation to finish and prints each step on standard error. If it fails, the error ends with `hint`.
pub async fn watch(api: &Connection, begun: Operation, wait: Wait, hint: &str) -> Result<Operation, CliError> {
    let clock = Clock::system();
    let deadline = clock.now() + Duration::from_secs(wait.wait);
    let mut operation = begun;
    let mut told = None::<OperationStep>;
    let mut progress = Progress::start();
    let shows_stages = progress.has_bar() && operation.kind == OperationKind::StampCell;
    let expected = if shows_stages { last_stamp_time(api, &operation.target).await } else { None };
    loop {
        // The control plane keeps only the last steps, so the last printed one may be gone: then all are printed.
        let new = told.as_ref().and_then(|told| operation.steps.iter().position(|step| step == told));
        for step in operation.steps.iter().skip(new.map_or(0, |at| at + 1)) {
            progress.log(step.at, &format!("{}: {}", operation.target, step.what));
        }
        told = operation.steps.last().cloned();
        match &operation.state {
            OperationState::Succeeded => return Ok(operation),
            OperationState::Failed { why } => {
                let target = &operation.target;
                let what = kind(operation.kind);
                return Err(CliError::Refused(format!("{what} {target} failed: {why}{hint}")));
            }
            OperationState::Running if wait.wait == 0 => return Ok(operation),
            OperationState::Running if clock.now() >= deadline => {
                let what = kind(operation.kind);
                let target = &operation.target;
                let id = operation.id;
                return Err(wait.timed_out(&format!("{what} {target}"), &format!("`bulkhead operation show {id}`")));
            }
            OperationState::Running => {}
        }
        let elapsed = Duration::from_millis(clock.wall().0.saturating_sub(operation.began_at.0));
        let left = expected.and_then(|expected| expected.checked_sub(elapsed));
        let amount = if shows_stages { stamp_stage(api, &operation.target, left).await } else { Amount::Unknown };
        progress.draw(&format!("{} {}", kind(operation.kind), operation.target), amount);
        tokio::time::sleep(POLL_PAUSE).await;
        operation = api.call(operations::SHOW.of(&operation.id)).await?;
    }
}

/// How long it last took to stamp a cell from the same blueprint as this cell.
async fn last_stamp_time(api: &Connection, cell: &str) -> Option<Duration> {
    let cells = api.call(cells::LIST).await.ok()?;
    let all = api.call(operations::LIST).await.ok()?;
    let blueprint =
        |name: &str| cells.iter().find(|one| one.cell.as_str() == name).map(|one| one.blueprint_hash.clone());
    let last = all.iter().rfind(|one| {
        matches!((one.kind, &one.state), (OperationKind::StampCell, OperationState::Succeeded))
            && blueprint(&one.target) == blueprint(cell)
    })?;
    Some(Duration::from_millis(last.steps.last()?.at.0.saturating_sub(last.began_at.0)))
}

async fn stamp_stage(api: &Connection, cell: &str, left: Option<Duration>) -> Amount {
    let Ok(cell) = api.call(cells::SHOW.of(&cell)).await else { return Amount::Unknown };
    let stages = [CellState::Requested, CellState::Provisioning, CellState::Forming, CellState::Certifying];
    match stages.iter().position(|stage| *stage == cell.state) {
        Some(done) => Amount::Steps { done: done as u64, total: stages.len() as u64, label: "steps", left },
        None => Amount::Unknown,
    }
}

fn account_of(one: &Operation) -> Option<AccountId> {
    one.target.parse().ok().filter(|_| one.kind == OperationKind::PurgeAccount)
}

fn kind(kind: OperationKind) -> &'static str {
    match kind {
        OperationKind::StampCell => "stamping cell",
        OperationKind::DismantleCell => "removing cell",
        OperationKind::ReplaceNode => "replacing a node of",
        OperationKind::PurgeAccount => "deleting account",
        OperationKind::RollOut => "rolling out build",
    }
}

fn state(state: &OperationState) -> &'static str {
    match state {
        OperationState::Running => "running",
        OperationState::Succeeded => "succeeded",
        OperationState::Failed { .. } => "failed",
    }
}

fn list_text(all: &[Operation], names: &Names) -> String {
    let row = |one: &Operation| {
        let last = one.steps.last().map(|step| step.what.clone()).unwrap_or_default();
        let target = account_of(one).map_or_else(|| one.target.clone(), |id| names.of(id));
        let what = format!("{} {target}", kind(one.kind));
        let id = one.id.to_string();
        [id, what, state(&one.state).into(), one.by.clone(), time(one.began_at), last]
    };
    let rows = all.iter().rev().map(row);
    table(["id", "operation", "state", "by", "started", "last step"], rows, "There are no operations yet.")
}

/// An operation after [`watch`]. Its steps are not repeated where standard error has just shown them.
pub fn watched_text(one: &Operation) -> String {
    let file = |stat: rustix::fs::Stat| (stat.st_dev, stat.st_ino);
    let is_shown = rustix::fs::fstat(std::io::stdout()).map(file) == rustix::fs::fstat(std::io::stderr()).map(file);
    if is_shown { headline(one) } else { show_text(one) }
}

fn headline(one: &Operation) -> String {
    format!("Operation {} ({} {}): {}\n", one.id, kind(one.kind), one.target, state(&one.state))
}

/// An operation with its steps.
fn show_text(one: &Operation) -> String {
    let mut text = headline(one);
    for step in &one.steps {
        text.push_str(&format!("{}  {}\n", time(step.at), step.what));
    }
    if let OperationState::Failed { why } = &one.state {
        text.push_str(&format!("cause: {why}\n"));
    }
    text
}
