//! Creates KMS keys, lists them, and changes their state.

use super::{KeyEditor, KmsError, key_use::aws_managed_key_id, require_in_range, settings::merged_tags};
use crate::{OpError, identities::IdentityError};
use bulkhead_cell_index::{
    encryption::NamedKeyId,
    keys::named_keys,
    named_key::{KeyDeletionSchedule, KeyState, NamedKey},
    version::Tags,
};
use bulkhead_cell_limits::named_keys::{
    DELETION_WAITING_DAYS_DEFAULT, DELETION_WAITING_DAYS_RANGE, DESCRIPTION_CHARACTERS_MAX, NAMED_KEYS_MAX,
};
use bulkhead_policy::Key;

/// The properties that a client gives a new key.
pub struct CreateKeyOptions<'n> {
    pub description: &'n str,
    /// If absent, the key gets the default policy, which grants access to the account.
    pub policy: Option<&'n str>,
    /// Whether to accept a policy that would prevent the caller from changing the policy again
    /// (`BypassPolicyLockoutSafetyCheck`).
    pub bypasses_lockout_check: bool,
    pub tags: Tags,
}

impl KeyEditor<'_, '_> {
    /// # Errors
    /// Fails with `MalformedPolicy`, `LimitExceeded`, `Invalid`, `InvalidTag` or [`OpError::AccessDenied`].
    pub fn create(&mut self, options: CreateKeyOptions<'_>) -> Result<NamedKey, OpError> {
        // Derive the key id from the request id, so that every retry of the request creates the same key.
        let id = key_id_from_random_bits(self.edit.request_id);
        if self.edit.was_already_executed {
            return self.load_key(id);
        }

        self.set_condition_value(&Key::BypassPolicyLockoutSafetyCheck, &options.bypasses_lockout_check);
        self.authorise_without_key_policy("*")?;
        if !options.tags.is_empty() {
            self.access_request("kms:TagResource", &self.arn(id)).authorise_without_key_policy()?;
        }

        let ids = named_keys::ids(self.edit.view.reader(), self.account())?;
        // A very late retry looks like a new request, because the recorded outcome of its first attempt has expired.
        // Reject it, since creating the key again would overwrite the key's secret.
        if ids.contains(&id) {
            return Err(IdentityError::AlreadyExists(format!("key {id}")).into());
        }
        if ids.len() >= NAMED_KEYS_MAX {
            return Err(IdentityError::LimitExceeded { quota: "KeysPerAccount", max: NAMED_KEYS_MAX }.into());
        }

        let mut key = NamedKey {
            id,
            created_at: self.edit.now,
            description: checked_description(options.description)?,
            state: KeyState::Enabled,
            policy: self.default_policy(),
            tags: merged_tags(&Tags::new(), options.tags)?,
            rotation: None,
            on_demand_rotation_count: 0,
            wrapped_versions: Vec::new(),
        };

        if let Some(policy) = options.policy {
            self.set_policy(&mut key, policy, options.bypasses_lockout_check)?;
        }

        self.account_key.add_named_key_version(self.edit.rng, &mut key);
        self.put_key(key.clone());
        Ok(key)
    }

    /// Returns the ids of all keys, including the built-in managed key (`alias/aws/s3`).
    ///
    /// # Errors
    /// Fails with [`OpError::AccessDenied`] if the caller lacks permission.
    pub fn key_ids(&self) -> Result<Vec<NamedKeyId>, OpError> {
        self.authorise_without_key_policy("*")?;
        let mut ids = named_keys::ids(self.edit.view.reader(), self.account())?;
        ids.push(aws_managed_key_id(self.account_key));
        Ok(ids)
    }

    /// # Errors
    /// Fails like [`Self::key`], or with `Invalid` or `InvalidState`.
    pub fn set_description(&mut self, name: &str, description: &str) -> Result<(), OpError> {
        let result = self.update_key(name, |editor, key| {
            key.description = checked_description(description)?;
            editor.reject_if_pending_deletion(key)
        });
        result.map(drop)
    }

    /// # Errors
    /// Fails like [`Self::key`], or with `InvalidState`.
    pub fn set_enabled(&mut self, name: &str, is_enabled: bool) -> Result<(), OpError> {
        let result = self.update_key(name, |editor, key| {
            editor.reject_if_pending_deletion(key)?;
            key.state = if is_enabled { KeyState::Enabled } else { KeyState::Disabled };
            Ok(())
        });
        result.map(drop)
    }

    /// Schedules the key's deletion after a waiting period of `days`.
    ///
    /// # Errors
    /// Fails like [`Self::key`], or with `Invalid` or `InvalidState`.
    pub fn schedule_deletion(&mut self, name: &str, days: Option<i64>) -> Result<NamedKey, OpError> {
        let days = days.map_or(Ok(DELETION_WAITING_DAYS_DEFAULT), |days| {
            require_in_range("PendingWindowInDays", days, DELETION_WAITING_DAYS_RANGE)
        })?;
        self.set_condition_value(&Key::PendingWindowInDays, &days);
        self.update_key(name, |editor, key| {
            editor.reject_if_pending_deletion(key)?;
            let waiting_period_ends_at = editor.edit.now.plus(editor.day_length.duration() * days);
            key.state = KeyState::PendingDeletion(KeyDeletionSchedule {
                waiting_period_ends_at,
                waiting_period_days: days,
                locked_until: None,
            });
            Ok(())
        })
    }

    /// Cancels a scheduled deletion and leaves the key disabled.
    ///
    /// # Errors
    /// Fails like [`Self::key`], or with `InvalidState`.
    pub fn cancel_deletion(&mut self, name: &str) -> Result<NamedKey, OpError> {
        self.update_key(name, |editor, key| match key.state {
            KeyState::PendingDeletion(_) => {
                key.state = KeyState::Disabled;
                Ok(())
            }
            KeyState::Enabled | KeyState::Disabled => {
                Err(KmsError::InvalidState(format!("{} is not pending deletion.", editor.arn(key.id))).into())
            }
        })
    }

    /// Returns a policy that gives the root user full access, and other identities of the account the access that their
    /// own policies allow.
    fn default_policy(&self) -> String {
        let principal = format!(r#"{{"AWS":"arn:aws:iam::{}:root"}}"#, self.account());
        let statement = format!(
            r#"{{"Sid":"Enable IAM User Permissions","Effect":"Allow","Principal":{principal},"Action":"kms:*","Resource":"*"}}"#
        );
        format!(r#"{{"Version":"2012-10-17","Id":"key-default-1","Statement":[{statement}]}}"#)
    }
}

/// Formats random bits as a key id, which is a version 4 UUID.
fn key_id_from_random_bits(bits: u128) -> NamedKeyId {
    let mut bytes = bits.to_be_bytes();
    bytes[6] = 0x40 | (bytes[6] & 0x0f);
    bytes[8] = 0x80 | (bytes[8] & 0x3f);
    NamedKeyId(bytes)
}

fn checked_description(description: &str) -> Result<String, OpError> {
    let len = description.chars().count();
    let max = DESCRIPTION_CHARACTERS_MAX;
    if len > max {
        return Err(
            IdentityError::Invalid(format!("Description is {len} characters long, but the maximum is {max}.")).into()
        );
    }
    Ok(description.to_owned())
}
