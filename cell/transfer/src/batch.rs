//! Exports and imports several pages (batches of index rows) per call, and stages blobs, which means storing their
//! chunks before their pages are imported.
//!
//! Staging only predicts which blobs a page will need. When the page is imported, its blob ids are mapped to local ones
//! again, and any blob that is still missing is then requested.

use super::{
    TransferService, error::TransferError, pending_imports::PendingImport, receive::PageImportContext, translate,
};
use bulkhead_cell_index::{command::Rejection, move_state, record::BlobId, view::IndexView};
use bulkhead_cell_limits::moves::{BATCH_BYTES_MAX, BATCH_DURATION_MAX, STAGED_BLOBS_MAX};
use bulkhead_model::{AccountId, raw_space::WriteKind};
use bulkhead_transfer::{
    AccountPresence,
    call::{self, ImportReceipt},
    limits::BATCH_PAGES_MAX,
    page_batch::{ExportPages, ImportPages, ImportedPages, PageBatch, StagePages, StagedBlobs},
    ticket::TicketError,
};
use bytes::Bytes;
use std::collections::BTreeSet;

impl TransferService {
    pub(super) async fn export_pages(
        &self,
        account: AccountId,
        request: ExportPages,
    ) -> Result<PageBatch, TransferError> {
        let ExportPages { feed_consumer, mut position, committed_position, pages_max, blob_bytes_max } = request;
        let deadline = self.node.env.clock.now() + BATCH_DURATION_MAX;
        let mut pages = Vec::new();
        let mut page_bytes = 0;
        let mut blob_bytes = 0;

        for _ in 0..pages_max.clamp(1, BATCH_PAGES_MAX) {
            let next_page =
                self.export_next_page(account, feed_consumer.clone(), (&position, &committed_position), false).await?;
            let signed_page = self.to_signed_page(&next_page);
            page_bytes += signed_page.page.as_ref().map_or(0, Bytes::len);
            blob_bytes += next_page.exported_page.blobs.iter().map(|blob| blob.len).sum::<u64>();
            position = signed_page.position.clone();
            pages.push(signed_page);

            let is_full = page_bytes >= BATCH_BYTES_MAX || blob_bytes >= blob_bytes_max;
            if is_full
                || next_page.exported_page.is_last
                || !next_page.has_changes
                || self.node.env.clock.now() >= deadline
            {
                break;
            }
        }

        Ok(PageBatch { pages, has_blobs: blob_bytes > 0 })
    }

    pub(super) async fn stage_blobs(
        &self,
        account: AccountId,
        request: StagePages,
    ) -> Result<Option<StagedBlobs>, TransferError> {
        let StagePages { start_epoch, pages, already_staged } = request;
        if self.node.chunks.is_space_scarce() {
            return Err(TransferError::DisksNearlyFull);
        }

        let service = self.clone();
        let mut seen_blobs = already_staged.iter().map(|blob| blob.id).collect::<BTreeSet<_>>();
        let predict_needed_blobs = move |view: &IndexView| {
            let presence = move_state::load(view.reader(), account)?.presence;
            let mut blobs = Vec::new();
            if presence != (AccountPresence::Copy { start_epoch }) {
                return Err(TransferError::from(Rejection::UnexpectedAccountState(presence)));
            }

            for page in pages.iter().take(BATCH_PAGES_MAX as usize) {
                let (transfer_page, _) = service.open_page(page)?;
                if service.check_can_decode_rows(&transfer_page.page).is_err() {
                    break;
                }

                let placeholder_blob_ids = vec![BlobId::from(0_u128); translate::new_blob_ids_max(&transfer_page)?];
                let reusable_blobs = service.reusable_blobs(account);
                let needed_blobs =
                    translate::translate_page(view.reader(), transfer_page, placeholder_blob_ids, reusable_blobs)?
                        .needed_blobs;
                blobs.extend(needed_blobs.into_iter().map(|(blob, _)| blob).filter(|blob| seen_blobs.insert(blob.id)));
            }

            blobs.truncate(STAGED_BLOBS_MAX);
            Ok(blobs)
        };

        let (blobs, _) = self.run_linearizable_read(predict_needed_blobs).await?;
        if blobs.is_empty() {
            return Ok(None);
        }

        let uncommitted_bytes = already_staged.iter().chain(&blobs).map(|blob| blob.len).fold(0, u64::saturating_add);
        match self.check_space(WriteKind::Transfer, uncommitted_bytes) {
            // There is no space to stage the whole batch. Skip staging instead of failing, because the pages may still
            // fit when imported one at a time.
            Err(TransferError::ErasureCodingBacklog { .. } | TransferError::InsufficientRawSpace { .. }) => {
                return Ok(None);
            }
            result => result?,
        }

        let mut leases = Vec::new();
        let mut needed_blobs = Vec::new();
        for blob in &blobs {
            let lease = self.node.index.lease_blob_id(self.deadline()).await?;
            needed_blobs.push((*blob, lease.blob()));
            leases.push(lease);
        }

        let import_id = self.node.env.rng.u64();
        self.pending_imports.register(
            account,
            import_id,
            PendingImport::new(None, &needed_blobs, leases, self.node.env.clock.now()),
            self.chunk_key,
        )?;

        Ok(Some(StagedBlobs { import_id, blobs }))
    }

    pub(super) async fn import_pages(
        &self,
        account: AccountId,
        request: ImportPages,
    ) -> Result<ImportedPages, TransferError> {
        let ImportPages { start_epoch, expected_import_step: step, position, pages, staged_import_id } = request;
        let deadline = self.node.env.clock.now() + BATCH_DURATION_MAX;
        let mut expected_position = call::decode::<move_state::CopyPosition>(&position)?;
        let mut progress = None;
        for (page_count, page) in (1_usize..).zip(pages) {
            let (transfer_page, previous_position) = self.open_page(&page)?;
            if previous_position.is_some_and(|previous_position| previous_position != expected_position) {
                return Err(TicketError::NotAuthentic.into());
            }

            let import_context = PageImportContext {
                expected_position: std::mem::replace(&mut expected_position, transfer_page.page.position.clone()),
                staged_import_id,
            };

            let step = step.saturating_add(page_count as u64);
            let receipt =
                match self.import_page(account, (start_epoch, step), transfer_page, Some(import_context)).await {
                    Err(TransferError::CopyPositionChanged) => break,
                    // Report the pages that were imported, and drop the error. The caller resends the remaining pages
                    // and receives the error then.
                    Err(_) if progress.is_some() => break,
                    receipt => receipt?,
                };

            let needs_chunks = matches!(receipt, ImportReceipt::NeedsChunks { .. });
            progress = Some(ImportedPages { count: page_count, receipt });
            if needs_chunks || self.node.env.clock.now() >= deadline {
                break;
            }
        }

        match progress {
            Some(progress) => Ok(progress),
            None => Ok(ImportedPages { count: 0, receipt: ImportReceipt::Imported(self.status(account).await?) }),
        }
    }
}
