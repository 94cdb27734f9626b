//! Provides the account key, from which an account's object encryption keys are derived, and creates that key at the
//! account's first write.

use super::{
    Caller, NodeContext, OpError,
    encryption::{KeyError, Secret, UnwrappedKey},
};
use bulkhead_cell_index::{
    command::{Command, Rejection},
    encryption::{AccountKey, AccountKeyId, KeyCommand, NamedKeyId},
    format::ENCRYPTION_MIN_FORMAT,
    index::RequestOrigin,
    view::IndexView,
};
use bulkhead_cell_limits::encryption::KEY_CREATION_ATTEMPTS;
use bulkhead_model::AccountId;
use futures::future::BoxFuture;
use std::sync::Arc;

impl NodeContext {
    /// Whether all nodes of the cell can read encrypted objects, as far as this node knows.
    pub fn supports_encryption(&self) -> bool {
        self.index.replica().version() >= ENCRYPTION_MIN_FORMAT
    }

    /// Returns the region in the ARNs of an account's KMS keys. It is the region of the account's first cell and never
    /// changes, so a possibly stale local view is sufficient.
    pub fn key_region(&self, account: AccountId) -> Arc<str> {
        match bulkhead_cell_index::keys::accounts::key_region(account).get(self.index.local().reader()) {
            Ok(Some(stored_region)) => stored_region.0.into(),
            Ok(None) => Arc::clone(&self.region),
            Err(error) => {
                tracing::error!(%account, %error, "the region of an account's keys cannot be read");
                Arc::clone(&self.region)
            }
        }
    }

    /// Returns the key of an account, and creates it if there is none. A possibly stale local view is sufficient,
    /// because the index rejects a write whose data was encrypted with another key.
    ///
    /// # Errors
    /// Returns [`OpError::KeyUnavailable`] if the key cannot be unwrapped, or the error of the command if the key must
    /// be created.
    pub async fn account_key(&self, caller: &Caller, account: AccountId) -> Result<UnwrappedKey, OpError> {
        let wrapped_key = self.index.local().account_key(account)?;
        if let Some(key) = wrapped_key.as_ref().and_then(|wrapped_key| self.keyring.cached(account, wrapped_key.id)) {
            return Ok(key);
        }
        match wrapped_key {
            Some(wrapped_key) => await_key_operation(caller, self.unwrap_key(account, &wrapped_key)).await,
            None => await_key_operation(caller, self.create_key(caller, account)).await,
        }
    }

    /// The id of the account's managed KMS key; `None` if the account has never encrypted anything.
    ///
    /// # Errors
    /// Returns [`OpError::KeyUnavailable`] if the account's key cannot be unwrapped.
    pub async fn managed_key_id(&self, account: AccountId) -> Result<Option<NamedKeyId>, OpError> {
        let Some(wrapped_key) = self.index.local().account_key(account)? else { return Ok(None) };
        Ok(Some(super::kms::usage::managed_key(&self.unwrap_key(account, &wrapped_key).await?).key))
    }

    async fn unwrap_key(&self, account: AccountId, wrapped_key: &AccountKey) -> Result<UnwrappedKey, OpError> {
        self.keyring.open(account, wrapped_key).await.map_err(|error| self.key_unavailable_error(error))
    }

    /// Creates the account's key. Several requests may do so at once. The first command wins, and all requests read its
    /// key back.
    async fn create_key(&self, caller: &Caller, account: AccountId) -> Result<UnwrappedKey, OpError> {
        for _ in 0..KEY_CREATION_ATTEMPTS {
            let (wrapped_key, roots) = {
                let view = self.view(caller).await?;
                (view.account_key(account)?, view.root_keys()?)
            };

            if let Some(wrapped_key) = wrapped_key {
                return self.unwrap_key(account, &wrapped_key).await;
            }

            let root = self.keyring.root_for_new_key(roots);
            let secret = Secret::random(&self.env.rng);
            let key = self
                .keyring
                .wrap(&self.env.rng, &root, account, &secret)
                .await
                .map_err(|error| self.key_unavailable_error(error))?;

            let command = Command::Key(KeyCommand::Create { account, key });
            let outcome = self.index.execute(
                RequestOrigin { request: None, routed_epoch: caller.routed_epoch },
                command,
                caller.deadline,
            );

            // Report `NotExecuted` even if the outcome of this command is unknown, because the caller's own write has
            // not started.
            match outcome.await.map_err(|error| OpError::NotExecuted(error.to_string()))? {
                Ok(_) | Err(Rejection::KeysChanged) => {}
                Err(rejection) => return Err(rejection.into()),
            }
        }

        Err(OpError::NotExecuted("the root key changed while the account key was being created".into()))
    }

    /// Converts a key error for the tenant, who learns only that the key cannot be used. The job for root keys reports
    /// the reason to operators.
    fn key_unavailable_error(&self, error: KeyError) -> OpError {
        self.keyring.record_failure(error.clone());
        match error {
            // This node lacks the root key, but other nodes have it, so the request can be retried there.
            KeyError::Missing(_) => OpError::NotExecuted(error.to_string()),
            KeyError::Unusable { .. } => OpError::KeyUnavailable,
        }
    }

    /// Returns the key that encrypted an object or an upload in `view`.
    pub(super) async fn stored_key(
        &self,
        caller: &Caller,
        view: &IndexView,
        account: AccountId,
        id: AccountKeyId,
    ) -> Result<UnwrappedKey, OpError> {
        if let Some(key) = self.keyring.cached(account, id) {
            return Ok(key);
        }
        let wrapped_key = view.account_key(account)?.filter(|wrapped_key| wrapped_key.id == id);
        let wrapped_key = wrapped_key.ok_or_else(|| {
            OpError::Internal(format!("the encryption key for an object is missing from account {account}"))
        })?;
        await_key_operation(caller, self.unwrap_key(account, &wrapped_key)).await
    }
}

/// Awaits work that may wait for Vault. The call releases its share of the concurrency limit meanwhile, so that
/// accounts whose keys are in memory are served. Boxed, so that this rare future does not enlarge the future of every
/// call.
fn await_key_operation<'c>(
    caller: &'c Caller,
    work: impl Future<Output = Result<UnwrappedKey, OpError>> + Send + 'c,
) -> BoxFuture<'c, Result<UnwrappedKey, OpError>> {
    Box::pin(caller.before_commit(work))
}
