//! Recognises a server that was started but never used, and removes its root account to make way for a restored one.

use crate::{
    CliError, Connection,
    backup_selection::list_stored_backups,
    endpoints::{
        accounts::{self, ResourceChange, ResourceSelection, SELECTED_RESOURCES_MAX},
        backups,
    },
    limits::{PROGRESS_POLL_INTERVAL, ROOT_REMOVAL_WAIT},
    server_code::ROOT_ACCOUNT_NAME,
};
use bulkhead_api::{Account, StoredBackups};
use bulkhead_hosting::protocol::standalone_cell;
use bulkhead_model::{AccountId, api::control_plane::AccountState};
use tokio::time::{sleep, timeout};

/// Returns whether the fleet has no objects, queued messages or backups of its own.
pub async fn is_fleet_unused(api: &Connection) -> Result<bool, CliError> {
    if api.call(backups::OVERVIEW).await?.accounts.iter().any(|backup| backup.last_backup.is_some()) {
        return Ok(false);
    }

    for account in api.list_accounts().await? {
        if !is_unused(api, &account).await? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Deletes the root account of a standalone server if it is unused, and if the target has another one to restore.
pub async fn remove_replaced_root(api: &Connection) -> Result<(), CliError> {
    let Some(root) = api.list_accounts().await?.into_iter().find(is_servers_root) else { return Ok(()) };
    let is_replacement = |backups: &StoredBackups| {
        let is_restorable = backups.cell.is_none() && !backups.purged && !backups.points.is_empty();
        is_restorable && backups.display_name.as_deref() == Some(ROOT_ACCOUNT_NAME)
    };

    let stored = list_stored_backups(api).await?;
    let has_own_backups = stored.iter().any(|backups| backups.account_id == root.account_id);
    if has_own_backups || !stored.iter().any(is_replacement) {
        return Ok(());
    }

    let is_being_removed = matches!(root.state, AccountState::Deleting | AccountState::Purging);
    if !is_being_removed && !is_unused(api, &root).await? {
        return Ok(());
    }

    let removal = timeout(ROOT_REMOVAL_WAIT, delete_if_empty(api, &root)).await;
    removal.unwrap_or_else(|_| {
        Err(CliError::Failed("the unused account root has not been deleted yet; run the command again".into()))
    })
}

/// Does not purge, because clients may still write. Each of these deletions fails if it would remove data.
async fn delete_if_empty(api: &Connection, account: &Account) -> Result<(), CliError> {
    let id = &account.account_id;
    if account.state == AccountState::Active {
        let all = api.call_with_body(accounts::READ_RESOURCES.with_ids(id), &ResourceSelection::default()).await?;
        for bucket in all.bucket_names {
            api.call_with_body(accounts::CHANGE_RESOURCE.with_ids(id), &ResourceChange::DeleteBucket { bucket })
                .await?;
        }

        wait_while(api, *id, |account| account.bucket_count > 0).await?;
        api.call(accounts::DELETE.with_ids(id)).await?;
    }
    wait_while(api, *id, |_| true).await
}

/// Also returns once the account is gone.
async fn wait_while(api: &Connection, id: AccountId, condition: fn(&Account) -> bool) -> Result<(), CliError> {
    while api.list_accounts().await?.iter().any(|account| account.account_id == id && condition(account)) {
        sleep(PROGRESS_POLL_INTERVAL).await;
    }
    Ok(())
}

/// Returns advice if the target has accounts that this fleet has not restored.
pub async fn restore_advice(api: &Connection) -> Option<&'static str> {
    let stored = list_stored_backups(api).await.ok()?;
    stored.iter().any(|backups| backups.cell.is_none() && !backups.purged && !backups.points.is_empty()).then_some(
        "the backup target has accounts that are not restored yet. Start again with `--restore RECOVERY_FILE`, or run \
         `bulkhead backup restore --all` and then `bulkhead backup take-over`",
    )
}

fn is_servers_root(account: &Account) -> bool {
    account.display_name == ROOT_ACCOUNT_NAME && account.cell == standalone_cell()
}

/// A new root account has one key, and may have default buckets. Other accounts come from a fleet file.
async fn is_unused(api: &Connection, account: &Account) -> Result<bool, CliError> {
    let id = &account.account_id;
    if account.state != AccountState::Active {
        return Ok(false);
    }

    if is_servers_root(account) {
        let has_users = !api.call(accounts::LIST_USERS.with_ids(id)).await?.is_empty();
        if has_users || api.call(accounts::LIST_KEYS.with_ids(id)).await?.len() > 1 {
            return Ok(false);
        }
    }

    let selection = ResourceSelection { check_empty: true, ..ResourceSelection::default() };
    let all = api.call_with_body(accounts::READ_RESOURCES.with_ids(id), &selection).await?;
    if all.queued_messages.is_some_and(|count| count > 0) {
        return Ok(false);
    }

    for names in all.bucket_names.chunks(SELECTED_RESOURCES_MAX) {
        let selection = ResourceSelection { buckets: names.to_vec(), check_empty: true, users: Vec::new() };
        let resources = api.call_with_body(accounts::READ_RESOURCES.with_ids(id), &selection).await?;
        if resources.buckets.values().any(|bucket| bucket.is_empty != Some(true)) {
            return Ok(false);
        }
    }
    Ok(true)
}
