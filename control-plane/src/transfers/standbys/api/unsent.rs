//! `/v1/accounts/{account}/unsent`: lists, downloads, merges and abandons the writes that had not reached the standby before a failover.

use crate::{
    accounts::plan::{
        lost_changes,
        unsent::{failed, home, link, page},
    },
    context::Context,
    directory::{
        read,
        record::{expelled::ExpelledWrites, moves::Phase},
    },
    http::{
        error::{Failure, Reply},
        extract::{Body, Id},
    },
    limits::standbys::ABANDONED_MAX,
    transfers::standbys::plan::LastFailover,
};
use axum::{Json, extract::State};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bulkhead_api::{Abandoned, AwaitedCell, KeptBytes, KeptMerged, KeptVersions, ListKept, MergeKept, ReadKept};
use bulkhead_model::{AccountId, api::cell::NodeStatus, error_text, restrictions::Subject};
use bulkhead_moves::{
    Order, Presence,
    call::{self, Chunk, Terms},
    rescue,
};
use bulkhead_replica::{Reader, StoreError};

fn awaited(view: &dyn Reader, account: AccountId) -> Result<Vec<AwaitedCell>, StoreError> {
    let deposed =
        read::moves::copies(view, account)?.into_iter().filter(|(_, copy)| copy.phase() == Some(Phase::Deposed));
    Ok(deposed.map(|(cell, copy)| AwaitedCell { cell, why: copy.trouble }).collect())
}

/// The expelled nodes that have returned, and may still have writes of the account.
fn awaited_expelled(cx: &Context, view: &dyn Reader, account: AccountId) -> Result<Vec<AwaitedCell>, StoreError> {
    let home = read::account(view, account)?.map(|record| record.cell);

    let mut awaited = Vec::new();
    for subject in read::restrictions(view, None)?.imposed() {
        let Subject::ExpelledNode { cell, node } = subject else { continue };
        let is_home = home.as_ref() == Some(cell);
        let is_awaited = match read::expelled_writes(view, cell, *node)? {
            None | Some(ExpelledWrites::Saved) => false,
            Some(ExpelledWrites::Failed { accounts, .. }) => accounts.map_or(is_home, |left| left.contains(&account)),
            Some(ExpelledWrites::Pending) => {
                let report = cx.watch.report(cell).filter(|_| is_home);
                report.is_some_and(|report| report.status_of(*node).is_some_and(NodeStatus::is_expelled))
            }
        };
        // A write-off has its own search.
        if is_awaited && read::written_off_cell(view, cell)?.is_none() {
            let why = format!("see `bulkhead health` for its expelled node {cell}-{node}");
            awaited.push(AwaitedCell { cell: cell.clone(), why: Some(why) });
        }
    }
    Ok(awaited)
}

pub async fn list(
    State(cx): State<Context>,
    Id(account): Id<AccountId>,
    Body(ListKept { after }): Body<ListKept>,
) -> Reply<KeptVersions> {
    // Read this first, so that the list includes the versions of every cell that is no longer pending.
    let mut awaited = awaited(&cx.directory.view().await?, account)?;
    awaited.extend(awaited_expelled(&cx, &cx.directory.local_view(), account)?);

    let (versions, has_more) = page(&cx, account, after).await?;
    Ok(Json(KeptVersions { versions, has_more, awaited }))
}

pub async fn download(
    State(cx): State<Context>,
    Id(account): Id<AccountId>,
    Body(ReadKept { id, offset, allow_sse_s3 }): Body<ReadKept>,
) -> Reply<KeptBytes> {
    let home = home(&cx, account).await?;
    if offset == 0 {
        tracing::info!(account = %home.account, "an operator is downloading an unsent version");
    }
    let chunk: Chunk = home.call(&rescue::Call::Download { id, offset, allow_sse_s3 }.into()).await.map_err(failed)?;
    if !chunk.is_whole() {
        return Err(Failure::unavailable("the data was corrupted in transit from the cell; try again"));
    }
    Ok(Json(KeptBytes { base64: STANDARD.encode(chunk.bytes) }))
}

pub async fn merge(
    State(cx): State<Context>,
    Id(account): Id<AccountId>,
    Body(MergeKept { id, allow_sse_s3 }): Body<MergeKept>,
) -> Reply<KeptMerged> {
    let home = home(&cx, account).await?;
    match home.call(&rescue::Call::Merge { id, allow_sse_s3 }.into()).await {
        Ok(rescue::Merged { has_lost_grants }) => Ok(Json(KeptMerged { skipped: None, has_lost_grants })),
        Err(call::Failure::Permanent(why)) => Ok(Json(KeptMerged { skipped: Some(why), has_lost_grants: false })),
        Err(call::Failure::Transient(why)) => Err(Failure::unknown(format!("{why}; it is safe to retry the merge"))),
    }
}

pub async fn abandon(State(cx): State<Context>, Id(account): Id<AccountId>) -> Reply<Abandoned> {
    cx.relies_on_directory().await?;
    let home = home(&cx, account).await?;
    let account = home.account;
    let mut versions = Vec::new();
    let deposed = awaited(&cx.directory.view().await?, account)?;
    // With any other reason, some versions can still be copied.
    let has_failed = |one: &AwaitedCell| one.why.as_deref().is_some_and(error_text::has_uncopyable_writes);
    let Some(AwaitedCell { cell, .. }) = deposed.into_iter().find(has_failed) else {
        return Err(Failure::conflict(format!(
            "nothing to abandon: no cell has reported a failure to copy unsent writes of account {account}; if \
             its cell has just returned, try again in a minute"
        )));
    };
    let old = link(&cx, &cell, account).await?;
    let Presence::Fenced { epoch } = old.status().await.map_err(failed)?.presence else {
        return Err(Failure::conflict(format!("cell {cell} has not been fenced yet; try again in a minute")));
    };
    let started_at = cx.env.clock.wall();
    let known = LastFailover::read(&cx.directory.view().await?, account, &cell, epoch)?;
    let mut pass = known.rescue(&old, &home);
    let mut unlisted = 0;
    while let Some(lacking) = pass.lacking().await.map_err(failed)? {
        if let Some(locked) = lacking.iter().find(|one| one.is_locked) {
            return Err(Failure::conflict(format!("nothing was abandoned, because {} is locked", locked.name)));
        }
        versions.extend(lacking.into_iter().map(|one| one.name));
        unlisted += versions.len().saturating_sub(ABANDONED_MAX);
        versions.truncate(ABANDONED_MAX);
    }
    if !versions.is_empty() {
        tracing::warn!(%account, %cell, versions = versions.len() + unlisted, "an operator is abandoning unsent versions");
        lost_changes::dismiss(&cx, account, &cell, started_at).await?;
        old.order(Order::Keep { epoch }, Terms::default()).await.map_err(failed)?;
    }
    Ok(Json(Abandoned { versions, unlisted }))
}
