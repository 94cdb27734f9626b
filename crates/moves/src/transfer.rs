//! Carries one page, with the chunks that it needs, from the cell that has an account to the cell that has a copy.

use crate::{
    Link, Standing,
    call::{Blob, Call, Chunk, Exported, Failure, Receipt, Status},
    limits::{BUSY_PAUSE_FACTOR, BUSY_PAUSE_MAX, CHUNKS_AT_ONCE},
};
use bulkhead_model::Epoch;
use bulkhead_service::env::Clock;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use std::time::Duration;

/// How fast a mover may work.
#[derive(Debug, Clone)]
pub struct Pace {
    pub clock: Clock,
    pub bytes_per_second: u64,
}

impl Pace {
    /// The least time that so many bytes may take.
    pub fn of(&self, bytes: u64) -> Duration {
        Duration::from_micros(bytes.saturating_mul(1_000_000) / self.bytes_per_second.max(1))
    }

    /// Gives way to tenants after work that took so long.
    pub(crate) async fn give_way(&self, took: Duration) {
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

/// Brings the copy `began` one page further than `status` says. Without a `pace` it goes as fast as it can.
///
/// # Errors
/// When a cell fails or refuses. The copy is then as before, or one page further.
pub async fn page(
    (source, target): (&Link, &Link),
    began: Epoch,
    status: Status,
    pace: Option<&Pace>,
) -> Result<Transferred, Failure> {
    if status.standing != (Standing::Copy { began }) {
        return Err(Failure::Permanent(status.standing.to_string()).of(&target.cell));
    }
    let export = Call::Export { follower: target.follower(), position: status.position.clone() };
    let Exported { page, position, is_last, is_busy } = source.call(&export).await?;
    let Some(page) = page else { return Ok(Transferred { status, has_caught_up: true, is_busy }) };
    let step = status.step + 1;
    let status = match target.call(&Call::Import { began, step, page }).await? {
        Receipt::Imported(status) => status,
        Receipt::Needs { import, blobs } => {
            carry(source, target, import, &blobs, pace).await?;
            target.call_again(&Call::Commit { import }).await?
        }
    };
    // If another mover was faster, its page may end earlier.
    let has_caught_up = is_last && status.position == position;
    Ok(Transferred { has_caught_up, is_busy: is_busy || status.is_busy, status })
}

async fn carry(source: &Link, target: &Link, import: u64, blobs: &[Blob], pace: Option<&Pace>) -> Result<(), Failure> {
    let chunks =
        (0..).zip(blobs.to_vec()).flat_map(|(number, blob)| blob.chunks().map(move |chunk| (number, blob.id, chunk)));
    let one = |(number, blob, (index, len)): (u32, u128, (u32, u32))| async move {
        let due = pace.map(|pace| pace.clock.now() + pace.of(u64::from(len) * CHUNKS_AT_ONCE as u64));
        let chunk: Chunk = source.call(&Call::ReadChunk { blob, index, len }).await?;
        target.call_again::<()>(&Call::WriteChunk { import, blob: number, index, chunk }).await?;
        if let Some(due) = due {
            tokio::time::sleep_until(due).await;
        }
        Ok(())
    };
    stream::iter(chunks).map(one).buffer_unordered(CHUNKS_AT_ONCE).try_collect().await
}
