//! `/v1/audit/requests`: searches the request journals of cell nodes for changes made by tenants. Periods that could
//! not be searched are reported as gaps.

use crate::{
    context::Context,
    directory::{read, record::Cell, rules::cell},
    http::{
        account_names,
        error::{ApiResult, HttpError},
        extract::QueryParams,
    },
    limits::{CONCURRENT_JOURNAL_SEARCHES, OPERATIONS_KEPT},
};
use axum::{Json, extract::State};
use bulkhead_api::{CellState, OperationKind, periods};
use bulkhead_model::{
    AccountId, CellId, Epoch,
    api::audit::{AuditQuery, AuditQueryResult},
};
use bulkhead_raft_store::{StateReader, StoreError};
use futures::future::join_all;
use serde::Deserialize;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TenantChangesQuery {
    #[serde(rename = "who")]
    caller: Option<String>,
    #[serde(rename = "what")]
    action: Option<String>,
    account: Option<String>,
    bucket: Option<String>,
    object: Option<String>,
    from: Option<String>,
    to: Option<String>,
}

pub async fn search(
    State(cx): State<Context>,
    QueryParams(TenantChangesQuery { caller, action, account, bucket, object, from, to }): QueryParams<
        TenantChangesQuery,
    >,
) -> ApiResult<AuditQueryResult> {
    let parse_time = |name, text: Option<String>| {
        text.map(|text| periods::parse_time(name, &text)).transpose().map_err(HttpError::bad_request)
    };
    let account = account.map(|name| account_names::resolve_account(&cx.directory, &name)).transpose()?;
    let request = AuditQuery {
        from: parse_time("from", from)?,
        to: parse_time("to", to)?,
        account,
        caller,
        action,
        bucket,
        object,
    };

    let cells = cells_to_search(&cx.directory.linearizable_view().await?, account)?;
    let mut results = AuditQueryResult::default();
    let (running_cells, stopped_cells): (Vec<_>, Vec<_>) =
        cells.into_iter().partition(|(_, record)| cell::should_run(&record.state));
    for batch in running_cells.chunks(CONCURRENT_JOURNAL_SEARCHES) {
        for cell_result in join_all(batch.iter().map(|(cell, _)| cx.cell_admin.search_journals(cell, &request))).await {
            results.merge(cell_result?);
        }
    }

    let search_start = request.from.max(results.next_page_before);
    for (id, record) in stopped_cells.iter().filter(|(_, record)| search_start <= Some(record.state_entered_at)) {
        let state = cell::state_name(&record.state);
        let since = cell::format_time(record.state_entered_at);
        results.gap_reasons.push(format!("cell {id} was not searched: it has been {state} since {since}"));
    }

    for (_, operation) in read::recent_operations(&cx.directory.local_view(), OPERATIONS_KEPT as usize)? {
        let finished_at = operation.steps.last().map_or(operation.started_at, |step| step.at);
        if operation.kind == OperationKind::ReplaceNode
            && search_start <= Some(finished_at)
            && running_cells.iter().any(|(id, _)| id.as_str() == operation.target)
        {
            results.gap_reasons.push(format!(
                "a node of cell {} was replaced at {}, and its entries are lost",
                operation.target,
                cell::format_time(finished_at)
            ));
        }
    }

    Ok(Json(results))
}

/// Returns the cells that may have served the requests. Journal entries stay in the cell that wrote them, so the search
/// is limited to one cell only for an account that has never moved (its epoch is still 1). A bucket filter does not
/// narrow the search, because the bucket's name may once have belonged to an account in another cell.
fn cells_to_search(view: &dyn StateReader, account: Option<AccountId>) -> Result<Vec<(CellId, Cell)>, StoreError> {
    let record = account.map(|account| read::account(view, account)).transpose()?.flatten();
    let only_cell = record.filter(|record| record.epoch == Epoch(1)).map(|record| record.cell);
    let may_have_served_requests =
        |record: &Cell| !cell::is_being_stamped(&record.state) && !matches!(record.state, CellState::Failed { .. });
    let is_relevant = |(id, record): &(CellId, Cell)| {
        only_cell.as_ref().map_or_else(|| may_have_served_requests(record), |only_cell| only_cell == id)
    };
    Ok(read::cells(view)?.into_iter().filter(is_relevant).collect())
}
