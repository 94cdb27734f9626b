//! Selects the backup and the destination cell for a restore or a drill (a test restore), and records the operation in
//! the directory.

pub mod claims;
pub mod drill_cell;
pub mod drill_room;
pub mod expiry;
pub mod history;
pub mod older_copy;
pub mod target;
pub mod target_check;

use super::command::BackupCommand;
use crate::{
    accounts::plan::restrictions,
    context::Context,
    directory::{
        DirectoryError,
        command::Rejection,
        read,
        record::{Account, backups::RestoreRecord},
        rules::{
            cell,
            standalone::{self, ROOT_ACCOUNT_NAME},
        },
    },
    http::error::HttpError,
    limits::{
        EXCLUSION_REASONS_LISTED_MAX,
        backups::{BACKUP_ACCOUNTS_PER_COMMAND, EPOCHS_SKIPPED_ON_RESTORE},
    },
    placement::{plan::cells, rules::headroom},
    transfers::moves,
};
use bulkhead_api::{BackupPoint, BackupRestore, BackupRestoreRequest, CellState, RestoreKind, RestoreOutcome};
use bulkhead_model::{AccountId, CellId, Epoch, Timestamp, api::control_plane::ResourceAmounts};
use bulkhead_transfer::AccountPresence;
use bulkhead_worker::backups::repository::{BackupListing, BackupRepository};
use drill_cell::DrillCell;

/// The name of the job that imports restrictions from the backup target after a recovery.
pub const IMPORT_RESTRICTIONS_JOB_NAME: &str = "restrictions in backups";

/// Validates a restore or drill, and records it in the directory.
///
/// # Errors
/// Fails with the reason if the account cannot be restored as requested.
pub async fn start_restore(cx: &Context, id: AccountId, request: BackupRestoreRequest) -> Result<(), HttpError> {
    cx.require_directory_not_on_hold().await?;
    let BackupRestoreRequest { at, mut kind, skip_damaged, keep_locks } = request;
    let mut repository = open_repository(cx).await?;
    let account = check_preconditions(cx, id, &kind).await?;
    let keep_locks = matches!(kind, RestoreKind::Objects { .. }) && keep_locks != Some(false);

    // Read the last recorded backup from the directory before listing the backup target. In the opposite order, a
    // backup that finished in between would appear to be missing from the target.
    let last_recorded_backup = last_recorded_backup_point(cx, id).await?;
    let events = history::history_events(&cx.directory.linearizable_view().await?, id)?;
    let BackupListing { backups: stored_backups, unreadable_backup_error, .. } =
        repository.list_backups(id, events).await?;
    let missing_backup = last_recorded_backup.filter(|last| {
        stored_backups.points.iter().all(|backup_point| {
            (&backup_point.chain, backup_point.last_index_number) < (&last.chain, last.last_index_number)
        })
    });
    let missing_reason = missing_backup
        .map(|last| format!("the backup taken at {} is missing from the target", cell::format_time(last.at)));

    // Do not silently use an older backup in place of one that cannot be read.
    if at.is_none()
        && let Some(reason) = unreadable_backup_error
            .map(|unreadable_backup_error| unreadable_backup_error.to_string())
            .or(missing_reason)
    {
        target::schedule_replacement_backup(cx, id).await?;
        return Err(HttpError::conflict(format!(
            "{reason}; run `bulkhead backup list {id}` and select another backup with --at"
        )));
    }

    let not_found_error = || {
        HttpError::not_found(format!(
            "{} has no matching backup of account {id}; see `bulkhead backup list {id}`",
            repository.target.location
        ))
    };

    let backup_point = latest_backup_point(stored_backups.points, at).ok_or_else(not_found_error)?;
    let mut temporary_cell = None;
    let destination_copy = match &mut kind {
        RestoreKind::Objects { bucket, destination_bucket, .. } => {
            if let Some(account) = account.filter(|_| bucket != destination_bucket) {
                restrictions::extend_tag_restrictions(cx, id, &account.cell, bucket, destination_bucket).await?;
            }
            None
        }
        RestoreKind::Account { to } | RestoreKind::Drill { to } => {
            let last_index_file_summary = repository
                .load_chain(id, &backup_point)
                .await?
                .index_file_summaries
                .pop()
                .map(|(last_index_file_summary, _)| last_index_file_summary)
                .ok_or_else(not_found_error)?;

            let requested_cell = to.clone().or(repository.target.drill_cell.clone().filter(|_| account.is_some()));
            let saved_restrictions = repository.load_restrictions(id, skip_damaged).await?;
            let regions = match &account {
                Some(account) => account.allowed_regions.clone(),
                None => {
                    check_root_account_absent(cx, last_index_file_summary.account_name.as_deref())?;
                    Box::pin(target::reimpose_restrictions_after_test_restore(cx, &mut repository, id)).await?;
                    restrictions::merge_into_directory(&cx.directory, id, None, &saved_restrictions)
                        .await?
                        .apply_to_regions(last_index_file_summary.regions)
                }
            };

            let destination =
                Box::pin(choose_destination(cx, (id, &backup_point), requested_cell, &regions, account.as_ref()))
                    .await?;
            match destination {
                Some(Destination { cell, last_epoch, new_cell }) => {
                    temporary_cell = new_cell;
                    *to = Some(cell.clone());
                    let last_epoch = last_epoch.max(last_index_file_summary.epoch);
                    Some((cell, choose_copy_epoch(cx, id, account.as_ref(), last_epoch).await?))
                }
                None => None,
            }
        }
    };

    let started_at = cx.env.clock.wall_time();
    let outcome = RestoreOutcome::default();
    let restore =
        BackupRestore { account_id: id, backup_point, kind, skip_damaged, started_at, finished_at: None, outcome };
    let command = match (temporary_cell, destination_copy) {
        (Some(cell), Some((_, copy_epoch))) => {
            let cell = Box::new(cell.store_blueprint(cx).await?);
            BackupCommand::BeginDrillInTemporaryCell { restore, copy_epoch, cell }
        }
        _ if keep_locks => BackupCommand::BeginRestoreWithLocks(restore),
        (_, destination) => BackupCommand::BeginRestore { restore, destination },
    };

    Ok(cx.propose(command).await?)
}

/// Fails if the backup is of a root account, and this standalone server has created its own. That account has the same
/// email address and usually the same access key, which the restore would notice only after copying all data.
fn check_root_account_absent(cx: &Context, restored_name: Option<&str>) -> Result<(), HttpError> {
    if restored_name != Some(ROOT_ACCOUNT_NAME) || !standalone::is_only_cell(cx.directory.local_cells()?.values()) {
        return Ok(());
    }

    let mut has_root_account = false;
    read::for_each_account(&cx.directory.local_view(), |_, account| {
        has_root_account |= account.display_name == ROOT_ACCOUNT_NAME;
    })?;

    if has_root_account {
        return Err(HttpError::conflict(
            "this server has its own root account, which `bulkhead backup restore --all` replaces only while it is \
             unused; restore into an empty directory with `bulkhead server DIR --restore RECOVERY_FILE`",
        ));
    }
    Ok(())
}

/// Returns the epoch of a restored copy. `last_epoch` is the highest epoch in the backup and in the destination cell.
async fn choose_copy_epoch(
    cx: &Context,
    id: AccountId,
    account: Option<&Account>,
    last_epoch: Epoch,
) -> Result<Epoch, HttpError> {
    // A purged account must be restored at a higher epoch than that of its tombstone.
    let view = cx.directory.linearizable_view().await?;
    let tombstone = read::tombstones::account(&view, id)?;
    let last_epoch = tombstone.map_or(last_epoch, |tombstone| last_epoch.max(tombstone.epoch));
    let last_epoch = last_epoch.max(read::moves::highest_copy_start_epoch(&view, id)?);

    // A drill uses the account's current epoch, so that the cell can still accept a later move of the account. A real
    // restore skips ahead to an epoch that no earlier copy can have.
    Ok(account.map_or(Epoch(last_epoch.0 + EPOCHS_SKIPPED_ON_RESTORE), |account| account.epoch))
}

/// The cell that receives a restored copy.
struct Destination {
    cell: CellId,
    /// The account's last epoch in that cell.
    last_epoch: Epoch,
    /// Set if the cell must first be created.
    new_cell: Option<DrillCell>,
}

/// Selects the cell for a restored copy. For a drill, `account` is the account's record, and a temporary cell is the
/// last resort. A standalone server cannot stamp one, so `None` is returned, and the drill only reads the backup back.
async fn choose_destination(
    cx: &Context,
    (id, backup_point): (AccountId, &BackupPoint),
    requested_cell: Option<CellId>,
    regions: &[String],
    account: Option<&Account>,
) -> Result<Option<Destination>, HttpError> {
    let current_cell = account.map(|account| cx.directory.local_cell(&account.cell)).transpose()?.flatten();
    let may_only_read_back = requested_cell.is_none() && current_cell.is_some_and(|record| record.is_standalone());
    let hosts = cx.provisioner.host_provisioner().filter(|_| requested_cell.is_none());
    let existing_cell = choose_cell(cx, (id, backup_point), requested_cell, regions).await?;
    match (existing_cell, hosts.zip(account)) {
        (Ok((cell, last_epoch)), _) => Ok(Some(Destination { cell, last_epoch, new_cell: None })),
        (Err(_), _) if may_only_read_back => Ok(None),
        (Err(_), Some((hosts, account))) => {
            let new_cell = DrillCell::plan(cx, hosts, account, backup_point).await?;
            Ok(Some(Destination { cell: new_cell.id.clone(), last_epoch: Epoch(0), new_cell: Some(new_cell) }))
        }
        (Err(reasons), None) => Err(HttpError::conflict(format!("the account cannot be restored: {reasons}"))),
    }
}

/// Returns whether a cell is known to have room for a drill of this backup.
pub async fn has_room_for_drill(cx: &Context, id: AccountId, point: &BackupPoint, drill_cell: Option<CellId>) -> bool {
    let account = read::account(&cx.directory.local_view(), id);
    let Ok(Some(account)) = account else { return false };
    Box::pin(choose_destination(cx, (id, point), drill_cell, &account.allowed_regions, Some(&account))).await.is_ok()
}

/// Returns the latest backup that was taken at or before `at`. Backups are ordered by chain, not by time, because after
/// a failover a worker that the control plane cannot reach may finish a backup of the deposed cell after the new cell's
/// first backup. A backup that a clock that was ahead has dated is selected by exactly that date.
fn latest_backup_point(mut points: Vec<BackupPoint>, at: Option<Timestamp>) -> Option<BackupPoint> {
    points.retain(|point| at.is_none_or(|at| point.at.unix_seconds() <= at.unix_seconds()));
    points.sort_by_key(|point| (point.chain.clone(), point.last_index_number));
    let latest = points.pop()?;

    let has_requested_date = |point: &BackupPoint| at.is_some_and(|at| point.at.unix_seconds() == at.unix_seconds());
    let misdated = points
        .into_iter()
        .rfind(|point| has_requested_date(point) && bulkhead_model::clock::is_far_ahead(point.at, latest.at));
    Some(misdated.unwrap_or(latest))
}

/// Returns the last backup that this fleet has written to its current target.
async fn last_recorded_backup_point(cx: &Context, id: AccountId) -> Result<Option<BackupPoint>, HttpError> {
    let view = cx.directory.linearizable_view().await?;
    let target_set_at = read::backups::backup_config(&view)?.target_set_at;
    let record = super::read::backup(&view, id)?;
    Ok(record.and_then(|record| record.backup.last_backup).filter(|last| last.at >= target_set_at))
}

/// Checks that the restore is possible. Returns the account's record if the restore needs the account to exist.
async fn check_preconditions(cx: &Context, id: AccountId, kind: &RestoreKind) -> Result<Option<Account>, HttpError> {
    let view = cx.directory.linearizable_view().await?;
    let account = read::account(&view, id)?;
    match (kind, &account) {
        (RestoreKind::Account { .. }, Some(account)) => Err(HttpError::conflict(format!(
            "account {id} already exists in cell {}; use --bucket to restore objects into the account. If the cell is \
             lost, write it off first",
            account.cell
        ))),
        (RestoreKind::Account { .. }, None) => match read::written_off_account(&view, id)? {
            Some(write_off)
                if read::cell(&view, &write_off.cell)?.is_some_and(|cell| cell.state == CellState::Lost) =>
            {
                Err(HttpError::conflict(format!(
                    "cell {} is still being written off; try again in a moment",
                    write_off.cell
                )))
            }
            Some(_) | None => Ok(None),
        },
        (RestoreKind::Objects { .. } | RestoreKind::Drill { .. }, None) => Err(Rejection::NoSuchAccount(id).into()),
        (RestoreKind::Objects { destination_bucket, .. }, Some(_))
            if read::bucket(&view, destination_bucket)?.is_none_or(|bucket| bucket.account != id) =>
        {
            Err(HttpError::conflict(format!(
                "account {id} has no bucket {destination_bucket}; create the bucket, or specify another one with --into"
            )))
        }
        (RestoreKind::Objects { .. } | RestoreKind::Drill { .. }, Some(_)) => Ok(account),
    }
}

/// Selects a cell that has enough capacity and none of the account's data. Also returns the account's last epoch in
/// that cell. A cell is accepted for a drill even if it is closed, provided that it was explicitly requested.
/// If no cell qualifies, the inner error lists the reasons.
async fn choose_cell(
    cx: &Context,
    (id, backup_point): (AccountId, &BackupPoint),
    requested_cell: Option<CellId>,
    regions: &[String],
) -> Result<Result<(CellId, Epoch), String>, HttpError> {
    let view = cx.directory.linearizable_view().await?;
    let default_region = cx.provisioner.default_region();
    let all_cells = read::cells(&view)?;
    let current_cell = read::account(&view, id)?.map(|account| account.cell);
    if let Some(requested_cell) =
        requested_cell.as_ref().filter(|requested_cell| all_cells.iter().all(|(cell, _)| cell != *requested_cell))
    {
        return Err(Rejection::NoSuchCell(requested_cell.clone()).into());
    }

    cx.cell_monitor
        .recheck_down_cells(&cx.cell_admin, &all_cells, |cell| {
            requested_cell.as_ref().is_none_or(|requested_cell| requested_cell == cell)
        })
        .await;

    // An account without a list of allowed regions stays in its original region.
    let original_region = all_cells
        .iter()
        .find(|(cell, _)| *cell == backup_point.cell)
        .map(|(_, record)| record.region_or(default_region));
    let required =
        ResourceAmounts { accounts: 1, bytes: backup_point.bytes, objects: backup_point.objects, requests: 0 };
    let running_restores = read::backups::running_restores(&view)?;
    let mut candidates = Vec::new();
    let mut rejection_reasons = Vec::new();

    for (cell, record) in all_cells.iter().filter(|(cell, record)| {
        requested_cell.as_ref().map_or(cell::is_routed(&record.state), |requested_cell| requested_cell == cell)
    }) {
        let region = record.region_or(default_region);
        let mut usage = record.capacity_usage(cx.cell_monitor.used_capacity(cell, record));
        usage.used = usage.used.zip_with(pending_restore_usage(&running_restores, cell), u64::saturating_add);

        // The account's original regions may no longer exist, so an explicitly requested cell overrides them.
        let is_account_region = regions.iter().any(|allowed_region| allowed_region == region)
            || regions.is_empty() && original_region.is_none_or(|original_region| original_region == region);
        let is_allowed = is_account_region || requested_cell.is_some() && current_cell.is_none();
        let standalone_reason = cells::standalone_reason(cx, record).filter(|_| requested_cell.is_none());
        let reason = match () {
            () if standalone_reason.is_some() => standalone_reason,
            () if !cell::is_routed(&record.state) => Some(format!("it is {}", cell::state_name(&record.state))),
            () if current_cell.as_ref() == Some(cell) || read::moves::account_copy(&view, id, cell)?.is_some() => {
                Some("it already has the account or a copy of it".into())
            }
            () if read::moves::drain(&view, cell)?.is_some() || record.state == CellState::Draining => {
                Some("it is being drained".into())
            }
            () if !is_allowed => Some(format!("it is in {region}, which is not an allowed region for the account")),
            () if requested_cell.is_some() && current_cell.is_some() => usage.rejection_reason(required),
            () => record.closed_reason(cx.env.clock.wall_time()).or_else(|| usage.rejection_reason(required)),
        };

        match reason.or_else(|| cells::down_reason(cx, cell, record).map(|reason| format!("it is down: {reason}"))) {
            Some(reason) => rejection_reasons.push(format!("cell {cell}: {reason}")),
            None => candidates.push((cell.clone(), usage)),
        }
    }

    drop(view);
    while !candidates.is_empty() {
        let usages: Vec<_> = candidates.iter().map(|(_, usage)| *usage).collect();
        let (cell, _) = candidates.swap_remove(headroom::choose_cell(&usages, required).unwrap_or(0));
        match moves::plan::fetch_account_status(cx, &cell, id).await.map(|status| status.presence) {
            Ok(AccountPresence::Absent { last_epoch }) => return Ok(Ok((cell, last_epoch))),
            Ok(presence) => rejection_reasons.push(format!("cell {cell}: {presence}")),
            Err(reason) => rejection_reasons.push(reason),
        }
    }

    rejection_reasons.truncate(EXCLUSION_REASONS_LISTED_MAX);
    rejection_reasons.push("add a cell with `bulkhead cell stamp`".into());
    Ok(Err(rejection_reasons.join("; ")))
}

/// Returns the capacity that running restores will still use in a cell. If it were not counted, concurrent restores
/// would all choose the same cell.
fn pending_restore_usage(running_restores: &[(AccountId, RestoreRecord)], cell: &CellId) -> ResourceAmounts {
    let restores_to_cell =
        running_restores.iter().filter(|(_, record)| record.destination.as_ref().is_some_and(|(to, _)| to == cell));
    restores_to_cell.fold(
        ResourceAmounts::default(),
        |sum, (_, RestoreRecord { restore: BackupRestore { backup_point, outcome, .. }, .. })| {
            let bytes = backup_point.bytes.saturating_sub(outcome.bytes);
            let objects = backup_point.objects.saturating_sub(outcome.objects);
            sum.zip_with(ResourceAmounts { accounts: 1, bytes, objects, requests: 0 }, u64::saturating_add)
        },
    )
}

pub async fn open_repository(cx: &Context) -> Result<BackupRepository, HttpError> {
    let target = read::backups::backup_config(&cx.directory.linearizable_view().await?)?.target;
    let no_target_error = || HttpError::conflict("no backup target is set; see `bulkhead backup target --help`");
    Ok(BackupRepository::open(target.ok_or_else(no_target_error)?, &cx.env).await?)
}

/// Enables scheduled backups of each account, and makes the first one due now.
pub async fn start_backups(cx: &Context, accounts: &[AccountId]) -> Result<(), DirectoryError> {
    for batch in accounts.chunks(BACKUP_ACCOUNTS_PER_COMMAND) {
        cx.propose(BackupCommand::StartBackups { accounts: batch.to_vec() }).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_backup_in_replaced_chain_is_not_the_latest() {
        let points = [("1", 0, 1_000), ("1", 1, 9_000), ("2", 0, 5_000)].map(|(chain, last_index_number, at)| {
            let at = Timestamp(at);
            let cell = "c1".parse().expect("a valid name");
            BackupPoint { at, chain: chain.into(), last_index_number, cell, objects: 0, bytes: 0, written_bytes: 0 }
        });
        assert_eq!(latest_backup_point(points.to_vec(), None).as_ref(), points.last());
        assert_eq!(latest_backup_point(points.to_vec(), Some(Timestamp(2_000))).as_ref(), points.first());

        let mut points = points;
        points[1].at = Timestamp(90_000_000);
        assert_eq!(latest_backup_point(points.to_vec(), Some(points[1].at)).as_ref(), points.get(1));
        assert_eq!(latest_backup_point(points.to_vec(), Some(Timestamp(91_000_000))).as_ref(), points.last());
    }
}
