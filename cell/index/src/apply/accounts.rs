//! Applies the commands that create, change and delete accounts and their access keys.

use super::{ApplyResult, feeds, identities, moves, queues, tombstones, transaction::Transaction};
use crate::{
    bookkeeping::AccountTotals,
    command::{CapacityDimension, CommandResponse, Rejection, SetAccount},
    format::V15,
    keys::{self, entry_with_prefix},
    record::{Account, AccountSettingsRecord, Credential, RateLimitsRecord},
    undo::CellUndoState,
};
use bulkhead_cell_limits::ACCESS_KEYS_PER_ACCOUNT_MAX;
use bulkhead_model::{AccessKeyId, AccountId, tombstone::DeletedResource};

/// Sets an account's main record (which holds its epoch), its rate limits, its settings and its access keys in one
/// command.
pub(super) fn set_account(transaction: &mut Transaction<'_>, command: &SetAccount) -> ApplyResult {
    let SetAccount { account, may_create, record, limits, settings, new_key, deleted_keys } = command;
    if !may_create {
        transaction.get(&keys::accounts::record(*account))?.ok_or(Rejection::NoSuchAccount)?;
    }

    put_account_record(transaction, *account, record)?;
    put_rate_limits(transaction, *account, limits)?;
    put_settings_if_newer(transaction, *account, settings)?;
    for key in deleted_keys {
        delete_credential(transaction, key, *account)?;
    }
    new_key.as_ref().map_or(Ok(CommandResponse::Ok), |(key, credential)| put_credential(transaction, key, credential))
}

/// Creates or updates an account. The command is rejected if it would decrease the account's epoch, the counter that
/// increases when the account changes cells.
pub(super) fn put_account_record(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    record: &Account,
) -> ApplyResult {
    match transaction.get(&keys::accounts::record(account))? {
        Some(Account { epoch: current, .. }) if current > record.epoch => {
            return Err(Rejection::AccountMoved { current_epoch: current }.into());
        }
        Some(_) => {}
        None if account == AccountId::PROBE => {
            transaction.put(keys::accounts::totals(account), &AccountTotals::default())
        }
        None => {
            let used = transaction.cell_state.account_count;
            let max = transaction.capacity.accounts;
            if used >= max {
                return Err(Rejection::CellFull { dimension: CapacityDimension::Accounts, used, max }.into());
            }
            transaction.cell_state.account_count += 1;
            if let Some(secrets) = transaction.get(&keys::meta::cell_secrets())? {
                transaction.put(keys::accounts::secret(account), &secrets.account_secret_seed);
            }
            transaction.put(keys::accounts::totals(account), &AccountTotals::default());
        }
    }

    transaction.put(keys::accounts::record(account), record);
    Ok(CommandResponse::Ok)
}

/// Sets an account's rate limits, unless a newer version is stored: changes may arrive out of order.
pub(crate) fn put_rate_limits(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    limits: &RateLimitsRecord,
) -> ApplyResult {
    transaction.get(&keys::accounts::record(account))?.ok_or(Rejection::NoSuchAccount)?;
    let row = keys::accounts::rate_limits(account);
    let stored_version = transaction.get(&row)?.map_or(0, |stored_limits| stored_limits.version);
    if limits.version > stored_version {
        transaction.put(row, limits);
    }
    Ok(CommandResponse::Ok)
}

/// Sets an account's quota, suspension and disabled keys, unless a newer version is stored. Lowering the quota deletes
/// no data.
pub(crate) fn put_settings_if_newer(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    settings: &AccountSettingsRecord,
) -> ApplyResult {
    transaction.get(&keys::accounts::record(account))?.ok_or(Rejection::NoSuchAccount)?;
    let row = keys::accounts::settings(account);
    let stored_version = transaction.get(&row)?.map_or(0, |stored_settings| stored_settings.version);

    // If the command has the same version as the stored settings and suspends the account, store the settings again. A
    // delayed command that lifted an earlier suspension may have reactivated the account since this version was first
    // applied. Data formats before 15 do not do this.
    let should_suspend_again =
        settings.version == stored_version && settings.is_suspended && transaction.cell_format >= V15;
    if settings.version > stored_version || should_suspend_again {
        store_settings(transaction, account, settings)?;
    }
    Ok(CommandResponse::Ok)
}

pub(super) fn store_settings(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    settings: &AccountSettingsRecord,
) -> ApplyResult<()> {
    let row = keys::accounts::settings(account);
    let is_suspension_lifted =
        !settings.is_suspended && transaction.get(&row)?.is_some_and(|old_settings| old_settings.is_suspended);
    // The account could not receive the messages in its SQS queues while it was suspended, so restart their retention
    // period.
    if is_suspension_lifted && transaction.cell_format >= V15 {
        queues::restart_retention(transaction, account)?;
    }
    transaction.put(row, settings);
    Ok(())
}

/// Deletes an account that has no buckets, together with its users, groups, policies, access keys and the account key
/// that encrypted its objects. A version under object lock prevents the deletion of its bucket, and therefore also of
/// the account key. Succeeds if the account does not exist.
pub(super) fn delete(transaction: &mut Transaction<'_>, account: AccountId) -> ApplyResult {
    let Some(totals) = transaction.get(&keys::accounts::totals(account))? else { return Ok(CommandResponse::Ok) };
    if totals.bucket_count > 0 {
        return Err(Rejection::AccountNotEmpty { buckets: totals.bucket_count }.into());
    }

    let mut cursor = transaction.cursor(keys::credentials::FAMILY);
    let account_prefix = keys::credentials::account_prefix(account);
    cursor.seek(&account_prefix)?;
    while let Some((key_suffix, _)) = entry_with_prefix(&*cursor, &account_prefix) {
        let key = keys::credentials::parse_access_key(key_suffix)?;
        identities::delete_access_key(transaction, account, &key)?;
        cursor.advance()?;
    }

    identities::delete_all(transaction, account)?;
    queues::delete_all(transaction, account)?;
    super::bucket_history::delete_all(transaction, account)?;
    moves::on_account_deleted(transaction, account)?;

    // Remove all consumers of the account's change feed. A *pinned* consumer is exempt from expiry, and would otherwise
    // keep the feed forever.
    if transaction.cell_state.has_had_permanent_consumer {
        feeds::remove_consumers(transaction, account, |_| true)?;
    }

    transaction.delete(keys::accounts::record(account));
    transaction.delete(keys::accounts::totals(account));
    transaction.delete(keys::accounts::rate_limits(account));
    transaction.delete(keys::accounts::settings(account));
    transaction.delete(keys::encryption::account_key(account));
    transaction.delete(keys::accounts::secret(account));
    if transaction.get(&keys::accounts::kms_key_region(account))?.is_some() {
        transaction.delete(keys::accounts::kms_key_region(account));
    }
    if transaction.get(&keys::undo::log_position(account))?.is_some() {
        transaction.delete(keys::undo::log_position(account));
    }

    // Delete only the undo settings and rewind state here. A background job deletes the records of the account's undo
    // log.
    if transaction.cell_state.undo_logs != CellUndoState::default()
        || transaction.get(&keys::accounts::undo_days(account))?.is_some()
    {
        transaction.delete(keys::accounts::undo_days(account));
        transaction.delete(keys::undo::latest_rewind(account));
        transaction.delete(keys::undo::running_rewind_marker(account));
    }

    transaction.cell_state.account_count =
        transaction.cell_state.account_count.saturating_sub(u64::from(account != AccountId::PROBE));
    Ok(CommandResponse::Ok)
}

/// Creates or replaces an access key of an account.
pub(super) fn put_credential(
    transaction: &mut Transaction<'_>,
    key: &AccessKeyId,
    credential: &Credential,
) -> ApplyResult {
    let account = credential.account;
    let totals_row = keys::accounts::totals(account);
    let mut totals = transaction.get(&totals_row)?.ok_or(Rejection::NoSuchAccount)?;
    match transaction.get(&keys::credentials::by_access_key(key))? {
        Some(existing) if existing.account != account => return Err(Rejection::KeyOfAnotherAccount.into()),
        Some(_) => {}
        None if totals.access_key_count >= ACCESS_KEYS_PER_ACCOUNT_MAX => {
            return Err(Rejection::TooManyAccessKeys {
                used: totals.access_key_count,
                max: ACCESS_KEYS_PER_ACCOUNT_MAX,
            }
            .into());
        }
        None => {
            totals.access_key_count += 1;
            transaction.put(totals_row, &totals);
            transaction.put(keys::credentials::by_account(account, key), &());
        }
    }

    transaction.put(keys::credentials::by_access_key(key), credential);
    Ok(CommandResponse::Ok)
}

/// Deletes an access key. Succeeds when the key does not exist.
pub(super) fn delete_credential(
    transaction: &mut Transaction<'_>,
    key: &AccessKeyId,
    account: AccountId,
) -> ApplyResult {
    let row = keys::credentials::by_access_key(key);
    let Some(credential) = transaction.get(&row)? else { return Ok(CommandResponse::Ok) };
    if credential.account != account {
        return Err(Rejection::KeyOfAnotherAccount.into());
    }

    tombstones::record_deletion(transaction, account, DeletedResource::AccessKey(key.clone()))?;
    transaction.delete(row);
    transaction.delete(keys::credentials::by_account(account, key));
    transaction.delete(keys::identities::access_key_last_use(key));

    let totals_row = keys::accounts::totals(account);
    if let Some(mut totals) = transaction.get(&totals_row)? {
        totals.access_key_count = totals.access_key_count.saturating_sub(1);
        transaction.put(totals_row, &totals);
    }
    Ok(CommandResponse::Ok)
}
