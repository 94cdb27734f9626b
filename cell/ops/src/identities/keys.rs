//! Access keys of users. Those of the root user come from the control plane.

use super::{Edit, IdentityError};
use crate::OpError;
use bulkhead_cell_index::{
    identity::{IdentityChange, IdentityKind, KeyUse, UserKey},
    seal::CellKey,
};
use bulkhead_cell_limits::KEYS_OF_USER_MAX;
use bulkhead_model::AccessKeyId;
use std::time::Duration;

/// A new access key. The secret is shown once.
pub struct NewKey {
    pub id: AccessKeyId,
    pub secret: String,
    pub key: UserKey,
}

impl Edit<'_> {
    /// The access keys of a user, in the order of their ids.
    ///
    /// # Errors
    /// When the index cannot be read.
    pub fn keys_of(&self, user: &str) -> Result<Vec<(AccessKeyId, UserKey)>, OpError> {
        let keys = self.view.user_keys(self.account)?;
        Ok(keys.into_iter().filter(|(_, key)| key.user.eq_ignore_ascii_case(user)).collect())
    }

    /// Creates an access key for a user, which can be used for the time `valid`, or for ever. `cell_key` encrypts its secret.
    ///
    /// # Errors
    /// `NoSuchEntity`, `LimitExceeded`
    pub fn create_key(&mut self, user: &str, valid: Option<Duration>, cell_key: &CellKey) -> Result<NewKey, OpError> {
        let user = self.identity(IdentityKind::User, user)?.name;
        // All tries of a request make the same key.
        let id = AccessKeyId::of_user(self.account, u64::try_from(self.request >> 64).unwrap_or_default());
        let others = self.keys_of(&user)?.into_iter().filter(|(known, _)| *known != id).count();
        if others >= KEYS_OF_USER_MAX {
            return Err(IdentityError::LimitExceeded { what: "AccessKeysPerUser", max: KEYS_OF_USER_MAX }.into());
        }
        let secret = cell_key.secret_of(&id);
        let credential = cell_key.seal(self.rng, self.account, &id, &secret);
        let key =
            UserKey { user, created: self.time, is_active: true, expires: valid.map(|valid| self.time.plus(valid)) };
        self.changes.push(IdentityChange::Key { key: id.clone(), value: Some((credential, key.clone())) });
        Ok(NewKey { id, secret, key })
    }

    /// The user of an access key (`None` for the root user), and its last recorded use.
    ///
    /// # Errors
    /// `NoSuchEntity`
    pub fn last_used(&self, id: &str) -> Result<(Option<String>, Option<KeyUse>), OpError> {
        let missing = || IdentityError::NoSuchEntity(format!("Access Key with id {id}"));
        let key: AccessKeyId = id.parse().map_err(|_| missing())?;
        let is_own = self.view.credential(&key)?.is_some_and(|credential| credential.account == self.account);
        if !is_own {
            return Err(missing().into());
        }
        Ok((self.view.user_key(&key)?.map(|key| key.user), self.view.key_use(&key)?))
    }

    /// Switches an access key on or off, or deletes it.
    ///
    /// # Errors
    /// `NoSuchEntity`
    pub fn change_key(&mut self, user: &str, id: &str, is_active: Option<bool>) -> Result<(), OpError> {
        let missing = || IdentityError::NoSuchEntity(format!("Access Key with id {id}"));
        let key: AccessKeyId = id.parse().map_err(|_| missing())?;
        let found = self.view.user_key(&key)?.filter(|found| found.user.eq_ignore_ascii_case(user));
        let credential = self.view.credential(&key)?.filter(|credential| credential.account == self.account);
        let Some((found, credential)) = found.zip(credential) else {
            return if self.is_repeated && is_active.is_none() { Ok(()) } else { Err(missing().into()) };
        };
        let value = is_active.map(|is_active| (credential, UserKey { is_active, ..found }));
        self.changes.push(IdentityChange::Key { key, value });
        Ok(())
    }
}
