//! Creates keys, lists them, and changes their state.

use super::{Keys, KmsError, in_range, settings::merged_tags, usage::managed_id};
use crate::{OpError, identities::IdentityError};
use bulkhead_cell_index::{
    encryption::NamedKeyId,
    keys::named_keys,
    named_key::{Deletion, KeyState, NamedKey},
    version::Tags,
};
use bulkhead_cell_limits::named_keys::{
    DESCRIPTION_CHARACTERS_MAX, NAMED_KEYS_MAX, WAITING_DAYS, WAITING_DAYS_DEFAULT,
};
use bulkhead_policy::Key;

/// The properties that a client gives a new key.
pub struct NewKey<'n> {
    pub description: &'n str,
    /// Without one, the key gets a policy that names the account.
    pub policy: Option<&'n str>,
    /// The policy may keep the caller from changing it again.
    pub may_lock_out: bool,
    pub tags: Tags,
}

impl Keys<'_, '_> {
    /// # Errors
    /// `MalformedPolicy`, `LimitExceeded`, `Invalid`, `InvalidTag`, [`OpError::AccessDenied`].
    pub fn create(&mut self, new: NewKey<'_>) -> Result<NamedKey, OpError> {
        // All tries of a request make the same key.
        let id = uuid(self.edit.request);
        if self.edit.is_repeated {
            return self.record(id);
        }
        self.set_condition(&Key::BypassPolicyLockoutSafetyCheck, &new.may_lock_out);
        self.authorise_in_account("*")?;
        if !new.tags.is_empty() {
            self.question("kms:TagResource", &self.arn(id)).authorise_in_account()?;
        }
        let ids = named_keys::ids(self.edit.view.reader(), self.account())?;
        // A request id whose outcome has expired must not replace the secret of its key.
        if ids.contains(&id) {
            return Err(IdentityError::AlreadyExists(format!("key {id}")).into());
        }
        if ids.len() >= NAMED_KEYS_MAX {
            return Err(IdentityError::LimitExceeded { what: "KeysPerAccount", max: NAMED_KEYS_MAX }.into());
        }
        let mut key = NamedKey {
            id,
            created: self.edit.time,
            description: checked_description(new.description)?,
            state: KeyState::Enabled,
            policy: self.default_policy(),
            tags: merged_tags(&Tags::new(), new.tags)?,
            rotation: None,
            rotations_on_demand: 0,
            versions: Vec::new(),
        };
        if let Some(policy) = new.policy {
            self.set_policy(&mut key, policy, new.may_lock_out)?;
        }
        self.account_key.add_version(self.edit.rng, &mut key);
        self.put(key.clone());
        Ok(key)
    }

    /// The ids of all keys, the managed one included.
    ///
    /// # Errors
    /// [`OpError::AccessDenied`].
    pub fn ids(&self) -> Result<Vec<NamedKeyId>, OpError> {
        self.authorise_in_account("*")?;
        let mut ids = named_keys::ids(self.edit.view.reader(), self.account())?;
        ids.push(managed_id(self.account_key));
        Ok(ids)
    }

    /// # Errors
    /// As [`Self::key`]; `Invalid`, `InvalidState`.
    pub fn set_description(&mut self, name: &str, description: &str) -> Result<(), OpError> {
        let changed = self.change(name, |keys, key| {
            key.description = checked_description(description)?;
            keys.refuse_if_pending(key)
        });
        changed.map(drop)
    }

    /// # Errors
    /// As [`Self::key`]; `InvalidState`.
    pub fn set_enabled(&mut self, name: &str, is_enabled: bool) -> Result<(), OpError> {
        let changed = self.change(name, |keys, key| {
            keys.refuse_if_pending(key)?;
            key.state = if is_enabled { KeyState::Enabled } else { KeyState::Disabled };
            Ok(())
        });
        changed.map(drop)
    }

    /// Begins the waiting period, after which the key is destroyed.
    ///
    /// # Errors
    /// As [`Self::key`]; `Invalid`, `InvalidState`.
    pub fn schedule_deletion(&mut self, name: &str, days: Option<i64>) -> Result<NamedKey, OpError> {
        let days = days.map_or(Ok(WAITING_DAYS_DEFAULT), |days| in_range("PendingWindowInDays", days, WAITING_DAYS))?;
        self.set_condition(&Key::PendingWindowInDays, &days);
        self.change(name, |keys, key| {
            keys.refuse_if_pending(key)?;
            let at = keys.edit.time.plus(keys.day.length() * days);
            key.state = KeyState::PendingDeletion(Deletion { at, days, locked_until: None });
            Ok(())
        })
    }

    /// Ends the waiting period, and leaves the key disabled.
    ///
    /// # Errors
    /// As [`Self::key`]; `InvalidState`.
    pub fn cancel_deletion(&mut self, name: &str) -> Result<NamedKey, OpError> {
        self.change(name, |keys, key| match key.state {
            KeyState::PendingDeletion(_) => {
                key.state = KeyState::Disabled;
                Ok(())
            }
            KeyState::Enabled | KeyState::Disabled => {
                Err(KmsError::InvalidState(format!("{} is not pending deletion.", keys.arn(key.id))).into())
            }
        })
    }

    /// Allows everything to the root user, and to others of the account what their own policies allow.
    fn default_policy(&self) -> String {
        let principal = format!(r#"{{"AWS":"arn:aws:iam::{}:root"}}"#, self.account());
        let statement = format!(
            r#"{{"Sid":"Enable IAM User Permissions","Effect":"Allow","Principal":{principal},"Action":"kms:*","Resource":"*"}}"#
        );
        format!(r#"{{"Version":"2012-10-17","Id":"key-default-1","Statement":[{statement}]}}"#)
    }
}

/// A UUID of version 4 from random bits.
fn uuid(bits: u128) -> NamedKeyId {
    let mut bytes = bits.to_be_bytes();
    bytes[6] = 0x40 | (bytes[6] & 0x0f);
    bytes[8] = 0x80 | (bytes[8] & 0x3f);
    NamedKeyId(bytes)
}

fn checked_description(description: &str) -> Result<String, OpError> {
    let found = description.chars().count();
    let max = DESCRIPTION_CHARACTERS_MAX;
    if found > max {
        return Err(IdentityError::Invalid(format!(
            "Description is {found} characters long, but the maximum is {max}."
        ))
        .into());
    }
    Ok(description.to_owned())
}
