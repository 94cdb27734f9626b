//! The calls about accounts that need more than a request and its response.

use super::{CellAdminClient, CellError};
use crate::limits::OBJECT_LOCK_SEARCH_TIMEOUT;
use bulkhead_model::{
    AccessKeyId, AccountId, CellId, RequestId,
    api::{
        cell::{
            AccountLocks, AccountRestrictions, CHANGE_CUSTOM_KEY, CHANGE_USERS, ChangeUsers, DELETE_ACCOUNT,
            DELETE_KEY, FIND_LOCKS, FindLocks, RESEND_REPLICAS, ResendReplicas, STORED_KEY_IDS, STORED_RESTRICTIONS,
            UserChange, UserChangeResult,
        },
        custom_keys::{ChangeCustomKey, CustomKeyChange, SavedKey, StoredKeyId},
    },
};
use http::StatusCode;

impl CellAdminClient {
    /// Searches all object versions of an account for object locks. The result has a continuation cursor if the search
    /// did not finish within [`OBJECT_LOCK_SEARCH_TIMEOUT`].
    pub async fn find_object_locks(&self, cell: &CellId, account: AccountId) -> Result<AccountLocks, CellError> {
        let deadline = self.env.clock.now() + OBJECT_LOCK_SEARCH_TIMEOUT;
        let mut locks = AccountLocks::default();
        loop {
            let body = FindLocks { after: locks.next.take() };
            let page = self.call(cell, FIND_LOCKS.with_ids(&account), &body).await?;
            locks = locks.merge(page);
            if locks.next.is_none() || self.env.clock.now() >= deadline {
                return Ok(locks);
            }
        }
    }

    /// Changes the users of an account. The change is applied once, even if the call is retried on several nodes.
    pub async fn change_users(
        &self,
        cell: &CellId,
        account: AccountId,
        change: UserChange,
    ) -> Result<UserChangeResult, CellError> {
        let body = ChangeUsers { request: RequestId(self.env.rng.u128()), change };
        self.call(cell, CHANGE_USERS.with_ids(&account), &body).await
    }

    /// Returns the ids of all custom keys in a cell, including those in copies of accounts.
    pub async fn stored_key_ids(&self, cell: &CellId) -> Result<Vec<StoredKeyId>, CellError> {
        self.fetch_all_pages(cell, STORED_KEY_IDS, |entry: &StoredKeyId| entry.cursor.clone()).await
    }

    /// Changes a custom key. The change is applied once, even if the call is retried on several nodes.
    pub async fn change_custom_key(
        &self,
        cell: &CellId,
        account: AccountId,
        change: CustomKeyChange,
    ) -> Result<Option<SavedKey>, CellError> {
        let body = ChangeCustomKey { request: RequestId(self.env.rng.u128()), change };
        self.call(cell, CHANGE_CUSTOM_KEY.with_ids(&account), &body).await
    }

    pub async fn restrictions_of_all_accounts(&self, cell: &CellId) -> Result<Vec<AccountRestrictions>, CellError> {
        self.fetch_all_pages(cell, STORED_RESTRICTIONS, |entry: &AccountRestrictions| entry.account.to_string()).await
    }

    /// Requests that the cell resend one page of objects to their S3 replication destinations. Returns the cursor of
    /// the next page. A cell that does not have the account has nothing to resend.
    pub async fn resend_replicas(
        &self,
        cell: &CellId,
        account: AccountId,
        request: &ResendReplicas,
    ) -> Result<Option<String>, CellError> {
        ignore_not_found(self.call(cell, RESEND_REPLICAS.with_ids(&account), request).await)
    }

    /// Deletes an account without buckets. Succeeds if there is no such account.
    pub async fn delete_account(&self, cell: &CellId, account: AccountId) -> Result<(), CellError> {
        ignore_not_found(self.call(cell, DELETE_ACCOUNT.with_ids(&account), &()).await)
    }

    /// Deletes a key. Succeeds if there is no such key.
    pub async fn delete_key(&self, cell: &CellId, account: AccountId, key: &AccessKeyId) -> Result<(), CellError> {
        ignore_not_found(self.call(cell, DELETE_KEY.with_ids(&account, key), &()).await)
    }
}

fn ignore_not_found<T: Default>(result: Result<T, CellError>) -> Result<T, CellError> {
    match result {
        Err(CellError::Rejected { status: StatusCode::NOT_FOUND, .. }) => Ok(T::default()),
        other => other,
    }
}
