//! The rotation, the policy and the tags of a key.

use super::{Keys, KmsError, in_range};
use crate::{
    OpError,
    identities::{IdentityError, check_tags, merge_tags, remove_tags},
    policies::check_readable,
    principals::{self, Shown, malformed},
};
use bulkhead_cell_index::{
    named_key::{KeyState, NamedKey, Rotation},
    restrictions::requests,
    version::Tags,
};
use bulkhead_cell_limits::named_keys::{
    KEY_POLICY_BYTES_MAX, KEY_VERSIONS_MAX, ROTATION_DAYS, ROTATION_DAYS_DEFAULT, ROTATIONS_ON_DEMAND_MAX,
};
use bulkhead_policy::{Key, Policy};
use std::collections::HashSet;

impl Keys<'_, '_> {
    /// Switches automatic rotation on, or changes its period. A period that has begun goes on.
    ///
    /// # Errors
    /// As [`Self::key`]; `Invalid`, `Disabled`, `InvalidState`.
    pub fn enable_rotation(&mut self, name: &str, days: Option<i64>) -> Result<(), OpError> {
        let days = days.map(|days| in_range("RotationPeriodInDays", days, ROTATION_DAYS)).transpose()?;
        let before = self
            .record(self.id(name)?)?
            .rotation
            .unwrap_or(Rotation { days: ROTATION_DAYS_DEFAULT, since: self.edit.time });
        let days = days.unwrap_or(before.days);
        self.set_condition(&Key::RotationPeriodInDays, &days);
        let changed = self.change(name, |keys, key| {
            key.rotation = Some(Rotation { days, ..before });
            keys.refuse_unless_enabled(key)
        });
        changed.map(drop)
    }

    /// # Errors
    /// As [`Self::key`]; `Disabled`, `InvalidState`.
    pub fn disable_rotation(&mut self, name: &str) -> Result<(), OpError> {
        let changed = self.change(name, |keys, key| {
            key.rotation = None;
            keys.refuse_unless_enabled(key)
        });
        changed.map(drop)
    }

    /// Gives a key a new version at once. The date of its next automatic rotation stays.
    ///
    /// # Errors
    /// As [`Self::key`]; `Disabled`, `InvalidState`, `LimitExceeded`.
    pub fn rotate(&mut self, name: &str) -> Result<NamedKey, OpError> {
        self.change(name, |keys, key| {
            keys.refuse_unless_enabled(key)?;
            for (what, used, max) in [
                ("OnDemandRotationsPerKey", key.rotations_on_demand as usize, ROTATIONS_ON_DEMAND_MAX),
                ("VersionsPerKey", key.versions.len(), KEY_VERSIONS_MAX),
            ] {
                if used >= max {
                    return Err(IdentityError::LimitExceeded { what, max }.into());
                }
            }
            key.rotations_on_demand += 1;
            keys.account_key.add_version(keys.edit.rng, key);
            Ok(())
        })
    }

    /// The policy of a key as clients read it.
    ///
    /// # Errors
    /// As [`Self::key`].
    pub fn policy(&self, name: &str) -> Result<String, OpError> {
        Shown::new(self.edit.view).with_remote(self.edit.remote_ids).policy(&self.key(name)?.policy)
    }

    /// Replaces the policy of a key. Unless `may_lock_out`, the new one must let the caller replace it again.
    ///
    /// # Errors
    /// As [`Self::key`]; `MalformedPolicy`, `LimitExceeded`.
    pub fn put_policy(&mut self, name: &str, document: &str, may_lock_out: bool) -> Result<(), OpError> {
        self.set_condition(&Key::BypassPolicyLockoutSafetyCheck, &may_lock_out);
        self.change(name, |keys, key| keys.set_policy(key, document, may_lock_out)).map(drop)
    }

    /// Adds tags, and replaces those of the same key.
    ///
    /// # Errors
    /// As [`Self::key`]; `InvalidTag`, `LimitExceeded`, `InvalidState`.
    pub fn tag(&mut self, name: &str, tags: Tags) -> Result<(), OpError> {
        let changed = self.change(name, |keys, key| {
            key.tags = merged_tags(&key.tags, tags.clone())?;
            keys.refuse_if_pending(key)
        })?;
        self.edit.override_unsent(requests::tags_set(&format!("key {}", changed.id), &tags))
    }

    /// # Errors
    /// As [`Self::key`].
    pub fn untag(&mut self, name: &str, tag_keys: &[String]) -> Result<(), OpError> {
        let changed = self.change(name, |_, key| {
            remove_tags(&mut key.tags, tag_keys);
            Ok(())
        })?;
        self.edit.override_unsent(requests::tags_removed(&format!("key {}", changed.id), tag_keys))
    }

    pub(super) fn set_policy(&self, key: &mut NamedKey, document: &str, may_lock_out: bool) -> Result<(), OpError> {
        if document.len() > KEY_POLICY_BYTES_MAX {
            return Err(IdentityError::LimitExceeded { what: "KeyPolicyBytes", max: KEY_POLICY_BYTES_MAX }.into());
        }
        let policy = Policy::of_key(document).map_err(malformed)?;
        check_readable(&policy, self.edit.format)?;
        key.policy = principals::to_store(self.edit.view, &policy, &key.policy, self.edit.remote_ids)?;
        match self.authorise(&self.caller, "kms:PutKeyPolicy", key) {
            Err(OpError::AccessDenied(_)) if may_lock_out => Ok(()),
            Err(OpError::AccessDenied(_)) => {
                let why = "The new key policy will not allow you to update the key policy in the future. Allow yourself \
                           kms:PutKeyPolicy in it, or set BypassPolicyLockoutSafetyCheck.";
                Err(IdentityError::MalformedPolicy(why.into()).into())
            }
            other => other,
        }
    }

    fn refuse_unless_enabled(&self, key: &NamedKey) -> Result<(), OpError> {
        if key.state == KeyState::Disabled {
            return Err(KmsError::Disabled(format!("{} is disabled.", self.arn(key.id))).into());
        }
        self.refuse_if_pending(key)
    }
}

/// The tags that a key has after `more` were added.
pub(super) fn merged_tags(before: &Tags, more: Tags) -> Result<Tags, OpError> {
    let mut seen = HashSet::new();
    let is_reserved = |key: &str| key.get(..4).is_some_and(|front| front.eq_ignore_ascii_case("aws:"));
    if let Some((key, _)) = more.iter().find(|(key, _)| is_reserved(key) || !seen.insert(key)) {
        let message = format!("The tag {key:?} is invalid. Tag keys must be unique and must not begin with 'aws:'.");
        return Err(KmsError::InvalidTag(message).into());
    }
    let mut tags = before.clone();
    merge_tags(&mut tags, more);
    check_tags(before, &tags)?;
    Ok(tags)
}
