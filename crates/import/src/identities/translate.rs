//! Decides which policies, groups and users the account should have, and reports what cannot be imported.

use super::{
    iam::Account,
    state::{Identity, Kind, State, short_hash},
};
use crate::{
    Dialect, Findings, limits,
    minio_export::{IamExport, Mapping},
    policy_translation::{self, SOURCE_IP_WARNING, mentions, uses_username},
};
use bulkhead_policy::minio::built_in;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The policy with which an operator stops writes to MinIO during the cutover.
const CUTOVER_POLICY: &str = "bulkhead-cutover";

/// An imported user, as the owner of keys.
pub struct Owner {
    /// The name in Bulkhead.
    pub name: String,
    /// Whether a restriction of the user cannot be expressed.
    pub must_disable_keys: bool,
}

/// Returns the desired state without keys, and the imported users by their names in MinIO.
pub fn translate(
    export: &IamExport,
    dialect: Dialect,
    account: &Account,
    findings: &Findings,
) -> (State, BTreeMap<String, Owner>) {
    let mut translator = Translator {
        export,
        dialect,
        account,
        findings,
        state: State::default(),
        policy_names: assign_names(export.policies.keys(), &account.other_policies),
        group_names: assign_names(export.groups.keys(), &account.other_groups),
        policies: BTreeMap::new(),
        group_problems: BTreeMap::new(),
    };

    translator.add_groups();
    let owners = translator.add_users();
    translator.add_unattached_policies();

    let external_users = export.user_mappings.keys().filter(|name| !export.users.contains_key(*name));
    let external_groups = export.group_mappings.keys().filter(|name| !export.groups.contains_key(*name));
    for name in external_users.chain(external_groups).chain(export.sts_mappings.keys()).collect::<BTreeSet<_>>() {
        let message = "has policies but is not one of MinIO's own users or groups. Identities from LDAP, OpenID and \
            STS are not imported. Create a role or a user for it";
        findings.skipped(format_args!("identity {name}"), message);
    }
    (translator.state, owners)
}

struct Translator<'a> {
    export: &'a IamExport,
    dialect: Dialect,
    account: &'a Account,
    findings: &'a Findings,
    state: State,
    policy_names: BTreeMap<&'a str, String>,
    group_names: BTreeMap<&'a str, String>,
    /// By the name in Bulkhead: whether the policy has a Deny, or `None` if it cannot be imported.
    policies: BTreeMap<String, Option<bool>>,
    /// Why the members of a group must be disabled, by the group's name in MinIO.
    group_problems: BTreeMap<&'a str, String>,
}

impl<'a> Translator<'a> {
    fn add_groups(&mut self) {
        for (source_name, group) in &self.export.groups {
            let subject = Kind::Group.subject(source_name);
            if self.state.groups.len() + self.account.other_groups.len() >= limits::GROUPS_MAX {
                self.findings.skipped(subject, format_args!("an account can have only {} groups", limits::GROUPS_MAX));
                self.group_problems.insert(source_name, format!("its group {source_name} cannot be imported"));
                continue;
            }

            let name = self.group_names[source_name.as_str()].clone();
            self.report_new_name(&subject, source_name, &name);
            let policies = self.attach(&subject, mapped_policies(&self.export.group_mappings, source_name), None);
            if let Err(reason) = &policies {
                self.findings.skipped(&subject, format_args!("is disabled, because {reason}"));
                self.group_problems.insert(source_name, format!("of its group {source_name}"));
            }

            let is_disabled = group.status != "enabled" || policies.is_err();
            let policies = policies.unwrap_or_default();
            self.state.groups.insert(name, Identity { policies, is_disabled, ..Identity::default() });
        }
    }

    fn add_users(&mut self) -> BTreeMap<String, Owner> {
        let mut owners = BTreeMap::new();
        for (source_name, name) in assign_names(self.export.users.keys(), &BTreeSet::new()) {
            let subject = Kind::User.subject(source_name);
            if self.account.other_users.contains(&name.to_ascii_lowercase()) {
                let message = "the account has a user with this name that was not imported from this source. Rename \
                    or delete that user";
                self.findings.skipped(subject, message);
                continue;
            }
            if self.state.users.len() + self.account.other_users.len() >= limits::USERS_MAX {
                self.findings.skipped(subject, format_args!("an account can have only {} users", limits::USERS_MAX));
                continue;
            }

            self.report_new_name(&subject, source_name, &name);
            let user = self.translate_user(source_name, name != source_name);
            if let Err(reason) = &user {
                self.findings.skipped(&subject, format_args!("is disabled with all its keys, because {reason}"));
            }

            owners.insert(source_name.to_owned(), Owner { name: name.clone(), must_disable_keys: user.is_err() });
            self.state.users.insert(name, user.unwrap_or(Identity { is_disabled: true, ..Identity::default() }));
        }
        owners
    }

    fn translate_user(&mut self, source_name: &str, is_renamed: bool) -> Result<Identity, String> {
        let export = self.export;
        let subject = Kind::User.subject(source_name);
        let mut user = Identity { is_disabled: export.users[source_name].status != "enabled", ..Identity::default() };
        let mut policies = mapped_policies(&export.user_mappings, source_name);

        for (group_name, group) in &export.groups {
            if !group.members.as_ref().is_some_and(|members| members.contains(source_name)) {
                continue;
            }
            if let Some(problem) = self.group_problems.get(group_name.as_str()) {
                return Err(problem.clone());
            }

            let group_policies = mapped_policies(&export.group_mappings, group_name);
            let mut documents = group_policies.iter().filter_map(|name| export.policies.get(*name));
            if is_renamed && documents.any(uses_username) {
                let message =
                    format!("gets the policies of its group {group_name} directly, because they use its name");
                self.findings.warning(&subject, message);
                policies.extend(group_policies);
                user.is_disabled |= group.status != "enabled";
            } else {
                user.groups.insert(self.group_names[group_name.as_str()].clone());
            }
        }

        if user.groups.len() > limits::GROUPS_PER_USER_MAX {
            return Err(format!("it is in more than {} groups", limits::GROUPS_PER_USER_MAX));
        }
        user.policies = self.attach(&subject, policies, is_renamed.then_some(source_name))?;
        Ok(user)
    }

    /// Returns the policies to attach. Fails if a restriction would be lost.
    fn attach(
        &mut self,
        subject: &str,
        source_names: BTreeSet<&str>,
        username: Option<&str>,
    ) -> Result<BTreeSet<String>, String> {
        let mut attached = BTreeSet::new();
        let mut only_allowing = Vec::new();
        for source_name in source_names {
            let document = self.export.policies.get(source_name);
            let document = document.ok_or_else(|| format!("its policy {source_name} does not exist"))?;
            match self.add_policy(source_name, document, username) {
                Some((name, true)) => drop(attached.insert(name)),
                Some((name, false)) => only_allowing.push(name),
                None if mentions(document, r#""effect":"deny""#) => {
                    return Err(format!("its policy {source_name} cannot be imported"));
                }
                None => {}
            }
        }

        let max = limits::ATTACHED_POLICIES_MAX;
        if attached.len() > max {
            return Err(format!("it has more than {max} policies with a Deny"));
        }
        for name in only_allowing {
            if attached.len() < max {
                attached.insert(name);
            } else {
                self.findings.skipped(subject, format_args!("can have only {max} policies, so it does not get {name}"));
            }
        }
        Ok(attached)
    }

    /// Returns the policy's name in Bulkhead and whether it has a Deny, or `None` if it cannot be imported. A renamed
    /// user gets a copy of a policy that uses the user's name.
    fn add_policy(&mut self, source_name: &str, document: &Value, username: Option<&str>) -> Option<(String, bool)> {
        let username = username.filter(|_| uses_username(document));
        let name = match username {
            Some(username) => substitute_name(&format!("{source_name},{username}")),
            None => self.policy_names[source_name].clone(),
        };
        if let Some(has_deny) = self.policies.get(&name) {
            return has_deny.map(|has_deny| (name, has_deny));
        }

        let mut subject = format!("policy {source_name}");
        subject.extend(username.map(|username| format!(" for user {username}")));
        let translation = if self.state.policies.len() + self.account.other_policies.len() >= limits::POLICIES_MAX {
            Err(format!("an account can have only {} policies", limits::POLICIES_MAX))
        } else {
            policy_translation::translate(document, self.dialect, username, limits::POLICY_BYTES_MAX)
        };
        self.policies.insert(name.clone(), translation.as_ref().ok().map(|translation| translation.has_deny));
        let translation = translation.map_err(|reason| self.findings.skipped(&subject, reason)).ok()?;

        if username.is_some() {
            self.findings.warning(&subject, format_args!("is a copy named {name}, with the user's name in MinIO"));
        } else {
            self.report_new_name(&subject, source_name, &name);
        }
        translation.dropped.iter().for_each(|message| self.findings.skipped(&subject, message));
        if mentions(document, "aws:sourceip") {
            self.findings.warning(&subject, SOURCE_IP_WARNING);
        }
        self.state.policies.insert(name.clone(), translation.document);
        Some((name, translation.has_deny))
    }

    /// Leaves out unchanged built-in policies, which `mc admin` stores when they are first attached.
    fn add_unattached_policies(&mut self) {
        let translate =
            |document: &Value| policy_translation::translate(document, Dialect::Minio, None, limits::POLICY_BYTES_MAX);
        for (name, document) in &self.export.policies {
            let original = built_in(name).and_then(|text| text.parse::<Value>().ok());
            let is_built_in = original.is_some_and(|original| translate(&original) == translate(document));
            if !is_built_in && name != CUTOVER_POLICY {
                self.add_policy(name, document, None);
            }
        }
    }

    fn report_new_name(&self, subject: &str, source_name: &str, name: &str) {
        if name != source_name {
            self.findings
                .warning(subject, format_args!("is named {name}, because its name is taken or not valid in IAM"));
        }
    }
}

fn mapped_policies<'e>(mappings: &'e BTreeMap<String, Mapping>, holder: &str) -> BTreeSet<&'e str> {
    let names = mappings.get(holder).into_iter().flat_map(|mapping| mapping.policy.split(',')).map(str::trim);
    names.filter(|name| !name.is_empty() && *name != CUTOVER_POLICY).collect()
}

/// Chooses names for IAM, which allows fewer characters than MinIO and ignores case. `taken` is in lower case.
fn assign_names<'e>(
    source_names: impl DoubleEndedIterator<Item = &'e String>,
    taken: &BTreeSet<String>,
) -> BTreeMap<&'e str, String> {
    let mut taken = taken.clone();
    let mut names = BTreeMap::new();

    // In reverse order, `alice` keeps its name rather than `Alice`.
    for source_name in source_names.rev() {
        let mut name = source_name.clone();
        let is_valid = |name: &str| (1..=limits::NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(is_allowed);
        while !is_valid(&name) || !taken.insert(name.to_ascii_lowercase()) {
            name = substitute_name(&name);
        }
        names.insert(source_name.as_str(), name);
    }
    names
}

fn is_allowed(character: char) -> bool {
    character.is_ascii_alphanumeric() || "+=,.@_-".contains(character)
}

fn substitute_name(name: &str) -> String {
    let suffix = format!("-{}", short_hash(name));
    // `mc admin` separates the names of policies with commas.
    let characters =
        name.chars().map(|character| if is_allowed(character) && character != ',' { character } else { '_' });
    characters.take(limits::NAME_BYTES_MAX - suffix.len()).chain(suffix.chars()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_iam_refuses_are_replaced() {
        let source_names = BTreeSet::from(["Alice", "alice", "a b", "a/b", "taken"].map(String::from));
        let names = assign_names(source_names.iter(), &BTreeSet::from(["taken".to_owned()]));

        assert!(names.iter().all(|(source_name, name)| (source_name == name) == (name == "alice")));
        assert!(names["a b"].starts_with("a_b-") && names["a b"] != names["a/b"]);
    }
}
