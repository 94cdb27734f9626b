//! Transfers one page and its chunks from an account's cell to a copy.

use crate::{
    Link, Presence,
    call::{Blob, Call, Chunk, Exported, Failure, Receipt, Status},
    limits::{BUSY_PAUSE_FACTOR, BUSY_PAUSE_MAX},
};
use bulkhead_model::Epoch;
use bulkhead_service::env::Clock;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use std::time::Duration;

/// The rate limit of a mover.
#[derive(Debug, Clone)]
pub struct Pace {
    pub clock: Clock,
    pub bytes_per_second: u64,
}

impl Pace {
    /// The minimum time for transferring `bytes`.
    pub fn of(&self, bytes: u64) -> Duration {
        Duration::from_micros(bytes.saturating_mul(1_000_000) / self.bytes_per_second.max(1))
    }

    /// Pauses in proportion to `took`, to leave capacity for tenants.
    pub async fn give_way(&self, took: Duration) {
        tokio::time::sleep((took * BUSY_PAUSE_FACTOR).min(BUSY_PAUSE_MAX)).await;
    }
}

/// The result of one transfer.
pub struct Transferred {
    /// The copy afterwards.
    pub status: Status,
    /// The copy has everything that the source had when the transfer began.
    pub has_caught_up: bool,
    pub is_busy: bool,
}

/// Transfers the page after `status` to the copy `began`. Without a `pace` there is no rate limit.
///
/// # Errors
/// When a cell fails or refuses. The copy is then as before, or one page further.
pub async fn page(
    (source, target): (&Link, &Link),
    began: Epoch,
    status: Status,
    pace: Option<&Pace>,
) -> Result<Transferred, Failure> {
    is_copy(target, began, &status)?;
    let export = Call::Export { follower: target.follower(), position: status.position.clone() };
    import((source, target), began, status, source.call(&export).await?, pace).await
}

fn is_copy(target: &Link, began: Epoch, status: &Status) -> Result<(), Failure> {
    if status.presence == (Presence::Copy { began }) {
        return Ok(());
    }
    Err(Failure::Permanent(status.presence.to_string()).of(&target.cell))
}

/// The second half of [`page`].
pub(crate) async fn import(
    (source, target): (&Link, &Link),
    began: Epoch,
    status: Status,
    Exported { page, position, is_last, is_busy }: Exported,
    pace: Option<&Pace>,
) -> Result<Transferred, Failure> {
    is_copy(target, began, &status)?;
    let Some(page) = page else { return Ok(Transferred { status, has_caught_up: true, is_busy }) };
    let receipt = target.call(&Call::Import { began, step: status.step + 1, page }).await?;
    let status = complete(receipt, target, pace, |blob, chunk| source.chunk(blob.id, chunk)).await?;
    // If another mover was faster, its page may end earlier.
    let has_caught_up = is_last && status.position == position;
    Ok(Transferred { has_caught_up, is_busy: is_busy || status.is_busy, status })
}

/// Gives the target the chunks that its receipt asks for, and has it commit. `read` gets a chunk by its index and length.
///
/// # Errors
/// When a chunk cannot be read, or the target fails.
pub async fn complete<F: Future<Output = Result<Chunk, Failure>>>(
    receipt: Receipt,
    target: &Link,
    pace: Option<&Pace>,
    read: impl Fn(Blob, (u32, u32)) -> F,
) -> Result<Status, Failure> {
    let (import, blobs) = match receipt {
        Receipt::Imported(status) => return Ok(status),
        Receipt::Needs { import, blobs } => (import, blobs),
    };
    let at_once = Blob::at_once(&blobs);
    let chunks = (0..).zip(blobs).flat_map(|(number, blob)| blob.chunks().map(move |chunk| (number, blob, chunk)));
    let one = |(number, blob, (index, len)): (u32, Blob, (u32, u32))| {
        let chunk = read(blob, (index, len));
        async move {
            let due = pace.map(|pace| pace.clock.now() + pace.of(u64::from(len) * at_once as u64));
            target.call_again::<()>(&Call::WriteChunk { import, blob: number, index, chunk: chunk.await? }).await?;
            if let Some(due) = due {
                tokio::time::sleep_until(due).await;
            }
            Ok::<_, Failure>(())
        }
    };
    stream::iter(chunks).map(one).buffer_unordered(at_once).try_collect::<()>().await?;
    target.call_again(&Call::Commit { import }).await
}
