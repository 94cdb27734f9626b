//! Copies an account's undo log, which holds the previous values of recently changed data, to the target of a move. The
//! log is transferred in *pages* (batches of records), and a *position* says how much of it the copy has.
//!
//! The log is append-only, so it is copied in time order while the account stays online. The last records are copied
//! during the cutover, when the source is fenced (has stopped serving the account).

use crate::{
    CellClient, Throttle,
    call::{Call, TransferFailure},
    limits::UNDO_PAGES_PER_ROUND,
    transfer,
};
use bulkhead_model::Epoch;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The calls that transfer an undo log. Add new variants only at the end, because cells running other builds decode
/// them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UndoCall {
    /// Returns [`UndoStatus`].
    Status,
    /// Returns [`ExportedUndoPage`]: the next records for a copy at this position.
    Export { position: Bytes },
    /// Imports a page, and returns [`crate::call::ImportReceipt`]. A page that does not start where the copy's log ends
    /// is ignored.
    Import { start_epoch: Epoch, page: Bytes },
    /// Tells the fenced source that the target now serves the account, and has copied the undo log up to this position.
    /// The source then keeps its records in case the account moves back.
    KeepForMoveBack { position: Bytes },
    /// Returns whether a copy at this position has all records of the fenced source.
    IsComplete { position: Bytes },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UndoStatus {
    /// Release 0.1.0 transfers an undo log only if these are true.
    reserved: [bool; 2],
    /// The copy's position. Opaque outside cells.
    pub position: Bytes,
}

impl UndoStatus {
    pub fn new(position: Bytes) -> Self {
        Self { reserved: [true; 2], position }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportedUndoPage {
    /// `None` when the copy has all records.
    pub page: Option<Bytes>,
    /// The position of the copy after the page.
    pub position: Bytes,
    pub is_last: bool,
}

/// A move's progress with the undo log.
#[derive(Default)]
pub(crate) struct UndoCopier {
    /// The last known position of the copy. `None` after a failure.
    position: Option<Bytes>,
}

impl UndoCopier {
    /// Reads the copy's position, and returns it.
    pub async fn read_position(&mut self, target: &CellClient) -> Result<Bytes, TransferFailure> {
        let UndoStatus { position, .. } = target.call(&Call::Undo(UndoCall::Status)).await?;
        self.position = Some(position.clone());
        Ok(position)
    }

    /// Transfers up to [`UNDO_PAGES_PER_ROUND`] pages, so that the copying of the account's index rows is not starved.
    /// Returns whether the copy has caught up.
    pub async fn copy_pages(
        &mut self,
        cells: (&CellClient, &CellClient),
        start_epoch: Epoch,
        throttle: &Throttle,
    ) -> Result<bool, TransferFailure> {
        for _ in 0..UNDO_PAGES_PER_ROUND {
            if self.copy_page(cells, start_epoch, throttle).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Transfers one page. Returns whether the copy has all records that the source had at the time of the request.
    pub async fn copy_page(
        &mut self,
        cells: (&CellClient, &CellClient),
        start_epoch: Epoch,
        throttle: &Throttle,
    ) -> Result<bool, TransferFailure> {
        let (source, target) = cells;
        let from = match self.position.clone() {
            Some(position) => position,
            None => self.read_position(target).await?,
        };

        self.position = None;
        let exported: ExportedUndoPage = source.call(&Call::Undo(UndoCall::Export { position: from.clone() })).await?;
        let Some(page) = exported.page else {
            self.position = Some(from);
            return Ok(exported.is_last);
        };

        let import = async {
            let receipt = target.call(&Call::Undo(UndoCall::Import { start_epoch, page })).await?;
            transfer::complete_import_from(receipt, (Some(&source.cell), target), throttle, |blob, chunk| {
                source.read_chunk(blob.id, chunk)
            })
            .await
        };

        import.await.map_err(|failure| with_log_deletion_hint(source, failure.into()))?;
        Ok(self.read_position(target).await? == exported.position && exported.is_last)
    }

    /// Checks that the copy has all records of the fenced source. This is a separate check, because the checksums with
    /// which the account's rows are compared do not cover the undo log.
    pub async fn verify(&mut self, source: &CellClient, target: &CellClient) -> Result<(), TransferFailure> {
        let position = self.read_position(target).await?;
        if source.call(&Call::Undo(UndoCall::IsComplete { position })).await? {
            return Ok(());
        }
        Err(TransferFailure::Transient("the copy lacks the last records of the undo log".into()).in_cell(&target.cell))
    }

    /// Tells the source to keep its log for a move back. Does nothing if the position is unknown because the move was
    /// resumed after a crash; a move back then copies the whole log.
    pub async fn keep_log_in_source(&self, source: &CellClient) -> Result<(), TransferFailure> {
        let Some(position) = self.position.clone() else { return Ok(()) };
        source.call(&Call::Undo(UndoCall::KeepForMoveBack { position })).await
    }
}

fn with_log_deletion_hint(source: &CellClient, failure: TransferFailure) -> TransferFailure {
    let text = format!(
        "the undo log cannot be copied: {failure}. To delete the log and move without it, run `bulkhead account \
         undo-log {} --days 0`",
        source.account
    );

    match failure {
        TransferFailure::Transient(_) => TransferFailure::Transient(text),
        TransferFailure::Permanent(_) => TransferFailure::Permanent(text),
    }
}
