//! The routes of the monitoring API, and the handler of `/v1/health`, which lists the fleet's current problems.

pub mod certificates;
mod clock;
pub mod gauges;
pub(crate) mod slo;
pub mod targets;
pub mod usage;

use super::{plan, rules};
use crate::{
    context::Context,
    directory::read,
    http::{error::ApiResult, routes::Routes},
};
use axum::{Json, extract::State};
use bulkhead_api::{endpoints::monitoring as endpoints, health::HealthReport};

pub fn routes(routes: Routes) -> Routes {
    routes
        .add(endpoints::ACCOUNT_USAGE, usage::get_account_usage)
        .add(endpoints::CELL_USAGE, usage::get_cell_usage)
        .add(endpoints::HEALTH, get_health)
        .add(endpoints::CONFIRM_CLOCK, clock::confirm)
        .add(endpoints::SLO, slo::get_fleet_slo)
        .add(endpoints::ACCOUNT_SLO, slo::get_account_slo)
        .add(endpoints::TARGETS, targets::list)
        .add(endpoints::REPORT_CERTIFICATES, certificates::record_certificate_report)
}

pub async fn get_health(State(cx): State<Context>) -> ApiResult<HealthReport> {
    let mut report = plan::check_health(&cx).await?;
    let hosts = read::hosts::hosts(&cx.directory.local_view())?;
    if matches!(&hosts[..], [(_, host)] if host.is_standalone()) {
        rules::single_server::adapt(&mut report);
    }
    Ok(Json(report))
}
