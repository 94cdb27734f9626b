//! Copies the KMS keys that exist only in a deposed cell: their creation, or the cancellation of their deletion, was not sent.
//!
//! A key arrives disabled and without its aliases, because the tenant could not restrict it in the meantime. Keys precede the versions in a
//! search, so that those keep their encryption.

use super::permanent;
use crate::moves::{Moves, error::MoveError};
use bulkhead_cell_index::{
    command::{Command, Refusal},
    encryption::NamedKeyId,
    feed::RowChange,
    format::{self, V15},
    keys::{accounts, named_keys, tags::AccountTag},
    named_key::{KeyState, NamedKey},
    restrictions::RestrictCommand,
    unsent,
};
use bulkhead_model::AccountId;
use bulkhead_moves::{
    call::{self, Receipt},
    rescue::Candidate,
};
use bulkhead_replica::Reader;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Precedes an encoded [`Carried`], or a summary, which is the key without its secrets and its policy.
pub(super) const MARK: &[u8] = b"\0key";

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
        let summary = call::encode(&NamedKey { versions: Vec::new(), policy: String::new(), ..key });
        found.push(Candidate {
            name: format!("KMS key {id}"),
            is_locked: false,
            summary: [MARK, &summary].concat().into(),
        });
    }
    Ok(found)
}

/// Whether the serving cell needs the key.
pub(super) fn is_lacking(view: &dyn Reader, account: AccountId, summary: &[u8]) -> Result<bool, MoveError> {
    Ok(unsent::lacks_key(view, account, &call::decode(summary)?)?)
}

fn wanted(view: &dyn Reader, account: AccountId, id: NamedKeyId) -> Result<Option<NamedKey>, MoveError> {
    Ok(named_keys::key(account, id).get(view)?.filter(|key| !matches!(key.state, KeyState::PendingDeletion(_))))
}

impl Moves {
    pub(super) async fn read_named_key(&self, account: AccountId, summary: &[u8]) -> Result<Bytes, MoveError> {
        let id = call::decode::<NamedKey>(summary)?.id;
        let view = self.cell.index.read(self.deadline()).await?;
        let key = wanted(view.reader(), account, id)?.ok_or_else(|| permanent("the key has been deleted"))?;

        let own = self.open_account_key(&view, account).await?.ok_or(Refusal::KeysChanged)?;
        let account_key = self.key.wrap(&self.cell.env.rng, &own.secret);
        Ok([MARK, &call::encode(&Carried { key, account_key })].concat().into())
    }

    pub(super) async fn store_named_key(&self, account: AccountId, carried: &[u8]) -> Result<Receipt, MoveError> {
        if self.cell.index.replica().version() < V15 {
            return Err(permanent("the cell cannot save KMS keys until all of its nodes are upgraded"));
        }
        let Carried { mut key, account_key } = call::decode(carried)?;
        let theirs = self.key.open(&account_key)?;

        // The two cells may each have created an account key.
        let (_, own) = self.own_or_adopted(account, &theirs).await?;
        own.rewrap_versions(&self.cell.env.rng, &theirs, &mut key).map_err(|_| MoveError::NotAuthentic)?;

        self.execute(Command::Restrict(account, RestrictCommand::SaveKey(Box::new(key)))).await?;
        Ok(Receipt::Imported(self.status(account).await?))
    }
}
