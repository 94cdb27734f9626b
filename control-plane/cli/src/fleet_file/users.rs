//! Plans an account's users and their inline policies.

use super::{
    accounts::DeclaredAccount,
    current_account::{CurrentAccount, recorded_owners},
    plan::AccountChange,
    planner::{EXISTS, Planner, Presence},
    statements::{self, Policy, PolicyChange},
    withdrawals::{self, GENERATED_KEYS_PREFIX, USER_PREFIX},
};
use crate::{CliError, endpoints::accounts::ResourceChange};
use std::collections::{BTreeMap, BTreeSet};

/// The inline policy in which a recovery keeps a user's denials.
pub const RESTRICTIONS_POLICY_NAME: &str = "BulkheadRestrictions";
/// Followed by `USER/POLICY/`, in lower case.
pub const POLICY_PREFIX: &str = "user-policies/";

/// Checks everything that does not depend on the fleet.
pub fn validate(account: &DeclaredAccount<'_>) -> Result<(), CliError> {
    let is_iam_name = |name: &str, length_max: usize| {
        (1..=length_max).contains(&name.len())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+=,.@_-".contains(&byte))
    };

    let mut user_names = BTreeSet::new();
    for (name, user) in &account.table.users {
        if !is_iam_name(name, 64) || !user_names.insert(name.to_ascii_lowercase()) {
            let reason = "a name has 1 to 64 letters, digits and +=,.@_-, and must be unique regardless of case";
            return Err(account.error(&["users", name.as_str()], reason));
        }

        let mut policy_names = BTreeSet::new();
        for (policy_name, policy) in user.policies.iter() {
            let keys = ["users", name.as_str(), "policies", policy_name.as_str()];
            if !is_iam_name(policy_name, 128) || !policy_names.insert(policy_name.to_ascii_lowercase()) {
                let reason = "a name has 1 to 128 letters, digits and +=,.@_-, and must be unique regardless of case";
                return Err(account.error(&keys, reason));
            }
            if policy_name.eq_ignore_ascii_case(RESTRICTIONS_POLICY_NAME) {
                return Err(account.error(&keys, "this policy holds denials from a recovery; remove it from the file"));
            }
            account.read_policy(&keys, policy)?;
        }
    }
    Ok(())
}

/// Plans the creation of users, and returns the state of each declared one.
pub fn plan(planner: &mut Planner<'_>, current: &CurrentAccount) -> BTreeMap<String, Presence> {
    let table = planner.account.table;
    let mut presences = BTreeMap::new();
    for (name, user) in &table.users {
        let keys = ["users", name.as_str()];
        let with_key = user.has_generated_key();
        let item = format!("{USER_PREFIX}{}", name.to_ascii_lowercase());
        let presence = planner.declare(&item, &format!("user {name}"), current.user(name).is_some());
        if presence == Presence::New {
            let description = format!("create user {name}{}", if with_key { ", with an access key" } else { "" });
            planner.add(&keys, &description, AccountChange::CreateUser { name: name.clone(), with_key });
        }
        withdrawals::enable_again(planner, current, &keys, &item);

        if user.key != Some(false) {
            let item = format!("{GENERATED_KEYS_PREFIX}{}", name.to_ascii_lowercase());
            planner.merge.settle(&item, Some(EXISTS));
            withdrawals::enable_again(planner, current, &keys, &item);
        }

        // The user's key may have been revoked, so only an operator may create another.
        if with_key && current.user(name).is_some_and(|existing| existing.keys.is_empty()) {
            let command = format!("bulkhead user key create {} {name}", table.email);
            planner.add_warning(&format!("user {name} has no access key. To create one, run `{command}`."));
        }
        presences.insert(name.clone(), presence);
    }
    presences
}

/// Plans the declared policies, and those that the declaration once had.
pub fn plan_policies(
    planner: &mut Planner<'_>,
    current: &CurrentAccount,
    presences: &BTreeMap<String, Presence>,
) -> Result<(), CliError> {
    let account = planner.account;
    for (user, table) in &account.table.users {
        for (name, value) in table.policies.iter() {
            let declared = account.read_policy(&["users", user, "policies", name], value)?;
            plan_policy(planner, current, presences[user], user, name, Some(&declared));
        }
    }

    for user in recorded_owners(&planner.merge, POLICY_PREFIX) {
        for name in recorded_owners(&planner.merge, &format!("{POLICY_PREFIX}{user}/")) {
            plan_policy(planner, current, Presence::Existing, &user, &name, None);
        }
    }
    Ok(())
}

fn plan_policy(
    planner: &mut Planner<'_>,
    current: &CurrentAccount,
    owner: Presence,
    user: &str,
    name: &str,
    declared: Option<&str>,
) {
    let keys = ["users", user, "policies", name];
    let user = current.user(user).map_or(user, |existing| &existing.name);
    let mut policies = current.resources.user_policies.get(user).into_iter().flatten();
    let stored = policies.find(|(stored_name, _)| stored_name.eq_ignore_ascii_case(name));
    let name = stored.map_or(name, |(stored_name, _)| stored_name);

    let subject = format!("policy {name} of user {user}");
    let policy = Policy {
        prefix: format!("{POLICY_PREFIX}{user}/{name}/").to_ascii_lowercase(),
        subject: subject.clone(),
        owner,
        declared,
        current: stored.map(|(_, document)| document.as_str()),
    };

    let user = user.to_owned();
    let name = name.to_owned();
    let (verb, change) = match statements::merge(planner, &policy) {
        None => return,
        Some(PolicyChange::Set(policy)) => ("set", ResourceChange::SetUserPolicy { user, name, policy }),
        Some(PolicyChange::Delete) => ("remove", ResourceChange::DeleteUserPolicy { user, name }),
    };
    planner.add(&keys, &format!("{verb} {subject}"), AccountChange::Resource(change));
}
