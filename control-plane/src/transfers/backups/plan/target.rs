//! Coordinates the backup target with the directory: claims ownership of the target, marks damaged chains, and imports
//! the restrictions (revocations of access) that are stored with the backups.

use super::claims::{self, Purpose};
use crate::{
    accounts::plan::restrictions,
    cell_client::CellError,
    context::Context,
    directory::{DirectoryError, read, record::backups::TargetJob},
    limits::backups::TARGET_CHECK_ERROR_CHARS_MAX,
    transfers::backups::command::{BackupCommand, TargetJobCommand},
    upgrade,
};
use bulkhead_api::{BackupPoint, BackupTarget};
use bulkhead_model::{
    AccountId, CellId, FleetId, Timestamp,
    api::cell::STORED_CONFIGURATION,
    restrictions::{Restriction, Restrictions},
};
use bulkhead_raft_store::StateReader;
use bulkhead_worker::backups::repository::{BackupError, BackupRepository, ChainMarker, IndexFileSummary, LastBackup};
use serde::Deserialize;

/// Returns the fleet id.
///
/// # Errors
/// Fails if the directory cannot be read, or has no fleet id yet.
pub fn fleet_id(view: &dyn StateReader) -> Result<FleetId, BackupError> {
    let fleet = read::fleet(view)?.map(|fleet| fleet.id);
    fleet.ok_or_else(|| BackupError::Unavailable("the fleet id has not been created yet; try again in a moment".into()))
}

/// The backup target fields of a cell's recovery notes (the copy of the fleet's configuration that every cell stores).
#[derive(Default, Deserialize)]
#[serde(default)]
struct TargetInRecoveryNotes {
    backup_target: Option<BackupTarget>,
    backup_target_since: Timestamp,
}

/// Returns the current backup target. A directory that is being recovered may not know that the target has changed
/// since its snapshot, so in that case the target that `cell` has stored is also considered.
pub async fn current_target(cx: &Context, cell: &CellId) -> Result<Option<BackupTarget>, CellError> {
    let view = cx.directory.linearizable_view().await?;
    let config = read::backups::backup_config(&view).map_err(DirectoryError::from)?;
    if !read::is_on_hold(&view).map_err(DirectoryError::from)? {
        return Ok(config.target);
    }
    let changed_at = read::backups::target_changed_at(&view).map_err(DirectoryError::from)?;
    drop(view);

    let Some(notes) = cx.cell_admin.get(cell, STORED_CONFIGURATION).await?.recovery_notes_text else {
        return Ok(config.target);
    };
    let stored_in_cell: TargetInRecoveryNotes = serde_json::from_str(&notes)
        .inspect_err(|error| tracing::warn!(%cell, %error, "cannot parse the cell's recovery notes"))
        .unwrap_or_default();
    let is_cell_target_newer = config.target.is_none() || changed_at < stored_in_cell.backup_target_since;
    Ok(stored_in_cell.backup_target.filter(|_| is_cell_target_newer).or(config.target))
}

/// Checks that this fleet may change the backup target, which makes `repository` writable.
///
/// # Errors
/// Returns [`BackupError::NotOwner`] if the target belongs to another fleet, or to another copy of this one.
pub async fn claim_ownership(cx: &Context, repository: &mut BackupRepository) -> Result<(), BackupError> {
    Box::pin(claims::claim(cx, repository, Purpose::Check)).await
}

/// Like [`claim_ownership`], but also adds a claim, by which older copies notice that they lack something.
pub async fn claim_for_new_files(cx: &Context, repository: &mut BackupRepository) -> Result<(), BackupError> {
    Box::pin(claims::claim(cx, repository, Purpose::Write)).await
}

/// Checks only the fleet id, and makes this fleet the owner of a new target.
pub(super) async fn acquire_for_fleet(cx: &Context, repository: &mut BackupRepository) -> Result<(), BackupError> {
    let view = cx.directory.linearizable_view().await?;
    let fleet = fleet_id(&view)?;
    let target_set_at = read::backups::backup_config(&view)?.target_set_at;
    drop(view);

    let has_backups = || {
        let records = crate::transfers::backups::read::all_backups(&cx.directory.local_view())?;
        Ok(records
            .iter()
            .any(|(_, record)| record.backup.last_backup.as_ref().is_some_and(|last| last.at >= target_set_at)))
    };
    repository.acquire_ownership(fleet, target_set_at, has_backups).await
}

/// Records why a job keeps failing, or that it works, unless the directory already says so.
pub async fn record_job_error(cx: &Context, job: TargetJob, error: Option<&BackupError>) -> Result<(), DirectoryError> {
    let error: Option<String> =
        error.map(|error| error.to_string().chars().take(TARGET_CHECK_ERROR_CHARS_MAX).collect());
    let recorded_error = read::backups::target_job_errors(&cx.directory.local_view())?.errors.remove(&job);
    if error == recorded_error || !upgrade::TARGET_JOB_ERRORS.is_open_at(cx.directory.raft_replica().format_version()) {
        return Ok(());
    }
    cx.propose(TargetJobCommand::RecordTargetJobError { job, error }).await
}

/// Marks a chain as damaged, and schedules a full backup. Does nothing if the target belongs to another fleet.
pub async fn mark_chain_damaged(
    cx: &Context,
    repository: &mut BackupRepository,
    account: AccountId,
    chain: &str,
) -> Result<(), BackupError> {
    let mark_result = match claim_ownership(cx, repository).await {
        Err(BackupError::NotOwner(_)) => return Ok(()),
        Err(error) => Err(error),
        Ok(()) => repository.add_marker(account, chain, ChainMarker::Damaged).await,
    };
    schedule_replacement_backup(cx, account).await.and(mark_result)
}

/// Marks the backup of an account as unusable and makes the next one due now. Does nothing unless backups are enabled
/// for the account.
///
/// # Errors
/// Fails if the directory cannot be read or changed.
pub async fn schedule_replacement_backup(cx: &Context, account: AccountId) -> Result<(), BackupError> {
    let view = cx.directory.linearizable_view().await?;
    let is_backed_up = crate::transfers::backups::read::backup(&view, account)?
        .is_some_and(|record| !record.is_stopped)
        && read::account(&view, account)?.is_some();
    drop(view);

    if is_backed_up {
        cx.propose(BackupCommand::MarkBackupUnusable { account }).await?;
    }

    Ok(())
}

/// Returns the account's newest backup in the target. Also imports the restrictions that are stored with the backups,
/// because a recovered directory may not know about them. Fails if there is a damaged backup that may be newer.
pub async fn last_backup(
    cx: &Context,
    target: BackupTarget,
    account: AccountId,
) -> Result<Option<(BackupPoint, IndexFileSummary)>, BackupError> {
    let repository = BackupRepository::open(target, &cx.env).await?;
    import_restrictions(cx, &repository, account).await?;

    let LastBackup { newest_readable: readable_backup, unreadable_backup } = repository.last_backup(account).await?;
    unreadable_backup.map_or(Ok(readable_backup), |unreadable_backup| Err(unreadable_backup.index_file_error))
}

/// Merges the account's restrictions that are stored in the backup target into the directory, and returns them.
pub async fn import_restrictions(
    cx: &Context,
    repository: &BackupRepository,
    account: AccountId,
) -> Result<Restrictions, BackupError> {
    let mut target_restrictions = repository.load_restrictions(account, true).await?;

    // A purge that happened before directory format 13 is recorded only in the account's history in the backup target.
    let view = cx.directory.linearizable_view().await?;
    let is_deletion_known = target_restrictions
        .merge(&read::restrictions(&view, Some(account))?)
        .get(&Restriction::AccountDeletion)
        .is_some()
        || read::tombstones::account(&view, account)?.is_some();
    drop(view);
    if !is_deletion_known && let Some(purged_at) = repository.purged_at(account, Vec::new()).await? {
        target_restrictions.impose(Restriction::AccountDeletion, purged_at);
    }

    restrictions::merge_into_directory(&cx.directory, account, None, &target_restrictions).await?;
    Ok(target_restrictions)
}

/// Imposes again the restrictions that this fleet lifted only while testing a restore of another fleet's account.
/// Called before this fleet takes over that fleet's backup target, or restores the account again. An earlier restore
/// counts as a test if the account has since been removed from this fleet, or backed up by the other fleet.
pub async fn reimpose_restrictions_after_test_restore(
    cx: &Context,
    repository: &mut BackupRepository,
    account: AccountId,
) -> Result<(), BackupError> {
    let directory_restrictions = read::restrictions(&cx.directory.linearizable_view().await?, Some(account))?;
    let lifted = directory_restrictions.filter(|restriction, entry| {
        entry.is_lifted && !restriction.is_data_loss() && *restriction != Restriction::AccountDeletion
    });
    if lifted.is_empty() {
        return Ok(());
    }

    let LastBackup { newest_readable: readable_backup, unreadable_backup } = repository.last_backup(account).await?;
    let restored_at = read::account(&cx.directory.local_view(), account)?.map(|record| record.created_at);
    if unreadable_backup.is_none() && readable_backup.as_ref().is_some_and(|(point, _)| Some(point.at) <= restored_at) {
        return Ok(());
    }

    let target_restrictions = repository.load_restrictions(account, true).await?;
    let was_lifted = |restriction: &&Restriction| match restriction {
        // A `StillAllowedPart` restriction (the access that is left after a grant was narrowed) applies only if it is
        // at least as recent as the revocation of that grant.
        Restriction::StillAllowedPart { scope, revoked_grant, .. } if lifted.get(restriction).is_none() => {
            let grant = Restriction::RevokedGrant { scope: scope.clone(), description: revoked_grant.clone() };
            lifted.get(&grant).is_some() && target_restrictions.get(restriction) >= target_restrictions.get(&grant)
        }
        other => lifted.get(other).is_some(),
    };

    let mut restrictions_to_impose: Vec<_> = target_restrictions.imposed().filter(was_lifted).cloned().collect();
    if let Some((_, index_file_summary)) = readable_backup {
        let allowed_regions = target_restrictions.apply_to_regions(index_file_summary.regions);
        let added_regions =
            lifted.apply_to_regions(Vec::new()).into_iter().filter(|region| !allowed_regions.contains(region));
        restrictions_to_impose.extend(added_regions.map(Restriction::ForbiddenRegion));
    }

    if restrictions_to_impose.is_empty() {
        return Ok(());
    }

    match claim_ownership(cx, repository).await {
        Err(BackupError::NotOwner(_) | BackupError::Damaged { .. }) => {
            Ok(restrictions::impose(&cx.directory, account, restrictions_to_impose, cx.env.clock.wall_time()).await?)
        }
        result => result,
    }
}

/// Prevents the account's backups from being pruned if the last one may contain changes that the account has since lost
/// in a failover or recovery. This imposes a `NewerBackup` restriction, which lasts until an operator lifts it.
pub async fn retain_backup_if_ahead_of_account(
    cx: &Context,
    repository: &BackupRepository,
    account: AccountId,
) -> Result<(), BackupError> {
    let directory_restrictions = read::restrictions(&cx.directory.linearizable_view().await?, Some(account))?;
    let lost_changes = directory_restrictions
        .entries()
        .filter(|(restriction, _)| matches!(restriction, Restriction::LostChanges { .. }));
    let Some(last_loss_at) =
        lost_changes.filter(|(_, entry)| !entry.is_lifted).map(|(_, entry)| entry.imposed_at).max()
    else {
        return Ok(());
    };

    let LastBackup { newest_readable: readable_backup, unreadable_backup } = repository.last_backup(account).await?;
    let newer_backup_time = readable_backup
        .filter(|(point, index_file_summary)| {
            is_backup_ahead_of_account(&directory_restrictions, point.at, index_file_summary)
        })
        .map(|(point, _)| point.at);
    // Also retain a damaged backup from before the loss. Its change feed position is unknown, so it may contain the
    // lost changes, and its files may still be repaired.
    let unreadable_backup_time = unreadable_backup
        .map(|unreadable_backup| unreadable_backup.earliest_time)
        .filter(|since| *since <= last_loss_at);

    let newer_backup_restrictions =
        newer_backup_time.into_iter().chain(unreadable_backup_time).map(Restriction::NewerBackup);
    let new_restrictions = Vec::from_iter(
        newer_backup_restrictions.filter(|restriction| directory_restrictions.get(restriction).is_none()),
    );
    if !new_restrictions.is_empty() {
        restrictions::impose(&cx.directory, account, new_restrictions, cx.env.clock.wall_time()).await?;
    }
    Ok(())
}

/// Whether the backup taken at `at` contains changes that the account has since lost.
fn is_backup_ahead_of_account(
    directory_restrictions: &Restrictions,
    at: Timestamp,
    index_file_summary: &IndexFileSummary,
) -> bool {
    let later_restrictions = directory_restrictions.clone().filter(|_, entry| entry.imposed_at >= at);
    let may_have_lost_replicas = later_restrictions
        .imposed()
        .any(|restriction| matches!(restriction, Restriction::LostReplicas(since) if *since < at));
    later_restrictions.imposed().any(|restriction| match restriction {
        Restriction::LostChanges { cell: Some(cell), position } => {
            *cell == index_file_summary.cell && index_file_summary.next_feed_entry() > Some(*position)
        }
        Restriction::LostChanges { cell: None, .. } => may_have_lost_replicas,
        _ => false,
    })
}
