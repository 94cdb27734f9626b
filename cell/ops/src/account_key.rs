//! Gives calls the key of an account, and makes it at the account's first write.

use super::{
    Caller, NodeContext, OpError,
    encryption::{KeyError, OpenKey, Secret},
};
use bulkhead_cell_index::{
    command::{Command, Refusal},
    encryption::{AccountKey, AccountKeyId, KeyCommand, NamedKeyId},
    format::FORMAT_OF_ENCRYPTION,
    index::Origin,
    view::IndexView,
};
use bulkhead_cell_limits::encryption::KEY_CREATION_TRIES;
use bulkhead_model::AccountId;
use futures::future::BoxFuture;
use std::sync::Arc;

impl NodeContext {
    /// Whether all nodes of the cell can read encrypted objects, as far as this node knows.
    pub fn encrypts(&self) -> bool {
        self.index.replica().version() >= FORMAT_OF_ENCRYPTION
    }

    /// The region in the ARNs of an account's named keys. It is that of the account's first cell, so the node's own view is good enough.
    pub fn key_region(&self, account: AccountId) -> Arc<str> {
        match bulkhead_cell_index::keys::accounts::key_region(account).get(self.index.local().reader()) {
            Ok(Some(kept)) => kept.0.into(),
            Ok(None) => Arc::clone(&self.region),
            Err(error) => {
                tracing::error!(%account, %error, "the region of an account's keys cannot be read");
                Arc::clone(&self.region)
            }
        }
    }

    /// The key of an account. The node's own view is good enough, because `apply` refuses what another key has encrypted.
    ///
    /// # Errors
    /// [`OpError::KeyUnavailable`], and those of a command if the key must be made.
    pub async fn account_key(&self, caller: &Caller, account: AccountId) -> Result<OpenKey, OpError> {
        let stored = self.index.local().account_key(account)?;
        if let Some(key) = stored.as_ref().and_then(|stored| self.keyring.known(account, stored.id)) {
            return Ok(key);
        }
        match stored {
            Some(stored) => slowly(caller, self.unwrap_key(account, &stored)).await,
            None => slowly(caller, self.create_key(caller, account)).await,
        }
    }

    /// The id of the account's managed KMS key; `None` if the account has never encrypted anything.
    ///
    /// # Errors
    /// [`OpError::KeyUnavailable`].
    pub async fn managed_key_id(&self, account: AccountId) -> Result<Option<NamedKeyId>, OpError> {
        let Some(stored) = self.index.local().account_key(account)? else { return Ok(None) };
        Ok(Some(super::kms::usage::managed(&self.unwrap_key(account, &stored).await?).key))
    }

    async fn unwrap_key(&self, account: AccountId, stored: &AccountKey) -> Result<OpenKey, OpError> {
        self.keyring.open(account, stored).await.map_err(|error| self.unavailable(error))
    }

    /// Several requests may make a key at once. The first command counts, and all read its key back.
    async fn create_key(&self, caller: &Caller, account: AccountId) -> Result<OpenKey, OpError> {
        for _ in 0..KEY_CREATION_TRIES {
            let (stored, roots) = {
                let view = self.view(caller).await?;
                (view.account_key(account)?, view.root_keys()?)
            };
            if let Some(stored) = stored {
                return self.unwrap_key(account, &stored).await;
            }
            let root = self.keyring.root_for_new_key(roots);
            let secret = Secret::random(&self.env.rng);
            let key = self
                .keyring
                .wrap(&self.env.rng, &root, account, &secret)
                .await
                .map_err(|error| self.unavailable(error))?;
            let command = Command::Key(KeyCommand::Create { account, key });
            let outcome = self.index.execute(Origin { request: None, routed: caller.routed }, command, caller.deadline);
            // Whether or not the key was stored, the caller's own write has not begun.
            match outcome.await.map_err(|error| OpError::NotExecuted(error.to_string()))? {
                Ok(_) | Err(Refusal::KeysChanged) => {}
                Err(refusal) => return Err(refusal.into()),
            }
        }
        Err(OpError::NotExecuted("the root key changed while the account key was being created".into()))
    }

    /// Tenants learn only that the key cannot be used. The job for root keys tells operators why.
    fn unavailable(&self, error: KeyError) -> OpError {
        self.keyring.note_failure(error.clone());
        match error {
            // The other nodes have it.
            KeyError::Lacking(_) => OpError::NotExecuted(error.to_string()),
            KeyError::Unusable { .. } => OpError::KeyUnavailable,
        }
    }

    /// The key that has encrypted an object or an upload of `view`.
    pub(super) async fn stored_key(
        &self,
        caller: &Caller,
        view: &IndexView,
        account: AccountId,
        id: AccountKeyId,
    ) -> Result<OpenKey, OpError> {
        if let Some(key) = self.keyring.known(account, id) {
            return Ok(key);
        }
        let stored = view.account_key(account)?.filter(|stored| stored.id == id);
        let stored = stored.ok_or_else(|| {
            OpError::Internal(format!("the encryption key for an object is missing from account {account}"))
        })?;
        slowly(caller, self.unwrap_key(account, &stored)).await
    }
}

/// Work that may wait for Vault. The call gives up its share of the concurrency limit meanwhile, so that accounts whose keys are in memory are served.
/// Boxed, so that the future of every call does not have the size of this rare one.
fn slowly<'c>(
    caller: &'c Caller,
    work: impl Future<Output = Result<OpenKey, OpError>> + Send + 'c,
) -> BoxFuture<'c, Result<OpenKey, OpError>> {
    Box::pin(caller.before_commit(work))
}
