//! Repairs chunks that are damaged on all nodes of a cell, using the account's copies and backups. See [`bulkhead_moves::damage`]. Runs only on the
//! leader and keeps no durable state.
//!
//! Invariant: a chunk is declared unrecoverable only after every source has confirmed that it has no intact copy.

use crate::{
    context::{Context, controller::Controller},
    directory::read,
    limits::{
        CELL_CALL_DEADLINE,
        damage::{LOST_CHUNKS_LOOK, SEARCH_AGAIN, SEARCH_PAUSE_MAX},
    },
    transfers::backups::archive::{Archive, BackupError, damage::Repair},
};
use bulkhead_model::{AccountId, CellId, api::control_plane::BackupTarget};
use bulkhead_moves::{
    call::Call,
    damage::{DamageCall, LostChunk},
};
use bulkhead_replica::{Reader, StoreError};
use bulkhead_service::jobs::Job;
use futures::FutureExt as _;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::Instant;

/// The controller that repairs damaged objects.
pub struct RepairObjects {
    cx: Context,
    searched: Option<(Instant, Option<BackupTarget>)>,
}

impl RepairObjects {
    pub fn new(cx: Context) -> Self {
        Self { cx, searched: None }
    }
}

impl Job for RepairObjects {
    const NAME: &'static str = "damaged objects";
    type Error = BackupError;

    async fn step(&mut self) -> Result<Duration, Self::Error> {
        let began = self.cx.env.clock.now();
        pass(&self.cx, &mut self.searched).boxed().await?;
        // A search that keeps failing must not read the backups without a break.
        Ok((self.cx.env.clock.now() - began).clamp(LOST_CHUNKS_LOOK, SEARCH_PAUSE_MAX))
    }
}

impl Controller for RepairObjects {
    const IS_WOKEN: bool = false;
}

/// `searched` says when, and in which target, unrecoverable chunks were last searched for.
async fn pass(cx: &Context, searched: &mut Option<(Instant, Option<BackupTarget>)>) -> Result<(), BackupError> {
    let (now, target) = (cx.env.clock.now(), read::backups::plan(&cx.directory.local_view())?.target);
    let is_due = searched.as_ref().is_none_or(|(at, then)| now >= *at + SEARCH_AGAIN || *then != target);
    let mut work: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for chunk in cx.cells.all_lost_chunks().await? {
        if is_due || !chunk.object.is_unrecoverable {
            work.entry((chunk.object.account_id, chunk.object.cell.clone())).or_default().push(chunk);
        }
    }
    if is_due {
        *searched = Some((now, target));
    }
    for ((account, cell), mut chunks) in work {
        chunks.dedup_by_key(|chunk| chunk.id);
        if let Err(error) = repair(cx, account, &cell, chunks).await {
            tracing::warn!(%account, %cell, %error, "the search for intact copies of damaged objects will be retried");
        }
    }
    Ok(())
}

/// The cells that may have data of an account.
fn holders(view: &dyn Reader, account: AccountId) -> Result<BTreeSet<CellId>, StoreError> {
    let mut cells: BTreeSet<_> = read::moves::copies(view, account)?.into_iter().map(|(cell, _)| cell).collect();
    cells.extend(read::account(view, account)?.map(|known| known.cell));
    cells.extend(
        read::moves::running(view, account)?.into_iter().flat_map(|record| [record.state.from, record.state.to]),
    );
    Ok(cells)
}

/// Searches all sources for the lost chunks of one account in one cell, and tells the cell's nodes the result.
async fn repair(cx: &Context, account: AccountId, cell: &CellId, chunks: Vec<LostChunk>) -> Result<(), BackupError> {
    let Some(link) = cx.cells.link(cell, account).await? else { return Ok(()) };
    let (cells, target) = {
        let view = cx.directory.view().await?;
        (holders(&view, account)?, read::backups::plan(&view)?.target)
    };
    let mut repair = Repair { link: link.clone(), lost: chunks, repaired: Vec::new() };
    // One source that does not answer must not keep the others from being asked.
    let mut searched = Ok(());
    for other in cells.iter().filter(|other| *other != cell) {
        if let Some(source) = cx.cells.link(other, account).await? {
            searched = searched.and(repair.search_cell(&source).await);
        }
    }
    if let Some(target) = target.filter(|_| !repair.names().is_empty()) {
        let in_backups = async { repair.search_backups(&Archive::open(target, &cx.env).await?).await };
        searched = searched.and(in_backups.await);
    }
    let Repair { lost, repaired, .. } = repair;
    let unrecoverable = lost.iter().filter(|_| searched.is_ok()).map(|chunk| chunk.id).collect();
    // A node that misses this still reports the chunk, or finds it lost later.
    link.call_all::<()>(&Call::Damage(DamageCall::Searched { repaired, unrecoverable }), CELL_CALL_DEADLINE).await;
    if lost.is_empty() { Ok(()) } else { searched }
}
