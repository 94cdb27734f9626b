//! Finds out whether a copy has changes that its account has lost.

use crate::{
    cell_client::CellError,
    context::Context,
    directory::{
        DirectoryError, read,
        record::moves::{CopyRecord, CopyState, Phase},
        rules::cell,
    },
};
use bulkhead_model::{
    CellId, Epoch, Timestamp,
    restrictions::{Restrictions, Subject},
};
use bulkhead_moves::{
    Link,
    call::{Call, Failure},
};
use bulkhead_replica::{Reader, StoreError};

/// Returns the reason for keeping a copy that may have the only instance of some writes.
pub(super) async fn check(
    cx: &Context,
    copy: &Link,
    began: Epoch,
    read_to: Option<u64>,
    home: &Link,
) -> Result<Result<(), Failure>, CellError> {
    let Link { account, cell, .. } = copy;
    let follows = cx.cells.source_of_copy(cell, *account).await?;
    let held = cx.cells.restrictions(cell, *account).await?;

    let view = cx.directory.view().await?;
    let record = read::moves::copy(&view, *account, cell).map_err(DirectoryError::from)?;
    let later = read::restrictions(&view, Some(*account)).map_err(DirectoryError::from)?.newer_than(&held);
    let missing = missing_source(&view, copy, began, follows.clone(), &home.cell).map_err(DirectoryError::from)?;
    drop(view);

    let mut is_ahead = has_lost_changes(&later, record.as_ref(), follows.as_ref(), read_to);
    // Before format 13, losses were not recorded.
    if missing.is_some() {
        match home.status().await {
            Ok(status) => is_ahead |= read_to > status.read_to,
            Err(failure) => return Ok(Err(failure)),
        }
    }
    // An incomplete copy cannot be served, however far it has read.
    if !is_ahead || copy.call(&Call::IsProvisional).await == Ok(true) {
        return Ok(Ok(()));
    }

    let source = missing.or(follows).map(|source| format!(" from cell {source}")).unwrap_or_default();
    Ok(Err(Failure::Transient(format!(
        "this copy has writes{source} that never reached the account's present state. It is kept until they are \
         saved, or until you remove it with `bulkhead account standby remove` or `bulkhead account moves release \
         --force`. To use those writes, stop cell {} and run `bulkhead account failover {account} --to {cell} --force`",
        home.cell
    ))))
}

/// Whether a copy has read beyond one of the losses among the restrictions that it has not received.
fn has_lost_changes(
    later: &Restrictions,
    record: Option<&CopyRecord>,
    follows: Option<&CellId>,
    read_to: Option<u64>,
) -> bool {
    // A failover also makes the target of a move unwanted, but only an operator releases a kept copy.
    if record.is_some_and(|record| record.state == CopyState::Unwanted && record.standby.is_none() && follows.is_none())
    {
        return false;
    }

    later.entries().any(|(subject, entry)| {
        let Subject::LostChanges { cell, position } = subject else { return false };
        let may_be_same_feed = cell.as_ref().zip(follows).is_none_or(|(lost, source)| lost == source);
        !entry.is_lifted
            && may_be_same_feed
            && read_to > Some(*position)
            && !is_removed_after(record, Some(entry.imposed))
    })
}

/// Whether the copy is a standby that an operator has removed after a loss. Before format 13, that had no date.
fn is_removed_after(record: Option<&CopyRecord>, lost_at: Option<Timestamp>) -> bool {
    let removed = record.filter(|record| record.standby.is_some() && record.state == CopyState::Unwanted);
    removed.is_some_and(|record| record.until == Timestamp::default() || Some(record.until) > lost_at)
}

/// The cell that a copy was following, if that cell has lost the account and its unsent writes were not saved.
fn missing_source(
    view: &dyn Reader,
    copy: &Link,
    began: Epoch,
    follows: Option<CellId>,
    home: &CellId,
) -> Result<Option<CellId>, StoreError> {
    let last = read::moves::failovers(view, copy.account)?.into_iter().max_by_key(|(_, record)| record.epoch);
    let written_off_at = read::written_off(view, copy.account)?.map(|record| record.at);
    let lost_at = written_off_at.max(last.as_ref().map(|(_, record)| record.at));
    if is_removed_after(read::moves::copy(view, copy.account, &copy.cell)?.as_ref(), lost_at) {
        return Ok(None);
    }

    if let Some((from, record)) = last.filter(|(_, record)| record.to == *home && began <= record.epoch) {
        return Ok(Some(from).filter(|from| record.unsent.is_none() && *from != copy.cell));
    }

    // A recovered directory may have no record of the failover.
    let Some(source) = follows.as_ref().filter(|source| *source != home) else { return Ok(None) };
    let is_gone = read::cell(view, source)?.is_none_or(|known| !cell::runs(&known.state));
    let is_deposed =
        read::moves::copy(view, copy.account, source)?.is_some_and(|one| one.phase() == Some(Phase::Deposed));
    Ok((is_gone || is_deposed).then(|| source.clone()))
}
