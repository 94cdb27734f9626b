//! `GET /v1/accounts`: lists and searches accounts, one page at a time.

use crate::{
    context::Context,
    directory::{read, record},
    http::{error::Reply, extract::Params},
    limits::ACCOUNTS_PER_ANSWER,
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

pub async fn list(State(cx): State<Context>, Params(query): Params<ListQuery>) -> Reply<Vec<Account>> {
    let limit = query.limit.map_or(ACCOUNTS_PER_ANSWER, |limit| limit.get().min(ACCOUNTS_PER_ANSWER));
    let view = cx.directory.view().await?;
    let search = query.search.to_lowercase();
    let mut found = Vec::new();
    let mut after = query.after;
    while found.len() < limit {
        let page = read::accounts_after(&view, after, ACCOUNTS_PER_ANSWER)?;
        let Some((last, _)) = page.last() else { break };
        after = Some(*last);
        found.extend(page.into_iter().filter(|(id, account)| matches(&search, *id, account)));
        // A search may read every account.
        tokio::task::yield_now().await;
    }
    let shown = found.into_iter().take(limit).map(|(id, account)| super::shown(&view, id, account));
    Ok(Json(shown.collect::<Result<_, _>>()?))
}

fn matches(lowercase: &str, id: AccountId, account: &record::Account) -> bool {
    [&account.display_name, &account.email].iter().any(|text| text.to_lowercase().contains(lowercase))
        || account.cell.as_str() == lowercase
        || id.to_string() == lowercase
}
