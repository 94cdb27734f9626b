//! Copies the chunks that a node of the target cell has requested, with as much concurrency as the job's window (its
//! limit on bytes in flight) allows.

use crate::{
    CellClient, Throttle,
    call::{AccountStatus, Blob, Call, Chunk, ImportReceipt, TransferFailure},
    response::FailureWithCode,
};
use bulkhead_model::CellId;
use futures::{StreamExt as _, TryStreamExt as _, stream};

/// Sends the chunks that the target requests in `receipt`, its response to an import call, and then commits the import.
/// `read_chunk` fetches a chunk of a blob by its index and length.
///
/// # Errors
/// If a chunk cannot be read, or the target fails.
pub async fn complete_import<F: Future<Output = Result<Chunk, TransferFailure>>>(
    receipt: ImportReceipt,
    target: &CellClient,
    throttle: &Throttle,
    read_chunk: impl Fn(Blob, (u32, u32)) -> F,
) -> Result<AccountStatus, TransferFailure> {
    Ok(complete_import_from(receipt, (None, target), throttle, read_chunk).await?)
}

/// Like [`complete_import`], but also counts the chunks against the worker's limit on bytes in flight from their source
/// cell.
pub(crate) async fn complete_import_from<F: Future<Output = Result<Chunk, TransferFailure>>>(
    receipt: ImportReceipt,
    (source, target): (Option<&CellId>, &CellClient),
    throttle: &Throttle,
    read_chunk: impl Fn(Blob, (u32, u32)) -> F,
) -> Result<AccountStatus, FailureWithCode> {
    let (import_id, blobs) = match receipt {
        ImportReceipt::Imported(status) => return Ok(status),
        ImportReceipt::NeedsChunks { import_id, blobs } => (import_id, blobs),
    };
    send_requested_chunks((import_id, blobs), (source, target), throttle, read_chunk).await?;
    let status: AccountStatus = target.call_current_node(&Call::CommitImport { import_id }).await?;
    throttle.window.set_cell_busy(status.is_busy);
    Ok(status)
}

/// Reads each chunk in order, once the window has capacity for it, and writes it to the target.
pub(crate) async fn send_requested_chunks<F: Future<Output = Result<Chunk, TransferFailure>>>(
    (import_id, blobs): (u64, Vec<Blob>),
    (source, target): (Option<&CellId>, &CellClient),
    throttle: &Throttle,
    mut read_chunk: impl FnMut(Blob, (u32, u32)) -> F,
) -> Result<(), TransferFailure> {
    let budgets = &throttle.window.chunk_budgets(source, &target.cell);
    let chunks =
        (0..).zip(blobs).flat_map(|(blob_index, blob)| blob.chunks().map(move |chunk| (blob_index, blob, chunk)));
    let wait_for_capacity = |(blob_index, blob, (index, len)): (u32, Blob, (u32, u32))| async move {
        let permit = throttle.admit_chunk(budgets, len).await;
        Ok::<_, TransferFailure>((blob_index, blob, (index, len), permit))
    };

    let transfers = stream::iter(chunks).then(wait_for_capacity).try_for_each_concurrent(
        None,
        |(blob_index, blob, (index, len), permit)| {
            let chunk = read_chunk(blob, (index, len));
            async move {
                target
                    .call_current_node::<()>(&Call::WriteChunk { import_id, blob_index, index, chunk: chunk.await? })
                    .await?;
                permit.mark_stored();
                Ok(())
            }
        },
    );

    transfers.await
}
