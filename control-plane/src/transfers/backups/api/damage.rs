//! `/v1/damaged-objects`: objects that are damaged on all nodes of a cell.
//! [`crate::transfers::backups::controller::damage`] repairs them.

use crate::{cell_client::damage::damaged_objects, context::Context, http::error::ApiResult};
use axum::{Json, extract::State};
use bulkhead_model::api::control_plane::DamagedObject;

pub async fn list(State(cx): State<Context>) -> ApiResult<Vec<DamagedObject>> {
    Ok(Json(damaged_objects(cx.cell_admin.all_lost_chunks().await?)))
}
