//! Imports a page (a batch of an account's index rows) in the target cell: stores its chunks, then commits the command
//! that references them.

use super::{
    TransferService,
    error::TransferError,
    export::TransferPage,
    origins::ReusableBlobs,
    pending_imports::PendingImport,
    translate::{self, TranslatedPage},
};
use bulkhead_cell_chunks::{ChunkId, PutError};
use bulkhead_cell_index::{
    command::{Command, Rejection},
    move_state::{self, CopyPosition, ImportPage, MoveCommand},
    record::BlobId,
    upload_epochs::BlobLease,
};
use bulkhead_cell_limits::moves::CLOCK_WAIT_MAX;
use bulkhead_cell_ops::{OpError, range::chunk_id, upgrade::DATE_CORRECTION};
use bulkhead_model::{AccountId, Epoch, Timestamp, clock::is_far_ahead, raw_space::WriteKind};
use bulkhead_transfer::{
    AccountPresence,
    call::{AccountStatus, Blob, Chunk, ImportReceipt},
};
use bytes::Bytes;
use std::{collections::BTreeMap, time::Duration};

/// The position in the account's change feed and scan from which a page was exported, and the id of the pending import
/// that stored the page's blobs in advance.
pub(super) struct PageImportContext {
    pub expected_position: CopyPosition,
    pub staged_import_id: Option<u64>,
}

impl TransferService {
    /// Imports a page of a backup as the given step (sequence number). `previous_position`, from which the page was
    /// exported, is unknown if the backup is unsigned.
    pub(super) async fn import_page_by_step(
        &self,
        account: AccountId,
        epoch_and_step: (Epoch, u64),
        transfer_page: TransferPage,
        previous_position: Option<CopyPosition>,
    ) -> Result<ImportReceipt, TransferError> {
        let context =
            previous_position.map(|expected_position| PageImportContext { expected_position, staged_import_id: None });
        match self.import_page(account, epoch_and_step, transfer_page, context).await {
            Err(TransferError::CopyPositionChanged) => Ok(ImportReceipt::Imported(self.status(account).await?)),
            receipt => receipt,
        }
    }

    pub(super) async fn import_page(
        &self,
        account: AccountId,
        (start_epoch, step): (Epoch, u64),
        transfer_page: TransferPage,
        import_context: Option<PageImportContext>,
    ) -> Result<ImportReceipt, TransferError> {
        // Reject the import, because the remaining disk space is reserved for the index, the Raft log and the cell's
        // existing tenants.
        if self.node.chunks.is_space_scarce() {
            return Err(TransferError::DisksNearlyFull);
        }

        let mut leases = Vec::new();
        for _ in 0..translate::new_blob_ids_max(&transfer_page)? {
            leases.push(self.node.index.lease_blob_id(self.deadline()).await?);
        }

        let new_blob_ids = leases.iter().map(BlobLease::blob).collect();
        let service = self.clone();
        let reusable_blobs = self.reusable_blobs(account);
        let mut staged_blobs = BTreeMap::new();
        if let Some(import_id) = import_context.as_ref().and_then(|import_context| import_context.staged_import_id) {
            for (source, lease) in self.pending_imports.take_staged_blobs(
                account,
                import_id,
                &transfer_page.source_ids_by_origin.values().copied().collect(),
            ) {
                staged_blobs.insert(source, lease.blob());
                leases.push(lease);
            }
        }

        let required_position = import_context.as_ref().map(|import_context| import_context.expected_position.clone());
        let (TranslatedPage { mut page, needed_blobs }, view) = self
            .run_linearizable_read(move |view| {
                let move_state = move_state::load(view.reader(), account)?;
                if move_state.presence != (AccountPresence::Copy { start_epoch }) {
                    return Err(Rejection::UnexpectedAccountState(move_state.presence).into());
                }

                // Translating the page to local blob ids depends on the current rows of this cell's copy of the
                // account, so the copy must be exactly at the preceding step and position.
                if move_state.import_step + 1 != step
                    || required_position.is_some_and(|expected_position| expected_position != move_state.position)
                {
                    return Err(TransferError::CopyPositionChanged);
                }

                // Check the storage format after taking the view, so that it is at least as new as the format of the
                // view's rows.
                service.check_can_decode_rows(&transfer_page.page)?;
                Ok(translate::translate_with_staged_blobs(
                    view.reader(),
                    transfer_page,
                    new_blob_ids,
                    reusable_blobs,
                    staged_blobs,
                )?)
            })
            .await?;

        super::unsent_writes::check_bucket_conflicts(&view, account, &page)?;
        self.reencrypt_for_cell(&view, account, &mut page).await?;
        self.wait_for_clock_to_reach(page.source_time, view.last_command_time()?).await?;
        self.check_space_for_blobs(&needed_blobs)?;
        self.spill_page_inline_bodies(account, &mut page).await?;

        let page = Box::new(page);
        let command = Command::Move(match import_context {
            Some(PageImportContext { expected_position, .. }) => MoveCommand::ImportAtPosition {
                account,
                copy_start_epoch: start_epoch,
                import_step: step,
                expected_position: Box::new(expected_position),
                page,
            },
            None => MoveCommand::Import { account, copy_start_epoch: start_epoch, import_step: step, page },
        });

        self.start_import(
            account,
            PendingImport::new(command, &needed_blobs, leases, self.node.env.clock.now()),
            needed_blobs,
        )
        .await
    }

    /// Rejects a page with rows that need a newer storage format than this cell has.
    pub(super) fn check_can_decode_rows(&self, page: &ImportPage) -> Result<(), TransferError> {
        let format_version = self.node.index.replica().format_version();
        if page.required_format() > format_version {
            return Err(TransferError::StorageFormatTooOld(format_version));
        }
        Ok(())
    }

    pub(super) fn check_space_for_blobs(&self, needed_blobs: &[(Blob, BlobId)]) -> Result<(), TransferError> {
        self.check_space(WriteKind::Transfer, needed_blobs.iter().map(|(blob, _)| blob.len).sum())
    }

    /// Checks that the cell has space for `len` bytes. In an erasure-coded cell, transfers are throttled at a lower
    /// usage than tenants' writes, and wait for erasure coding to free space. This keeps transfers from causing
    /// tenants' writes to be throttled.
    pub(super) fn check_space(&self, kind: WriteKind, len: u64) -> Result<(), TransferError> {
        match (self.node.check_raw_space(kind, len), self.node.raw_space_budget) {
            (Err(OpError::Overloaded(_) | OpError::Rejected(_)), Some(budget)) => {
                let fits_after_coding =
                    budget.has_room_for(self.node.index.local_view().raw_usage()?.after_erasure_coding(), kind, len);
                Err(if fits_after_coding {
                    TransferError::ErasureCodingBacklog { len }
                } else {
                    TransferError::InsufficientRawSpace { len }
                })
            }
            (result, _) => Ok(result?),
        }
    }

    pub(super) fn reusable_blobs(&self, account: AccountId) -> ReusableBlobs {
        let lost_chunks = self.node.chunks.repair_queue().lost_chunks();
        ReusableBlobs::new(account, lost_chunks.into_iter().map(|(chunk, _)| chunk.blob.into()).collect())
    }

    /// Registers an import that waits for the chunks of `needed_blobs`. If there are none, executes the command
    /// immediately.
    pub(super) async fn start_import(
        &self,
        account: AccountId,
        mut pending_import: PendingImport,
        needed_blobs: Vec<(Blob, BlobId)>,
    ) -> Result<ImportReceipt, TransferError> {
        if needed_blobs.is_empty() {
            return Ok(ImportReceipt::Imported(self.finish_import(account, pending_import).await?));
        }
        let import_id = self.node.env.rng.u64();
        pending_import.replica_receipt = self.replica_receipt;
        self.pending_imports.register(account, import_id, pending_import, self.chunk_key)?;
        Ok(ImportReceipt::NeedsChunks { import_id, blobs: needed_blobs.into_iter().map(|(blob, _)| blob).collect() })
    }

    /// Waits until this cell's clock has reached `source_time`, so that later commands get timestamps after those of
    /// the imported rows. Fails if the clock is too far behind, unless the difference shows that the source's was
    /// wrong.
    pub(super) async fn wait_for_clock_to_reach(
        &self,
        source_time: Timestamp,
        last_command_time: Timestamp,
    ) -> Result<(), TransferError> {
        let now = self.node.env.clock.wall_time().max(last_command_time);
        let can_correct_dates = DATE_CORRECTION.is_open_at(self.node.index.replica().format_version());
        if can_correct_dates && is_far_ahead(source_time, now) {
            return Ok(());
        }

        let behind_ms = source_time.0.saturating_sub(now.0);
        if Duration::from_millis(behind_ms) > CLOCK_WAIT_MAX {
            return Err(TransferError::ClockBehind(behind_ms));
        }
        if behind_ms > 0 {
            tokio::time::sleep(Duration::from_millis(behind_ms)).await;
        }
        Ok(())
    }

    pub(super) async fn write_chunk(
        &self,
        account: AccountId,
        import_id: u64,
        blob_and_chunk_index: (u32, u32),
        chunk: Chunk,
    ) -> Result<(), TransferError> {
        let (blob, len, decryptor) = self.pending_imports.expected_chunk(account, import_id, blob_and_chunk_index)?;
        let is_intact = match self.pending_imports.chunk_key(account, import_id, blob_and_chunk_index.0)? {
            Some((key, blob)) => {
                let chunk = chunk.clone();
                self.node
                    .env
                    .tasks
                    .run_blocking_work(move || key.is_authentic((blob, blob_and_chunk_index.1), &chunk))
                    .await?
            }
            None => chunk.is_intact_or_remains(len),
        };
        if !is_intact && self.signed_chain().is_some() {
            return Err(super::signed_chains::altered_backup_error());
        }
        if !is_intact {
            return Err(TransferError::InvalidChunk("a chunk was corrupted in transit"));
        }

        if let Some(remains) = chunk.remains(len) {
            // Only a whole chunk can be re-encrypted or verified.
            let remains = (!chunk.is_unrecoverable_placeholder() && decryptor.is_none()).then_some(remains);
            return Box::pin(self.write_remains(account, import_id, blob_and_chunk_index, blob, remains)).await;
        }
        if chunk.bytes.len() != len as usize {
            return Err(TransferError::InvalidChunk("the length of a chunk does not match its blob"));
        }

        // Check the space again, because other writes may have used it up since the import started.
        self.check_space(WriteKind::TenantWriteInProgress, self.pending_imports.total_bytes(account, import_id)?)?;
        let bytes = match decryptor {
            Some(decryptor) => {
                self.node
                    .env
                    .tasks
                    .run_blocking_work(move || decryptor.reencrypt_or_verify_chunk(blob_and_chunk_index, chunk.bytes))
                    .await??
            }
            None => chunk.bytes,
        };

        self.put_chunk(account, chunk_id(blob, blob_and_chunk_index.1), bytes).await?;
        self.pending_imports.record_stored(account, import_id, blob_and_chunk_index, self.node.env.clock.now())
    }

    /// Stores a chunk at the pace of tenants' uploads, and waits for space as they do. After a failure, the sender
    /// would have to send all chunks of the page again.
    pub(super) async fn put_chunk(&self, account: AccountId, id: ChunkId, bytes: Bytes) -> Result<(), PutError> {
        let node = &self.node;
        let put = || node.chunks.put(id, account, bytes.clone(), node.chunk_deadline());
        let is_disk_full = |error: &PutError| matches!(error, PutError::DiskFull);
        node.chunks.upload_pacer().write(bytes.len() as u64, &node.env.clock, put, is_disk_full).await
    }

    /// Stores what is left of a chunk of `blob` that is unrecoverable at its source, and records the chunk as lost.
    async fn write_remains(
        &self,
        account: AccountId,
        import_id: u64,
        blob_and_chunk_index: (u32, u32),
        blob: BlobId,
        remains: Option<Bytes>,
    ) -> Result<(), TransferError> {
        let id = chunk_id(blob, blob_and_chunk_index.1);
        self.pending_imports.check_loss_is_allowed(account, import_id, id, remains.as_deref().unwrap_or_default())?;
        if let Some(remains) = remains {
            self.check_space(WriteKind::TenantWriteInProgress, self.pending_imports.total_bytes(account, import_id)?)?;
            self.node.chunks.put_remains(id, account, remains, self.node.chunk_deadline()).await?;
        }

        self.node.chunks.record_lost(id, false);
        self.pending_imports.record_stored(account, import_id, blob_and_chunk_index, self.node.env.clock.now())
    }

    pub(super) async fn commit_import(
        &self,
        account: AccountId,
        import_id: u64,
    ) -> Result<AccountStatus, TransferError> {
        self.finish_import(account, self.pending_imports.take(account, import_id)?).await
    }

    async fn finish_import(
        &self,
        account: AccountId,
        pending_import: PendingImport,
    ) -> Result<AccountStatus, TransferError> {
        let PendingImport { command, leases: _leases, .. } = pending_import;
        let result = self.execute(command.ok_or(TransferError::NoPendingImport)?).await;
        if let Err(TransferError::Rejected(Rejection::ImportOutOfOrder { .. })) = result {
            return Err(TransferError::CopyPositionChanged);
        }
        if let Err(TransferError::Rejected(Rejection::UploadEpochClosed { blob })) = &result {
            self.node.index.on_upload_epoch_closed(blob.epoch);
        }

        result?;
        self.status(account).await
    }
}
