//! Selects the backup and the destination cell for a restore or drill, and records the operation in the directory.

pub mod history;
mod locks;
pub mod target;

use super::command::BackupCommand;
use crate::{
    accounts::plan::restrictions,
    context::Context,
    directory::{DirectoryError, command::Refusal, read, record::backups::RestoreRecord, rules::cell},
    http::error::Failure,
    limits::{
        LEFT_OUT_MAX,
        backups::{ACCOUNTS_PER_COMMAND, EPOCHS_SKIPPED},
    },
    placement::{plan::cells, rules::headroom},
    transfers::moves,
};
use bulkhead_api::{BackupPoint, BackupRestore, BeginBackupRestore, CellState, RestoreOutcome, Restored};
use bulkhead_model::{AccountId, CellId, Epoch, Timestamp, api::control_plane::Figures};
use bulkhead_moves::Presence;
use bulkhead_worker::backups::archive::{Archive, Survey};

/// The job that reads revocations from the backup target after a recovery.
pub const IMPORT_RESTRICTIONS_JOB: &str = "restrictions in backups";

/// # Errors
/// Says why the account cannot be restored in this way.
pub async fn begin(cx: &Context, id: AccountId, wanted: BeginBackupRestore) -> Result<(), Failure> {
    cx.relies_on_directory().await?;
    let BeginBackupRestore { at, mut what, skip_damaged, keep_locks } = wanted;
    let mut archive = archive(cx).await?;
    let known = check(cx, id, &what).await?;
    if keep_locks {
        locks::check(cx, id, &what).await?;
    }
    // Read before the target is, because a backup may finish meanwhile.
    let last = last_backup(cx, id).await?;
    let events = history::events(&cx.directory.view().await?, id)?;
    let Survey { stored, hiding: damage, .. } = archive.survey(id, events).await?;
    let missing =
        last.filter(|last| stored.points.iter().all(|point| (&point.chain, point.index) < (&last.chain, last.index)));
    let missing = missing.map(|last| format!("the backup taken at {} is missing from the target", cell::time(last.at)));
    // An older backup must not be taken in the place of one that cannot be read.
    if at.is_none()
        && let Some(why) = damage.map(|damage| damage.to_string()).or(missing)
    {
        target::back_up_now(cx, id).await?;
        return Err(Failure::conflict(format!(
            "{why}; run `bulkhead backup list {id}` and select another backup with --at"
        )));
    }
    let none = || {
        Failure::not_found(format!(
            "{} has no matching backup of account {id}; see `bulkhead backup list {id}`",
            archive.target.to
        ))
    };
    let point = latest(stored.points, at).ok_or_else(none)?;
    let copy = match &mut what {
        Restored::Objects { bucket, into, .. } => {
            if let Some(known) = known.filter(|_| bucket != into) {
                restrictions::pass_on_tag_changes(cx, id, &known.cell, bucket, into).await?;
            }
            None
        }
        Restored::Account { to } | Restored::Drill { to } => {
            let last = archive.chain(id, &point).await?.summaries.pop().map(|(last, _)| last).ok_or_else(none)?;
            let named = to.clone().or(archive.target.drill_cell.clone().filter(|_| known.is_some()));
            let saved = archive.restrictions(id, skip_damaged).await?;
            let regions = match &known {
                Some(known) => known.regions.clone(),
                None => {
                    Box::pin(target::undo_rehearsed_lifts(cx, &mut archive, id)).await?;
                    restrictions::import(&cx.directory, id, None, &saved).await?.regions(last.regions)
                }
            };
            let (cell, after) = choose(cx, (id, &point), named, &regions).await?;
            *to = Some(cell.clone());
            // An account that was purged must return at an epoch that its tombstone does not cover.
            let view = cx.directory.view().await?;
            let tombstone = read::tombstones::account(&view, id)?;
            let after = tombstone.map_or(after, |tombstone| after.max(tombstone.epoch));
            let after = after.max(read::moves::newest_copy_epoch(&view, id)?);
            // A drill must leave the cell able to take the account at its present epoch.
            Some((cell, known.map_or(Epoch(last.epoch.max(after).0 + EPOCHS_SKIPPED), |known| known.epoch)))
        }
    };
    let began = cx.env.clock.wall();
    let outcome = RestoreOutcome::default();
    let restore = BackupRestore { account_id: id, point, what, skip_damaged, began, ended: None, outcome };
    let command = if keep_locks {
        BackupCommand::BeginRestoreWithLocks(restore)
    } else {
        BackupCommand::BeginRestore { restore, copy }
    };
    Ok(propose(cx, command).await?)
}

/// The latest backup up to `at`. The order of chains counts, not that of dates: after a failover, an unreachable worker may complete a backup of the
/// deposed cell later than the first backup of the new cell.
fn latest(points: Vec<BackupPoint>, at: Option<Timestamp>) -> Option<BackupPoint> {
    let early_enough = points.into_iter().filter(|point| at.is_none_or(|at| point.at.seconds() <= at.seconds()));
    early_enough.max_by_key(|point| (point.chain.clone(), point.index))
}

/// The last backup that this fleet has written to its present target.
async fn last_backup(cx: &Context, id: AccountId) -> Result<Option<BackupPoint>, Failure> {
    let view = cx.directory.view().await?;
    let since = read::backups::plan(&view)?.since;
    let record = super::read::backup(&view, id)?;
    Ok(record.and_then(|record| record.backup.last).filter(|last| last.at >= since))
}

/// The account, if the restore needs it to exist.
async fn check(
    cx: &Context,
    id: AccountId,
    what: &Restored,
) -> Result<Option<crate::directory::record::Account>, Failure> {
    let view = cx.directory.view().await?;
    let known = read::account(&view, id)?;
    match (what, &known) {
        (Restored::Account { .. }, Some(known)) => Err(Failure::conflict(format!(
            "account {id} already exists in cell {}; use --bucket to restore objects into the account. If the cell is lost, write it off first",
            known.cell
        ))),
        (Restored::Account { .. }, None) => match read::written_off(&view, id)? {
            Some(lost) if read::cell(&view, &lost.cell)?.is_some_and(|cell| cell.state == CellState::Lost) => {
                Err(Failure::conflict(format!("cell {} is still being written off; try again in a moment", lost.cell)))
            }
            Some(_) | None => Ok(None),
        },
        (Restored::Objects { .. } | Restored::Drill { .. }, None) => Err(Refusal::NoSuchAccount(id).into()),
        (Restored::Objects { into, .. }, Some(_))
            if read::bucket(&view, into)?.is_none_or(|bucket| bucket.account != id) =>
        {
            Err(Failure::conflict(format!(
                "account {id} has no bucket {into}; create the bucket, or specify another one with --into"
            )))
        }
        (Restored::Objects { .. } | Restored::Drill { .. }, Some(_)) => Ok(known),
    }
}

/// Selects a cell with enough capacity and no data of the account. Also returns the account's last epoch in that cell. An explicitly requested cell
/// may be closed.
async fn choose(
    cx: &Context,
    (id, point): (AccountId, &BackupPoint),
    named: Option<CellId>,
    regions: &[String],
) -> Result<(CellId, Epoch), Failure> {
    let view = cx.directory.view().await?;
    let own = cx.provisioner.region();
    let all = read::cells(&view)?;
    let home = read::account(&view, id)?.map(|known| known.cell);
    if let Some(named) = named.as_ref().filter(|named| all.iter().all(|(cell, _)| cell != *named)) {
        return Err(Refusal::NoSuchCell(named.clone()).into());
    }
    cx.watch.recheck(&cx.cells, &all, |cell| named.as_ref().is_none_or(|named| named == cell)).await;
    // An account that names no regions stays in the one that it was in.
    let was_in = all.iter().find(|(cell, _)| *cell == point.cell).map(|(_, record)| record.region(own));
    let room = Figures { accounts: 1, bytes: point.bytes, objects: point.objects, requests: 0 };
    let running = read::backups::all_restoring(&view)?;
    let mut open = Vec::new();
    let mut left_out = Vec::new();
    for (cell, record) in
        all.iter().filter(|(cell, record)| named.as_ref().map_or(cell::is_routed(&record.state), |named| named == cell))
    {
        let region = record.region(own);
        let mut load = record.load(cx.watch.figures(cell, record));
        load.used = load.used.zip(expected(&running, cell), u64::saturating_add);
        // The account's original regions may no longer exist, so an explicitly requested cell overrides them.
        let is_own = regions.iter().any(|one| one == region)
            || regions.is_empty() && was_in.is_none_or(|was_in| was_in == region);
        let is_allowed = is_own || named.is_some() && home.is_none();
        let why = match () {
            () if !cell::is_routed(&record.state) => Some(format!("it is {}", cell::name(&record.state))),
            () if home.as_ref() == Some(cell) || read::moves::copy(&view, id, cell)?.is_some() => {
                Some("it already has the account or a copy of it".into())
            }
            () if read::moves::drain(&view, cell)?.is_some() || record.state == CellState::Draining => {
                Some("it is being drained".into())
            }
            () if !is_allowed => Some(format!("it is in {region}, which is not an allowed region for the account")),
            () if named.is_some() && home.is_some() => load.refuses(room),
            () => record.closed(cx.env.clock.wall()).or_else(|| load.refuses(room)),
        };
        match why.or_else(|| cells::down(cx, cell, record).map(|why| format!("it is down: {why}"))) {
            Some(why) => left_out.push(format!("cell {cell}: {why}")),
            None => open.push((cell.clone(), load)),
        }
    }
    drop(view);
    while !open.is_empty() {
        let loads: Vec<_> = open.iter().map(|(_, load)| *load).collect();
        let (cell, _) = open.swap_remove(headroom::choose(&loads, room).unwrap_or(0));
        match moves::plan::status(cx, &cell, id).await.map(|status| status.presence) {
            Ok(Presence::Absent { after }) => return Ok((cell, after)),
            Ok(presence) => left_out.push(format!("cell {cell}: {presence}")),
            Err(why) => left_out.push(why),
        }
    }
    left_out.truncate(LEFT_OUT_MAX);
    left_out.push("add a cell with `bulkhead cell stamp`".into());
    Err(Failure::conflict(format!("no cell can accept the restored account: {}", left_out.join("; "))))
}

/// The data that running restores will still add to a cell. Without this, concurrent restores would all choose the same cell.
fn expected(running: &[(AccountId, RestoreRecord)], cell: &CellId) -> Figures {
    let here = running.iter().filter(|(_, record)| record.copy.as_ref().is_some_and(|(to, _)| to == cell));
    here.fold(Figures::default(), |sum, (_, RestoreRecord { restore: BackupRestore { point, outcome, .. }, .. })| {
        let bytes = point.bytes.saturating_sub(outcome.bytes);
        let objects = point.objects.saturating_sub(outcome.objects);
        sum.zip(Figures { accounts: 1, bytes, objects, requests: 0 }, u64::saturating_add)
    })
}

pub(super) async fn archive(cx: &Context) -> Result<Archive, Failure> {
    let target = read::backups::plan(&cx.directory.view().await?)?.target;
    let none = || Failure::conflict("no backup target is set; see `bulkhead backup target --help`");
    Ok(Archive::open(target.ok_or_else(none)?, &cx.env).await?)
}

/// Schedules an immediate backup of each account.
pub async fn start(cx: &Context, accounts: &[AccountId]) -> Result<(), DirectoryError> {
    for some in accounts.chunks(ACCOUNTS_PER_COMMAND) {
        propose(cx, BackupCommand::StartBackups { accounts: some.to_vec() }).await?;
    }
    Ok(())
}

pub async fn propose(cx: &Context, command: BackupCommand) -> Result<(), DirectoryError> {
    cx.directory.propose(command).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_backup_in_a_replaced_chain_is_not_the_latest() {
        let points = [("1", 0, 1_000), ("1", 1, 9_000), ("2", 0, 5_000)].map(|(chain, index, at)| {
            let at = Timestamp(at);
            let cell = "c1".parse().expect("a label");
            BackupPoint { at, chain: chain.into(), index, cell, objects: 0, bytes: 0, written: 0 }
        });
        assert_eq!(latest(points.to_vec(), None).as_ref(), points.last());
        assert_eq!(latest(points.to_vec(), Some(Timestamp(2_000))).as_ref(), points.first());
    }
}
