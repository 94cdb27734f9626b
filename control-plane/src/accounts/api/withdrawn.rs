//! Tells `bulkhead apply` which regions were withdrawn from an account.

use super::identities::resolve_account_cell;
use crate::{context::Context, directory::read, http::error::ApiResult};
use axum::{
    Json,
    extract::{Path, State},
};
use bulkhead_api::endpoints::accounts::WithdrawnResources;
use bulkhead_model::restrictions::Restriction;

pub async fn show(State(cx): State<Context>, Path(account): Path<String>) -> ApiResult<WithdrawnResources> {
    let (account, _) = resolve_account_cell(&cx, &account).await?;
    let restrictions = read::restrictions(&cx.directory.linearizable_view().await?, Some(account))?;

    let mut regions = Vec::new();
    for restriction in restrictions.imposed() {
        if let Restriction::ForbiddenRegion(region) = restriction {
            regions.push(region.clone());
        }
    }
    Ok(Json(WithdrawnResources { regions }))
}
