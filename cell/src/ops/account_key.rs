//! Gives calls the key of an account, and makes it at the account's first write.

use super::{Caller, NodeContext, OpError};
use crate::{
    encryption::{KeyError, OpenKey, Secret},
    limits::encryption::KEY_CREATION_TRIES,
    meta::{
        command::{Command, Refusal},
        encryption::{AccountKeyId, KeyCommand},
        format::FORMAT_OF_ENCRYPTION,
        index::Origin,
        view::IndexView,
    },
};
use bulkhead_model::AccountId;

impl NodeContext {
    /// Whether all nodes of the cell can read encrypted objects, as far as this node knows.
    pub fn encrypts(&self) -> bool {
        self.index.replica().version() >= FORMAT_OF_ENCRYPTION
    }

    /// The key of an account. The node's own view is good enough, because `apply` refuses what another key has encrypted.
    ///
    /// # Errors
    /// [`OpError::KeyUnavailable`], and those of a command if the key must be made.
    pub async fn account_key(&self, caller: &Caller, account: AccountId) -> Result<OpenKey, OpError> {
        let stored = self.index.local().account_key(account)?;
        match stored {
            Some(stored) => self.keyring.open(account, &stored).await.map_err(unavailable),
            // Boxed, so that the future of every write does not have the size of this rare one.
            None => Box::pin(self.create_key(caller, account)).await,
        }
    }

    /// Several requests may make a key at once. The first command counts, and all read its key back.
    async fn create_key(&self, caller: &Caller, account: AccountId) -> Result<OpenKey, OpError> {
        for _ in 0..=KEY_CREATION_TRIES {
            let (stored, roots) = {
                let view = self.view(caller).await?;
                (view.account_key(account)?, view.root_keys()?)
            };
            if let Some(stored) = stored {
                return self.keyring.open(account, &stored).await.map_err(unavailable);
            }
            let (root, secret) = (self.keyring.root_for_new_key(roots), Secret::random(&self.env.rng));
            let key = self.keyring.wrap(&self.env.rng, &root, account, &secret).await.map_err(unavailable)?;
            let command = Command::Key(KeyCommand::Create { account, key });
            let outcome = self.index.execute(Origin { request: None, routed: caller.routed }, command, caller.deadline);
            // Whether or not the key was stored, the caller's own write has not begun.
            match outcome.await.map_err(|error| OpError::NotExecuted(error.to_string()))? {
                Ok(_) | Err(Refusal::KeysChanged) => {}
                Err(refusal) => return Err(refusal.into()),
            }
        }
        Err(OpError::NotExecuted("the root key changed while the account's key was made".into()))
    }

    /// The key that has encrypted an object or an upload of `view`.
    pub(super) async fn stored_key(
        &self,
        view: &IndexView,
        account: AccountId,
        id: AccountKeyId,
    ) -> Result<OpenKey, OpError> {
        if let Some(key) = self.keyring.known(account, id) {
            return Ok(key);
        }
        let stored = view.account_key(account)?.filter(|stored| stored.id == id);
        let stored =
            stored.ok_or_else(|| OpError::Internal(format!("account {account} lacks the key of an object")))?;
        Box::pin(self.keyring.open(account, &stored)).await.map_err(unavailable)
    }
}

/// Tenants learn only that the key cannot be used. The reason goes to the log.
fn unavailable(error: KeyError) -> OpError {
    metrics::counter!("bulkhead_root_key_failures_total").increment(1);
    tracing::warn!(%error, "the key of an account cannot be used");
    OpError::KeyUnavailable
}
