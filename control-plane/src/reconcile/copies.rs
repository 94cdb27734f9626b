//! Looks after the copy that a move has left in a cell: has it follow the account, and deletes it when its time is over.
//!
//! A copy is deleted only after the account's cell has read all of its bytes, unless the copy or the account is not wanted any more.

use super::moves::{pace, propose};
use crate::{
    api::Api,
    cells::CellError,
    limits::{COPY_FOLLOW_EVERY, COPY_RETRY_PAUSE, TROUBLE_AFTER},
    store::{
        DirectoryError,
        command::moves::MoveCommand,
        read, read_moves,
        record::moves::{CopyRecord, CopyState},
    },
};
use bulkhead_model::{AccountId, CellId};
use bulkhead_moves::{
    call::{self, Failure},
    kept,
};
use bytes::Bytes;
use tokio::sync::{Semaphore, SemaphorePermit};

/// The next thing to do with a copy.
#[derive(Debug, PartialEq, Eq)]
enum Need {
    Follow,
    Inspect,
    Discard,
    /// The account was lost with its cell, and this is all that is left of it.
    Rescue,
    Nothing,
}

/// A copy as the directory has it now.
struct Seen {
    record: CopyRecord,
    /// The account's cell.
    home: Option<CellId>,
    need: Need,
}

fn look(api: &Api, account: AccountId, cell: &CellId) -> Result<Option<Seen>, DirectoryError> {
    let view = api.directory.local_view();
    let Some(record) = read_moves::copy(&view, account, cell)?.filter(|copy| copy.standby.is_none()) else {
        return Ok(None);
    };
    let home = read::account(&view, account)?.map(|known| known.cell);
    let is_lost = |id| {
        Ok::<_, DirectoryError>(!read::cell(&view, id)?.is_some_and(|known| crate::domain::cell::runs(&known.state)))
    };
    let is_due = record.until <= api.env.clock.wall() || read_moves::drain(&view, cell)?.is_some();
    let need = match &home {
        _ if record.state == CopyState::Unwanted || is_lost(cell)? => Need::Discard,
        None if read::written_off(&view, account)?.is_some() => Need::Rescue,
        // The copy's key must not outlive a deleted account.
        None => Need::Discard,
        Some(home) if is_lost(home)? => Need::Rescue,
        Some(_) if read_moves::running(&view, account)?.is_some() => Need::Nothing,
        Some(_) if is_due => Need::Inspect,
        Some(_) if record.state == CopyState::Following => Need::Follow,
        Some(_) => Need::Nothing,
    };
    Ok(Some(Seen { record, home, need }))
}

/// Works on a copy until it is gone.
pub(super) async fn keep(
    api: &Api,
    (account, cell): (AccountId, &CellId),
    inspections: &Semaphore,
) -> Result<(), CellError> {
    let mut keeper = Keeper { api, account, cell, inspections, inspection: None };
    let mut failing = None;
    while let Some(seen) = look(api, account, cell)? {
        let began = seen.record.began;
        let note =
            |state, trouble| propose(api, MoveCommand::NoteCopy { account, cell: cell.clone(), began, state, trouble });
        match keeper.step(&seen).await? {
            Ok(()) if failing.take().is_some() && seen.record.trouble.is_some() => {
                note(seen.record.state, None).await?
            }
            Ok(()) => {}
            // An account that has begun to move again refuses too, and only for a moment.
            Err(Failure::Permanent(why))
                if seen.need == Need::Follow
                    && look(api, account, cell)?.is_some_and(|now| now.need == Need::Follow) =>
            {
                note(CopyState::Stale, Some(why)).await?;
            }
            Err(failure) => {
                let since = *failing.get_or_insert(api.env.clock.now());
                if seen.record.trouble != Some(failure.to_string()) && api.env.clock.now() >= since + TROUBLE_AFTER {
                    tracing::warn!(%account, %cell, %failure, "a kept copy cannot be looked after");
                    note(seen.record.state, Some(failure.to_string())).await?;
                }
                tokio::time::sleep(COPY_RETRY_PAUSE).await;
            }
        }
    }
    Ok(())
}

struct Keeper<'a> {
    api: &'a Api,
    account: AccountId,
    cell: &'a CellId,
    inspections: &'a Semaphore,
    /// The cell that is being inspected, and how far that is.
    inspection: Option<(CellId, Option<Bytes>, SemaphorePermit<'a>)>,
}

impl Keeper<'_> {
    async fn step(&mut self, seen: &Seen) -> Result<Result<(), Failure>, CellError> {
        let (api, account, began) = (self.api, self.account, seen.record.began);
        let copy = api.cells.link(self.cell, account).await?;
        let home = match &seen.home {
            Some(home) => api.cells.link(home, account).await?,
            None => None,
        };
        let inspection = self.inspection.take();
        match (&seen.need, &home, &copy) {
            (Need::Follow, Some(home), Some(copy)) => match kept::follow(home, copy, began, &pace(api)).await {
                Ok(true) => tokio::time::sleep(COPY_FOLLOW_EVERY).await,
                followed => return Ok(followed.map(drop)),
            },
            (Need::Inspect, Some(link), _) => {
                let (from, permit) = match inspection.filter(|(inspected, _, _)| *inspected == link.cell) {
                    Some((_, from, permit)) => (from, permit),
                    None => (None, self.inspections.acquire().await.expect("the semaphore is never closed")),
                };
                let (next, inspected) = match kept::inspect(link, from.clone(), &pace(api)).await {
                    Ok(None) => return self.discard(seen, home.as_ref(), copy.as_ref()).await,
                    Ok(next) => (next, Ok(())),
                    // Other copies must not wait for an account with a damaged object.
                    Err(failure) if seen.record.trouble.is_some() => return Ok(Err(failure)),
                    Err(failure) => (from, Err(failure)),
                };
                self.inspection = Some((link.cell.clone(), next, permit));
                return Ok(inspected);
            }
            (Need::Discard, ..) => return self.discard(seen, home.as_ref(), copy.as_ref()).await,
            (Need::Rescue, ..) => {
                return Ok(Err(Failure::Transient("the account was lost with its cell, so this copy stays".into())));
            }
            (Need::Follow | Need::Inspect | Need::Nothing, ..) => tokio::time::sleep(COPY_RETRY_PAUSE).await,
        }
        Ok(Ok(()))
    }

    async fn discard(
        &self,
        seen: &Seen,
        home: Option<&bulkhead_moves::Link>,
        copy: Option<&bulkhead_moves::Link>,
    ) -> Result<Result<(), Failure>, CellError> {
        let (account, cell, began) = (self.account, self.cell.clone(), seen.record.began);
        // From here on no move goes on from this copy. One that has begun meanwhile has taken it over.
        propose(
            self.api,
            MoveCommand::NoteCopy {
                account,
                cell: cell.clone(),
                began,
                state: CopyState::Unwanted,
                trouble: seen.record.trouble.clone(),
            },
        )
        .await?;
        if look(self.api, account, &cell)?.is_none_or(|now| now.record.began != began) {
            return Ok(Ok(()));
        }
        if let Err(failure) = kept::discard(home, call::follower(&cell), copy, began).await {
            return Ok(Err(failure));
        }
        tracing::info!(%account, %cell, "a copy of an account was deleted");
        propose(self.api, MoveCommand::ForgetCopy { account, cell, began }).await?;
        Ok(Ok(()))
    }
}
