//! Changes the rotation settings, the policy and the tags of a KMS key.

use super::{KeyEditor, KmsError, require_in_range};
use crate::{
    OpError,
    identities::{IdentityError, check_tags, merge_tags, remove_tags},
    principals::{self, PolicyRenderer, malformed_policy_error},
    upgrade::check_supported_by_data_format,
};
use bulkhead_cell_index::{
    named_key::{KeyRotation, KeyState, NamedKey},
    restrictions::request_restrictions,
    version::Tags,
};
use bulkhead_cell_limits::named_keys::{
    KEY_POLICY_BYTES_MAX, KEY_VERSIONS_MAX, ROTATION_DAYS_DEFAULT, ROTATION_DAYS_RANGE, ROTATIONS_ON_DEMAND_MAX,
};
use bulkhead_policy::{Key, Policy};
use std::collections::HashSet;

impl KeyEditor<'_, '_> {
    /// Enables automatic rotation, or changes its period. If rotation is already enabled, the current period keeps its
    /// start time.
    ///
    /// # Errors
    /// Fails like [`Self::key`], or with `Invalid`, `Disabled` or `InvalidState`.
    pub fn enable_rotation(&mut self, name: &str, days: Option<i64>) -> Result<(), OpError> {
        let days = days.map(|days| require_in_range("RotationPeriodInDays", days, ROTATION_DAYS_RANGE)).transpose()?;
        let previous_rotation = self
            .load_key(self.parse_key_id(name)?)?
            .rotation
            .unwrap_or(KeyRotation { period_days: ROTATION_DAYS_DEFAULT, period_started_at: self.edit.now });

        let days = days.unwrap_or(previous_rotation.period_days);
        self.set_condition_value(&Key::RotationPeriodInDays, &days);
        let result = self.update_key(name, |editor, key| {
            key.rotation = Some(KeyRotation { period_days: days, ..previous_rotation });
            editor.reject_unless_enabled(key)
        });
        result.map(drop)
    }

    /// # Errors
    /// Fails like [`Self::key`], or with `Disabled` or `InvalidState`.
    pub fn disable_rotation(&mut self, name: &str) -> Result<(), OpError> {
        let result = self.update_key(name, |editor, key| {
            key.rotation = None;
            editor.reject_unless_enabled(key)
        });
        result.map(drop)
    }

    /// Rotates a key immediately. The date of its next automatic rotation does not change.
    ///
    /// # Errors
    /// Fails like [`Self::key`], or with `Disabled`, `InvalidState` or `LimitExceeded`.
    pub fn rotate(&mut self, name: &str) -> Result<NamedKey, OpError> {
        self.update_key(name, |editor, key| {
            editor.reject_unless_enabled(key)?;
            for (quota, used, max) in [
                ("OnDemandRotationsPerKey", key.on_demand_rotation_count as usize, ROTATIONS_ON_DEMAND_MAX),
                ("VersionsPerKey", key.wrapped_versions.len(), KEY_VERSIONS_MAX),
            ] {
                if used >= max {
                    return Err(IdentityError::LimitExceeded { quota, max }.into());
                }
            }

            key.on_demand_rotation_count += 1;
            editor.account_key.add_named_key_version(editor.edit.rng, key);
            Ok(())
        })
    }

    /// Returns the policy of a key as clients see it.
    ///
    /// # Errors
    /// Fails like [`Self::key`].
    pub fn policy(&self, name: &str) -> Result<String, OpError> {
        PolicyRenderer::new(self.edit.view)
            .with_remote_ids(self.edit.remote_principal_ids)
            .render(&self.key(name)?.policy)
    }

    /// Replaces the policy of a key. Unless `bypasses_lockout_check` is set, the new policy must let the caller replace
    /// it again.
    ///
    /// # Errors
    /// Fails like [`Self::key`], or with `MalformedPolicy` or `LimitExceeded`.
    pub fn put_policy(&mut self, name: &str, document: &str, bypasses_lockout_check: bool) -> Result<(), OpError> {
        self.set_condition_value(&Key::BypassPolicyLockoutSafetyCheck, &bypasses_lockout_check);
        self.update_key(name, |editor, key| editor.set_policy(key, document, bypasses_lockout_check)).map(drop)
    }

    /// Adds tags, replacing any that have the same tag key.
    ///
    /// # Errors
    /// Fails like [`Self::key`], or with `InvalidTag`, `LimitExceeded` or `InvalidState`.
    pub fn tag(&mut self, name: &str, tags: Tags) -> Result<(), OpError> {
        let updated_key = self.update_key(name, |editor, key| {
            key.tags = merged_tags(&key.tags, tags.clone())?;
            editor.reject_if_pending_deletion(key)
        })?;
        self.edit.record_restrictions_if_needed(request_restrictions::for_tags_set(
            &format!("key {}", updated_key.id),
            &tags,
        ))
    }

    /// # Errors
    /// Fails like [`Self::key`].
    pub fn untag(&mut self, name: &str, tag_keys: &[String]) -> Result<(), OpError> {
        let updated_key = self.update_key(name, |_, key| {
            remove_tags(&mut key.tags, tag_keys);
            Ok(())
        })?;
        self.edit.record_restrictions_if_needed(request_restrictions::for_tags_removed(
            &format!("key {}", updated_key.id),
            tag_keys,
        ))
    }

    pub(super) fn set_policy(
        &self,
        key: &mut NamedKey,
        document: &str,
        bypasses_lockout_check: bool,
    ) -> Result<(), OpError> {
        if document.len() > KEY_POLICY_BYTES_MAX {
            return Err(IdentityError::LimitExceeded { quota: "KeyPolicyBytes", max: KEY_POLICY_BYTES_MAX }.into());
        }

        let policy = Policy::for_kms_key(document).map_err(malformed_policy_error)?;
        check_supported_by_data_format(&policy, self.edit.data_format)?;
        key.policy = principals::to_stored_form(self.edit.view, &policy, &key.policy, self.edit.remote_principal_ids)?;
        match self.authorise(&self.caller, "kms:PutKeyPolicy", key) {
            Err(OpError::AccessDenied(_)) if bypasses_lockout_check => Ok(()),
            Err(OpError::AccessDenied(_)) => {
                let reason = "The new key policy will not allow you to update the key policy in the future. Allow \
                    yourself kms:PutKeyPolicy in it, or set BypassPolicyLockoutSafetyCheck.";
                Err(IdentityError::MalformedPolicy(reason.into()).into())
            }
            other => other,
        }
    }

    fn reject_unless_enabled(&self, key: &NamedKey) -> Result<(), OpError> {
        if key.state == KeyState::Disabled {
            return Err(KmsError::Disabled(format!("{} is disabled.", self.arn(key.id))).into());
        }
        self.reject_if_pending_deletion(key)
    }
}

/// Returns the tags of a key after `new_tags` are added.
pub(super) fn merged_tags(previous_tags: &Tags, new_tags: Tags) -> Result<Tags, OpError> {
    let mut seen_keys = HashSet::new();
    let is_reserved = |key: &str| key.get(..4).is_some_and(|prefix| prefix.eq_ignore_ascii_case("aws:"));
    if let Some((key, _)) = new_tags.iter().find(|(key, _)| is_reserved(key) || !seen_keys.insert(key)) {
        let message = format!("The tag {key:?} is invalid. Tag keys must be unique and must not begin with 'aws:'.");
        return Err(KmsError::InvalidTag(message).into());
    }

    let mut tags = previous_tags.clone();
    merge_tags(&mut tags, new_tags);
    check_tags(previous_tags, &tags)?;
    Ok(tags)
}
