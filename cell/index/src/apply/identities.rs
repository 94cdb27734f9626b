//! Applies changes to an account's IAM and related resources: users, groups, roles, managed policies, identity
//! providers, users' access keys, named (KMS) keys with their aliases, queues and topics. All of these are called the
//! account's identities here.
//!
//! The node that proposes a command computes the changes from a view of the account's identities. The changes are
//! applied together, and only if nothing else has changed since that view, which a revision counter detects. This
//! ensures, for example, that no user is left in a deleted group.

use super::{ApplyResult, moves, queues, restrictions, transaction::Transaction};
use crate::{
    command::{CommandResponse, Rejection},
    format::Record,
    identity::{AccessKeyLastUse, AccountConfigChange, AccountConfigRevision, IdentityKind, UserAccessKey},
    keys::{self, Row, entry_with_prefix},
};
use bulkhead_model::{AccessKeyId, AccountId, restrictions::Restriction};
use bulkhead_raft_store::StoreError;

/// Applies changes that were computed from this revision of the account's identities.
pub(super) fn change(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    revision: AccountConfigRevision,
    changes: Vec<AccountConfigChange>,
) -> ApplyResult {
    transaction.get(&keys::accounts::record(account))?.ok_or(Rejection::NoSuchAccount)?;
    let row = keys::identities::config_revision(account);
    if transaction.get(&row)?.unwrap_or_default() != revision {
        return Err(Rejection::AccountConfigChanged.into());
    }

    transaction.put(row, &AccountConfigRevision(revision.0 + 1));
    for change in changes {
        match change {
            AccountConfigChange::Identity { kind, name, identity } => {
                put_or_delete(transaction, keys::identities::identity(account, kind, &name), identity)
            }
            AccountConfigChange::Policy { name, policy } => {
                put_or_delete(transaction, keys::identities::policy(account, &name), policy)
            }
            AccountConfigChange::Provider { name, provider } => {
                put_or_delete(transaction, keys::identities::provider(account, &name), provider)
            }
            AccountConfigChange::NamedKey { id, key } => {
                put_or_delete(transaction, keys::named_keys::key(account, id), key)
            }
            AccountConfigChange::Alias { name, alias } => {
                put_or_delete(transaction, keys::named_keys::alias(account, &name), alias)
            }
            AccountConfigChange::Queue { name, queue } => queues::put_or_delete(transaction, account, &name, queue),
            AccountConfigChange::Topic { name, topic } => {
                put_or_delete(transaction, keys::queues::topic(account, &name), topic)
            }
            AccountConfigChange::RevokeSession(key) => {
                restrictions::impose(transaction, account, [Restriction::RevokedSession(key)])?
            }
            AccountConfigChange::RevokeSessionAndShareLinks(key) => {
                restrictions::impose(
                    transaction,
                    account,
                    [Restriction::RevokedShareLinks(key.clone()), Restriction::RevokedSession(key)],
                )?;
            }
            AccountConfigChange::AddRestrictions(new_restrictions) => {
                restrictions::impose(transaction, account, new_restrictions)?
            }
            AccountConfigChange::AccessKey { key_id: key, value } => {
                let credential_row = keys::credentials::by_access_key(&key);
                if transaction.get(&credential_row)?.is_some_and(|existing| existing.account != account) {
                    return Err(Rejection::KeyOfAnotherAccount.into());
                }

                match value {
                    Some((credential, user_key)) => {
                        transaction.put(credential_row, &credential);
                        transaction.put(keys::credentials::by_account(account, &key), &());
                        put_or_delete_user_key(transaction, &key, Some(user_key))?;
                    }
                    None => delete_access_key(transaction, account, &key)?,
                }
            }
        }
    }

    Ok(CommandResponse::Ok)
}

/// Increments the revision of the account's identities, so that the index rejects changes that were computed before
/// this command.
pub(super) fn increment_config_revision(
    transaction: &mut Transaction<'_>,
    account: AccountId,
) -> Result<(), StoreError> {
    let row = keys::identities::config_revision(account);
    let AccountConfigRevision(revision) = transaction.get(&row)?.unwrap_or_default();
    transaction.put(row, &AccountConfigRevision(revision + 1));
    Ok(())
}

/// Deletes all rows of an access key.
pub(super) fn delete_access_key(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    key: &AccessKeyId,
) -> Result<(), StoreError> {
    transaction.delete(keys::credentials::by_access_key(key));
    transaction.delete(keys::credentials::by_account(account, key));
    transaction.delete(keys::identities::access_key_last_use(key));
    put_or_delete_user_key(transaction, key, None)
}

/// Stores or deletes the record of a user's key, and the row by which a custom key is found.
pub(super) fn put_or_delete_user_key(
    transaction: &mut Transaction<'_>,
    stored_id: &AccessKeyId,
    record: Option<UserAccessKey>,
) -> Result<(), StoreError> {
    let row = keys::identities::user_access_key(stored_id);
    if let Some(custom) = transaction.get(&row)?.and_then(|old| old.custom) {
        transaction.delete(keys::credentials::by_public_id(&custom.id, stored_id));
    }
    if let Some(custom) = record.as_ref().and_then(|new| new.custom.as_ref()) {
        transaction.put(keys::credentials::by_public_id(&custom.id, stored_id), &());
    }

    put_or_delete(transaction, row, record);
    Ok(())
}

/// Stores a value, or deletes the row.
fn put_or_delete<T: Record>(transaction: &mut Transaction<'_>, row: Row<T>, value: Option<T>) {
    match value {
        Some(value) => transaction.put(row, &value),
        None => transaction.delete(row),
    }
}

/// Records when access keys were last used. Skips keys that were deleted, and keys of accounts that this cell does not
/// serve.
pub(super) fn record_key_uses(
    transaction: &mut Transaction<'_>,
    uses: Vec<(AccessKeyId, AccessKeyLastUse)>,
) -> ApplyResult {
    for (key, last_use) in uses {
        let row = keys::identities::access_key_last_use(&key);
        let is_newer = transaction.get(&row)?.is_none_or(|stored_use| {
            stored_use.used_at < last_use.used_at || super::dates::is_from_wrong_clock(transaction, stored_use.used_at)
        });
        if is_newer
            && let Some(credential) = transaction.get(&keys::credentials::by_access_key(&key))?
            && !moves::is_fenced_or_copy(transaction, credential.account)?
        {
            transaction.put(row, &last_use);
        }
    }

    Ok(CommandResponse::Ok)
}

/// Deletes all identities, named keys and restrictions (recorded revocations of access) of an account. The caller
/// deletes the users' access keys, together with the account's other access keys.
pub(super) fn delete_all(transaction: &mut Transaction<'_>, account: AccountId) -> ApplyResult<()> {
    let identity_prefixes = [IdentityKind::User, IdentityKind::Group, IdentityKind::Role]
        .map(|kind| keys::identities::kind_prefix(account, kind));
    let other_prefixes = [
        keys::identities::policy_prefix,
        keys::identities::provider_prefix,
        keys::named_keys::key_prefix,
        keys::named_keys::alias_prefix,
    ];

    let restriction_prefixes = keys::restrictions::ROW_TYPES.map(|tag| keys::accounts::row_type_prefix(tag, account));
    for prefix in
        identity_prefixes.into_iter().chain(other_prefixes.map(|prefix| prefix(account))).chain(restriction_prefixes)
    {
        let mut cursor = transaction.cursor(keys::accounts::FAMILY);
        cursor.seek(&prefix)?;
        while let Some((key_suffix, _)) = entry_with_prefix(&*cursor, &prefix) {
            transaction.delete_raw(keys::accounts::FAMILY, [&prefix, key_suffix].concat());
            cursor.advance()?;
        }
    }

    transaction.delete(keys::identities::config_revision(account));
    Ok(())
}
