//! Calls that send accounts and their keys to a cell.

use super::{CellAdminClient, CellError};
use bulkhead_model::{
    AccessKeyId, AccountId, CellId,
    api::{
        cell::{AccountDocument, PlaintextSecretKey, PutSettings},
        control_plane::AccountState,
    },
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
        match self.call_any_node(cell, Method::PUT, &path, Some(document)).await {
            Err(CellError::Rejected { status: StatusCode::NOT_FOUND, .. }) => {
                self.put_account_with_legacy_calls(cell, account, document).await
            }
            result => result,
        }
    }

    /// Sends an account's desired state in several calls, to a cell with nodes of an older build. Deleted keys are
    /// removed first.
    async fn put_account_with_legacy_calls(
        &self,
        cell: &CellId,
        account: AccountId,
        document: &AccountDocument,
    ) -> Result<(), CellError> {
        let path = format!("/admin/v1/accounts/{account}");
        for key in &document.deleted_keys {
            self.delete_key(cell, account, key).await?;
        }
        if document.state == AccountState::Creating {
            self.call_any_node::<_, ()>(cell, Method::PUT, &path, Some(&document.to_put_account())).await?;
        }
        if document.version.limits > 0 {
            self.call_any_node::<_, ()>(cell, Method::PUT, &format!("{path}/limits"), Some(&document.to_put_limits()))
                .await?;
        }
        if document.version.settings > 0 {
            self.put_settings(cell, account, &document.to_put_settings()).await?;
        }

        match &document.new_key {
            Some(key) => self.put_key(cell, account, &key.id, &key.secret).await,
            None => Ok(()),
        }
    }

    /// Sets an account's quota, reservation, suspension and disabled keys. The cell ignores settings whose version is
    /// older than that of the settings it has.
    async fn put_settings(&self, cell: &CellId, account: AccountId, body: &PutSettings) -> Result<(), CellError> {
        let path = format!("/admin/v1/accounts/{account}/settings");
        match self.call_any_node(cell, Method::PUT, &path, Some(body)).await {
            // A node of an older build rejects the `reserved` and `purging` fields, so retry without them. It does not
            // need them: it always reserves capacity for the whole quota, and it cannot purge an account by itself.
            Err(CellError::Rejected { status: StatusCode::BAD_REQUEST, .. })
                if body.reserved.is_some() || body.purging =>
            {
                let body = PutSettings { reserved: None, purging: false, ..body.clone() };
                self.call_any_node(cell, Method::PUT, &path, Some(&body)).await
            }
            result => result,
        }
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

fn ignore_not_found(result: Result<(), CellError>) -> Result<(), CellError> {
    match result {
        Err(CellError::Rejected { status: StatusCode::NOT_FOUND, .. }) => Ok(()),
        other => other,
    }
}
