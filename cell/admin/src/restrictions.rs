//! Exchanges the restrictions of accounts with the control plane, and applies them when a copy of an account is
//! activated. A restriction records a change, such as revoked access, that a failover or recovery must not undo.

use super::{
    AdminState,
    error::AdminError,
    fleet::PageQuery,
    routing::{ServeEndpoint as _, parse_id},
};
use axum::{
    Router,
    extract::{DefaultBodyLimit, Query},
};
use bulkhead_cell_index::{
    command::Command,
    keys::{self, accounts, row_types::AccountRowType},
    restrictions::{self, ConfigItem, RestrictionCommand, accounts_with_row_type},
    view::IndexView,
};
use bulkhead_cell_limits::{ACCOUNTS_NEEDING_ACTION_MAX, RESTRICTIONS_BODY_BYTES_MAX, RESTRICTIONS_PAGE_BYTES};
use bulkhead_cell_transfer::replicas::all_replication_queues;
use bulkhead_model::{
    AccountId,
    api::cell::{
        ACTIVATE_COPY, AccountRestrictions, AccountsNeedingAction, ActivateCopy, LOCAL_RESTRICTIONS,
        MERGE_RESTRICTIONS, RESTRICTIONS, STORED_RESTRICTIONS,
    },
    restrictions::Restrictions,
};
use bulkhead_raft_store::{StoreError, record::append_unversioned};
use std::collections::BTreeSet;

pub(super) fn routes() -> Router<AdminState> {
    Router::new()
        .serve(STORED_RESTRICTIONS, list)
        .serve(LOCAL_RESTRICTIONS, list_local)
        .serve(RESTRICTIONS, get_for_account)
        .serve(MERGE_RESTRICTIONS, merge)
        .serve(ACTIVATE_COPY, activate_copy)
        .layer(DefaultBodyLimit::max(RESTRICTIONS_BODY_BYTES_MAX))
}

async fn get_for_account(admin: AdminState, account: AccountId) -> Result<Restrictions, AdminError> {
    admin.run_linearizable_read(move |view| restrictions::load(view.reader(), account)).await
}

async fn merge(admin: AdminState, account: AccountId, incoming: Restrictions) -> Result<(), AdminError> {
    execute_restriction_command(&admin, account, RestrictionCommand::Merge(incoming)).await
}

async fn activate_copy(admin: AdminState, account: AccountId, activation: ActivateCopy) -> Result<(), AdminError> {
    execute_restriction_command(
        &admin,
        account,
        RestrictionCommand::Activate { activation, day_length_ms: admin.node_context.day_length.day_length().millis() },
    )
    .await
}

async fn execute_restriction_command(
    admin: &AdminState,
    account: AccountId,
    mut command: RestrictionCommand,
) -> Result<(), AdminError> {
    crate::upgrade::omit_undo_log_grants(admin, &mut command).await?;
    admin.execute(Command::Restriction(account, command)).await?;
    Ok(())
}

async fn list(
    admin: AdminState,
    Query(PageQuery { after }): Query<PageQuery>,
) -> Result<Vec<AccountRestrictions>, AdminError> {
    let after = after.map(|after| parse_id(&after)).transpose()?;
    admin.run_linearizable_read(move |view| read_page(view, after)).await
}

/// Lists restrictions from this node's local index. This needs no Raft leader, so it also works on a node that a
/// recovery has expelled.
async fn list_local(
    admin: AdminState,
    Query(PageQuery { after }): Query<PageQuery>,
) -> Result<Vec<AccountRestrictions>, AdminError> {
    let after = after.map(|after| parse_id(&after)).transpose()?;
    let is_expelled = admin.index.replica().is_expelled();
    let view =
        if is_expelled { admin.index.with_expelled_state().await?.local_view() } else { admin.index.local_view() };
    admin.run_read_on_view(view, move |view| read_page(view, after)).await
}

fn read_page(view: &IndexView, mut after: Option<AccountId>) -> Result<Vec<AccountRestrictions>, StoreError> {
    let mut page = Vec::new();
    let mut bytes = 0;
    while bytes < RESTRICTIONS_PAGE_BYTES {
        after =
            accounts_with_row_type(view.reader(), accounts::FAMILY, AccountRowType::Restriction as u8, after, 1)?.pop();
        let Some(account) = after else { break };
        let entry = AccountRestrictions { account, restrictions: restrictions::load(view.reader(), account)? };
        bytes += append_unversioned(&entry, Vec::new()).len();
        page.push(entry);
    }

    Ok(page)
}

/// Returns the accounts that need action from the control plane or an operator.
///
/// The list of accounts with restrictions not yet reported to the control plane is rotated by `rotation_offset` before
/// it is truncated, so that accounts that keep changing cannot permanently displace the others.
pub(super) fn accounts_needing_action(
    view: &IndexView,
    rotation_offset: usize,
) -> Result<AccountsNeedingAction, StoreError> {
    let all_accounts_with = |family, tag| accounts_with_row_type(view.reader(), family, tag, None, usize::MAX);
    let mut unreported = all_accounts_with(keys::meta::FAMILY, keys::restrictions::UNREPORTED_CHANGES_PREFIX[0])?;
    let start_index = rotation_offset.checked_rem(unreported.len()).unwrap_or(0);
    unreported.rotate_left(start_index);
    unreported.truncate(ACCOUNTS_NEEDING_ACTION_MAX);

    let mut with_paused_rules = Vec::new();
    let mut with_unsent_writes = Vec::new();
    for account in all_accounts_with(accounts::FAMILY, AccountRowType::Paused as u8)? {
        if with_paused_rules.len() + with_unsent_writes.len() < ACCOUNTS_NEEDING_ACTION_MAX
            && !view.is_fenced_or_copy(account)?
        {
            let paused_items = restrictions::paused_config_items(view.reader(), account)?;
            with_unsent_writes
                .extend(paused_items.iter().any(ConfigItem::is_unsent_writes_expiry_rule).then_some(account));
            with_paused_rules
                .extend((!paused_items.iter().all(ConfigItem::is_unsent_writes_expiry_rule)).then_some(account));
        }
    }

    let failed_accounts =
        all_replication_queues(view)?.into_iter().filter(|queue| queue.is_failed_queue).map(|queue| queue.account);
    let with_failed_replication =
        BTreeSet::from_iter(failed_accounts).into_iter().take(ACCOUNTS_NEEDING_ACTION_MAX).collect();
    Ok(AccountsNeedingAction {
        with_unreported_restrictions: unreported,
        with_paused_rules,
        with_failed_replication,
        with_unsent_writes,
        error: None,
    })
}
