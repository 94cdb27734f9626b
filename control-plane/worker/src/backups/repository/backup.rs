//! The control plane's part of a backup. It chooses the chain (a full backup and its incremental backups), makes the
//! cell retain the change feed for that chain, and confirms the result of the [writer](super::writer).

use super::{BackupError, BackupRepository, Chain, ChainHandle, HistoryEvent, days, signatures::SIGNED_MARKER};
use crate::limits::workers::CLOCK_AHEAD_MAX;
use bulkhead_api::{BackupPoint, BackupProgress};
use bulkhead_model::{Timestamp, clock::is_far_ahead};
use bulkhead_service::fail_point::FailPoint;
use bulkhead_transfer::{CellClient, backup, call::Call};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::sync::Arc;

/// The account to back up: a client for its cell, and the state of its backups.
pub struct BackupSource {
    pub cell_client: CellClient,
    /// Whether the last backup is unusable. This forces a full backup even if the chain could not be marked as damaged.
    pub needs_full_backup: bool,
    /// When this backup became due.
    pub due_at: Timestamp,
    /// The chain of the last backup that the directory has recorded.
    pub last_recorded_chain: Option<String>,
    /// See [`AccountInfo::read_at`](super::writer::AccountInfo::read_at).
    pub read_at: Timestamp,
    pub progress: Arc<Mutex<BackupProgress>>,
}

/// A callback that makes a worker append a backup to a chain.
pub type WriteBackupFn<'w> = &'w (dyn Fn(ChainHandle) -> BoxFuture<'w, Result<BackupPoint, BackupError>> + Sync);

/// Makes one backup, either by extending the account's newest chain or by starting a new one.
///
/// # Errors
/// Fails if the cell, the worker or the target fails. Earlier backups are unchanged, and the next backup continues from
/// the chain's last index file.
pub async fn back_up(
    repository: &BackupRepository,
    source: &BackupSource,
    write_backup: WriteBackupFn<'_>,
) -> Result<BackupPoint, BackupError> {
    let account = source.cell_client.account;
    let now = repository.env.clock.wall_time();
    let newest_chain = repository.list_chains(account).await?.pop();
    let history = repository.history(account).await?;
    if let Some((name, started_at)) = newest_chain.clone() {
        // Do not go back to a key that a rotation has replaced, or let the newer backups expire unread.
        if let Err(error) = repository.require_key_of(&format!("{account}/{name}")) {
            return Err(BackupError::Unavailable(format!("{error}, or set a new backup target")));
        }

        // A worker may have completed a full backup while the control plane was down. Detect this, so that the full
        // backup is not repeated.
        let is_new_unrecorded_chain = started_at >= source.due_at && Some(&name) > source.last_recorded_chain.as_ref();
        // A chain that a clock that was ahead has started is ended, because its age is unknown.
        let started_at = repository.chain_start_time(account, &name, started_at).await?;
        let needs_full_backup = source.needs_full_backup
            || started_at.plus(days(repository.target.full_interval_days)) <= now
            || is_far_ahead(started_at, now);
        let has_current_key = name.ends_with(&repository.keys.chain_name_suffix());
        let chain = Chain::load(repository, account, name).await?;
        let must_end_chain = needs_full_backup && !is_new_unrecorded_chain && !chain.backup_points().is_empty()
            || chain.has_disowned_files
            || chain.has_too_many_restrictions_files();
        let last_index_file_summary = chain.index_file_summaries.last();
        let is_same_cell = last_index_file_summary.is_some_and(|(summary, _)| {
            summary.cell == source.cell_client.cell && history.left_cell_at(&chain, summary).is_none()
        });

        let can_extend = is_same_cell && has_current_key && !must_end_chain && !history.is_purged(&chain);
        if chain.index_file_error.is_some() || can_extend {
            match append_backup(repository, chain, source, write_backup).await {
                // Fall back to a full backup if the chain is damaged, or if the cell's change feed no longer has the
                // changes that the chain needs.
                Err(error @ (BackupError::Damaged { .. } | BackupError::Refused(_))) => {
                    tracing::warn!(%account, why = %error, "cannot create an incremental backup; creating a full \
                        backup instead");
                }
                result => return result,
            }
        }
    }

    let total_bytes = Some(source.cell_client.status().await?.bytes);
    *source.progress.lock() = BackupProgress { copied_bytes: 0, total_bytes };
    // The new chain's name, which begins with its start time, must sort after all earlier chains and purges, even if
    // the clock has gone back.
    let latest_chain_or_purge_at = newest_chain.map(|(_, started_at)| started_at).max(history.last_purged_at());
    let started_at =
        repository.env.clock.wall_time().0.max(latest_chain_or_purge_at.map_or(0, |at| at.0.saturating_add(1)));
    let name = format!(
        "{started_at:013}-{:08x}{SIGNED_MARKER}{}",
        repository.env.rng.u64() >> 32,
        repository.keys.chain_name_suffix()
    );

    // Record the chain's start before asking the cell to retain its change feed. That request fails once the account is
    // purged, so if it succeeds, the account's folder in the backup target was created before any purge. A purge is
    // recorded only if that folder exists.
    repository.record_events(account, &[HistoryEvent::ChainStarted]).await?;
    source
        .cell_client
        .call::<()>(&Call::AddPermanentFeedConsumer { feed_consumer: backup::feed_consumer_name(&name) })
        .await?;
    FailPoint::BackupStep.hit();
    append_backup(repository, Chain::new(repository, account, name), source, write_backup).await
}

/// Has a worker append a backup to the chain, and verifies the result. Succeeds only if the backup that the worker
/// reports is new, is not dated in the future, and is in the target.
async fn append_backup(
    repository: &BackupRepository,
    chain: Chain,
    source: &BackupSource,
    write_backup: WriteBackupFn<'_>,
) -> Result<BackupPoint, BackupError> {
    chain.check_usable()?;
    let handle = repository.chain_handle(&chain);
    drop(chain);

    let backup_point = write_backup(handle.clone()).await?;
    if backup_point.at > repository.env.clock.wall_time().plus(CLOCK_AHEAD_MAX) {
        let reason = "the backup is dated in the future; check the clock of each machine that takes part in backups";
        return Err(BackupError::Unavailable(reason.into()));
    }

    let stored_chain = Chain::load(repository, handle.account, handle.name).await?;
    let summary = stored_chain.index_file_summaries.get(backup_point.last_index_number as usize);
    let signature = summary.and_then(|(summary, _)| summary.backup_point.as_ref()?.signature.as_ref());
    if backup_point.last_index_number as usize >= handle.index_file_count
        && signature.is_none_or(|signature| signature.read_at == source.read_at)
        && stored_chain.backup_points().contains(&backup_point)
    {
        return Ok(backup_point);
    }
    Err(repository.different_contents_error(&stored_chain.index_file_path(backup_point.last_index_number)))
}
