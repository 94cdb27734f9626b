//! Implements one pass: a pipeline that exports batches of pages (index rows) from the source cell, sends their chunks
//! to the target cell in advance (*stages* them), and imports the pages in order. It spreads the calls over the nodes
//! that respond.

use super::{CopyPagesOutcome, chunks, empty_export_error};
use crate::{
    AccountPresence, CellClient, Throttle,
    call::{AccountStatus, Blob, Call, Chunk, ExportedPage, TransferFailure},
    limits::{BATCH_PAGES_MAX, BATCHES_PER_PASS_MAX, CALL_DURATION_GOAL, NODE_POLL_INTERVAL, PASS_TIME_LIMIT},
    page_batch::{ExportPages, ImportPages, ImportedPages, PageBatch, StagePages, StagedBlobs},
    response::FailureWithCode,
};
use bulkhead_model::{Epoch, error_text::TransferErrorCode};
use bytes::Bytes;
use futures::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, OptionFuture, join},
    stream::FuturesOrdered,
};
use parking_lot::Mutex;
use std::{collections::VecDeque, convert::Infallible, time::Duration};
use tokio::{
    sync::{Notify, OwnedSemaphorePermit},
    time::{Instant, sleep},
};

pub(super) struct CopyPass<'r> {
    source: &'r CellClient,
    target: &'r CellClient,
    start_epoch: Epoch,
    throttle: &'r Throttle,
    state: Mutex<PassState>,
    /// Signals that the remaining chunks of the newest batch nearly fit in the window (the limit on bytes in flight),
    /// so the next batch should be exported.
    next_batch_signal: Notify,
}

struct PassState {
    /// The status of the copy after the last import.
    copy_status: AccountStatus,
    /// The staged blobs of each batch that has not been imported.
    staged_blobs: VecDeque<Vec<Blob>>,
    /// The number of pages for the next batch.
    pages_max: u32,
    source_nodes: LiveNodes,
    target_nodes: LiveNodes,
    is_either_cell_busy: bool,
    must_yield_to_tenants: bool,
}

/// The nodes of a cell that respond. Never empty.
struct LiveNodes {
    clients: Vec<CellClient>,
    next_index: usize,
}

impl LiveNodes {
    fn next_client(&mut self) -> CellClient {
        let node = self.clients[self.next_index % self.clients.len()].independent_clone();
        self.next_index += 1;
        node
    }
}

/// A batch between its export and its import.
struct PendingBatch {
    /// Each page with the position after it.
    pages: Vec<(Bytes, Bytes)>,
    end_position: Bytes,
    is_last: bool,
    /// The node that stages the chunks, and the blobs that it expects.
    staged: Option<(CellClient, StagedBlobs)>,
    export_duration: Duration,
    _memory_permit: Option<OwnedSemaphorePermit>,
}

type ExportFuture<'a> = BoxFuture<'a, Result<Option<PendingBatch>, TransferFailure>>;

impl<'r> CopyPass<'r> {
    pub fn new(
        (source, target): (&'r CellClient, &'r CellClient),
        start_epoch: Epoch,
        status: AccountStatus,
        throttle: &'r Throttle,
    ) -> Self {
        let state = PassState {
            copy_status: status,
            staged_blobs: VecDeque::new(),
            pages_max: 1,
            source_nodes: LiveNodes { clients: vec![source.independent_clone()], next_index: 0 },
            target_nodes: LiveNodes { clients: vec![target.independent_clone()], next_index: 0 },
            is_either_cell_busy: false,
            must_yield_to_tenants: false,
        };

        Self { source, target, start_epoch, throttle, state: state.into(), next_batch_signal: Notify::new() }
    }

    pub async fn transfer(self, first_page: ExportedPage) -> Result<CopyPagesOutcome, TransferFailure> {
        let was_busy = self.state.lock().copy_status.is_busy;
        let is_single_page = self.record_busy(first_page.is_busy || was_busy) || first_page.is_last;
        let has_caught_up = tokio::select! {
            biased;
            outcome = self.run_pipeline(first_page, is_single_page) => outcome?,
            never = self.watch_nodes(is_single_page) => match never {},
        };

        let PassState { copy_status: status, is_either_cell_busy, .. } = self.state.into_inner();
        let has_caught_up = has_caught_up && status.presence == AccountPresence::Copy { start_epoch: self.start_epoch };
        Ok(CopyPagesOutcome { status, has_caught_up, is_either_cell_busy })
    }

    /// Returns whether the copy has caught up. If a batch fails, the error is returned only after all earlier batches
    /// are imported.
    async fn run_pipeline(&self, first_page: ExportedPage, is_single_page: bool) -> Result<bool, TransferFailure> {
        let started_at = self.throttle.clock.now();
        // Do not stage the chunks if the pass has a single page, because that would only add a round trip.
        let first_batch = self.stage(PageBatch { pages: vec![first_page], has_blobs: !is_single_page });
        let mut pending_export: Option<ExportFuture<'_>> =
            Some(first_batch.map(|first_batch| first_batch.map(Some)).boxed());
        let mut pending_sends = FuturesOrdered::new();
        let mut sent_batches: VecDeque<Result<PendingBatch, TransferFailure>> = VecDeque::new();
        let mut pending_import: Option<BoxFuture<'_, Result<Option<bool>, TransferFailure>>> = None;

        loop {
            if pending_import.is_none()
                && let Some(batch) = sent_batches.pop_front()
            {
                pending_import = Some(self.import(batch?).boxed());
            }

            let has_capacity =
                pending_sends.len() + sent_batches.len() + usize::from(pending_import.is_some()) < BATCHES_PER_PASS_MAX;
            tokio::select! {
                biased;
                Some(outcome) = OptionFuture::from(pending_import.as_mut()) => match outcome? {
                    Some(has_caught_up) => return Ok(has_caught_up),
                    None => pending_import = None,
                },
                Some(batch) = pending_sends.next() => sent_batches.push_back(batch),
                Some(batch) = OptionFuture::from(pending_export.as_mut()), if has_capacity => {
                    pending_export = match &batch {
                        Ok(Some(batch)) if !batch.is_last => Some(self.export(batch.end_position.clone(), started_at).boxed()),
                        Ok(_) | Err(_) => None,
                    };
                    if let Some(batch) = batch.transpose() {
                        pending_sends.push_back(self.send_chunks(batch).boxed());
                    }
                }
                else => return Ok(false),
            }
        }
    }

    /// Exports and stages the batch after `position`, or returns `None` to end the pass.
    async fn export(&self, position: Bytes, pass_started_at: Instant) -> Result<Option<PendingBatch>, TransferFailure> {
        let throttle = self.throttle;
        self.next_batch_signal.notified().await;
        let (committed_position, desired_pages) = {
            let state = self.state.lock();
            if state.must_yield_to_tenants || self.elapsed(pass_started_at) >= PASS_TIME_LIMIT {
                return Ok(None);
            }
            (state.copy_status.position.clone(), state.pages_max)
        };

        let memory_permit = throttle.window.try_reserve_batch();
        let started_at = self.throttle.clock.now();
        let pages_max = if memory_permit.is_some() { desired_pages } else { 1 };
        let blob_bytes_max = throttle.window.window_bytes();
        let export = ExportPages {
            feed_consumer: self.target.feed_consumer_name(),
            position,
            committed_position,
            pages_max,
            blob_bytes_max,
        };

        // Treat a failure as transient. Only an export from the copy's committed position can show that the source has
        // trimmed feed entries that the copy needs.
        let response = self.source.call(&Call::ExportPages(export)).await;
        let batch: PageBatch = response.map_err(|failure| TransferFailure::Transient(failure.to_string()))?;

        self.record_busy(batch.pages.iter().any(|page| page.is_busy));
        let staged_batch = self.stage(batch).await?;
        Ok(Some(PendingBatch {
            export_duration: self.elapsed(started_at),
            _memory_permit: memory_permit,
            ..staged_batch
        }))
    }

    async fn stage(&self, PageBatch { pages, has_blobs }: PageBatch) -> Result<PendingBatch, TransferFailure> {
        let last = pages.last().ok_or_else(|| empty_export_error(self.source))?;
        let end_position = last.position.clone();
        let is_last = last.is_last || last.page.is_none();
        let pages: Vec<_> =
            pages.into_iter().filter_map(|exported| Some((exported.page?, exported.position))).collect();
        self.throttle.wait_for_rate_limit(pages.iter().map(|(page, _)| page.len() as u64).sum()).await;

        let mut staged = None;
        if has_blobs {
            let node = self.state.lock().target_nodes.next_client();
            let already_staged = self.state.lock().staged_blobs.iter().flatten().copied().collect();
            let stage = Call::StageBlobs(StagePages {
                start_epoch: self.start_epoch,
                pages: page_contents(&pages),
                already_staged,
            });
            staged = node.call::<Option<StagedBlobs>>(&stage).await?.map(|staged| (node, staged));
        }

        self.state
            .lock()
            .staged_blobs
            .push_back(staged.as_ref().map(|(_, staged)| staged.blobs.clone()).unwrap_or_default());
        Ok(PendingBatch { pages, end_position, is_last, staged, export_duration: Duration::ZERO, _memory_permit: None })
    }

    async fn send_chunks(&self, batch: Result<PendingBatch, TransferFailure>) -> Result<PendingBatch, TransferFailure> {
        let batch = batch?;
        let mut pending_next_batch_signal = Some(&self.next_batch_signal);
        if let Some((node, StagedBlobs { import_id, blobs })) = &batch.staged {
            let mut unread_bytes: u64 = blobs.iter().map(|blob| blob.len).sum();
            let read_chunk = |blob: Blob, (index, len): (u32, u32)| {
                unread_bytes -= u64::from(len);
                if let Some(signal) =
                    pending_next_batch_signal.take_if(|_| unread_bytes <= self.throttle.window.window_bytes() * 2)
                {
                    signal.notify_one();
                }
                self.read_chunk(blob, (index, len))
            };

            chunks::send_requested_chunks(
                (*import_id, blobs.clone()),
                (Some(&self.source.cell), node),
                self.throttle,
                read_chunk,
            )
            .await?;
        }

        if let Some(signal) = pending_next_batch_signal {
            signal.notify_one();
        }
        Ok(batch)
    }

    fn read_chunk(
        &self,
        blob: Blob,
        chunk: (u32, u32),
    ) -> impl Future<Output = Result<Chunk, TransferFailure>> + use<> {
        let node = self.state.lock().source_nodes.next_client();
        async move { node.read_chunk(blob.id, chunk).await }
    }

    /// Imports a batch. If the pass ends with this batch, returns whether the copy has caught up. Otherwise returns
    /// `None`.
    async fn import(&self, batch: PendingBatch) -> Result<Option<bool>, TransferFailure> {
        let node = batch.staged.as_ref().map_or(self.target, |(node, _)| node);
        let staged_import_id = batch.staged.as_ref().map(|(_, staged)| staged.import_id);
        let started_at = self.throttle.clock.now();
        let mut remaining_pages = &batch.pages[..];
        while !remaining_pages.is_empty() {
            let previous_status = self.state.lock().copy_status.clone();
            let import = Call::ImportPages(ImportPages {
                start_epoch: self.start_epoch,
                expected_import_step: previous_status.import_step,
                position: previous_status.position,
                pages: page_contents(remaining_pages),
                staged_import_id,
            });

            let ImportedPages { count, receipt } = node.call(&import).await?;
            let read_chunk = |blob, chunk| self.read_chunk(blob, chunk);
            let (count, status) =
                match chunks::complete_import_from(receipt, (Some(&self.source.cell), node), self.throttle, read_chunk)
                    .await
                {
                    Err(FailureWithCode { code: TransferErrorCode::CopyChanged, .. }) => (0, node.status().await?),
                    status => (count, status?),
                };

            let expected_position =
                count.checked_sub(1).and_then(|last| remaining_pages.get(last)).map(|(_, position)| position);
            let only_own_pages_imported = expected_position == Some(&status.position)
                && status.import_step == previous_status.import_step + count as u64;
            let has_caught_up = batch.is_last && status.position == batch.end_position;
            self.record_busy(status.is_busy);
            self.state.lock().copy_status = status;

            // Stop if another worker has imported pages, because they may have newer rows than the remaining pages of
            // this pass.
            if !only_own_pages_imported {
                return Ok(Some(has_caught_up));
            }
            remaining_pages = &remaining_pages[count..];
        }

        let elapsed_ms = self.elapsed(started_at).max(batch.export_duration).as_millis().max(1);
        let pages_within_duration_goal = batch.pages.len() as u128 * CALL_DURATION_GOAL.as_millis() / elapsed_ms;
        let mut state = self.state.lock();
        state.pages_max = u32::try_from(pages_within_duration_goal).unwrap_or(u32::MAX).clamp(1, BATCH_PAGES_MAX);
        state.staged_blobs.pop_front();
        Ok(batch.is_last.then_some(true))
    }

    /// Periodically finds the nodes that respond, and detects a busy cell even in the middle of a large object.
    async fn watch_nodes(&self, is_single_page: bool) -> Infallible {
        if is_single_page {
            sleep(NODE_POLL_INTERVAL).await;
        }

        loop {
            let ((source_nodes, is_source_busy), (target_nodes, is_target_busy)) =
                join(poll_nodes(self.source), poll_nodes(self.target)).await;
            if !source_nodes.is_empty() && !target_nodes.is_empty() {
                let state = &mut *self.state.lock();
                state.source_nodes.clients = source_nodes;
                state.target_nodes.clients = target_nodes;
                state.is_either_cell_busy = false;
            }

            self.record_busy(is_source_busy || is_target_busy);
            sleep(NODE_POLL_INTERVAL).await;
        }
    }

    /// Records whether a cell is busy with tenant requests. Returns whether the pass must end early, so that its caller
    /// can pause.
    fn record_busy(&self, is_busy: bool) -> bool {
        let state = &mut *self.state.lock();
        state.is_either_cell_busy |= is_busy;
        state.must_yield_to_tenants = self.throttle.window.set_cell_busy(state.is_either_cell_busy);
        state.must_yield_to_tenants
    }

    fn elapsed(&self, started_at: Instant) -> Duration {
        self.throttle.clock.now() - started_at
    }
}

/// The nodes of a cell that respond, and whether any of them is busy.
async fn poll_nodes(cell: &CellClient) -> (Vec<CellClient>, bool) {
    let responses = cell.call_all_nodes::<AccountStatus>(&Call::Status, NODE_POLL_INTERVAL).await;
    let nodes = (0..responses.len()).filter(|node| responses[*node].is_ok()).map(|node| cell.clone_for_node(node));
    (nodes.collect(), responses.iter().flatten().any(|status| status.is_busy))
}

fn page_contents(pages: &[(Bytes, Bytes)]) -> Vec<Bytes> {
    pages.iter().map(|(page, _)| page.clone()).collect()
}
