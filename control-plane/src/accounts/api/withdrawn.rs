//! Tells `bulkhead apply` which regions were withdrawn from an account, and which users it once had.
//!
//! A cell records the deletion of a user only by the user's id. `apply` therefore adds each declared user's name to the
//! account's restrictions, in an entry that is lifted from the start and so restricts nothing.

use super::identities::{cell_error_to_http, resolve_account_cell};
use crate::{
    accounts::{endpoints::WithdrawnResources, plan::restrictions::merge_into_directory},
    context::Context,
    directory::read,
    http::{
        error::{ApiResult, HttpError},
        extract::JsonBody,
    },
};
use axum::{
    Json,
    extract::{Path, State},
};
use bulkhead_model::restrictions::{Restriction, Restrictions};
use http::StatusCode;

/// The scope of the entries that hold the names of users.
const NAMES_SCOPE: &str = "declared users";

pub async fn show(State(cx): State<Context>, Path(account): Path<String>) -> ApiResult<WithdrawnResources> {
    let (account, _) = resolve_account_cell(&cx, &account).await?;
    let stored = read::restrictions(&cx.directory.linearizable_view().await?, Some(account))?;
    Ok(Json(find_withdrawn(&stored)))
}

pub async fn record_user_names(
    State(cx): State<Context>,
    Path(account): Path<String>,
    JsonBody(names): JsonBody<Vec<String>>,
) -> Result<StatusCode, HttpError> {
    let (account, cell) = resolve_account_cell(&cx, &account).await?;
    let users = cx.cell_admin.users(&cell, account).await.map_err(cell_error_to_http)?;
    let stored = read::restrictions(&cx.directory.linearizable_view().await?, Some(account))?;

    let mut new_entries = Restrictions::default();
    for user in users {
        let entry = name_entry(&user.name);
        if stored.get(&entry).is_none() && names.iter().any(|name| name.eq_ignore_ascii_case(&user.name)) {
            new_entries.impose(entry.clone(), cx.env.clock.wall_time());
            new_entries.lift(entry);
        }
    }

    if !new_entries.is_empty() {
        merge_into_directory(&cx.directory, account, None, &new_entries).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

fn name_entry(name: &str) -> Restriction {
    Restriction::Denial { scope: NAMES_SCOPE.into(), description: name.to_ascii_lowercase() }
}

fn find_withdrawn(restrictions: &Restrictions) -> WithdrawnResources {
    let mut withdrawn = WithdrawnResources::default();
    for (restriction, state) in restrictions.entries() {
        if let Restriction::ForbiddenRegion(region) = restriction
            && !state.is_lifted
        {
            withdrawn.regions.push(region.clone());
        } else if let Restriction::Denial { scope, description: name } = restriction
            && scope == NAMES_SCOPE
        {
            withdrawn.recorded_users.push(name.clone());
        }
    }

    withdrawn
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::Timestamp;

    #[test]
    fn only_recorded_withdrawals_are_listed() {
        let mut restrictions = Restrictions::default();
        for restriction in [
            name_entry("Bob"),
            Restriction::Denial { scope: "1".into(), description: "other".into() },
            Restriction::ForbiddenRegion("withdrawn".into()),
        ] {
            restrictions.impose(restriction, Timestamp(1));
        }
        restrictions.lift(Restriction::ForbiddenRegion("allowed".into()));

        let expected = WithdrawnResources { regions: vec!["withdrawn".into()], recorded_users: vec!["bob".into()] };
        assert_eq!(find_withdrawn(&restrictions), expected);
    }
}
