//! `/v1/cells/{cell}/quarantine`: lists and lifts a cell's quarantines. A quarantine blocks all requests of one
//! *shape*, which is a fingerprint shared by similar requests, because such requests were running when nodes crashed.

use crate::{
    cell_client::CellError,
    context::Context,
    http::{
        error::{ApiResult, HttpError},
        extract::{self, PathId},
    },
};
use axum::{
    Json,
    extract::{Path, State},
};
use bulkhead_api::NodeQuarantine;
use bulkhead_model::{CellId, api::cell::LIFT_QUARANTINE};
use http::StatusCode;

pub async fn list(State(cx): State<Context>, PathId(id): PathId<CellId>) -> ApiResult<Vec<NodeQuarantine>> {
    let nodes = super::read_cell_record(&cx, &id).await?.nodes;
    Ok(Json(cx.cell_admin.quarantined_requests(&id, &nodes).await?))
}

/// Lifts a quarantine on every node, because a shape may be quarantined on only one of them.
pub async fn lift(
    State(cx): State<Context>,
    Path((cell, shape)): Path<(String, String)>,
) -> Result<StatusCode, HttpError> {
    let id: CellId = extract::parse_id(&cell)?;
    if shape.len() != 16 || !shape.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(HttpError::bad_request(format!("{shape:?} is not a request shape; expected 16 hex digits")));
    }

    let nodes = super::read_cell_record(&cx, &id).await?.nodes;
    let requests =
        nodes.iter().map(|node| cx.cell_admin.call_node(&id, node.admin, LIFT_QUARANTINE.with_ids(&shape), &()));
    let results = futures::future::join_all(requests).await;
    if results.iter().any(Result::is_ok) {
        return Ok(StatusCode::NO_CONTENT);
    }
    Err(combine_lift_errors(&id, &shape, results.into_iter().filter_map(Result::err).collect()))
}

/// Returns `not_found` only if every node reports that the shape is not quarantined. A node that is unreachable may
/// still reject the shape, and a node that did not confirm may have lifted the quarantine.
fn combine_lift_errors(cell: &CellId, shape: &str, errors: Vec<CellError>) -> HttpError {
    let is_not_quarantined = |error: &CellError| match error {
        CellError::Rejected { status, .. } => *status == StatusCode::NOT_FOUND,
        CellError::Unreachable { .. }
        | CellError::TlsRejected { .. }
        | CellError::OutcomeUnknown { .. }
        | CellError::Directory(_)
        | CellError::AdminToken(_) => false,
    };

    let is_indeterminate = errors.iter().any(|error| matches!(error, CellError::OutcomeUnknown { .. }));
    let is_absent_everywhere = errors.iter().all(is_not_quarantined);
    let mut reasons: Vec<String> =
        errors.iter().filter(|error| !is_not_quarantined(error)).map(ToString::to_string).collect();
    reasons.dedup();

    let reason = reasons.join("; ");
    match (is_indeterminate, is_absent_everywhere) {
        (true, _) => HttpError::outcome_unknown(format!(
            "it is unknown whether cell {cell} lifted the quarantine of {shape}: {reason}"
        )),
        (false, true) => HttpError::not_found(format!("{shape} is not quarantined on any node of cell {cell}")),
        (false, false) => HttpError::unavailable(format!(
            "could not check the quarantine of {shape} on every node of cell {cell}: {reason}"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::response::IntoResponse as _;

    #[test]
    fn lift_returns_not_found_only_if_every_node_responds() {
        let cell: CellId = "c1".parse().expect("a valid name");
        let not_quarantined = || CellError::Rejected {
            cell: cell.clone(),
            status: StatusCode::NOT_FOUND,
            code: "not_found".into(),
            reason: "no such".into(),
        };

        let unreachable = || CellError::Unreachable { cell: cell.clone(), reason: "no answer".into() };
        let unconfirmed =
            || CellError::OutcomeUnknown { cell: cell.clone(), reason: "no answer".into(), no_response: true };
        let failure = combine_lift_errors(
            &cell,
            "00c0ffee00c0ffee",
            vec![not_quarantined(), not_quarantined(), not_quarantined()],
        );
        assert_eq!(failure.message(), "00c0ffee00c0ffee is not quarantined on any node of cell c1");

        let status = |errors| combine_lift_errors(&cell, "00c0ffee00c0ffee", errors).into_response().status();
        assert_eq!(status(vec![not_quarantined(), not_quarantined()]), StatusCode::NOT_FOUND);
        assert_eq!(status(vec![not_quarantined(), unreachable()]), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(status(vec![unreachable(), unreachable()]), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(status(vec![not_quarantined(), unconfirmed()]), StatusCode::SERVICE_UNAVAILABLE);
    }
}
