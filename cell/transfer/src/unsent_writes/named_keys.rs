//! Copies the KMS keys that exist only in a deposed cell (the cell that lost the account in a failover), because their
//! creation or the cancellation of their deletion was not sent to the standby.
//!
//! A copied key is stored disabled and without its aliases, because the tenant has had no way to restrict it since the
//! failover. Keys are copied before object versions, so that each version can stay encrypted with its KMS key.

use super::permanent_error;
use crate::{TransferService, error::TransferError};
use bulkhead_cell_index::{
    command::{Command, Rejection},
    encryption::NamedKeyId,
    feed::RowChange,
    format,
    keys::{accounts, named_keys, row_types::AccountRowType},
    named_key::{KeyState, NamedKey},
    restrictions::RestrictionCommand,
    unsent,
};
use bulkhead_model::AccountId;
use bulkhead_raft_store::StateReader;
use bulkhead_transfer::{
    call::{self, ImportReceipt},
    unsent_writes::UnsentCandidate,
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The prefix of an encoded [`KeyPayload`] or key descriptor. A descriptor is the key without its secrets and its
/// policy.
pub(super) const TYPE_PREFIX: &[u8] = b"\0key";

#[derive(Serialize, Deserialize)]
struct KeyPayload {
    key: NamedKey,
    /// The account key that wraps the key's secrets, encrypted for transit.
    account_key: Vec<u8>,
}

/// Returns the id of the KMS key that a row of the change feed writes, if any.
pub(super) fn written_key_id(row: &RowChange) -> Result<Option<NamedKeyId>, TransferError> {
    let is_kms_key_row =
        row.family_index == accounts::FAMILY.index && AccountRowType::of(&row.key) == Some(AccountRowType::NamedKey);
    let Some(value) = row.value.as_ref().filter(|_| is_kms_key_row) else { return Ok(None) };
    Ok(Some(format::decode::<NamedKey>(value)?.id))
}

/// Returns the keys that the serving cell may need. Omits the keys that are destroyed or pending deletion in this cell.
pub(super) fn candidates(
    view: &dyn StateReader,
    account: AccountId,
    ids: Vec<NamedKeyId>,
) -> Result<Vec<UnsentCandidate>, TransferError> {
    let mut candidates = Vec::new();
    for id in ids {
        let Some(key) = key_unless_pending_deletion(view, account, id)? else { continue };
        let descriptor = call::encode(&NamedKey { wrapped_versions: Vec::new(), policy: String::new(), ..key });
        candidates.push(UnsentCandidate {
            name: format!("KMS key {id}"),
            is_locked: false,
            descriptor: [TYPE_PREFIX, &descriptor].concat().into(),
        });
    }

    Ok(candidates)
}

/// Whether the serving cell needs the key.
pub(super) fn is_missing(view: &dyn StateReader, account: AccountId, descriptor: &[u8]) -> Result<bool, TransferError> {
    Ok(unsent::is_kms_key_missing(view, account, &call::decode(descriptor)?)?)
}

fn key_unless_pending_deletion(
    view: &dyn StateReader,
    account: AccountId,
    id: NamedKeyId,
) -> Result<Option<NamedKey>, TransferError> {
    Ok(named_keys::key(account, id).get(view)?.filter(|key| !matches!(key.state, KeyState::PendingDeletion(_))))
}

impl TransferService {
    pub(super) async fn read_named_key(&self, account: AccountId, descriptor: &[u8]) -> Result<Bytes, TransferError> {
        let id = call::decode::<NamedKey>(descriptor)?.id;
        let view = self.node.index.linearizable_view(self.deadline()).await?;
        let key = key_unless_pending_deletion(view.reader(), account, id)?
            .ok_or_else(|| permanent_error("the key has been deleted"))?;

        let local_account_key =
            self.unwrap_account_key(&view, account).await?.ok_or(Rejection::EncryptionKeysChanged)?;
        let account_key = self.transfer_key.wrap_secret(&self.node.env.rng, &local_account_key.secret);
        Ok([TYPE_PREFIX, &call::encode(&KeyPayload { key, account_key })].concat().into())
    }

    pub(super) async fn store_named_key(
        &self,
        account: AccountId,
        payload: &[u8],
    ) -> Result<ImportReceipt, TransferError> {
        let KeyPayload { mut key, account_key } = call::decode(payload)?;
        let deposed_account_secret = self.transfer_key.unwrap_secret(&account_key)?;

        // Rewrap the key's secrets with this cell's account key, because the two cells may have created different
        // account keys.
        let (_, local_account_key) = self.get_or_init_account_key(account, &deposed_account_secret).await?;
        local_account_key
            .rewrap_versions(&self.node.env.rng, &deposed_account_secret, &mut key)
            .map_err(|_| TransferError::UndecryptableChunks)?;

        self.execute(Command::Restriction(account, RestrictionCommand::SaveUnsentKmsKey(Box::new(key)))).await?;
        Ok(ImportReceipt::Imported(self.status(account).await?))
    }
}
