//! Copies the chunks that a node of the target has asked for, as many at once as the job's window allows.

use crate::{
    Link, Pace,
    call::{Blob, Call, Chunk, Failure, Receipt, Status},
    response::CodedFailure,
};
use bulkhead_model::CellId;
use futures::{StreamExt as _, TryStreamExt as _, stream};

/// Gives the target the chunks that its receipt asks for, and has it commit. `read` gets a chunk by its index and length.
///
/// # Errors
/// When a chunk cannot be read, or the target fails.
pub async fn complete<F: Future<Output = Result<Chunk, Failure>>>(
    receipt: Receipt,
    target: &Link,
    pace: &Pace,
    read: impl Fn(Blob, (u32, u32)) -> F,
) -> Result<Status, Failure> {
    Ok(relay(receipt, (None, target), pace, read).await?)
}

/// Like [`complete`], and counts the chunks against the budget of the cell that they come from.
pub(crate) async fn relay<F: Future<Output = Result<Chunk, Failure>>>(
    receipt: Receipt,
    (source, target): (Option<&CellId>, &Link),
    pace: &Pace,
    read: impl Fn(Blob, (u32, u32)) -> F,
) -> Result<Status, CodedFailure> {
    let (import, blobs) = match receipt {
        Receipt::Imported(status) => return Ok(status),
        Receipt::Needs { import, blobs } => (import, blobs),
    };
    send((import, blobs), (source, target), pace, read).await?;
    let status: Status = target.call_again(&Call::Commit { import }).await?;
    pace.window.note_busy(status.is_busy);
    Ok(status)
}

/// Calls `read` for each chunk in order, once the window has room for it.
pub(super) async fn send<F: Future<Output = Result<Chunk, Failure>>>(
    (import, blobs): (u64, Vec<Blob>),
    (source, target): (Option<&CellId>, &Link),
    pace: &Pace,
    mut read: impl FnMut(Blob, (u32, u32)) -> F,
) -> Result<(), Failure> {
    let route = &pace.window.route(source, &target.cell);
    let chunks = (0..).zip(blobs).flat_map(|(number, blob)| blob.chunks().map(move |chunk| (number, blob, chunk)));
    let admit = |(number, blob, (index, len)): (u32, Blob, (u32, u32))| async move {
        let room = pace.admit(route, len).await;
        Ok::<_, Failure>((number, blob, (index, len), room))
    };
    let sent = stream::iter(chunks).then(admit).try_for_each_concurrent(None, |(number, blob, (index, len), room)| {
        let chunk = read(blob, (index, len));
        async move {
            target.call_again::<()>(&Call::WriteChunk { import, blob: number, index, chunk: chunk.await? }).await?;
            room.stored();
            Ok(())
        }
    });
    sent.await
}
