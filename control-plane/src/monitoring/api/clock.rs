//! `POST /v1/clock/confirm`: trusts the machines' clocks after a jump.
//!
//! This node confirms its own clock, and from then on confirms every node whose clock agrees with it.

use crate::{
    context::Context,
    http::error::{ApiResult, HttpError},
    limits::{CLOCK_CONFIRMATION_TIMEOUT, UNOBSERVED_CELLS_QUERIED_MAX},
    monitoring::plan::{cells, clocks},
};
use axum::{Json, extract::State};
use bulkhead_api::health::ClockConfirmation;
use bulkhead_model::{clock::ClockJump, text};
use futures::future::join_all;

pub async fn confirm(State(cx): State<Context>) -> ApiResult<ClockConfirmation> {
    let all_cells = cx.directory.local_cells()?;
    let replica = cx.directory.raft_replica();
    replica.exchange_status_now().await;
    let time = cx.env.clock.unchecked_time();
    for (node, clock) in replica.peer_clock_reports() {
        if let Some(difference) = ClockJump::between(time, clock.clock_time) {
            return Err(HttpError::conflict(format!(
                "nothing was confirmed, because the clocks of control plane nodes {} and {node} differ by {}; correct \
                 the one that is wrong",
                cx.node_id,
                text::format_duration(difference.size())
            )));
        }
    }

    cx.env.clock.confirm();
    tracing::info!(?time, "an operator has confirmed the clock");
    replica.save_trusted_time().await.map_err(|error| {
        HttpError::unavailable(format!("the clock is confirmed only until the next restart: {error}; try again"))
    })?;

    // Cells that do not respond in time, and any further ones, are confirmed when they are next observed.
    let running_cells: Vec<_> = all_cells.iter().filter(|(_, record)| cells::should_observe(record)).collect();
    let mut polls = Vec::new();
    for (id, record) in &running_cells {
        if polls.len() < UNOBSERVED_CELLS_QUERIED_MAX && (record.is_standalone() || clocks::may_have_jump(&cx, id)) {
            polls.push(tokio::time::timeout(CLOCK_CONFIRMATION_TIMEOUT, cells::observe(&cx, id, record, 0)));
        }
    }
    join_all(polls).await;

    let pending = clocks::jumps(&cx, running_cells.iter().map(|(id, _)| *id));
    Ok(Json(ClockConfirmation { time, pending: pending.into_iter().map(|(node, _)| node).collect() }))
}
