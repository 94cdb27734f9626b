//! Keys of accounts, the root key that wraps them, and the encryption of old objects.
//!
//! Invariants: an account's key is never replaced by another, and no object is stored whose account lacks the key that encrypted it. Every stored key is
//! wrapped by a root key that [`RootKeys`] names.

use super::{Decision, blobs, draft::Draft, usage, write};
use crate::{
    command::{Done, Refusal},
    encryption::{AccountKey, EncryptObject, Encryption, KeyCommand, RootKeyName, RootKeys},
    history::{self, Found},
    keys,
    record::Object,
};
use bulkhead_model::AccountId;

pub(super) fn run(draft: &mut Draft<'_>, command: KeyCommand) -> Decision {
    match command {
        KeyCommand::Create { account, key } => {
            draft.get(&keys::accounts::record(account))?.ok_or(Refusal::NoSuchAccount)?;
            if draft.get(&keys::encryption::account_key(account))?.is_none() {
                put_key(draft, account, &key)?;
            }
        }
        KeyCommand::UseRoot(name) => use_root(draft, name)?,
        KeyCommand::Rewrap(wrapped) => {
            for (account, key) in wrapped {
                // The account may have been deleted meanwhile. Its key must not come back.
                if draft.get(&keys::encryption::account_key(account))?.is_some_and(|old| old.id == key.id) {
                    put_key(draft, account, &key)?;
                }
            }
        }
        KeyCommand::Retire { revision } => {
            let roots = draft.get(&keys::meta::root_keys())?.filter(|roots| roots.revision == revision);
            let roots = roots.ok_or(Refusal::KeysChanged)?;
            draft.put(keys::meta::root_keys(), &RootKeys { retiring: Vec::new(), ..roots });
        }
    }
    Ok(Done::Ok)
}

/// Stores a key that the current root key wraps. The cell's first key says which root key that is.
pub(super) fn put_key(draft: &mut Draft<'_>, account: AccountId, key: &AccountKey) -> Decision<()> {
    match draft.get(&keys::meta::root_keys())? {
        Some(roots) if roots.current != key.root => return Err(Refusal::KeysChanged.into()),
        Some(_) => {}
        None => use_root(draft, key.root.clone())?,
    }
    draft.put(keys::encryption::account_key(account), key);
    Ok(())
}

fn use_root(draft: &mut Draft<'_>, name: RootKeyName) -> Decision<()> {
    let roots = match draft.get(&keys::meta::root_keys())? {
        Some(roots) if roots.current == name => return Ok(()),
        Some(roots) => {
            let retiring = roots.needed().filter(|known| **known != name).cloned().collect();
            RootKeys { current: name, retiring, revision: roots.revision + 1 }
        }
        None => RootKeys { current: name, retiring: Vec::new(), revision: 1 },
    };
    draft.put(keys::meta::root_keys(), &roots);
    Ok(())
}

/// Refuses bytes that nobody could decrypt. The proposer may have had a stale view, with the key of an earlier account of this id.
pub(super) fn check_key(draft: &Draft<'_>, owner: AccountId, encryption: Option<&Encryption>) -> Decision<()> {
    let Some(encryption) = encryption else { return Ok(()) };
    match draft.get(&keys::encryption::account_key(owner))? {
        Some(key) if key.id == encryption.account_key => Ok(()),
        Some(_) | None => Err(Refusal::KeysChanged.into()),
    }
}

/// Gives an unencrypted version its encrypted bytes. Locks do not count, since clients read the same as before.
pub(super) fn encrypt(draft: &mut Draft<'_>, command: EncryptObject) -> Decision {
    let EncryptObject { bucket, key, version, replaces, layout, body, encryption } = command;
    check_key(draft, usage::bucket(draft, bucket)?.owner, Some(&encryption))?;
    let (row, old) = match history::find(draft, bucket, &key, version)? {
        Some(Found::Current(object)) => (keys::objects::row(bucket, &key), object),
        Some(Found::Old(object)) => (keys::versions::object(bucket, &key, object.version().id), object),
        Some(Found::Marker(_)) | None => return Err(Refusal::NoSuchVersion.into()),
    };
    if old.encryption.is_some() || old.layout.first_blob() != replaces {
        return Err(Refusal::NoSuchVersion.into());
    }
    blobs::release(draft, &old.layout)?;
    let object = Object { layout, encryption: Some(encryption), ..old };
    blobs::keep(draft, write::At { bucket, key: &key }, &object, body)?;
    draft.put(row, &object);
    Ok(Done::Ok)
}
