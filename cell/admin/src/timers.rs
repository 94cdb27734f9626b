//! `/admin/v1/accounts/{account}/timers`: paused lifecycle rules, and named keys that are pending deletion.

use super::{Admin, error::AdminError, rewind::served};
use axum::{
    Json,
    extract::{Path, State},
};
use bulkhead_cell_index::{
    command::Command, copy, format::V14, keys, named_key::KeyState, rewind::RewindCommand, view::IndexView,
};
use bulkhead_cell_limits::undo::PAUSED_RULES_SHOWN;
use bulkhead_model::{
    AccountId,
    api::cell::{ConfirmRules, KeyDeletion, PausedRules, Timers},
};
use bulkhead_replica::StoreError;

pub(super) async fn show(State(admin): State<Admin>, Path(account): Path<String>) -> Result<Json<Timers>, AdminError> {
    let (account, _) = served(&admin, &account).await?;
    admin.needs_format(V14)?;
    Ok(Json(admin.query(move |view| timers(view, account)).await?))
}

pub(super) async fn confirm(
    State(admin): State<Admin>,
    Path(given): Path<String>,
    Json(ConfirmRules { bucket }): Json<ConfirmRules>,
) -> Result<Json<Timers>, AdminError> {
    let (account, view) = served(&admin, &given).await?;
    admin.needs_format(V14)?;
    if let Some(name) = &bucket
        && view.bucket(name)?.is_none_or(|bucket| bucket.owner != account)
    {
        return Err(AdminError::Missing(format!("account {account} has no bucket {name:?}")));
    }
    drop(view);
    admin.execute(Command::Rewind(RewindCommand::ConfirmRules { account, bucket })).await?;
    show(State(admin), Path(given)).await
}

fn timers(view: &IndexView, account: AccountId) -> Result<Timers, StoreError> {
    let mut timers = Timers::default();
    for (name, bucket) in copy::buckets(view.reader(), account)? {
        let paused = view.lifecycle(bucket.id)?.map(|lifecycle| lifecycle.paused).unwrap_or_default();
        if !paused.is_empty() {
            let (count, rules) = (paused.len() as u64, paused.into_iter().take(PAUSED_RULES_SHOWN).collect());
            timers.paused_rules.push(PausedRules { bucket: name, count, rules });
        }
    }
    for id in keys::named_keys::ids(view.reader(), account)? {
        if let Some(KeyState::PendingDeletion(deletion)) = view.named_key(account, id)?.map(|key| key.state) {
            timers.key_deletions.push(KeyDeletion { key: id.to_string(), at: deletion.due() });
        }
    }
    Ok(timers)
}
