//! Finds out whether a copy has changes that its account has lost. Whatever deletes or replaces a copy asks here first.
//!
//! Each loss is recorded among the account's restrictions. A copy is compared by its position if the loss names a
//! feed, and otherwise by its versions and messages.

mod positions;

pub use positions::{Suspicion, losses};

use crate::{
    accounts::plan::restrictions,
    cell_client::CellError,
    context::Context,
    directory::{
        DirectoryError, read,
        record::moves::{CopyState, Phase, Purpose},
        rules::cell,
    },
    http::error,
};
use bulkhead_model::{
    AccountId, CellId, Epoch, Timestamp,
    api::cell::AccountLocks,
    error_text::DECISION_NEEDED,
    restrictions::{Restrictions, Subject},
};
use bulkhead_moves::{
    Link, Presence,
    call::{Call, Failure},
    rescue::{Rescue, Search},
};
use bulkhead_replica::{Reader, StoreError};
use positions::{compare, dismissal};

/// Fails with the reason for keeping a copy that may have the only instance of some writes.
pub async fn check(cx: &Context, copy: &Link, home: &Link) -> Result<(), Failure> {
    let Link { account, cell, .. } = copy;
    let started_at = cx.env.clock.wall();
    let running = read::moves::running(&cx.directory.view().await.map_err(transient)?, *account).map_err(transient)?;
    if running.is_some_and(|running| running.purpose == Purpose::Failover) {
        return Err(transient("waiting for the account's failover, which may not have recorded its loss yet"));
    }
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

    let CopyHistory { held, follows, read_to } = read_history(cx, copy).await?;
    let view = cx.directory.view().await.map_err(transient)?;
    let mut known = read::restrictions(&view, Some(*account)).map_err(transient)?;
    if let Some(source) = &follows {
        add_unexplained_loss(cx, &view, &mut known, &held, source).map_err(transient)?;
    }
    Ok(compare(&known, &held, cell, None, read_to).is_some())
}

/// Whether a copy may have writes that its account has lost. The copy began at `began`, and is about to serve.
pub async fn has_lost_writes(cx: &Context, copy: &Link, began: Epoch) -> Result<bool, Failure> {
    let Link { account, cell, .. } = copy;
    let CopyHistory { held, follows, read_to } = read_history(cx, copy).await?;

    let view = cx.directory.view().await.map_err(transient)?;
    let known = read::restrictions(&view, Some(*account)).map_err(transient)?;
    // Before format 13, only the directory's record of a failover tells of a loss.
    let failovers = read::moves::failovers(&view, *account).map_err(transient)?;
    let was_deposed = failovers.iter().any(|(from, record)| from == cell && record.epoch >= began);

    // A deposed cell has no position in a feed, even if its rebuild has been prepared. Any writes that were saved from
    // it are in the cell that it now replaces.
    let has_position = read_to > Some(0);
    let dismissed = known.get(&dismissal(cell));
    let was_saved = dismissed > held.get(&dismissal(cell));
    let unsaved = known.clone().filter(|_, entry| !entry.is_lifted);
    let has_unsaved_loss = losses(&unsaved).map(|(_, at)| at).max() > dismissed.map(|entry| entry.imposed);
    let may_be_deposed = !has_position && (was_deposed || was_saved || has_unsaved_loss);

    Ok(may_be_deposed || compare(&known, &held, cell, follows.as_ref(), read_to).is_some())
}

/// A copy's restrictions, the cell that it follows, and its position in that cell's feed.
struct CopyHistory {
    held: Restrictions,
    follows: Option<CellId>,
    read_to: Option<u64>,
}

async fn read_history(cx: &Context, copy: &Link) -> Result<CopyHistory, Failure> {
    Ok(CopyHistory {
        held: cx.cells.restrictions(&copy.cell, copy.account).await.map_err(transient)?,
        follows: cx.cells.source_of_copy(&copy.cell, copy.account).await.map_err(transient)?,
        read_to: copy.status().await?.read_to,
    })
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

    let mut suspicion = if is_missing && status.read_to > home.status().await?.read_to {
        Some(Suspicion { needs_scan: false, lost_at: None })
    } else {
        compare(&known, &held, &copy.cell, follows.as_ref(), status.read_to)
    };

    // If the source's disks were rolled back unnoticed, only the positions show the loss.
    let is_dismissed = known.get(&dismissal(&copy.cell)) > held.get(&dismissal(&copy.cell));
    if suspicion.is_none() && !is_dismissed && follows.as_ref() == Some(&home.cell) {
        let feed_end = home.status().await?.feed_end;
        suspicion =
            (feed_end > 0 && status.read_to > Some(feed_end)).then_some(Suspicion { needs_scan: true, lost_at: None });
    }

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
