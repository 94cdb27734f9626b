//! Policies of users, groups and roles: their own, and managed ones that several can have.

use super::{
    Edit, IdentityError, check_name, check_path, check_tags,
    provided::{self, missing},
};
use crate::{OpError, policies::check_readable};
use bulkhead_cell_index::{
    identity::{Identity, IdentityChange, IdentityKind, ManagedPolicy, NamedPolicy, PolicyVersion},
    restrictions::requests,
    version::Tags,
};
use bulkhead_cell_limits::{
    ATTACHED_POLICIES_MAX, MANAGED_POLICIES_MAX, MANAGED_POLICY_CHARACTERS_MAX, OWN_POLICIES_CHARACTERS_MAX,
    POLICY_VERSIONS_MAX,
};
use bulkhead_policy::Policy;
use std::collections::HashMap;

/// # Errors
/// `MalformedPolicy`, and those of [`check_readable`].
pub(super) fn check_document(document: &str, format: u8) -> Result<(), OpError> {
    let wrong = |error: bulkhead_policy::InvalidPolicy| {
        IdentityError::MalformedPolicy(format!("The policy is not valid: {error}."))
    };
    check_readable(&without_log_delivery(Policy::of_identity(document).map_err(wrong)?)?, format)
}

/// Refuses condition keys that have a value only in the policy of a resource. Nodes of older builds could not read them either.
pub(super) fn without_log_delivery(policy: Policy) -> Result<Policy, OpError> {
    if policy.names_log_delivery() {
        let why = "The policy is not valid: aws:SourceArn and aws:SourceAccount can be used only in bucket policies, queue policies and topic policies.";
        return Err(IdentityError::MalformedPolicy(why.into()).into());
    }
    Ok(policy)
}

/// Checks the size of policies together. White space does not count, and is dropped if there is no room for it.
///
/// # Errors
/// `LimitExceeded` for `what`.
pub(super) fn fit<'d>(
    documents: impl IntoIterator<Item = &'d mut String>,
    what: &'static str,
    max: usize,
) -> Result<(), OpError> {
    let mut documents: Vec<&mut String> = documents.into_iter().collect();
    let is_too_large =
        |documents: &[&mut String]| documents.iter().map(|text| text.chars().count()).sum::<usize>() > max;
    if is_too_large(&documents) {
        documents.iter_mut().for_each(|text| **text = without_space(text));
    }
    if is_too_large(&documents) { Err(IdentityError::LimitExceeded { what, max }.into()) } else { Ok(()) }
}

/// A JSON document without the white space between its parts.
fn without_space(document: &str) -> String {
    let mut is_text = false;
    let mut is_escaped = false;
    let is_part = |character: &char| {
        if *character == '"' && !is_escaped {
            is_text = !is_text;
        }
        is_escaped = is_text && *character == '\\' && !is_escaped;
        is_text || !character.is_ascii_whitespace()
    };
    document.chars().filter(is_part).collect()
}

impl Edit<'_> {
    /// Gives a user or a group a policy of its own, or replaces it.
    ///
    /// # Errors
    /// `NoSuchEntity`, `MalformedPolicy`, `LimitExceeded`
    pub fn put_policy(&mut self, kind: IdentityKind, of: &str, name: &str, document: &str) -> Result<(), OpError> {
        check_name("policyName", name, 128)?;
        check_document(document, self.format)?;
        self.change(kind, of, |identity| {
            identity.policies.retain(|known| known.name != name);
            identity.policies.push(NamedPolicy { name: name.to_owned(), document: document.to_owned() });
            identity.policies.sort_unstable_by(|a, b| a.name.cmp(&b.name));
            let documents = identity.policies.iter_mut().map(|policy| &mut policy.document);
            fit(
                documents,
                "total characters in the inline policies of a user, group or role",
                OWN_POLICIES_CHARACTERS_MAX,
            )
        })?;
        self.override_unsent(requests::inline_policy_changed(&self.identity(kind, of)?, name, document))
    }

    /// # Errors
    /// `NoSuchEntity`
    pub fn delete_policy(&mut self, kind: IdentityKind, of: &str, name: &str) -> Result<(), OpError> {
        let is_repeated = self.is_repeated;
        self.change(kind, of, |identity| {
            let count = identity.policies.len();
            identity.policies.retain(|known| known.name != name);
            if identity.policies.len() == count && !is_repeated { Err(missing(name)) } else { Ok(()) }
        })?;
        self.override_unsent(requests::inline_policy_changed(&self.identity(kind, of)?, name, ""))
    }

    /// # Errors
    /// `NoSuchEntity`
    pub fn managed_policy(&self, name: &str) -> Result<ManagedPolicy, OpError> {
        provided::managed_policy(self.view, self.account, name)?.ok_or_else(|| missing(name))
    }

    /// The same to change it.
    fn own_managed_policy(&self, name: &str) -> Result<ManagedPolicy, OpError> {
        provided::check_changeable(name)?;
        self.managed_policy(name)
    }

    fn put_managed(&mut self, policy: ManagedPolicy) {
        self.changes.push(IdentityChange::Policy { name: policy.name.clone(), policy: Some(policy) });
    }

    /// # Errors
    /// `AlreadyExists`, `MalformedPolicy`, `LimitExceeded`, `Invalid`
    pub fn create_managed(
        &mut self,
        name: &str,
        path: &str,
        (description, tags): (Option<String>, Tags),
        mut document: String,
    ) -> Result<ManagedPolicy, OpError> {
        check_name("policyName", name, 128)?;
        check_path(path)?;
        check_tags(&Tags::new(), &tags)?;
        check_managed(&mut document, self.format)?;
        let found = self.view.managed_policy(self.account, name)?;
        self.check_new(found.as_ref(), || format!("policy with name {name}"))?;
        if let Some(policy) = found {
            return Ok(policy);
        }
        if self.view.managed_policies(self.account)?.len() >= MANAGED_POLICIES_MAX {
            let what = "PoliciesPerAccount";
            return Err(IdentityError::LimitExceeded { what, max: MANAGED_POLICIES_MAX }.into());
        }
        let policy = ManagedPolicy {
            name: name.to_owned(),
            id: self.new_id("ANPA"),
            path: path.to_owned(),
            description,
            tags,
            created: self.time,
            updated: self.time,
            versions: vec![PolicyVersion { number: 1, document, created: self.time }],
            default: 1,
            last: 1,
        };
        self.put_managed(policy.clone());
        Ok(policy)
    }

    /// Changes the tags of a managed policy.
    ///
    /// # Errors
    /// `NoSuchEntity`, `LimitExceeded`, `Invalid`
    pub fn tag_managed(&mut self, name: &str, change: impl FnOnce(&mut Tags)) -> Result<(), OpError> {
        let mut policy = self.own_managed_policy(name)?;
        let before = policy.tags.clone();
        change(&mut policy.tags);
        check_tags(&before, &policy.tags)?;
        self.put_managed(policy);
        Ok(())
    }

    /// Adds a version to a managed policy.
    ///
    /// # Errors
    /// `NoSuchEntity`, `MalformedPolicy`, `LimitExceeded`
    pub fn add_version(
        &mut self,
        name: &str,
        mut document: String,
        is_default: bool,
    ) -> Result<(ManagedPolicy, u32), OpError> {
        check_managed(&mut document, self.format)?;
        let mut policy = self.own_managed_policy(name)?;
        if self.is_repeated {
            let last = policy.last;
            return Ok((policy, last));
        }
        if policy.versions.len() >= POLICY_VERSIONS_MAX {
            return Err(IdentityError::LimitExceeded { what: "VersionsPerPolicy", max: POLICY_VERSIONS_MAX }.into());
        }
        policy.last += 1;
        policy.updated = self.time;
        policy.versions.push(PolicyVersion { number: policy.last, document, created: self.time });
        if is_default {
            policy.default = policy.last;
        }
        self.put_managed(policy.clone());
        let last = policy.last;
        Ok((policy, last))
    }

    /// Makes a version the one that counts.
    ///
    /// # Errors
    /// `NoSuchEntity`
    pub fn set_default(&mut self, name: &str, number: u32) -> Result<(), OpError> {
        let policy = self.own_managed_policy(name)?;
        if policy.versions.iter().all(|version| version.number != number) {
            return Err(no_version(number));
        }
        self.put_managed(ManagedPolicy { default: number, updated: self.time, ..policy });
        Ok(())
    }

    /// # Errors
    /// `NoSuchEntity`, `DeleteConflict` for the version that counts
    pub fn delete_version(&mut self, name: &str, number: u32) -> Result<(), OpError> {
        let mut policy = self.own_managed_policy(name)?;
        if policy.default == number {
            return Err(IdentityError::DeleteConflict("make another version the default").into());
        }
        let count = policy.versions.len();
        policy.versions.retain(|version| version.number != number);
        if policy.versions.len() == count && !self.is_repeated {
            return Err(no_version(number));
        }
        self.put_managed(policy);
        Ok(())
    }

    /// Deletes a managed policy that nobody has.
    ///
    /// # Errors
    /// `NoSuchEntity`, `DeleteConflict`
    pub fn delete_managed(&mut self, name: &str) -> Result<(), OpError> {
        let policy = match self.own_managed_policy(name) {
            Err(_) if self.is_repeated => return Ok(()),
            policy => policy?,
        };
        if !self.holders(name)?.is_empty() {
            return Err(IdentityError::DeleteConflict("detach the policy from all entities").into());
        }
        if policy.versions.len() > 1 {
            return Err(IdentityError::DeleteConflict("delete all non-default versions of the policy").into());
        }
        self.changes.push(IdentityChange::Policy { name: name.to_owned(), policy: None });
        Ok(())
    }

    /// The users and groups that have a managed policy.
    ///
    /// # Errors
    /// When the index cannot be read.
    pub fn holders(&self, policy: &str) -> Result<Vec<(IdentityKind, Identity)>, OpError> {
        let mut holders = Vec::new();
        for kind in [IdentityKind::User, IdentityKind::Group, IdentityKind::Role] {
            let all = self.view.identities(self.account, kind)?.into_iter();
            let has = |identity: &Identity| identity.attached.iter().any(|name| name.eq_ignore_ascii_case(policy));
            holders.extend(all.filter(has).map(|identity| (kind, identity)));
        }
        Ok(holders)
    }

    /// How many users and groups have each managed policy, by its name in lower case.
    ///
    /// # Errors
    /// When the index cannot be read.
    pub fn holder_counts(&self) -> Result<HashMap<String, usize>, OpError> {
        let mut counts = HashMap::new();
        for kind in [IdentityKind::User, IdentityKind::Group, IdentityKind::Role] {
            for name in self.view.identities(self.account, kind)?.into_iter().flat_map(|identity| identity.attached) {
                *counts.entry(name.to_ascii_lowercase()).or_default() += 1;
            }
        }
        Ok(counts)
    }

    /// Gives a user or a group a managed policy, or takes it away.
    ///
    /// # Errors
    /// `NoSuchEntity`, `LimitExceeded`
    pub fn attach(&mut self, kind: IdentityKind, of: &str, policy: &str, is_attached: bool) -> Result<(), OpError> {
        let ManagedPolicy { name, versions, .. } = self.managed_policy(policy)?;
        // Nodes of older builds would ignore an AWS managed policy that they do not have.
        if is_attached && super::provided::is_provided(&name) {
            versions.iter().try_for_each(|version| check_document(&version.document, self.format))?;
        }
        let is_repeated = self.is_repeated;
        let changed = self.change(kind, of, |identity| {
            let count = identity.attached.len();
            identity.attached.retain(|known| !known.eq_ignore_ascii_case(&name));
            if is_attached {
                identity.attached.push(name);
            } else if identity.attached.len() == count && !is_repeated {
                return Err(missing(policy));
            }
            if identity.attached.len() > ATTACHED_POLICIES_MAX {
                let what = "PoliciesPerIdentity";
                return Err(IdentityError::LimitExceeded { what, max: ATTACHED_POLICIES_MAX }.into());
            }
            Ok(())
        });
        changed.map(drop)
    }
}

fn check_managed(document: &mut String, format: u8) -> Result<(), OpError> {
    fit([&mut *document], "PolicySize", MANAGED_POLICY_CHARACTERS_MAX)?;
    check_document(document, format)
}

fn no_version(number: u32) -> OpError {
    IdentityError::NoSuchEntity(format!("policy version v{number}")).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn white_space_counts_only_in_texts_and_is_kept_where_there_is_room() {
        let spaced = "{\n  \"a \\\" b\": [ 1, \"c\\\\\" ]\n}";
        let short = "{\"a \\\" b\":[1,\"c\\\\\"]}";
        for (max, expected) in [(spaced.len(), Some(spaced)), (short.len(), Some(short)), (short.len() - 1, None)] {
            let mut document = spaced.to_owned();
            let fits = fit([&mut document], "PolicySize", max).is_ok();
            assert_eq!(fits.then_some(document.as_str()), expected, "{max}");
        }
    }

    #[test]
    fn a_policy_with_a_new_condition_key_waits_for_the_upgrade() {
        for rest in
            [r#""*","Condition":{"Null":{"aws:TokenIssueTime":"true"}}"#, r#""arn:aws:s3:::b/${aws:PrincipalTag/a}""#]
        {
            let policy =
                format!(r#"{{"Version":"2012-10-17","Statement":{{"Effect":"Deny","Action":"*","Resource":{rest}}}}}"#);
            assert!(matches!(check_document(&policy, 13), Err(OpError::NotUpgraded(_))));
            assert!(check_document(&policy, 14).is_ok());
        }
    }

    #[test]
    fn a_policy_that_names_kms_waits_for_the_upgrade() {
        let allowing = |action| format!(r#"{{"Statement":{{"Effect":"Allow","Action":"{action}","Resource":"*"}}}}"#);
        assert!(matches!(check_document(&allowing("s3:ReplicateDelete"), 12), Err(OpError::NotUpgraded(_))));
        assert!(check_document(&allowing("s3:Replicate*"), 12).is_ok());
        assert!(matches!(check_document(&allowing("kms:Decrypt"), 9), Err(OpError::NotUpgraded(_))));
        assert!(check_document(&allowing("kms:Decrypt"), 10).is_ok() && check_document(&allowing("*"), 9).is_ok());
    }
}
