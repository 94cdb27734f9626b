//! Calls that send accounts and their keys to a cell.

use super::{CellAdminClient, CellError};
use bulkhead_model::{
    AccessKeyId, AccountId, CellId,
    api::cell::{AccountDocument, PlaintextSecretKey},
};
use http::{Method, StatusCode};

impl CellAdminClient {
    /// Creates or updates an account.
    ///
    /// # Errors
    /// Fails with a [`CellError`] that indicates whether the call may have been executed. The same applies to all calls
    /// below.
    pub async fn put_account(
        &self,
        cell: &CellId,
        account: AccountId,
        document: &AccountDocument,
    ) -> Result<(), CellError> {
        let path = format!("/admin/v1/accounts/{account}/document");
        self.call_any_node(cell, Method::PUT, &path, Some(document)).await
    }

    /// Deletes an account without buckets. Succeeds if there is no such account.
    pub async fn delete_account(&self, cell: &CellId, account: AccountId) -> Result<(), CellError> {
        let path = format!("/admin/v1/accounts/{account}");
        ignore_not_found(self.call_any_node(cell, Method::DELETE, &path, None::<&()>).await)
    }

    /// Returns the secret key of the account that the control plane uses for synthetic health-check requests. The cell
    /// creates the account if necessary.
    pub async fn probe_account_key(&self, cell: &CellId) -> Result<PlaintextSecretKey, CellError> {
        self.call_any_node_concurrently(cell, Method::POST, "/admin/v1/probe", None::<()>).await
    }

    /// Creates a key in the cell, with its secret.
    pub async fn put_key(
        &self,
        cell: &CellId,
        account: AccountId,
        key: &AccessKeyId,
        body: &PlaintextSecretKey,
    ) -> Result<(), CellError> {
        self.call_any_node(cell, Method::PUT, &format!("/admin/v1/accounts/{account}/keys/{key}"), Some(body)).await
    }

    /// Deletes a key. Succeeds if there is no such key.
    pub async fn delete_key(&self, cell: &CellId, account: AccountId, key: &AccessKeyId) -> Result<(), CellError> {
        let path = format!("/admin/v1/accounts/{account}/keys/{key}");
        ignore_not_found(self.call_any_node(cell, Method::DELETE, &path, None::<&()>).await)
    }
}

pub(super) fn ignore_not_found<T: Default>(result: Result<T, CellError>) -> Result<T, CellError> {
    match result {
        Err(CellError::Rejected { status: StatusCode::NOT_FOUND, .. }) => Ok(T::default()),
        other => other,
    }
}
