//! `bulkhead operation`: shows long-running operations. Other commands use [`watch`] to wait for the operations that
//! they start.

use super::{
    CliError, Connection, Output,
    output::{format_time, render_table},
};
use crate::{
    account_names::AccountNames,
    endpoints::{cells, operations},
    limits::OPERATION_WAIT_SECONDS,
    progress::{Progress, ProgressAmount},
};
use bulkhead_api::{CellState, Operation, OperationKind, OperationState, OperationStep};
use bulkhead_hosting::limits::POLL_INTERVAL;
use bulkhead_model::{AccountId, text::format_duration};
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
        #[arg(value_parser = parse_operation_id)]
        operation: u64,
    },
    /// Follow an operation until it finishes.
    #[command(after_help = "Example: bulkhead operation watch 7")]
    Watch {
        /// Operation id, as shown by `bulkhead operation list`.
        #[arg(value_parser = parse_operation_id)]
        operation: u64,
        #[command(flatten)]
        wait: WaitOption,
    },
}

/// The `--wait` option of commands that start an operation.
#[derive(Debug, Clone, Copy, Args)]
pub struct WaitOption {
    /// Seconds to wait for completion; 0 returns immediately. The operation continues in the background.
    #[arg(long, value_name = "SECONDS", default_value_t = OPERATION_WAIT_SECONDS)]
    pub wait: u64,
}

impl WaitOption {
    /// Returns the error for an operation that is still running when the wait times out.
    pub(crate) fn timeout_error(self, description: &str, status_command: &str) -> CliError {
        let timeout = format_duration(Duration::from_secs(self.wait));
        CliError::Failed(format!(
            "{description} is still running after {timeout}, so its result is not known yet; see {status_command}"
        ))
    }
}

fn parse_operation_id(text: &str) -> Result<u64, &'static str> {
    text.parse().map_err(|_| "expected an operation id, as shown by `bulkhead operation list`")
}

impl Command {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        match self {
            Self::List => {
                let all_operations = api.call(operations::LIST).await?;
                let account_ids: Vec<_> = all_operations.iter().filter_map(target_account).collect();
                let names = api.account_names(account_ids).await;
                Ok(Output::new(format_operation_list(&all_operations, &names), &all_operations))
            }
            Self::Show { operation } => {
                let operation_details = api.call(operations::SHOW.with_ids(&operation)).await?;
                let text = api.add_account_names(&format_with_steps(&operation_details)).await;
                Ok(Output::new(text, &operation_details))
            }
            Self::Watch { operation, wait } => {
                let operation_details = api.call(operations::SHOW.with_ids(&operation)).await?;
                let final_operation = watch(api, operation_details, wait, "").await?;
                Ok(Output::formatted(format_after_watch, &final_operation))
            }
        }
    }
}

/// Waits for an operation to finish and prints each step on standard error. If it fails, the error ends with `hint`.
pub async fn watch(
    api: &Connection,
    initial_operation: Operation,
    wait: WaitOption,
    hint: &str,
) -> Result<Operation, CliError> {
    let clock = Clock::system();
    let deadline = clock.now() + Duration::from_secs(wait.wait);
    let mut operation = initial_operation;
    let mut last_printed = None::<OperationStep>;
    let mut progress = Progress::start();
    let shows_cell_creation_stages = progress.has_bar() && operation.kind == OperationKind::StampCell;
    let expected_duration =
        if shows_cell_creation_stages { last_stamp_duration(api, &operation.target).await } else { None };

    loop {
        // The control plane keeps only the most recent steps. If the last printed step is no longer among them, all
        // steps are printed.
        let last_printed_index =
            last_printed.as_ref().and_then(|last_printed| operation.steps.iter().position(|step| step == last_printed));
        for step in operation.steps.iter().skip(last_printed_index.map_or(0, |index| index + 1)) {
            progress.log(step.at, &format!("{}: {}", operation.target, step.description));
        }

        last_printed = operation.steps.last().cloned();
        match &operation.state {
            OperationState::Succeeded => return Ok(operation),
            OperationState::Failed { reason } => {
                let target = &operation.target;
                let description = kind_label(operation.kind);
                return Err(CliError::Failed(format!("{description} {target} failed: {reason}{hint}")));
            }
            OperationState::Running if wait.wait == 0 => return Ok(operation),
            OperationState::Running if clock.now() >= deadline => {
                let description = kind_label(operation.kind);
                let target = &operation.target;
                let id = operation.id;
                return Err(
                    wait.timeout_error(&format!("{description} {target}"), &format!("`bulkhead operation show {id}`"))
                );
            }
            OperationState::Running => {}
        }

        let elapsed = Duration::from_millis(clock.wall_time().0.saturating_sub(operation.started_at.0));
        let remaining_time = expected_duration.and_then(|expected_duration| expected_duration.checked_sub(elapsed));
        let amount = if shows_cell_creation_stages {
            cell_creation_progress(api, &operation.target, remaining_time).await
        } else {
            ProgressAmount::Unknown
        };

        progress.update_bar_only(&format!("{} {}", kind_label(operation.kind), operation.target), amount);
        tokio::time::sleep(POLL_INTERVAL).await;
        operation = api.call(operations::SHOW.with_ids(&operation.id)).await?;
    }
}

/// Returns how long it took to stamp (create) the most recent cell that has the same blueprint as `cell`.
async fn last_stamp_duration(api: &Connection, cell: &str) -> Option<Duration> {
    let cells = api.call(cells::LIST).await.ok()?;
    let all_operations = api.call(operations::LIST).await.ok()?;
    let blueprint_hash =
        |name: &str| cells.iter().find(|entry| entry.cell.as_str() == name).map(|entry| entry.blueprint_hash.clone());
    let last_stamp = all_operations.iter().rfind(|entry| {
        matches!((entry.kind, &entry.state), (OperationKind::StampCell, OperationState::Succeeded))
            && blueprint_hash(&entry.target) == blueprint_hash(cell)
    })?;
    Some(Duration::from_millis(last_stamp.steps.last()?.at.0.saturating_sub(last_stamp.started_at.0)))
}

async fn cell_creation_progress(api: &Connection, cell: &str, remaining_time: Option<Duration>) -> ProgressAmount {
    let Ok(cell) = api.call(cells::SHOW.with_ids(&cell)).await else { return ProgressAmount::Unknown };
    let stages = [CellState::Requested, CellState::Provisioning, CellState::Forming, CellState::Certifying];
    match stages.iter().position(|stage| *stage == cell.state) {
        Some(completed_stages) => ProgressAmount::Steps {
            done: completed_stages as u64,
            total: stages.len() as u64,
            label: "steps",
            remaining_time,
        },
        None => ProgressAmount::Unknown,
    }
}

fn target_account(operation: &Operation) -> Option<AccountId> {
    operation.target.parse().ok().filter(|_| operation.kind == OperationKind::PurgeAccount)
}

fn kind_label(kind: OperationKind) -> &'static str {
    match kind {
        OperationKind::StampCell => "stamping cell",
        OperationKind::DismantleCell => "removing cell",
        OperationKind::ReplaceNode => "replacing a node of",
        OperationKind::PurgeAccount => "deleting account",
        OperationKind::RollOut => "rolling out build",
    }
}

fn state_label(state: &OperationState) -> &'static str {
    match state {
        OperationState::Running => "running",
        OperationState::Succeeded => "succeeded",
        OperationState::Failed { .. } => "failed",
    }
}

fn format_operation_list(all_operations: &[Operation], names: &AccountNames) -> String {
    let format_row = |operation: &Operation| {
        let last_step = operation.steps.last().map(|step| step.description.clone()).unwrap_or_default();
        let target = target_account(operation).map_or_else(|| operation.target.clone(), |id| names.label_for(id));
        let description = format!("{} {target}", kind_label(operation.kind));
        let id = operation.id.to_string();
        [
            id,
            description,
            state_label(&operation.state).into(),
            operation.requested_by.clone(),
            format_time(operation.started_at),
            last_step,
        ]
    };

    let rows = all_operations.iter().rev().map(format_row);
    render_table(["id", "operation", "state", "by", "started", "last step"], rows, "There are no operations yet.")
}

/// Formats an operation after [`watch`] has returned. Omits the steps if standard output and standard error are the
/// same file, because `watch` has already printed them there.
pub fn format_after_watch(operation: &Operation) -> String {
    let file_id = |stat: rustix::fs::Stat| (stat.st_dev, stat.st_ino);
    let steps_already_shown =
        rustix::fs::fstat(std::io::stdout()).map(file_id) == rustix::fs::fstat(std::io::stderr()).map(file_id);
    if steps_already_shown { format_summary_line(operation) } else { format_with_steps(operation) }
}

fn format_summary_line(operation: &Operation) -> String {
    format!(
        "Operation {} ({} {}): {}\n",
        operation.id,
        kind_label(operation.kind),
        operation.target,
        state_label(&operation.state)
    )
}

/// Formats an operation with its steps.
fn format_with_steps(operation: &Operation) -> String {
    let mut text = format_summary_line(operation);
    for step in &operation.steps {
        text.push_str(&format!("{}  {}\n", format_time(step.at), step.description));
    }
    if let OperationState::Failed { reason } = &operation.state {
        text.push_str(&format!("cause: {reason}\n"));
    }
    text
}
