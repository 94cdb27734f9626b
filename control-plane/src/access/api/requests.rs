//! `/v1/audit/requests`: searches the journals of cell nodes for changes made by tenants.

use crate::{
    context::Context,
    directory::{read, record::Cell, rules::cell},
    http::{
        error::{Failure, Reply},
        extract::Params,
        names, periods,
    },
    limits::{CELLS_SEARCHED_AT_ONCE, OPERATIONS_KEPT},
};
use axum::{Json, extract::State};
use bulkhead_api::{CellState, OperationKind};
use bulkhead_model::{
    AccountId, CellId, Epoch,
    api::audit::{FindChanges, FoundChanges},
};
use bulkhead_replica::{Reader, StoreError};
use futures::future::join_all;
use serde::Deserialize;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RequestsQuery {
    who: Option<String>,
    what: Option<String>,
    account: Option<String>,
    bucket: Option<String>,
    object: Option<String>,
    from: Option<String>,
    to: Option<String>,
}

pub async fn find(
    State(cx): State<Context>,
    Params(RequestsQuery { who, what, account, bucket, object, from, to }): Params<RequestsQuery>,
) -> Reply<FoundChanges> {
    let time = |name, text: Option<String>| {
        text.map(|text| periods::moment(name, &text)).transpose().map_err(Failure::invalid)
    };
    let account = account.map(|name| names::resolve(&cx.directory, &name)).transpose()?;
    let wanted = FindChanges { from: time("from", from)?, to: time("to", to)?, account, who, what, bucket, object };
    let cells = cells(&cx.directory.view().await?, account)?;
    let mut all = FoundChanges::default();
    let (running, gone): (Vec<_>, Vec<_>) = cells.into_iter().partition(|(_, record)| cell::runs(&record.state));
    for some in running.chunks(CELLS_SEARCHED_AT_ONCE) {
        for found in join_all(some.iter().map(|(cell, _)| cx.cells.changes(cell, &wanted))).await {
            all.merge(found?);
        }
    }
    let searched_from = wanted.from.max(all.more_before);
    for (id, record) in gone.iter().filter(|(_, record)| searched_from <= Some(record.since)) {
        let state = cell::name(&record.state);
        let since = cell::time(record.since);
        all.gaps.push(format!("cell {id} was not searched: it has been {state} since {since}"));
    }
    for (_, operation) in read::operations(&cx.directory.local_view(), OPERATIONS_KEPT as usize)? {
        let ended = operation.steps.last().map_or(operation.began, |step| step.at);
        if operation.kind == OperationKind::ReplaceNode
            && searched_from <= Some(ended)
            && running.iter().any(|(id, _)| id.as_str() == operation.target)
        {
            all.gaps.push(format!(
                "a node of cell {} was replaced at {}, and its entries are lost",
                operation.target,
                cell::time(ended)
            ));
        }
    }
    Ok(Json(all))
}

/// The cells that may have served the requests. Entries stay in the cell that wrote them, so only an account that has never
/// changed its cell narrows the
/// search. A bucket does not: its name may have had an owner in another cell.
fn cells(view: &dyn Reader, account: Option<AccountId>) -> Result<Vec<(CellId, Cell)>, StoreError> {
    let record = account.map(|account| read::account(view, account)).transpose()?.flatten();
    let only = record.filter(|record| record.epoch == Epoch(1)).map(|record| record.cell);
    let has_served = |of: &Cell| !cell::is_being_stamped(&of.state) && !matches!(of.state, CellState::Failed { .. });
    let is_wanted = |(id, of): &(CellId, Cell)| only.as_ref().map_or_else(|| has_served(of), |only| only == id);
    Ok(read::cells(view)?.into_iter().filter(is_wanted).collect())
}
