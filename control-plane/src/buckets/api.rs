//! `/v1/buckets`: ownership of bucket names. Called by cells.

use super::endpoints;
use crate::{
    accounts::plan::unsent,
    cell_client::CellError,
    context::Context,
    directory::{
        command::{Command, Done},
        keys, read,
        record::Account,
        rules::cell::is_routed,
    },
    http::{
        error::{Failure, Reply},
        extract::{self, Body, Params},
        routes::Routes,
    },
    transfers::standbys::command::StandbyCommand,
};
use axum::{
    Json,
    extract::{Path, State},
};
use bulkhead_api::Bucket;
use bulkhead_model::{
    AccountId, ClaimId,
    api::{
        cell::{ClaimSettled, SettleClaim},
        control_plane::{CheckDestination, ClaimBucket, Claimed, DestinationChecked},
    },
    names,
    tombstone::{Deleted, Tombstone},
};
use bulkhead_replica::Reader;
use bulkhead_worker::backups::archive::Archive;
use http::StatusCode;
use serde::Deserialize;

pub fn routes(routes: Routes) -> Routes {
    routes
        .add(endpoints::CLAIM, claim)
        .add(endpoints::SHOW, show)
        .add(endpoints::RELEASE, release)
        .add(endpoints::CHECK_DESTINATION, check_destination)
}

pub async fn claim(State(cx): State<Context>, Body(wanted): Body<ClaimBucket>) -> Reply<Claimed> {
    names::check_bucket_name(&wanted.bucket).map_err(Failure::invalid)?;
    cx.relies_on_directory().await?;
    check_name(&cx.directory.local_view(), &wanted.bucket, wanted.account)?;
    check_not_reserved(&cx, &wanted).await?;
    let command = Command::ClaimBucket { bucket: wanted.bucket, account: wanted.account };
    match cx.directory.propose(command).await? {
        Done::Claimed { claim } => Ok(Json(Claimed { claim })),
        Done::Ok
        | Done::AccountPlaced { .. }
        | Done::Operation { .. }
        | Done::Setting { .. }
        | Done::First
        | Done::Again { .. } => Err(Failure::failed("the directory returned an unexpected result")),
    }
}

pub async fn show(State(cx): State<Context>, Path(bucket): Path<String>) -> Reply<Bucket> {
    let record = read::bucket(&cx.directory.view().await?, &bucket)?;
    let record = record.ok_or_else(|| Failure::not_found("no account owns this bucket name"))?;
    Ok(Json(Bucket { bucket, account: record.account, claim: record.claim, committed: record.committed }))
}

async fn check_destination(
    State(cx): State<Context>,
    Body(question): Body<CheckDestination>,
) -> Reply<DestinationChecked> {
    cx.relies_on_directory().await?;
    let view = cx.directory.view().await?;
    let owner =
        read::bucket(&view, &question.bucket)?.map(|bucket| read::account(&view, bucket.account)).transpose()?;
    let owner = owner.flatten().ok_or_else(|| Failure::not_found("no account owns this bucket name"))?;
    drop(view);
    match cx.cells.check_destination(&owner.cell, &question).await {
        Err(CellError::Refused { status: StatusCode::NOT_FOUND, .. }) => {
            Err(Failure::not_found(format!("cell {} runs a build without this check", owner.cell)))
        }
        checked => Ok(Json(checked?)),
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Release {
    claim: String,
}

pub async fn release(
    State(cx): State<Context>,
    Path(bucket): Path<String>,
    Params(Release { claim }): Params<Release>,
) -> Result<StatusCode, Failure> {
    let claim: ClaimId = extract::id(&claim)?;
    // A directory that is behind may take a deposed cell for the account's cell. The caller's outbox retries.
    if read::is_on_hold(&cx.directory.view().await?)? {
        return Err(Failure::unavailable("bucket names cannot be released while the directory is being recovered"));
    }
    if let Some((account, home, has_copies)) = owner(&cx, &bucket, claim).await? {
        // The caller may have lost the account in a failover or a write-off, so only its current cell is believed.
        let question = SettleClaim { bucket: bucket.clone(), account, claim };
        if cx.cells.settle_claim(&home.cell, &question).await? == ClaimSettled::Exists {
            return Ok(StatusCode::NO_CONTENT);
        }
        // A copy that begins later cannot contain the bucket, so other accounts need no tombstone.
        let tombstone = Tombstone { account, what: Deleted::Bucket { name: bucket.clone(), claim }, epoch: home.epoch };
        cx.directory.add_tombstones(Vec::from_iter(has_copies.then_some(tombstone))).await?;

        // The bucket may have been empty only because the account has lost the objects that a copy still has.
        let has_losses = has_copies && unsent::has_unsaved_losses(&cx.directory.view().await?, account)?;
        if has_losses && !matches!(unsent::cell_with_lost_writes(&cx, account).await, Ok(None)) {
            cx.directory.propose(StandbyCommand::ReserveName { bucket: bucket.clone(), claim }).await?;
        }
    }
    cx.directory.propose(Command::ReleaseBucket { bucket, claim }).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// The bucket's owner, and whether it has copies in other cells.
async fn owner(cx: &Context, bucket: &str, claim: ClaimId) -> Result<Option<(AccountId, Account, bool)>, Failure> {
    let view = cx.directory.view().await?;
    let Some(account) = read::bucket(&view, bucket)?.filter(|known| known.claim == claim).map(|known| known.account)
    else {
        return Ok(None);
    };
    let has_copies =
        !read::moves::copies(&view, account)?.is_empty() || read::moves::running(&view, account)?.is_some();
    Ok(read::account(&view, account)?.map(|record| (account, record, has_copies)))
}

/// Refuses a bucket name of a written-off account while a copy of that account exists. A new bucket of that name would replace the copy's.
pub(super) fn check_name(view: &dyn Reader, name: &str, claimant: AccountId) -> Result<(), Failure> {
    for ((account, _), _) in read::moves::all_copies(view)? {
        let had_name = view.get(keys::WRITTEN_OFF, &keys::written_off_bucket(account, name))?.is_some();
        if had_name && account != claimant && read::account(view, account)?.is_none() {
            return Err(Failure::conflict("the bucket name belongs to a written-off account that still has a copy"));
        }
    }
    Ok(())
}

/// Refuses the name of another account's lost bucket while that bucket can still come back.
async fn check_not_reserved(cx: &Context, wanted: &ClaimBucket) -> Result<(), Failure> {
    let view = cx.directory.local_view();
    let owner = read::tombstones::lost_bucket_owner(&view, &wanted.bucket)?;
    let Some(account) = owner.filter(|owner| *owner != wanted.account) else { return Ok(()) };

    let has_returned_cell = match read::written_off(&view, account)? {
        Some(record) => cx.cells.returned_nodes(&record.cell)?.is_some(),
        None => false,
    };
    if has_returned_cell || unsent::cell_with_lost_writes(cx, account).await?.is_some() {
        return Err(Failure::conflict(
            "the bucket name belongs to an account whose data in another cell may still include the bucket",
        ));
    }

    let is_lost = match read::account(&view, account)? {
        // The write-off has yet to remove the account.
        Some(record) => read::cell(&view, &record.cell)?.is_none_or(|cell| !is_routed(&cell.state)),
        None => read::tombstones::purged(&view, account)?.is_none(),
    };
    // A restore records the account before its buckets.
    let may_return = is_lost || read::backups::restoring(&view, account)?.is_some();
    let Some(target) = read::backups::plan(&view)?.target.filter(|_| may_return) else { return Ok(()) };
    drop(view);

    if Archive::open(target, &cx.env).await?.chains(account).await?.is_empty() {
        return Ok(());
    }
    Err(Failure::conflict("the bucket name belongs to a written-off account that still has a backup"))
}
