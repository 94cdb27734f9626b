//! `/v1/cells/{cell}/quarantine`: lists request shapes that a cell refuses because they crashed nodes, and lifts the refusal.

use crate::{
    cell_client::CellError,
    context::Context,
    http::{
        error::{Failure, Reply},
        extract::{self, Id},
    },
};
use axum::{
    Json,
    extract::{Path, State},
};
use bulkhead_api::NodeQuarantine;
use bulkhead_model::CellId;
use http::StatusCode;

pub async fn list(State(cx): State<Context>, Id(id): Id<CellId>) -> Reply<Vec<NodeQuarantine>> {
    let nodes = super::record(&cx, &id).await?.nodes;
    Ok(Json(cx.cells.quarantine(&id, &nodes).await?))
}

/// Sent to every node: a shape may be refused on only one of them.
pub async fn lift(
    State(cx): State<Context>,
    Path((cell, shape)): Path<(String, String)>,
) -> Result<StatusCode, Failure> {
    let id: CellId = extract::id(&cell)?;
    if shape.len() != 16 || !shape.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(Failure::invalid(format!("{shape:?} is not a request shape; expected 16 hex digits")));
    }
    let nodes = super::record(&cx, &id).await?.nodes;
    let lifted = nodes.iter().map(|node| cx.cells.lift(&id, node.admin, &shape));
    let lifted = futures::future::join_all(lifted).await;
    if lifted.iter().any(Result::is_ok) {
        return Ok(StatusCode::NO_CONTENT);
    }
    Err(not_lifted(&id, &shape, lifted.into_iter().filter_map(Result::err).collect()))
}

/// `not_found` only if every node says that it does not refuse the shape. A node that does not answer may refuse it; one that did not confirm may have lifted
/// it.
fn not_lifted(cell: &CellId, shape: &str, errors: Vec<CellError>) -> Failure {
    let refuses_nothing = |error: &CellError| match error {
        CellError::Refused { status, .. } => *status == StatusCode::NOT_FOUND,
        CellError::Unreachable { .. }
        | CellError::Untrusted { .. }
        | CellError::Unknown { .. }
        | CellError::Directory(_)
        | CellError::Token(_) => false,
    };
    let is_open = errors.iter().any(|error| matches!(error, CellError::Unknown { .. }));
    let is_absent = errors.iter().all(refuses_nothing);
    let mut why: Vec<String> = errors.iter().filter(|error| !refuses_nothing(error)).map(ToString::to_string).collect();
    why.dedup();
    let why = why.join("; ");
    match (is_open, is_absent) {
        (true, _) => {
            Failure::unknown(format!("it is unknown whether cell {cell} lifted the quarantine of {shape}: {why}"))
        }
        (false, true) => Failure::not_found(format!("{shape} is not quarantined on any node of cell {cell}")),
        (false, false) => Failure::unavailable(format!(
            "could not check the quarantine of {shape} on every node of cell {cell}: {why}"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::response::IntoResponse as _;

    #[test]
    fn a_node_that_does_not_answer_may_refuse_it() {
        let cell: CellId = "c1".parse().expect("a label");
        let absent = || CellError::Refused {
            cell: cell.clone(),
            status: StatusCode::NOT_FOUND,
            code: "not_found".into(),
            why: "no such".into(),
        };
        let silent = || CellError::Unreachable { cell: cell.clone(), why: "no answer".into() };
        let open = || CellError::Unknown { cell: cell.clone(), why: "no answer".into(), silent: true };
        let failure = not_lifted(&cell, "00c0ffee00c0ffee", vec![absent(), absent(), absent()]);
        assert_eq!(failure.message(), "00c0ffee00c0ffee is not quarantined on any node of cell c1");
        let status = |errors| not_lifted(&cell, "00c0ffee00c0ffee", errors).into_response().status();
        assert_eq!(status(vec![absent(), absent()]), StatusCode::NOT_FOUND);
        assert_eq!(status(vec![absent(), silent()]), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(status(vec![silent(), silent()]), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(status(vec![absent(), open()]), StatusCode::SERVICE_UNAVAILABLE);
    }
}
