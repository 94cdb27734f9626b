//! Decides what a pass makes of each identity: the source's value if that has changed since the last pass, and
//! otherwise the present one.
//!
//! Users and keys that the source no longer has are disabled rather than deleted, because deleting a key revokes its
//! secret for good. A pass enables only what a pass has disabled.

use super::{
    items::{self, key_subject, policy_subject},
    state::{Identity, Key, Kind, State},
};
use bulkhead_model::{
    AccessKeyId,
    api::declarations::{Decision, Merge, digest},
};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// A difference from the source that a pass leaves as it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct KeptChange {
    pub subject: String,
    pub description: String,
    /// Whether it is certain to allow no more than the source.
    pub allows_no_more: bool,
}

/// The secret that a key has in the source.
pub struct Secret {
    pub digest: String,
    pub state: SecretState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SecretState {
    /// The key has it here too.
    Current,
    Unused,
    /// Somebody has taken it out of use here.
    Revoked,
}

pub struct Merger<'a> {
    merge: &'a mut Merge,
    current: &'a State,
    target: State,
    kept: Vec<KeptChange>,
}

impl<'a> Merger<'a> {
    /// Returns the state that the account should get, and its differences from `source`. `secrets` has an entry for
    /// each key of `source`.
    pub fn run(
        merge: &'a mut Merge,
        current: &'a State,
        source: &State,
        secrets: &BTreeMap<AccessKeyId, Secret>,
    ) -> (State, Vec<KeptChange>) {
        let mut merger = Self { merge, current, target: State::default(), kept: Vec::new() };

        // Each step must know what the results of the earlier ones refer to.
        merger.merge_identities(Kind::User, source);
        merger.merge_identities(Kind::Group, source);
        merger.merge_policies(source);
        for (id, key) in &source.keys {
            merger.merge_key(id, key, &secrets[id]);
        }
        for (id, key) in current.keys.iter().filter(|(id, _)| !source.keys.contains_key(id)) {
            let subject = key_subject(id);
            merger.merge.settle(&subject, Some(items::EXISTS));
            let is_disabled = merger.merge_status(&subject, Some(key.is_disabled), None, false);
            merger.target.keys.insert(id.clone(), Key { is_disabled, ..key.clone() });
        }
        (merger.target, merger.kept)
    }

    fn keep(&mut self, subject: &str, description: impl Into<String>, allows_no_more: bool) {
        self.kept.push(KeptChange { subject: subject.to_owned(), description: description.into(), allows_no_more });
    }

    /// Whether to create something that the source has and the account lacks. It `is_needed` if a new attachment or
    /// membership refers to it, because that may be a restriction.
    fn should_create(&mut self, subject: &str, value: &str, is_needed: bool, allows_no_more: bool) -> bool {
        if is_needed || self.merge.decide(subject, value, false) == Decision::Apply {
            self.merge.stage(subject, Some(value));
            return true;
        }
        self.keep(subject, "does not exist here", allows_no_more);
        false
    }

    /// Whether to remove something that the account has and the source lacks.
    fn should_remove(&mut self, item: &str) -> bool {
        let should_remove = self.merge.should_overwrite() || items::is_recorded(self.merge, item);
        if should_remove {
            self.merge.stage(item, None);
        }
        should_remove
    }

    fn merge_identities(&mut self, kind: Kind, source: &State) {
        let current = self.current.identities(kind);
        let needed: BTreeSet<_> = self.target.users.values().flat_map(|user| user.groups.clone()).collect();
        for name in current.keys().chain(source.identities(kind).keys()).collect::<BTreeSet<_>>() {
            let subject = kind.subject(name);
            let old = current.get(name);
            let new = source.identities(kind).get(name);
            let is_needed = kind == Kind::Group && needed.contains(name);

            if old.is_none() {
                if !self.should_create(&subject, items::EXISTS, is_needed, kind == Kind::User) {
                    new.into_iter().for_each(|identity| self.settle_links(&subject, identity));
                    continue;
                }
            } else if new.is_some() || kind == Kind::User {
                self.merge.settle(&subject, Some(items::EXISTS));
            } else if !is_needed && self.should_remove(&subject) {
                continue;
            } else {
                self.keep(&subject, "does not exist in the source", false);
            }

            let is_disabled = match (kind, old, new) {
                (Kind::Group, Some(old), None) => old.is_disabled,
                _ => {
                    let [old, new] = [old, new].map(|identity| identity.map(|identity| identity.is_disabled));
                    self.merge_status(&subject, old, new, self.merge.should_overwrite())
                }
            };
            let [old_policies, new_policies] = [old, new].map(|identity| identity.map(|identity| &identity.policies));
            let [old_groups, new_groups] = [old, new].map(|identity| identity.map(|identity| &identity.groups));
            let identity = Identity {
                policies: self.merge_links(&subject, items::POLICY, old_policies, new_policies),
                groups: self.merge_links(&subject, items::GROUP, old_groups, new_groups),
                is_disabled,
            };
            self.target.identities_mut(kind).insert(name.clone(), identity);
        }
    }

    /// Returns whether a user, group or key is disabled after the pass. `here` is `None` if it is being created, and
    /// `in_source` if the source no longer has it. `may_enable` applies even if it was disabled by hand.
    fn merge_status(&mut self, subject: &str, here: Option<bool>, in_source: Option<bool>, may_enable: bool) -> bool {
        let [item, mark] = items::status(subject);
        let is_disabled = here.unwrap_or(false);
        let should_be_disabled = in_source.unwrap_or(true);
        let value = match in_source {
            Some(false) => "enabled",
            Some(true) => "disabled",
            None => "removed",
        };

        let has_mark =
            is_disabled && items::is_recorded(self.merge, &mark) && !self.current.disabled_by_hand.contains(subject);
        let is_due = here.is_none() || self.merge.should_overwrite() || self.merge.has_changed(&item, value);
        if is_disabled != should_be_disabled && is_due && (should_be_disabled || has_mark || may_enable) {
            self.merge.stage(&item, Some(value));
            self.merge.stage(&mark, should_be_disabled.then_some(items::EXISTS));
            return should_be_disabled;
        }

        self.merge.settle(&item, Some(value));
        if has_mark {
            self.merge.settle(&mark, Some(items::EXISTS));
        }
        if is_disabled && !should_be_disabled {
            self.keep(subject, "is disabled here", true);
        } else if should_be_disabled && !is_disabled {
            self.keep(subject, format!("is enabled here, but {value} in the source"), false);
        }
        is_disabled
    }

    /// Merges the policies or the groups of an identity. `here` is `None` if the identity is being created.
    fn merge_links(
        &mut self,
        subject: &str,
        noun: &str,
        here: Option<&BTreeSet<String>>,
        in_source: Option<&BTreeSet<String>>,
    ) -> BTreeSet<String> {
        let mut links = here.cloned().unwrap_or_default();
        for name in in_source.into_iter().flatten() {
            let item = items::link(subject, noun, name);
            if here.is_none() {
                self.merge.stage(&item, Some(items::EXISTS));
            } else if self.merge.decide(&item, items::EXISTS, links.contains(name)) == Decision::Keep {
                self.keep(subject, format!("has the {noun} {name} only in the source"), false);
                continue;
            }
            links.insert(name.clone());
        }

        for name in here.into_iter().flatten().filter(|name| in_source.is_none_or(|names| !names.contains(*name))) {
            if self.should_remove(&items::link(subject, noun, name)) {
                links.remove(name);
            } else {
                self.keep(subject, format!("has the {noun} {name} only here"), false);
            }
        }
        links
    }

    fn merge_policies(&mut self, source: &State) {
        let current = &self.current.policies;
        let holders = self.target.users.values().chain(self.target.groups.values());
        let attached: BTreeSet<_> = holders.flat_map(|identity| identity.policies.clone()).collect();

        for (name, document) in &source.policies {
            let subject = policy_subject(name);
            let value = digest(document);
            let merged = match current.get(name) {
                None => self.should_create(&subject, &value, attached.contains(name), true).then_some(document),
                Some(old) if self.merge.decide(&subject, &value, old == document) == Decision::Keep => {
                    self.keep(&subject, "has another document here", false);
                    Some(old)
                }
                Some(_) => Some(document),
            };
            self.target.policies.extend(merged.map(|document| (name.clone(), document.clone())));
        }

        for (name, document) in current.iter().filter(|(name, _)| !source.policies.contains_key(*name)) {
            let subject = policy_subject(name);
            if attached.contains(name) || !self.should_remove(&subject) {
                self.keep(&subject, "does not exist in the source", false);
                self.target.policies.insert(name.clone(), document.clone());
            }
        }
    }

    /// Records the links of an identity that stays deleted, in case somebody creates it again by hand.
    fn settle_links(&mut self, subject: &str, identity: &Identity) {
        for (noun, names) in [(items::POLICY, &identity.policies), (items::GROUP, &identity.groups)] {
            names.iter().for_each(|name| self.merge.settle(&items::link(subject, noun, name), Some(items::EXISTS)));
        }
    }

    fn should_create_key(&mut self, subject: &str, key: &Key, secret: &Secret) -> bool {
        if key.request.user.as_ref().is_some_and(|user| !self.target.users.contains_key(user)) {
            // The user has been reported.
            self.merge.settle(subject, Some(items::EXISTS));
            return false;
        }
        if secret.state != SecretState::Revoked {
            return self.should_create(subject, items::EXISTS, false, true);
        }

        // A key that was never imported is created as soon as it has another secret.
        if !self.merge.has_changed(subject, items::EXISTS) {
            self.merge.settle(subject, Some(items::EXISTS));
        }
        self.keep(subject, "does not exist here, and its secret has been revoked", true);
        false
    }

    fn merge_key(&mut self, id: &AccessKeyId, new: &Key, secret: &Secret) {
        let subject = key_subject(id);
        let wanted = &new.request;
        let labels = (wanted.name.clone(), wanted.description.clone());
        let values = [secret.digest.clone(), digest(&wanted.policy), digest(&wanted.expires_at), digest(&labels)];
        let fields = items::key_fields(&subject);

        let Some(old) = self.current.keys.get(id) else {
            if self.should_create_key(&subject, new, secret) {
                fields.iter().zip(&values).for_each(|(item, value)| self.merge.stage(item, Some(value)));
                self.merge_status(&subject, None, Some(new.is_disabled), false);
                self.target.keys.insert(id.clone(), new.clone());
            } else {
                fields.iter().zip(&values).for_each(|(item, value)| self.merge.settle(item, Some(value)));
            }
            return;
        };

        self.merge.settle(&subject, Some(items::EXISTS));
        let [secret_field, policy, expiry, label_field] =
            std::array::from_fn(|index| (&*fields[index], &*values[index]));
        let mut request = old.request.clone();
        if secret.state == SecretState::Revoked {
            self.merge.settle(secret_field.0, Some(secret_field.1));
            self.keep(&subject, "keeps its secret, because the one in the source has been revoked here", true);
        } else if self.should_set(&subject, secret_field, secret.state == SecretState::Current, "secret") {
            request.secret_access_key.clone_from(&wanted.secret_access_key);
        }
        if self.should_set(&subject, policy, request.policy == wanted.policy, "policy") {
            request.policy.clone_from(&wanted.policy);
        }
        if self.should_set(&subject, expiry, request.expires_at == wanted.expires_at, "expiry time") {
            request.expires_at = wanted.expires_at;
        }

        let has_labels = request.name == wanted.name && request.description == wanted.description;
        match self.merge.decide(label_field.0, label_field.1, has_labels) {
            Decision::Matches => {}
            Decision::Apply => (request.name, request.description) = labels,
            Decision::Keep => self.keep(&subject, "has another name or description here", true),
        }

        let is_disabled = self.merge_status(&subject, Some(old.is_disabled), Some(new.is_disabled), false);
        self.target.keys.insert(id.clone(), Key { request, is_disabled });
    }

    fn should_set(&mut self, subject: &str, (item, value): (&str, &str), is_current: bool, noun: &str) -> bool {
        let decision = self.merge.decide(item, value, is_current);
        if decision == Decision::Keep {
            self.keep(subject, format!("has another {noun} here"), false);
        }
        decision == Decision::Apply
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::api::declarations::AppliedItems;

    /// An account's identities and the record of its import.
    struct Account {
        state: State,
        record: AppliedItems,
    }

    impl Account {
        fn imported_from(source: &State) -> Self {
            let record = AppliedItems { is_known: true, is_writable: true, items: BTreeMap::new() };
            let mut account = Self { state: State::default(), record };
            account.pass(source, false);
            account
        }

        /// Returns the number of kept changes.
        fn pass(&mut self, source: &State, should_overwrite: bool) -> usize {
            let mut merge = Merge::new(self.record.clone(), should_overwrite);
            let (target, kept) = Merger::run(&mut merge, &self.state, source, &BTreeMap::new());

            let staged = merge.take_staged();
            for (item, value) in items::settled_updates(&mut merge, &staged).into_iter().chain(staged) {
                match value {
                    Some(value) => self.record.items.insert(item, value),
                    None => self.record.items.remove(&item),
                };
            }
            self.record.is_known = true;
            self.state = target;
            kept.len()
        }
    }

    fn state(users: &[(&str, &[&str], bool)]) -> State {
        let mut state = State::default();
        for (name, policies, is_disabled) in users {
            let policies: BTreeSet<_> = policies.iter().map(|policy| (*policy).to_owned()).collect();
            state.policies.extend(policies.iter().map(|policy| (policy.clone(), "document".to_owned())));
            let user = Identity { policies, is_disabled: *is_disabled, ..Identity::default() };
            state.users.insert((*name).to_owned(), user);
        }
        state
    }

    #[test]
    fn user_who_was_disabled_by_hand_is_not_enabled_by_the_source() {
        let [enabled, disabled] = [false, true].map(|is_disabled| state(&[("bob", &[], is_disabled)]));
        let mut account = Account::imported_from(&enabled);

        account.pass(&State::default(), false);
        assert_eq!(account.state, disabled);
        account.pass(&enabled, false);
        assert_eq!(account.state, enabled);

        account.state = disabled.clone();
        for source in [&enabled, &disabled, &State::default(), &enabled] {
            account.pass(source, false);
            assert_eq!(account.state, disabled);
        }
        account.pass(&enabled, true);
        assert_eq!(account.state, enabled);
    }

    #[test]
    fn deleted_policy_returns_only_for_a_new_holder() {
        let source = state(&[("bob", &["deny"], false)]);
        let mut account = Account::imported_from(&source);
        account.state = state(&[("bob", &[], false)]);
        assert_eq!(account.pass(&source, false), 2);
        assert!(account.state.policies.is_empty());

        account.pass(&state(&[("bob", &["deny"], false), ("eve", &["deny"], false)]), false);
        assert_eq!(account.state, state(&[("bob", &[], false), ("eve", &["deny"], false)]));
    }

    #[test]
    fn without_a_record_only_later_changes_of_the_source_are_applied() {
        let before = state(&[("bob", &["old"], true), ("gone", &[], false)]);
        let mut account = Account { state: before.clone(), record: AppliedItems::default() };

        let source = state(&[("bob", &["new"], false), ("deleted", &[], false)]);
        for _ in 0..2 {
            assert_eq!(account.pass(&source, false), 7);
            assert_eq!(account.state, before);
        }

        account.pass(&state(&[("bob", &["new"], false), ("deleted", &[], false), ("later", &[], false)]), false);
        assert_eq!(Vec::from_iter(account.state.users.keys()), ["bob", "gone", "later"]);
    }
}
