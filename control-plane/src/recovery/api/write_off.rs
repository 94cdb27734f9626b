//! `/v1/cells/{cell}/write-off`: starts a write-off, which declares a cell permanently lost and releases the names that
//! its accounts held. [`crate::recovery::controller::write_off`] completes it.

use crate::{
    cell_client::CellError,
    cells::api::read_cell_record,
    context::Context,
    directory::{command::Command, read, record, rules::cell},
    http::{
        error::{ApiResult, HttpError},
        extract::{PageQuery, PathId, QueryParams},
    },
    limits::{ACCOUNTS_PER_RESPONSE, AFFECTED_ACCOUNTS_LISTED_MAX, WRITTEN_OFF_BUCKETS_PER_RESPONSE},
    operations::{self, api::AcceptedResponse},
    provision::local::LocalProvisioner,
    transfers::standbys::command::StandbyCommand,
};
use axum::{Json, extract::State};
use bulkhead_api::{AffectedAccount, CellNode, WriteOffImpact, WrittenOffAccount};
use bulkhead_model::{AccountId, CellId, api::cell::StorageAmount, text};
use futures::future::join_all;
use http::StatusCode;
use std::cmp::Reverse;

/// Reports the accounts, buckets and account copies that would be lost in a write-off.
pub async fn impact(State(cx): State<Context>, PathId(id): PathId<CellId>) -> ApiResult<WriteOffImpact> {
    let record = read_cell_record(&cx, &id).await?;
    assess_impact(&cx, id, &record).await.map(Json)
}

/// Writes the cell off, unless one of its nodes still has data.
pub async fn start(State(cx): State<Context>, PathId(id): PathId<CellId>) -> Result<AcceptedResponse, HttpError> {
    cx.require_directory_verified().await?;
    let record = read_cell_record(&cx, &id).await?;
    let WriteOffImpact {
        rejection_reason, account_count: accounts, bucket_count: buckets, last_reported_storage, ..
    } = assess_impact(&cx, id.clone(), &record).await?;
    if let Some(reason) = rejection_reason {
        return Err(HttpError::conflict(reason));
    }

    let size = last_reported_storage
        .map_or_else(String::new, |size| format!("; last known size: {}", text::format_bytes(size.bytes)));
    let mut note = format!(
        "written off with {} and {}{size}",
        text::format_count(accounts, "account"),
        text::format_count(buckets, "bucket")
    );
    if read::is_on_hold(&cx.directory.linearizable_view().await?)? {
        note += "; the recovered directory may not know all accounts that had moved here, and they now lack the writes \
            of that time; look for backups from this cell with `bulkhead backup list --stored`";
    }

    let result = cx.directory.propose(Command::WriteOffCell { cell: id, progress_message: note }).await?;
    operations::api::accepted_response(&cx, result).await
}

pub async fn discard_unsent_writes(
    State(cx): State<Context>,
    PathId(cell): PathId<CellId>,
) -> Result<StatusCode, HttpError> {
    if read::written_off_cell(&cx.directory.linearizable_view().await?, &cell)?.is_none() {
        return Err(HttpError::conflict(format!("cell {cell} has not been written off")));
    }
    cx.directory
        .propose(StandbyCommand::RecordWriteRecovery {
            cell,
            write_recovery: record::disaster_recovery::UnsentWritesState::Discarded,
        })
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Lists the accounts that were written off with a cell.
pub async fn list(
    State(cx): State<Context>,
    PathId(id): PathId<CellId>,
    QueryParams(PageQuery { after }): QueryParams<PageQuery>,
) -> ApiResult<Vec<WrittenOffAccount>> {
    read_cell_record(&cx, &id).await?;
    let page_limits = (ACCOUNTS_PER_RESPONSE, WRITTEN_OFF_BUCKETS_PER_RESPONSE);
    let accounts =
        crate::recovery::read::written_off_accounts(&cx.directory.linearizable_view().await?, &id, after, page_limits)?;
    let to_api_account =
        |(account_id, record, buckets): (AccountId, record::disaster_recovery::WrittenOffAccount, Vec<String>)| {
            WrittenOffAccount {
                account_id,
                display_name: record.display_name,
                email: record.email,
                written_off_at: record.written_off_at,
                bucket_names: buckets,
            }
        };

    Ok(Json(accounts.into_iter().map(to_api_account).collect()))
}

async fn assess_impact(cx: &Context, cell: CellId, record: &record::Cell) -> Result<WriteOffImpact, HttpError> {
    // Also check a node that is joining the cell as a replacement, because it may already have copied the data.
    let joining_nodes = record.replacement.iter().filter_map(|replacement| replacement.planned_node.as_ref());
    let nodes = record.nodes.iter().chain(joining_nodes).filter(|_| cell::may_be_written_off(&record.state));
    let node_rejection_reasons = join_all(nodes.map(|node| node_rejection_reason(cx, &cell, node))).await;
    let rejection_reason =
        node_rejection_reasons.into_iter().flatten().next().map(|reason| format!("cell {cell} is not lost: {reason}"));
    let rejection_reason = rejection_reason.or(crate::transfers::standbys::api::write_off_rejection_reason(
        &cx.directory.linearizable_view().await?,
        &cell,
    )?);
    let copies = crate::transfers::standbys::api::copies::copies_that_could_take_over(
        &cx.directory.linearizable_view().await?,
        &cell,
    )?;
    let cells = read::cells(&cx.directory.local_view())?;
    cx.cell_monitor
        .recheck_down_cells(&cx.cell_admin, &cells, |id| {
            copies.iter().any(|copy| copy.receives_changes && copy.cell == *id)
        })
        .await;

    // A usable copy of an account in another cell blocks the write-off, unless that cell is also down. The account can
    // still fail over to such a copy afterwards.
    let usable_copy = copies.iter().find(|copy| copy.receives_changes && cx.cell_monitor.outage(&copy.cell).is_none());
    let rejection_reason = rejection_reason
        .or(usable_copy.filter(|_| cell::may_be_written_off(&record.state)).map(|copy| {
        let account = copy.account_id;
        let copy_cell = &copy.cell;
        format!(
            "cell {copy_cell} has a copy of account {account} of cell {cell}: run `bulkhead account failover --cell \
             {cell}` first, or delete the copy with `bulkhead account moves release {account} --force`"
        )
    }));

    let mut account_count = 0;
    let mut bucket_count = 0;
    let mut largest_accounts = Vec::new();
    let mut after = None;
    loop {
        let batch = read::accounts_after(&cx.directory.linearizable_view().await?, after, ACCOUNTS_PER_RESPONSE)?;
        let Some((last_id, _)) = batch.last() else { break };
        after = Some(*last_id);
        for (account_id, record) in batch.into_iter().filter(|(_, record)| record.cell == cell) {
            account_count += 1;
            bucket_count += record.bucket_count;
            let record::Account { display_name, email, bucket_count: buckets, .. } = record;
            largest_accounts.push(AffectedAccount { account_id, display_name, email, bucket_count: buckets });
        }

        largest_accounts.sort_by_key(|account| (Reverse(account.bucket_count), account.account_id));
        largest_accounts.truncate(AFFECTED_ACCOUNTS_LISTED_MAX);
    }

    let last_reported_storage =
        cx.cell_monitor.last_usage(&cell).map(|stats| StorageAmount { bytes: stats.bytes, objects: stats.objects });
    Ok(WriteOffImpact {
        cell,
        rejection_reason,
        account_count,
        bucket_count,
        last_reported_storage,
        largest_accounts,
        copies,
    })
}

/// Returns why this node blocks the write-off, or `None` if it is unreachable or restarted with an empty disk.
async fn node_rejection_reason(cx: &Context, id: &CellId, node: &CellNode) -> Option<String> {
    let node_id = node.node;
    let stop_hint = cx
        .provisioner
        .local_provisioner()
        .map(|_| format!(" (`bulkhead node stop {}`)", LocalProvisioner::process_name(id, node_id)));

    let stop_hint = format!("stop this node if you accept losing its data{}", stop_hint.unwrap_or_default());
    match cx.cell_admin.node_status(id, node.admin).await {
        Ok(status)
            if status.cell != *id || status.node != node_id || status.must_be_replaced || status.applied_index == 0 =>
        {
            None
        }
        Ok(_) => Some(format!(
            "node {node_id} is running and still has data; start the other nodes, run `bulkhead cell recover {id}`, or \
             {stop_hint}"
        )),
        Err(CellError::Unreachable { .. } | CellError::OutcomeUnknown { no_response: true, .. }) => None,
        // The cell's admin token may have been lost with the cell's files. In that case, check only whether the node
        // responds at all.
        Err(CellError::AdminToken(_)) if cx.cell_admin.is_unresponsive(node).await => None,
        Err(error) => Some(format!(
            "a process is still listening at {}, the address of node {node_id}: {error}; {stop_hint}",
            node.admin
        )),
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the `json!` macro calls `unwrap`")]
mod tests {
    use super::*;
    use crate::{
        recovery::controller::write_off,
        testing::{ControlPlaneFixture, error_message},
    };
    use bulkhead_api::CellState;
    use http::Method;
    use serde_json::json;

    #[tokio::test]
    async fn write_off_requires_cell_without_data_and_lists_its_accounts() {
        let mut fixture = ControlPlaneFixture::start().await;
        fixture.allow_undelete_for_a_week();
        let ada_id = fixture.create_account("ada").await.to_string();
        let eve_id = fixture.create_account("eve").await.to_string();
        let account = ada_id.parse().expect("an id");
        for bucket in ["photos", "films"] {
            fixture.propose(Command::ClaimBucket { bucket: bucket.into(), account }).await;
        }

        fixture.observe_cell("c1").await;
        let (_, impact) = fixture.call_api(Method::GET, "/v1/cells/c1/write-off", None).await;
        assert_eq!((&impact["accounts"], &impact["buckets"]), (&json!(2), &json!(2)), "{impact}");
        assert_eq!((&impact["held"]["bytes"], &impact["largest"][0]["account_id"]), (&json!(0), &json!(ada_id)));
        assert!(impact["not_lost"].as_str().is_some_and(|reason| reason.contains("not lost: node 1")), "{impact}");

        let write_off = async || fixture.call_api(Method::POST, "/v1/cells/c1/write-off", None).await;
        let (status, response) = write_off().await;
        assert_eq!(status, StatusCode::CONFLICT);
        assert!(error_message(&response).contains("node 1 is running and still has data"), "{response}");

        fixture.fake_cell.lock().has_empty_disk = true;
        assert_eq!(
            fixture.call_api(Method::POST, &format!("/v1/accounts/{eve_id}/purge"), None).await.0,
            StatusCode::ACCEPTED
        );

        let (status, operation) = write_off().await;
        assert_eq!((status, &operation["state"]), (StatusCode::ACCEPTED, &json!("running")), "{operation}");
        let restore = async || fixture.call_api(Method::POST, &format!("/v1/accounts/{eve_id}/restore"), None).await;
        assert!(error_message(&restore().await.1).contains("only be restored from a backup"), "{:?}", restore().await);
        write_off::run_pass(&fixture.cx.directory).await.expect("readable");

        let (status, response) = restore().await;
        assert_eq!(status, StatusCode::NOT_FOUND);
        assert!(error_message(&response).contains("written off with its cell c1"), "{response}");
        assert_eq!(fixture.cell_record("c1").state, CellState::Dismantling { release_name: false });
        assert_eq!(write_off().await.0, StatusCode::CONFLICT);

        let (_, response) = fixture.call_api(Method::GET, "/v1/cells/c1/written-off", None).await;
        let ada_entry =
            response.as_array().expect("accounts").iter().find(|entry| entry["account_id"] == ada_id).expect("listed");
        assert_eq!(
            (&ada_entry["email"], &ada_entry["buckets"]),
            (&json!("ada@example.com"), &json!(["films", "photos"]))
        );

        let (_, next_page) = fixture
            .call_api(Method::GET, &format!("/v1/cells/c1/written-off?after={}", ada_id.max(eve_id)), None)
            .await;
        assert_eq!(next_page, json!([]));
    }
}
