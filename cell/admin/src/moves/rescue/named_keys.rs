//! Copies the KMS keys that exist only in a deposed cell: their creation, or the cancellation of their deletion, was not sent.
//!
//! A key arrives disabled and without its aliases, because the tenant could not restrict it in the meantime. Keys precede the versions in a
//! search, so that those keep their encryption.

use super::permanent;
use crate::moves::{Moves, error::MoveError};
use bulkhead_cell_index::{
    command::{Command, Refusal},
    encryption::{AccountKeyId, NamedKeyId},
    feed::RowChange,
    format,
    identity::IdentityChange,
    keys::{accounts, encryption, named_keys, tags::AccountTag},
    named_key::{KeyState, NamedKey},
    unsent,
};
use bulkhead_cell_limits::moves::KEY_RESCUE_TRIES;
use bulkhead_model::AccountId;
use bulkhead_moves::{
    call::{self, Receipt},
    rescue::Candidate,
};
use bulkhead_replica::Reader;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Precedes an encoded [`Summary`] or [`Carried`].
pub(super) const MARK: &[u8] = b"\0key";

#[derive(Serialize, Deserialize)]
struct Summary {
    /// Without its secrets and its policy.
    key: NamedKey,
    account_key: AccountKeyId,
}

#[derive(Serialize, Deserialize)]
struct Carried {
    key: NamedKey,
    /// The account key that wraps the key's secrets, encrypted for transit.
    account_key: Vec<u8>,
}

/// The key in a row of the feed, if the row has one.
pub(super) fn written(row: &RowChange) -> Result<Option<NamedKeyId>, MoveError> {
    let is_key = row.family == accounts::FAMILY.index && AccountTag::of(&row.key) == Some(AccountTag::NamedKey);
    let Some(value) = row.value.as_ref().filter(|_| is_key) else { return Ok(None) };
    Ok(Some(format::decode::<NamedKey>(value)?.id))
}

/// Omits the keys that are destroyed or pending deletion in this cell.
pub(super) fn candidates(
    view: &dyn Reader,
    account: AccountId,
    ids: Vec<NamedKeyId>,
) -> Result<Vec<Candidate>, MoveError> {
    let mut found = Vec::new();
    for id in ids {
        let Some(key) = wanted(view, account, id)? else { continue };
        let key = NamedKey { versions: Vec::new(), policy: String::new(), ..key };
        let account_key = encryption::account_key(account).get(view)?.ok_or(Refusal::KeysChanged)?.id;
        let summary = call::encode(&Summary { key, account_key });
        found.push(Candidate {
            name: format!("KMS key {id}"),
            is_locked: false,
            summary: [MARK, &summary].concat().into(),
        });
    }
    Ok(found)
}

/// Whether the serving cell needs the key. If the two cells have created different account keys, it cannot open the key, and re-encrypts the
/// key's versions instead.
pub(super) fn is_lacking(view: &dyn Reader, account: AccountId, summary: &[u8]) -> Result<bool, MoveError> {
    let Summary { key, account_key } = call::decode(summary)?;
    let can_open = encryption::account_key(account).get(view)?.is_none_or(|own| own.id == account_key);
    Ok(can_open && unsent::lacks_key(view, account, &key)?)
}

fn wanted(view: &dyn Reader, account: AccountId, id: NamedKeyId) -> Result<Option<NamedKey>, MoveError> {
    Ok(named_keys::key(account, id).get(view)?.filter(|key| !matches!(key.state, KeyState::PendingDeletion(_))))
}

impl Moves {
    pub(super) async fn read_named_key(&self, account: AccountId, summary: &[u8]) -> Result<Bytes, MoveError> {
        let id = call::decode::<Summary>(summary)?.key.id;
        let view = self.cell.index.read(self.deadline()).await?;
        let key = wanted(view.reader(), account, id)?.ok_or_else(|| permanent("the key has been deleted"))?;

        let own = self.open_account_key(&view, account).await?.ok_or(Refusal::KeysChanged)?;
        let account_key = self.key.wrap(&self.cell.env.rng, &own.secret);
        Ok([MARK, &call::encode(&Carried { key, account_key })].concat().into())
    }

    pub(super) async fn store_named_key(&self, account: AccountId, carried: &[u8]) -> Result<Receipt, MoveError> {
        let Carried { key, account_key } = call::decode(carried)?;
        let key = NamedKey { state: KeyState::Disabled, ..key };
        let theirs = self.key.open(&account_key)?;

        for _ in 0..KEY_RESCUE_TRIES {
            let (view, own) = self.own_or_adopted(account, &theirs).await?;
            if own.open_version(&key, 0).is_err() || !unsent::lacks_key(view.reader(), account, &key)? {
                return Ok(Receipt::Imported(self.status(account).await?));
            }

            let revision = view.identities_revision(account)?;
            let changes = vec![IdentityChange::NamedKey { id: key.id, key: Some(key.clone()) }];
            match self.execute(Command::ChangeIdentities { account, revision, changes }).await {
                Ok(()) => return Ok(Receipt::Imported(self.status(account).await?)),
                Err(MoveError::Refused(Refusal::IdentitiesChanged)) => {}
                Err(error) => return Err(error),
            }
        }
        Err(Refusal::IdentitiesChanged.into())
    }
}
