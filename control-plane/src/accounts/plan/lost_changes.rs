//! Finds out whether a copy has changes that its account has lost. Whatever deletes or replaces a copy asks here first.
//!
//! Each loss is recorded among the account's restrictions. A copy is compared by its position if the loss names a
//! feed, and otherwise by its versions and messages.

use crate::{
    accounts::plan::restrictions,
    cell_client::CellError,
    context::Context,
    directory::{
        DirectoryError, read,
        record::moves::{CopyState, DECISION_NEEDED, Phase},
        rules::cell,
    },
    http::error,
};
use bulkhead_model::{
    AccountId, CellId, Epoch, Timestamp,
    api::cell::AccountLocks,
    restrictions::{Restrictions, Subject},
};
use bulkhead_moves::{
    Link, Presence,
    call::{Call, Failure},
    rescue::{Rescue, Search},
};
use bulkhead_replica::{Reader, StoreError};

/// A loss whose changes a copy may have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Suspicion {
    /// The positions cannot be compared.
    needs_scan: bool,
    pub lost_at: Option<Timestamp>,
}

/// Fails with the reason for keeping a copy that may have the only instance of some writes.
pub async fn check(cx: &Context, copy: &Link, home: &Link) -> Result<(), Failure> {
    let Link { account, cell, .. } = copy;
    let started_at = cx.env.clock.wall();
    let Some(suspicion) = suspect(cx, copy, home).await? else { return Ok(()) };

    let why = format!(
        "{DECISION_NEEDED}: this copy has writes that never reached the account's present state. To use them, stop \
         cell {} and run `bulkhead account failover {account} --to {cell} --force`. To discard them, use `bulkhead \
         account standby remove` or `bulkhead account moves release`",
        home.cell
    );
    let record = read::moves::copy(&cx.directory.local_view(), *account, cell).map_err(transient)?;
    let is_reported = record.is_some_and(|record| record.trouble.as_ref() == Some(&why));
    if is_reported || !suspicion.needs_scan || has_other_writes(copy, home).await? {
        return Err(Failure::Transient(why));
    }
    dismiss(cx, *account, cell, started_at).await.map_err(transient)
}

/// Whether the copy of a purged account may have locked versions that the purge did not see.
pub async fn has_lost_locks(cx: &Context, copy: &Link) -> Result<bool, Failure> {
    let Link { account, cell, .. } = copy;
    let locks = cx.cells.all_locks(cell, *account).await.map_err(transient)?;
    if locks == AccountLocks::default() {
        return Ok(false);
    }
    // The tenant may have removed the other kinds of lock after the copy's last update, but not this one.
    if locks.compliance_until.is_some() {
        return Ok(true);
    }

    let held = cx.cells.restrictions(cell, *account).await.map_err(transient)?;
    let follows = cx.cells.source_of_copy(cell, *account).await.map_err(transient)?;
    let read_to = copy.status().await?.read_to;

    let view = cx.directory.view().await.map_err(transient)?;
    let mut known = read::restrictions(&view, Some(*account)).map_err(transient)?;
    if let Some(source) = &follows {
        add_unexplained_loss(cx, &view, &mut known, &held, source).map_err(transient)?;
    }
    Ok(compare(&known, &held, cell, None, read_to).is_some())
}

/// The time of the loss whose changes a copy may have. The copy began at `began`, and is about to serve its account.
pub async fn ahead_since(cx: &Context, copy: &Link, began: Epoch) -> Result<Option<Timestamp>, Failure> {
    let Link { account, cell, .. } = copy;
    let view = cx.directory.view().await.map_err(transient)?;
    let known = read::restrictions(&view, Some(*account)).map_err(transient)?;
    let failovers = read::moves::failovers(&view, *account).map_err(transient)?;
    drop(view);

    // A deposed cell has no position in a feed. Its copy is dismissed once the unsent writes are saved.
    let deposed_at = failovers
        .into_iter()
        .find_map(|(from, record)| (from == *cell && record.epoch >= began).then_some(record.at))
        .filter(|at| known.get(&dismissal(cell)).is_none_or(|entry| entry.imposed < *at));
    if deposed_at.is_some() {
        return Ok(deposed_at);
    }

    let held = cx.cells.restrictions(cell, *account).await.map_err(transient)?;
    let follows = cx.cells.source_of_copy(cell, *account).await.map_err(transient)?;
    let read_to = copy.status().await?.read_to;
    Ok(compare(&known, &held, cell, follows.as_ref(), read_to).and_then(|suspicion| suspicion.lost_at))
}

/// Whether the account has a copy in `cell` that may have changes which the account has lost.
pub async fn may_be_ahead(cx: &Context, id: AccountId, cell: &CellId) -> Result<bool, error::Failure> {
    let view = cx.directory.local_view();
    let Some((account, _)) = read::account(&view, id)?.zip(read::moves::copy(&view, id, cell)?) else {
        return Ok(false);
    };
    drop(view);

    let Some((copy, home)) = cx.cells.link(cell, id).await?.zip(cx.cells.link(&account.cell, id).await?) else {
        return Ok(false);
    };
    Ok(Box::pin(suspect(cx, &copy, &home)).await.map_err(error::Failure::unavailable)?.is_some())
}

async fn has_other_writes(copy: &Link, home: &Link) -> Result<bool, Failure> {
    let mut pass = Rescue { deposed: copy, home, search: Some(Search::ALL), failed_over: None };
    while let Some(lacking) = pass.lacking().await? {
        if !lacking.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Records that the copy in `cell` need not be kept for the losses up to `until`.
pub async fn dismiss(cx: &Context, account: AccountId, cell: &CellId, until: Timestamp) -> Result<(), DirectoryError> {
    let mut entries = Restrictions::default();
    entries.impose(dismissal(cell), until);
    entries.lift(dismissal(cell));
    restrictions::import(&cx.directory, account, None, &entries).await.map(drop)
}

/// Removing a copy gives up its writes only if the operator has been told about them.
pub async fn dismiss_if_reported(cx: &Context, account: AccountId, cell: &CellId) -> Result<(), DirectoryError> {
    if read::moves::copy(&cx.directory.view().await?, account, cell)?.is_some_and(|copy| copy.needs_decision()) {
        dismiss(cx, account, cell, cx.env.clock.wall()).await?;
    }
    Ok(())
}

/// The source and the time of each recorded loss, including those whose changes were saved later.
pub fn losses(restrictions: &Restrictions) -> impl Iterator<Item = (Option<&CellId>, Timestamp)> {
    restrictions.entries().filter_map(|(subject, entry)| match subject {
        Subject::LostChanges { cell, position } if *position != u64::MAX => Some((cell.as_ref(), entry.imposed)),
        _ => None,
    })
}

/// A loss that no position in the cell lies beyond.
fn dismissal(cell: &CellId) -> Subject {
    Subject::LostChanges { cell: Some(cell.clone()), position: u64::MAX }
}

/// Compares a copy with the account's losses, without reading its contents.
pub async fn suspect(cx: &Context, copy: &Link, home: &Link) -> Result<Option<Suspicion>, Failure> {
    let status = copy.status().await?;
    let Presence::Copy { began } = status.presence else { return Ok(None) };
    let follows = cx.cells.source_of_copy(&copy.cell, copy.account).await.map_err(transient)?;
    let (held, mut known) = read_restrictions(cx, copy, home).await.map_err(transient)?;

    let view = cx.directory.view().await.map_err(transient)?;
    let has_records = known.entries().any(|(subject, _)| subject.is_loss());
    if let Some(source) = follows.as_ref().filter(|source| **source != home.cell) {
        add_unexplained_loss(cx, &view, &mut known, &held, source).map_err(transient)?;
    }
    // Before format 13, losses were not recorded.
    let is_missing =
        !has_records && is_source_missing(&view, copy, began, follows.clone(), &home.cell).map_err(transient)?;
    drop(view);

    let suspicion = if is_missing && status.read_to > home.status().await?.read_to {
        Some(Suspicion { needs_scan: false, lost_at: None })
    } else {
        compare(&known, &held, &copy.cell, follows.as_ref(), status.read_to)
    };

    // An incomplete copy cannot be served, however far it has read.
    let is_incomplete = suspicion.is_some() && copy.call(&Call::IsProvisional).await == Ok(true);
    Ok(suspicion.filter(|_| !is_incomplete))
}

/// Adds an entry to `known` if the source of a copy may have lost changes without a record.
fn add_unexplained_loss(
    cx: &Context,
    view: &dyn Reader,
    known: &mut Restrictions,
    held: &Restrictions,
    source: &CellId,
) -> Result<(), StoreError> {
    let later = known.newer_than(held);
    if let Some(at) = unexplained_loss(cx, view, &later, source)? {
        // If no loss is on record, the account may lack everything that the copy has read.
        let has_record = later.imposed().any(Subject::is_loss);
        known.impose(Subject::LostChanges { cell: (!has_record).then(|| source.clone()), position: 0 }, at);
    }
    Ok(())
}

/// When a copy's source may have lost changes, unless one of the `later` losses accounts for that. The record of the
/// account's stay in that cell may have been lost with the directory.
fn unexplained_loss(
    cx: &Context,
    view: &dyn Reader,
    later: &Restrictions,
    source: &CellId,
) -> Result<Option<Timestamp>, StoreError> {
    let names_source =
        |subject: &Subject| matches!(subject, Subject::LostChanges { cell: Some(cell), .. } if cell == source);
    if later.entries().any(|(subject, _)| names_source(subject) && *subject != dismissal(source)) {
        return Ok(None);
    }

    let Some(record) = read::cell(view, source)? else { return Ok(None) };
    if !cell::runs(&record.state) {
        return Ok(read::written_off_cell(view, source)?.map(|_| record.since));
    }
    Ok(match cx.watch.report(source).filter(|_| cx.watch.outage(source).is_none()) {
        Some(report) => report.recovery().map(|recovery| recovery.at),
        None => Some(record.since),
    })
}

/// Returns the restrictions of the copy, and all that are known. The directory takes over any that it lacks.
async fn read_restrictions(cx: &Context, copy: &Link, home: &Link) -> Result<(Restrictions, Restrictions), CellError> {
    let account = copy.account;
    let held = cx.cells.restrictions(&copy.cell, account).await?;
    let recorded = read::restrictions(&cx.directory.view().await?, Some(account)).map_err(DirectoryError::from)?;

    let known = recorded.merge(&held).merge(&cx.cells.restrictions(&home.cell, account).await?);
    if known != recorded {
        restrictions::import(&cx.directory, account, None, &known).await?;
    }
    Ok((held, known))
}

/// A copy that holds the record of a loss has followed the account since, so only the other losses count.
fn compare(
    known: &Restrictions,
    held: &Restrictions,
    cell: &CellId,
    follows: Option<&CellId>,
    read_to: Option<u64>,
) -> Option<Suspicion> {
    let dismissed_until = known.get(&dismissal(cell)).map(|entry| entry.imposed);
    // A copy that has not followed the account since its writes were saved has no position that says so.
    let is_detached = dismissed_until > held.get(&dismissal(cell)).map(|entry| entry.imposed);
    let open = known.newer_than(held).filter(|_, entry| !entry.is_lifted && Some(entry.imposed) > dismissed_until);

    let unseen = known.clone().filter(|subject, entry| held.get(subject).is_none_or(|own| own.imposed < entry.imposed));
    let first_missed = losses(&unseen).map(|(_, at)| at).min();

    let suspicions = open.entries().filter_map(|(subject, entry)| {
        // The copy had stopped following the account before this loss, so its position belongs to an earlier feed.
        let is_later = first_missed.is_some_and(|at| at < entry.imposed);
        let needs_scan = match subject {
            Subject::LostChanges { cell: Some(source), position }
                if follows.map_or(!is_later, |cell| cell == source) && read_to > Some(*position) =>
            {
                false
            }
            Subject::LostChanges { cell: source, .. } if source.is_none() || is_detached || is_later => true,
            // The record of a loss may be among the dropped entries.
            Subject::Forgotten if entry.imposed > held.latest() => true,
            _ => return None,
        };
        Some(Suspicion { needs_scan, lost_at: Some(entry.imposed) })
    });
    suspicions.min()
}

/// Whether the cell that a copy was following has lost the account, and its unsent writes were not saved.
fn is_source_missing(
    view: &dyn Reader,
    copy: &Link,
    began: Epoch,
    follows: Option<CellId>,
    home: &CellId,
) -> Result<bool, StoreError> {
    let record = read::moves::copy(view, copy.account, &copy.cell)?;
    if record.is_some_and(|record| record.standby.is_some() && record.state == CopyState::Unwanted) {
        return Ok(false);
    }

    let last = read::moves::failovers(view, copy.account)?.into_iter().max_by_key(|(_, record)| record.epoch);
    if let Some((from, record)) = last.filter(|(_, record)| record.to == *home && began <= record.epoch) {
        return Ok(record.unsent.is_none() && from != copy.cell);
    }

    // A recovered directory may have no record of the failover.
    let Some(source) = follows.filter(|source| source != home) else { return Ok(false) };
    let is_gone = read::cell(view, &source)?.is_none_or(|known| !cell::runs(&known.state));
    Ok(is_gone
        || read::moves::copy(view, copy.account, &source)?.is_some_and(|one| one.phase() == Some(Phase::Deposed)))
}

fn transient(error: impl ToString) -> Failure {
    Failure::Transient(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cell(name: &str) -> CellId {
        name.parse().expect("a cell's name")
    }

    /// For a copy in c2 that has read the feed of c1 up to position 5.
    fn needs_scan(subject: Subject, dismissed_until: Option<u64>) -> Option<bool> {
        let mut known = Restrictions::default();
        if let Some(until) = dismissed_until {
            known.impose(dismissal(&cell("c2")), Timestamp(until));
        }
        known.impose(subject, Timestamp(10));

        compare(&known, &Restrictions::default(), &cell("c2"), Some(&cell("c1")), Some(5)).map(|one| one.needs_scan)
    }

    #[test]
    fn copy_is_compared_by_position_only_within_one_feed() {
        let loss = |source: Option<&str>, position| Subject::LostChanges { cell: source.map(cell), position };

        assert_eq!(needs_scan(loss(Some("c1"), 4), None), Some(false));
        assert_eq!(needs_scan(loss(Some("c1"), 4), Some(10)), None);
        assert_eq!(needs_scan(loss(Some("c3"), 4), Some(8)), Some(true));
        assert_eq!(needs_scan(loss(Some("c1"), 5), None), None);
        assert_eq!(needs_scan(loss(Some("c3"), 4), None), None);
        assert_eq!(needs_scan(loss(None, 5), None), Some(true));
        assert_eq!(needs_scan(Subject::Forgotten, None), Some(true));
    }

    #[test]
    fn copy_that_missed_a_saved_loss_is_scanned_after_the_next_one() {
        let saved = Subject::LostChanges { cell: Some(cell("c1")), position: 4 };
        let mut known = Restrictions::default();
        known.impose(saved.clone(), Timestamp(10));
        let held_since_first = known.clone();
        known.lift(saved);
        known.impose(Subject::LostChanges { cell: Some(cell("c3")), position: 40 }, Timestamp(20));
        let needs_scan =
            |held: &Restrictions| compare(&known, held, &cell("c2"), None, Some(5)).map(|one| one.needs_scan);

        assert_eq!(needs_scan(&held_since_first), None);
        assert_eq!(needs_scan(&Restrictions::default()), Some(true));
    }
}
