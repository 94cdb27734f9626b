//! Reads and changes the destination's users, groups and policies through IAM.

use super::{
    changes::Change,
    items::{is_recorded, policy_subject},
    state::{Identity, Kind, Marks, State},
};
use crate::{Destination, Error, Result, limits};
use bulkhead_model::api::declarations::Merge;
use bulkhead_policy::minio::DISABLED_POLICY_NAME;
use bulkhead_s3::xml::Element;
use percent_encoding::percent_decode_str;
use std::collections::{BTreeMap, BTreeSet};

/// The inline policy of a suspended user. It differs from that of a disabled user, which may have been added by hand.
const SUSPENDED_POLICY_NAME: &str = "ImportInProgress";
/// The document with which a pass disables or suspends an identity.
const DENIAL: &str =
    r#"{"Version":"2012-10-17","Statement":[{"Sid":"Import","Effect":"Deny","Action":"*","Resource":"*"}]}"#;

/// What else must be known about the account.
#[derive(Default)]
pub struct Account {
    /// The names, in lower case, of the entities that were not imported from this source.
    pub other_users: BTreeSet<String>,
    pub other_groups: BTreeSet<String>,
    pub other_policies: BTreeSet<String>,
    /// The ARNs of the imported policies, by name.
    policy_arns: BTreeMap<String, String>,
}

impl Account {
    /// [`State`] refers to a policy that was not imported by its ARN.
    fn policy_arn(&self, name: &str) -> String {
        self.policy_arns.get(name).map_or(name, String::as_str).to_owned()
    }
}

fn disabled_policy_name(kind: Kind) -> &'static str {
    match kind {
        Kind::User => DISABLED_POLICY_NAME,
        Kind::Group => "MinioGroupDisabled",
    }
}

/// Adds the imported users, groups and policies to `state`. One that was deleted and created again by hand has lost its
/// path, but `record` still has its name.
pub async fn read(destination: &Destination, marks: &Marks, record: &Merge, state: &mut State) -> Result<Account> {
    let mut account = Account::default();
    for policy in list(destination, "ListPolicies", &[("Scope", "Local")], "Policies").await? {
        let name = policy.text_of("PolicyName");
        if policy.text_of("Path") != marks.path && !is_recorded(record, &policy_subject(name)) {
            account.other_policies.insert(name.to_ascii_lowercase());
            continue;
        }

        let parameters = [("PolicyArn", policy.text_of("Arn")), ("VersionId", policy.text_of("DefaultVersionId"))];
        let result = call(destination, "GetPolicyVersion", &parameters).await?;
        let document = result.child("PolicyVersion").map_or("", |version| version.text_of("Document"));
        state.policies.insert(name.to_owned(), percent_decode_str(document).decode_utf8_lossy().into_owned());
        account.policy_arns.insert(name.to_owned(), policy.text_of("Arn").to_owned());
    }

    for kind in [Kind::Group, Kind::User] {
        let word = kind.word();
        for entity in list(destination, &format!("List{word}s"), &[], &format!("{word}s")).await? {
            let name = entity.text_of(&format!("{word}Name"));
            if entity.text_of("Path") == marks.path || is_recorded(record, &kind.subject(name)) {
                let (mut identity, is_suspended) = read_identity(destination, &account, kind, name).await?;
                state.suspended_users.extend((is_suspended && kind == Kind::User).then(|| name.to_owned()));
                if identity.is_disabled && !has_own_denial(destination, kind, name).await? {
                    state.disabled_by_hand.insert(kind.subject(name));
                }
                identity.groups.retain(|group| state.groups.contains_key(group));
                state.identities_mut(kind).insert(name.to_owned(), identity);
            } else {
                let others = if kind == Kind::User { &mut account.other_users } else { &mut account.other_groups };
                others.insert(name.to_ascii_lowercase());
            }
        }
    }
    Ok(account)
}

/// Whether a pass has written the policy that disables an identity. `mc admin user disable` replaces its document.
async fn has_own_denial(destination: &Destination, kind: Kind, name: &str) -> Result<bool> {
    let name_parameter = format!("{}Name", kind.word());
    let parameters = [(name_parameter.as_str(), name), ("PolicyName", disabled_policy_name(kind))];
    let result = call(destination, &format!("Get{}Policy", kind.word()), &parameters).await?;
    Ok(percent_decode_str(result.text_of("PolicyDocument")).decode_utf8_lossy() == DENIAL)
}

/// Also returns whether the identity is suspended.
async fn read_identity(
    destination: &Destination,
    account: &Account,
    kind: Kind,
    name: &str,
) -> Result<(Identity, bool)> {
    let word = kind.word();
    let name_parameter = format!("{word}Name");
    let parameters = [(name_parameter.as_str(), name)];
    let mut identity = Identity::default();

    for policy in list(destination, &format!("ListAttached{word}Policies"), &parameters, "AttachedPolicies").await? {
        let is_imported = account.policy_arn(policy.text_of("PolicyName")) == policy.text_of("PolicyArn");
        identity.policies.insert(policy.text_of(if is_imported { "PolicyName" } else { "PolicyArn" }).to_owned());
    }

    let inline_policies = list(destination, &format!("List{word}Policies"), &parameters, "PolicyNames").await?;
    identity.is_disabled = inline_policies.iter().any(|policy| policy.text == disabled_policy_name(kind));

    if kind == Kind::User {
        let groups = list(destination, "ListGroupsForUser", &parameters, "Groups").await?;
        identity.groups = groups.iter().map(|group| group.text_of("GroupName").to_owned()).collect();
    }
    Ok((identity, inline_policies.iter().any(|policy| policy.text == SUSPENDED_POLICY_NAME)))
}

/// Makes a change of a user, a group or a policy.
pub async fn apply(destination: &Destination, marks: &Marks, account: &mut Account, change: &Change) -> Result<()> {
    match change {
        Change::SetPolicy { name, document } => {
            if let Some(arn) = account.policy_arns.get(name) {
                delete_old_versions(destination, arn).await?;
                let parameters = [("PolicyArn", arn.as_str()), ("PolicyDocument", document), ("SetAsDefault", "true")];
                call(destination, "CreatePolicyVersion", &parameters).await?;
                return delete_old_versions(destination, arn).await;
            }

            let parameters = [("PolicyName", name.as_str()), ("Path", &marks.path), ("PolicyDocument", document)];
            let result = call(destination, "CreatePolicy", &parameters).await?;
            let arn = result.child("Policy").map_or("", |policy| policy.text_of("Arn"));
            account.policy_arns.insert(name.clone(), arn.to_owned());
            Ok(())
        }
        Change::DeletePolicy(name) => {
            let arn = account.policy_arn(name);
            delete_old_versions(destination, &arn).await?;
            remove(destination, "DeletePolicy", &[("PolicyArn", &arn)]).await
        }
        Change::Create(kind, name) => {
            change_identity(destination, *kind, name, "Create{}", &[("Path", &marks.path)]).await
        }
        Change::DeleteGroup(name) => {
            set_denial(destination, Kind::Group, name, disabled_policy_name(Kind::Group), false).await?;
            change_identity(destination, Kind::Group, name, "Delete{}", &[]).await
        }
        Change::SetDisabled(kind, name, is_disabled) => {
            set_denial(destination, *kind, name, disabled_policy_name(*kind), *is_disabled).await
        }
        Change::SetSuspended(name, is_suspended) => {
            set_denial(destination, Kind::User, name, SUSPENDED_POLICY_NAME, *is_suspended).await
        }
        Change::SetAttached { kind, name, policy, is_attached } => {
            let action = if *is_attached { "Attach{}Policy" } else { "Detach{}Policy" };
            change_identity(destination, *kind, name, action, &[("PolicyArn", &account.policy_arn(policy))]).await
        }
        Change::SetMember { user, group, is_member } => {
            let action = if *is_member { "AddUserToGroup" } else { "RemoveUserFromGroup" };
            change_identity(destination, Kind::User, user, action, &[("GroupName", group)]).await
        }
        Change::SetKey(_) | Change::SetKeyDisabled(..) => {
            unreachable!("keys are changed through the operator API")
        }
    }
}

/// Adds or removes an inline policy that denies everything.
async fn set_denial(destination: &Destination, kind: Kind, name: &str, policy: &str, is_denied: bool) -> Result<()> {
    let policy_name = ("PolicyName", policy);
    if is_denied {
        change_identity(destination, kind, name, "Put{}Policy", &[policy_name, ("PolicyDocument", DENIAL)]).await
    } else {
        change_identity(destination, kind, name, "Delete{}Policy", &[policy_name]).await
    }
}

/// Calls an action in whose name `{}` stands for `User` or `Group`.
async fn change_identity(
    destination: &Destination,
    kind: Kind,
    name: &str,
    action: &str,
    parameters: &[(&str, &str)],
) -> Result<()> {
    let action = action.replace("{}", kind.word());
    let name_parameter = format!("{}Name", kind.word());
    let parameters = [parameters, &[(&name_parameter, name)]].concat();

    if ["Delete", "Detach", "Remove"].iter().any(|verb| action.starts_with(verb)) {
        remove(destination, &action, &parameters).await
    } else {
        destination.iam(&action, &parameters).send().await.map(drop)
    }
}

/// Also succeeds if an earlier attempt has removed the entity.
async fn remove(destination: &Destination, action: &str, parameters: &[(&str, &str)]) -> Result<()> {
    destination.iam(action, parameters).send_optional(&["NoSuchEntity"]).await.map(drop)
}

async fn delete_old_versions(destination: &Destination, arn: &str) -> Result<()> {
    for version in list(destination, "ListPolicyVersions", &[("PolicyArn", arn)], "Versions").await? {
        if version.text_of("IsDefaultVersion") != "true" {
            let parameters = [("PolicyArn", arn), ("VersionId", version.text_of("VersionId"))];
            remove(destination, "DeletePolicyVersion", &parameters).await?;
        }
    }
    Ok(())
}

/// Returns the result element of an action.
async fn call(destination: &Destination, action: &str, parameters: &[(&str, &str)]) -> Result<Element> {
    let call = destination.iam(action, parameters);
    let response = call.parse_tree(&call.send().await?, &format!("{action}Response"))?;
    response.child(&format!("{action}Result")).cloned().ok_or_else(|| call.invalid_response("it has no result"))
}

/// Returns the members of the list `element` from all pages.
async fn list(
    destination: &Destination,
    action: &str,
    parameters: &[(&str, &str)],
    element: &str,
) -> Result<Vec<Element>> {
    let mut members = Vec::new();
    let mut marker: Option<String> = None;
    for _ in 0..limits::IAM_PAGES_MAX {
        let mut parameters = parameters.to_vec();
        parameters.extend(marker.as_deref().map(|marker| ("Marker", marker)));
        let page = call(destination, action, &parameters).await?;

        let list =
            page.child(element).ok_or_else(|| Error::invalid_response(action, format!("it has no {element}")))?;
        members.extend_from_slice(&list.children);
        if page.text_of("IsTruncated") != "true" {
            return Ok(members);
        }
        marker = Some(page.text_of("Marker").to_owned());
    }
    Err(Error::invalid_response(action, "the list does not end"))
}
