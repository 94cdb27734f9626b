//! Account usage by hour, day and month.

use crate::{
    context::Context,
    directory::{command::Refusal, read},
    http::{
        error::{Failure, Reply},
        extract::Id,
        periods,
    },
};
use axum::{
    Json,
    extract::{Query, State},
};
use bulkhead_model::{
    AccountId, CellId, Timestamp,
    api::usage::{AskUsage, By, UsageReport},
};
use serde::Deserialize;

/// Nodes report requests within this time, even if their cell was without a leader for a while.
const FINAL_AFTER_MS: u64 = 2 * 3_600_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UsageQuery {
    from: Option<String>,
    to: Option<String>,
    #[serde(default)]
    by: By,
    after: Option<AccountId>,
}

impl UsageQuery {
    fn ask(&self, now: Timestamp) -> Result<AskUsage, Failure> {
        let read = |name, text: &Option<String>| text.as_deref().map(|text| periods::parse(name, text)).transpose();
        let bounds = read("from", &self.from).and_then(|from| {
            let to = read("to", &self.to)?;
            periods::bounds(from, to, self.by, now)
        });
        Ok(AskUsage { bounds: bounds.map_err(Failure::invalid)? })
    }
}

pub async fn of_account(
    State(cx): State<Context>,
    Id(id): Id<AccountId>,
    Query(wanted): Query<UsageQuery>,
) -> Reply<UsageReport> {
    let now = cx.env.clock.wall();
    let ask = wanted.ask(now)?;
    let record = read::account(&cx.directory.view().await?, id)?;
    let record = record.ok_or(Refusal::NoSuchAccount(id))?;
    let used = cx.cells.used_by(&record.cell, id, &ask).await?;
    Ok(Json(UsageReport { final_until: final_until(now), accounts: vec![used] }))
}

/// Accounts of a cell in the order of their ids, some at a time.
pub async fn of_cell(
    State(cx): State<Context>,
    Id(id): Id<CellId>,
    Query(wanted): Query<UsageQuery>,
) -> Reply<UsageReport> {
    let now = cx.env.clock.wall();
    let ask = wanted.ask(now)?;
    let known = read::cell(&cx.directory.view().await?, &id)?;
    known.ok_or_else(|| Refusal::NoSuchCell(id.clone()))?;
    let accounts = cx.cells.used_by_all(&id, wanted.after, &ask).await?;
    Ok(Json(UsageReport { final_until: final_until(now), accounts }))
}

fn final_until(now: Timestamp) -> Timestamp {
    Timestamp(now.0.saturating_sub(FINAL_AFTER_MS))
}
