//! Creates, changes and lists the access keys of users. The keys of the root user come from the control plane.

use super::{IdentityEdit, IdentityError};
use crate::OpError;
use bulkhead_cell_index::{
    cell_key::CellKey,
    identity::{AccessKeyLastUse, AccountConfigChange, IdentityKind, UserAccessKey},
};
use bulkhead_cell_limits::KEYS_PER_USER_MAX;
use bulkhead_model::AccessKeyId;
use std::time::Duration;

/// A new access key. Its secret is returned to the client only in the response that creates the key.
pub struct NewAccessKey {
    pub access_key_id: AccessKeyId,
    pub secret: String,
    pub record: UserAccessKey,
}

impl IdentityEdit<'_> {
    /// Returns the access keys of a user, ordered by id.
    ///
    /// # Errors
    /// Fails if the index cannot be read.
    pub fn user_keys(&self, user: &str) -> Result<Vec<(AccessKeyId, UserAccessKey)>, OpError> {
        let keys = self.view.user_access_keys(self.account)?;
        Ok(keys.into_iter().filter(|(_, key)| key.user.eq_ignore_ascii_case(user)).collect())
    }

    /// Creates an access key for a user. The key expires after `lifetime`, if one is given. `cell_key` encrypts its
    /// secret.
    ///
    /// # Errors
    /// Fails with `NoSuchEntity` or `LimitExceeded`.
    pub fn create_key(
        &mut self,
        user: &str,
        lifetime: Option<Duration>,
        cell_key: &CellKey,
    ) -> Result<NewAccessKey, OpError> {
        let user = self.identity(IdentityKind::User, user)?.name;
        // Derive the key id from the request id, so that every retry of the request creates the same key.
        let id = AccessKeyId::for_user(self.account, u64::try_from(self.request_id >> 64).unwrap_or_default());
        let other_key_count = self.user_keys(&user)?.into_iter().filter(|(existing_id, _)| *existing_id != id).count();
        if other_key_count >= KEYS_PER_USER_MAX {
            return Err(IdentityError::LimitExceeded { quota: "AccessKeysPerUser", max: KEYS_PER_USER_MAX }.into());
        }

        let secret = cell_key.derive_user_key_secret(&id);
        let credential = cell_key.encrypt_secret(self.rng, self.account, &id, &secret);
        let key = UserAccessKey {
            user,
            created_at: self.now,
            is_active: true,
            expires_at: lifetime.map(|lifetime| self.now.plus(lifetime)),
        };

        self.changes
            .push(AccountConfigChange::AccessKey { key_id: id.clone(), value: Some((credential, key.clone())) });
        Ok(NewAccessKey { access_key_id: id, secret, record: key })
    }

    /// Returns the user of an access key (`None` for the root user), and the key's last recorded use.
    ///
    /// # Errors
    /// Fails with `NoSuchEntity` if the account has no such key.
    pub fn key_owner_and_last_use(&self, id: &str) -> Result<(Option<String>, Option<AccessKeyLastUse>), OpError> {
        let not_found = || IdentityError::NoSuchEntity(format!("Access Key with id {id}"));
        let key_id: AccessKeyId = id.parse().map_err(|_| not_found())?;
        let is_in_account = self.view.credential(&key_id)?.is_some_and(|credential| credential.account == self.account);
        if !is_in_account {
            return Err(not_found().into());
        }
        Ok((self.view.user_access_key(&key_id)?.map(|key| key.user), self.view.access_key_last_use(&key_id)?))
    }

    /// Activates or deactivates an access key, or deletes it if `is_active` is `None`.
    ///
    /// # Errors
    /// Fails with `NoSuchEntity` if the user has no such key.
    pub fn set_active_or_delete_key(&mut self, user: &str, id: &str, is_active: Option<bool>) -> Result<(), OpError> {
        let not_found = || IdentityError::NoSuchEntity(format!("Access Key with id {id}"));
        let key_id: AccessKeyId = id.parse().map_err(|_| not_found())?;
        let user_key = self.view.user_access_key(&key_id)?.filter(|user_key| user_key.user.eq_ignore_ascii_case(user));
        let credential = self.view.credential(&key_id)?.filter(|credential| credential.account == self.account);
        let Some((user_key, credential)) = user_key.zip(credential) else {
            return if self.was_already_executed && is_active.is_none() { Ok(()) } else { Err(not_found().into()) };
        };
        let value = is_active.map(|is_active| (credential, UserAccessKey { is_active, ..user_key }));
        self.changes.push(AccountConfigChange::AccessKey { key_id, value });
        Ok(())
    }
}
