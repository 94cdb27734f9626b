//! `/v1/operations`: progress of long-running work.

use crate::{
    context::Context,
    directory::{
        command::{CommandResult, Rejection},
        read,
        record::OperationRecord,
    },
    http::{
        error::{ApiResult, HttpError},
        extract::PathId,
        routes::Routes,
    },
    limits::HISTORY_ENTRIES_PER_RESPONSE,
};
use axum::{Json, extract::State};
use bulkhead_api::{Operation, endpoints::operations as endpoints};
use http::StatusCode;

/// A response with status 202 and the operation that the request has started.
pub type AcceptedResponse = (StatusCode, Json<Operation>);

pub fn routes(routes: Routes) -> Routes {
    routes.add(endpoints::LIST, list).add(endpoints::SHOW, show)
}

pub async fn list(State(cx): State<Context>) -> ApiResult<Vec<Operation>> {
    let operations = read::recent_operations(&cx.directory.linearizable_view().await?, HISTORY_ENTRIES_PER_RESPONSE)?;
    Ok(Json(operations.into_iter().map(|(id, record)| to_api_operation(id, record)).collect()))
}

pub async fn show(State(cx): State<Context>, PathId(id): PathId<u64>) -> ApiResult<Operation> {
    let record =
        read::operation(&cx.directory.linearizable_view().await?, id)?.ok_or(Rejection::NoSuchOperation(id))?;
    Ok(Json(to_api_operation(id, record)))
}

/// Builds the response to a request that started an operation.
pub async fn accepted_response(cx: &Context, result: CommandResult) -> Result<AcceptedResponse, HttpError> {
    let CommandResult::OperationStarted { operation } = result else {
        return Err(HttpError::execution_failed("the directory returned an unexpected result"));
    };
    cx.controller_wakeup.notify_waiters();
    let record = read::operation(&cx.directory.linearizable_view().await?, operation)?;
    let record = record.ok_or(Rejection::NoSuchOperation(operation))?;
    Ok((StatusCode::ACCEPTED, Json(to_api_operation(operation, record))))
}

fn to_api_operation(id: u64, record: OperationRecord) -> Operation {
    let OperationRecord { kind, target, state, steps, started_at, started_by: requested_by, last_step_kind: _ } =
        record;
    Operation { id, kind, target, state, steps, started_at, requested_by }
}
