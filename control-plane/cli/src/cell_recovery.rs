//! `bulkhead cell recover`: rebuilds the Raft group of a cell that has lost its majority, from the newest surviving
//! copy of its index (the metadata database).

use super::{CliError, Connection, Output, operation::WaitOption, output::format_time, prompt::TypedConfirmation};
use crate::{
    endpoints::{self, cell_recovery},
    limits::PROGRESS_POLL_INTERVAL,
};
use bulkhead_api::{CellRecovery, CellRecoveryPlan};
use bulkhead_model::{AccountId, CellId, NodeId};
use bulkhead_service::env::Clock;
use std::time::Duration;

const DIRECTORY_ON_HOLD_NOTE: &str = "The directory is still being recovered. Accounts that it had lost track of stay \
    out of service until it has heard from every cell; see `bulkhead control-plane recovery`.\nRevocations that only a \
    backup has apply once the target can be read; see `bulkhead control-plane jobs`.\n";

/// Starts a recovery if the cell needs one, and waits for the cell's latest recovery.
pub async fn run(
    api: &Connection,
    cell: &CellId,
    accepted_incomplete_accounts: &[AccountId],
    confirmation: TypedConfirmation,
    wait: WaitOption,
) -> Result<Output, CliError> {
    for account in accepted_incomplete_accounts {
        api.call_with_body(cell_recovery::ACCEPT_INCOMPLETE_ACCOUNT.with_ids(&cell), account).await?;
    }

    if let Some(plan) = fetch_recovery_plan(api, cell, Duration::from_secs(wait.wait)).await? {
        confirmation.confirm(&confirmation_text(cell, &plan), cell.as_str())?;
        let plan = api.call_with_body(cell_recovery::START.with_ids(&cell), &plan).await?;
        if wait.wait == 0 {
            return Ok(Output::new(
                format!("Started the recovery of cell {cell}. Repeat the command for its result.\n"),
                &plan,
            ));
        }
    }

    let clock = Clock::system();
    let deadline = clock.now() + Duration::from_secs(wait.wait);
    loop {
        let error_if_timed_out = match api.call(cell_recovery::SHOW.with_ids(&cell)).await {
            Ok(None) => {
                let message =
                    format!("cell {cell} needs no recovery, because a majority of its voters have their data");
                return Err(CliError::Failed(message));
            }
            Ok(Some(recovery)) if recovery.is_finished || !recovery.blocked_accounts.is_empty() => {
                let mut text = recovery_summary(cell, &recovery);
                if !api.call(endpoints::recovery::SHOW).await?.is_complete {
                    text += DIRECTORY_ON_HOLD_NOTE;
                }
                return Ok(Output::new(text, &recovery).with_exit_status(u8::from(!recovery.is_finished)));
            }
            Ok(Some(_)) => wait.timeout_error("the recovery", "`bulkhead control-plane jobs`"),
            // The cell cannot respond until it has elected a leader.
            Err(error) => error,
        };

        if clock.now() >= deadline {
            return Err(error_if_timed_out);
        }
        clock.sleep_coarse(PROGRESS_POLL_INTERVAL).await;
    }
}

/// Returns the recovery plan, or `None` if the cell is working. Retries, because a surviving node takes a few seconds
/// to notice that it has lost its majority.
async fn fetch_recovery_plan(
    api: &Connection,
    cell: &CellId,
    timeout: Duration,
) -> Result<Option<CellRecoveryPlan>, CliError> {
    let clock = Clock::system();
    let deadline = clock.now() + timeout;
    loop {
        if let Some(plan) = api.call(cell_recovery::PLAN.with_ids(&cell)).await? {
            return Ok(Some(plan));
        }

        match api.call(cell_recovery::SHOW.with_ids(&cell)).await {
            Ok(_) => return Ok(None),
            Err(error) if clock.now() >= deadline => return Err(error),
            Err(_) => clock.sleep_coarse(PROGRESS_POLL_INTERVAL).await,
        }
    }
}

fn node_names(cell: &CellId, nodes: &[NodeId]) -> String {
    nodes.iter().map(|node| format!("{cell}-{node}")).collect::<Vec<_>>().join(" ")
}

fn confirmation_text(cell: &CellId, plan: &CellRecoveryPlan) -> String {
    format!(
        "This recovers cell {cell} from the index of node {cell}-{}.\n\
         Changes after {} may be lost, including deletions and changes to tenants' users and policies.\n\
         These nodes can never rejoin the cell: {}\n\
         If one of them still has its index, start it instead. By continuing, you confirm that none of them is \
         serving clients.",
        plan.source_node,
        format_time(plan.last_change_at),
        node_names(cell, &plan.expelled)
    )
}

fn recovery_summary(cell: &CellId, recovery: &CellRecovery) -> String {
    let mut lines = vec![
        format!(
            "Cell {cell} was recovered at {}. Changes after {} may be missing.",
            format_time(recovery.at),
            format_time(recovery.last_change_at)
        ),
        "The recovery has paused lifecycle rules; see `bulkhead account timers`.".to_owned(),
    ];

    for (account, backup_time) in &recovery.newer_backups {
        lines.push(format!(
            "Account {account} has a backup from {}, which may contain missing objects.",
            format_time(*backup_time)
        ));
    }

    for blocked in &recovery.blocked_accounts {
        lines.push(format!("Account {} is out of service, because {}.", blocked.account_id, blocked.reason));
    }

    if !recovery.nodes_to_replace.is_empty() {
        let nodes = node_names(cell, &recovery.nodes_to_replace);
        lines.push("If an expelled node still has its index, start it first, so that its writes are saved.".into());
        lines.push(format!("To restore redundancy, run `bulkhead node replace {nodes} --lost`."));
    }

    lines.join("\n") + "\n"
}
