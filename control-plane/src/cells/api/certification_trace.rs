//! `/v1/cells/{cell}/certificate/trace`: the measurements from which a certification report's plots are drawn.

use crate::{
    context::Context,
    directory::read,
    http::{error::HttpError, extract::PathId},
};
use axum::{
    extract::State,
    response::{IntoResponse as _, Response},
};
use bulkhead_model::CellId;
use http::header;

pub async fn show(State(cx): State<Context>, PathId(id): PathId<CellId>) -> Result<Response, HttpError> {
    super::read_cell_record(&cx, &id).await?;
    let certificate = read::certificate(&cx.directory.linearizable_view().await?, &id)?;
    let certificate = certificate.ok_or_else(|| HttpError::not_found(format!("cell {id} has no certificate")))?;

    // Only the control-plane node that ran the load test has the measurements. Return `unavailable`, so that the client
    // tries the other nodes.
    let trace = cx.provisioner.certifications.read_measurements(&id, &certificate.document)?.ok_or_else(|| {
        HttpError::unavailable(format!("the measurements of cell {id} are kept only on the machine that certified it"))
    })?;
    Ok(([(header::CONTENT_TYPE, "application/json")], trace).into_response())
}
