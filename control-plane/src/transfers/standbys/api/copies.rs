//! Failover to a kept copy, or to a standby that no longer receives changes.

use crate::{
    context::Context,
    directory::{command::Refusal, read, record::moves::CopyState, rules::cell},
    http::error::Failure,
    transfers::{
        moves::{
            plan::{position, release::is_served},
            rules::cannot_move,
        },
        standbys::command::StandbyCommand,
    },
};
use bulkhead_api::{BeginFailover, CopyAtStake};
use bulkhead_model::{AccountId, CellId};
use bulkhead_moves::{
    Link, Presence,
    call::{self, Call},
};
use bulkhead_replica::{Reader, StoreError};

pub(crate) fn refused(account: AccountId, why: impl ToString) -> Failure {
    Refusal::Standby { account, why: why.to_string() }.into()
}

/// A complete copy whose cell answers.
pub(crate) struct Usable {
    pub link: Link,
    /// The copy had stopped following the account.
    pub is_stale: bool,
}

/// Chooses the copy for a failover. A stale one is taken only if it is named and the failover forced. `why` is the refusal if there is no copy.
pub(crate) async fn choose(
    cx: &Context,
    id: AccountId,
    wanted: &BeginFailover,
    mut why: String,
) -> Result<Usable, Failure> {
    let view = cx.directory.view().await?;
    let mut all: Vec<_> = read::moves::copies(&view, id)?
        .into_iter()
        .map(|(cell, copy)| (copy.state != CopyState::Following, cell))
        .collect();
    // The target of a move has no record of its copy. A new copy is taken only if it is named.
    let running = read::moves::running(&view, id)?.map(|record| record.state);
    let running = running.filter(|running| running.keeps.is_some() || wanted.to.as_ref() == Some(&running.to));
    all.extend(running.iter().map(|running| (false, running.to.clone())));
    drop(view);
    all.retain(|(_, cell)| wanted.to.as_ref().is_none_or(|to| to == cell));
    all.sort();
    for (is_stale, cell) in all {
        let Some(link) = cx.cells.link(&cell, id).await? else { continue };
        let is_usable = match running.as_ref().filter(|running| running.to == cell && running.keeps.is_none()) {
            Some(running) => position(&link, &[Some(running.began)]).await.map(|position| position.is_some()),
            None => is_complete(&link, is_stale).await,
        };
        match is_usable {
            Ok(true) if is_stale && !(wanted.force && wanted.to.is_some()) => {
                let why = format!(
                    "the copy in cell {cell} no longer receives changes and may be out of date; to fail over to \
                     it and lose the later changes, use --to {cell} --force"
                );
                return Err(refused(id, why));
            }
            Ok(true) => return Ok(Usable { link, is_stale }),
            Ok(false) => {}
            Err(silent) => why = format!("the cell that has the account's copy does not answer: {silent}"),
        }
    }
    Err(refused(id, why))
}

async fn is_complete(link: &Link, is_stale: bool) -> Result<bool, call::Failure> {
    let status = link.status().await?;
    // A deposed cell stays fenced until another cell has its unsent versions, and has the whole account meanwhile.
    if is_stale && matches!(status.presence, Presence::Fenced { .. }) {
        return Ok(true);
    }
    if !matches!(status.presence, Presence::Copy { .. }) || status.read_to.is_none() {
        return Ok(false);
    }
    Ok(!is_stale || !link.call::<bool>(&Call::IsProvisional).await?)
}

/// Switches an account to a copy. The caller has found its cell `home` down, or the failover is forced.
pub(crate) async fn fail_over(cx: &Context, home: &CellId, Usable { link, is_stale }: Usable) -> Result<(), Failure> {
    let account = link.account;
    let to = link.cell.clone();
    if is_stale && is_served(cx, home, account).await {
        let why = format!(
            "cell {home} still serves the account, and the copy in cell {to} is out of date; to move without \
             losing data, run `bulkhead account move {account} --to {to}`"
        );
        return Err(refused(account, why));
    }
    // The copy needs its own change feed to maintain digests and to allow a failback.
    let pin = Call::Pin { follower: call::follower(home) };
    link.call::<()>(&pin).await.map_err(|why| refused(account, why))?;
    cx.directory.propose(StandbyCommand::FailOverToCopy { account, to, is_stale }).await?;
    cx.wake.notify_waiters();
    Ok(())
}

/// The copies, in cells that are in service, of the accounts that are in `lost` or were written off with it.
pub fn at_stake(view: &dyn Reader, lost: &CellId) -> Result<Vec<CopyAtStake>, StoreError> {
    let mut found = Vec::new();
    for ((account_id, cell), copy) in read::moves::all_copies(view)? {
        let home = match read::account(view, account_id)? {
            // An account that is being deleted cannot fail over.
            Some(known) if cannot_move(&known).is_some() => continue,
            Some(known) => Some(known.cell),
            None => read::written_off(view, account_id)?.map(|record| record.cell),
        };
        if home.as_ref() == Some(lost) && read::cell(view, &cell)?.is_some_and(|known| cell::is_routed(&known.state)) {
            found.push(CopyAtStake { account_id, cell, follows: copy.state == CopyState::Following });
        }
    }
    Ok(found)
}
