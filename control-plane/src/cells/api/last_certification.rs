//! `/v1/cells/{cell}/certificate/attempt`: the result of the cell's latest load test, even if the cell failed it.

use crate::{
    context::Context,
    http::{
        error::{ApiResult, HttpError},
        extract::PathId,
    },
    provision::certifications::AttemptResult,
};
use axum::{Json, extract::State};
use bulkhead_model::CellId;

pub async fn show(State(cx): State<Context>, PathId(id): PathId<CellId>) -> ApiResult<AttemptResult> {
    super::read_cell_record(&cx, &id).await?;

    let result = cx.provisioner.certifications.latest_result(&id)?;
    result.map(Json).ok_or_else(|| HttpError::not_found(format!("this node has no load test result for cell {id}")))
}
