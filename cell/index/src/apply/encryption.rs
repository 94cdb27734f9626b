//! Stores the encryption keys of accounts, tracks the root key that wraps them, and encrypts old unencrypted objects.
//!
//! Invariants: an account's key is never replaced by a different key, and an object is stored only if its account has
//! the key that encrypted it. Every stored key is wrapped by a root key that is listed in [`RootKeys`].

use super::{ApplyResult, blobs, transaction::Transaction, usage, write};
use crate::{
    command::{CommandResponse, Rejection},
    encryption::{AccountKey, AccountKeyCommand, EncryptObject, Encryption, RootKeyName, RootKeys},
    keys,
    record::Object,
    version_lookup::{self, StoredVersion},
};
use bulkhead_model::AccountId;

pub(super) fn run(transaction: &mut Transaction<'_>, command: AccountKeyCommand) -> ApplyResult {
    match command {
        AccountKeyCommand::Create { account, key } => {
            transaction.get(&keys::accounts::record(account))?.ok_or(Rejection::NoSuchAccount)?;
            if transaction.get(&keys::encryption::account_key(account))?.is_none() {
                put_account_key(transaction, account, &key)?;
            }
        }
        AccountKeyCommand::SetRootKey(name) => set_current_root_key(transaction, name)?,
        AccountKeyCommand::Rewrap(rewrapped_keys) => {
            for (account, key) in rewrapped_keys {
                // The account may have been deleted meanwhile. Its key must not be recreated.
                if transaction.get(&keys::encryption::account_key(account))?.is_some_and(|old| old.id == key.id) {
                    put_account_key(transaction, account, &key)?;
                }
            }
        }
        AccountKeyCommand::RetireOldRootKeys { revision } => {
            let root_keys =
                transaction.get(&keys::meta::root_keys())?.filter(|root_keys| root_keys.revision == revision);
            let root_keys = root_keys.ok_or(Rejection::EncryptionKeysChanged)?;
            transaction.put(keys::meta::root_keys(), &RootKeys { retiring: Vec::new(), ..root_keys });
        }
    }

    Ok(CommandResponse::Ok)
}

/// Stores an account key, which must be wrapped by the current root key. The first account key that the cell stores
/// determines the current root key.
pub(super) fn put_account_key(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    key: &AccountKey,
) -> ApplyResult<()> {
    match transaction.get(&keys::meta::root_keys())? {
        Some(root_keys) if root_keys.current != key.root_key_name => {
            return Err(Rejection::EncryptionKeysChanged.into());
        }
        Some(_) => {}
        None => set_current_root_key(transaction, key.root_key_name.clone())?,
    }
    transaction.put(keys::encryption::account_key(account), key);
    Ok(())
}

fn set_current_root_key(transaction: &mut Transaction<'_>, name: RootKeyName) -> ApplyResult<()> {
    let root_keys = match transaction.get(&keys::meta::root_keys())? {
        Some(root_keys) if root_keys.current == name => return Ok(()),
        Some(root_keys) => {
            let retiring = root_keys.required_keys().filter(|root_key_name| **root_key_name != name).cloned().collect();
            RootKeys { current: name, retiring, revision: root_keys.revision + 1 }
        }
        None => RootKeys { current: name, retiring: Vec::new(), revision: 1 },
    };

    transaction.put(keys::meta::root_keys(), &root_keys);
    Ok(())
}

/// Rejects an object that was encrypted with a key other than the account's. This can happen if the node that proposed
/// the command read a stale view of the index, and so used the key of a deleted account that had the same id.
pub(super) fn check_account_key(
    transaction: &Transaction<'_>,
    owner: AccountId,
    encryption: Option<&Encryption>,
) -> ApplyResult<()> {
    let Some(encryption) = encryption else { return Ok(()) };
    match transaction.get(&keys::encryption::account_key(owner))? {
        Some(key) if key.id == encryption.account_key_id => Ok(()),
        Some(_) | None => Err(Rejection::EncryptionKeysChanged.into()),
    }
}

/// Replaces the bytes of an unencrypted version with their encrypted form. Object locks do not prevent this, since
/// clients read the same data as before.
pub(super) fn encrypt(transaction: &mut Transaction<'_>, command: EncryptObject) -> ApplyResult {
    let EncryptObject { bucket, key, version, expected_first_blob, layout, body, encryption } = command;
    check_account_key(transaction, usage::load_bucket_state(transaction, bucket)?.owner, Some(&encryption))?;
    let (row, old_object) = match version_lookup::find_version(transaction, bucket, &key, version)? {
        Some(StoredVersion::Current(object)) => (keys::objects::row(bucket, &key), object),
        Some(StoredVersion::Noncurrent(object)) => (keys::versions::object(bucket, &key, object.version().id), object),
        Some(StoredVersion::DeleteMarker(_)) | None => return Err(Rejection::NoSuchVersion.into()),
    };

    if old_object.encryption.is_some() || old_object.layout.first_blob() != expected_first_blob {
        return Err(Rejection::NoSuchVersion.into());
    }

    blobs::drop_references(transaction, &old_object.layout)?;
    let object = Object { layout, encryption: Some(encryption), ..old_object };
    blobs::store_content(transaction, write::ObjectRef { bucket, key: &key }, &object, body)?;
    transaction.put(row, &object);
    Ok(CommandResponse::Ok)
}
