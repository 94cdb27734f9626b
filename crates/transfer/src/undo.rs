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
use futures::future::try_join;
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
    Import {
        #[serde(rename = "began")]
        start_epoch: Epoch,
        page: Bytes,
    },
    /// Tells the fenced source that the target now serves the account, and has copied the undo log up to this position.
    /// The source then keeps its records in case the account moves back.
    #[serde(rename = "Keep")]
    KeepForMoveBack { position: Bytes },
    /// Returns whether a copy at this position has all records of the fenced source.
    IsComplete { position: Bytes },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UndoStatus {
    /// Whether all nodes of the cell can send and receive undo logs.
    pub is_supported: bool,
    /// Whether the account's log is enabled and has records.
    pub has_records: bool,
    /// The copy's position. Opaque outside cells.
    pub position: Bytes,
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
    /// The last known position of the copy. `None` after a failure, and while either cell cannot transfer undo logs.
    position: Option<Bytes>,
}

impl UndoCopier {
    /// Reads the copy's position. Fails permanently if the log has records and either cell runs a build that cannot
    /// transfer them.
    pub async fn prepare(&mut self, source: &CellClient, target: &CellClient) -> Result<(), TransferFailure> {
        let (source_status, target_status) = try_join(fetch_status(source), fetch_status(target)).await?;
        let is_supported = |status: &Option<UndoStatus>| status.as_ref().is_some_and(|status| status.is_supported);
        let unsupported_cell =
            [(source, &source_status), (target, &target_status)].into_iter().find(|(_, status)| !is_supported(status));
        let Some((unsupported_cell, _)) = unsupported_cell else {
            self.position = target_status.map(|target_status| target_status.position);
            return Ok(());
        };

        self.position = None;
        let has_records = match &source_status {
            Some(source_status) => source_status.has_records,
            None => source.undo_log_status().await?.is_some_and(|log| log.days > 0 && log.records > 0),
        };

        if !has_records {
            return Ok(());
        }

        let reason = format!(
            "some nodes of cell {} run a build that cannot move undo logs; upgrade them",
            unsupported_cell.cell
        );
        Err(with_log_deletion_hint(source, TransferFailure::Permanent(reason)))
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
        if self.position.is_none() {
            self.prepare(source, target).await?;
        }

        let Some(from) = self.position.take() else { return Ok(true) };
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
        let UndoStatus { position, .. } = target.call(&Call::Undo(UndoCall::Status)).await?;
        let has_caught_up = exported.is_last && position == exported.position;
        self.position = Some(position);
        Ok(has_caught_up)
    }

    /// Checks that the copy has all records of the fenced source. This is a separate check, because the checksums with
    /// which the account's rows are compared do not cover the undo log.
    pub async fn verify(&mut self, source: &CellClient, target: &CellClient) -> Result<(), TransferFailure> {
        self.prepare(source, target).await?;
        let Some(position) = self.position.clone() else { return Ok(()) };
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

/// Returns `None` if the cell's build does not support the call.
async fn fetch_status(cell: &CellClient) -> Result<Option<UndoStatus>, TransferFailure> {
    cell.call_if_supported(&Call::Undo(UndoCall::Status)).await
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
