//! `/v1/health`: the fleet's current problems.

pub mod certificates;
pub mod gauges;
pub(crate) mod slo;
pub mod targets;
pub mod usage;

use super::{endpoints, plan};
use crate::{
    context::Context,
    http::{error::Reply, routes::Routes},
};
use axum::{Json, extract::State};
use bulkhead_api::health::Health;

pub fn routes(routes: Routes) -> Routes {
    routes
        .add(endpoints::ACCOUNT_USAGE, usage::of_account)
        .add(endpoints::CELL_USAGE, usage::of_cell)
        .add(endpoints::HEALTH, show)
        .add(endpoints::SLO, slo::of_fleet)
        .add(endpoints::ACCOUNT_SLO, slo::of_account)
        .add(endpoints::TARGETS, targets::list)
        .add(endpoints::REPORT_CERTIFICATES, certificates::report)
}

pub async fn show(State(cx): State<Context>) -> Reply<Health> {
    Ok(Json(plan::look(&cx).await?))
}
