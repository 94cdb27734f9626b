//! Saves the writes of a cell that was written off (declared permanently lost) if its nodes come back. Its accounts are
//! fenced and their unsent writes are copied, as after a failover.

use super::{
    deposed_cells::{self, convert_to_standby},
    propose,
};
use crate::{
    accounts::{
        command::MergeRestrictions,
        plan::{lost_changes, restrictions},
    },
    context::{
        Context,
        per_cell_controller::{CellSteps, PerCellController},
    },
    directory::{
        DirectoryError, read,
        record::disaster_recovery::{UnsentWritesState, WrittenOffCell},
    },
    limits::standbys::WRITTEN_OFF_CELL_POLL_INTERVAL,
    transfers::standbys::command::StandbyCommand,
};
use anyhow::Context as _;
use bulkhead_api::{CellNode, CellState};
use bulkhead_model::{
    AccountId, CellId, Epoch,
    api::cell::{CLEAR_EXPULSION, CopyKind, NodeStatus, STORED_CONFIGURATION},
    restrictions::Restrictions,
};
use bulkhead_transfer::{
    PresenceCommand,
    call::{Call, PresenceCommandParams},
    unsent_writes::{self, SearchCursor},
};
use futures::{FutureExt as _, future::join_all};
use serde::Deserialize;
use std::net::SocketAddr;

pub struct WrittenOffCellController(pub Context);

impl PerCellController for WrittenOffCellController {
    const NAME: &'static str = "written-off cells";

    fn plan_round(&mut self) -> Result<CellSteps, DirectoryError> {
        let cells = self.0.directory.local_cells()?;
        let mut due_cells = read::written_off_cells(&self.0.directory.local_view())?;
        // Skip cells in the `Lost` state, because the directory still assigns accounts to them.
        due_cells.retain(|(id, record)| {
            record.unsent_writes_state != UnsentWritesState::Discarded
                && cells.get(id).is_some_and(|cell| cell.state != CellState::Lost)
        });
        Ok(due_cells
            .into_iter()
            .map(|(id, record)| (id.clone(), recover_writes_step(self.0.clone(), id, record).boxed()))
            .collect())
    }
}

async fn recover_writes_step(cx: Context, cell: CellId, record: WrittenOffCell) -> Result<(), DirectoryError> {
    let responses = join_all(record.nodes.iter().map(|node| query_returned_node(&cx, &cell, node))).await;
    let returned_nodes: Vec<_> = responses.into_iter().flatten().collect();
    let new_state = if returned_nodes.is_empty() {
        if record.unsent_writes_state == UnsentWritesState::Saved {
            UnsentWritesState::Saved
        } else {
            UnsentWritesState::Waiting
        }
    } else if record.unsent_writes_state == UnsentWritesState::Waiting {
        UnsentWritesState::Running("keep its nodes running while their writes are saved".into())
    } else {
        match save_writes_of_nodes(&cx, &cell, &returned_nodes).boxed().await {
            Ok(new_state) => new_state,
            // Keep the `Saved` state if the cell no longer responds, because its nodes may have been removed during
            // this pass.
            Err(_)
                if record.unsent_writes_state == UnsentWritesState::Saved
                    && cx.cell_admin.stored_copies(&cell).await.is_err() =>
            {
                UnsentWritesState::Saved
            }
            Err(reason) => UnsentWritesState::Running(format!("its writes cannot be saved yet: {reason:#}")),
        }
    };

    if new_state != record.unsent_writes_state {
        propose(&cx, StandbyCommand::RecordWriteRecovery { cell, write_recovery: new_state }).await?;
    }
    cx.env.clock.sleep_coarse(WRITTEN_OFF_CELL_POLL_INTERVAL).await;
    Ok(())
}

struct ReturnedNode {
    admin_address: SocketAddr,
    status: NodeStatus,
}

/// Queries a node of a written-off cell. Returns `None` unless the node is running and still has its copy of the index.
async fn query_returned_node(cx: &Context, cell: &CellId, node: &CellNode) -> Option<ReturnedNode> {
    // First check without authentication whether the node responds at all, because obtaining the cell's admin token may
    // require running an external command.
    if cx.cell_admin.is_unresponsive(node).await {
        return None;
    }

    let status = cx.cell_admin.node_status(cell, node.admin).await.ok()?;
    (status.cell == *cell && status.applied_index > 0).then_some(ReturnedNode { admin_address: node.admin, status })
}

/// Saves the writes on the nodes that have come back. These may be nodes that an earlier cell recovery expelled. If the
/// nodes that survived that recovery are now lost, the expelled ones have the only remaining copy of the cell's index.
async fn save_writes_of_nodes(
    cx: &Context,
    cell: &CellId,
    returned_nodes: &[ReturnedNode],
) -> anyhow::Result<UnsentWritesState> {
    // Discard the cached public key of the cell, because the expelled and the surviving nodes may have created
    // different key pairs.
    cx.cell_admin.evict_cached_keys(cell);

    let fleet_restrictions = read::restrictions(&cx.directory.local_view(), None)?;
    let is_expelled =
        |node: &ReturnedNode| node.status.is_expelled() || fleet_restrictions.is_expelled(cell, node.status.node);
    let are_all_expelled = returned_nodes.iter().all(is_expelled);
    if are_all_expelled {
        for node in returned_nodes.iter().filter(|node| node.status.is_expelled()) {
            cx.cell_admin.call_node(cell, node.admin_address, CLEAR_EXPULSION, &()).await?;
        }
    } else {
        let reports_expulsion_correctly = |node: &ReturnedNode| !is_expelled(node) || node.status.is_expelled();
        anyhow::ensure!(
            returned_nodes.iter().all(reports_expulsion_correctly),
            "expelled nodes are running beside the recovered ones; stop them"
        );
    }

    // Import the fleet's restrictions (revoked operator tokens) first, because saving the accounts can take long. A
    // failure of the import is reported only afterwards, so that it does not hide a failure to save an account.
    let import_result = import_fleet_restrictions(cx, cell).await;
    save_accounts_and_copies(cx, cell).await?;

    Ok(match import_result {
        Ok(()) if are_all_expelled => UnsentWritesState::Running(
            "only the data of its expelled nodes has been saved; start the other nodes if you can".into(),
        ),
        Ok(()) => UnsentWritesState::Saved,
        Err(reason) => UnsentWritesState::Running(format!(
            "the writes on its running nodes have been saved, but its list of revoked tokens cannot be read: \
             {reason:#}; check `bulkhead token list` for tokens that you had revoked"
        )),
    })
}

/// Saves the writes of all accounts and copies in the cell. An account that cannot be saved does not delay the others.
async fn save_accounts_and_copies(cx: &Context, cell: &CellId) -> anyhow::Result<()> {
    let tombstones = cx.cell_admin.stored_tombstones(cell).await?;
    restrictions::suspend_purged_accounts(&cx.directory, &tombstones, cx.env.clock.wall_time()).await?;

    let mut result = Ok(());
    for copy in cx.cell_admin.stored_copies(cell).await? {
        if copy.is_complete && copy.kind != CopyKind::FencedSource {
            let account = copy.account.account_id;
            let copy_result = save_writes_of_copy(cx, cell, account, copy.account.epoch).boxed().await;
            result = result.and(copy_result.map_err(|reason| reason.context(format!("account {account}"))));
        }
    }

    for account in cx.cell_admin.stored_accounts(cell).await?.into_iter().map(|entry| entry.account_id) {
        result = result.and(
            save_writes_of_account(cx, cell, account)
                .await
                .map_err(|reason| reason.context(format!("account {account}"))),
        );
    }
    result
}

/// Imports the fleet's restrictions from the recovery notes (data that the control plane stores in each cell for
/// rebuilding the directory). The notes may be the only record that an operator's API token was revoked.
async fn import_fleet_restrictions(cx: &Context, cell: &CellId) -> anyhow::Result<()> {
    #[derive(Deserialize)]
    struct RecoveryNotes {
        #[serde(default)]
        restrictions: Restrictions,
    }

    let Some(text) = cx.cell_admin.get(cell, STORED_CONFIGURATION).await?.recovery_notes_text else { return Ok(()) };
    let notes: RecoveryNotes = serde_json::from_str(&text).context("cannot parse the cell's recovery notes")?;
    let stored = read::restrictions(&cx.directory.local_view(), None)?;
    let restrictions = notes.restrictions.newer_than_at(&stored, Some(cx.directory.expiry_time()));
    if !restrictions.is_empty() {
        cx.directory.propose(MergeRestrictions { account: None, restrictions, must_send_to_cell: false }).await?;
    }
    Ok(())
}

/// Saves the writes of a standby or a kept copy, which may have changes that the account has since lost.
async fn save_writes_of_copy(cx: &Context, cell: &CellId, account: AccountId, copy_epoch: Epoch) -> anyhow::Result<()> {
    let copy_client = cx.cell_admin.transfer_client_for_peer(cell, account, None).await?;
    if copy_client.call(&Call::IsCopyIncompleteOrRestored).await? {
        return Ok(());
    }

    let view = cx.directory.linearizable_view().await?;
    let record = read::account(&view, account)?;
    let is_purged = read::tombstones::purged_account(&view, account)?.is_some();
    drop(view);

    if let Some(record) = record {
        let serving_client =
            cx.cell_admin.transfer_client(&record.cell, account).await?.context("its cell is being written off")?;
        let started_at = cx.env.clock.wall_time();
        if let Some(possible_loss) = lost_changes::find_possible_loss(cx, &copy_client, &serving_client).await? {
            let search = unsent_writes::UnsentWriteSearch {
                deposed_cell: &copy_client,
                serving_cell: &serving_client,
                cursor: Some(SearchCursor::FULL_SCAN),
                failed_over_at: possible_loss.lost_at,
            };
            deposed_cells::save_unsent_writes(cx, search).await?;
            lost_changes::mark_safe_to_discard(cx, account, cell, started_at).await?;
        }
    } else if !is_purged || lost_changes::may_hold_lost_locked_versions(cx, &copy_client).await? {
        // Activate the copy and fence it immediately, because only a fenced account can be copied out of the cell.
        let epoch = Epoch(copy_epoch.0 + 1);
        copy_client.activate_outdated_copy(copy_epoch, epoch, PresenceCommandParams::default()).await?;
        copy_client.change_presence(PresenceCommand::Fence { epoch }, PresenceCommandParams::default()).await?;
    }

    Ok(())
}

async fn save_writes_of_account(cx: &Context, cell: &CellId, account: AccountId) -> anyhow::Result<()> {
    let deposed_client = cx.cell_admin.transfer_client_for_peer(cell, account, None).await?;
    let record = read::account(&cx.directory.linearizable_view().await?, account)?;
    let serving_client = match record {
        Some(record) => cx.cell_admin.transfer_client(&record.cell, account).await?,
        None => None,
    };
    convert_to_standby(cx, &deposed_client, serving_client.as_ref()).boxed().await??;
    Ok(())
}
