//! Remembers what has happened to the secrets of custom keys, so that no revoked secret comes back.
//!
//! The history is part of the account's restrictions, so it survives restores, rewinds and failovers.

use super::{IdentityEdit, IdentityError};
use crate::OpError;
use bulkhead_cell_index::{
    cell_key::{CellKey, key_secret_fingerprint},
    identity::AccountConfigChange,
    restrictions, secrets,
};
use bulkhead_model::{
    api::custom_keys::DeclaredKeyStatus,
    error_text::{REVOKED_SECRET_MESSAGE, WITHDRAWN_SECRET_MESSAGE},
    restrictions::{Restriction, SecretFilter, SecretFingerprint},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SecretEvent {
    /// A key has had the secret, so the next rekey revokes it.
    Used,
    /// A declaration has set or replaced the secret.
    Declared,
    /// Somebody has deleted or disabled a key with the secret, or has replaced the secret by hand.
    Withdrawn,
}

impl IdentityEdit<'_> {
    fn fingerprint(&self, event: SecretEvent, secret: &str, cell_key: &CellKey) -> Result<SecretFingerprint, OpError> {
        let account_secret = cell_key.account_secret(self.view.reader(), self.account)?;
        let fingerprint = key_secret_fingerprint(&account_secret, secret);
        Ok(match event {
            SecretEvent::Used => fingerprint,
            SecretEvent::Declared => key_secret_fingerprint(&fingerprint, "declared"),
            SecretEvent::Withdrawn => key_secret_fingerprint(&fingerprint, "withdrawn"),
        })
    }

    pub(super) fn record_secret(
        &mut self,
        event: SecretEvent,
        secret: &str,
        cell_key: &CellKey,
    ) -> Result<(), OpError> {
        let rekey = secrets::latest_rekey(self.view.reader(), self.account)?;
        let filter = SecretFilter::new(self.fingerprint(event, secret, cell_key)?, rekey.as_ref());
        self.secret_history.push(Restriction::UsedKeySecrets(filter));
        Ok(())
    }

    /// Records that somebody has taken a secret out of use. This leaves out the secrets that were generated for
    /// tenants, which could fill the history.
    pub(super) fn record_withdrawal(&mut self, secret: &str, cell_key: &CellKey) -> Result<(), OpError> {
        let history = restrictions::load(self.view.reader(), self.account)?;
        if history.has_secret(self.fingerprint(SecretEvent::Used, secret, cell_key)?) {
            self.record_secret(SecretEvent::Withdrawn, secret, cell_key)?;
        }
        Ok(())
    }

    /// Checks that a key may be given a secret that it does not have now.
    pub(super) fn check_new_secret(&self, secret: &str, is_declared: bool, cell_key: &CellKey) -> Result<(), OpError> {
        let history = restrictions::load(self.view.reader(), self.account)?;
        if history.is_secret_revoked(self.fingerprint(SecretEvent::Used, secret, cell_key)?) {
            return Err(IdentityError::Invalid(REVOKED_SECRET_MESSAGE.into()).into());
        }
        if !is_declared {
            return Ok(());
        }

        let has_happened = |event| Ok::<_, OpError>(history.has_secret(self.fingerprint(event, secret, cell_key)?));
        // Keys can share a secret.
        let mut holders = self.view.user_access_keys(self.account)?;
        holders.retain(|(id, key)| key.custom.is_some() && self.secret_of(id, cell_key).is_ok_and(|own| own == secret));
        let is_out_of_use = match holders.is_empty() {
            false => holders.iter().all(|(_, key)| !key.is_active),
            // Release 0.1.0 recorded only the use of a secret, and not who removed it.
            true => has_happened(SecretEvent::Used)? && !has_happened(SecretEvent::Declared)?,
        };

        if is_out_of_use || has_happened(SecretEvent::Withdrawn)? {
            return Err(IdentityError::Invalid(WITHDRAWN_SECRET_MESSAGE.into()).into());
        }
        Ok(())
    }

    /// # Errors
    /// Fails with `NoSuchEntity`, or with `Invalid` if the key is to be enabled and its secret was withdrawn.
    pub fn set_declared_key_status(&mut self, status: &DeclaredKeyStatus, cell_key: &CellKey) -> Result<(), OpError> {
        let not_found = || IdentityError::NoSuchEntity(format!("Access Key with id {}", status.access_key_id));
        let stored_id = self.stored_key_id(status.access_key_id.as_str())?.ok_or_else(not_found)?;
        let key = self.view.user_access_key(&stored_id)?.ok_or_else(not_found)?;
        let secret = self.secret_of(&stored_id, cell_key)?;

        if status.disabled {
            // From now on, the history shows whether somebody also disables the key by hand.
            self.record_secret(SecretEvent::Used, &secret, cell_key)?;
            self.record_secret(SecretEvent::Declared, &secret, cell_key)?;
            self.unrevoked_keys.push(stored_id.clone());
        } else {
            let history = restrictions::load(self.view.reader(), self.account)?;
            if history.has_secret(self.fingerprint(SecretEvent::Withdrawn, &secret, cell_key)?) {
                return Err(IdentityError::Invalid(WITHDRAWN_SECRET_MESSAGE.into()).into());
            }
        }
        self.set_active_or_delete_stored_key(stored_id, key, Some(!status.disabled))
    }

    /// Records the secrets of the keys that this edit deletes or disables, and adds the history to the edit's changes.
    pub(super) fn finish_secret_history(&mut self, cell_key: &CellKey) -> Result<(), OpError> {
        let mut withdrawn_secrets = Vec::new();
        for change in &self.changes {
            if let AccountConfigChange::AccessKey { key_id, value } = change
                && value.as_ref().is_none_or(|(_, key)| !key.is_active)
                && !self.unrevoked_keys.contains(key_id)
                && self.view.user_access_key(key_id)?.is_some()
            {
                match self.secret_of(key_id, cell_key) {
                    Ok(secret) => withdrawn_secrets.push(secret),
                    Err(error) => tracing::warn!(%error, "revoking a key without recording its secret"),
                }
            }
        }

        for secret in withdrawn_secrets {
            self.record_withdrawal(&secret, cell_key)?;
        }

        if !self.secret_history.is_empty() {
            self.changes.push(AccountConfigChange::AddRestrictions(std::mem::take(&mut self.secret_history)));
        }
        Ok(())
    }
}
