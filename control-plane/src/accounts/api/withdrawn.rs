//! Tells `bulkhead apply` which regions were withdrawn from an account, and which users and keys it once had.
//!
//! A cell records the deletion of a user only by the user's id. `apply` therefore adds each declared user's name to the
//! account's restrictions, in an entry that is lifted from the start and so restricts nothing. The same applies
//! to the ids of custom keys.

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
use bulkhead_model::{
    AccessKeyId, AccountId,
    restrictions::{Restriction, Restrictions},
};
use http::StatusCode;

/// The scope of the entries that hold the names of users.
const NAMES_SCOPE: &str = "declared users";
/// The scope of the entries that hold the ids of custom keys.
const KEY_IDS_SCOPE: &str = "declared keys";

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
    let mut users = cx.cell_admin.users(&cell, account).await.map_err(cell_error_to_http)?;
    users.retain(|user| names.iter().any(|name| name.eq_ignore_ascii_case(&user.name)));
    let entries = users.iter().map(|user| name_entry(&user.name)).collect();
    record(&cx, account, entries).await
}

pub async fn record_key_ids(
    State(cx): State<Context>,
    Path(account): Path<String>,
    JsonBody(ids): JsonBody<Vec<AccessKeyId>>,
) -> Result<StatusCode, HttpError> {
    let (account, cell) = resolve_account_cell(&cx, &account).await?;
    let mut entries = Vec::new();
    for key in cx.cell_admin.custom_keys(&cell, account).await.map_err(cell_error_to_http)? {
        if ids.contains(&key.access_key_id) {
            entries
                .push(Restriction::Denial { scope: KEY_IDS_SCOPE.into(), description: key.access_key_id.to_string() });
        }
    }
    record(&cx, account, entries).await
}

async fn record(cx: &Context, account: AccountId, entries: Vec<Restriction>) -> Result<StatusCode, HttpError> {
    let stored = read::restrictions(&cx.directory.linearizable_view().await?, Some(account))?;
    let mut new_entries = Restrictions::default();
    for entry in entries {
        if stored.get(&entry).is_none() {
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
        } else if let Restriction::Denial { scope, description: id } = restriction
            && scope == KEY_IDS_SCOPE
        {
            withdrawn.recorded_keys.push(id.clone());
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
            Restriction::Denial { scope: KEY_IDS_SCOPE.into(), description: "Key".into() },
            Restriction::Denial { scope: "1".into(), description: "other".into() },
            Restriction::ForbiddenRegion("withdrawn".into()),
        ] {
            restrictions.impose(restriction, Timestamp(1));
        }
        restrictions.lift(Restriction::ForbiddenRegion("allowed".into()));

        let expected = WithdrawnResources {
            regions: vec!["withdrawn".into()],
            recorded_users: vec!["bob".into()],
            recorded_keys: vec!["Key".into()],
        };
        assert_eq!(find_withdrawn(&restrictions), expected);
    }
}
