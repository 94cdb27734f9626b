//! The control plane's part of a backup: chooses the chain, pins its follower, and confirms the [writer](super::writer)'s result.

use super::{Archive, BackupError, Chain, ChainHandle, Event, days};
use crate::limits::workers::CLOCK_AHEAD_MAX;
use bulkhead_api::{BackupPoint, BackupProgress};
use bulkhead_model::Timestamp;
use bulkhead_moves::{Link, backup, call::Call};
use bulkhead_service::fail_point::FailPoint;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::sync::Arc;

/// An account in its cell.
pub struct Source {
    pub link: Link,
    /// The last backup is unusable, even if its chain could not be marked as damaged.
    pub needs_full: bool,
    /// When this backup became due.
    pub due: Timestamp,
    /// The chain of the last backup that the directory has recorded.
    pub last_chain: Option<String>,
    pub progress: Arc<Mutex<BackupProgress>>,
}

/// Has a worker add a backup to a chain.
pub type Write<'w> = &'w (dyn Fn(ChainHandle) -> BoxFuture<'w, Result<BackupPoint, BackupError>> + Sync);

/// Makes one backup, either by extending the account's newest chain or by starting a new one.
///
/// # Errors
/// When the cell, the worker or the target fails. All earlier backups stay as they are, and the next one continues from the last index.
pub async fn back_up(archive: &Archive, source: &Source, write: Write<'_>) -> Result<BackupPoint, BackupError> {
    let account = source.link.account;
    let now = archive.env.clock.wall();
    let newest = archive.chains(account).await?.pop();
    let history = archive.history(account).await?;
    if let Some((name, began)) = newest.clone() {
        // A full backup that a worker completed while the control plane was down is not made again.
        let is_unrecorded = began >= source.due && Some(&name) > source.last_chain.as_ref();
        let needs_full = source.needs_full || began.plus(days(archive.target.full_days)) <= now;
        let chain = Chain::load(archive, account, name).await?;
        let is_over = needs_full && !is_unrecorded && !chain.points().is_empty();
        let last = chain.summaries.last();
        let is_here =
            last.is_some_and(|(last, _)| last.cell == source.link.cell && history.left(&chain, last).is_none());
        if chain.damage.is_some() || is_here && !is_over && !history.is_purged(&chain) {
            match add(archive, chain, write).await {
                // The chain is damaged, or the cell's feed no longer has what the chain needs.
                Err(why @ (BackupError::Damaged { .. } | BackupError::Refused(_))) => {
                    tracing::warn!(%account, %why, "cannot create an incremental backup; creating a full backup instead");
                }
                ended => return ended,
            }
        }
    }
    let total_bytes = Some(source.link.status().await?.bytes);
    *source.progress.lock() = BackupProgress { copied_bytes: 0, total_bytes };
    // The name must sort after all chains and purges, even if the clock has gone back.
    let after = newest.map(|(_, began)| began).max(history.purged());
    let began = archive.env.clock.wall().0.max(after.map_or(0, |after| after.0.saturating_add(1)));
    let name = format!("{began:013}-{:08x}", archive.env.rng.u64() >> 32);
    // This precedes the pin, which fails after a purge, so the account is in the target by the time its purge is recorded.
    archive.record(account, &[Event::Started]).await?;
    source.link.call::<()>(&Call::Pin { follower: backup::follower(&name) }).await?;
    FailPoint::BackupStep.pass();
    add(archive, Chain::new(archive, account, name), write).await
}

/// Succeeds only if the backup that the worker reports is new, is not dated in the future, and is in the target.
async fn add(archive: &Archive, chain: Chain, write: Write<'_>) -> Result<BackupPoint, BackupError> {
    chain.check_usable()?;
    let handle = archive.handle(&chain);
    drop(chain);
    let point = write(handle.clone()).await?;
    if point.at > archive.env.clock.wall().plus(CLOCK_AHEAD_MAX) {
        let why = "the backup is dated in the future; synchronize the clocks of the workers and the control plane";
        return Err(BackupError::Unavailable(why.into()));
    }
    let stored = Chain::load(archive, handle.account, handle.name).await?;
    if point.index as usize >= handle.indexes && stored.points().contains(&point) {
        return Ok(point);
    }
    Err(archive.differs(&stored.index(point.index)))
}
