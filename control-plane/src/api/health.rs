//! `/v1/health`: everything that is wrong with the fleet.

use crate::{context::Context, http::error::Failure, reconcile::health};
use axum::{Json, extract::State};
use bulkhead_model::api::health::Health;

/// The last answers of all processes, or new ones if these are old.
pub async fn show(State(api): State<Context>) -> Result<Json<Health>, Failure> {
    Ok(Json(health::current(&api).await?))
}
