//! Accounts and their access keys.

use super::{Decision, draft::Draft, feeds, identities, moves, queues, tombstones};
use crate::{
    bookkeeping::AccountTotals,
    command::{CapacityDimension, Done, Refusal, SetAccount},
    format::V15,
    keys::{self, within},
    record::{Account, Credential, LimitsRecord, Settings},
    undo::CellUndo,
};
use bulkhead_cell_limits::KEYS_PER_ACCOUNT_MAX;
use bulkhead_model::{AccessKeyId, AccountId, tombstone::Deleted};

/// Sets a whole account.
pub(super) fn set(draft: &mut Draft<'_>, whole: &SetAccount) -> Decision {
    let SetAccount { account, creates, record, limits, settings, new_key, deleted_keys } = whole;
    if !creates {
        draft.get(&keys::accounts::record(*account))?.ok_or(Refusal::NoSuchAccount)?;
    }
    put(draft, *account, record)?;
    put_limits(draft, *account, limits)?;
    put_settings(draft, *account, settings)?;
    for key in deleted_keys {
        delete_credential(draft, key, *account)?;
    }
    new_key.as_ref().map_or(Ok(Done::Ok), |(key, credential)| put_credential(draft, key, credential))
}

/// Creates or updates an account. Its epoch never decreases.
pub(super) fn put(draft: &mut Draft<'_>, account: AccountId, record: &Account) -> Decision {
    match draft.get(&keys::accounts::record(account))? {
        Some(Account { epoch: current, .. }) if current > record.epoch => {
            return Err(Refusal::Moved { current }.into());
        }
        Some(_) => {}
        None if account == AccountId::PROBE => draft.put(keys::accounts::totals(account), &AccountTotals::default()),
        None => {
            let used = draft.cell.accounts;
            let max = draft.capacity.accounts;
            if used >= max {
                return Err(Refusal::CellFull { what: CapacityDimension::Accounts, used, max }.into());
            }
            draft.cell.accounts += 1;
            draft.put(keys::accounts::totals(account), &AccountTotals::default());
        }
    }
    draft.put(keys::accounts::record(account), record);
    Ok(Done::Ok)
}

/// Sets an account's rate limits, unless a newer version is stored: changes may arrive out of order.
pub(super) fn put_limits(draft: &mut Draft<'_>, account: AccountId, limits: &LimitsRecord) -> Decision {
    draft.get(&keys::accounts::record(account))?.ok_or(Refusal::NoSuchAccount)?;
    let row = keys::accounts::limits(account);
    let known = draft.get(&row)?.map_or(0, |known| known.version);
    if limits.version > known {
        draft.put(row, limits);
    }
    Ok(Done::Ok)
}

/// Sets an account's quota, suspension and disabled keys, unless a newer version is stored. Data beyond a lowered quota stays.
pub(super) fn put_settings(draft: &mut Draft<'_>, account: AccountId, settings: &Settings) -> Decision {
    draft.get(&keys::accounts::record(account))?.ok_or(Refusal::NoSuchAccount)?;
    let row = keys::accounts::settings(account);
    let known = draft.get(&row)?.map_or(0, |known| known.version);
    // A restriction that was lifted late may have opened an account that these settings had closed.
    let closes_again = settings.version == known && settings.suspended && draft.cell_format >= V15;
    if settings.version > known || closes_again {
        store_settings(draft, account, settings)?;
    }
    Ok(Done::Ok)
}

pub(super) fn store_settings(draft: &mut Draft<'_>, account: AccountId, settings: &Settings) -> Decision<()> {
    let row = keys::accounts::settings(account);
    let is_resumed = !settings.suspended && draft.get(&row)?.is_some_and(|before| before.suspended);
    // Nobody could receive messages during the suspension.
    if is_resumed && draft.cell_format >= V15 {
        queues::restart_retention(draft, account)?;
    }
    draft.put(row, settings);
    Ok(())
}

/// Deletes an account that has no buckets, with its users, groups, policies, access keys, and the key that has encrypted its objects. A locked
/// version keeps its bucket, and so that key too. Succeeds when the account does not exist.
pub(super) fn delete(draft: &mut Draft<'_>, account: AccountId) -> Decision {
    let Some(totals) = draft.get(&keys::accounts::totals(account))? else { return Ok(Done::Ok) };
    if totals.buckets > 0 {
        return Err(Refusal::AccountNotEmpty { buckets: totals.buckets }.into());
    }
    let mut cursor = draft.cursor(keys::credentials::FAMILY);
    let of_account = keys::credentials::of_account(account);
    cursor.seek(&of_account)?;
    while let Some((rest, _)) = within(&*cursor, &of_account) {
        let key = keys::credentials::access_key(rest)?;
        identities::delete_key(draft, account, &key);
        cursor.advance()?;
    }
    identities::delete_all(draft, account)?;
    queues::delete_all(draft, account)?;
    moves::deleted(draft, account)?;
    // A pinned follower would keep the feed for good.
    if draft.cell.has_pins {
        feeds::unfollow(draft, account, |_| true)?;
    }
    draft.delete(keys::accounts::record(account));
    draft.delete(keys::accounts::totals(account));
    draft.delete(keys::accounts::limits(account));
    draft.delete(keys::accounts::settings(account));
    draft.delete(keys::encryption::account_key(account));
    draft.delete(keys::accounts::secret(account));
    if draft.get(&keys::accounts::key_region(account))?.is_some() {
        draft.delete(keys::accounts::key_region(account));
    }
    if draft.get(&keys::undo::position(account))?.is_some() {
        draft.delete(keys::undo::position(account));
    }
    // A job deletes the records of its undo log.
    if draft.cell.undo != CellUndo::default() || draft.get(&keys::accounts::undo_days(account))?.is_some() {
        draft.delete(keys::accounts::undo_days(account));
        draft.delete(keys::undo::rewind(account));
        draft.delete(keys::undo::rewinding(account));
    }
    draft.cell.accounts = draft.cell.accounts.saturating_sub(u64::from(account != AccountId::PROBE));
    Ok(Done::Ok)
}

/// Creates or replaces an access key of an account.
pub(super) fn put_credential(draft: &mut Draft<'_>, key: &AccessKeyId, credential: &Credential) -> Decision {
    let account = credential.account;
    let totals_row = keys::accounts::totals(account);
    let mut totals = draft.get(&totals_row)?.ok_or(Refusal::NoSuchAccount)?;
    match draft.get(&keys::credentials::by_key(key))? {
        Some(other) if other.account != account => return Err(Refusal::KeyOfAnotherAccount.into()),
        Some(_) => {}
        None if totals.keys >= KEYS_PER_ACCOUNT_MAX => {
            return Err(Refusal::TooManyKeys { used: totals.keys, max: KEYS_PER_ACCOUNT_MAX }.into());
        }
        None => {
            totals.keys += 1;
            draft.put(totals_row, &totals);
            draft.put(keys::credentials::by_account(account, key), &());
        }
    }
    draft.put(keys::credentials::by_key(key), credential);
    Ok(Done::Ok)
}

/// Deletes an access key. Succeeds when the key does not exist.
pub(super) fn delete_credential(draft: &mut Draft<'_>, key: &AccessKeyId, account: AccountId) -> Decision {
    let row = keys::credentials::by_key(key);
    let Some(credential) = draft.get(&row)? else { return Ok(Done::Ok) };
    if credential.account != account {
        return Err(Refusal::KeyOfAnotherAccount.into());
    }
    tombstones::add(draft, account, Deleted::Key(key.clone()))?;
    draft.delete(row);
    draft.delete(keys::credentials::by_account(account, key));
    draft.delete(keys::identities::key_use(key));
    let totals_row = keys::accounts::totals(account);
    if let Some(mut totals) = draft.get(&totals_row)? {
        totals.keys = totals.keys.saturating_sub(1);
        draft.put(totals_row, &totals);
    }
    Ok(Done::Ok)
}
