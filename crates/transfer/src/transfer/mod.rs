//! Transfers pages (opaque batches of index rows) and their chunks from an account's cell to a copy in another cell.
//!
//! Each call of [`copy_pages`] performs one *pass*, a pipeline that works on several batches of pages at once. To
//! *stage* a batch is to ask the target which chunks it needs, so that they can be sent before the import. No data that
//! a pass has read is kept after it returns.
//!
//! ```text
//!  batch 1   export ─► stage ─► chunks ──────► import
//!  batch 2                      export ─► stage ─► chunks ──────► import
//! ```
//!
//! Invariants: pages are exported in order, and a page is imported only after the preceding page of the same pass. The
//! source is told only positions that the copy has committed, so it never trims change feed entries that the copy
//! needs.

mod chunks;
mod pass;

pub use chunks::complete_import;
pub(crate) use chunks::{complete_import_from, send_requested_chunks};

use crate::{
    AccountPresence, CellClient, Throttle,
    call::{AccountStatus, Call, ExportedPage, TransferFailure},
    page_batch::{ExportPages, PageBatch},
};
use bulkhead_model::Epoch;
use bytes::Bytes;
use futures::FutureExt as _;

/// The result of one pass.
#[derive(Debug)]
pub struct CopyPagesOutcome {
    /// The status of the copy after the pass.
    pub status: AccountStatus,
    /// Whether the copy is up to date with the source as of the start of the pass.
    pub has_caught_up: bool,
    pub is_either_cell_busy: bool,
}

/// Transfers the pages after the position in `status` to the copy identified by `start_epoch`, until it has caught up,
/// a cell is busy with tenant requests, or [`crate::limits::PASS_TIME_LIMIT`] has passed.
///
/// # Errors
/// If a cell fails or rejects a call. The copy may have advanced nevertheless.
pub async fn copy_pages(
    (source, target): (&CellClient, &CellClient),
    start_epoch: Epoch,
    status: AccountStatus,
    throttle: &Throttle,
) -> Result<CopyPagesOutcome, TransferFailure> {
    ensure_is_copy(target, start_epoch, &status)?;
    let first_page = export_first_page(source, target, status.position.clone()).await?;
    copy_pages_starting_with((source, target), start_epoch, status, first_page, throttle).await
}

/// Exports the page after `position`, which the copy in `target` has committed.
pub(crate) async fn export_first_page(
    source: &CellClient,
    target: &CellClient,
    position: Bytes,
) -> Result<ExportedPage, TransferFailure> {
    let request = ExportPages::single_page(target.feed_consumer_name(), position);
    let PageBatch { mut pages, .. } = source.call(&Call::ExportPages(request)).await?;
    pages.pop().ok_or_else(|| empty_export_error(source))
}

fn empty_export_error(source: &CellClient) -> TransferFailure {
    TransferFailure::Transient("an export was empty".into()).in_cell(&source.cell)
}

fn ensure_is_copy(target: &CellClient, start_epoch: Epoch, status: &AccountStatus) -> Result<(), TransferFailure> {
    if status.presence == (AccountPresence::Copy { start_epoch }) {
        return Ok(());
    }
    Err(TransferFailure::Permanent(status.presence.to_string()).in_cell(&target.cell))
}

/// Like [`copy_pages`], for a caller that has just exported the first page.
pub(crate) async fn copy_pages_starting_with(
    (source, target): (&CellClient, &CellClient),
    start_epoch: Epoch,
    status: AccountStatus,
    first_page: ExportedPage,
    throttle: &Throttle,
) -> Result<CopyPagesOutcome, TransferFailure> {
    ensure_is_copy(target, start_epoch, &status)?;
    if first_page.page.is_none() {
        return Ok(CopyPagesOutcome { status, has_caught_up: true, is_either_cell_busy: first_page.is_busy });
    }
    pass::CopyPass::new((source, target), start_epoch, status, throttle).transfer(first_page).boxed().await
}
