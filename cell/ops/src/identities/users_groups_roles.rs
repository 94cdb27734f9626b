//! Creates, changes and deletes IAM users, groups and roles, and group memberships.

use super::{
    IdentityEdit, IdentityError, check_name, check_path, check_tags, describe_identity, policies::minify_and_check_size,
};
use crate::{
    OpError,
    principals::{self, PolicyRenderer, malformed_policy_error},
    upgrade::check_supported_by_data_format,
};
use bulkhead_cell_index::{
    identity::{AccountConfigChange, Identity, IdentityKind, Role, UserAccessKey},
    restrictions,
    version::Tags,
};
use bulkhead_cell_limits::{
    GROUPS_MAX, GROUPS_PER_USER_MAX, ROLE_SESSION_SECONDS_MIN, ROLES_MAX, SESSION_SECONDS_MAX,
    TRUST_POLICY_CHARACTERS_MAX, USERS_MAX,
};
use bulkhead_policy::Policy;

impl IdentityEdit<'_> {
    /// # Errors
    /// Fails with `NoSuchEntity` if the identity does not exist.
    pub fn identity(&self, kind: IdentityKind, name: &str) -> Result<Identity, OpError> {
        let existing = self.view.identity(self.account, kind, name)?;
        Ok(existing.ok_or_else(|| IdentityError::NoSuchEntity(describe_identity(kind, name)))?)
    }

    /// Creates a user or a group without any permissions.
    ///
    /// # Errors
    /// Fails with `AlreadyExists`, `LimitExceeded` or `Invalid`.
    pub fn create_identity(
        &mut self,
        kind: IdentityKind,
        name: &str,
        path: &str,
        tags: Tags,
    ) -> Result<Identity, OpError> {
        self.create_identity_or_role(kind, name, path, tags, None)
    }

    /// Creates a role without any permissions.
    ///
    /// # Errors
    /// Fails with `AlreadyExists`, `LimitExceeded`, `Invalid` or `MalformedPolicy`.
    pub fn create_role(&mut self, name: &str, path: &str, tags: Tags, role: Role) -> Result<Identity, OpError> {
        check_session_duration(&role)?;
        let role = Role { trust_policy: self.prepare_trust_policy(&role.trust_policy, "")?, ..role };
        self.create_identity_or_role(IdentityKind::Role, name, path, tags, Some(role))
    }

    fn create_identity_or_role(
        &mut self,
        kind: IdentityKind,
        name: &str,
        path: &str,
        tags: Tags,
        role: Option<Role>,
    ) -> Result<Identity, OpError> {
        let (id_prefix, max, quota_name) = match kind {
            IdentityKind::User => ("AIDA", USERS_MAX, "UsersPerAccount"),
            IdentityKind::Group => ("AGPA", GROUPS_MAX, "GroupsPerAccount"),
            IdentityKind::Role => ("AROA", ROLES_MAX, "RolesPerAccount"),
        };

        check_identity_name(kind, name)?;
        check_path(path)?;
        check_tags(&Tags::new(), &tags)?;

        let existing = self.view.identity(self.account, kind, name)?;
        self.check_absent_unless_retry(existing.as_ref(), || describe_identity(kind, name))?;
        if let Some(identity) = existing {
            return Ok(identity);
        }
        if self.view.identities(self.account, kind)?.len() >= max {
            return Err(IdentityError::LimitExceeded { quota: quota_name, max }.into());
        }

        let identity = Identity {
            path: path.to_owned(),
            tags,
            role,
            ..Identity::new(name.to_owned(), self.new_id(id_prefix), self.now)
        };

        self.put_identity(kind, identity.clone());
        Ok(identity)
    }

    /// Changes a user, a group or a role, and returns it.
    ///
    /// # Errors
    /// Fails with `NoSuchEntity` or with the error of `change`.
    pub fn update_identity(
        &mut self,
        kind: IdentityKind,
        name: &str,
        change: impl FnOnce(&mut Identity) -> Result<(), OpError>,
    ) -> Result<Identity, OpError> {
        let previous = self.identity(kind, name)?;
        let mut identity = previous.clone();
        change(&mut identity)?;
        check_tags(&previous.tags, &identity.tags)?;
        if identity != previous || restrictions::has_ever_lost_changes(self.view.reader(), self.account)? {
            self.put_identity(kind, identity.clone());
        }
        Ok(identity)
    }

    /// Changes the role-specific settings of a role.
    ///
    /// # Errors
    /// Fails with `NoSuchEntity` or `Invalid`.
    pub fn change_role(&mut self, name: &str, change: impl FnOnce(&mut Role)) -> Result<Identity, OpError> {
        self.update_identity(IdentityKind::Role, name, |identity| {
            if let Some(role) = &mut identity.role {
                change(role);
                check_session_duration(role)?;
            }
            Ok(())
        })
    }

    /// Replaces a role's trust policy.
    ///
    /// # Errors
    /// Fails with `NoSuchEntity`, `MalformedPolicy` or `LimitExceeded`.
    pub fn set_trust_policy(&mut self, role: &str, document: &str) -> Result<(), OpError> {
        let previous_role = self.view.identity(self.account, IdentityKind::Role, role)?.and_then(|role| role.role);
        let trust_policy =
            self.prepare_trust_policy(document, &previous_role.map(|role| role.trust_policy).unwrap_or_default())?;
        self.change_role(role, |role| role.trust_policy = trust_policy).map(drop)
    }

    /// Validates a trust policy and returns the text to store.
    fn prepare_trust_policy(&self, document: &str, previous_document: &str) -> Result<String, OpError> {
        let mut document = document.to_owned();
        minify_and_check_size([&mut document], "ACLSizePerRole", TRUST_POLICY_CHARACTERS_MAX)?;
        let mut policy = Policy::for_role_trust(&document).map_err(malformed_policy_error)?;
        if !policy.uses_replication() {
            policy = super::policies::reject_source_condition_keys(policy)?;
        }
        check_supported_by_data_format(&policy, self.data_format)?;
        principals::to_stored_form(self.view, &policy, previous_document, self.remote_principal_ids)
    }

    /// Converts the trust policies of these roles from their stored form to the form that clients see.
    ///
    /// # Errors
    /// Fails if the index cannot be read.
    pub fn render_trust_policies<'i>(
        &self,
        identities: impl IntoIterator<Item = &'i mut Identity>,
    ) -> Result<(), OpError> {
        let mut renderer = PolicyRenderer::new(self.view).with_remote_ids(self.remote_principal_ids);
        for role in identities.into_iter().filter_map(|identity| identity.role.as_mut()) {
            role.trust_policy = renderer.render(&role.trust_policy)?;
        }
        Ok(())
    }

    /// Changes the name or path of a user or a group. Its keys, policies and members are kept.
    ///
    /// # Errors
    /// Fails with `NoSuchEntity`, `AlreadyExists` or `Invalid`.
    pub fn rename(
        &mut self,
        kind: IdentityKind,
        name: &str,
        new_name: Option<&str>,
        new_path: Option<&str>,
    ) -> Result<(), OpError> {
        let changed_name = new_name.filter(|new| !new.eq_ignore_ascii_case(name));
        if self.was_already_executed
            && changed_name.is_some()
            && self.view.identity(self.account, kind, name)?.is_none()
        {
            return Ok(());
        }

        let mut identity = self.identity(kind, name)?;
        if let Some(path) = new_path {
            check_path(path)?;
            identity.path = path.to_owned();
            self.record_restrictions_if_needed(restrictions::request_restrictions::for_value_set(&identity.id, path))?;
        }

        if let Some(new_name) = new_name {
            check_identity_name(kind, new_name)?;
            identity.name = new_name.to_owned();
            identity.tags.retain(|(key, _)| key != restrictions::LOST_NEW_NAME_TAG);
        }

        if let Some(new_name) = changed_name {
            self.check_absent_unless_retry(self.view.identity(self.account, kind, new_name)?.as_ref(), || {
                describe_identity(kind, new_name)
            })?;

            self.changes.push(AccountConfigChange::Identity { kind, name: name.to_owned(), identity: None });
            match kind {
                IdentityKind::User => self.rename_user_in_keys(name, new_name)?,
                IdentityKind::Group => self.rename_group_in_members(name, new_name)?,
                IdentityKind::Role => {}
            }
        }

        self.put_identity(kind, identity);
        Ok(())
    }

    fn rename_user_in_keys(&mut self, name: &str, new_name: &str) -> Result<(), OpError> {
        for (key_id, user_key) in self.user_keys(name)? {
            let credential = self.view.credential(&key_id)?;
            let value =
                credential.map(|credential| (credential, UserAccessKey { user: new_name.to_owned(), ..user_key }));
            self.changes.push(AccountConfigChange::AccessKey { key_id, value });
        }
        Ok(())
    }

    fn rename_group_in_members(&mut self, name: &str, new_name: &str) -> Result<(), OpError> {
        for mut user in self.group_members(name)? {
            user.groups
                .iter_mut()
                .filter(|group| group.eq_ignore_ascii_case(name))
                .for_each(|group| *group = new_name.into());
            self.put_identity(IdentityKind::User, user);
        }
        Ok(())
    }

    /// Deletes a user, a group or a role that has no remaining policies, memberships or keys.
    ///
    /// # Errors
    /// Fails with `NoSuchEntity` or `DeleteConflict`.
    pub fn delete_identity(&mut self, kind: IdentityKind, name: &str) -> Result<(), OpError> {
        if self.was_already_executed && self.view.identity(self.account, kind, name)?.is_none() {
            return Ok(());
        }

        let identity = self.identity(kind, name)?;
        let conflicts = [
            (!identity.inline_policies.is_empty(), "delete policies"),
            (!identity.attached_policies.is_empty(), "detach all policies"),
            (!identity.groups.is_empty(), "remove users from group"),
            (kind == IdentityKind::User && !self.user_keys(name)?.is_empty(), "delete access keys"),
            (kind == IdentityKind::Group && !self.group_members(name)?.is_empty(), "remove users from group"),
        ];

        if let Some((_, required_step)) = conflicts.into_iter().find(|(is_conflict, _)| *is_conflict) {
            return Err(IdentityError::DeleteConflict(required_step).into());
        }

        self.changes.push(AccountConfigChange::Identity { kind, name: name.to_owned(), identity: None });
        Ok(())
    }

    /// Deletes a user together with its keys, policies and memberships.
    ///
    /// # Errors
    /// Fails with `NoSuchEntity`.
    pub fn delete_user_with_keys(&mut self, name: &str) -> Result<(), OpError> {
        if self.was_already_executed {
            return Ok(());
        }

        let name = self.identity(IdentityKind::User, name)?.name;
        for (key_id, _) in self.user_keys(&name)? {
            self.changes.push(AccountConfigChange::AccessKey { key_id, value: None });
        }
        self.changes.push(AccountConfigChange::Identity { kind: IdentityKind::User, name, identity: None });
        Ok(())
    }

    /// Returns the users of a group.
    ///
    /// # Errors
    /// Fails if the index cannot be read.
    pub fn group_members(&self, group: &str) -> Result<Vec<Identity>, OpError> {
        let is_member = |user: &Identity| user.groups.iter().any(|group_name| group_name.eq_ignore_ascii_case(group));
        let users = self.view.identities(self.account, IdentityKind::User)?;
        Ok(users.into_iter().filter(is_member).collect())
    }

    /// Adds a user to a group, or removes it.
    ///
    /// # Errors
    /// Fails with `NoSuchEntity` or `LimitExceeded`.
    pub fn set_group_membership(&mut self, group: &str, user: &str, is_member: bool) -> Result<(), OpError> {
        let Identity { name: group, id: group_id, .. } = self.identity(IdentityKind::Group, group)?;
        let member = self.identity(IdentityKind::User, user)?;
        if !is_member && !member.groups.iter().any(|group_name| group_name.eq_ignore_ascii_case(&group)) {
            self.record_restrictions_if_needed(
                bulkhead_cell_index::restrictions::request_restrictions::for_member_removed(member.id, &group_id),
            )?;
        }

        let result = self.update_identity(IdentityKind::User, user, |user| {
            user.groups.retain(|group_name| !group_name.eq_ignore_ascii_case(&group));
            if is_member {
                user.groups.push(group);
            }
            if user.groups.len() > GROUPS_PER_USER_MAX {
                return Err(IdentityError::LimitExceeded { quota: "GroupsPerUser", max: GROUPS_PER_USER_MAX }.into());
            }
            Ok(())
        });

        result.map(drop)
    }
}

fn check_identity_name(kind: IdentityKind, name: &str) -> Result<(), OpError> {
    match kind {
        IdentityKind::User => check_name("userName", name, 64),
        IdentityKind::Group => check_name("groupName", name, 128),
        IdentityKind::Role => check_name("roleName", name, 64),
    }
}

/// # Errors
/// Fails with `Invalid` if the role's maximum session duration is out of range.
fn check_session_duration(role: &Role) -> Result<(), OpError> {
    let min = ROLE_SESSION_SECONDS_MIN;
    let max = SESSION_SECONDS_MAX;
    if !(min..=max).contains(&role.session_seconds_max) {
        return Err(IdentityError::Invalid(format!("MaxSessionDuration must be from {min} to {max} seconds.")).into());
    }
    Ok(())
}
