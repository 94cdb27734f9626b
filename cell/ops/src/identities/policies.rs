//! The inline and managed policies of users, groups and roles.

use super::{
    IdentityEdit, IdentityError,
    aws_managed::{self, no_such_policy},
    check_name, check_path, check_tags,
};
use crate::{OpError, upgrade::check_supported_by_data_format};
use bulkhead_cell_index::{
    identity::{AccountConfigChange, Identity, IdentityKind, InlinePolicy, ManagedPolicy, PolicyVersion},
    restrictions::request_restrictions,
    version::Tags,
};
use bulkhead_cell_limits::{
    ATTACHED_POLICIES_MAX, INLINE_POLICIES_CHARACTERS_MAX, MANAGED_POLICIES_MAX, MANAGED_POLICY_CHARACTERS_MAX,
    POLICY_VERSIONS_MAX,
};
use bulkhead_policy::Policy;
use std::collections::HashMap;

/// # Errors
/// Fails with `MalformedPolicy`, or like [`check_supported_by_data_format`].
pub(super) fn check_identity_policy(document: &str, data_format: u8) -> Result<(), OpError> {
    let malformed_error = |error: bulkhead_policy::InvalidPolicy| {
        IdentityError::MalformedPolicy(format!("The policy is not valid: {error}."))
    };
    let policy = Policy::for_identity(document).map_err(malformed_error)?;
    policy.check_rules_for_new_policy().map_err(malformed_error)?;
    check_supported_by_data_format(&reject_source_condition_keys(policy)?, data_format)
}

/// Rejects `aws:SourceArn` and `aws:SourceAccount`, which have a value only in resource policies, for example during
/// log delivery.
pub(super) fn reject_source_condition_keys(policy: Policy) -> Result<Policy, OpError> {
    if policy.uses_log_delivery_or_source_keys() {
        let reason = "The policy is not valid: aws:SourceArn and aws:SourceAccount can be used only in bucket \
            policies, queue policies and topic policies.";
        return Err(IdentityError::MalformedPolicy(reason.into()).into());
    }
    Ok(policy)
}

/// Checks the combined size of policies. Whitespace does not count towards the limit, and is stripped if the policies
/// would otherwise be too large.
///
/// # Errors
/// Fails with `LimitExceeded`, which reports `quota_name`.
pub(super) fn minify_and_check_size<'d>(
    documents: impl IntoIterator<Item = &'d mut String>,
    quota_name: &'static str,
    max: usize,
) -> Result<(), OpError> {
    let mut documents: Vec<&mut String> = documents.into_iter().collect();
    let is_too_large =
        |documents: &[&mut String]| documents.iter().map(|text| text.chars().count()).sum::<usize>() > max;
    if is_too_large(&documents) {
        documents.iter_mut().for_each(|text| **text = strip_whitespace(text));
    }
    if is_too_large(&documents) { Err(IdentityError::LimitExceeded { quota: quota_name, max }.into()) } else { Ok(()) }
}

/// Removes the whitespace between the tokens of a JSON document.
fn strip_whitespace(document: &str) -> String {
    let mut in_string = false;
    let mut is_escaped = false;
    let should_keep = |character: &char| {
        if *character == '"' && !is_escaped {
            in_string = !in_string;
        }
        is_escaped = in_string && *character == '\\' && !is_escaped;
        in_string || !character.is_ascii_whitespace()
    };

    document.chars().filter(should_keep).collect()
}

impl IdentityEdit<'_> {
    /// Adds or replaces an inline policy of a user, a group or a role.
    ///
    /// # Errors
    /// Fails with `NoSuchEntity`, `MalformedPolicy` or `LimitExceeded`.
    pub fn put_inline_policy(
        &mut self,
        kind: IdentityKind,
        identity_name: &str,
        name: &str,
        document: &str,
    ) -> Result<(), OpError> {
        check_name("policyName", name, 128)?;
        check_identity_policy(document, self.data_format)?;
        self.update_identity(kind, identity_name, |identity| {
            identity.inline_policies.retain(|existing| existing.name != name);
            identity.inline_policies.push(InlinePolicy { name: name.to_owned(), document: document.to_owned() });
            identity.inline_policies.sort_unstable_by(|a, b| a.name.cmp(&b.name));

            let documents = identity.inline_policies.iter_mut().map(|policy| &mut policy.document);
            minify_and_check_size(
                documents,
                "total characters in the inline policies of a user, group or role",
                INLINE_POLICIES_CHARACTERS_MAX,
            )
        })?;

        self.record_restrictions_if_needed(request_restrictions::for_inline_policy_changed(
            &self.identity(kind, identity_name)?,
            name,
            document,
        ))
    }

    /// # Errors
    /// Fails with `NoSuchEntity` if the identity or the policy does not exist.
    pub fn delete_inline_policy(&mut self, kind: IdentityKind, identity_name: &str, name: &str) -> Result<(), OpError> {
        let was_already_executed = self.was_already_executed;
        self.update_identity(kind, identity_name, |identity| {
            let previous_count = identity.inline_policies.len();
            identity.inline_policies.retain(|existing| existing.name != name);
            if identity.inline_policies.len() == previous_count && !was_already_executed {
                Err(no_such_policy(name))
            } else {
                Ok(())
            }
        })?;
        self.record_restrictions_if_needed(request_restrictions::for_inline_policy_changed(
            &self.identity(kind, identity_name)?,
            name,
            "",
        ))
    }

    /// # Errors
    /// Fails with `NoSuchEntity` if the policy does not exist.
    pub fn managed_policy(&self, name: &str) -> Result<ManagedPolicy, OpError> {
        aws_managed::find_managed_policy(self.view, self.account, name)?.ok_or_else(|| no_such_policy(name))
    }

    /// Like [`Self::managed_policy`], but rejects AWS managed policies, which cannot be changed.
    fn changeable_managed_policy(&self, name: &str) -> Result<ManagedPolicy, OpError> {
        aws_managed::check_changeable(name)?;
        self.managed_policy(name)
    }

    fn put_managed_policy(&mut self, policy: ManagedPolicy) {
        self.changes.push(AccountConfigChange::Policy { name: policy.name.clone(), policy: Some(policy) });
    }

    /// # Errors
    /// Fails with `AlreadyExists`, `MalformedPolicy`, `LimitExceeded` or `Invalid`.
    pub fn create_managed_policy(
        &mut self,
        name: &str,
        path: &str,
        (description, tags): (Option<String>, Tags),
        mut document: String,
    ) -> Result<ManagedPolicy, OpError> {
        check_name("policyName", name, 128)?;
        check_path(path)?;
        check_tags(&Tags::new(), &tags)?;
        minify_and_check_managed_policy(&mut document, self.data_format)?;

        let existing = self.view.managed_policy(self.account, name)?;
        self.check_absent_unless_retry(existing.as_ref(), || format!("policy with name {name}"))?;
        if let Some(policy) = existing {
            return Ok(policy);
        }

        if self.view.managed_policies(self.account)?.len() >= MANAGED_POLICIES_MAX {
            let quota = "PoliciesPerAccount";
            return Err(IdentityError::LimitExceeded { quota, max: MANAGED_POLICIES_MAX }.into());
        }

        let policy = ManagedPolicy {
            name: name.to_owned(),
            id: self.new_id("ANPA"),
            path: path.to_owned(),
            description,
            tags,
            created_at: self.now,
            updated_at: self.now,
            versions: vec![PolicyVersion { number: 1, document, created_at: self.now }],
            default_version: 1,
            last_version_number: 1,
        };

        self.put_managed_policy(policy.clone());
        Ok(policy)
    }

    /// Changes the tags of a managed policy.
    ///
    /// # Errors
    /// Fails with `NoSuchEntity`, `LimitExceeded` or `Invalid`.
    pub fn change_managed_policy_tags(&mut self, name: &str, change: impl FnOnce(&mut Tags)) -> Result<(), OpError> {
        let mut policy = self.changeable_managed_policy(name)?;
        let previous_tags = policy.tags.clone();
        change(&mut policy.tags);
        check_tags(&previous_tags, &policy.tags)?;
        self.put_managed_policy(policy);
        Ok(())
    }

    /// Adds a version to a managed policy.
    ///
    /// # Errors
    /// Fails with `NoSuchEntity`, `MalformedPolicy` or `LimitExceeded`.
    pub fn add_policy_version(
        &mut self,
        name: &str,
        mut document: String,
        is_default: bool,
    ) -> Result<(ManagedPolicy, u32), OpError> {
        minify_and_check_managed_policy(&mut document, self.data_format)?;
        let mut policy = self.changeable_managed_policy(name)?;
        if self.was_already_executed {
            let last_version = policy.last_version_number;
            return Ok((policy, last_version));
        }

        if policy.versions.len() >= POLICY_VERSIONS_MAX {
            return Err(IdentityError::LimitExceeded { quota: "VersionsPerPolicy", max: POLICY_VERSIONS_MAX }.into());
        }

        policy.last_version_number += 1;
        policy.updated_at = self.now;
        policy.versions.push(PolicyVersion { number: policy.last_version_number, document, created_at: self.now });
        if is_default {
            policy.default_version = policy.last_version_number;
        }

        self.put_managed_policy(policy.clone());
        let last_version = policy.last_version_number;
        Ok((policy, last_version))
    }

    /// Replaces all versions of a managed policy with a new one.
    ///
    /// # Errors
    /// Fails with `NoSuchEntity`, `MalformedPolicy` or `LimitExceeded`.
    pub fn replace_managed_policy(&mut self, name: &str, mut document: String) -> Result<(), OpError> {
        minify_and_check_managed_policy(&mut document, self.data_format)?;
        let mut policy = self.changeable_managed_policy(name)?;
        policy.last_version_number += 1;
        policy.default_version = policy.last_version_number;
        policy.updated_at = self.now;
        policy.versions = vec![PolicyVersion { number: policy.default_version, document, created_at: self.now }];
        self.put_managed_policy(policy);
        Ok(())
    }

    /// Sets the default version of a managed policy.
    ///
    /// # Errors
    /// Fails with `NoSuchEntity` if the policy or the version does not exist.
    pub fn set_default_policy_version(&mut self, name: &str, number: u32) -> Result<(), OpError> {
        let policy = self.changeable_managed_policy(name)?;
        if policy.versions.iter().all(|version| version.number != number) {
            return Err(no_such_version(number));
        }
        self.put_managed_policy(ManagedPolicy { default_version: number, updated_at: self.now, ..policy });
        Ok(())
    }

    /// # Errors
    /// Fails with `NoSuchEntity`, or with `DeleteConflict` for the default version.
    pub fn delete_policy_version(&mut self, name: &str, number: u32) -> Result<(), OpError> {
        let mut policy = self.changeable_managed_policy(name)?;
        if policy.default_version == number {
            return Err(IdentityError::DeleteConflict("make another version the default").into());
        }

        let previous_count = policy.versions.len();
        policy.versions.retain(|version| version.number != number);
        if policy.versions.len() == previous_count && !self.was_already_executed {
            return Err(no_such_version(number));
        }

        self.put_managed_policy(policy);
        Ok(())
    }

    /// Deletes a managed policy that is not attached to any identity.
    ///
    /// # Errors
    /// Fails with `NoSuchEntity` or `DeleteConflict`.
    pub fn delete_managed_policy(&mut self, name: &str) -> Result<(), OpError> {
        let policy = match self.changeable_managed_policy(name) {
            Err(_) if self.was_already_executed => return Ok(()),
            policy => policy?,
        };

        if !self.attached_identities(name)?.is_empty() {
            return Err(IdentityError::DeleteConflict("detach the policy from all entities").into());
        }
        if policy.versions.len() > 1 {
            return Err(IdentityError::DeleteConflict("delete all non-default versions of the policy").into());
        }

        self.changes.push(AccountConfigChange::Policy { name: name.to_owned(), policy: None });
        Ok(())
    }

    /// Returns the users, groups and roles to which a managed policy is attached.
    ///
    /// # Errors
    /// Fails if the index cannot be read.
    pub fn attached_identities(&self, policy_name: &str) -> Result<Vec<(IdentityKind, Identity)>, OpError> {
        let mut holders = Vec::new();
        for kind in [IdentityKind::User, IdentityKind::Group, IdentityKind::Role] {
            let identities = self.view.identities(self.account, kind)?.into_iter();
            let has_policy = |identity: &Identity| {
                identity.attached_policies.iter().any(|name| name.eq_ignore_ascii_case(policy_name))
            };
            holders.extend(identities.filter(has_policy).map(|identity| (kind, identity)));
        }
        Ok(holders)
    }

    /// Returns the number of attachments of each managed policy, keyed by its lowercase name.
    ///
    /// # Errors
    /// Fails if the index cannot be read.
    pub fn attachment_counts(&self) -> Result<HashMap<String, usize>, OpError> {
        let mut counts = HashMap::new();
        for kind in [IdentityKind::User, IdentityKind::Group, IdentityKind::Role] {
            for name in
                self.view.identities(self.account, kind)?.into_iter().flat_map(|identity| identity.attached_policies)
            {
                *counts.entry(name.to_ascii_lowercase()).or_default() += 1;
            }
        }
        Ok(counts)
    }

    /// Attaches a managed policy to an identity, or detaches it.
    ///
    /// # Errors
    /// Fails with `NoSuchEntity` or `LimitExceeded`.
    pub fn set_policy_attached(
        &mut self,
        kind: IdentityKind,
        identity_name: &str,
        policy_name: &str,
        is_attached: bool,
    ) -> Result<(), OpError> {
        let ManagedPolicy { name, .. } = self.managed_policy(policy_name)?;
        let was_already_executed = self.was_already_executed;
        let result = self.update_identity(kind, identity_name, |identity| {
            let previous_count = identity.attached_policies.len();
            identity.attached_policies.retain(|existing| !existing.eq_ignore_ascii_case(&name));
            if is_attached {
                identity.attached_policies.push(name);
            } else if identity.attached_policies.len() == previous_count && !was_already_executed {
                return Err(no_such_policy(policy_name));
            }

            if identity.attached_policies.len() > ATTACHED_POLICIES_MAX {
                let quota = "PoliciesPerIdentity";
                return Err(IdentityError::LimitExceeded { quota, max: ATTACHED_POLICIES_MAX }.into());
            }
            Ok(())
        });

        result.map(drop)
    }
}

fn minify_and_check_managed_policy(document: &mut String, data_format: u8) -> Result<(), OpError> {
    minify_and_check_size([&mut *document], "PolicySize", MANAGED_POLICY_CHARACTERS_MAX)?;
    check_identity_policy(document, data_format)
}

fn no_such_version(number: u32) -> OpError {
    IdentityError::NoSuchEntity(format!("policy version v{number}")).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whitespace_outside_strings_is_stripped_only_when_over_quota() {
        let with_whitespace = "{\n  \"a \\\" b\": [ 1, \"c\\\\\" ]\n}";
        let without_whitespace = "{\"a \\\" b\":[1,\"c\\\\\"]}";
        for (max, expected) in [
            (with_whitespace.len(), Some(with_whitespace)),
            (without_whitespace.len(), Some(without_whitespace)),
            (without_whitespace.len() - 1, None),
        ] {
            let mut document = with_whitespace.to_owned();
            let fits = minify_and_check_size([&mut document], "PolicySize", max).is_ok();
            assert_eq!(fits.then_some(document.as_str()), expected, "{max}");
        }
    }
}
