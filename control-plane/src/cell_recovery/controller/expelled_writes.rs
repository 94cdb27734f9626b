//! Saves the writes that only expelled nodes have, as unsent writes of their accounts.
//!
//! Each node is searched on its own, because any of them may have the newest log. A saved account is not searched
//! again, since that would bring back what its tenant has deleted in the meantime.

use crate::{
    accounts::plan::restrictions,
    cell_recovery::{command::RecordExpelledWrites, plan::expelled},
    context::{
        Context,
        rounds::{PerCell, Round},
    },
    directory::{
        DirectoryError, read,
        record::{
            Cell,
            expelled::{ExpelledNode, ExpelledWrites},
        },
        rules::cell,
    },
    limits::standbys::{RESCUE_RETRY_PAUSE, STALL_REASON_CHARS_MAX, UNSAVED_ACCOUNTS_MAX},
    transfers::standbys::controller::copy_unsent,
};
use anyhow::{Context as _, bail, ensure};
use bulkhead_api::CellNode;
use bulkhead_model::{AccountId, CellId, Timestamp, api::cell::NodeStatus, restrictions::Subject, text};
use bulkhead_moves::{
    Link,
    rescue::{Call, Candidates, ExpelledIndex, Rescue, Search},
};
use futures::FutureExt as _;

pub struct SaveExpelledWrites(pub Context);

impl PerCell for SaveExpelledWrites {
    const NAME: &'static str = "expelled nodes";

    fn round(&mut self) -> Result<Round, DirectoryError> {
        let cx = &self.0;
        let cells = cx.directory.local_cells()?;

        let mut round = Round::new();
        for (id, record) in cells.iter().filter(|(_, record)| cell::runs(&record.state)) {
            let Some(report) = cx.watch.report(id) else { continue };
            let has_returned = |node: &&CellNode| report.status_of(node.node).is_some_and(NodeStatus::is_expelled);
            let returned: Vec<_> = record.nodes.iter().filter(has_returned).cloned().collect();
            if !returned.is_empty() {
                round.push((id.clone(), step(cx.clone(), id.clone(), Cell::clone(record), returned).boxed()));
            }
        }
        Ok(round)
    }
}

async fn step(cx: Context, id: CellId, cell: Cell, returned: Vec<CellNode>) -> Result<(), DirectoryError> {
    let mut has_failed = false;
    for node in &returned {
        let known = read::expelled_writes(&cx.directory.view().await?, &id, node.node)?;
        let accounts = match &known {
            None | Some(ExpelledWrites::Saved) => continue,
            Some(ExpelledWrites::Pending) => None,
            Some(ExpelledWrites::Failed { accounts, .. }) => accounts.clone(),
        };

        let writes = save_node(&cx, &id, node, accounts).boxed().await;
        has_failed |= writes != ExpelledWrites::Saved;
        if known.as_ref() != Some(&writes) {
            tracing::info!(cell = %id, node = %node.node, ?writes, "searched an expelled node for writes");
            let record = ExpelledNode { cell_created: cell.created, writes };
            cx.directory.propose(RecordExpelledWrites { cell: id.clone(), node: node.node, record }).await?;
        }
    }

    if has_failed {
        cx.env.clock.pause(RESCUE_RETRY_PAUSE).await;
    }
    Ok(())
}

/// Saves `accounts`, or all accounts of the node. One that cannot be saved does not hold up the others.
async fn save_node(cx: &Context, cell: &CellId, node: &CellNode, accounts: Option<Vec<AccountId>>) -> ExpelledWrites {
    let index = match open(cx, cell, node).await {
        Ok(index) => index,
        Err(error) => return failed(accounts, &error),
    };

    let mut unsaved = Vec::new();
    let mut first_error = None;
    for account in accounts.unwrap_or(index.accounts) {
        if let Err(error) = save_account(cx, cell, node, account, index.last_change).boxed().await {
            unsaved.push(account);
            first_error.get_or_insert(error.context(format!("account {account}")));
        }
    }

    let Some(mut error) = first_error else { return ExpelledWrites::Saved };
    if unsaved.len() > 1 {
        error = error.context(format!("{} accounts are affected", unsaved.len()));
    }
    failed((unsaved.len() <= UNSAVED_ACCOUNTS_MAX).then_some(unsaved), &error)
}

fn failed(accounts: Option<Vec<AccountId>>, error: &anyhow::Error) -> ExpelledWrites {
    ExpelledWrites::Failed { accounts, why: format!("{error:#}").chars().take(STALL_REASON_CHARS_MAX).collect() }
}

async fn open(cx: &Context, cell: &CellId, node: &CellNode) -> anyhow::Result<ExpelledIndex> {
    let index = cx.cells.expelled_index(cell, node.node).await?;
    let index = index.context("the node's build cannot send them; restart it with the current build")?;

    // The revocations decide which KMS keys are saved, and which grants a merged version keeps.
    expelled::import_restrictions(cx, cell, node).await?;
    Ok(index)
}

/// Succeeds only if the account's cell has confirmed all versions and messages of the node.
async fn save_account(
    cx: &Context,
    cell: &CellId,
    node: &CellNode,
    account: AccountId,
    last_change: Timestamp,
) -> anyhow::Result<()> {
    let source = cx.cells.expelled_link(cell, node.node, account).await?;

    let view = cx.directory.view().await?;
    let record = read::account(&view, account)?;
    let is_purged = read::tombstones::purged(&view, account)?.is_some();
    let expulsion =
        read::restrictions(&view, None)?.get(&Subject::ExpelledNode { cell: cell.clone(), node: node.node });
    let failovers = read::moves::failovers(&view, account)?;
    drop(view);

    let Some(record) = record else {
        ensure!(is_purged, "no cell serves the account; restore it from a backup");
        return check_unlocked(&source).await;
    };
    let home = cx.cells.link(&record.cell, account).await?.context("its cell is out of service")?;
    restrictions::synchronize(&cx.directory, &cx.cells, account, &home.cell).await?;

    // A merge must not replace an object that the node never had. The node may have run on after a failover or after
    // its expulsion.
    let failovers = failovers.iter().filter(|(from, _)| from == cell && record.cell != *cell);
    let diverged_at = failovers
        .map(|(_, failover)| failover.at)
        .chain(expulsion.map(|entry| entry.imposed))
        .fold(Timestamp(last_change.0 + 1), Timestamp::min);

    let pass = Rescue { deposed: &source, home: &home, search: Some(Search::ALL), failed_over: Some(diverged_at) };
    if let Some((count, first)) = copy_unsent(cx, pass).await? {
        bail!("{} cannot be copied; the first is {first}", text::count(count, "write"));
    }
    Ok(())
}

/// A purge has seen only the locks of the cell that served the account.
async fn check_unlocked(source: &Link) -> anyhow::Result<()> {
    let mut search = Some(Search::ALL);
    while let Some(from) = search {
        let Candidates { found, next } = source.call(&Call::Candidates { from, failed_over: None }.into()).await?;
        if let Some(locked) = found.iter().find(|candidate| candidate.is_locked) {
            bail!("the account was purged, but {} is locked on this node", locked.name);
        }
        search = next;
    }
    Ok(())
}
