//! Handles the calls that transfer an account's undo log from the source cell to the account's copy in another cell
//! ([`bulkhead_transfer::undo`]).

pub mod export;
pub mod translate;

use super::{
    TransferService, encode_response, error::TransferError, pending_imports::PendingImport, secrets::MessageKind,
};
use bulkhead_cell_index::{
    command::Command,
    format, keys,
    record::Object,
    undo::{
        UndoCommand,
        transfer::{UndoLogPosition, UndoLogTransfer},
    },
    upload_epochs::BlobLease,
    view::IndexView,
};
use bulkhead_cell_limits::undo::CLEAR_COMMANDS_PER_CALL;
use bulkhead_model::{AccountId, Epoch};
use bulkhead_transfer::{
    call::{self, ImportReceipt},
    undo::{ExportedUndoPage, UndoCall, UndoStatus},
};
use bytes::Bytes;
use export::UndoTransferPage;

impl TransferService {
    pub(super) async fn handle_undo_call(&self, account: AccountId, call: UndoCall) -> Bytes {
        match call {
            UndoCall::Status => encode_response(self.undo_status(account).await),
            UndoCall::Export { position } => encode_response(self.export_undo_page(account, &position).await),
            UndoCall::Import { start_epoch: copy_start_epoch, page } => {
                encode_response(self.import_undo_page(account, copy_start_epoch, &page).await)
            }
            UndoCall::IsComplete { position } => encode_response(
                self.export_undo_page(account, &position)
                    .await
                    .map(|next_page| next_page.is_last && next_page.page.is_none()),
            ),
            UndoCall::KeepForMoveBack { position } => {
                encode_response(self.store_undo_position(account, &position).await)
            }
        }
    }

    async fn undo_status(&self, account: AccountId) -> Result<UndoStatus, TransferError> {
        let view = self.node.index.linearizable_view(self.deadline()).await?;
        Ok(UndoStatus::new(call::encode(&keys::undo::log_position(account).get(view.reader())?)))
    }

    async fn export_undo_page(&self, account: AccountId, position: &[u8]) -> Result<ExportedUndoPage, TransferError> {
        let from: Option<UndoLogPosition> = call::decode(position)?;
        let read_page = || {
            let from = from.clone();
            self.run_linearizable_read(move |view| {
                match keys::undo::running_rewind_marker(account).get(view.reader())? {
                    // Make the move wait until the rewind has finished. A cutover attempt would fail and delay the
                    // rewind.
                    Some(()) => Err(TransferError::RewindInProgress),
                    None => export::export_page(view.reader(), account, from),
                }
            })
        };

        let (mut exported_page, mut view) = read_page().await?;
        if exported_page.must_advance_time {
            self.execute(undo_transfer_command(account, UndoLogTransfer::AdvanceTime)).await?;
            (exported_page, view) = read_page().await?;
        }

        let next_position =
            exported_page.transfer_page.as_ref().map(|transfer_page| transfer_page.page.to.clone()).or(from);
        let mut blobs = Vec::new();
        for object in exported_page
            .transfer_page
            .iter()
            .flat_map(|transfer_page| &transfer_page.page.records)
            .filter_map(|record| record.object())
        {
            blobs.extend(format::decode::<Object>(object)?.layout.chunked_blobs());
        }
        self.record_exported_blobs(blobs.into_iter());
        drop(view);

        let page = exported_page
            .transfer_page
            .map(|transfer_page| self.transfer_key.sign(MessageKind::UndoPage, format::encode(&transfer_page)));
        Ok(ExportedUndoPage { page, position: call::encode(&next_position), is_last: exported_page.is_last })
    }

    async fn import_undo_page(
        &self,
        account: AccountId,
        copy_start_epoch: Epoch,
        page: &[u8],
    ) -> Result<ImportReceipt, TransferError> {
        let transfer_page: UndoTransferPage = format::decode(self.transfer_key.verify(MessageKind::UndoPage, page)?)?;
        if self.node.chunks.is_space_scarce() {
            return Err(TransferError::DisksNearlyFull);
        }
        if self.clear_undo_log_if_needed(account, copy_start_epoch, &transfer_page).await? {
            return Ok(ImportReceipt::Imported(self.status(account).await?));
        }

        let mut leases = Vec::new();
        for _ in 0..translate::new_blob_ids_max(&transfer_page.page)? {
            leases.push(self.node.index.lease_blob_id(self.deadline()).await?);
        }

        let new_blob_ids = leases.iter().map(BlobLease::blob).collect();
        let reusable_blobs = self.reusable_blobs(account);
        let translate = move |view: &IndexView| {
            Ok(translate::translate_page(view.reader(), transfer_page.page, new_blob_ids, reusable_blobs)?)
        };
        let ((mut page, needed_blobs), view) = self.run_linearizable_read(translate).await?;
        self.wait_for_clock_to_reach(page.source_time, view.last_command_time()?).await?;
        self.check_space_for_blobs(&needed_blobs)?;
        self.spill_undo_inline_bodies(account, &mut page).await?;

        let import = undo_transfer_command(
            account,
            UndoLogTransfer::Import { copy_epoch: copy_start_epoch, page: Box::new(page) },
        );
        self.start_import(
            account,
            PendingImport::new(import, &needed_blobs, leases, self.node.env.clock.now()),
            needed_blobs,
        )
        .await
    }

    /// Deletes the undo records of the account's copy if its undo log must be imported again from the start. Returns
    /// whether any were deleted. If so, `transfer_page` is not imported, and the transfer worker must export a new
    /// page.
    async fn clear_undo_log_if_needed(
        &self,
        account: AccountId,
        copy_start_epoch: Epoch,
        transfer_page: &UndoTransferPage,
    ) -> Result<bool, TransferError> {
        for clear_count in 0..CLEAR_COMMANDS_PER_CALL {
            let view = self.node.index.linearizable_view(self.deadline()).await?;
            let Some(clear_command) =
                translate::build_clear_log_command(view.reader(), (account, copy_start_epoch), transfer_page)?
            else {
                return Ok(clear_count > 0);
            };
            drop(view);
            self.execute(undo_transfer_command(account, clear_command)).await?;
        }

        Ok(true)
    }

    async fn store_undo_position(&self, account: AccountId, position: &[u8]) -> Result<(), TransferError> {
        let Some(position) = call::decode(position)? else { return Ok(()) };
        self.execute(undo_transfer_command(account, UndoLogTransfer::StorePosition(position))).await
    }
}

pub fn undo_transfer_command(account: AccountId, transfer: UndoLogTransfer) -> Command {
    Command::Undo(UndoCommand::TransferLog { account, transfer })
}
