//! `/v1/health`: everything that is wrong with the fleet.

use super::{Api, error::Failure};
use crate::reconcile::health;
use axum::{Json, extract::State};
use bulkhead_model::api::health::Health;

/// The last answers of all processes, or new ones if these are old.
pub async fn show(State(api): State<Api>) -> Result<Json<Health>, Failure> {
    Ok(Json(health::current(&api).await?))
}
