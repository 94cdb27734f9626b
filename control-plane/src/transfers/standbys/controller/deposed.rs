//! Turns an account's previous cell (the *deposed* cell) into a standby when it comes back after a failover.
//!
//! ```text
//!  fence ─► list the unsent changes ─► copy the versions that only this cell has to the serving cell ─► make it a copy
//! ```
//!
//! A copy can be deleted, but a fenced account cannot. The account therefore stays fenced until all of its unsent versions and messages have been saved.

use super::propose;
use crate::{
    accounts::plan::{lost_changes, restrictions},
    context::Context,
    directory::{
        DirectoryError, read,
        record::moves::{FailoverRecord, Phase},
    },
    limits::{
        backups::EPOCHS_SKIPPED,
        standbys::{RESCUE_PAGE_TRIES, RESCUE_RETRY_PAUSE, UNSENT_PAGES_MAX},
    },
    transfers::{
        moves::controller::{discards, jobs},
        standbys::{
            command::StandbyCommand,
            plan::LastFailover,
        },
    },
};
use bulkhead_model::{
    AccountId,
    api::cell::AccountLocks,
    error_text::{CANNOT_BE_COPIED, ErrorCode},
    text,
};
use bulkhead_moves::{
    Link, Order, Presence,
    call::{Call, Failure, Terms, Unsent},
    rescue::{Candidate, Rescue},
    response::CodedFailure,
    ticket::Grant,
};
use bulkhead_service::fail_point::FailPoint;
use bulkhead_worker::standbys::task::{CopyUnsent, UnsentReport};
use bytes::Bytes;

const ON_HOLD: &str = "waiting until the recovery of the directory has reached every cell";

fn transient(error: impl ToString) -> Failure {
    Failure::Transient(error.to_string())
}

/// Fences the cell that has lost an account by a failover, keeps what it had not sent, and makes its account a copy. Returns the copy's phase.
pub(super) async fn depose(
    cx: &Context,
    old: &Link,
    home: Option<&Link>,
) -> Result<Result<Phase, Failure>, DirectoryError> {
    let (epoch, is_fenced) = match fence(cx, old).await {
        Ok(Presence::Fenced { epoch }) => (epoch, true),
        Ok(Presence::Copy { began: epoch } | Presence::Absent { after: epoch }) => (epoch, false),
        Ok(serving @ Presence::Serving { .. }) => return Ok(Err(transient(serving).of(&old.cell))),
        Err(failure) => return Ok(Err(failure)),
    };
    let view = cx.directory.view().await?;
    let known = LastFailover::read(&view, old.account, &old.cell, epoch)?;
    let is_on_hold = read::is_on_hold(&view)?;
    let is_purged = read::tombstones::purged(&view, old.account)?.is_some_and(|tombstone| tombstone.epoch >= epoch);
    drop(view);
    let started_at = cx.env.clock.wall();
    let deposed = async {
        if is_purged {
            check_unlocked(cx, old).await?;
        }
        let unsent = match &known.record {
            Some(FailoverRecord { unsent: Some(unsent), .. }) => Some(unsent.clone()),
            Some(record) => Some(list_unsent(cx, old, record).await?),
            None => None,
        };
        // This needs the account's cell, whereas the list above allows a failover back to the old one.
        restrictions::collect(&cx.directory, &cx.cells, old.account, &old.cell, is_fenced).await.map_err(transient)?;
        if is_on_hold {
            return Err(transient(ON_HOLD));
        }
        // Only the account's cell may remember a later loss.
        if let Some(home) = home {
            restrictions::synchronize(&cx.directory, &cx.cells, old.account, &home.cell).await.map_err(transient)?;
        }
        let view = cx.directory.view().await.map_err(transient)?;
        let known = LastFailover::read(&view, old.account, &old.cell, epoch).map_err(transient)?;
        drop(view);

        let has_sent_all = known.has_all_sent && unsent == Some((0, None));
        if is_fenced && !has_sent_all && !is_purged {
            let is_written_off = cx.cells.addresses(&old.cell).map_err(transient)?.is_none();
            let lost = || {
                if is_written_off {
                    return transient(format!("no cell serves the account; {}", copy_out(old.account)));
                }
                let command = format!("bulkhead account failover {} --to {} --force", old.account, old.cell);
                transient(format!(
                    "no cell serves the account, so its unsent writes stay here; to serve it from this cell, run `{command}`"
                ))
            };
            rescue(cx, known.rescue(old, home.ok_or_else(lost)?)).await?;
        }
        let home = home.filter(|home| known.record.as_ref().is_some_and(|record| record.to == home.cell));
        // Without unsent changes the cell has what the standby had, and continues from there.
        let served_from = match home.filter(|_| has_sent_all) {
            Some(home) => Some(home.status().await?.served_from),
            None => None,
        };
        if is_fenced && cx.cells.addresses(&old.cell).map_err(transient)?.is_some() {
            restrictions::record_rescue(&cx.directory, &cx.cells, old.account, &old.cell).await.map_err(transient)?;
        }
        // A cell that already had a copy was not searched. That copy is compared before it is rebuilt.
        if is_fenced && !is_purged {
            lost_changes::dismiss(cx, old.account, &old.cell, started_at).await.map_err(transient)?;
        }
        if is_fenced {
            let terms = Terms { served_from: served_from.unwrap_or(0), ..Terms::default() };
            old.order(Order::Keep { epoch }, terms).await?;
            FailPoint::MoveStep.pass();
        }
        Ok(if served_from.is_some() { Phase::Copying } else { Phase::Clearing })
    };
    Ok(deposed.await)
}

/// A purge has seen only the locks of the cell that served the account.
async fn check_unlocked(cx: &Context, old: &Link) -> Result<(), Failure> {
    let account = old.account;
    let cell = &old.cell;
    let is_absent = matches!(old.status().await?.presence, Presence::Absent { .. });
    if is_absent || cx.cells.all_locks(cell, account).await.map_err(transient)? == AccountLocks::default() {
        return Ok(());
    }
    tokio::time::sleep(RESCUE_RETRY_PAUSE).await;
    if cx.cells.addresses(cell).map_err(transient)?.is_some() {
        return Err(discards::locked_copy(old));
    }
    Err(transient(format!(
        "the account was purged, but this cell keeps its data until the object locks expire; {}",
        copy_out(account)
    )))
}

fn copy_out(account: AccountId) -> String {
    format!(
        "to serve it again, copy it out of this cell with `bulkhead account standby add {account} --to CELL`, then run \
         `bulkhead account failover {account} --to CELL --force`"
    )
}

async fn fence(cx: &Context, old: &Link) -> Result<Presence, Failure> {
    let presence = old.status().await?.presence;
    let Presence::Serving { epoch } = presence else { return Ok(presence) };
    // Read after the status: another failover may have given the account back to this cell.
    let view = cx.directory.view().await.map_err(transient)?;
    let copy = read::moves::copy(&view, old.account, &old.cell).map_err(transient)?;
    // A recovered directory may not know yet that the account has failed back.
    if read::is_on_hold(&view).map_err(transient)? && copy.as_ref().is_none_or(|copy| copy.began < epoch) {
        return Err(transient(ON_HOLD));
    }
    let is_current = match read::account(&view, old.account).map_err(transient)? {
        _ if cx.cells.addresses(&old.cell).map_err(transient)?.is_none() => false,
        Some(known) => known.cell == old.cell,
        // A failover serves an account that the directory lacks before it records it.
        None => copy.is_none_or(|copy| copy.began.0 + EPOCHS_SKIPPED < epoch.0),
    };
    drop(view);
    if is_current {
        let account = old.account;
        let cell = &old.cell;
        return Err(transient(format!(
            "a failover to this cell has not finished; run `bulkhead account failover {account} --to {cell} --force` again"
        )));
    }
    let fenced = old.order(Order::Fence { epoch }, Terms::default()).await?;
    FailPoint::MoveStep.pass();
    Ok(fenced.presence)
}

/// Succeeds only if the serving cell has all versions and messages of the deposed one.
pub(super) async fn rescue(cx: &Context, pass: Rescue<'_>) -> Result<(), Failure> {
    let account = pass.deposed.account;
    let cell = pass.deposed.cell.clone();
    let why = match copy_all(cx, pass).await {
        Ok(None) => return Ok(()),
        Ok(Some((count, first))) => {
            format!("{} {CANNOT_BE_COPIED}; the first is {first}", text::count(count, "unsent write"))
        }
        Err(CodedFailure { failure: Failure::Permanent(why), .. }) => {
            format!("cannot search for unsent versions; check that both cells run the current build: {why}")
        }
        Err(CodedFailure { code: ErrorCode::NoWorker, failure }) => failure.to_string(),
        Err(CodedFailure { failure, .. }) => return Err(failure),
    };
    // This replaces the reason from the time when the cell was down.
    let copy = read::moves::copy(&cx.directory.local_view(), account, &cell).map_err(transient)?;
    if let Some(copy) = copy.filter(|copy| copy.trouble.as_ref() != Some(&why)) {
        tracing::warn!(%account, %cell, why, "keeping the account's data in its previous cell, because some versions exist only there");
        let seen = (copy.began, Phase::Deposed);
        let to = Phase::Deposed;
        let trouble = Some(why.clone());
        let note = StandbyCommand::NoteStandby { account, cell, seen, to, in_sync: None, trouble };
        propose(cx, note).await.map_err(transient)?;
    }
    tokio::time::sleep(RESCUE_RETRY_PAUSE).await;
    Err(Failure::Transient(why))
}

/// Returns how many writes could not be copied and why the first one failed, if any did.
///
/// Each page is confirmed before the next one, because nodes remember only a limited number of consumed messages.
pub async fn copy_all(cx: &Context, mut pass: Rescue<'_>) -> Result<Option<(u64, String)>, CodedFailure> {
    let mut failed = None;
    loop {
        let task = CopyUnsent { search: pass.search.clone(), failed_over: pass.failed_over };
        let Some(lacking) = pass.lacking().await? else { return Ok(failed) };
        if let Some((count, first)) = copy_page(cx, &pass, task, lacking).await? {
            let (total, _) = failed.get_or_insert((0, first));
            *total = count.saturating_add(*total);
        }
    }
}

/// Has a worker copy the `lacking` writes. Only the serving cell can confirm that they have arrived.
async fn copy_page(
    cx: &Context,
    pass: &Rescue<'_>,
    task: CopyUnsent,
    mut lacking: Vec<Candidate>,
) -> Result<Option<(u64, String)>, CodedFailure> {
    let account = pass.home.account;
    let home = &pass.home.cell;
    for _ in 0..RESCUE_PAGE_TRIES {
        if lacking.is_empty() {
            break;
        }
        let send = pass.deposed.expelled_node().map_or(Grant::SendUnsent, |node| Grant::SendExpelled { node });
        let grants = [(&pass.deposed.cell, send), (home, Grant::ReceiveUnsent)];
        lacking = match jobs::between(cx, account, grants, task.clone()).finish_with_code().await? {
            UnsentReport::Complete => pass.unconfirmed(lacking).await?,
            UnsentReport::Incomplete { count, first } => return Ok(Some((count, first))),
        };
    }
    let why = |name| format!("{name}: a transfer worker reported it as copied, but cell {home} does not have it");
    Ok(lacking.first().map(|first| (lacking.len() as u64, why(&first.name))))
}

/// Stores the changes that the standby lacked. Returns their number, and why the list is not complete.
async fn list_unsent(cx: &Context, old: &Link, record: &FailoverRecord) -> Result<(u64, Option<String>), Failure> {
    let account = old.account;
    let epoch = record.epoch;
    let from = || old.cell.clone();
    let mut next = record.position.clone().map(Bytes::from);
    let mut count = 0;
    let mut page = 0;
    let mut why = next.is_none().then(|| "the standby never served the account".to_owned());
    if cx.cells.latest_recovery(&old.cell).await.map_err(transient)?.is_some_and(|recovery| recovery.at >= record.at) {
        why = Some("the cell was recovered from an older index, which may lack its last changes".into());
    }
    // The account is fenced, so its feed has an end.
    while let Some(position) = next.take() {
        let changes = match old.call(&Call::Unsent { position }).await {
            Ok(Unsent { changes, next: more }) => {
                next = more;
                changes
            }
            Err(Failure::Permanent(reason)) => {
                why = Some(reason);
                break;
            }
            Err(transient) => return Err(transient),
        };
        count += changes.len() as u64;
        if page >= UNSENT_PAGES_MAX && !changes.is_empty() {
            why = Some("only the oldest changes are listed".into());
        } else if !changes.is_empty() {
            propose(cx, StandbyCommand::NoteUnsent { account, from: from(), epoch, page, changes })
                .await
                .map_err(transient)?;
            page += 1;
        }
    }
    tracing::warn!(%account, cell = %old.cell, unsent = count, why, "the account's previous cell is back after a failover");
    let end = StandbyCommand::EndUnsent { account, from: from(), epoch, changes: count, why: why.clone() };
    propose(cx, end).await.map_err(transient)?;
    Ok((count, why))
}
