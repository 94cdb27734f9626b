//! The grants and denials of users, groups, roles and managed policies.

use super::{Filter, tags};
use crate::{
    history::Rows,
    identity::{Identity, IdentityKind, ManagedPolicy, NamedPolicy},
    keys,
    restrictions::{
        DENIALS_POLICY, ItemKind, LATER_NAME,
        attributes::{self, OF_PRINCIPAL, SESSION_DURATION},
        inherited::{Source, denials_of, source_scopes},
        requests,
        revocations::TRUST,
        statements::{self, Document},
    },
};
use bulkhead_model::{AccountId, restrictions::Subject};
use bulkhead_replica::StoreError;
use std::collections::BTreeSet;

pub const DENY_ALL: &str = r#"{"Action":"*","Effect":"Deny","Resource":"*"}"#;
/// The same for a lost name or path. The spelling differs, so that [`remove_lockout`] removes no other denial.
const LOCKOUT: &str = r#"{"Action":["*"],"Effect":"Deny","Resource":["*"]}"#;
const DENY_OTHER_ACCOUNTS: &str = concat!(
    r#"{"Action":"*","Condition":{"Null":{"aws:ResourceAccount":"false"},"#,
    r#""StringNotEquals":{"aws:ResourceAccount":"ACCOUNT"}},"Effect":"Deny","Resource":"*"}"#
);

impl Filter {
    pub(super) fn identity(
        &mut self,
        rows: &impl Rows,
        account: AccountId,
        kind: ItemKind,
        mut identity: Identity,
    ) -> Result<Identity, StoreError> {
        let id = identity.id.clone();
        if kind == ItemKind::Group {
            self.group_names.insert(id.clone(), identity.name.clone());
        }

        // Its groups and policies may have got new denials after it had left them.
        let mut denied = denials_of(rows, account, &identity)?;
        for scope in source_scopes(rows, account, &identity)? {
            denied.retain(|denial| self.withdraws_all || self.imposed.denials(&scope).all(|added| added != denial));
        }

        let lost_attributes = self.missing_denials(&format!("{id}{OF_PRINCIPAL}"), attributes::of_principal(&identity));
        identity.tags.retain(|_| !self.withdraws_all);
        self.tags(&id, &mut identity.tags);
        for name in lost_attributes.iter().filter_map(|lost| lost.strip_prefix(attributes::NAME)) {
            tags::set(&mut identity.tags, LATER_NAME, name);
        }
        identity.path = self.latest(&id, Some(identity.path.clone())).unwrap_or(identity.path);
        identity.attached.retain(|name| self.keeps(&id, format!("policy {name}")));
        identity.groups = self.memberships(rows, account, &id, identity.groups)?;
        denied.extend(self.missing_sources(rows, account, &mut identity)?);
        self.inline_policies(&id, &mut identity.policies);
        if let Some(role) = &mut identity.role {
            self.required_policy(&format!("{id}{TRUST}"), &mut role.trust);
            let limits =
                self.missing_denials(&format!("{id}{SESSION_DURATION}"), vec![role.session_seconds_max.to_string()]);
            role.session_seconds_max =
                limits.iter().flat_map(|seconds| seconds.parse()).fold(role.session_seconds_max, u32::min);
        }

        // Joining a group or attaching a policy can be a revocation too, and leaving one must not grant access.
        let present = denials_of(rows, account, &identity)?;
        let mut missing: BTreeSet<_> = denied.into_iter().filter(|one| !present.contains(one)).collect();
        let lockout = self.denial_for(account, kind, &lost_attributes);
        missing.extend(lockout.filter(|one| !present.contains(one)));

        // A second instance of a denial must outlast the removal of the first.
        let mut distinct = BTreeSet::new();
        let repeated = present.iter().filter(|one| !distinct.insert(*one)).cloned().collect();
        missing.extend(self.missing_denials(&format!("{id}:repeated"), repeated));
        missing.extend(self.missing_denials(&id, present));
        if !missing.is_empty() {
            let earlier = identity.policies.extract_if(.., |policy| policy.name == DENIALS_POLICY).next();
            let mut document = earlier.map(|policy| policy.document).unwrap_or_default();
            self.statements(&id, &mut document, &Vec::from_iter(missing));
            identity.policies.push(NamedPolicy { name: DENIALS_POLICY.into(), document });
        }
        Ok(identity)
    }

    /// A removed statement leaves nothing behind if the statements that overlapped it are present. Otherwise its
    /// remainder would outlast their removal.
    fn inline_policies(&mut self, id: &str, policies: &mut Vec<NamedPolicy>) {
        let documents: Vec<_> = policies.iter().map(|policy| Document::parse(&policy.document)).collect();
        let present = documents.iter().flat_map(|document| &document.statements).map(statements::canonical).collect();

        for (policy, mut document) in policies.iter_mut().zip(documents) {
            let count = document.statements.len();
            document.statements.retain(|statement| !self.imposed.is_superseded(id, statement, &present));
            if document.statements.len() < count {
                policy.document = document.into_text();
            }
            self.statements(id, &mut policy.document, &[]);

            // Only requests record withdrawals from a single policy.
            let seen = std::mem::take(&mut self.seen);
            self.statements(&requests::inline_scope(id, &policy.name), &mut policy.document, &[]);
            self.seen = seen;
        }
        policies.retain(|policy| !policy.document.is_empty());
    }

    /// Handles the managed policies and groups that an identity lacks. One that has nothing but current
    /// denials is added again. Returns the current denials of all of them.
    fn missing_sources(
        &mut self,
        rows: &impl Rows,
        account: AccountId,
        identity: &mut Identity,
    ) -> Result<Vec<String>, StoreError> {
        let mut denials = Vec::new();
        for (source, names) in [(Source::Policy, &mut identity.attached), (Source::Group, &mut identity.groups)] {
            let scope = source.scope(&identity.id);
            let mut present = Vec::new();
            for name in names.iter() {
                let what = source.reference(rows, account, name)?;
                if source.statements(rows, account, name)?.iter().any(statements::is_denial) {
                    present.push(what);
                } else {
                    // Another cell may add a denial to it.
                    self.seen.insert(Subject::Hint { scope: scope.clone(), what });
                }
            }

            for reference in self.missing_denials(&scope, present) {
                let (name, id) = reference.split_once(' ').unwrap_or((&reference, ""));
                let name = self.group_names.get(id).map_or(name, String::as_str).to_owned();

                // The source may have come back with a denial that it had lost before the identity got it.
                let is_current = |denial: &String| {
                    self.imposed.denials(&identity.id).any(|added| added == denial)
                        || self.is_late && !self.imposed.is_lifted_anywhere(denial)
                };
                let all = source.statements(rows, account, &name)?;
                let current: Vec<_> = all
                    .iter()
                    .filter(|one| statements::is_denial(one))
                    .map(statements::canonical)
                    .filter(is_current)
                    .collect();

                // A later step of a rewind may delete or rename the source.
                let stays = source.origin(rows, account, &name)?.is_some_and(|(id, created)| {
                    let is_renamed = self.imposed.denials(&format!("{id}{OF_PRINCIPAL}")).next().is_some();
                    self.rewound_to.is_none_or(|target| created < target && !is_renamed)
                });
                if stays && !all.is_empty() && current.len() == all.len() && !names.contains(&name) {
                    names.push(name);
                }
                denials.extend(current);
            }
        }
        Ok(denials)
    }

    /// A policy is known by its name, like its attachments, because tools replace a policy in order to edit it.
    pub(super) fn managed_policy(&mut self, scope: &str, policy: &mut ManagedPolicy) {
        let ManagedPolicy { versions, default, path, tags, .. } = policy;
        self.tags(scope, tags);
        if let Some(latest) = self.latest(scope, Some(path.clone())) {
            *path = latest;
        }

        versions.retain(|version| {
            self.is_current(scope, format!("version {} {}", version.number, version.created.0))
                || version.number == *default
        });
        for version in versions.iter_mut().filter(|version| version.number == *default) {
            self.required_policy(scope, &mut version.document);
        }
    }

    /// Groups are known by their ids, because they can be renamed. A rewind may bring a member back before its group,
    /// and only then the name decides.
    fn memberships(
        &mut self,
        rows: &impl Rows,
        account: AccountId,
        member: &str,
        groups: Vec<String>,
    ) -> Result<Vec<String>, StoreError> {
        let mut kept = Vec::new();
        for name in groups {
            let is_name_kept = self.keeps(member, format!("group {name}"));
            let group = rows.row(&keys::identities::identity(account, IdentityKind::Group, &name))?;
            if group.map_or(is_name_kept, |group| self.keeps(member, format!("group id {}", group.id))) {
                kept.push(name);
            }
        }
        Ok(kept)
    }

    /// A new name or path can grant access as well as deny it, so the identity is denied the resources whose policies
    /// may test it.
    fn denial_for(&self, account: AccountId, kind: ItemKind, lost_attributes: &[String]) -> Option<String> {
        if lost_attributes.iter().any(|attribute| !self.untested_keys.contains(&attributes::key_of(attribute))) {
            return Some(LOCKOUT.into());
        }

        (kind != ItemKind::Group && !lost_attributes.is_empty()).then(|| deny_other_accounts(account))
    }
}

/// Removes the denial that an identity has got for a lost name or path. Returns whether it had one.
pub fn remove_lockout(identity: &mut Identity, account: AccountId) -> bool {
    let Some(policy) = identity.policies.iter_mut().find(|policy| policy.name == DENIALS_POLICY) else { return false };
    let lockouts = [LOCKOUT.into(), deny_other_accounts(account)];

    let mut document = Document::parse(&policy.document);
    let removed = document.statements.extract_if(.., |one| lockouts.contains(&statements::canonical(one))).count();
    policy.document = document.into_text();
    identity.policies.retain(|policy| !policy.document.is_empty());
    removed > 0
}

fn deny_other_accounts(account: AccountId) -> String {
    DENY_OTHER_ACCOUNTS.replace("ACCOUNT", &account.to_string())
}
