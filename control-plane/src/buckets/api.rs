//! `/v1/buckets`: ownership of bucket names, which are unique in the fleet. A cell claims a name before it creates a
//! bucket, and releases the name after it deletes the bucket.

use crate::{
    accounts::plan::unsent,
    context::Context,
    directory::{
        command::{Command, CommandResult},
        keys, read,
        record::Account,
        rules::cell::is_routed,
    },
    http::{
        error::{ApiResult, HttpError},
        extract::{self, JsonBody, QueryParams},
        machines,
        routes::Routes,
    },
    transfers::standbys::command::StandbyCommand,
};
use axum::{
    Json,
    extract::{Path, State},
};
use bulkhead_api::{Bucket, endpoints::buckets as endpoints};
use bulkhead_model::{
    AccountId, ClaimId,
    api::{
        cell::{CHECK_DESTINATION, ClaimOutcome, RESOLVE_CLAIM, ResolveClaim},
        control_plane::{CheckReplicationDestination, ClaimBucket, ClaimResponse, DestinationCheckResult},
    },
    names,
    tombstone::{DeletedResource, Tombstone},
};
use bulkhead_raft_store::StateReader;
use bulkhead_worker::backups::repository::BackupRepository;
use http::StatusCode;
use serde::Deserialize;

pub fn routes(routes: Routes) -> Routes {
    routes
        .add(endpoints::CLAIM, claim)
        .add(endpoints::SHOW, show)
        .add(endpoints::RELEASE, release)
        .add(endpoints::CHECK_REPLICATION_DESTINATION, check_replication_destination)
}

pub async fn claim(State(cx): State<Context>, JsonBody(request): JsonBody<ClaimBucket>) -> ApiResult<ClaimResponse> {
    names::check_bucket_name(&request.bucket).map_err(HttpError::bad_request)?;
    cx.require_directory_not_on_hold().await?;
    machines::require_account(&cx.directory, request.account).await?;
    check_not_held_by_written_off_copy(&cx.directory.local_view(), &request.bucket, request.account)?;
    check_not_reserved_for_lost_bucket(&cx, &request).await?;

    let command = Command::ClaimBucket { bucket: request.bucket, account: request.account };
    match cx.directory.propose(command).await? {
        CommandResult::BucketClaimed { claim } => Ok(Json(ClaimResponse { claim })),
        CommandResult::Ok
        | CommandResult::AccountPlaced { .. }
        | CommandResult::OperationStarted { .. }
        | CommandResult::SettingChanged { .. }
        | CommandResult::NewRequest
        | CommandResult::DuplicateRequest { .. } => {
            Err(HttpError::execution_failed("the directory returned an unexpected result"))
        }
    }
}

pub async fn show(State(cx): State<Context>, Path(bucket): Path<String>) -> ApiResult<Bucket> {
    let record = read::bucket(&cx.directory.linearizable_view().await?, &bucket)?;
    let record = record.ok_or_else(|| HttpError::not_found("no account owns this bucket name"))?;
    Ok(Json(Bucket { bucket, account: record.account, claim: record.claim, committed: record.committed }))
}

async fn check_replication_destination(
    State(cx): State<Context>,
    JsonBody(request): JsonBody<CheckReplicationDestination>,
) -> ApiResult<DestinationCheckResult> {
    cx.require_directory_not_on_hold().await?;
    machines::require_account(&cx.directory, request.account).await?;
    let view = cx.directory.linearizable_view().await?;
    let owner = read::bucket(&view, &request.bucket)?.map(|bucket| read::account(&view, bucket.account)).transpose()?;
    let owner = owner.flatten().ok_or_else(|| HttpError::not_found("no account owns this bucket name"))?;
    drop(view);

    Ok(Json(cx.cell_admin.call(&owner.cell, CHECK_DESTINATION, &request).await?))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReleaseQuery {
    claim: String,
}

pub async fn release(
    State(cx): State<Context>,
    Path(bucket): Path<String>,
    QueryParams(ReleaseQuery { claim }): QueryParams<ReleaseQuery>,
) -> Result<StatusCode, HttpError> {
    let claim: ClaimId = extract::parse_id(&claim)?;
    // Do not release names while the directory (the control plane's database) is being recovered. It may be outdated,
    // and could mistake a cell that lost the account in a failover for the account's current cell. The calling cell
    // retries later.
    if read::is_on_hold(&cx.directory.linearizable_view().await?)? {
        return Err(HttpError::unavailable("bucket names cannot be released while the directory is being recovered"));
    }

    if let Some((account, account_record, has_copies)) = find_owner(&cx, &bucket, claim).await? {
        // Another cell must not cancel the claim of a bucket that is being created.
        let is_committed = read::bucket(&cx.directory.local_view(), &bucket)?.is_some_and(|record| record.committed);
        if !is_committed && machines::require_cell(&account_record.cell).is_err() {
            return Ok(StatusCode::NO_CONTENT);
        }

        // Confirm with the account's current cell that the bucket does not exist. The caller may be a cell that no
        // longer serves the account, after a failover or after it was declared lost.
        let request = ResolveClaim { bucket: bucket.clone(), account, claim };
        if cx.cell_admin.call(&account_record.cell, RESOLVE_CLAIM, &request).await? == ClaimOutcome::BucketExists {
            return Ok(StatusCode::NO_CONTENT);
        }

        // Record a tombstone (deletion record), so that a failover to an existing copy of the account does not bring
        // the bucket back. An account without copies needs none, because a later copy cannot contain the bucket.
        let tombstone = Tombstone {
            account,
            resource: DeletedResource::Bucket { name: bucket.clone(), claim },
            epoch: account_record.epoch,
        };

        cx.directory.add_tombstones(Vec::from_iter(has_copies.then_some(tombstone))).await?;

        // Keep the name reserved if the account has lost writes that one of its copies still has. The bucket may have
        // been empty, and thus deletable, only because of that loss.
        let has_losses = has_copies && unsent::has_unsaved_losses(&cx.directory.linearizable_view().await?, account)?;
        if has_losses && !matches!(unsent::cell_holding_lost_writes(&cx, account).await, Ok(None)) {
            cx.directory.propose(StandbyCommand::ReserveLostBucketName { bucket: bucket.clone(), claim }).await?;
        }
    }

    cx.directory.propose(Command::ReleaseBucket { bucket, claim }).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Returns the account that holds the bucket name under `claim`, its record, and whether it has copies in other cells.
async fn find_owner(
    cx: &Context,
    bucket: &str,
    claim: ClaimId,
) -> Result<Option<(AccountId, Account, bool)>, HttpError> {
    let view = cx.directory.linearizable_view().await?;
    let Some(account) =
        read::bucket(&view, bucket)?.filter(|record| record.claim == claim).map(|record| record.account)
    else {
        return Ok(None);
    };

    let has_copies = !read::moves::account_copies(&view, account)?.is_empty()
        || read::moves::running_move(&view, account)?.is_some();
    Ok(read::account(&view, account)?.map(|record| (account, record, has_copies)))
}

/// Rejects a bucket name of a written-off account (one whose cell was declared lost) while a copy of that account
/// exists. A new bucket with that name would replace the bucket in the copy.
pub(super) fn check_not_held_by_written_off_copy(
    view: &dyn StateReader,
    name: &str,
    claimant: AccountId,
) -> Result<(), HttpError> {
    for ((account, _), _) in read::moves::all_copies(view)? {
        let had_name = view.get(keys::WRITTEN_OFF, &keys::written_off_bucket(account, name))?.is_some();
        if had_name && account != claimant && read::account(view, account)?.is_none() {
            return Err(HttpError::conflict("the bucket name belongs to a written-off account that still has a copy"));
        }
    }
    Ok(())
}

/// Rejects a claim of a name that is reserved for another account because that account's bucket was lost. The name
/// stays reserved while the bucket can still be recovered from another cell or a backup.
async fn check_not_reserved_for_lost_bucket(cx: &Context, request: &ClaimBucket) -> Result<(), HttpError> {
    let view = cx.directory.local_view();
    let owner = read::tombstones::reserved_bucket_name_owner(&view, &request.bucket)?;
    let Some(account) = owner.filter(|owner| *owner != request.account) else { return Ok(()) };

    let is_written_off_cell_reachable = match read::written_off_account(&view, account)? {
        Some(record) => cx.cell_admin.reachable_written_off_nodes(&record.cell)?.is_some(),
        None => false,
    };

    if is_written_off_cell_reachable || unsent::cell_holding_lost_writes(cx, account).await?.is_some() {
        return Err(HttpError::conflict(
            "the bucket name belongs to an account whose data in another cell may still include the bucket",
        ));
    }

    let is_account_lost = match read::account(&view, account)? {
        // The account's record can still exist while its lost cell is being written off, so check the cell's state.
        Some(record) => read::cell(&view, &record.cell)?.is_none_or(|cell| !is_routed(&cell.state)),
        None => read::tombstones::purged_account(&view, account)?.is_none(),
    };

    // Also keep the name during a restore, which recreates the account before its buckets.
    let may_be_restored = is_account_lost || read::backups::running_restore(&view, account)?.is_some();
    let Some(backup_target) = read::backups::backup_config(&view)?.target.filter(|_| may_be_restored) else {
        return Ok(());
    };
    drop(view);

    if BackupRepository::open(backup_target, &cx.env).await?.list_chains(account).await?.is_empty() {
        return Ok(());
    }
    Err(HttpError::conflict("the bucket name belongs to a written-off account that still has a backup"))
}
