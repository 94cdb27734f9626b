//! Replaces the secrets that the cell's index stores, and serves the public key for transfers.

use crate::{AdminState, error::AdminError};
use bulkhead_cell_index::{
    cell_key::{self, CellKey},
    command::Command,
    keys,
    secrets::{self, CellSecrets, Reencryption, SecretCommand},
};
use bulkhead_cell_limits::encryption::{REENCRYPTED_ACCOUNTS_PER_CALL_MAX, REENCRYPTIONS_PER_COMMAND_MAX};
use bulkhead_model::{
    AccountId, Timestamp,
    api::cell::RotateCellSecrets,
    restrictions::{Rekey, Restriction, Restrictions, SecretFilter},
};
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_service::env::Rng;
use bulkhead_transfer::ticket::PublicKey;

pub(super) async fn public_key(admin: AdminState) -> Result<PublicKey, AdminError> {
    // This error tells the caller that it may try another node.
    admin.index.linearizable_view(admin.deadline()).await?;
    admin.transfer_service.public_key().await.map_err(|error| AdminError::Unavailable(error.to_string()))
}

pub(super) async fn rotate(
    admin: AdminState,
    RotateCellSecrets { rotation, after }: RotateCellSecrets,
) -> Result<Option<AccountId>, AdminError> {
    let view = admin.index.linearizable_view(admin.deadline()).await?;
    let stored = keys::meta::cell_secrets().get(view.reader())?;
    drop(view);

    if stored.is_none_or(|stored| stored.rotation != rotation) {
        let secrets =
            CellSecrets { rotation, account_secret_seed: admin.cell_key.new_account_secret_seed(&admin.env.rng) };
        let transfer_key = admin.transfer_service.new_private_key();
        admin.execute(Command::Secret(SecretCommand::ReplaceCellSecrets { secrets, transfer_key })).await?;
    }

    let cell_key = admin.cell_key.clone();
    let rng = admin.env.rng.clone();
    let (changes, last_account) = admin
        .run_linearizable_read(move |view| {
            let mut changes = Vec::new();
            let mut last_account = None;
            for account in secrets::stored_accounts(view.reader(), after, REENCRYPTED_ACCOUNTS_PER_CALL_MAX)? {
                changes.extend(reencrypt_account(view.reader(), account, &cell_key, &rng)?);
                last_account = Some(account);
            }
            Ok((changes, last_account))
        })
        .await?;

    for changes in changes.chunks(REENCRYPTIONS_PER_COMMAND_MAX) {
        admin.execute(Command::Secret(SecretCommand::Reencrypt(changes.to_vec()))).await?;
    }
    Ok(last_account)
}

/// Gives a cell that was created after a rotation its own seed. The secrets of its accounts would otherwise be derived
/// from the original key, which the rotation has retired.
pub(super) async fn prepare_for_new_account(admin: &AdminState) -> Result<(), AdminError> {
    if admin.cell_key.has_been_rotated()
        && keys::meta::cell_secrets().get(admin.index.linearizable_view(admin.deadline()).await?.reader())?.is_none()
    {
        let seed = admin.cell_key.new_account_secret_seed(&admin.env.rng);
        admin.execute(Command::Secret(SecretCommand::CreateAccountSecretSeed(seed))).await?;
    }
    Ok(())
}

/// Returns the changes after which the current key alone yields the secrets of an account.
fn reencrypt_account(
    view: &dyn StateReader,
    account: AccountId,
    cell_key: &CellKey,
    rng: &Rng,
) -> Result<Vec<Reencryption>, StoreError> {
    let current_key = cell_key.current();
    let mut changes = Vec::new();

    let old = keys::accounts::secret(account).get(view)?;
    if old.as_ref().is_none_or(|old| current_key.decrypt_account_secret(account, old).is_err()) {
        let new = current_key.encrypt_account_secret(rng, account, &cell_key.account_secret(view, account)?);
        changes.push(Reencryption::AccountSecret { account, old, new });
    }

    for (key, old) in secrets::credentials(view, account)? {
        if current_key.decrypt_secret(&key, &old).is_err() {
            let secret = cell_key.decrypt_secret(&key, &old).map_err(corrupt_credential_error)?;
            let new = current_key.encrypt_secret(rng, account, &key, &secret);
            changes.push(Reencryption::Credential { key, old, new });
        }
    }

    Ok(changes)
}

fn corrupt_credential_error(error: cell_key::DecryptError) -> StoreError {
    StoreError::Corrupt { subject: "a credential", reason: error.to_string() }
}

/// Ends the account's sessions, and revokes every secret that its keys have or had. The keys work until the caller
/// replaces them.
pub(super) async fn rekey_account(admin: AdminState, account: AccountId) -> Result<(), AdminError> {
    let cell_key = admin.cell_key.clone();
    let now = admin.env.clock.wall_time();
    let (old_secret, previous_rekey, present_secrets) = admin
        .run_linearizable_read(move |view| {
            let account_secret = cell_key.account_secret(view.reader(), account)?;
            let previous_rekey = secrets::latest_rekey(view.reader(), account)?;
            let mut present_secrets = Restrictions::default();
            for (key, credential) in secrets::credentials(view.reader(), account)? {
                let secret = cell_key.decrypt_secret(&key, &credential).map_err(corrupt_credential_error)?;
                let filter = SecretFilter::new(cell_key::key_secret_fingerprint(&account_secret, &secret), None);
                present_secrets.impose(Restriction::UsedKeySecrets(filter), now);
            }
            // The merge combines the entries, which bounds the size of the command.
            Ok((account_secret, previous_rekey, Restrictions::default().merge(&present_secrets)))
        })
        .await?;

    let new_secret = cell_key::next_account_secret(&admin.env.rng, old_secret);
    let rekey = Rekey {
        at: previous_rekey.map_or(now, |previous| now.max(Timestamp(previous.at.0 + 1))),
        account_secret_fingerprint: cell_key::account_secret_fingerprint(&new_secret),
    };
    let restrictions = present_secrets.imposed().cloned().chain([Restriction::Rekey(rekey)]).collect();
    let secret = admin.cell_key.encrypt_account_secret(&admin.env.rng, account, &new_secret);
    admin.execute(Command::Secret(SecretCommand::ReplaceAccountSecret { account, secret, restrictions })).await?;
    Ok(())
}
