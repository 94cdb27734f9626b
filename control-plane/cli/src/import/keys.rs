//! The calls of the operator API with which the importer manages an account's access keys.

use crate::{CliError, Connection, endpoints::accounts};
use bulkhead_import::{Error, Result, identities::Operator};
use bulkhead_model::{
    AccessKeyId, AccountId,
    api::custom_keys::{CustomKey, KeyOutcome, SetKey},
};

pub struct AccountKeys<'a> {
    pub api: &'a Connection,
    pub account: AccountId,
}

impl Operator for AccountKeys<'_> {
    async fn user_names(&self) -> Result<Vec<String>> {
        let users = self.api.call(accounts::LIST_USERS.with_ids(&self.account)).await.map_err(import_error)?;
        Ok(users.into_iter().map(|user| user.name).collect())
    }

    async fn custom_keys(&self) -> Result<Vec<CustomKey>> {
        self.api.call(accounts::LIST_CUSTOM_KEYS.with_ids(&self.account)).await.map_err(import_error)
    }

    async fn key_exists(&self, id: &AccessKeyId) -> Result<bool> {
        Ok(self.api.call_optional(accounts::FIND_KEY.with_ids(id)).await.map_err(import_error)?.is_some())
    }

    async fn set_key(&self, key: &SetKey) -> Result<KeyOutcome> {
        let saved = self.api.call_with_body(accounts::SET_CUSTOM_KEY.with_ids(&self.account), key).await;
        Ok(saved.map_err(import_error)?.outcome)
    }

    async fn set_key_disabled(&self, id: &AccessKeyId, is_disabled: bool) -> Result<()> {
        let endpoint = if is_disabled { accounts::DISABLE_KEY } else { accounts::ENABLE_KEY };
        self.api.call(endpoint.with_ids(&self.account, id)).await.map(drop).map_err(import_error)
    }

    async fn delete_key(&self, id: &AccessKeyId) -> Result<()> {
        self.api.call(accounts::DELETE_KEY.with_ids(&self.account, id)).await.map_err(import_error)
    }
}

fn import_error(error: CliError) -> Error {
    Error::Usage(error.to_string())
}
