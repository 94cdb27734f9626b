//! `/v1/slo`: the error budgets of all cells, or of one account and its cell.

use crate::{
    context::Context,
    directory::{command::Rejection, read, record::Cell, rules::cell},
    http::{error::ApiResult, extract::PathId},
    monitoring::{
        read::{cells_with_objectives, objectives},
        record::slo_window_start,
    },
};
use axum::{Json, extract::State};
use bulkhead_api::slo::{AccountSlo, CellSlo, ErrorBudget, SloReport};
use bulkhead_model::{
    AccountId, CellId, Timestamp,
    api::{cell::USAGE_HISTORY, usage::UsageRequest},
};
use bulkhead_raft_store::{StateReader, StoreError};
use std::collections::{BTreeMap, btree_map::Entry};

pub async fn get_fleet_slo(State(cx): State<Context>) -> ApiResult<SloReport> {
    let view = cx.directory.linearizable_view().await?;
    let now = cx.env.clock.wall_time();
    let cells = cell_slos(&view, &cells_with_objectives(&view)?, now)?;
    Ok(Json(SloReport { from: slo_window_start(now), to: now, cells, account: None }))
}

pub async fn get_account_slo(State(cx): State<Context>, PathId(id): PathId<AccountId>) -> ApiResult<SloReport> {
    let view = cx.directory.linearizable_view().await?;
    let now = cx.env.clock.wall_time();
    let record = read::account(&view, id)?.ok_or(Rejection::NoSuchAccount(id))?;
    let cell_record = read::cell(&view, &record.cell)?.ok_or_else(|| Rejection::NoSuchCell(record.cell.clone()))?;
    let cell_report = cell_slo(&view, &record.cell, &cell_record, now)?;
    let allowed_failures_per_million = objectives(&view, &cell_record)?.failures_per_million_max();
    drop(view);

    let from = slo_window_start(now);
    let next_hour = Timestamp((now.0 + 1).next_multiple_of(3_600_000));
    let usage = cx
        .cell_admin
        .call(&record.cell, USAGE_HISTORY.with_ids(&id), &UsageRequest { period_bounds: vec![from, next_hour] })
        .await?;
    let traffic = usage.totals_by_period().first().map(|period| period.traffic).unwrap_or_default();
    let availability = ErrorBudget::new(allowed_failures_per_million, traffic.requests(), traffic.server_errors);
    let account = AccountSlo { account_id: id, display_name: record.display_name, availability };
    Ok(Json(SloReport { from, to: now, cells: vec![cell_report], account: Some(account) }))
}

/// Returns the error budgets of those `cells` that are in the routing table. Each blueprint is parsed only once.
pub fn cell_slos(view: &dyn StateReader, cells: &[(CellId, Cell)], now: Timestamp) -> Result<Vec<CellSlo>, StoreError> {
    let mut objectives_by_blueprint = BTreeMap::new();
    let mut reports = Vec::new();
    for (id, record) in cells.iter().filter(|(_, record)| cell::is_routed(&record.state)) {
        let cell_objectives = match objectives_by_blueprint.entry(&record.blueprint_hash) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(objectives(view, record)?),
        };
        reports.push(crate::monitoring::read::probe_history(view, id)?.into_slo_report(
            id.clone(),
            cell_objectives,
            now,
        ));
    }

    Ok(reports)
}

pub fn cell_slo(view: &dyn StateReader, id: &CellId, cell: &Cell, now: Timestamp) -> Result<CellSlo, StoreError> {
    Ok(crate::monitoring::read::probe_history(view, id)?.into_slo_report(id.clone(), &objectives(view, cell)?, now))
}
