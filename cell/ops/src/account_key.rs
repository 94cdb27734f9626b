//! Provides the account key, from which an account's object encryption keys are derived, and creates that key at the
//! account's first write.

use super::{
    Caller, NodeContext, OpError,
    encryption::{RootKeyError, Secret, UnwrappedAccountKey},
};
use bulkhead_cell_index::{
    command::{Command, Rejection},
    encryption::{AccountKey, AccountKeyCommand, AccountKeyId, NamedKeyId},
    index::RequestMetadata,
    view::IndexView,
};
use bulkhead_cell_limits::encryption::KEY_CREATION_ATTEMPTS;
use bulkhead_model::AccountId;
use futures::future::BoxFuture;
use std::sync::Arc;

impl NodeContext {
    /// Returns the region in the ARNs of an account's KMS keys. It is the region of the account's first cell and never
    /// changes, so a possibly stale local view is sufficient.
    pub fn arn_region(&self, account: AccountId) -> Arc<str> {
        match bulkhead_cell_index::keys::accounts::kms_key_region(account).get(self.index.local_view().reader()) {
            Ok(Some(stored_region)) => stored_region.0.into(),
            Ok(None) => Arc::clone(&self.region),
            Err(error) => {
                tracing::error!(%account, %error, "the region of an account's keys cannot be read");
                Arc::clone(&self.region)
            }
        }
    }

    /// Returns the account key, and creates it if there is none. A possibly stale local view is sufficient, because the
    /// index rejects a write whose data was encrypted with another key.
    ///
    /// # Errors
    /// Returns [`OpError::AccountKeyUnavailable`] if the key cannot be unwrapped. If the key must be created, also
    /// fails if the command that stores it fails.
    pub async fn get_or_create_account_key(
        &self,
        caller: &Caller,
        account: AccountId,
    ) -> Result<UnwrappedAccountKey, OpError> {
        let wrapped_key = self.index.local_view().account_key(account)?;
        if let Some(key) =
            wrapped_key.as_ref().and_then(|wrapped_key| self.keyring.cached_account_key(account, wrapped_key.id))
        {
            return Ok(key);
        }
        match wrapped_key {
            Some(wrapped_key) => await_key_operation(caller, self.unwrap_key(account, &wrapped_key)).await,
            None => await_key_operation(caller, self.create_key(caller, account)).await,
        }
    }

    /// Returns the id of the account's default KMS key, which the service manages, or `None` if the account has never
    /// encrypted anything.
    ///
    /// # Errors
    /// Returns [`OpError::AccountKeyUnavailable`] if the account's key cannot be unwrapped.
    pub async fn managed_key_id(&self, account: AccountId) -> Result<Option<NamedKeyId>, OpError> {
        let Some(wrapped_key) = self.index.local_view().account_key(account)? else { return Ok(None) };
        Ok(Some(super::kms::key_use::aws_managed_key(&self.unwrap_key(account, &wrapped_key).await?).key_id))
    }

    async fn unwrap_key(&self, account: AccountId, wrapped_key: &AccountKey) -> Result<UnwrappedAccountKey, OpError> {
        self.keyring.unwrap_account_key(account, wrapped_key).await.map_err(|error| self.key_unavailable_error(error))
    }

    /// Creates the account's key. Several requests may do so at once. The first command wins, and all requests read its
    /// key back.
    async fn create_key(&self, caller: &Caller, account: AccountId) -> Result<UnwrappedAccountKey, OpError> {
        for _ in 0..KEY_CREATION_ATTEMPTS {
            let (wrapped_key, root_keys) = {
                let view = self.linearizable_view(caller).await?;
                (view.account_key(account)?, view.root_keys()?)
            };

            if let Some(wrapped_key) = wrapped_key {
                return self.unwrap_key(account, &wrapped_key).await;
            }

            let root_key_name = self.keyring.root_key_for_new_account_key(root_keys);
            let secret = Secret::random(&self.env.rng);
            let key = self
                .keyring
                .wrap_account_key(&self.env.rng, &root_key_name, account, &secret)
                .await
                .map_err(|error| self.key_unavailable_error(error))?;

            let command = Command::EncryptionKey(AccountKeyCommand::Create { account, key });
            let outcome = self.index.execute(
                RequestMetadata { request_id: None, routed_account_and_epoch: caller.routed_account_and_epoch },
                command,
                caller.deadline,
            );

            // Report `NotExecuted` even if the outcome of this command is unknown, because the caller's own write has
            // not started.
            match outcome.await.map_err(|error| OpError::NotExecuted(error.to_string()))? {
                Ok(_) | Err(Rejection::EncryptionKeysChanged) => {}
                Err(rejection) => return Err(rejection.into()),
            }
        }

        Err(OpError::NotExecuted("the root key changed while the account key was being created".into()))
    }

    /// Converts a key error for the tenant, who learns only that the key cannot be used. The job that maintains the
    /// root keys reports the reason to operators.
    fn key_unavailable_error(&self, error: RootKeyError) -> OpError {
        self.keyring.record_failure(error.clone());
        match error {
            // This node lacks the root key, but other nodes have it, so the request can be retried there.
            RootKeyError::Missing(_) => OpError::NotExecuted(error.to_string()),
            RootKeyError::Unusable { .. } => OpError::AccountKeyUnavailable,
        }
    }

    /// Returns the account key with this id, which has encrypted an object or a multipart upload in `view`.
    pub(super) async fn account_key_by_id(
        &self,
        caller: &Caller,
        view: &IndexView,
        account: AccountId,
        id: AccountKeyId,
    ) -> Result<UnwrappedAccountKey, OpError> {
        if let Some(key) = self.keyring.cached_account_key(account, id) {
            return Ok(key);
        }
        let wrapped_key = view.account_key(account)?.filter(|wrapped_key| wrapped_key.id == id);
        let wrapped_key = wrapped_key.ok_or_else(|| {
            OpError::Internal(format!("the encryption key for an object is missing from account {account}"))
        })?;
        await_key_operation(caller, self.unwrap_key(account, &wrapped_key)).await
    }
}

/// Awaits the unwrapping or creation of an account key, which may have to wait for Vault. The request releases its
/// share of the node's concurrency limit meanwhile, so that accounts whose keys are in memory are served. The future is
/// boxed, so that this rare case does not enlarge the future of every request.
fn await_key_operation<'c>(
    caller: &'c Caller,
    work: impl Future<Output = Result<UnwrappedAccountKey, OpError>> + Send + 'c,
) -> BoxFuture<'c, Result<UnwrappedAccountKey, OpError>> {
    Box::pin(caller.await_input_before_commit(work))
}
