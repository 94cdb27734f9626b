//! The account that `dev up` creates on its first run and reuses on later runs.

use super::{
    configs::REGION,
    env_file::{self, Credentials},
    layout::FleetLayout,
};
use crate::{CliError, Connection, endpoints::accounts};
use bulkhead_api::{Account, CreateAccount, CreatedAccount, CreatedKey};
use bulkhead_hosting::files::write_atomically;
use bulkhead_model::{
    AccountId,
    api::control_plane::{AccountState, ResourceKind},
};
use std::fs;

const DEV_ACCOUNT_NAME: &str = "dev";
const DEV_ACCOUNT_EMAIL: &str = "dev@localhost";

pub struct DevAccount {
    pub credentials: Credentials,
    pub is_suspended: bool,
}

/// Finds or creates the `dev` account and returns its credentials. The access key in the file `dev.env` is reused if
/// the account still has it. Otherwise a new key is created and written to that file.
pub async fn find_or_create(layout: &FleetLayout, api: &Connection) -> Result<DevAccount, CliError> {
    let is_dev_account = |account: &Account| {
        account.email == DEV_ACCOUNT_EMAIL
            && matches!(account.state, AccountState::Active | AccountState::Suspended | AccountState::Deleted)
    };

    let mut existing_account = api.list_accounts().await?.into_iter().find(is_dev_account);
    if let Some(deleted_account) = existing_account.take_if(|account| account.state == AccountState::Deleted) {
        existing_account = Some(api.call(accounts::UNDELETE.with_ids(&deleted_account.account_id)).await?);
    }

    let is_suspended = existing_account.as_ref().is_some_and(|account| account.state == AccountState::Suspended);
    let env_file_path = layout.file_path("dev.env");
    let credentials = match existing_account {
        None => create(api).await?,
        Some(account) => {
            let saved_credentials = fs::read_to_string(&env_file_path).ok().and_then(|text| env_file::parse(&text));
            match saved_credentials {
                Some(saved_credentials) if account_has_key(api, account.account_id, &saved_credentials).await? => {
                    saved_credentials
                }
                Some(_) | None => create_key(api, account.account_id).await?,
            }
        }
    };

    write_atomically(&env_file_path, &env_file::render(layout.router_s3_address(), REGION, &credentials))?;
    Ok(DevAccount { credentials, is_suspended })
}

async fn create(api: &Connection) -> Result<Credentials, CliError> {
    let request = CreateAccount {
        name: DEV_ACCOUNT_NAME.into(),
        email: DEV_ACCOUNT_EMAIL.into(),
        // The machine belongs to the developer, so the account may use all of its storage.
        unlimited: vec![ResourceKind::Bytes, ResourceKind::Objects],
        ..CreateAccount::default()
    };

    let created_account = api.call_with_body(accounts::CREATE, &request).await?;
    let CreatedAccount { access_key_id, secret_access_key, .. } = created_account;
    Ok(Credentials { access_key_id: access_key_id.to_string(), secret_access_key })
}

async fn account_has_key(
    api: &Connection,
    account: AccountId,
    saved_credentials: &Credentials,
) -> Result<bool, CliError> {
    let keys = api.call(accounts::LIST_KEYS.with_ids(&account)).await?;
    Ok(keys.iter().any(|key| key.access_key_id.as_str() == saved_credentials.access_key_id))
}

/// Creates a new access key. This is needed when `dev.env` has no usable key, because the secret of an existing key
/// cannot be retrieved.
async fn create_key(api: &Connection, account: AccountId) -> Result<Credentials, CliError> {
    let created_key = api.call(accounts::CREATE_KEY.with_ids(&account)).await?;
    let CreatedKey { access_key_id, secret_access_key, .. } = created_key;
    Ok(Credentials { access_key_id: access_key_id.to_string(), secret_access_key })
}
