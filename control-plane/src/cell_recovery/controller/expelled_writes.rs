//! Saves the writes that exist only on nodes that a cell recovery has expelled (excluded from the cell). They are
//! copied to their account's current cell as *unsent writes*, which an operator can review and merge into the account.
//!
//! Each node is searched separately, because any of them may have the newest Raft log. Once an account's writes have
//! been saved, the search is repeated only if a later recovery or failover loses more of the account's changes, because
//! a search also brings back data that the tenant has since deleted.

use crate::{
    accounts::plan::{lost_changes, restrictions},
    cell_recovery::{command::RecordExpelledWrites, plan::expelled},
    context::{
        Context,
        per_cell_controller::{CellSteps, PerCellController},
    },
    directory::{
        DirectoryError, read,
        record::expelled::{ExpelledNode, ExpelledWriteRecovery},
        rules::cell,
    },
    limits::standbys::{ACCOUNTS_WITH_UNSAVED_WRITES_MAX, STORED_ERROR_CHARS_MAX, UNSENT_WRITES_RETRY_PAUSE},
    transfers::standbys::plan::unsent_writes::copy_unsent_writes,
};
use anyhow::{Context as _, bail, ensure};
use bulkhead_api::CellNode;
use bulkhead_model::{AccountId, CellId, Timestamp, api::cell::NodeStatus, restrictions::Restriction};
use bulkhead_transfer::{
    AccountPresence, CellClient,
    unsent_writes::{CandidatePage, ExpelledIndexSummary, SearchCursor, UnsentWriteCall, UnsentWriteSearch},
};
use futures::FutureExt as _;

pub struct ExpelledWritesSaver(pub Context);

impl PerCellController for ExpelledWritesSaver {
    const NAME: &'static str = "expelled nodes";

    fn plan_round(&mut self) -> Result<CellSteps, DirectoryError> {
        let cx = &self.0;
        let cells = cx.directory.local_cells()?;

        let mut steps = CellSteps::new();
        for (id, record) in cells.iter().filter(|(_, record)| cell::should_run(&record.state)) {
            let Some(report) = cx.cell_monitor.recent_report(id) else { continue };
            let is_expelled_and_reachable =
                |node: &&CellNode| report.status_of(node.node).is_some_and(NodeStatus::is_expelled);
            let expelled_nodes: Vec<_> = record.nodes.iter().filter(is_expelled_and_reachable).cloned().collect();
            if !expelled_nodes.is_empty() {
                steps.push((id.clone(), save_writes_of_nodes(cx.clone(), id.clone(), expelled_nodes).boxed()));
            }
        }

        Ok(steps)
    }
}

async fn save_writes_of_nodes(cx: Context, id: CellId, expelled_nodes: Vec<CellNode>) -> Result<(), DirectoryError> {
    let mut has_failed = false;
    for node in &expelled_nodes {
        let Some(expelled_node) = read::expelled_node(&cx.directory.linearizable_view().await?, &id, node.node)? else {
            continue;
        };
        let accounts = match &expelled_node.unsent_writes_state {
            ExpelledWriteRecovery::Saved => continue,
            ExpelledWriteRecovery::Pending => None,
            ExpelledWriteRecovery::Incomplete { accounts, .. } => accounts.clone(),
        };

        let write_recovery = save_writes_of_node(&cx, &id, node, accounts).boxed().await;
        has_failed |= write_recovery != ExpelledWriteRecovery::Saved;
        if expelled_node.unsent_writes_state != write_recovery {
            tracing::info!(cell = %id, node = %node.node, writes = ?write_recovery, "searched an expelled node for writes");
            let record = ExpelledNode { unsent_writes_state: write_recovery, ..expelled_node };
            cx.directory.propose(RecordExpelledWrites { cell: id.clone(), node: node.node, record }).await?;
        }
    }

    if has_failed {
        cx.env.clock.sleep_coarse(UNSENT_WRITES_RETRY_PAUSE).await;
    }
    Ok(())
}

/// Saves the node's writes for `accounts`, or for all accounts on the node if that is `None`. A failure for one account
/// does not block the others.
async fn save_writes_of_node(
    cx: &Context,
    cell: &CellId,
    node: &CellNode,
    accounts: Option<Vec<AccountId>>,
) -> ExpelledWriteRecovery {
    let index_summary = match read_summary_and_import_restrictions(cx, cell, node).await {
        Ok(index_summary) => index_summary,
        Err(error) => return state_after_error(accounts, &error),
    };

    let mut unsaved_accounts = Vec::new();
    let mut first_error = None;
    let is_selected = |account: &AccountId| accounts.as_ref().is_none_or(|accounts| accounts.contains(account));
    let all_accounts = index_summary.accounts.iter().chain(&index_summary.copies).copied();
    for account in all_accounts.filter(is_selected).collect::<Vec<_>>() {
        if let Err(error) = save_writes_of_account(cx, cell, node, account, &index_summary).boxed().await {
            unsaved_accounts.push(account);
            first_error.get_or_insert(error.context(format!("account {account}")));
        }
    }

    let Some(mut error) = first_error else { return ExpelledWriteRecovery::Saved };
    if unsaved_accounts.len() > 1 {
        error = error.context(format!("{} accounts are affected", unsaved_accounts.len()));
    }
    state_after_error((unsaved_accounts.len() <= ACCOUNTS_WITH_UNSAVED_WRITES_MAX).then_some(unsaved_accounts), &error)
}

fn state_after_error(accounts: Option<Vec<AccountId>>, error: &anyhow::Error) -> ExpelledWriteRecovery {
    ExpelledWriteRecovery::Incomplete {
        accounts,
        reason: format!("{error:#}").chars().take(STORED_ERROR_CHARS_MAX).collect(),
    }
}

async fn read_summary_and_import_restrictions(
    cx: &Context,
    cell: &CellId,
    node: &CellNode,
) -> anyhow::Result<ExpelledIndexSummary> {
    let index_summary = cx.cell_admin.expelled_index_summary(cell, node.node).await?;

    // Import the node's restrictions (records of withdrawn access) first. They determine which KMS keys are saved, and
    // which ACL grants an object version keeps when it is merged into the account.
    expelled::import_restrictions(cx, cell, node).await?;
    Ok(index_summary)
}

/// Copies one account's writes from the expelled node. Succeeds only if the account's cell has confirmed that it has
/// all of the node's object versions and queue messages.
async fn save_writes_of_account(
    cx: &Context,
    cell: &CellId,
    node: &CellNode,
    account: AccountId,
    index_summary: &ExpelledIndexSummary,
) -> anyhow::Result<()> {
    let source = cx.cell_admin.expelled_node_client(cell, node.node, account).await?;

    let view = cx.directory.linearizable_view().await?;
    let record = read::account(&view, account)?;
    let is_purged = read::tombstones::purged_account(&view, account)?.is_some();
    let expulsion =
        read::restrictions(&view, None)?.get(&Restriction::ExpelledNode { cell: cell.clone(), node: node.node });
    let failovers = read::moves::failovers(&view, account)?;
    drop(view);

    let Some(record) = record else {
        ensure!(is_purged, "no cell serves the account; restore it from a backup");
        return check_no_locked_versions(&source).await;
    };
    let target = cx.cell_admin.transfer_client(&record.cell, account).await?.context("its cell is out of service")?;
    restrictions::synchronize(&cx.directory, &cx.cell_admin, account, &target.cell).await?;
    if index_summary.copies.contains(&account) && !may_lack_writes_held_by_copy(cx, &target).await? {
        return Ok(());
    }

    // Find the time at which the node's history diverged from the account's, so that merging the saved writes into the
    // account does not replace an object that the node never had. Use the earliest of the failover, the expulsion and
    // the node's last change, because the node may have kept running after the failover or the expulsion.
    let failovers = failovers.iter().filter(|(from, _)| from == cell && record.cell != *cell);
    let diverged_at = failovers
        .map(|(_, failover)| failover.failed_over_at)
        .chain(expulsion.map(|entry| entry.imposed_at))
        .fold(Timestamp(index_summary.last_changed_at.0 + 1), Timestamp::min);

    let search = UnsentWriteSearch {
        deposed_cell: &source,
        serving_cell: &target,
        cursor: Some(SearchCursor::FULL_SCAN),
        failed_over_at: Some(diverged_at),
    };

    if let Some(failures) = copy_unsent_writes(cx, search).await? {
        bail!(failures.describe("write"));
    }
    Ok(())
}

/// Returns whether the account may lack writes that were received by one of its copies, such as a standby. If the
/// account is served and no recovery or failover has lost any of its changes, a copy differs from it only by data that
/// the tenant has deleted.
async fn may_lack_writes_held_by_copy(cx: &Context, serving_cell: &CellClient) -> anyhow::Result<bool> {
    let presence = serving_cell.status().await?.presence;
    ensure!(matches!(presence, AccountPresence::Serving { .. }), "cell {} is not serving it yet", serving_cell.cell);

    let restrictions = read::restrictions(&cx.directory.linearizable_view().await?, Some(serving_cell.account))?;
    Ok(lost_changes::recorded_losses(&restrictions).next().is_some())
}

/// Fails if the expelled node has a version of a purged account that Object Lock protects. The purge checked only the
/// locks in the cell that served the account.
async fn check_no_locked_versions(source: &CellClient) -> anyhow::Result<()> {
    let mut next_cursor = Some(SearchCursor::FULL_SCAN);
    while let Some(from) = next_cursor {
        let CandidatePage { candidates, next } =
            source.call(&UnsentWriteCall::ListCandidates { from, failed_over_at: None }.into()).await?;
        if let Some(locked_version) = candidates.iter().find(|candidate| candidate.is_locked) {
            bail!("the account was purged, but {} is locked on this node", locked_version.name);
        }
        next_cursor = next;
    }

    Ok(())
}
