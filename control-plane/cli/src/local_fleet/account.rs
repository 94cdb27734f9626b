//! The account that `dev up` creates, and reuses when it is repeated.

use super::{
    configs::REGION,
    env_file::{self, Credentials},
    layout::Layout,
};
use crate::{CliError, Connection, endpoints::accounts};
use bulkhead_api::{Account, CreateAccount, CreatedAccount, CreatedKey};
use bulkhead_hosting::files::replace;
use bulkhead_model::{
    AccountId, AccountLimits,
    api::control_plane::{AccountState, Dimension, Quota, Reservation},
};
use std::fs;

const NAME: &str = "dev";
const EMAIL: &str = "dev@localhost";

pub struct DevAccount {
    pub credentials: Credentials,
    pub is_suspended: bool,
}

/// The account with its credentials: those in `dev.env` if the account still has that key, else new ones, which replace them.
pub async fn prepare(layout: &Layout, api: &Connection) -> Result<DevAccount, CliError> {
    let is_there = |account: &Account| {
        account.email == EMAIL
            && matches!(account.state, AccountState::Active | AccountState::Suspended | AccountState::Deleted)
    };
    let mut known = api.accounts().await?.into_iter().find(is_there);
    if let Some(deleted) = known.take_if(|account| account.state == AccountState::Deleted) {
        known = Some(api.call(accounts::UNDELETE.of(&deleted.account_id)).await?);
    }
    let is_suspended = known.as_ref().is_some_and(|account| account.state == AccountState::Suspended);
    let file = layout.file("dev.env");
    let credentials = match known {
        None => create(api).await?,
        Some(account) => {
            let saved = fs::read_to_string(&file).ok().and_then(|text| env_file::parse(&text));
            match saved {
                Some(saved) if is_key_of(api, account.account_id, &saved).await? => saved,
                Some(_) | None => another_key(api, account.account_id).await?,
            }
        }
    };
    replace(&file, &env_file::render(layout.router_s3(), REGION, &credentials))?;
    Ok(DevAccount { credentials, is_suspended })
}

async fn create(api: &Connection) -> Result<Credentials, CliError> {
    let body = CreateAccount {
        name: NAME.into(),
        email: EMAIL.into(),
        limits: AccountLimits::default(),
        quota: Quota::default(),
        reserve: Reservation::default(),
        // The machine belongs to the developer, who may fill it.
        unlimited: vec![Dimension::Bytes, Dimension::Objects],
        regions: Vec::new(),
        apart: None,
    };
    let created = api.send(accounts::CREATE, &body).await?;
    let CreatedAccount { access_key_id, secret_access_key, .. } = created;
    Ok(Credentials { access_key_id: access_key_id.to_string(), secret_access_key })
}

async fn is_key_of(api: &Connection, account: AccountId, saved: &Credentials) -> Result<bool, CliError> {
    let keys = api.call(accounts::LIST_KEYS.of(&account)).await?;
    Ok(keys.iter().any(|key| key.access_key_id.as_str() == saved.access_key_id))
}

/// Creates another key: without `dev.env` the secret of the first one is lost.
async fn another_key(api: &Connection, account: AccountId) -> Result<Credentials, CliError> {
    let created = api.call(accounts::CREATE_KEY.of(&account)).await?;
    let CreatedKey { access_key_id, secret_access_key, .. } = created;
    Ok(Credentials { access_key_id: access_key_id.to_string(), secret_access_key })
}
