//! `mc admin policy`. A MinIO policy is a managed policy. One of MinIO's built-in policies is stored when it is first
//! attached.

use super::call::{AdminCall, check_same_case, exact_identity, invalid, json_object, plain_reply};
use crate::{
    error::{Code, Error},
    query,
    reply::Reply,
};
use bulkhead_cell_index::{
    date::xml_date,
    identity::{
        IdentityKind::{self, Group, User},
        ManagedPolicy,
    },
};
use bulkhead_cell_limits::ATTACHED_POLICIES_MAX;
use bulkhead_cell_ops::{
    OpError,
    identities::{IdentityEdit, aws_managed},
};
use bulkhead_policy::minio::{self, BUILT_IN_NAMES, built_in};
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Map, Value};
use std::collections::BTreeSet;

/// Returns an identity policy that has the effect that `minio_policy` has in MinIO.
pub(super) fn translate(minio_policy: &str) -> Result<String, Error> {
    minio::translate(minio_policy)
        .map_err(|reason| Error::new(Code::MalformedPolicyDocument, format!("The policy cannot be used: {reason}.")))
}

/// Creates a policy, or replaces the document of an existing one.
pub(super) async fn create(call: &AdminCall<'_>) -> Result<Reply, Error> {
    call.require_any_permission(&["iam:CreatePolicy", "iam:CreatePolicyVersion"])?;
    let name = call.parameter("name")?;
    let text = std::str::from_utf8(call.body).map_err(|_| Code::MalformedPolicyDocument)?;
    let document = translate(text)?;

    let save = call.commit(0, |edit| {
        if edit.view.managed_policy(edit.account, name)?.is_none() {
            return create_new(call, edit, name, &document);
        }
        authorise(call, edit, name, &["CreatePolicyVersion", "DeletePolicyVersion"])?;
        check_same_case(&edit.managed_policy(name)?.name, name)?;
        edit.replace_managed_policy(name, document.clone())
    });
    save.await?;
    Ok(Reply::empty(StatusCode::OK))
}

fn create_new(call: &AdminCall<'_>, edit: &mut IdentityEdit<'_>, name: &str, document: &str) -> Result<(), OpError> {
    call.authorise(edit, &["CreatePolicy"], &[("PolicyName", name)])?;
    edit.create_managed_policy(name, "/", (None, Vec::new()), document.to_owned()).map(drop)
}

/// Deletes a policy that is not attached. As in MinIO, it is no error if the policy does not exist.
pub(super) async fn remove(call: &AdminCall<'_>) -> Result<Reply, Error> {
    let name = call.parameter("name")?;
    let delete = call.commit(0, |edit| {
        authorise(call, edit, name, &["DeletePolicy"])?;
        if built_in(name).is_some() {
            return Err(invalid(format!("The policy {name} is built in and cannot be removed.")));
        }
        find(edit, name)?.map_or(Ok(()), |_| edit.delete_managed_policy(name))
    });
    delete.await?;
    Ok(Reply::empty(StatusCode::OK))
}

pub(super) async fn info(call: &AdminCall<'_>) -> Result<Reply, Error> {
    let name = call.parameter("name")?;
    let (document, stored) = call.commit(0, |edit| read(call, edit, name)).await?;
    if call.query.get("v") != Some("2") {
        return Ok(plain_reply(&document));
    }

    Ok(plain_reply(&json_object([
        ("PolicyName", name.into()),
        ("Policy", document),
        ("CreateDate", stored.as_ref().map(|policy| xml_date(policy.created_at)).into()),
        ("UpdateDate", stored.as_ref().map(|policy| xml_date(policy.updated_at)).into()),
    ])))
}

pub(super) async fn list(call: &AdminCall<'_>) -> Result<Reply, Error> {
    let read_all = call.commit(0, |edit| {
        call.authorise(edit, &["ListPolicies"], &[])?;
        let mut names = stored_names(edit)?;
        for name in BUILT_IN_NAMES.iter() {
            if edit.view.managed_policy(edit.account, name)?.is_none() {
                names.push((*name).to_owned());
            }
        }

        let mut documents = Map::new();
        for name in names {
            let (document, _) = read(call, edit, &name)?;
            documents.insert(name, document);
        }
        Ok(Value::Object(documents))
    });
    Ok(plain_reply(&read_all.await?))
}

/// Returns the document that is in effect, and the policy if it is stored.
fn read(call: &AdminCall<'_>, edit: &IdentityEdit<'_>, name: &str) -> Result<(Value, Option<ManagedPolicy>), OpError> {
    authorise(call, edit, name, &["GetPolicy", "GetPolicyVersion"])?;
    let stored = find(edit, name)?;
    let version = stored
        .as_ref()
        .and_then(|policy| policy.versions.iter().find(|version| version.number == policy.default_version));
    let text = match version {
        Some(version) => version.document.as_str(),
        None => built_in(name).ok_or_else(|| aws_managed::no_such_policy(name))?,
    };

    let document = serde_json::from_str::<Value>(text)
        .map_err(|error| OpError::Internal(format!("the policy {name} is not valid JSON: {error}")))?;
    Ok((document, stored))
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct AttachRequest {
    policies: BTreeSet<String>,
    user: String,
    group: String,
}

/// The user or group whose policies a request changes.
struct Holder<'r> {
    kind: IdentityKind,
    name: &'r str,
    /// The IAM action that makes the change, and its parameter for `name`.
    action: &'static str,
    parameter: &'static str,
}

impl<'r> Holder<'r> {
    fn new(request: &'r AttachRequest, is_attached: bool) -> Result<Self, OpError> {
        match (request.user.as_str(), request.group.as_str()) {
            (name, "") if !name.is_empty() => {
                let action = if is_attached { "AttachUserPolicy" } else { "DetachUserPolicy" };
                Ok(Self { kind: User, name, action, parameter: "UserName" })
            }
            ("", name) if !name.is_empty() => {
                let action = if is_attached { "AttachGroupPolicy" } else { "DetachGroupPolicy" };
                Ok(Self { kind: Group, name, action, parameter: "GroupName" })
            }
            _ => Err(invalid("Specify either a user or a group.")),
        }
    }

    /// Checks that the caller may make the change and that the policy exists. Returns whether it is attached now.
    fn check(&self, call: &AdminCall<'_>, edit: &IdentityEdit<'_>, policy: &str) -> Result<bool, OpError> {
        let arn = query::policy_arn_by_name(edit, policy)?;
        call.authorise(edit, &[self.action], &[(self.parameter, self.name), ("PolicyArn", arn.as_str())])?;

        let identity = exact_identity(edit, self.kind, self.name)?;
        if find(edit, policy)?.is_none() && built_in(policy).is_none() {
            return Err(aws_managed::no_such_policy(policy));
        }
        Ok(identity.attached_policies.iter().any(|name| name.eq_ignore_ascii_case(policy)))
    }
}

/// Attaches or detaches policies one at a time, after checking all of them.
pub(super) async fn set_attached(call: &AdminCall<'_>, is_attached: bool) -> Result<Reply, Error> {
    let actions = ["iam:AttachUserPolicy", "iam:DetachUserPolicy", "iam:AttachGroupPolicy", "iam:DetachGroupPolicy"];
    let request: AttachRequest = call.decrypt_request(&actions).await?;
    let holder = Holder::new(&request, is_attached)?;
    let names: Vec<String> = request.policies.iter().cloned().collect();
    if !(1..=ATTACHED_POLICIES_MAX).contains(&names.len()) {
        return Err(invalid(format!("Specify 1 to {ATTACHED_POLICIES_MAX} policies.")).into());
    }
    call.commit(0, |edit| names.iter().try_for_each(|name| holder.check(call, edit, name).map(drop))).await?;

    let mut changed_names = Vec::new();
    for (index, name) in names.into_iter().enumerate() {
        if let Some(document) = built_in(&name).filter(|_| is_attached) {
            let document = translate(document)?;
            let store = call.commit(2 * index + 1, |edit| match find(edit, &name)? {
                Some(_) => Ok(()),
                None => create_new(call, edit, &name, &document),
            });
            store.await?;
        }

        let change = call.commit(2 * index + 2, |edit| {
            let was_attached = holder.check(call, edit, &name)?;
            if is_attached || was_attached {
                edit.set_policy_attached(holder.kind, holder.name, &name, is_attached)?;
            }
            Ok(was_attached != is_attached || edit.was_already_executed())
        });
        if change.await? {
            changed_names.push(name);
        }
    }

    if changed_names.is_empty() {
        return Err(Code::PolicyChangeAlreadyApplied.into());
    }
    let field = if is_attached { "policiesAttached" } else { "policiesDetached" };
    let now = xml_date(call.cx.node().env.clock.wall_time());
    call.encrypted_reply(&json_object([(field, changed_names.into()), ("updatedAt", now.into())])).await
}

/// Reports the attachments of the requested users, groups and policies, or of all policies if none is requested.
pub(super) async fn entities(call: &AdminCall<'_>) -> Result<Reply, Error> {
    let read_all = call.commit(0, |edit| {
        let mut names = requested_names(call, "policy");
        if !["user", "group", "policy"].iter().any(|parameter| call.query.has(parameter)) {
            call.authorise(edit, &["ListPolicies"], &[])?;
            names.extend(stored_names(edit)?);
        }

        Ok(json_object([
            ("timestamp", xml_date(edit.now).into()),
            ("userMappings", identity_mappings(call, edit, User)?),
            ("groupMappings", identity_mappings(call, edit, Group)?),
            ("policyMappings", policy_mappings(call, edit, names)?),
        ]))
    });
    let document = read_all.await?;
    call.encrypted_reply(&document).await
}

fn requested_names(call: &AdminCall<'_>, parameter: &str) -> BTreeSet<String> {
    let pairs = call.query.iter().filter(|(name, value)| *name == parameter && !value.is_empty());
    pairs.map(|(_, value)| value.to_owned()).collect()
}

fn identity_mappings(call: &AdminCall<'_>, edit: &IdentityEdit<'_>, kind: IdentityKind) -> Result<Value, OpError> {
    let (field, action, parameter) = if kind == User {
        ("user", "ListAttachedUserPolicies", "UserName")
    } else {
        ("group", "ListAttachedGroupPolicies", "GroupName")
    };

    let mut mappings = Vec::new();
    for name in requested_names(call, field) {
        call.authorise(edit, &[action], &[(parameter, name.as_str())])?;
        let identity = edit.view.identity(edit.account, kind, &name)?.filter(|identity| identity.name == name);
        let mut policies = identity.map(|identity| identity.attached_policies).unwrap_or_default();
        policies.sort_unstable();
        if !policies.is_empty() {
            mappings.push(json_object([(field, name.into()), ("policies", policies.into())]));
        }
    }
    Ok(Value::Array(mappings))
}

fn policy_mappings(call: &AdminCall<'_>, edit: &IdentityEdit<'_>, names: BTreeSet<String>) -> Result<Value, OpError> {
    let users = edit.view.identities(edit.account, User)?;
    let groups = edit.view.identities(edit.account, Group)?;

    let mut mappings = Vec::new();
    for name in names {
        authorise(call, edit, &name, &["ListEntitiesForPolicy"])?;
        let [user_names, group_names] = [&users, &groups].map(|identities| {
            let holders = identities.iter().filter(|identity| identity.attached_policies.contains(&name));
            holders.map(|identity| identity.name.clone()).collect::<Vec<_>>()
        });
        if !user_names.is_empty() || !group_names.is_empty() {
            let fields = [("policy", name.into()), ("users", user_names.into()), ("groups", group_names.into())];
            mappings.push(json_object(fields));
        }
    }
    Ok(Value::Array(mappings))
}

fn authorise(call: &AdminCall<'_>, edit: &IdentityEdit<'_>, name: &str, actions: &[&str]) -> Result<(), OpError> {
    let arn = query::policy_arn_by_name(edit, name)?;
    call.authorise(edit, actions, &[("PolicyArn", arn.as_str())])
}

/// Returns the managed policy with exactly this name.
fn find(edit: &IdentityEdit<'_>, name: &str) -> Result<Option<ManagedPolicy>, OpError> {
    let policy = aws_managed::find_managed_policy(edit.view, edit.account, name)?;
    policy.map(|policy| check_same_case(&policy.name, name).map(|()| policy)).transpose()
}

fn stored_names(edit: &IdentityEdit<'_>) -> Result<Vec<String>, OpError> {
    Ok(edit.view.managed_policies(edit.account)?.into_iter().map(|policy| policy.name).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attachment_requires_either_a_user_or_a_group() {
        for (user, group, expected) in
            [("bob", "", Some(User)), ("", "staff", Some(Group)), ("", "", None), ("bob", "staff", None)]
        {
            let request = AttachRequest { user: user.into(), group: group.into(), ..AttachRequest::default() };
            assert_eq!(Holder::new(&request, true).ok().map(|holder| holder.kind), expected, "{user} {group}");
        }
    }
}
