//! Orders the changes from one state of the identities to another, so that no state in between allows more.
//!
//! A user whose access changes is suspended until all changes are made, including those of its keys.

use super::{
    items::{key_subject, policy_subject},
    state::{Identity, Kind, State},
};
use bulkhead_model::{AccessKeyId, api::custom_keys::SetKey};

#[derive(Debug, Clone, PartialEq)]
pub enum Change {
    SetPolicy { name: String, document: String },
    DeletePolicy(String),
    Create(Kind, String),
    DeleteGroup(String),
    SetDisabled(Kind, String, bool),
    SetSuspended(String, bool),
    SetAttached { kind: Kind, name: String, policy: String, is_attached: bool },
    SetMember { user: String, group: String, is_member: bool },
    SetKey(SetKey),
    SetKeyDisabled(AccessKeyId, bool),
}

impl Change {
    pub fn subject(&self) -> String {
        match self {
            Self::SetPolicy { name, .. } | Self::DeletePolicy(name) => policy_subject(name),
            Self::Create(kind, name) | Self::SetDisabled(kind, name, _) | Self::SetAttached { kind, name, .. } => {
                kind.subject(name)
            }
            Self::DeleteGroup(name) => Kind::Group.subject(name),
            Self::SetMember { user, .. } | Self::SetSuspended(user, _) => Kind::User.subject(user),
            Self::SetKey(key) => key.access_key_id.as_ref().map(key_subject).unwrap_or_default(),
            Self::SetKeyDisabled(id, _) => key_subject(id),
        }
    }
}

/// `desired` must have all users and keys of `current`, and each of those keys must keep its user.
pub fn plan(current: &State, desired: &State) -> Vec<Change> {
    let mut changes = Vec::new();
    for (id, key) in &desired.keys {
        if key.is_disabled && current.keys.get(id).is_some_and(|old| !old.is_disabled) {
            changes.push(Change::SetKeyDisabled(id.clone(), true));
        }
    }

    let mut suspended_users = current.suspended_users.clone();
    let mut enabled_users = Vec::new();
    for (name, user) in &desired.users {
        match (current.users.get(name).map(|old| old.is_disabled), user.is_disabled) {
            (Some(false), true) => changes.push(Change::SetDisabled(Kind::User, name.clone(), true)),
            (Some(true), false) => enabled_users.push(Change::SetDisabled(Kind::User, name.clone(), false)),
            (Some(false), false) if access_changes(current, desired, Kind::User, name) => {
                changes.push(Change::SetSuspended(name.clone(), true));
                suspended_users.insert(name.clone());
            }
            _ => {}
        }
    }

    // Remove before adding, because of the limits on numbers, and because a name may only have changed its case.
    remove_unwanted(current, desired, &mut changes);
    add_missing(current, desired, &mut changes);
    set_keys(current, desired, &mut changes);

    changes.extend(enabled_users);
    changes.extend(suspended_users.into_iter().map(|name| Change::SetSuspended(name, false)));
    changes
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
            if new.is_none() && kind == Kind::Group {
                changes.push(Change::DeleteGroup(name.clone()));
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
    // Keys can share a secret, and the cell refuses one that only disabled keys have.
    let (disabled, enabled): (Vec<_>, Vec<_>) = desired.keys.iter().partition(|(_, key)| key.is_disabled);
    for (id, new) in enabled.into_iter().chain(disabled) {
        let old = current.keys.get(id);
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
    use crate::identities::state::Key;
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
            ..State::default()
        }
    }

    #[test]
    fn equal_states_need_no_change() {
        assert_eq!(plan(&state("a", true), &state("a", true)), []);
    }

    #[test]
    fn member_is_suspended_while_the_policy_of_its_group_changes() {
        let suspend = |is_suspended| Change::SetSuspended("bob".into(), is_suspended);
        let set_policy = Change::SetPolicy { name: "p".into(), document: "b".into() };

        assert_eq!(plan(&state("a", false), &state("b", false)), [suspend(true), set_policy, suspend(false)]);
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
    fn keys_are_disabled_first() {
        assert!(matches!(plan(&state("a", false), &state("b", true))[0], Change::SetKeyDisabled(_, true)));
    }
}
