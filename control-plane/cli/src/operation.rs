//! `bulkhead operation`, and waiting for the operation that another command began.

use super::{
    CliError, Connection, Output,
    output::{table, time},
};
use crate::{endpoints::operations, limits::WATCH_SECONDS};
use bulkhead_control_plane::limits::POLL_PAUSE;
use bulkhead_model::api::control_plane::{Operation, OperationKind, OperationState, OperationStep};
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
        #[arg(value_parser = number)]
        operation: u64,
    },
    /// Print the steps of an operation until it ends.
    #[command(after_help = "Example: bulkhead operation watch 7")]
    Watch {
        #[arg(value_parser = number)]
        operation: u64,
        #[command(flatten)]
        wait: Wait,
    },
}

/// The `--wait` option of commands that begin an operation.
#[derive(Debug, Clone, Copy, Args)]
pub struct Wait {
    /// Seconds to wait for the end; 0 returns at once. The work continues in the control plane either way.
    #[arg(long, default_value_t = WATCH_SECONDS)]
    pub wait: u64,
}

fn number(text: &str) -> Result<u64, &'static str> {
    text.parse().map_err(|_| "expected the number of an operation, as `bulkhead operation list` shows it")
}

impl Command {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        match self {
            Self::List => Ok(Output::of(list_text, &api.call(operations::LIST).await?)),
            Self::Show { operation } => Ok(Output::of(show_text, &api.call(operations::SHOW.of(&operation)).await?)),
            Self::Watch { operation, wait } => {
                let one = api.call(operations::SHOW.of(&operation)).await?;
                let ended = watch(api, one, wait, "").await?;
                Ok(Output::of(watched_text, &ended))
            }
        }
    }
}

/// Waits for an operation to end and prints each step on standard error. If it fails, the error ends with `hint`.
pub async fn watch(api: &Connection, begun: Operation, wait: Wait, hint: &str) -> Result<Operation, CliError> {
    let clock = Clock::system();
    let deadline = clock.now() + Duration::from_secs(wait.wait);
    let (mut operation, mut told) = (begun, None::<OperationStep>);
    loop {
        // The control plane keeps only the last steps, so the last printed one may be gone: then all are printed.
        let new = told.as_ref().and_then(|told| operation.steps.iter().position(|step| step == told));
        for step in operation.steps.iter().skip(new.map_or(0, |at| at + 1)) {
            eprintln!("{}  {}: {}", time(step.at), operation.target, step.what);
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
                let (what, target, id) = (kind(operation.kind), &operation.target, operation.id);
                let look = format!("it continues; `bulkhead operation show {id}` shows its progress");
                return Err(CliError::Refused(format!("{what} {target} has not ended after {} s: {look}", wait.wait)));
            }
            OperationState::Running => tokio::time::sleep(POLL_PAUSE).await,
        }
        operation = api.call(operations::SHOW.of(&operation.id)).await?;
    }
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

fn list_text(all: &[Operation]) -> String {
    let row = |one: &Operation| {
        let last = one.steps.last().map(|step| step.what.clone()).unwrap_or_default();
        let (what, id) = (format!("{} {}", kind(one.kind), one.target), one.id.to_string());
        [id, what, state(&one.state).into(), one.by.clone(), time(one.began_at), last]
    };
    let rows = all.iter().rev().map(row);
    table(["id", "what", "state", "by", "began", "last step"], rows, "There are no operations yet.")
}

/// An operation after [`watch`]. Its steps are not repeated where standard error has just shown them.
pub fn watched_text(one: &Operation) -> String {
    let file = |stat: rustix::fs::Stat| (stat.st_dev, stat.st_ino);
    let is_shown = rustix::fs::fstat(std::io::stdout()).map(file) == rustix::fs::fstat(std::io::stderr()).map(file);
    if is_shown { headline(one) } else { show_text(one) }
}

fn headline(one: &Operation) -> String {
    format!("Operation {}: {} {} {}.\n", one.id, kind(one.kind), one.target, state(&one.state))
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
