//! Saves the writes of a written-off cell whose nodes return. Its accounts are deposed as after a failover.

use super::{
    deposed::{self, depose},
    propose,
};
use crate::{
    accounts::{
        command::MergeRestrictions,
        plan::{lost_changes, restrictions},
    },
    context::{
        Context,
        rounds::{PerCell, Round},
    },
    directory::{
        DirectoryError, read,
        record::gone::{Rescue, WrittenOffCell},
    },
    limits::standbys::WRITTEN_OFF_POLL,
    transfers::standbys::command::StandbyCommand,
};
use anyhow::Context as _;
use bulkhead_api::{CellNode, CellState};
use bulkhead_model::{
    AccountId, CellId, Epoch,
    api::cell::{CopyKind, NodeStatus},
    restrictions::Restrictions,
};
use bulkhead_moves::{
    Order,
    call::{Call, Terms},
    rescue::{self, Search},
};
use futures::{FutureExt as _, future::join_all};
use serde::Deserialize;
use std::net::SocketAddr;

pub struct RescueWrittenOff(pub Context);

impl PerCell for RescueWrittenOff {
    const NAME: &'static str = "written-off cells";

    fn round(&mut self) -> Result<Round, DirectoryError> {
        let cells = self.0.directory.local_cells()?;
        let mut due = read::written_off_cells(&self.0.directory.local_view())?;
        // A lost cell still has accounts in the directory.
        due.retain(|(id, known)| {
            known.rescue != Rescue::Ended && cells.get(id).is_some_and(|cell| cell.state != CellState::Lost)
        });
        Ok(due.into_iter().map(|(id, known)| (id.clone(), step(self.0.clone(), id, known).boxed())).collect())
    }
}

async fn step(cx: Context, cell: CellId, known: WrittenOffCell) -> Result<(), DirectoryError> {
    let answers = join_all(known.nodes.iter().map(|node| returned_node(&cx, &cell, node))).await;
    let returned: Vec<_> = answers.into_iter().flatten().collect();
    let rescue = if returned.is_empty() {
        if known.rescue == Rescue::Saved { Rescue::Saved } else { Rescue::Waiting }
    } else if known.rescue == Rescue::Waiting {
        Rescue::Running("keep its nodes running while their writes are saved".into())
    } else {
        match rescue_nodes(&cx, &cell, &returned).boxed().await {
            Ok(rescue) => rescue,
            // The nodes may have been removed during this pass.
            Err(_) if known.rescue == Rescue::Saved && cx.cells.held_copies(&cell).await.is_err() => Rescue::Saved,
            Err(why) => Rescue::Running(format!("its writes cannot be saved yet: {why:#}")),
        }
    };

    if rescue != known.rescue {
        propose(&cx, StandbyCommand::NoteRescue { cell, rescue }).await?;
    }
    cx.env.clock.pause(WRITTEN_OFF_POLL).await;
    Ok(())
}

struct ReturnedNode {
    admin: SocketAddr,
    status: NodeStatus,
}

/// `None` unless the node is running with its index.
async fn returned_node(cx: &Context, cell: &CellId, node: &CellNode) -> Option<ReturnedNode> {
    // Fetching the cell's token may run a command, so the first call has none.
    if cx.cells.is_silent(node).await {
        return None;
    }

    let status = cx.cells.status(cell, node.admin).await.ok()?;
    (status.cell == *cell && status.applied > 0).then_some(ReturnedNode { admin: node.admin, status })
}

/// If the survivors of a recovery are lost too, the nodes that it has expelled have the cell's last index.
async fn rescue_nodes(cx: &Context, cell: &CellId, returned: &[ReturnedNode]) -> anyhow::Result<Rescue> {
    // The two groups of nodes may have created different key pairs.
    cx.cells.forget_keys(cell);

    let fleet = read::restrictions(&cx.directory.local_view(), None)?;
    let is_expelled = |node: &ReturnedNode| node.status.is_expelled() || fleet.is_expelled(cell, node.status.node);
    let are_all_expelled = returned.iter().all(is_expelled);
    if are_all_expelled {
        for node in returned.iter().filter(|node| node.status.is_expelled()) {
            cx.cells.readmit(cell, node.admin).await?;
        }
    } else {
        let is_informed = |node: &ReturnedNode| !is_expelled(node) || node.status.is_expelled();
        anyhow::ensure!(
            returned.iter().all(is_informed),
            "expelled nodes are running beside the recovered ones; stop them"
        );
    }

    // Revoked tokens must not wait for the accounts, and a failure here must not hide one of theirs.
    let imported = import_fleet_restrictions(cx, cell).await;
    save_all(cx, cell).await?;

    Ok(match imported {
        Ok(()) if are_all_expelled => Rescue::Running(
            "only the data of its expelled nodes has been saved; start the other nodes if you can".into(),
        ),
        Ok(()) => Rescue::Saved,
        Err(why) => Rescue::Running(format!(
            "the writes on its running nodes have been saved, but its list of revoked tokens cannot be read: {why:#}; check \
             `bulkhead token list` for tokens that you had revoked"
        )),
    })
}

/// An account that cannot be saved does not hold up the others.
async fn save_all(cx: &Context, cell: &CellId) -> anyhow::Result<()> {
    let tombstones = cx.cells.held_tombstones(cell).await?;
    restrictions::suspend_purged_accounts(&cx.directory, &tombstones, cx.env.clock.wall()).await?;

    let mut result = Ok(());
    for copy in cx.cells.held_copies(cell).await? {
        if copy.is_complete && copy.kind != CopyKind::Fenced {
            let account = copy.account.account;
            let saved = save_copy(cx, cell, account, copy.account.epoch).boxed().await;
            result = result.and(saved.map_err(|why| why.context(format!("account {account}"))));
        }
    }

    for account in cx.cells.held_accounts(cell).await?.into_iter().map(|held| held.account) {
        result = result.and(save(cx, cell, account).await.map_err(|why| why.context(format!("account {account}"))));
    }
    result
}

/// The cell's recovery notes may be the only record of a token's revocation.
async fn import_fleet_restrictions(cx: &Context, cell: &CellId) -> anyhow::Result<()> {
    #[derive(Deserialize)]
    struct Notes {
        #[serde(default)]
        restrictions: Restrictions,
    }

    let Some(text) = cx.cells.held_configuration(cell).await?.notes else { return Ok(()) };
    let notes: Notes = serde_json::from_str(&text).context("cannot parse the cell's recovery notes")?;
    let restrictions = notes.restrictions.newer_than(&read::restrictions(&cx.directory.local_view(), None)?);
    if !restrictions.is_empty() {
        cx.directory.propose(MergeRestrictions { account: None, restrictions, needs_delivery: false }).await?;
    }
    Ok(())
}

/// A standby or a kept copy may have changes that the account has lost since.
async fn save_copy(cx: &Context, cell: &CellId, account: AccountId, began: Epoch) -> anyhow::Result<()> {
    let copy = cx.cells.paired_link(cell, account, None).await?;
    if copy.call(&Call::IsProvisional).await? {
        return Ok(());
    }

    let view = cx.directory.view().await?;
    let record = read::account(&view, account)?;
    let is_purged = read::tombstones::purged(&view, account)?.is_some();
    drop(view);

    if let Some(record) = record {
        let home = cx.cells.link(&record.cell, account).await?.context("its cell is being written off")?;
        let started_at = cx.env.clock.wall();
        if let Some(suspicion) = lost_changes::suspect(cx, &copy, &home).await? {
            let pass = rescue::Rescue {
                deposed: &copy,
                home: &home,
                search: Some(Search::ALL),
                failed_over: suspicion.lost_at,
            };
            deposed::rescue(cx, pass).await?;
            lost_changes::dismiss(cx, account, cell, started_at).await?;
        }
    } else if !is_purged || lost_changes::has_lost_locks(cx, &copy).await? {
        // Only a fenced account can be copied out of the cell.
        let epoch = Epoch(began.0 + 1);
        copy.activate_outdated(began, epoch, Terms::default()).await?;
        copy.order(Order::Fence { epoch }, Terms::default()).await?;
    }
    Ok(())
}

async fn save(cx: &Context, cell: &CellId, account: AccountId) -> anyhow::Result<()> {
    let old = cx.cells.paired_link(cell, account, None).await?;
    let record = read::account(&cx.directory.view().await?, account)?;
    let home = match record {
        Some(record) => cx.cells.link(&record.cell, account).await?,
        None => None,
    };
    depose(cx, &old, home.as_ref()).boxed().await??;
    Ok(())
}
