//! Orders the changes from one state of the identities to another, so that no state in between allows more.
//!
//! A user whose access changes is disabled first, and enabled again after all changes, including those of its keys.

use super::state::{Identity, Key, Kind, State};
use bulkhead_model::{AccessKeyId, api::custom_keys::SetKey};
use std::collections::BTreeSet;

#[derive(Debug, Clone, PartialEq)]
pub enum Change {
    SetPolicy { name: String, document: String },
    DeletePolicy(String),
    Create(Kind, String),
    Delete(Kind, String),
    SetDisabled(Kind, String, bool),
    SetAttached { kind: Kind, name: String, policy: String, is_attached: bool },
    SetMember { user: String, group: String, is_member: bool },
    SetKey(SetKey),
    SetKeyDisabled(AccessKeyId, bool),
    DeleteKey(AccessKeyId),
}

impl Change {
    pub fn subject(&self) -> String {
        match self {
            Self::SetPolicy { name, .. } | Self::DeletePolicy(name) => format!("policy {name}"),
            Self::Create(kind, name)
            | Self::Delete(kind, name)
            | Self::SetDisabled(kind, name, _)
            | Self::SetAttached { kind, name, .. } => kind.subject(name),
            Self::SetMember { user, .. } => Kind::User.subject(user),
            Self::SetKey(key) => format!("key {}", key.access_key_id.as_ref().map_or("", AccessKeyId::as_str)),
            Self::SetKeyDisabled(id, _) | Self::DeleteKey(id) => format!("key {id}"),
        }
    }
}

pub fn plan(current: &State, desired: &State) -> Vec<Change> {
    let mut changes = Vec::new();
    for (id, key) in &current.keys {
        match key_of_same_user(desired, id, key) {
            None => changes.push(Change::DeleteKey(id.clone())),
            Some(new) if new.is_disabled && !key.is_disabled => changes.push(Change::SetKeyDisabled(id.clone(), true)),
            Some(_) => {}
        }
    }

    let mut disabled_users = BTreeSet::new();
    for (name, user) in &current.users {
        if user.is_disabled {
            disabled_users.insert(name);
        } else if access_changes(current, desired, Kind::User, name) {
            disabled_users.insert(name);
            changes.push(Change::SetDisabled(Kind::User, name.clone(), true));
        }
    }

    // Remove before adding, because of the limits on numbers, and because a name may only have changed its case.
    remove_unwanted(current, desired, &mut changes);
    add_missing(current, desired, &mut changes);
    set_keys(current, desired, &mut changes);

    let enabled_users = desired.users.iter().filter(|(name, user)| !user.is_disabled && disabled_users.contains(name));
    changes.extend(enabled_users.map(|(name, _)| Change::SetDisabled(Kind::User, name.clone(), false)));
    changes
}

/// A key cannot move to another user, so such a key is deleted and created again.
fn key_of_same_user<'s>(state: &'s State, id: &AccessKeyId, key: &Key) -> Option<&'s Key> {
    state.keys.get(id).filter(|other| other.request.user == key.request.user)
}

fn access_changes(current: &State, desired: &State, kind: Kind, name: &str) -> bool {
    let (Some(old), Some(new)) = (current.identities(kind).get(name), desired.identities(kind).get(name)) else {
        return true;
    };

    old != new
        || old.policies.iter().any(|policy| current.policies.get(policy) != desired.policies.get(policy))
        || old.groups.iter().any(|group| access_changes(current, desired, Kind::Group, group))
}

fn remove_unwanted(current: &State, desired: &State, changes: &mut Vec<Change>) {
    for kind in [Kind::User, Kind::Group] {
        for (name, old) in current.identities(kind) {
            let new = desired.identities(kind).get(name);
            changes.extend(set_links(kind, name, old, new.unwrap_or(&Identity::default()), false));
            if new.is_none() {
                changes.push(Change::Delete(kind, name.clone()));
            }
        }
    }

    let policies = current.policies.keys().filter(|name| !desired.policies.contains_key(*name));
    changes.extend(policies.cloned().map(Change::DeletePolicy));
}

fn add_missing(current: &State, desired: &State, changes: &mut Vec<Change>) {
    for (name, document) in &desired.policies {
        if current.policies.get(name) != Some(document) {
            changes.push(Change::SetPolicy { name: name.clone(), document: document.clone() });
        }
    }

    for kind in [Kind::Group, Kind::User] {
        for (name, new) in desired.identities(kind) {
            let old = current.identities(kind).get(name);
            if old.is_none() {
                changes.push(Change::Create(kind, name.clone()));
            }

            // An existing user is disabled and enabled by `plan`.
            let was_disabled = old.is_some_and(|old| old.is_disabled);
            if new.is_disabled != was_disabled && (kind == Kind::Group || old.is_none()) {
                changes.push(Change::SetDisabled(kind, name.clone(), new.is_disabled));
            }
            changes.extend(set_links(kind, name, new, old.unwrap_or(&Identity::default()), true));
        }
    }
}

/// Adds or removes the policies and groups that `identity` has and `other` lacks.
fn set_links(kind: Kind, name: &str, identity: &Identity, other: &Identity, is_added: bool) -> Vec<Change> {
    let policies = identity.policies.difference(&other.policies).cloned();
    let groups = identity.groups.difference(&other.groups).cloned();

    policies
        .map(|policy| Change::SetAttached { kind, name: name.to_owned(), policy, is_attached: is_added })
        .chain(groups.map(|group| Change::SetMember { user: name.to_owned(), group, is_member: is_added }))
        .collect()
}

fn set_keys(current: &State, desired: &State, changes: &mut Vec<Change>) {
    for (id, new) in &desired.keys {
        let old = key_of_same_user(current, id, new);
        if old.is_none() && new.is_disabled {
            // A new key is always enabled, so it has a generated secret until it is disabled.
            changes.push(Change::SetKey(SetKey { secret_access_key: None, replace: false, ..new.request.clone() }));
            changes.push(Change::SetKeyDisabled(id.clone(), true));
        }
        if old.is_none_or(|old| old.request != new.request) {
            changes.push(Change::SetKey(SetKey { replace: old.is_some() || new.is_disabled, ..new.request.clone() }));
        }
        if old.is_some_and(|old| old.is_disabled) && !new.is_disabled {
            changes.push(Change::SetKeyDisabled(id.clone(), false));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::api::custom_keys::SecretAccessKey;

    /// A user with one key, who has a policy through a group.
    fn state(document: &str, is_key_disabled: bool) -> State {
        let secret_access_key = Some(SecretAccessKey("secret".into()));
        let request = SetKey { user: Some("bob".into()), secret_access_key, ..SetKey::default() };
        State {
            policies: [("p".into(), document.into())].into(),
            groups: [("g".into(), Identity { policies: ["p".into()].into(), ..Identity::default() })].into(),
            users: [("bob".into(), Identity { groups: ["g".into()].into(), ..Identity::default() })].into(),
            keys: [("bob".parse().expect("valid id"), Key { request, is_disabled: is_key_disabled })].into(),
        }
    }

    #[test]
    fn equal_states_need_no_change() {
        assert_eq!(plan(&state("a", true), &state("a", true)), []);
    }

    #[test]
    fn member_is_disabled_while_the_policy_of_its_group_changes() {
        let set_disabled = |is_disabled| Change::SetDisabled(Kind::User, "bob".into(), is_disabled);
        let set_policy = Change::SetPolicy { name: "p".into(), document: "b".into() };

        assert_eq!(plan(&state("a", false), &state("b", false)), [set_disabled(true), set_policy, set_disabled(false)]);
    }

    #[test]
    fn disabled_key_gets_its_secret_last() {
        let changes = plan(&State::default(), &state("a", true));
        let [.., Change::SetKey(first), Change::SetKeyDisabled(_, true), Change::SetKey(last)] = &changes[..] else {
            panic!("{changes:?}")
        };

        assert!(first.secret_access_key.is_none() && last.secret_access_key.is_some());
    }

    #[test]
    fn keys_are_deleted_first() {
        assert!(matches!(plan(&state("a", false), &State::default())[0], Change::DeleteKey(_)));
    }
}
