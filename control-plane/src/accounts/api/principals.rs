//! `/v1/accounts/{account}/principals`: lets a cell look up, by ARN, the unique ids of the users and roles of an
//! account in another cell.

use crate::{
    context::Context,
    directory::{command::Rejection, read},
    http::{
        error::ApiResult,
        extract::{JsonBody, PathId},
    },
};
use axum::{Json, extract::State};
use bulkhead_model::{AccountId, api::cell::PRINCIPAL_IDS};
use std::collections::BTreeMap;

pub async fn resolve_ids(
    State(cx): State<Context>,
    PathId(id): PathId<AccountId>,
    JsonBody(arns): JsonBody<Vec<String>>,
) -> ApiResult<BTreeMap<String, String>> {
    cx.require_directory_not_on_hold().await?;
    let cell = read::account(&cx.directory.linearizable_view().await?, id)?.ok_or(Rejection::NoSuchAccount(id))?.cell;
    Ok(Json(cx.cell_admin.call(&cell, PRINCIPAL_IDS.with_ids(&id), &arns).await?))
}
