//! Repairs chunks that are damaged on all nodes of a cell, using the account's copies and backups. See [`bulkhead_moves::damage`]. Runs only on the
//! leader and keeps no durable state.
//!
//! Invariant: a chunk is declared unrecoverable only after every source has confirmed that it has no intact copy.

use super::jobs::{access, unavailable};
use crate::{
    context::{Context, controller::Controller},
    directory::{read, record::gone::Rescue, rules::cell},
    limits::{
        CELL_CALL_DEADLINE,
        damage::{LOST_CHUNKS_LOOK, SEARCH_AGAIN, SEARCH_PAUSE_MAX},
    },
};
use bulkhead_api::BackupTarget;
use bulkhead_model::{AccountId, CellId, error_text::ErrorCode};
use bulkhead_moves::{
    Link,
    call::Call,
    damage::{DamageCall, LostChunk},
    ticket::Grant,
};
use bulkhead_replica::{Reader, StoreError};
use bulkhead_service::jobs::Job;
use bulkhead_worker::backups::{
    archive::{Archive, BackupError, Chain, ChainHandle, Gaps},
    task::RepairChunks,
};
use futures::{
    FutureExt as _,
    future::{try_join, try_join_all},
};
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

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Loss {
    Certain,
    /// A disk or node that is away may have the chunk, so it is repaired if possible, but never given up.
    Possible,
}

/// `searched` says when, and in which target, unrecoverable chunks were last searched for.
async fn pass(cx: &Context, searched: &mut Option<(Instant, Option<BackupTarget>)>) -> Result<(), BackupError> {
    let now = cx.env.clock.now();
    let target = read::backups::plan(&cx.directory.local_view())?.target;
    let is_due = searched.as_ref().is_none_or(|(at, then)| now >= *at + SEARCH_AGAIN || *then != target);
    let mut work: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (loss, chunk) in unreadable_chunks(cx).await? {
        if is_due || !chunk.object.is_unrecoverable {
            work.entry((loss, chunk.object.account_id, chunk.object.cell.clone())).or_default().push(chunk);
        }
    }
    if is_due {
        *searched = Some((now, target));
    }
    for ((loss, account, cell), mut chunks) in work {
        chunks.sort_by_key(|chunk| chunk.id);
        chunks.dedup_by_key(|chunk| chunk.id);
        if let Err(error) = repair(cx, account, &cell, loss, chunks).await {
            tracing::warn!(%account, %cell, %error, "the search for intact copies of damaged objects will be retried");
        }
    }
    Ok(())
}

/// Asks only the cells whose summaries do not rule out lost chunks.
async fn unreadable_chunks(cx: &Context) -> Result<Vec<(Loss, LostChunk)>, BackupError> {
    let cells = cx.directory.local_cells()?;
    let mut calls = Vec::new();
    for (id, record) in cells.iter() {
        let is_in_service = cell::runs(&record.state) && !cell::is_being_stamped(&record.state);
        let nodes = if is_in_service {
            cx.watch.report(id).is_none_or(|report| report.has_lost_chunks()).then(|| record.nodes.clone())
        } else {
            // One damaged object must not keep an account from being copied out of a returned cell.
            let known = read::written_off_cell(&cx.directory.local_view(), id)?;
            known.filter(|known| matches!(known.rescue, Rescue::Running(_))).map(|known| known.nodes)
        };
        calls.extend(nodes.map(|nodes| async move {
            try_join(cx.cells.lost_chunks(id, &nodes), cx.cells.unavailable_chunks(id, &nodes)).await
        }));
    }
    let mut chunks = Vec::new();
    for (lost, unavailable) in try_join_all(calls).await? {
        chunks.extend(lost.into_iter().map(|chunk| (Loss::Certain, chunk)));
        chunks.extend(unavailable.into_iter().map(|chunk| (Loss::Possible, chunk)));
    }
    Ok(chunks)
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
async fn repair(
    cx: &Context,
    account: AccountId,
    cell: &CellId,
    loss: Loss,
    chunks: Vec<LostChunk>,
) -> Result<(), BackupError> {
    let link = cx.cells.paired_link(cell, account, None).await?;
    let (cells, target) = {
        let view = cx.directory.view().await?;
        (holders(&view, account)?, read::backups::plan(&view)?.target)
    };
    let mut repair = Repair { cx, link: &link, lost: chunks, repaired: Vec::new() };
    // One source that does not answer must not keep the others from being asked.
    let mut searched = Ok(());
    for other in cells.iter().filter(|other| *other != cell) {
        if let Some(source) = cx.cells.link(other, account).await? {
            searched = searched.and(repair.search_cell(&source).await);
        }
    }
    if let Some(target) = target.filter(|_| repair.can_search()) {
        let in_backups = async { repair.search_backups(&Archive::open(target, &cx.env).await?).await };
        searched = searched.and(in_backups.await);
    }
    let Repair { lost, repaired, .. } = repair;
    let unrecoverable =
        lost.iter().filter(|_| searched.is_ok() && loss == Loss::Certain).map(|chunk| chunk.id).collect();
    // A node that misses this still reports the chunk, or finds it lost later.
    link.call_all::<()>(&Call::Damage(DamageCall::Searched { repaired, unrecoverable }), CELL_CALL_DEADLINE).await;
    if lost.is_empty() { Ok(()) } else { searched }
}

/// The repair of the lost chunks of one account in one cell.
struct Repair<'r> {
    cx: &'r Context,
    link: &'r Link,
    /// The chunks that have not been found yet.
    lost: Vec<LostChunk>,
    repaired: Vec<(u128, u32)>,
}

impl Repair<'_> {
    fn can_search(&self) -> bool {
        self.lost.iter().any(|chunk| chunk.name.is_some())
    }

    /// Has a worker search another cell or a chain.
    async fn search(&mut self, cell: Option<&Link>, chain: Option<ChainHandle>) -> Result<Gaps, BackupError> {
        if !self.can_search() {
            return Ok(Gaps::new());
        }
        let source = cell.map(|source| access(source, Grant::ReadDamaged));
        let accesses = source.into_iter().chain([access(self.link, Grant::RepairDamaged)]).collect();
        let job = self.cx.dispatcher.job(self.link.account, accesses, RepairChunks { lost: self.lost.clone(), chain });
        let report = job.finish().await.map_err(unavailable)?;
        self.repaired.extend(self.lost.extract_if(.., |chunk| report.state.contains(&chunk.id)).map(|chunk| chunk.id));
        report.result.map(|()| report.gaps)
    }

    /// Succeeds only if the cell itself confirms that it lacks the remaining chunks. Declaring them unrecoverable allows the deletion of its copy.
    async fn search_cell(&mut self, source: &Link) -> Result<(), BackupError> {
        self.search(Some(source), None).await?;
        for chunk in &self.lost {
            let Some(name) = chunk.name.clone() else { continue };
            let is_intact = match source.call_with_code::<bool>(&Call::Damage(DamageCall::Has(name))).await {
                // No worker can call such an old cell, so the leader has searched it.
                Err(failure)
                    if failure.code == ErrorCode::UnknownCall
                        && !self.cx.cells.accepts_tickets(&source.cell).await? =>
                {
                    false
                }
                answer => answer.map_err(|coded| unavailable(coded.failure))?,
            };
            if is_intact {
                let why = format!("cell {} has an intact chunk that the transfer worker did not copy", source.cell);
                return Err(BackupError::Unavailable(why));
            }
        }
        Ok(())
    }

    /// Searches the newest chain first.
    async fn search_backups(&mut self, archive: &Archive) -> Result<(), BackupError> {
        let account = self.link.account;
        let mut searched = Ok(());
        for (name, _) in archive.chains(account).await?.into_iter().rev() {
            let chain = archive.handle(&Chain::load(archive, account, name).await?);
            let in_chain = async { archive.confirm(&self.search(None, Some(chain)).await?).await };
            searched = searched.and(in_chain.await);
            if !self.can_search() {
                return Ok(());
            }
        }
        searched
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;
    use bulkhead_model::api::control_plane::DamagedObject;
    use bulkhead_moves::{
        call::{self, Chunk, Failure},
        damage::ChunkName,
        response::CodedFailure,
        ticket::PublicKey,
    };
    use bytes::Bytes;

    /// A cell in which the worker finds nothing.
    fn answer(call: &Call, has: &Result<bool, Failure>) -> Bytes {
        if matches!(call, Call::Damage(DamageCall::Has(_))) {
            call::encode(has)
        } else {
            call::encode(&Ok::<_, Failure>(None::<Chunk>))
        }
    }

    #[tokio::test]
    async fn only_a_cell_itself_can_confirm_that_it_lacks_a_chunk() {
        check_confirmations(None).await;
        check_confirmations(Some(PublicKey([1; 32]))).await;
    }

    async fn check_confirmations(public_key: Option<PublicKey>) {
        let world = World::start().await;
        let account_id = AccountId::PROBE;
        let cell = "c1".parse().expect("a label");
        world.cell.lock().public_key = public_key;
        let link = &world.cx.cells.link(&cell, account_id).await.expect("known").expect("running");
        let name = ChunkName { bucket: "b".into(), key: "k".into(), blob: String::new(), index: 0, len: 1 };
        let object = DamagedObject {
            account_id,
            bucket: None,
            key: "k".into(),
            version_id: None,
            cell,
            is_unrecoverable: false,
            is_deleted: false,
        };
        let lost = vec![LostChunk { id: (1, 0), object, name: Some(name) }];
        let mut repair = Repair { cx: &world.cx, link, lost, repaired: Vec::new() };
        let mut is_confirmed = async |script: fn(&Call) -> Bytes| {
            world.cell.lock().transfers = Some(script);
            repair.search_cell(link).await.is_ok()
        };
        assert!(is_confirmed(|call| answer(call, &Ok(false))).await);
        assert!(!is_confirmed(|call| answer(call, &Ok(true))).await);
        assert!(!is_confirmed(|call| answer(call, &Err(Failure::Transient("down".into())))).await);
        let garbled = |call: &Call| {
            let mut bytes = answer(call, &Ok(false));
            bytes.split_to(if matches!(call, Call::Damage(DamageCall::Has(_))) { 1 } else { bytes.len() })
        };
        assert!(!is_confirmed(garbled).await);
        let is_old = public_key.is_none();
        let unknown = |call: &Call| answer(call, &Err(CodedFailure::unknown_call().into()));
        assert_eq!(is_confirmed(unknown).await, is_old, "the call is unknown");
        assert!(!is_confirmed(|call| answer(call, &call::decode(&[]))).await, "the call is malformed");
    }
}
