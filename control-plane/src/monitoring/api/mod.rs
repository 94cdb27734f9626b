//! `/v1/health`: everything that is wrong with the fleet.

pub mod certificates;
pub mod gauges;
pub(crate) mod slo;
pub mod targets;
pub mod usage;

use super::plan;
use crate::{context::Context, http::error::Failure};
use axum::{Json, extract::State};
use bulkhead_model::api::health::Health;

/// The last answers of all processes, or new ones if these are old.
pub async fn show(State(api): State<Context>) -> Result<Json<Health>, Failure> {
    Ok(Json(plan::current(&api).await?))
}
