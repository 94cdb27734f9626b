//! `/v1/buckets`: ownership of bucket names. Called by cells.

use super::{
    Api,
    error::Failure,
    extract::{self, Body},
};
use crate::store::{
    DirectoryError,
    command::{Command, Done},
    read, read_moves,
};
use axum::{
    Json,
    extract::{Path, Query, State},
};
use bulkhead_model::{
    ClaimId,
    api::cell::{ClaimSettled, SettleClaim},
    api::control_plane::{Bucket, ClaimBucket, Claimed},
    names,
};
use http::StatusCode;
use serde::Deserialize;

pub async fn claim(State(api): State<Api>, Body(wanted): Body<ClaimBucket>) -> Result<Json<Claimed>, Failure> {
    names::check_bucket_name(&wanted.bucket).map_err(Failure::invalid)?;
    api.relies_on_directory().await?;
    let command = Command::ClaimBucket { bucket: wanted.bucket, account: wanted.account };
    match api.directory.propose(command).await? {
        Done::Claimed { claim } => Ok(Json(Claimed { claim })),
        Done::Ok
        | Done::AccountPlaced { .. }
        | Done::Operation { .. }
        | Done::Setting { .. }
        | Done::First
        | Done::Again { .. } => Err(Failure::failed("the directory gave an unexpected answer")),
    }
}

pub async fn show(State(api): State<Api>, Path(bucket): Path<String>) -> Result<Json<Bucket>, Failure> {
    let record = read::bucket(&api.directory.view().await?, &bucket).map_err(DirectoryError::from)?;
    let record = record.ok_or_else(|| Failure::not_found("the bucket name is free"))?;
    Ok(Json(Bucket { bucket, account: record.account, claim: record.claim, committed: record.committed }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Release {
    claim: String,
}

pub async fn release(
    State(api): State<Api>,
    Path(bucket): Path<String>,
    query: Result<Query<Release>, axum::extract::rejection::QueryRejection>,
) -> Result<StatusCode, Failure> {
    let Query(Release { claim }) = query.map_err(Failure::invalid)?;
    let claim: ClaimId = extract::id(&claim)?;
    if !outlives(&api, &bucket, claim).await? {
        api.directory.propose(Command::ReleaseBucket { bucket, claim }).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

/// Whether the bucket lives on in its account's cell. After a failover, the cell before may tell of a deletion that it never sent.
async fn outlives(api: &Api, bucket: &str, claim: ClaimId) -> Result<bool, Failure> {
    let view = api.directory.view().await?;
    let Some(account) = read::bucket(&view, bucket)?.filter(|known| known.claim == claim).map(|known| known.account)
    else {
        return Ok(false);
    };
    let has_failed_over = !read_moves::failovers(&view, account)?.is_empty();
    let Some(home) = read::account(&view, account)?.filter(|_| has_failed_over) else { return Ok(false) };
    drop(view);
    let question = SettleClaim { bucket: bucket.to_owned(), account, claim };
    Ok(api.cells.settle_claim(&home.cell, &question).await? == ClaimSettled::Exists)
}
