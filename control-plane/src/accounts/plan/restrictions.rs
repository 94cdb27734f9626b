//! Exchanges an account's restrictions between the directory and cells.

use crate::{
    accounts::command::MergeRestrictions,
    cell_client::{CellError, Cells},
    context::Context,
    directory::{Directory, DirectoryError, format::V13, read},
};
use bulkhead_model::{
    AccountId, CellId, Epoch, Timestamp,
    restrictions::{Entry, Restrictions, Subject},
    tombstone::{Deleted, Tombstone},
};

/// Merges the restrictions that were found in the cell `source` or in a backup, and returns all that are known.
pub async fn import(
    directory: &Directory,
    account: AccountId,
    source: Option<&CellId>,
    found: &Restrictions,
) -> Result<Restrictions, DirectoryError> {
    let view = directory.view().await?;
    let known = read::restrictions(&view, Some(account))?;
    let is_home = read::account(&view, account)?.is_some_and(|record| Some(&record.cell) == source);
    drop(view);

    // Even without new entries, the account's record may have come from an older state.
    let merged = known.merge(found);
    if !merged.is_empty() && directory.replica().version() >= V13 {
        let restrictions = found.newer_than(&known);
        let needs_delivery = if is_home { merged != *found } else { !restrictions.is_empty() };
        directory.propose(MergeRestrictions { account: Some(account), restrictions, needs_delivery }).await?;
    }
    Ok(merged)
}

/// Records restrictions that follow from no change of the directory's records.
pub async fn impose(
    directory: &Directory,
    account: AccountId,
    subjects: Vec<Subject>,
    now: Timestamp,
) -> Result<(), DirectoryError> {
    let mut entries = Restrictions::default();
    subjects.into_iter().for_each(|subject| entries.impose(subject, now));
    import(directory, account, None, &entries).await.map(drop)
}

/// Lets an account serve requests again that an operator brings back although it is known to have been deleted.
pub async fn lift_deletion(directory: &Directory, account: AccountId) -> Result<(), DirectoryError> {
    let mut restrictions = read::restrictions(&directory.view().await?, Some(account))?;
    restrictions.lift(Subject::Deletion);
    import(directory, account, None, &restrictions).await.map(drop)
}

/// Suspends the accounts that have failed over because the directory lacked their tombstones. A cell keeps no
/// restrictions of a purged account.
pub async fn suspend_purged_accounts(
    directory: &Directory,
    tombstones: &[Tombstone],
    now: Timestamp,
) -> Result<(), DirectoryError> {
    for tombstone in tombstones.iter().filter(|tombstone| tombstone.what == Deleted::Account) {
        let Tombstone { account, epoch, .. } = *tombstone;
        let view = directory.view().await?;
        let is_known = read::tombstones::account(&view, account)?.is_some_and(|known| known.epoch >= epoch);
        let is_served = read::account(&view, account)?.is_some_and(|known| known.epoch > epoch);
        let has_failed_over = read::moves::failovers(&view, account)?.iter().any(|(_, one)| one.epoch >= epoch);
        drop(view);

        if !is_known && is_served && has_failed_over {
            impose(directory, account, vec![Subject::Deletion], now).await?;
            directory.add_tombstones(vec![tombstone.clone()]).await?;
        }
    }
    Ok(())
}

/// Gives the directory and the account's own cell the entries that only the other has.
pub async fn synchronize(
    directory: &Directory,
    cells: &Cells,
    account: AccountId,
    home: &CellId,
) -> Result<(), CellError> {
    let held = cells.restrictions(home, account).await?;
    let merged = import(directory, account, Some(home), &held).await?;
    if merged != held {
        cells.merge_restrictions(home, account, &merged).await?;
    }
    Ok(())
}

/// The entries of another cell that the account's own cell has neither `applied` nor room for. A deposed cell that was
/// cut off may have imposed some after the failover, and those count as imposed just before it.
fn dropped(held: &Restrictions, applied: &Restrictions, is_deposed: bool) -> Restrictions {
    let losses = applied.entries().filter(|(subject, _)| matches!(subject, Subject::LostReplicas(_)));
    let last_loss = losses.map(|(_, entry)| entry.imposed).max().filter(|_| is_deposed);

    let backdated = held.entries().map(|(subject, entry)| {
        let imposed = last_loss.map_or(entry.imposed, |loss| loss.min(entry.imposed));
        (subject.clone(), Entry { imposed, ..*entry })
    });
    Restrictions::from(Vec::from_iter(backdated)).unknown_to(applied)
}

/// Saves the restrictions that any cell has of an account, and passes them on to the account's own cell.
pub async fn collect(
    directory: &Directory,
    cells: &Cells,
    account: AccountId,
    cell: &CellId,
    is_deposed: bool,
) -> Result<(), CellError> {
    let held = cells.restrictions(cell, account).await?;
    let merged = import(directory, account, Some(cell), &held).await?;
    let record = read::account(&directory.view().await?, account).map_err(DirectoryError::from)?;
    if let Some(record) = record.filter(|record| record.cell != *cell && !merged.is_empty()) {
        cells.merge_restrictions(&record.cell, account, &merged).await?;
        // A cell cannot take them during a move or before its upgrade. `cell` then reports them again.
        let applied = cells.restrictions(&record.cell, account).await?;
        if !merged.newer_than(&applied).is_empty() {
            return Ok(());
        }

        // A full record drops old entries, but the account's rows must still comply with them.
        let dropped = dropped(&held, &applied, is_deposed);
        if !dropped.is_empty() {
            cells.merge_restrictions(&record.cell, account, &dropped).await?;
        }
    }

    // This tells the cell that the directory has them.
    if directory.replica().version() >= V13 {
        cells.merge_restrictions(cell, account, &merged).await?;
    }
    Ok(())
}

/// Prepares a restore from the bucket `source` into `destination`, whose objects may then have outdated tags.
pub async fn pass_on_tag_changes(
    cx: &Context,
    account: AccountId,
    home: &CellId,
    source: &str,
    destination: &str,
) -> Result<(), CellError> {
    let mut entries = Restrictions::default();
    for subject in cx.cells.restrictions(home, account).await?.imposed() {
        if let Subject::ObjectTags { bucket, epoch } = subject
            && bucket == source
        {
            entries.impose(Subject::ObjectTags { bucket: destination.into(), epoch: *epoch }, cx.env.clock.wall());
        } else if let Subject::LostChanges { .. } = subject {
            // The backup may be older than a missing change of any epoch.
            entries.impose(Subject::copy(source, destination, Epoch(u64::MAX)), cx.env.clock.wall());
        }
    }

    if !entries.is_empty() {
        import(&cx.directory, account, None, &entries).await?;
        synchronize(&cx.directory, &cx.cells, account, home).await?;
    }
    Ok(())
}

/// The point from which an account lacks changes.
pub struct Loss {
    pub since: Timestamp,
    /// The cell whose feed has the `position`, if it is known.
    pub cell: Option<CellId>,
    pub position: u64,
}

/// Has the sources of the account's replicas repeat their deliveries, and protects the copies that are further ahead.
pub async fn record_loss(
    directory: &Directory,
    account: AccountId,
    Loss { since, cell, position }: Loss,
    now: Timestamp,
) -> Result<(), DirectoryError> {
    if directory.replica().version() >= V13 {
        let mut restrictions = Restrictions::default();
        restrictions.impose(Subject::LostReplicas(since), now);
        restrictions.impose(Subject::LostChanges { cell, position }, now);
        directory.propose(MergeRestrictions { account: Some(account), restrictions, needs_delivery: false }).await?;
    }
    Ok(())
}

/// Records that all unsent writes of the `deposed` cell have been saved.
pub async fn record_rescue(
    directory: &Directory,
    cells: &Cells,
    account: AccountId,
    deposed: &CellId,
) -> Result<(), CellError> {
    let known = read::restrictions(&directory.view().await?, Some(account)).map_err(DirectoryError::from)?;
    let mut lifted = known.clone();
    for subject in known.imposed() {
        if matches!(subject, Subject::LostChanges { cell: Some(cell), .. } if cell == deposed) {
            lifted.lift(subject.clone());
        }
    }

    // A recovered cell may have lost writes that it had sent to another copy.
    if lifted != known && cells.latest_recovery(deposed).await?.is_none() {
        import(directory, account, None, &lifted).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revocation_after_the_failover_applies_although_the_record_is_full() {
        let revocation = Subject::RoleSessions("role".into());
        let mut held = Restrictions::default();
        held.impose(revocation.clone(), Timestamp(30));
        let mut applied = Restrictions::default();
        applied.impose(Subject::LostReplicas(Timestamp(10)), Timestamp(20));
        applied.impose(Subject::Forgotten, Timestamp(40));

        assert!(dropped(&held, &applied, false).is_empty(), "a standby has it from the account's cell");
        assert_eq!(dropped(&held, &applied, true).unknown_to(&applied).is_imposed(&revocation), Some(true));
    }
}
