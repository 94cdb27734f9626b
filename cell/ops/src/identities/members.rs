//! Users, groups and roles.

use super::{Edit, IdentityError, check_name, check_path, check_tags, described, policies::fit};
use crate::{
    OpError,
    policies::check_readable,
    principals::{self, Shown, malformed},
};
use bulkhead_cell_index::{
    identity::{Identity, IdentityChange, IdentityKind, Role, UserKey},
    restrictions,
    version::Tags,
};
use bulkhead_cell_limits::{
    GROUPS_MAX, GROUPS_OF_USER_MAX, ROLE_SESSION_SECONDS_MIN, ROLES_MAX, SESSION_SECONDS_MAX,
    TRUST_POLICY_CHARACTERS_MAX, USERS_MAX,
};
use bulkhead_policy::Policy;

impl Edit<'_> {
    /// # Errors
    /// `NoSuchEntity`
    pub fn identity(&self, kind: IdentityKind, name: &str) -> Result<Identity, OpError> {
        let found = self.view.identity(self.account, kind, name)?;
        Ok(found.ok_or_else(|| IdentityError::NoSuchEntity(described(kind, name)))?)
    }

    /// Creates a user or a group, who may do nothing yet.
    ///
    /// # Errors
    /// `AlreadyExists`, `LimitExceeded`, `Invalid`
    pub fn create(&mut self, kind: IdentityKind, name: &str, path: &str, tags: Tags) -> Result<Identity, OpError> {
        self.create_with(kind, name, path, tags, None)
    }

    /// Creates a role, which may do nothing yet.
    ///
    /// # Errors
    /// `AlreadyExists`, `LimitExceeded`, `Invalid`, `MalformedPolicy`
    pub fn create_role(&mut self, name: &str, path: &str, tags: Tags, role: Role) -> Result<Identity, OpError> {
        check_seconds(&role)?;
        let role = Role { trust: self.trust(&role.trust, "")?, ..role };
        self.create_with(IdentityKind::Role, name, path, tags, Some(role))
    }

    fn create_with(
        &mut self,
        kind: IdentityKind,
        name: &str,
        path: &str,
        tags: Tags,
        role: Option<Role>,
    ) -> Result<Identity, OpError> {
        let (prefix, max, quota) = match kind {
            IdentityKind::User => ("AIDA", USERS_MAX, "UsersPerAccount"),
            IdentityKind::Group => ("AGPA", GROUPS_MAX, "GroupsPerAccount"),
            IdentityKind::Role => ("AROA", ROLES_MAX, "RolesPerAccount"),
        };
        check_name_of(kind, name)?;
        check_path(path)?;
        check_tags(&Tags::new(), &tags)?;
        let found = self.view.identity(self.account, kind, name)?;
        self.check_new(found.as_ref(), || described(kind, name))?;
        if let Some(identity) = found {
            return Ok(identity);
        }
        if self.view.identities(self.account, kind)?.len() >= max {
            return Err(IdentityError::LimitExceeded { what: quota, max }.into());
        }
        let identity = Identity {
            name: name.to_owned(),
            id: self.new_id(prefix),
            path: path.to_owned(),
            created: self.time,
            tags,
            policies: Vec::new(),
            attached: Vec::new(),
            groups: Vec::new(),
            role,
        };
        self.put(kind, identity.clone());
        Ok(identity)
    }

    /// Changes a user, a group or a role, and returns it.
    ///
    /// # Errors
    /// `NoSuchEntity`, and those of `change`.
    pub fn change(
        &mut self,
        kind: IdentityKind,
        name: &str,
        change: impl FnOnce(&mut Identity) -> Result<(), OpError>,
    ) -> Result<Identity, OpError> {
        let before = self.identity(kind, name)?;
        let mut identity = before.clone();
        change(&mut identity)?;
        check_tags(&before.tags, &identity.tags)?;
        if identity != before || restrictions::was_recovered(self.view.reader(), self.account)? {
            self.put(kind, identity.clone());
        }
        Ok(identity)
    }

    /// Changes what only roles have.
    ///
    /// # Errors
    /// `NoSuchEntity`, `Invalid`
    pub fn change_role(&mut self, name: &str, change: impl FnOnce(&mut Role)) -> Result<Identity, OpError> {
        self.change(IdentityKind::Role, name, |identity| {
            if let Some(role) = &mut identity.role {
                change(role);
                check_seconds(role)?;
            }
            Ok(())
        })
    }

    /// Replaces the policy that says who may assume a role.
    ///
    /// # Errors
    /// `NoSuchEntity`, `MalformedPolicy`, `LimitExceeded`
    pub fn change_trust(&mut self, role: &str, document: &str) -> Result<(), OpError> {
        let previous = self.view.identity(self.account, IdentityKind::Role, role)?.and_then(|role| role.role);
        let trust = self.trust(document, &previous.map(|role| role.trust).unwrap_or_default())?;
        self.change_role(role, |role| role.trust = trust).map(drop)
    }

    /// The text to store of such a policy.
    fn trust(&self, document: &str, previous: &str) -> Result<String, OpError> {
        let mut document = document.to_owned();
        fit([&mut document], "ACLSizePerRole", TRUST_POLICY_CHARACTERS_MAX)?;
        let mut policy = Policy::of_trust(&document).map_err(malformed)?;
        if !policy.names_replication() {
            policy = super::policies::without_log_delivery(policy)?;
        }
        check_readable(&policy, self.format)?;
        principals::to_store(self.view, &policy, previous, self.remote_ids)
    }

    /// Replaces these policies of roles by what clients read.
    ///
    /// # Errors
    /// When the index cannot be read.
    pub fn show_trust<'i>(&self, identities: impl IntoIterator<Item = &'i mut Identity>) -> Result<(), OpError> {
        let mut shown = Shown::new(self.view).with_remote(self.remote_ids);
        for role in identities.into_iter().filter_map(|identity| identity.role.as_mut()) {
            role.trust = shown.policy(&role.trust)?;
        }
        Ok(())
    }

    /// Gives a user or a group another name or path. Its keys, policies and members stay.
    ///
    /// # Errors
    /// `NoSuchEntity`, `AlreadyExists`, `Invalid`
    pub fn rename(
        &mut self,
        kind: IdentityKind,
        name: &str,
        new_name: Option<&str>,
        new_path: Option<&str>,
    ) -> Result<(), OpError> {
        let renamed = new_name.filter(|new| !new.eq_ignore_ascii_case(name));
        if self.is_repeated && renamed.is_some() && self.view.identity(self.account, kind, name)?.is_none() {
            return Ok(());
        }
        let mut identity = self.identity(kind, name)?;
        if let Some(path) = new_path {
            check_path(path)?;
            identity.path = path.to_owned();
            self.override_unsent(restrictions::requests::value_set(&identity.id, path))?;
        }
        if let Some(new) = new_name {
            check_name_of(kind, new)?;
            identity.name = new.to_owned();
            identity.tags.retain(|(key, _)| key != restrictions::LATER_NAME);
        }
        if let Some(new) = renamed {
            self.check_new(self.view.identity(self.account, kind, new)?.as_ref(), || described(kind, new))?;
            self.changes.push(IdentityChange::Identity { kind, name: name.to_owned(), identity: None });
            match kind {
                IdentityKind::User => self.rename_in_keys(name, new)?,
                IdentityKind::Group => self.rename_in_members(name, new)?,
                IdentityKind::Role => {}
            }
        }
        self.put(kind, identity);
        Ok(())
    }

    fn rename_in_keys(&mut self, name: &str, new: &str) -> Result<(), OpError> {
        for (key, user_key) in self.keys_of(name)? {
            let credential = self.view.credential(&key)?;
            let value = credential.map(|credential| (credential, UserKey { user: new.to_owned(), ..user_key }));
            self.changes.push(IdentityChange::Key { key, value });
        }
        Ok(())
    }

    fn rename_in_members(&mut self, name: &str, new: &str) -> Result<(), OpError> {
        for mut user in self.members(name)? {
            user.groups
                .iter_mut()
                .filter(|group| group.eq_ignore_ascii_case(name))
                .for_each(|group| *group = new.into());
            self.put(IdentityKind::User, user);
        }
        Ok(())
    }

    /// Deletes a user or a group that has nothing left.
    ///
    /// # Errors
    /// `NoSuchEntity`, `DeleteConflict`
    pub fn delete(&mut self, kind: IdentityKind, name: &str) -> Result<(), OpError> {
        if self.is_repeated && self.view.identity(self.account, kind, name)?.is_none() {
            return Ok(());
        }
        let identity = self.identity(kind, name)?;
        let conflicts = [
            (!identity.policies.is_empty(), "delete policies"),
            (!identity.attached.is_empty(), "detach all policies"),
            (!identity.groups.is_empty(), "remove users from group"),
            (kind == IdentityKind::User && !self.keys_of(name)?.is_empty(), "delete access keys"),
            (kind == IdentityKind::Group && !self.members(name)?.is_empty(), "remove users from group"),
        ];
        if let Some((_, what)) = conflicts.into_iter().find(|(conflicts, _)| *conflicts) {
            return Err(IdentityError::DeleteConflict(what).into());
        }
        self.changes.push(IdentityChange::Identity { kind, name: name.to_owned(), identity: None });
        Ok(())
    }

    /// The users of a group.
    ///
    /// # Errors
    /// When the index cannot be read.
    pub fn members(&self, group: &str) -> Result<Vec<Identity>, OpError> {
        let is_member = |user: &Identity| user.groups.iter().any(|known| known.eq_ignore_ascii_case(group));
        let users = self.view.identities(self.account, IdentityKind::User)?;
        Ok(users.into_iter().filter(is_member).collect())
    }

    /// Adds a user to a group, or removes it.
    ///
    /// # Errors
    /// `NoSuchEntity`, `LimitExceeded`
    pub fn set_member(&mut self, group: &str, user: &str, is_member: bool) -> Result<(), OpError> {
        let Identity { name: group, id: group_id, .. } = self.identity(IdentityKind::Group, group)?;
        let member = self.identity(IdentityKind::User, user)?;
        if !is_member && !member.groups.iter().any(|known| known.eq_ignore_ascii_case(&group)) {
            self.override_unsent(bulkhead_cell_index::restrictions::requests::member_removed(member.id, &group_id))?;
        }

        let changed = self.change(IdentityKind::User, user, |user| {
            user.groups.retain(|known| !known.eq_ignore_ascii_case(&group));
            if is_member {
                user.groups.push(group);
            }
            if user.groups.len() > GROUPS_OF_USER_MAX {
                return Err(IdentityError::LimitExceeded { what: "GroupsPerUser", max: GROUPS_OF_USER_MAX }.into());
            }
            Ok(())
        });
        changed.map(drop)
    }
}

fn check_name_of(kind: IdentityKind, name: &str) -> Result<(), OpError> {
    match kind {
        IdentityKind::User => check_name("userName", name, 64),
        IdentityKind::Group => check_name("groupName", name, 128),
        IdentityKind::Role => check_name("roleName", name, 64),
    }
}

/// # Errors
/// `Invalid`
fn check_seconds(role: &Role) -> Result<(), OpError> {
    let min = ROLE_SESSION_SECONDS_MIN;
    let max = SESSION_SECONDS_MAX;
    if !(min..=max).contains(&role.session_seconds_max) {
        return Err(IdentityError::Invalid(format!("MaxSessionDuration must be from {min} to {max} seconds.")).into());
    }
    Ok(())
}
