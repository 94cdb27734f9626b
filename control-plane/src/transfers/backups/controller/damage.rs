//! Repairs chunks that are damaged on all nodes of a cell, using the account's copies in other cells and its backups.
//! See [`bulkhead_transfer::damage`]. Runs only on the leader and keeps no durable state.
//!
//! Invariant: a chunk is declared unrecoverable only after every such cell and backup is confirmed to have no intact
//! copy of it. If the control plane may not read the account's backups, it relies on a worker's search of them, and
//! keeps them until the account has no damaged objects.

use super::jobs::{cell_access, to_unavailable_error};
use crate::{
    context::{Context, controller::Controller},
    directory::{read, record::disaster_recovery::UnsentWritesState, rules::cell},
    limits::{
        CELL_CALL_TIMEOUT,
        lost_chunks::{INTACT_COPY_SEARCH_INTERVAL, INTACT_COPY_SEARCH_PAUSE_MAX, LOST_CHUNKS_POLL_INTERVAL},
    },
    transfers::moves::plan::jobs::create_job_between_cells,
};
use bulkhead_api::BackupTarget;
use bulkhead_model::{AccountId, CellId};
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_service::jobs::Job;
use bulkhead_transfer::{
    CellClient,
    call::Call,
    damage::{DamageCall, LostChunk},
    terms::{ChainPurpose, JobTerms},
    ticket::TicketGrant,
};
use bulkhead_worker::backups::{
    repository::{BackupError, BackupRepository, Chain, ChainHandle, MissingFiles},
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
pub struct ObjectRepairController {
    cx: Context,
    last_unrecoverable_search: Option<(Instant, Option<BackupTarget>)>,
}

impl ObjectRepairController {
    pub fn new(cx: Context) -> Self {
        Self { cx, last_unrecoverable_search: None }
    }
}

impl Job for ObjectRepairController {
    const NAME: &'static str = "damaged objects";
    type Error = BackupError;

    async fn step(&mut self) -> Result<Duration, Self::Error> {
        let started_at = self.cx.env.clock.now();
        repair_all(&self.cx, &mut self.last_unrecoverable_search).boxed().await?;
        // Pause for about as long as this search for intact copies took, so that a search that keeps failing does not
        // read the backups continuously.
        Ok((self.cx.env.clock.now() - started_at).clamp(LOST_CHUNKS_POLL_INTERVAL, INTACT_COPY_SEARCH_PAUSE_MAX))
    }
}

impl Controller for ObjectRepairController {
    const WAKES_ON_CHANGE: bool = false;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum LossCertainty {
    Certain,
    /// An unreachable disk or node may have the chunk, so it is repaired if possible but never declared unrecoverable.
    Possible,
}

/// Repairs the unreadable chunks of all cells. `last_unrecoverable_search` records when, and in which backup target,
/// the chunks that are marked unrecoverable were last searched for.
async fn repair_all(
    cx: &Context,
    last_unrecoverable_search: &mut Option<(Instant, Option<BackupTarget>)>,
) -> Result<(), BackupError> {
    let now = cx.env.clock.now();
    let target = read::backups::backup_config(&cx.directory.local_view())?.target;
    let should_retry_unrecoverable = last_unrecoverable_search.as_ref().is_none_or(|(searched_at, searched_target)| {
        now >= *searched_at + INTACT_COPY_SEARCH_INTERVAL || *searched_target != target
    });
    let mut chunks_by_account: BTreeMap<_, Vec<_>> = BTreeMap::new();

    for (certainty, chunk) in unreadable_chunks(cx).await? {
        if should_retry_unrecoverable || !chunk.object.is_unrecoverable {
            chunks_by_account
                .entry((certainty, chunk.object.account_id, chunk.object.cell.clone()))
                .or_default()
                .push(chunk);
        }
    }

    if should_retry_unrecoverable {
        *last_unrecoverable_search = Some((now, target));
    }

    for ((certainty, account, cell), mut chunks) in chunks_by_account {
        chunks.sort_by_key(|chunk| chunk.id);
        chunks.dedup_by_key(|chunk| chunk.id);
        if let Err(error) = repair(cx, account, &cell, certainty, chunks).await {
            tracing::warn!(%account, %cell, %error, "the search for intact copies of damaged objects will be retried");
        }
    }

    Ok(())
}

/// Lists unreadable chunks. Skips the cells whose recent reports show no lost chunks.
async fn unreadable_chunks(cx: &Context) -> Result<Vec<(LossCertainty, LostChunk)>, BackupError> {
    let cells = cx.directory.local_cells()?;
    let mut calls = Vec::new();
    for (id, record) in cells.iter() {
        let is_in_service = cell::should_run(&record.state) && !cell::is_being_stamped(&record.state);
        let nodes = if is_in_service {
            cx.cell_monitor
                .recent_report(id)
                .is_none_or(|report| report.has_lost_chunks())
                .then(|| record.nodes.clone())
        } else {
            // Also check a written-off cell that is running again and whose data is being copied to other cells, so
            // that one damaged object does not block the recovery of an account.
            let record = read::written_off_cell(&cx.directory.local_view(), id)?;
            record
                .filter(|record| matches!(record.unsent_writes_state, UnsentWritesState::Running(_)))
                .map(|record| record.nodes)
        };

        calls.extend(nodes.map(|nodes| async move {
            try_join(cx.cell_admin.lost_chunks(id, &nodes), cx.cell_admin.unavailable_chunks(id, &nodes)).await
        }));
    }

    let mut chunks = Vec::new();
    for (lost, unavailable) in try_join_all(calls).await? {
        chunks.extend(lost.into_iter().map(|chunk| (LossCertainty::Certain, chunk)));
        chunks.extend(unavailable.into_iter().map(|chunk| (LossCertainty::Possible, chunk)));
    }
    Ok(chunks)
}

/// Whether the account's cell reports that objects which still exist have lost chunks.
pub(super) async fn has_damaged_objects(cx: &Context, cell_client: &CellClient) -> Result<bool, BackupError> {
    let CellClient { cell, account, .. } = cell_client;
    let record = cx.directory.local_cell(cell)?;
    let record = record.ok_or_else(|| BackupError::Unavailable(format!("cell {cell} has been removed")))?;
    let lost_chunks = cx.cell_admin.lost_chunks(cell, &record.nodes).await?;
    Ok(lost_chunks.iter().any(|chunk| chunk.object.account_id == *account && !chunk.object.is_deleted))
}

/// The cells that may have data of an account.
fn cells_with_data(view: &dyn StateReader, account: AccountId) -> Result<BTreeSet<CellId>, StoreError> {
    let mut cells: BTreeSet<_> =
        read::moves::account_copies(view, account)?.into_iter().map(|(cell, _)| cell).collect();
    cells.extend(read::account(view, account)?.map(|record| record.cell));
    cells.extend(
        read::moves::running_move(view, account)?.into_iter().flat_map(|record| [record.state.from, record.state.to]),
    );
    Ok(cells)
}

/// Searches the other cells and the backups for the lost chunks of one account in `cell`, and reports the result to the
/// nodes of `cell`.
async fn repair(
    cx: &Context,
    account: AccountId,
    cell: &CellId,
    certainty: LossCertainty,
    chunks: Vec<LostChunk>,
) -> Result<(), BackupError> {
    let cell_client = cx.cell_admin.transfer_client_for_peer(cell, account, None).await?;
    let view = cx.directory.linearizable_view().await?;
    let cells = cells_with_data(&view, account)?;
    let target = read::backups::backup_config(&view)?.target;
    let regions = match read::account(&view, account)? {
        Some(record) => read::allowed_regions(&view, &record, cx.provisioner.default_region())?,
        None => Vec::new(),
    };
    drop(view);

    let mut repair = Repair { cx, cell_client: &cell_client, lost_chunks: chunks, repaired_ids: Vec::new() };
    // An unresponsive cell or backup target must not prevent the others from being searched.
    let mut search_result = Ok(());
    for other_cell in cells.iter().filter(|other_cell| *other_cell != cell) {
        if let Some(source) = cx.cell_admin.transfer_client(other_cell, account).await? {
            search_result = search_result.and(repair.search_cell(&source).await);
        }
    }

    if let Some(target) = target.filter(|_| repair.has_searchable_chunks()) {
        let backup_search = async {
            let repository = BackupRepository::open(target, &cx.env).await?;
            repair.search_backups(&repository, Searcher::AnyWorker).await?;

            let would_declare_loss = certainty == LossCertainty::Certain
                && repair.lost_chunks.iter().any(|chunk| !chunk.object.is_unrecoverable);
            if would_declare_loss && repair.has_searchable_chunks() && cx.transfer_dispatcher.may_read_data(&regions) {
                repair.search_backups(&repository, Searcher::ControlPlane).await?;
            }
            Ok(())
        };
        search_result = search_result.and(backup_search.await);
    }

    let Repair { lost_chunks: still_lost, repaired_ids, .. } = repair;
    let unrecoverable = still_lost
        .iter()
        .filter(|_| search_result.is_ok() && certainty == LossCertainty::Certain)
        .map(|chunk| chunk.id)
        .collect();

    // Ignore failures here. A node that misses this call either keeps reporting the chunk as lost, or detects the loss
    // later, so the chunk is searched for again.
    cell_client
        .call_all_nodes::<()>(
            &Call::Damage(DamageCall::ReportRepairResults { repaired: repaired_ids, unrecoverable }),
            CELL_CALL_TIMEOUT,
        )
        .await;

    if still_lost.is_empty() { Ok(()) } else { search_result }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Searcher {
    AnyWorker,
    /// Confirms a worker's report that a backup has no intact copy.
    ControlPlane,
}

/// The repair of the lost chunks of one account in one cell.
struct Repair<'r> {
    cx: &'r Context,
    cell_client: &'r CellClient,
    /// The chunks for which no intact copy has been found yet.
    lost_chunks: Vec<LostChunk>,
    repaired_ids: Vec<(u128, u32)>,
}

impl Repair<'_> {
    fn has_searchable_chunks(&self) -> bool {
        self.lost_chunks.iter().any(|chunk| chunk.portable_name.is_some())
    }

    /// Runs a worker job that searches another cell, or a backup chain, for intact copies of the lost chunks.
    async fn search(
        &mut self,
        cell: Option<&CellClient>,
        chain: Option<ChainHandle>,
        terms: Option<JobTerms>,
        searcher: Searcher,
    ) -> Result<MissingFiles, BackupError> {
        if !self.has_searchable_chunks() {
            return Ok(MissingFiles::new());
        }

        let account = self.cell_client.account;
        let task = RepairChunks { lost_chunks: self.lost_chunks.clone(), chain };
        let job = match cell {
            Some(source) => {
                let target = (&self.cell_client.cell, TicketGrant::RepairLostChunks);
                create_job_between_cells(
                    self.cx,
                    account,
                    [(&source.cell, TicketGrant::ReadChunksForRepair), target],
                    [None, None],
                    task,
                )
            }
            None => {
                let access = cell_access(self.cell_client, TicketGrant::RepairLostChunks, terms);
                self.cx.transfer_dispatcher.create_job(account, vec![access], task)
            }
        };

        let job = if searcher == Searcher::ControlPlane { job.require_built_in_worker() } else { job };
        let report = job.run_to_completion().await.map_err(to_unavailable_error)?;
        self.repaired_ids
            .extend(self.lost_chunks.extract_if(.., |chunk| report.state.contains(&chunk.id)).map(|chunk| chunk.id));
        report.result.map(|()| report.missing_files)
    }

    /// Searches the cell `source` for the lost chunks. Succeeds only if `source` itself confirms that it lacks the
    /// chunks that were not found, because once they are declared unrecoverable, the account's copy in `source` may be
    /// deleted.
    async fn search_cell(&mut self, source: &CellClient) -> Result<(), BackupError> {
        self.search(Some(source), None, None, Searcher::AnyWorker).await?;
        for chunk in &self.lost_chunks {
            let Some(name) = chunk.portable_name.clone() else { continue };
            if source.call::<bool>(&Call::Damage(DamageCall::HasChunk(name))).await.map_err(to_unavailable_error)? {
                let reason = format!("cell {} has an intact chunk that the transfer worker did not copy", source.cell);
                return Err(BackupError::Unavailable(reason));
            }
        }

        Ok(())
    }

    /// Searches the account's backup chains for the lost chunks, newest chain first.
    async fn search_backups(&mut self, repository: &BackupRepository, searcher: Searcher) -> Result<(), BackupError> {
        let account = self.cell_client.account;
        let mut search_result = Ok(());
        for (name, _) in repository.list_chains(account).await?.into_iter().rev() {
            let chain = repository.chain_handle(&Chain::load(repository, account, name).await?);
            let chain_search = async {
                repository.require_key_of(&format!("{account}/{}", chain.name))?;
                // A worker could have created this folder, to get the key and the ticket of an unsigned chain.
                if chain.index_file_count == 0 {
                    return Ok(());
                }

                let terms = repository.job_terms(&chain, ChainPurpose::Read)?;
                repository.confirm_missing_files(&self.search(None, Some(chain), terms, searcher).await?).await
            };
            search_result = search_result.and(chain_search.await);
            if !self.has_searchable_chunks() {
                return Ok(());
            }
        }

        search_result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::ControlPlaneFixture;
    use bulkhead_model::api::control_plane::DamagedObject;
    use bulkhead_transfer::{
        call::{self, Chunk, TransferFailure},
        damage::PortableChunkName,
        response::FailureWithCode,
    };
    use bytes::Bytes;

    /// Responds as a cell from which the transfer worker can read no chunk, and which answers `HasChunk` with
    /// `has_chunk`.
    fn respond(call: &Call, has_chunk: &Result<bool, TransferFailure>) -> Bytes {
        if matches!(call, Call::Damage(DamageCall::HasChunk(_))) {
            call::encode(has_chunk)
        } else {
            call::encode(&Ok::<_, TransferFailure>(None::<Chunk>))
        }
    }

    #[tokio::test]
    async fn only_the_cell_can_confirm_that_a_chunk_is_missing() {
        let fixture = ControlPlaneFixture::start().await;
        let account_id = AccountId::PROBE;
        let cell = "c1".parse().expect("a valid name");

        let cell_client =
            &fixture.cx.cell_admin.transfer_client(&cell, account_id).await.expect("known").expect("running");
        let name = PortableChunkName { bucket: "b".into(), key: "k".into(), blob: String::new(), index: 0, len: 1 };
        let object = DamagedObject {
            account_id,
            bucket: None,
            key: "k".into(),
            version_id: None,
            cell,
            is_unrecoverable: false,
            is_deleted: false,
        };

        let lost_chunks = vec![LostChunk { id: (1, 0), object, portable_name: Some(name), is_unused: false }];
        let mut repair = Repair { cx: &fixture.cx, cell_client, lost_chunks, repaired_ids: Vec::new() };
        let mut is_confirmed_missing = async |handler: fn(&Call) -> Bytes| {
            fixture.fake_cell.lock().transfer_handler = Some(handler);
            repair.search_cell(cell_client).await.is_ok()
        };

        assert!(is_confirmed_missing(|call| respond(call, &Ok(false))).await);
        assert!(!is_confirmed_missing(|call| respond(call, &Ok(true))).await);
        assert!(!is_confirmed_missing(|call| respond(call, &Err(TransferFailure::Transient("down".into())))).await);

        let respond_truncated = |call: &Call| {
            let mut bytes = respond(call, &Ok(false));
            bytes.split_to(if matches!(call, Call::Damage(DamageCall::HasChunk(_))) { 1 } else { bytes.len() })
        };

        assert!(!is_confirmed_missing(respond_truncated).await);
        let respond_unknown_call = |call: &Call| respond(call, &Err(FailureWithCode::unknown_call().into()));
        assert!(!is_confirmed_missing(respond_unknown_call).await, "the call is unknown");
        assert!(!is_confirmed_missing(|call| respond(call, &call::decode(&[]))).await, "the call is malformed");
    }
}
