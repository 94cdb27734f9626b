//! The commands that replace the secrets of a cell or an account.

use crate::{
    keys::{self, entry_with_prefix},
    move_state::{AccountSecret, TransferPrivateKey},
    record::Credential,
};
use bulkhead_model::{
    AccessKeyId, AccountId,
    restrictions::{Rekey, Restriction},
};
use bulkhead_raft_store::{StateReader, StoreError};
use serde::{Deserialize, Serialize};

/// The result of the last rotation of the cell's secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CellSecrets {
    pub rotation: u64,
    /// Becomes the secret of each new account, so that this secret cannot be derived from an earlier cell key.
    pub account_secret_seed: AccountSecret,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SecretCommand {
    /// Does nothing if this rotation has already been applied.
    ReplaceCellSecrets { secrets: CellSecrets, transfer_key: TransferPrivateKey },
    /// Stores the same secrets encrypted with another key. Skips those that have changed since they were read.
    Reencrypt(Vec<Reencryption>),
    /// Replaces the account's secret. `restrictions` has the [`Rekey`], and the present secrets of the account's keys.
    ReplaceAccountSecret { account: AccountId, secret: AccountSecret, restrictions: Vec<Restriction> },
    /// Does nothing if the cell has a seed.
    CreateAccountSecretSeed(AccountSecret),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reencryption {
    Credential { key: AccessKeyId, old: Credential, new: Credential },
    AccountSecret { account: AccountId, old: Option<AccountSecret>, new: AccountSecret },
}

/// Returns up to `max` of the accounts that the cell stores, including copies, in the order of their ids.
///
/// # Errors
/// Fails if the index cannot be read. The same applies to the next functions.
pub fn stored_accounts(
    view: &dyn StateReader,
    after: Option<AccountId>,
    max: usize,
) -> Result<Vec<AccountId>, StoreError> {
    let mut accounts = Vec::new();
    let mut cursor = view.cursor(keys::accounts::FAMILY);
    cursor.seek(&keys::accounts::record_seek_key(after.map_or(0, |account| account.value() + 1)))?;
    while let Some((account, _)) = keys::accounts::record_at(&*cursor)?.filter(|_| accounts.len() < max) {
        accounts.push(account);
        cursor.advance()?;
    }
    Ok(accounts)
}

pub fn latest_rekey(view: &dyn StateReader, account: AccountId) -> Result<Option<Rekey>, StoreError> {
    let restriction = keys::restrictions::latest_rekey(account).get(view)?.map(|stored| stored.restriction);
    Ok(if let Some(Restriction::Rekey(rekey)) = restriction { Some(rekey) } else { None })
}

/// Returns the credentials of an account and of its users.
pub fn credentials(view: &dyn StateReader, account: AccountId) -> Result<Vec<(AccessKeyId, Credential)>, StoreError> {
    let mut credentials = Vec::new();
    let prefix = keys::credentials::account_prefix(account);
    let mut cursor = view.cursor(keys::credentials::FAMILY);
    cursor.seek(&prefix)?;
    while let Some((key, _)) = entry_with_prefix(&*cursor, &prefix) {
        let key = keys::credentials::parse_access_key(key)?;
        credentials.extend(keys::credentials::by_access_key(&key).get(view)?.map(|credential| (key, credential)));
        cursor.advance()?;
    }
    Ok(credentials)
}
