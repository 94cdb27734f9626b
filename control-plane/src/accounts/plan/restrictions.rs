//! Exchanges an account's restrictions between the directory (the control plane's database) and cells.
//!
//! A restriction records withdrawn access or lost changes, so that returning the account to an older state does not
//! grant the access again. A restriction is *imposed* (added) at a certain time, and may be *lifted* (removed) later.

use crate::{
    accounts::command::MergeRestrictions,
    cell_client::{CellAdminClient, CellError},
    context::Context,
    directory::{Directory, DirectoryError, read},
};
use bulkhead_model::{
    AccountId, CellId, Epoch, Timestamp,
    api::cell::{LATEST_RECOVERY, MERGE_RESTRICTIONS, RESTRICTIONS},
    restrictions::{Restriction, RestrictionState, Restrictions},
    tombstone::{DeletedResource, Tombstone},
};

/// Merges restrictions that were found in the cell `source` or in a backup into the directory, and returns the merged
/// set.
pub async fn merge_into_directory(
    directory: &Directory,
    account: AccountId,
    source: Option<&CellId>,
    incoming: &Restrictions,
) -> Result<Restrictions, DirectoryError> {
    let view = directory.linearizable_view().await?;
    let stored = read::restrictions(&view, Some(account))?;
    let is_from_current_cell = read::account(&view, account)?.is_some_and(|record| Some(&record.cell) == source);
    drop(view);

    // Propose the merge even if there are no new entries, because the account's record may have been recovered from an
    // older state.
    let expiry_time = Some(directory.expiry_time());
    let merged = stored.merge_at(incoming, expiry_time);
    if !merged.is_empty() {
        let restrictions = incoming.newer_than_at(&stored, expiry_time);
        // A cell can keep entries that this merge has dropped as expired, and must not be sent the rest for that.
        let must_send_to_cell =
            if is_from_current_cell { !merged.newer_than(incoming).is_empty() } else { !restrictions.is_empty() };
        directory.propose(MergeRestrictions { account: Some(account), restrictions, must_send_to_cell }).await?;
    }

    Ok(merged)
}

/// Imposes the given restrictions on an account. Most restrictions need no such call, because they are derived
/// automatically from changes to the directory's records.
pub async fn impose(
    directory: &Directory,
    account: AccountId,
    new_restrictions: Vec<Restriction>,
    now: Timestamp,
) -> Result<(), DirectoryError> {
    let now = read::restrictions(&directory.local_view(), Some(account))?.next_time(now);
    let mut entries = Restrictions::default();
    new_restrictions.into_iter().for_each(|restriction| entries.impose(restriction, now));
    merge_into_directory(directory, account, None, &entries).await.map(drop)
}

/// Lifts the restriction that marks an account as deleted, so that the account can serve requests after an operator has
/// restored it.
pub async fn lift_deletion_restriction(directory: &Directory, account: AccountId) -> Result<(), DirectoryError> {
    lift(directory, account, vec![Restriction::AccountDeletion]).await
}

pub async fn lift(directory: &Directory, account: AccountId, lifted: Vec<Restriction>) -> Result<(), DirectoryError> {
    let mut restrictions = read::restrictions(&directory.linearizable_view().await?, Some(account))?;
    lifted.into_iter().for_each(|restriction| restrictions.lift(restriction));
    merge_into_directory(directory, account, None, &restrictions).await.map(drop)
}

/// Suspends accounts that had been purged but were brought back by a failover, because the directory was missing their
/// tombstones (deletion records). Tombstones are the only evidence, since a cell keeps no restrictions for a purged
/// account.
pub async fn suspend_purged_accounts(
    directory: &Directory,
    tombstones: &[Tombstone],
    now: Timestamp,
) -> Result<(), DirectoryError> {
    for tombstone in tombstones.iter().filter(|tombstone| tombstone.resource == DeletedResource::Account) {
        let Tombstone { account, epoch, .. } = *tombstone;
        let view = directory.linearizable_view().await?;
        let has_tombstone = read::tombstones::account(&view, account)?.is_some_and(|record| record.epoch >= epoch);
        let has_later_epoch = read::account(&view, account)?.is_some_and(|record| record.epoch > epoch);
        let has_failed_over =
            read::moves::failovers(&view, account)?.iter().any(|(_, failover)| failover.epoch >= epoch);
        drop(view);

        if !has_tombstone && has_later_epoch && has_failed_over {
            impose(directory, account, vec![Restriction::AccountDeletion], now).await?;
            directory.add_tombstones(vec![tombstone.clone()]).await?;
        }
    }

    Ok(())
}

/// Exchanges restrictions between the directory and the account's own cell, so that both have all entries.
pub async fn synchronize(
    directory: &Directory,
    cell_admin: &CellAdminClient,
    account: AccountId,
    current_cell: &CellId,
) -> Result<(), CellError> {
    let reported_restrictions = cell_admin.get(current_cell, RESTRICTIONS.with_ids(&account)).await?;
    let merged = merge_into_directory(directory, account, Some(current_cell), &reported_restrictions).await?;
    if merged != reported_restrictions {
        cell_admin.call(current_cell, MERGE_RESTRICTIONS.with_ids(&account), &merged).await?;
    }
    Ok(())
}

/// Returns the entries of `reported_restrictions` that the account's current cell has evicted for lack of space, and
/// that are therefore missing from `current_cell_restrictions`.
///
/// If the entries come from a deposed cell (one that lost the account in a failover), it may have imposed some of them
/// after the failover while it was partitioned. Those are backdated to the time of the failover.
fn evicted_restrictions(
    reported_restrictions: &Restrictions,
    current_cell_restrictions: &Restrictions,
    is_deposed: bool,
) -> Restrictions {
    let losses = current_cell_restrictions
        .entries()
        .filter(|(restriction, _)| matches!(restriction, Restriction::LostReplicas(_)));
    let last_loss_at = losses.map(|(_, entry)| entry.imposed_at).max().filter(|_| is_deposed);

    let backdated_entries = reported_restrictions.entries().map(|(restriction, entry)| {
        let imposed_at = last_loss_at.map_or(entry.imposed_at, |lost_at| lost_at.min(entry.imposed_at));
        (restriction.clone(), RestrictionState { imposed_at, ..*entry })
    });
    Restrictions::from(Vec::from_iter(backdated_entries)).missing_from(current_cell_restrictions)
}

/// Imports an account's restrictions from `cell`, and forwards them to the account's own cell.
pub async fn import_from_cell(
    directory: &Directory,
    cell_admin: &CellAdminClient,
    account: AccountId,
    cell: &CellId,
    is_deposed: bool,
) -> Result<(), CellError> {
    let reported_restrictions = cell_admin.get(cell, RESTRICTIONS.with_ids(&account)).await?;
    let merged = merge_into_directory(directory, account, Some(cell), &reported_restrictions).await?;
    let record = read::account(&directory.linearizable_view().await?, account).map_err(DirectoryError::from)?;
    if let Some(record) = record.filter(|record| record.cell != *cell && !merged.is_empty()) {
        cell_admin.call(&record.cell, MERGE_RESTRICTIONS.with_ids(&account), &merged).await?;
        // Check that the account's cell has stored them, which it cannot do during a move. If
        // it has not, skip the acknowledgement below, so that `cell` reports them again later.
        let current_cell_restrictions = cell_admin.get(&record.cell, RESTRICTIONS.with_ids(&account)).await?;
        if !merged.newer_than(&current_cell_restrictions).is_empty() {
            return Ok(());
        }

        // A cell evicts old entries when its list of restrictions is full, but must still enforce them on the account's
        // data. Send the evicted entries separately.
        let evicted_restrictions = evicted_restrictions(&reported_restrictions, &current_cell_restrictions, is_deposed);
        if !evicted_restrictions.is_empty() {
            cell_admin.call(&record.cell, MERGE_RESTRICTIONS.with_ids(&account), &evicted_restrictions).await?;
        }
    }

    // Sending the merged set back acknowledges to `cell` that the directory has stored its restrictions.
    cell_admin.call(cell, MERGE_RESTRICTIONS.with_ids(&account), &merged).await
}

/// Prepares to restore objects from the bucket `source` into `destination`. The backed-up objects may have outdated
/// tags that still grant access, so the restrictions that record tag changes in `source` are extended to `destination`.
pub async fn extend_tag_restrictions(
    cx: &Context,
    account: AccountId,
    current_cell: &CellId,
    source: &str,
    destination: &str,
) -> Result<(), CellError> {
    let mut entries = Restrictions::default();
    for restriction in cx.cell_admin.get(current_cell, RESTRICTIONS.with_ids(&account)).await?.imposed() {
        if let Restriction::ChangedObjectTags { bucket, epoch } = restriction
            && bucket == source
        {
            entries.impose(
                Restriction::ChangedObjectTags { bucket: destination.into(), epoch: *epoch },
                cx.env.clock.wall_time(),
            );
        } else if let Restriction::LostChanges { .. } = restriction {
            // The account has lost changes, which may have included tag changes. The account epoch in which they were
            // made is unknown, so restrict the objects of all epochs.
            entries.impose(
                Restriction::for_copy_between_buckets(source, destination, Epoch(u64::MAX)),
                cx.env.clock.wall_time(),
            );
        }
    }

    if !entries.is_empty() {
        merge_into_directory(&cx.directory, account, None, &entries).await?;
        synchronize(&cx.directory, &cx.cell_admin, account, current_cell).await?;
    }
    Ok(())
}

/// Describes which changes an account has lost: those after the time `since`, or after `feed_position` in a cell's
/// change feed.
pub struct LostChanges {
    pub since: Timestamp,
    /// The cell to whose change feed `feed_position` refers, if it is known.
    pub cell: Option<CellId>,
    pub feed_position: u64,
}

/// Records that an account has lost changes. As a result, buckets that replicate into the account resend their objects,
/// and copies that have read further in the change feed are protected from deletion.
pub async fn record_loss(
    directory: &Directory,
    account: AccountId,
    LostChanges { since, cell, feed_position: position }: LostChanges,
    now: Timestamp,
) -> Result<(), DirectoryError> {
    let mut restrictions = Restrictions::default();
    restrictions.impose(Restriction::LostReplicas(since), now);
    restrictions.impose(Restriction::LostChanges { cell, position }, now);
    directory.propose(MergeRestrictions { account: Some(account), restrictions, must_send_to_cell: false }).await?;
    Ok(())
}

/// Records that all unsent writes of `deposed_cell`, which lost the account in a failover, have been saved.
pub async fn record_writes_saved(
    directory: &Directory,
    cell_admin: &CellAdminClient,
    account: AccountId,
    deposed_cell: &CellId,
) -> Result<(), CellError> {
    let stored =
        read::restrictions(&directory.linearizable_view().await?, Some(account)).map_err(DirectoryError::from)?;
    let mut updated = stored.clone();
    for restriction in stored.imposed() {
        if matches!(restriction, Restriction::LostChanges { cell: Some(cell), .. } if cell == deposed_cell) {
            updated.lift(restriction.clone());
        }
    }

    // Keep the loss recorded if the deposed cell has been recovered from an older index. The cell may then have lost
    // writes that it had already sent to another copy of the account.
    if updated != stored && cell_admin.get(deposed_cell, LATEST_RECOVERY).await?.is_none() {
        merge_into_directory(directory, account, None, &updated).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{testing::ControlPlaneFixture, upgrade::TIME_CORRECTION};
    use bulkhead_model::AccessKeyId;
    use std::time::Duration;

    #[tokio::test]
    async fn revoked_session_is_imported_and_kept_through_several_jumps() {
        let fixture = ControlPlaneFixture::start().await;
        let Context { directory, env, .. } = &fixture.cx;
        assert!(directory.wait_for_gate(TIME_CORRECTION).await);
        let account = AccountId::new(AccountId::FIRST).expect("in range");
        let session = Restriction::RevokedSession(AccessKeyId::for_user(account, 1));
        let now = env.clock.wall_time();
        env.clock.set_trusted_time(now, now);

        let mut incoming = Restrictions::default();
        incoming.impose(session.clone(), now);
        for days in [100, 200] {
            env.clock.set_manual_time(now.plus(Duration::from_hours(24 * days)));
            incoming.impose(Restriction::RevokedRoleSessions(days.to_string()), env.clock.wall_time());
        }

        merge_into_directory(directory, account, None, &incoming).await.expect("the directory has a leader");
        let stored = read::restrictions(&directory.local_view(), Some(account)).expect("readable");
        assert_eq!(stored.is_imposed(&session), Some(true));
    }

    #[test]
    fn revocation_after_failover_applies_even_if_restriction_list_is_full() {
        let revocation = Restriction::RevokedRoleSessions("role".into());
        let mut reported_restrictions = Restrictions::default();
        reported_restrictions.impose(revocation.clone(), Timestamp(30));
        let mut current_cell_restrictions = Restrictions::default();
        current_cell_restrictions.impose(Restriction::LostReplicas(Timestamp(10)), Timestamp(20));
        current_cell_restrictions.impose(Restriction::EvictionMarker, Timestamp(40));

        assert!(
            evicted_restrictions(&reported_restrictions, &current_cell_restrictions, false).is_empty(),
            "a standby's entries are not resent, because they came from the account's cell"
        );
        assert_eq!(
            evicted_restrictions(&reported_restrictions, &current_cell_restrictions, true)
                .missing_from(&current_cell_restrictions)
                .is_imposed(&revocation),
            Some(true)
        );
    }
}
