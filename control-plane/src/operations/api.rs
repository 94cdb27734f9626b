//! `/v1/operations`: progress of long-running work.

use super::endpoints;
use crate::{
    context::Context,
    directory::{
        command::{Done, Refusal},
        read,
        record::OperationRecord,
    },
    http::{
        error::{Failure, Reply},
        extract::Id,
        routes::Routes,
    },
    limits::AUDIT_PER_ANSWER,
};
use axum::{Json, extract::State};
use bulkhead_api::Operation;
use http::StatusCode;

/// A response with status 202 and the operation that the request has started.
pub type Accepted = (StatusCode, Json<Operation>);

pub fn routes(routes: Routes) -> Routes {
    routes.add(endpoints::LIST, list).add(endpoints::SHOW, show)
}

pub async fn list(State(cx): State<Context>) -> Reply<Vec<Operation>> {
    let operations = read::operations(&cx.directory.view().await?, AUDIT_PER_ANSWER)?;
    Ok(Json(operations.into_iter().map(|(id, record)| shown(id, record)).collect()))
}

pub async fn show(State(cx): State<Context>, Id(id): Id<u64>) -> Reply<Operation> {
    let record = read::operation(&cx.directory.view().await?, id)?.ok_or(Refusal::NoSuchOperation(id))?;
    Ok(Json(shown(id, record)))
}

/// The response to a request that started an operation.
pub async fn accepted(cx: &Context, done: Done) -> Result<Accepted, Failure> {
    let Done::Operation { operation } = done else {
        return Err(Failure::failed("the directory returned an unexpected result"));
    };
    cx.wake.notify_waiters();
    let record = read::operation(&cx.directory.view().await?, operation)?;
    let record = record.ok_or(Refusal::NoSuchOperation(operation))?;
    Ok((StatusCode::ACCEPTED, Json(shown(operation, record))))
}

fn shown(id: u64, record: OperationRecord) -> Operation {
    let OperationRecord { kind, target, state, steps, began, by } = record;
    Operation { id, kind, target, state, steps, began_at: began, by }
}
