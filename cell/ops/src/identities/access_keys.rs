//! Creates, changes and lists the access keys of users. The generated keys of the root user come from the control
//! plane.

use super::{IdentityEdit, IdentityError};
use crate::OpError;
use bulkhead_cell_index::{
    cell_key::CellKey,
    custom_keys,
    identity::{AccessKeyLastUse, AccountConfigChange, IdentityKind, UserAccessKey},
};
use bulkhead_cell_limits::KEYS_PER_USER_MAX;
use bulkhead_model::{AccessKeyId, Timestamp};
use std::time::Duration;

/// A new access key. Its secret is returned to the client only in the response that creates the key.
pub struct NewAccessKey {
    pub access_key_id: AccessKeyId,
    pub secret: String,
    pub record: UserAccessKey,
}

impl IdentityEdit<'_> {
    /// Returns the secret of a key that this request creates. A retry returns the secret that an earlier attempt has
    /// stored, because the cell key may have been rotated in between.
    pub(super) fn secret_for_new_key(&self, id: &AccessKeyId, cell_key: &CellKey) -> Result<String, OpError> {
        let stored = self.view.credential(id)?.and_then(|credential| cell_key.decrypt_secret(id, &credential).ok());
        Ok(stored.unwrap_or_else(|| cell_key.derive_user_key_secret(id)))
    }

    /// Returns the access keys of a user, ordered by their stored ids.
    ///
    /// # Errors
    /// Fails if the index cannot be read.
    pub fn user_keys(&self, user: &str) -> Result<Vec<(AccessKeyId, UserAccessKey)>, OpError> {
        let keys = self.view.user_access_keys(self.account)?;
        Ok(keys.into_iter().filter(|(_, key)| key.user.eq_ignore_ascii_case(user)).collect())
    }

    /// Creates an access key for a user. The key expires after `lifetime`, if one is given, and no later than the
    /// caller's custom key. `cell_key` encrypts its secret.
    ///
    /// # Errors
    /// Fails with `NoSuchEntity` or `LimitExceeded`.
    pub fn create_key(
        &mut self,
        user: &str,
        lifetime: Option<Duration>,
        cell_key: &CellKey,
    ) -> Result<NewAccessKey, OpError> {
        self.reject_if_key_policy("create access keys")?;
        let user = self.identity(IdentityKind::User, user)?.name;
        // Derive the key id from the request id, so that every retry of the request creates the same key.
        let id = AccessKeyId::for_user(self.account, u64::try_from(self.request_id >> 64).unwrap_or_default());
        let keys = self.user_keys(&user)?;
        let other_key_count = keys.iter().filter(|(other_id, key)| *other_id != id && key.custom.is_none()).count();
        if other_key_count >= KEYS_PER_USER_MAX {
            return Err(IdentityError::LimitExceeded { quota: "AccessKeysPerUser", max: KEYS_PER_USER_MAX }.into());
        }

        let secret = self.secret_for_new_key(&id, cell_key)?;
        let credential = cell_key.encrypt_secret(self.rng, self.account, &id, &secret);
        let mut key = UserAccessKey {
            user,
            created_at: self.now,
            is_active: true,
            expires_at: self.limit_to_caller_expiry(lifetime.map(|lifetime| self.now.plus(lifetime))),
            custom: None,
        };
        // Only a custom key passes its expiry time on, so a key that inherits one must be a custom key too.
        if self.bound_key.is_some_and(|bound_key| bound_key.expires_at.is_some()) {
            key.custom = self.details_for_generated_key(&id, &key)?;
        }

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
        let key_id = self.stored_key_id(id)?.ok_or_else(not_found)?;
        let user = self.view.user_access_key(&key_id)?.and_then(|key| key.owner().map(str::to_owned));
        Ok((user, self.view.access_key_last_use(&key_id)?))
    }

    /// Activates or deactivates an access key, or deletes it if `is_active` is `None`.
    ///
    /// # Errors
    /// Fails with `NoSuchEntity` if the user has no such key.
    pub fn set_active_or_delete_key(&mut self, user: &str, id: &str, is_active: Option<bool>) -> Result<(), OpError> {
        let not_found = || IdentityError::NoSuchEntity(format!("Access Key with id {id}"));
        let user_key = match self.stored_key_id(id)? {
            Some(key_id) => self.view.user_access_key(&key_id)?.map(|user_key| (key_id, user_key)),
            None => None,
        };

        match user_key.filter(|(_, key)| key.owner().is_some_and(|owner| owner.eq_ignore_ascii_case(user))) {
            Some((key_id, user_key)) => self.set_active_or_delete_stored_key(key_id, user_key, is_active),
            None if self.was_already_executed && is_active.is_none() => Ok(()),
            None => Err(not_found().into()),
        }
    }

    pub(super) fn set_active_or_delete_stored_key(
        &mut self,
        key_id: AccessKeyId,
        key: UserAccessKey,
        is_active: Option<bool>,
    ) -> Result<(), OpError> {
        // The key may have been disabled because another account has its id.
        if let Some(custom) = key.custom.as_ref().filter(|_| is_active == Some(true)) {
            self.key_ids_to_claim.push(custom.id.clone());
        }

        let credential = self.view.credential(&key_id)?;
        let value = credential.zip(is_active.map(|is_active| UserAccessKey { is_active, ..key }));
        self.changes.push(AccountConfigChange::AccessKey { key_id, value });
        Ok(())
    }

    /// Returns the stored id of the account's access key that clients know as `id`.
    pub(super) fn stored_key_id(&self, id: &str) -> Result<Option<AccessKeyId>, OpError> {
        let Ok(id) = id.parse::<AccessKeyId>() else { return Ok(None) };
        let Some(stored_id) = custom_keys::resolve(self.view.reader(), &id, Some(self.account))? else {
            return Ok(None);
        };
        let is_in_account =
            self.view.credential(&stored_id)?.is_some_and(|credential| credential.account == self.account);
        Ok(is_in_account.then_some(stored_id))
    }

    /// Returns the earlier of `expires_at` and the expiry time of the caller's custom key. `None` means never.
    pub(super) fn limit_to_caller_expiry(&self, expires_at: Option<Timestamp>) -> Option<Timestamp> {
        expires_at.into_iter().chain(self.bound_key.and_then(|key| key.expires_at)).min()
    }

    /// Rejects a caller whose key has a policy, because the action gives credentials to which that policy would not
    /// apply.
    pub(super) fn reject_if_key_policy(&self, action: &str) -> Result<(), OpError> {
        if self.has_key_policy {
            let message = format!("An access key that has a policy of its own cannot {action}.");
            return Err(OpError::AccessDenied(Some(message.into())));
        }
        Ok(())
    }
}
