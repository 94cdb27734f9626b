//! Account usage by hour, day and month.

use crate::{
    cells::api::read_cell_record,
    context::Context,
    directory::{command::Rejection, read},
    http::{
        error::{ApiResult, HttpError},
        extract::PathId,
    },
};
use axum::{
    Json,
    extract::{Query, State},
};
use bulkhead_api::periods;
use bulkhead_model::{
    AccountId, CellId, Timestamp,
    api::{
        cell::{USAGE_HISTORY, USAGE_HISTORY_PAGE},
        usage::{Granularity, UsageReport, UsageRequest},
    },
};
use serde::Deserialize;

/// Usage figures that are older than this no longer change. Nodes report their request counts within this time, even if
/// their cell was without a leader for a while.
const USAGE_FINAL_AFTER_MS: u64 = 2 * 3_600_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UsageQuery {
    from: Option<String>,
    to: Option<String>,
    #[serde(default)]
    #[serde(rename = "by")]
    granularity: Granularity,
    after: Option<AccountId>,
}

impl UsageQuery {
    fn to_request(&self, now: Timestamp) -> Result<UsageRequest, HttpError> {
        let parse =
            |name, text: &Option<String>| text.as_deref().map(|text| periods::parse_hour(name, text)).transpose();
        let bounds = parse("from", &self.from).and_then(|from| {
            let to = parse("to", &self.to)?;
            periods::period_boundaries(from, to, self.granularity, now)
        });
        Ok(UsageRequest { period_bounds: bounds.map_err(HttpError::bad_request)? })
    }
}

pub async fn get_account_usage(
    State(cx): State<Context>,
    PathId(id): PathId<AccountId>,
    Query(query): Query<UsageQuery>,
) -> ApiResult<UsageReport> {
    let now = cx.env.clock.wall_time();
    let request = query.to_request(now)?;
    let record = read::account(&cx.directory.linearizable_view().await?, id)?;
    let record = record.ok_or(Rejection::NoSuchAccount(id))?;
    let usage = cx.cell_admin.call(&record.cell, USAGE_HISTORY.with_ids(&id), &request).await?;
    Ok(Json(UsageReport { final_until: final_until(now), accounts: vec![usage] }))
}

/// Returns one page of the usage of a cell's accounts, in the order of their ids.
pub async fn get_cell_usage(
    State(cx): State<Context>,
    PathId(id): PathId<CellId>,
    Query(query): Query<UsageQuery>,
) -> ApiResult<UsageReport> {
    let now = cx.env.clock.wall_time();
    let request = query.to_request(now)?;
    read_cell_record(&cx, &id).await?;
    let accounts =
        cx.cell_admin.call(&id, USAGE_HISTORY_PAGE.without_ids().with_query("after", query.after), &request).await?;
    Ok(Json(UsageReport { final_until: final_until(now), accounts }))
}

fn final_until(now: Timestamp) -> Timestamp {
    Timestamp(now.0.saturating_sub(USAGE_FINAL_AFTER_MS))
}
