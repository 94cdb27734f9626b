//! `/v1/damaged-objects`: objects that are damaged on all nodes of a cell. [`crate::transfers::backups::controller::damage`] repairs them.

use crate::{
    cell_client::damage::damaged_objects,
    context::Context,
    http::{
        error::Failure,
        routes::{Call, Routes},
    },
};
use axum::{Json, extract::State};
use bulkhead_model::api::control_plane::DamagedObject;

pub fn routes(routes: Routes) -> Routes {
    let call = Call::get("/v1/damaged-objects", "Objects that are damaged on all nodes, in the cells that answer.");
    routes.call(call.answers::<Vec<DamagedObject>>(), list)
}

async fn list(State(api): State<Context>) -> Result<Json<Vec<DamagedObject>>, Failure> {
    Ok(Json(damaged_objects(api.cells.all_lost_chunks().await?)))
}
