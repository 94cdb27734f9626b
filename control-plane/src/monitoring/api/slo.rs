//! `/v1/slo`: the error budgets of all cells, or of one account and its cell.

use crate::{
    context::Context,
    directory::{command::Refusal, read, record::Cell, rules::cell},
    http::{error::Reply, extract::Id},
    monitoring::{read::objectives, record::window_start},
};
use axum::{Json, extract::State};
use bulkhead_api::slo::{AccountSlo, Budget, CellSlo, SloReport};
use bulkhead_model::{AccountId, CellId, Timestamp, api::usage::AskUsage};
use bulkhead_replica::{Reader, StoreError};
use std::collections::{BTreeMap, btree_map::Entry};

pub async fn of_fleet(State(cx): State<Context>) -> Reply<SloReport> {
    let view = cx.directory.view().await?;
    let now = cx.env.clock.wall();
    let cells = of_cells(&view, &read::cells(&view)?, now)?;
    Ok(Json(SloReport { from: window_start(now), to: now, cells, account: None }))
}

pub async fn of_account(State(cx): State<Context>, Id(id): Id<AccountId>) -> Reply<SloReport> {
    let view = cx.directory.view().await?;
    let now = cx.env.clock.wall();
    let record = read::account(&view, id)?.ok_or(Refusal::NoSuchAccount(id))?;
    let home = read::cell(&view, &record.cell)?.ok_or_else(|| Refusal::NoSuchCell(record.cell.clone()))?;
    let probed = of_cell(&view, &record.cell, &home, now)?;
    let allowed = objectives(&view, &home)?.failures_allowed();
    drop(view);
    let from = window_start(now);
    let next_hour = Timestamp((now.0 + 1).next_multiple_of(3_600_000));
    let used = cx.cells.used_by(&record.cell, id, &AskUsage { bounds: vec![from, next_hour] }).await?;
    let traffic = used.sum().first().map(|period| period.traffic).unwrap_or_default();
    let availability = Budget::new(allowed, traffic.requests(), traffic.faults);
    let account = AccountSlo { account_id: id, display_name: record.display_name, availability };
    Ok(Json(SloReport { from, to: now, cells: vec![probed], account: Some(account) }))
}

/// The budgets of the cells that routers know. Each blueprint is parsed once.
pub fn of_cells(view: &dyn Reader, cells: &[(CellId, Cell)], now: Timestamp) -> Result<Vec<CellSlo>, StoreError> {
    let mut parsed = BTreeMap::new();
    let mut reports = Vec::new();
    for (id, record) in cells.iter().filter(|(_, record)| cell::is_routed(&record.state)) {
        let slo = match parsed.entry(&record.blueprint_hash) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(objectives(view, record)?),
        };
        reports.push(crate::monitoring::read::probed(view, id)?.report(id.clone(), slo, now));
    }
    Ok(reports)
}

pub fn of_cell(view: &dyn Reader, id: &CellId, cell: &Cell, now: Timestamp) -> Result<CellSlo, StoreError> {
    Ok(crate::monitoring::read::probed(view, id)?.report(id.clone(), &objectives(view, cell)?, now))
}
