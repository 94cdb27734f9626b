//! Updates the backup target from the directory: claims ownership and marks damaged chains.

use super::propose;
use crate::{
    accounts::plan::restrictions,
    cell_client::CellError,
    context::Context,
    directory::{DirectoryError, format::V12, read},
    transfers::backups::command::BackupCommand,
};
use bulkhead_api::{BackupPoint, BackupTarget};
use bulkhead_model::{
    AccountId, CellId, FleetId, Timestamp,
    restrictions::{Restrictions, Subject},
};
use bulkhead_replica::Reader;
use bulkhead_worker::backups::archive::{Archive, BackupError, LastBackup, Note, Summary};
use serde::Deserialize;

/// # Errors
/// When the directory cannot be read, or has no fleet id yet.
pub fn fleet(view: &dyn Reader) -> Result<FleetId, BackupError> {
    let fleet = read::fleet(view)?.map(|fleet| fleet.id);
    fleet.ok_or_else(|| BackupError::Unavailable("the fleet id has not been created yet; try again in a moment".into()))
}

/// The part of a cell's recovery notes that describes the target.
#[derive(Default, Deserialize)]
#[serde(default)]
struct NotedTarget {
    backup_target: Option<BackupTarget>,
    backup_target_since: Timestamp,
}

/// The backup target. A directory on hold has not yet taken over a later one, so `cell` is asked for it.
pub async fn current(cx: &Context, cell: &CellId) -> Result<Option<BackupTarget>, CellError> {
    let view = cx.directory.view().await?;
    let plan = read::backups::plan(&view).map_err(DirectoryError::from)?;
    if !read::is_on_hold(&view).map_err(DirectoryError::from)? {
        return Ok(plan.target);
    }
    let changed = read::backups::target_changed(&view).map_err(DirectoryError::from)?;
    drop(view);

    let Some(notes) = cx.cells.held_configuration(cell).await?.notes else { return Ok(plan.target) };
    let noted: NotedTarget = serde_json::from_str(&notes)
        .inspect_err(|error| tracing::warn!(%cell, %error, "cannot parse the cell's recovery notes"))
        .unwrap_or_default();
    let is_later = plan.target.is_none() || changed < noted.backup_target_since;
    Ok(noted.backup_target.filter(|_| is_later).or(plan.target))
}

/// Makes the archive writable.
///
/// # Errors
/// [`BackupError::ReadOnly`] if the target belongs to another fleet.
pub async fn claim(cx: &Context, archive: &mut Archive) -> Result<(), BackupError> {
    let view = cx.directory.view().await?;
    let fleet = fleet(&view)?;
    let since = read::backups::plan(&view)?.since;
    drop(view);
    let has_backups = || {
        let all = crate::transfers::backups::read::all(&cx.directory.local_view())?;
        Ok(all.iter().any(|(_, record)| record.backup.last.as_ref().is_some_and(|last| last.at >= since)))
    };
    archive.claim(fleet, since, has_backups).await
}

/// Marks a chain as damaged, and has a full backup made. Does nothing in the target of another fleet.
pub async fn end_chain(
    cx: &Context,
    archive: &mut Archive,
    account: AccountId,
    chain: &str,
) -> Result<(), BackupError> {
    let marked = match claim(cx, archive).await {
        Err(BackupError::ReadOnly(_)) => return Ok(()),
        Err(error) => Err(error),
        Ok(()) => archive.note(account, chain, Note::Damaged).await,
    };
    back_up_now(cx, account).await.and(marked)
}

/// Marks the backup of an account as unusable and makes the next one due now, if the account is backed up.
///
/// # Errors
/// When the directory cannot be read or changed.
pub async fn back_up_now(cx: &Context, account: AccountId) -> Result<(), BackupError> {
    let view = cx.directory.view().await?;
    let is_backed_up = crate::transfers::backups::read::backup(&view, account)?
        .is_some_and(|record| !record.is_stopped)
        && read::account(&view, account)?.is_some();
    drop(view);
    if is_backed_up {
        let command = if cx.directory.replica().version() >= V12 {
            BackupCommand::ReplaceBackup { account }
        } else {
            BackupCommand::StartBackups { accounts: vec![account] }
        };
        propose(cx, command).await?;
    }
    Ok(())
}

/// The newest backup in the target. A recovered directory may know neither of it nor of its restrictions, so those are
/// imported. Fails if damage may hide a newer backup.
pub async fn last_backup(
    cx: &Context,
    target: BackupTarget,
    account: AccountId,
) -> Result<Option<(BackupPoint, Summary)>, BackupError> {
    let archive = Archive::open(target, &cx.env).await?;
    import_restrictions(cx, &archive, account).await?;

    let LastBackup { readable, hidden } = archive.last_backup(account).await?;
    hidden.map_or(Ok(readable), |hidden| Err(hidden.damage))
}

/// Merges the target's restrictions of an account into the directory, and returns them.
pub async fn import_restrictions(
    cx: &Context,
    archive: &Archive,
    account: AccountId,
) -> Result<Restrictions, BackupError> {
    let mut stored = archive.restrictions(account, true).await?;

    // A purge from before directory format 13 is recorded only in the account's history.
    let view = cx.directory.view().await?;
    let is_deletion_known = stored.merge(&read::restrictions(&view, Some(account))?).get(&Subject::Deletion).is_some()
        || read::tombstones::account(&view, account)?.is_some();
    drop(view);
    if !is_deletion_known && let Some(at) = archive.purged_at(account, Vec::new()).await? {
        stored.impose(Subject::Deletion, at);
    }

    restrictions::import(&cx.directory, account, None, &stored).await?;
    Ok(stored)
}

/// Imposes the restrictions in another fleet's target again that were lifted here during a rehearsal. A restore was a
/// rehearsal if the account has since been removed here, or backed up there.
pub async fn undo_rehearsed_lifts(cx: &Context, archive: &mut Archive, account: AccountId) -> Result<(), BackupError> {
    let known = read::restrictions(&cx.directory.view().await?, Some(account))?;
    let lifted = known.filter(|subject, entry| entry.is_lifted && !subject.is_loss() && *subject != Subject::Deletion);
    if lifted.is_empty() {
        return Ok(());
    }

    let LastBackup { readable, hidden } = archive.last_backup(account).await?;
    let restored_at = read::account(&cx.directory.local_view(), account)?.map(|record| record.created);
    if hidden.is_none() && readable.as_ref().is_some_and(|(point, _)| Some(point.at) <= restored_at) {
        return Ok(());
    }

    let stored = archive.restrictions(account, true).await?;
    let was_lifted = |subject: &&Subject| match subject {
        // A remainder counts only if it is as recent as its withdrawal.
        Subject::Remainder { scope, withdrawn, .. } if lifted.get(subject).is_none() => {
            let grant = Subject::Grant { scope: scope.clone(), what: withdrawn.clone() };
            lifted.get(&grant).is_some() && stored.get(subject) >= stored.get(&grant)
        }
        other => lifted.get(other).is_some(),
    };
    let mut subjects: Vec<_> = stored.imposed().filter(was_lifted).cloned().collect();
    if let Some((_, summary)) = readable {
        let allowed = stored.regions(summary.regions);
        let added = lifted.regions(Vec::new()).into_iter().filter(|region| !allowed.contains(region));
        subjects.extend(added.map(Subject::Region));
    }
    if subjects.is_empty() {
        return Ok(());
    }

    match claim(cx, archive).await {
        Err(BackupError::ReadOnly(_) | BackupError::Damaged { .. }) => {
            Ok(restrictions::impose(&cx.directory, account, subjects, cx.env.clock.wall()).await?)
        }
        owned => owned,
    }
}

/// If the last backup may have changes that the account has lost since, keeps that backup until an operator confirms.
pub async fn keep_newer_backup(cx: &Context, archive: &Archive, account: AccountId) -> Result<(), BackupError> {
    let known = read::restrictions(&cx.directory.view().await?, Some(account))?;
    let lost_changes = known.entries().filter(|(subject, _)| matches!(subject, Subject::LostChanges { .. }));
    let Some(last_loss) = lost_changes.filter(|(_, entry)| !entry.is_lifted).map(|(_, entry)| entry.imposed).max()
    else {
        return Ok(());
    };

    let LastBackup { readable, hidden } = archive.last_backup(account).await?;
    let newer = readable.filter(|(point, summary)| is_newer(&known, point.at, summary)).map(|(point, _)| point.at);
    // The position of a damaged backup is unknown, and its files may still be repaired.
    let unknown = hidden.map(|hidden| hidden.since).filter(|since| *since <= last_loss);

    let subjects = newer.into_iter().chain(unknown).map(Subject::NewerBackup);
    let unreported = Vec::from_iter(subjects.filter(|subject| known.get(subject).is_none()));
    if !unreported.is_empty() {
        restrictions::impose(&cx.directory, account, unreported, cx.env.clock.wall()).await?;
    }
    Ok(())
}

/// Whether the backup of the time `at` has changes that the account has lost since.
fn is_newer(known: &Restrictions, at: Timestamp, summary: &Summary) -> bool {
    let later = known.clone().filter(|_, entry| entry.imposed >= at);
    let is_in_gap = later.imposed().any(|subject| matches!(subject, Subject::LostReplicas(since) if *since < at));
    later.imposed().any(|subject| match subject {
        Subject::LostChanges { cell: Some(cell), position } => {
            *cell == summary.cell && summary.read_to() > Some(*position)
        }
        Subject::LostChanges { cell: None, .. } => is_in_gap,
        _ => false,
    })
}
