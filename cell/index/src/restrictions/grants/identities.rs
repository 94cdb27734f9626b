//! Applies restrictions (recorded removals of access) to users, groups, roles and managed policies: removes withdrawn
//! grants and adds missing denials.

use super::{RestrictionFilter, tags};
use crate::{
    identity::{Identity, IdentityKind, InlinePolicy, ManagedPolicy},
    keys,
    restrictions::{
        ConfigItemKind, LOST_NEW_NAME_TAG, RESTRICTIONS_POLICY_NAME,
        attributes::{self, PRINCIPAL_ATTRIBUTES_SUFFIX, SESSION_DURATION_SUFFIX},
        inherited::{StatementSource, identity_denials, policy_and_group_scopes},
        request_restrictions,
        revocations::TRUST_SUFFIX,
        statements::{self, PolicyDocument},
    },
    version_lookup::RowReader,
};
use bulkhead_model::{AccountId, restrictions::Restriction};
use bulkhead_raft_store::StoreError;
use std::collections::BTreeSet;

pub const DENY_ALL: &str = r#"{"Action":"*","Effect":"Deny","Resource":"*"}"#;
/// Like `DENY_ALL`, but for an identity whose change of name or path was lost in a restore or failover. Its JSON text
/// differs from that of `DENY_ALL`, so that [`remove_lockout_denial`] can tell the two apart.
const LOCKOUT_DENIAL: &str = r#"{"Action":["*"],"Effect":"Deny","Resource":["*"]}"#;
const DENY_OTHER_ACCOUNTS: &str = concat!(
    r#"{"Action":"*","Condition":{"Null":{"aws:ResourceAccount":"false"},"#,
    r#""StringNotEquals":{"aws:ResourceAccount":"ACCOUNT"}},"Effect":"Deny","Resource":"*"}"#
);

impl RestrictionFilter {
    pub(super) fn filter_identity(
        &mut self,
        rows: &impl RowReader,
        account: AccountId,
        kind: ConfigItemKind,
        mut identity: Identity,
    ) -> Result<Identity, StoreError> {
        let id = identity.id.clone();
        if kind == ConfigItemKind::Group {
            self.group_names.insert(id.clone(), identity.name.clone());
        }

        // Collect the denials that the identity had before filtering, which it must keep. Omit those that are recorded
        // as restrictions of one of its groups or managed policies, because they may have been added after the identity
        // left that group or was detached from that policy.
        let mut required_denials = identity_denials(rows, account, &identity)?;
        for scope in policy_and_group_scopes(rows, account, &identity)? {
            required_denials.retain(|denial| {
                self.treats_all_grants_as_withdrawn
                    || self.withdrawals.imposed_denials(&scope).all(|imposed_denial| imposed_denial != denial)
            });
        }

        let lost_name_and_path_changes = self.observe_denials_and_find_missing(
            &format!("{id}{PRINCIPAL_ATTRIBUTES_SUFFIX}"),
            attributes::principal_attributes(&identity),
        );
        identity.tags.retain(|_| !self.treats_all_grants_as_withdrawn);
        self.restore_latest_tags(&id, &mut identity.tags);
        for name in lost_name_and_path_changes
            .iter()
            .filter_map(|attribute| attribute.strip_prefix(attributes::USERNAME_PREFIX))
        {
            tags::set_tag(&mut identity.tags, LOST_NEW_NAME_TAG, name);
        }

        identity.path = self.newer_recorded_value(&id, Some(identity.path.clone())).unwrap_or(identity.path);
        identity.attached_policies.retain(|name| self.should_keep_grant(&id, format!("policy {name}")));
        identity.groups = self.filter_memberships(rows, account, &id, identity.groups)?;
        required_denials.extend(self.restore_missing_policies_and_groups(rows, account, &mut identity)?);
        self.filter_inline_policies(&id, &mut identity.inline_policies);

        if let Some(role) = &mut identity.role {
            self.filter_policy_keeping_nonempty(&format!("{id}{TRUST_SUFFIX}"), &mut role.trust_policy);
            let session_limits = self.observe_denials_and_find_missing(
                &format!("{id}{SESSION_DURATION_SUFFIX}"),
                vec![role.session_seconds_max.to_string()],
            );
            role.session_seconds_max =
                session_limits.iter().flat_map(|seconds| seconds.parse()).fold(role.session_seconds_max, u32::min);
        }

        // Removing a group or policy above must not grant access, so add back any denials that were lost with it. Also
        // add the recorded denials that the identity is missing.
        let present_denials = identity_denials(rows, account, &identity)?;
        let mut denials_to_add: BTreeSet<_> =
            required_denials.into_iter().filter(|statement| !present_denials.contains(statement)).collect();
        let lockout = self.lockout_denial(account, kind, &lost_name_and_path_changes);
        denials_to_add.extend(lockout.filter(|statement| !present_denials.contains(statement)));

        // Record duplicate denials under a separate scope (the string that identifies a resource in a restriction), so
        // that the denial stays in force if only one of its instances is removed.
        let mut distinct_denials = BTreeSet::new();
        let repeated_denials =
            present_denials.iter().filter(|statement| !distinct_denials.insert(*statement)).cloned().collect();
        denials_to_add.extend(self.observe_denials_and_find_missing(&format!("{id}:repeated"), repeated_denials));
        denials_to_add.extend(self.observe_denials_and_find_missing(&id, present_denials));

        if !denials_to_add.is_empty() {
            let existing_policy =
                identity.inline_policies.extract_if(.., |policy| policy.name == RESTRICTIONS_POLICY_NAME).next();
            let mut document = existing_policy.map(|policy| policy.document).unwrap_or_default();
            self.filter_statements(&id, &mut document, &Vec::from_iter(denials_to_add));
            identity.inline_policies.push(InlinePolicy { name: RESTRICTIONS_POLICY_NAME.into(), document });
        }

        Ok(identity)
    }

    /// Filters the inline policies. A withdrawn statement is normally narrowed to the parts that are still allowed. If
    /// the statements that allow those parts are already present, it is removed entirely instead. Otherwise the
    /// narrowed copy would keep granting access after those statements were removed.
    fn filter_inline_policies(&mut self, id: &str, policies: &mut Vec<InlinePolicy>) {
        let documents: Vec<_> = policies.iter().map(|policy| PolicyDocument::parse(&policy.document)).collect();
        let present_statements =
            documents.iter().flat_map(|document| &document.statements).map(statements::canonical_text).collect();

        for (policy, mut document) in policies.iter_mut().zip(documents) {
            let original_count = document.statements.len();
            document
                .statements
                .retain(|statement| !self.withdrawals.is_replaced_by_allowed_parts(id, statement, &present_statements));
            if document.statements.len() < original_count {
                policy.document = document.into_text();
            }
            self.filter_statements(id, &mut policy.document, &[]);

            // Also apply the withdrawals that were recorded for this specific inline policy. Those are derived from
            // requests and never from stored rows, so discard what this call adds to `observed_restrictions`.
            let saved_restrictions = std::mem::take(&mut self.observed_restrictions);
            self.filter_statements(
                &request_restrictions::inline_policy_scope(id, &policy.name),
                &mut policy.document,
                &[],
            );
            self.observed_restrictions = saved_restrictions;
        }

        policies.retain(|policy| !policy.document.is_empty());
    }

    /// Finds the managed policies and groups that contain denials and that the identity should have according to the
    /// restrictions, but lacks. Attaches such a policy or group again if it consists only of denials that are still in
    /// force. Returns the denials that are still in force from all of them, whether attached again or not.
    fn restore_missing_policies_and_groups(
        &mut self,
        rows: &impl RowReader,
        account: AccountId,
        identity: &mut Identity,
    ) -> Result<Vec<String>, StoreError> {
        let mut denials = Vec::new();
        for (source, names) in
            [(StatementSource::Policy, &mut identity.attached_policies), (StatementSource::Group, &mut identity.groups)]
        {
            let scope = source.restriction_scope(&identity.id);
            let mut present_references = Vec::new();
            for name in names.iter() {
                let reference = source.name_in_restrictions(rows, account, name)?;
                if source.statements(rows, account, name)?.iter().any(statements::is_denial) {
                    present_references.push(reference);
                } else {
                    // This policy or group has no denials in this cell, but another cell may add one. Record that the
                    // identity uses it.
                    self.observed_restrictions
                        .insert(Restriction::IndirectDenial { scope: scope.clone(), description: reference });
                }
            }

            for reference in self.observe_denials_and_find_missing(&scope, present_references) {
                let (name, id) = reference.split_once(' ').unwrap_or((&reference, ""));
                let name = self.group_names.get(id).map_or(name, String::as_str).to_owned();

                // Ignore outdated denials: a restored policy or group may contain a denial that had been removed before
                // the identity was attached to it.
                let is_in_force = |denial: &String| {
                    self.withdrawals.imposed_denials(&identity.id).any(|imposed_denial| imposed_denial == denial)
                        || self.restrictions_arrived_late && !self.withdrawals.is_denial_lifted_in_any_scope(denial)
                };

                let source_statements = source.statements(rows, account, &name)?;
                let denials_in_force: Vec<_> = source_statements
                    .iter()
                    .filter(|statement| statements::is_denial(statement))
                    .map(statements::canonical_text)
                    .filter(is_in_force)
                    .collect();

                // Do not attach a policy or group that a later step of the running rewind will delete or rename.
                let survives_rewind =
                    source.id_and_creation_time(rows, account, &name)?.is_some_and(|(id, created)| {
                        let is_renamed = self
                            .withdrawals
                            .imposed_denials(&format!("{id}{PRINCIPAL_ATTRIBUTES_SUFFIX}"))
                            .next()
                            .is_some();
                        self.rewound_to.is_none_or(|rewind_time| created < rewind_time && !is_renamed)
                    });

                if survives_rewind
                    && !source_statements.is_empty()
                    && denials_in_force.len() == source_statements.len()
                    && !names.contains(&name)
                {
                    names.push(name);
                }

                denials.extend(denials_in_force);
            }
        }

        Ok(denials)
    }

    /// Applies the restrictions to a managed policy. Policies and their attachments are identified by name, because
    /// client tools edit a policy by deleting it and creating it again.
    pub(super) fn filter_managed_policy(&mut self, scope: &str, policy: &mut ManagedPolicy) {
        let ManagedPolicy { versions, default_version, path, tags, .. } = policy;
        self.restore_latest_tags(scope, tags);
        if let Some(latest_path) = self.newer_recorded_value(scope, Some(path.clone())) {
            *path = latest_path;
        }

        versions.retain(|version| {
            self.observe_grant_and_check_allowed(scope, format!("version {} {}", version.number, version.created_at.0))
                || version.number == *default_version
        });
        for version in versions.iter_mut().filter(|version| version.number == *default_version) {
            self.filter_policy_keeping_nonempty(scope, &mut version.document);
        }
    }

    /// Returns the group memberships of a user that were not withdrawn. Groups are identified by id, because they can
    /// be renamed. The name is used only if a rewind restores a member before its group.
    fn filter_memberships(
        &mut self,
        rows: &impl RowReader,
        account: AccountId,
        member: &str,
        groups: Vec<String>,
    ) -> Result<Vec<String>, StoreError> {
        let mut kept_groups = Vec::new();
        for name in groups {
            let is_name_kept = self.should_keep_grant(member, format!("group {name}"));
            let group = rows.get_row(&keys::identities::identity(account, IdentityKind::Group, &name))?;
            if group.map_or(is_name_kept, |group| self.should_keep_grant(member, format!("group id {}", group.id))) {
                kept_groups.push(name);
            }
        }

        Ok(kept_groups)
    }

    /// Returns the `Deny` statement for an identity whose change of name or path was lost. A name or path can grant
    /// access as well as deny it, so the identity is denied all resources whose policies may refer to it. If no policy
    /// of its own account does, only the resources of other accounts are denied.
    fn lockout_denial(
        &self,
        account: AccountId,
        kind: ConfigItemKind,
        lost_name_and_path_changes: &[String],
    ) -> Option<String> {
        if lost_name_and_path_changes
            .iter()
            .any(|attribute| !self.unused_condition_keys.contains(&attributes::attribute_key(attribute)))
        {
            return Some(LOCKOUT_DENIAL.into());
        }

        (kind != ConfigItemKind::Group && !lost_name_and_path_changes.is_empty()).then(|| deny_other_accounts(account))
    }
}

/// Removes the `Deny` statement that an identity received because a change of its name or path was lost. Returns
/// whether it had one.
pub fn remove_lockout_denial(identity: &mut Identity, account: AccountId) -> bool {
    let Some(policy) = identity.inline_policies.iter_mut().find(|policy| policy.name == RESTRICTIONS_POLICY_NAME)
    else {
        return false;
    };
    let lockout_denials = [LOCKOUT_DENIAL.into(), deny_other_accounts(account)];

    let mut document = PolicyDocument::parse(&policy.document);
    let removed_count = document
        .statements
        .extract_if(.., |statement| lockout_denials.contains(&statements::canonical_text(statement)))
        .count();
    policy.document = document.into_text();
    identity.inline_policies.retain(|policy| !policy.document.is_empty());
    removed_count > 0
}

fn deny_other_accounts(account: AccountId) -> String {
    DENY_OTHER_ACCOUNTS.replace("ACCOUNT", &account.to_string())
}
