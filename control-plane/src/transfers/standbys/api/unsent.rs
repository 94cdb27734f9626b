//! Handles `/v1/accounts/{account}/unsent`: lists, downloads, merges and abandons the writes that had not reached the
//! standby before a failover.

use crate::{
    accounts::plan::{
        lost_changes,
        unsent::{client_for_cell, client_for_current_cell, list_saved_versions_page, transfer_failure_to_http},
    },
    context::Context,
    directory::{
        read,
        reason::ReasonKind,
        record::{
            expelled::ExpelledWriteRecovery,
            moves::{CopyRecord, StandbyPhase},
        },
    },
    http::{
        error::{ApiResult, HttpError},
        extract::{JsonBody, PathId},
    },
    limits::standbys::ABANDONED_VERSIONS_LISTED_MAX,
    transfers::standbys::plan::{LastFailover, unsent_writes::copy_unsent_writes},
};
use axum::{Json, extract::State};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bulkhead_api::{
    AbandonedVersions, CellWithUnsentVersions, ListUnsentRequest, MergeUnsentRequest, ReadUnsentRequest, UnsentBytes,
    UnsentMergeResult, UnsentVersions,
};
use bulkhead_model::{AccountId, CellId, api::cell::NodeStatus, restrictions::Restriction};
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_transfer::{
    AccountPresence, PresenceCommand,
    call::{self, Chunk, PresenceCommandParams},
    unsent_writes,
};

fn deposed_copies(view: &dyn StateReader, account: AccountId) -> Result<Vec<(CellId, CopyRecord)>, StoreError> {
    let copies = read::moves::account_copies(view, account)?.into_iter();
    Ok(copies.filter(|(_, copy)| copy.standby_phase() == Some(StandbyPhase::Deposed)).collect())
}

/// Returns an entry for each node that was expelled by a cell recovery, has come back, and may still have writes of the
/// account that have not been copied.
fn expelled_nodes_to_copy_from(
    cx: &Context,
    view: &dyn StateReader,
    account: AccountId,
) -> Result<Vec<CellWithUnsentVersions>, StoreError> {
    let current_cell = read::account(view, account)?.map(|record| record.cell);

    let mut awaited_cells = Vec::new();
    for restriction in read::restrictions(view, None)?.imposed() {
        let Restriction::ExpelledNode { cell, node } = restriction else { continue };
        let is_current_cell = current_cell.as_ref() == Some(cell);
        let is_awaited = match read::expelled_write_recovery(view, cell, *node)? {
            None | Some(ExpelledWriteRecovery::Saved) => false,
            Some(ExpelledWriteRecovery::Incomplete { accounts, .. }) => {
                accounts.map_or(is_current_cell, |remaining_accounts| remaining_accounts.contains(&account))
            }
            Some(ExpelledWriteRecovery::Pending) => {
                let report = cx.cell_monitor.recent_report(cell).filter(|_| is_current_cell);
                report.is_some_and(|report| report.status_of(*node).is_some_and(NodeStatus::is_expelled))
            }
        };

        // Skip the nodes of a written-off cell. The controller for written-off cells searches them for unsent writes.
        if is_awaited && read::written_off_cell(view, cell)?.is_none() {
            let reason = format!("see `bulkhead health` for its expelled node {cell}-{node}");
            awaited_cells.push(CellWithUnsentVersions { cell: cell.clone(), reason: Some(reason) });
        }
    }

    Ok(awaited_cells)
}

pub async fn list(
    State(cx): State<Context>,
    PathId(account): PathId<AccountId>,
    JsonBody(ListUnsentRequest { after }): JsonBody<ListUnsentRequest>,
) -> ApiResult<UnsentVersions> {
    // Find the cells that may still have unsent writes before listing the versions that have already been copied. In
    // this order, the list includes the unsent versions of every cell that is not in `awaited_cells`.
    let copies = deposed_copies(&cx.directory.linearizable_view().await?, account)?;
    let mut awaited_cells: Vec<_> =
        copies.into_iter().map(|(cell, copy)| CellWithUnsentVersions { cell, reason: copy.error_text() }).collect();
    awaited_cells.extend(expelled_nodes_to_copy_from(&cx, &cx.directory.local_view(), account)?);

    let (versions, has_more) = list_saved_versions_page(&cx, account, after).await?;
    Ok(Json(UnsentVersions { versions, has_more, cells_pending_copy: awaited_cells }))
}

pub async fn download(
    State(cx): State<Context>,
    PathId(account): PathId<AccountId>,
    JsonBody(ReadUnsentRequest { id, offset, allow_sse_s3 }): JsonBody<ReadUnsentRequest>,
) -> ApiResult<UnsentBytes> {
    let serving_client = client_for_current_cell(&cx, account).await?;
    if offset == 0 {
        tracing::info!(account = %serving_client.account, "an operator is downloading an unsent version");
    }

    let chunk: Chunk = serving_client
        .call(&unsent_writes::UnsentWriteCall::Download { id, offset, allow_sse_s3 }.into())
        .await
        .map_err(transfer_failure_to_http)?;

    if !chunk.is_intact() {
        return Err(HttpError::unavailable("the data was corrupted in transit from the cell; try again"));
    }
    Ok(Json(UnsentBytes { base64: STANDARD.encode(chunk.bytes) }))
}

pub async fn merge(
    State(cx): State<Context>,
    PathId(account): PathId<AccountId>,
    JsonBody(MergeUnsentRequest { id, allow_sse_s3 }): JsonBody<MergeUnsentRequest>,
) -> ApiResult<UnsentMergeResult> {
    let serving_client = client_for_current_cell(&cx, account).await?;
    match serving_client.call(&unsent_writes::UnsentWriteCall::Merge { id, allow_sse_s3 }.into()).await {
        Ok(unsent_writes::MergeResult { public_grants_removed }) => {
            Ok(Json(UnsentMergeResult { skip_reason: None, public_grants_removed }))
        }
        Err(call::TransferFailure::Permanent(reason)) => {
            Ok(Json(UnsentMergeResult { skip_reason: Some(reason), public_grants_removed: false }))
        }
        Err(call::TransferFailure::Transient(reason)) => {
            Err(HttpError::outcome_unknown(format!("{reason}; it is safe to retry the merge")))
        }
    }
}

pub async fn abandon(State(cx): State<Context>, PathId(account): PathId<AccountId>) -> ApiResult<AbandonedVersions> {
    cx.require_directory_not_on_hold().await?;
    let serving_client = client_for_current_cell(&cx, account).await?;
    let account = serving_client.account;
    let mut versions = Vec::new();
    let copies = deposed_copies(&cx.directory.linearizable_view().await?, account)?;

    // Writes can be abandoned only in a cell that has reported that they can never be copied. After any other error,
    // some versions can still be copied.
    let Some((cell, _)) = copies.into_iter().find(|(_, copy)| copy.error_kind() == Some(ReasonKind::UncopyableWrites))
    else {
        return Err(HttpError::conflict(format!(
            "nothing to abandon: no cell has reported that the remaining unsent writes of account {account} can never \
             be copied; see `bulkhead account unsent {account}`"
        )));
    };

    let deposed_client = client_for_cell(&cx, &cell, account).await?;
    let AccountPresence::Fenced { epoch } = deposed_client.status().await.map_err(transfer_failure_to_http)?.presence
    else {
        return Err(HttpError::conflict(format!("cell {cell} has not been fenced yet; try again in a minute")));
    };
    let started_at = cx.env.clock.wall_time();
    let last_failover = LastFailover::read(&cx.directory.linearizable_view().await?, account, &cell, epoch)?;

    // Try once more, because the cell's report may be older than a recovery of the account's current cell.
    let failures = copy_unsent_writes(&cx, last_failover.unsent_write_search(&deposed_client, &serving_client)).await;
    let failures = failures.map_err(|error| transfer_failure_to_http(error.failure))?;
    if let Some(failures) = failures.filter(|failures| !failures.is_permanent) {
        return Err(HttpError::unavailable(format!("nothing was abandoned: {}", failures.describe("unsent write"))));
    }

    let mut search = last_failover.unsent_write_search(&deposed_client, &serving_client);
    let mut unlisted_count = 0;

    while let Some(missing_writes) = search.next_missing_candidates().await.map_err(transfer_failure_to_http)? {
        if let Some(locked_write) = missing_writes.iter().find(|entry| entry.is_locked) {
            return Err(HttpError::conflict(format!("nothing was abandoned, because {} is locked", locked_write.name)));
        }
        versions.extend(missing_writes.into_iter().map(|entry| entry.name));
        unlisted_count += versions.len().saturating_sub(ABANDONED_VERSIONS_LISTED_MAX);
        versions.truncate(ABANDONED_VERSIONS_LISTED_MAX);
    }

    if !versions.is_empty() {
        tracing::warn!(%account, %cell, versions = versions.len() + unlisted_count, "an operator is abandoning unsent versions");
        lost_changes::mark_safe_to_discard(&cx, account, &cell, started_at).await?;
        deposed_client
            .change_presence(PresenceCommand::KeepAsCopy { epoch }, PresenceCommandParams::default())
            .await
            .map_err(transfer_failure_to_http)?;
    }

    Ok(Json(AbandonedVersions { versions, unlisted_count }))
}
