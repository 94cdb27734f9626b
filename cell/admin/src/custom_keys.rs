//! Lets operators manage [custom keys](bulkhead_model::api::custom_keys), and tells the control plane which of their
//! ids are in use.

use super::{AdminState, error::AdminError, fleet::PageQuery, routing::ServeEndpoint as _};
use axum::{Router, extract::Query};
use bulkhead_cell_index::{
    command::{Command, Rejection},
    custom_keys::list as list_stored_ids,
    move_state::UNSERVED_EPOCH,
    view::IndexView,
};
use bulkhead_cell_limits::CUSTOM_KEYS_PER_PAGE_MAX;
use bulkhead_cell_ops::{
    AuthorizationContext, Caller, OpError,
    identities::{
        IdentityEdit, commit_edit,
        custom_keys::{self, KeyManager},
    },
};
use bulkhead_model::{
    AccessKeyId, AccountId,
    api::{
        cell::{CHANGE_CUSTOM_KEY, CUSTOM_KEYS, SETTLE_KEY_CLAIMS, STORED_KEY_IDS},
        custom_keys::{ChangeCustomKey, CustomKey, CustomKeyChange, SavedKey, StoredKeyId},
    },
};

pub(super) fn routes() -> Router<AdminState> {
    Router::new()
        .serve(STORED_KEY_IDS, list_all_ids)
        .serve(CUSTOM_KEYS, list)
        .serve(CHANGE_CUSTOM_KEY, change)
        .serve(SETTLE_KEY_CLAIMS, settle_claims)
}

async fn list_all_ids(
    admin: AdminState,
    Query(PageQuery { after }): Query<PageQuery>,
) -> Result<Vec<StoredKeyId>, AdminError> {
    let after = after.unwrap_or_default();
    let page =
        admin.run_linearizable_read(move |view| list_stored_ids(view.reader(), &after, CUSTOM_KEYS_PER_PAGE_MAX));
    page.await
}

async fn list(admin: AdminState, account: AccountId) -> Result<Vec<CustomKey>, AdminError> {
    let view = admin.index.linearizable_view(admin.deadline()).await?;
    view.account(account)?.ok_or(AdminError::NoSuchAccount)?;
    Ok(custom_keys::list(&view, account)?)
}

/// Applies a change. Only [`CustomKeyChange::Set`] has a result.
async fn change(
    admin: AdminState,
    account: AccountId,
    ChangeCustomKey { request: request_id, change }: ChangeCustomKey,
) -> Result<Option<SavedKey>, AdminError> {
    let caller = Caller::internal(account, AuthorizationContext::root(account), request_id, admin.deadline());
    let apply_change = |edit: &mut IdentityEdit<'_>| -> Result<Option<SavedKey>, OpError> {
        let (id, is_active) = match &change {
            CustomKeyChange::Set(key) => {
                return edit.set_custom_key(key, KeyManager::Operator, &admin.cell_key).map(Some);
            }
            CustomKeyChange::SetDeclaredStatus(status) => {
                return edit.set_declared_key_status(status, &admin.cell_key).map(|()| None);
            }
            CustomKeyChange::SetDisabled { id, disabled } => (id, Some(!disabled)),
            CustomKeyChange::Delete { id } => (id, None),
        };
        edit.set_active_or_delete_custom_key(id.as_str(), is_active, KeyManager::Operator).map(|()| None)
    };

    Ok(commit_edit(&admin.node_context, &caller, apply_change).await?)
}

/// Returns the ids of the account's custom keys, after which no claim made before this call can create another key. If
/// the body is the id of a key that exists, returns only that id, and does not disturb changes that are in progress.
async fn settle_claims(
    admin: AdminState,
    account: AccountId,
    wanted_id: Option<AccessKeyId>,
) -> Result<Vec<AccessKeyId>, AdminError> {
    let revision = {
        let view = admin.index.linearizable_view(admin.deadline()).await?;
        let ids = ids_of_served_account(&view, account)?;
        if let Some(id) = wanted_id.filter(|id| ids.contains(id)) {
            return Ok(vec![id]);
        }
        view.account_config_revision(account)?
    };

    // A change that has claimed an id is based on this revision or an earlier one, so a later revision rejects it.
    match admin.execute(Command::ChangeAccountConfig { account, revision, changes: Vec::new() }).await {
        Ok(_) | Err(AdminError::Rejected(Rejection::AccountConfigChanged)) => {}
        Err(error) => return Err(error),
    }

    let view = admin.index.linearizable_view(admin.deadline()).await?;
    ids_of_served_account(&view, account)
}

fn ids_of_served_account(view: &IndexView, account: AccountId) -> Result<Vec<AccessKeyId>, AdminError> {
    view.account_epoch(account)?.ok_or(Rejection::AccountMoved { current_epoch: UNSERVED_EPOCH })?;
    Ok(custom_keys::list(view, account)?.into_iter().map(|key| key.access_key_id).collect())
}
