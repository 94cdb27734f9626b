//! Rejects an edit after which the policies of a user or a role would together take too long to evaluate.
//!
//! Policies that are already over the limit stay in force, and can be changed in any way that adds no steps. A user can
//! always be disabled, and sessions can always be revoked.

use super::{IdentityEdit, IdentityError, aws_managed, describe_identity};
use crate::{Caller, OpError};
use bulkhead_cell_index::identity::{AccountConfigChange, Identity, IdentityKind, ManagedPolicy};
use bulkhead_cell_limits::STEPS_PER_DOCUMENT_BYTE;
use bulkhead_policy::limits::POLICY_STEPS_MAX;
use std::collections::HashMap;

/// # Errors
/// Fails with `Invalid`, which names the first user or role that would be over the limit.
pub(super) fn check(edit: &IdentityEdit<'_>, caller: &Caller) -> Result<(), OpError> {
    let mut before = StepCounter::new(edit, caller, &[]);
    let mut after = StepCounter::new(edit, caller, &edit.changes);

    // Keyed by id, which a rename does not change.
    let mut previous_identities = HashMap::new();
    let mut holders = Vec::new();
    let mut has_shared_policy_grown = false;
    for change in &edit.changes {
        if let AccountConfigChange::Policy { name, .. } = change {
            let previous_steps = before.managed_policy(name)?;
            has_shared_policy_grown |= previous_steps.all > 0 && after.managed_policy(name)?.all > previous_steps.all;
        }

        let AccountConfigChange::Identity { kind, name, identity } = change else { continue };
        if *kind == IdentityKind::Group {
            has_shared_policy_grown |= after.group(name)?.all > before.group(name)?.all;
        } else {
            let previous = edit.view.identity(edit.account, *kind, name)?;
            previous_identities.extend(previous.map(|previous| (previous.id.clone(), previous)));
            holders.extend(identity.clone().map(|identity| (*kind, identity)));
        }
    }

    for kind in [IdentityKind::User, IdentityKind::Role].into_iter().filter(|_| has_shared_policy_grown) {
        for identity in edit.view.identities(edit.account, kind)? {
            if !previous_identities.contains_key(&identity.id) {
                previous_identities.insert(identity.id.clone(), identity.clone());
                holders.push((kind, identity));
            }
        }
    }

    for (kind, holder) in holders {
        let steps = after.identity(&holder)?;
        if steps.all <= POLICY_STEPS_MAX {
            continue;
        }

        let previous_steps = previous_identities.get(&holder.id).map(|previous| before.identity(previous));
        if steps.without_lockouts > previous_steps.transpose()?.unwrap_or_default().without_lockouts {
            let message = format!(
                "With all policies of the {}, checking a request could take {} steps, and at most {POLICY_STEPS_MAX} \
                 are allowed. Use fewer policies, fewer patterns with text between two *, or fewer conditions on tags.",
                describe_identity(kind, &holder.name),
                steps.all
            );
            return Err(IdentityError::Invalid(message).into());
        }
    }

    Ok(())
}

#[derive(Clone, Copy, Default)]
struct Steps {
    all: u64,
    without_lockouts: u64,
}

impl Steps {
    fn add(&mut self, other: Self) {
        self.all += other.all;
        self.without_lockouts += other.without_lockouts;
    }
}

/// Counts the steps of policies as they would be after `changes`.
struct StepCounter<'c> {
    edit: &'c IdentityEdit<'c>,
    caller: &'c Caller,
    changes: &'c [AccountConfigChange],
    by_group: HashMap<String, Steps>,
    by_managed_policy: HashMap<String, Steps>,
}

impl<'c> StepCounter<'c> {
    fn new(edit: &'c IdentityEdit<'c>, caller: &'c Caller, changes: &'c [AccountConfigChange]) -> Self {
        Self { edit, caller, changes, by_group: HashMap::new(), by_managed_policy: HashMap::new() }
    }

    fn identity(&mut self, identity: &Identity) -> Result<Steps, OpError> {
        let mut steps = Steps::default();
        for policy in &identity.inline_policies {
            steps.add(self.document(&policy.document)?);
        }
        for name in &identity.attached_policies {
            steps.add(self.managed_policy(name)?);
        }
        for name in &identity.groups {
            steps.add(self.group(name)?);
        }
        Ok(steps)
    }

    fn group(&mut self, name: &str) -> Result<Steps, OpError> {
        if let Some(steps) = self.by_group.get(name) {
            return Ok(*steps);
        }

        let changed_group = self.changes.iter().rev().find_map(|change| {
            let AccountConfigChange::Identity { kind, name: changed_name, identity } = change else { return None };
            (*kind == IdentityKind::Group && changed_name.eq_ignore_ascii_case(name)).then(|| identity.clone())
        });
        let stored_group = || self.edit.view.identity(self.edit.account, IdentityKind::Group, name);
        let group = changed_group.map_or_else(stored_group, Ok)?;

        let steps = group.map(|group| self.identity(&group)).transpose()?.unwrap_or_default();
        self.by_group.insert(name.to_owned(), steps);
        Ok(steps)
    }

    fn managed_policy(&mut self, name: &str) -> Result<Steps, OpError> {
        if let Some(steps) = self.by_managed_policy.get(name) {
            return Ok(*steps);
        }

        let changed_policy = self.changes.iter().rev().find_map(|change| {
            let AccountConfigChange::Policy { name: changed_name, policy } = change else { return None };
            changed_name.eq_ignore_ascii_case(name).then(|| policy.clone())
        });
        let stored_policy = || aws_managed::find_managed_policy(self.edit.view, self.edit.account, name);
        let version = changed_policy.map_or_else(stored_policy, Ok)?.and_then(
            |ManagedPolicy { versions, default_version, .. }| {
                versions.into_iter().find(|version| version.number == default_version)
            },
        );

        let steps = version.map(|version| self.document(&version.document)).transpose()?.unwrap_or_default();
        self.by_managed_policy.insert(name.to_owned(), steps);
        Ok(steps)
    }

    fn document(&self, document: &str) -> Result<Steps, OpError> {
        self.caller.charge_steps(document.len() as u64 * STEPS_PER_DOCUMENT_BYTE);
        let policy = self.caller.requester.policy_cache.identity_policy(document)?;
        let all = policy.steps_max();
        Ok(Steps { all, without_lockouts: if policy.is_lockout() { 0 } else { all } })
    }
}
