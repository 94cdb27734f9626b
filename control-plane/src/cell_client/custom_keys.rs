//! Calls that manage an account's custom access keys in its cell.

use super::{CellAdminClient, CellError};
use bulkhead_model::{
    AccessKeyId, AccountId, CellId, RequestId,
    api::custom_keys::{ChangeCustomKey, CustomKey, CustomKeyChange, SavedKey, StoredKeyId},
};
use http::Method;

impl CellAdminClient {
    /// Returns the custom keys of an account.
    ///
    /// # Errors
    /// Fails with a [`CellError`] that indicates whether the call may have been executed. The same applies to all calls
    /// below.
    pub async fn custom_keys(&self, cell: &CellId, account: AccountId) -> Result<Vec<CustomKey>, CellError> {
        self.call_account_api(cell, account, (Method::GET, "custom-keys"), None::<&()>).await
    }

    /// Returns the ids of all custom keys in a cell, including those in copies of accounts.
    pub async fn stored_key_ids(&self, cell: &CellId) -> Result<Vec<StoredKeyId>, CellError> {
        self.fetch_all_pages(cell, "key-ids", |entry: &StoredKeyId| entry.cursor.clone()).await
    }

    /// Changes a custom key. The change is applied once, even if the call is retried on several nodes.
    pub async fn change_custom_key(
        &self,
        cell: &CellId,
        account: AccountId,
        change: CustomKeyChange,
    ) -> Result<Option<SavedKey>, CellError> {
        let body = ChangeCustomKey { request: RequestId(self.env.rng.u128()), change };
        self.call_account_api(cell, account, (Method::POST, "custom-keys"), Some(&body)).await
    }

    /// Returns the ids of the account's custom keys, or only `wanted_id` if that key exists. In the first case, no
    /// claim that was made before this call can create another key.
    pub async fn settle_key_claims(
        &self,
        cell: &CellId,
        account: AccountId,
        wanted_id: Option<&AccessKeyId>,
    ) -> Result<Vec<AccessKeyId>, CellError> {
        self.call_account_api(cell, account, (Method::POST, "custom-keys/settle"), Some(&wanted_id)).await
    }
}
