//! `GET /v1/accounts`: lists and searches accounts, one page at a time.

use crate::{
    context::Context,
    directory::{read, record},
    http::{error::ApiResult, extract::QueryParams},
    limits::ACCOUNTS_PER_RESPONSE,
};
use axum::{Json, extract::State};
use bulkhead_api::Account;
use bulkhead_model::AccountId;
use serde::Deserialize;
use std::num::NonZeroUsize;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ListQuery {
    after: Option<AccountId>,
    #[serde(default)]
    search: String,
    limit: Option<NonZeroUsize>,
}

pub async fn list(State(cx): State<Context>, QueryParams(query): QueryParams<ListQuery>) -> ApiResult<Vec<Account>> {
    let limit = query.limit.map_or(ACCOUNTS_PER_RESPONSE, |limit| limit.get().min(ACCOUNTS_PER_RESPONSE));
    let view = cx.directory.linearizable_view().await?;
    let search = query.search.to_lowercase();
    let mut matching_accounts = Vec::new();
    let mut after = query.after;

    while matching_accounts.len() < limit {
        let page = read::accounts_after(&view, after, ACCOUNTS_PER_RESPONSE)?;
        let Some((last_id, _)) = page.last() else { break };
        after = Some(*last_id);
        matching_accounts.extend(page.into_iter().filter(|(id, account)| matches(&search, *id, account)));
        // Yield to other tasks, because a search may read every account.
        tokio::task::yield_now().await;
    }

    let accounts =
        matching_accounts.into_iter().take(limit).map(|(id, account)| super::to_api_account(&view, id, account));
    Ok(Json(accounts.collect::<Result<_, _>>()?))
}

fn matches(lowercase_search: &str, id: AccountId, account: &record::Account) -> bool {
    [&account.display_name, &account.email].iter().any(|text| text.to_lowercase().contains(lowercase_search))
        || account.cell.as_str() == lowercase_search
        || id.to_string() == lowercase_search
}
