//! `/v1/accounts/{account}/principals`: lets a cell resolve the users and roles of an account in another cell.

use crate::{
    cell_client::CellError,
    context::Context,
    directory::{command::Refusal, read},
    http::{
        error::{Failure, Reply},
        extract::{Body, Id},
    },
};
use axum::{Json, extract::State};
use bulkhead_model::AccountId;
use http::{Method, StatusCode};
use std::collections::BTreeMap;

pub async fn ids(
    State(cx): State<Context>,
    Id(id): Id<AccountId>,
    Body(arns): Body<Vec<String>>,
) -> Reply<BTreeMap<String, String>> {
    cx.relies_on_directory().await?;
    let cell = read::account(&cx.directory.view().await?, id)?.ok_or(Refusal::NoSuchAccount(id))?.cell;
    match cx.cells.of_account(&cell, id, (Method::POST, "principals"), Some(&arns)).await {
        Err(CellError::Refused { status: StatusCode::NOT_FOUND, .. }) => {
            Err(Failure::not_found(format!("cell {cell} runs a build without this call")))
        }
        ids => Ok(Json(ids?)),
    }
}
