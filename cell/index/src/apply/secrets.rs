//! Applies the commands that replace secrets.

use super::{ApplyResult, accounts, identities, restrictions, transaction::Transaction};
use crate::{
    account_scan,
    command::{CommandResponse, Rejection},
    keys,
    secrets::{CellSecrets, Reencryption, SecretCommand},
};

pub(super) fn run(transaction: &mut Transaction<'_>, command: SecretCommand) -> ApplyResult {
    match command {
        SecretCommand::ReplaceCellSecrets { secrets, transfer_key } => {
            if transaction.get(&keys::meta::cell_secrets())?.is_none_or(|stored| stored.rotation != secrets.rotation) {
                transaction.put(keys::meta::cell_secrets(), &secrets);
                transaction.put(keys::meta::transfer_private_key(), &transfer_key);
            }
        }
        SecretCommand::CreateAccountSecretSeed(account_secret_seed) => {
            if transaction.get(&keys::meta::cell_secrets())?.is_none() {
                transaction.put(keys::meta::cell_secrets(), &CellSecrets { rotation: 0, account_secret_seed });
            }
        }
        SecretCommand::Reencrypt(changes) => {
            changes.into_iter().try_for_each(|change| reencrypt(transaction, change))?
        }
        SecretCommand::ReplaceAccountSecret { account, secret, restrictions: new_restrictions } => {
            transaction.get(&keys::accounts::record(account))?.ok_or(Rejection::NoSuchAccount)?;
            transaction.put(keys::accounts::secret(account), &secret);
            restrictions::impose(transaction, account, new_restrictions)?;
            // The control plane's temporary keys are in no list, and one stays behind if the control plane crashes.
            for key in account_scan::access_key_ids(transaction.view_before_command(), account, &[], usize::MAX)? {
                if key.is_temporary_root() {
                    accounts::delete_credential(transaction, &key, account)?;
                }
            }
            // A change that is in progress may have chosen a secret that is now revoked.
            identities::increment_config_revision(transaction, account)?;
        }
    }

    Ok(CommandResponse::Ok)
}

fn reencrypt(transaction: &mut Transaction<'_>, change: Reencryption) -> ApplyResult<()> {
    match change {
        Reencryption::Credential { key, old, new } => {
            let row = keys::credentials::by_access_key(&key);
            if transaction.get(&row)? == Some(old) {
                transaction.put(row, &new);
            }
        }
        Reencryption::AccountSecret { account, old, new } => {
            let row = keys::accounts::secret(account);
            if transaction.get(&keys::accounts::record(account))?.is_some() && transaction.get(&row)? == old {
                transaction.put(row, &new);
            }
        }
    }

    Ok(())
}
