//! `mc admin user`. A MinIO user is an IAM user with a custom key whose id is the user's name.

use super::call::{AdminCall, check_same_case, exact_identity, invalid, json_object, plain_reply};
use crate::{error::Error, query, reply::Reply};
use bulkhead_cell_index::{
    date::xml_date,
    identity::{
        Identity,
        IdentityKind::{Group, User},
    },
    restrictions::RESTRICTIONS_POLICY_NAME,
};
use bulkhead_cell_ops::{
    OpError,
    identities::{IdentityEdit, custom_keys::KeyManager},
};
use bulkhead_model::{
    AccessKeyId,
    api::custom_keys::{CustomKey, SecretAccessKey, SetKey},
};
use bulkhead_policy::{
    Policy,
    minio::{DISABLED_POLICY, DISABLED_POLICY_NAME},
};
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Map, Value};

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct AddRequest {
    secret_key: String,
    policy: String,
    status: String,
}

/// Creates a user, or changes the secret and the status of an existing one.
pub(super) async fn add(call: &AdminCall<'_>) -> Result<Reply, Error> {
    let name = call.parameter("accessKey")?;
    let id = parse_key_id(name)?;
    let request: AddRequest = call.decrypt_request(&["iam:CreateAccessKey"]).await?;
    let is_enabled = parse_status(&request.status)?;
    if !request.policy.is_empty() {
        return Err(invalid("A policy cannot be set together with a user. Use `mc admin policy attach`.").into());
    }

    let save = call.commit(0, |edit| {
        let parameters = [("UserName", name)];
        call.authorise(edit, &["CreateAccessKey"], &parameters)?;
        if let Some(user) = edit.view.identity(edit.account, User, name)? {
            check_same_case(&user.name, name)?;
        } else {
            call.authorise(edit, &["CreateUser"], &parameters)?;
            edit.create_identity(User, name, "/", Vec::new())?;
        }

        let existing = own_key(edit, name)?;
        if existing.is_some() {
            call.authorise(edit, &["UpdateAccessKey", "DeleteAccessKey"], &parameters)?;
        }

        let key = SetKey {
            user: Some(name.to_owned()),
            access_key_id: Some(id.clone()),
            secret_access_key: Some(SecretAccessKey(request.secret_key.clone())),
            ..existing.map(CustomKey::into_request).unwrap_or_default()
        };
        edit.set_custom_key(&key, KeyManager::Tenant, call.cx.api.access_keys.cell_key()).map(drop)
    });
    save.await?;

    call.commit(1, |edit| set_enabled(call, edit, name, is_enabled)).await?;
    Ok(Reply::empty(StatusCode::OK))
}

pub(super) async fn set_status(call: &AdminCall<'_>) -> Result<Reply, Error> {
    let name = call.parameter("accessKey")?;
    let is_enabled = parse_status(call.parameter("status")?)?;
    let change = call.commit(0, |edit| {
        call.authorise(edit, &["UpdateAccessKey"], &[("UserName", name)])?;
        set_enabled(call, edit, name, is_enabled)
    });
    change.await?;
    Ok(Reply::empty(StatusCode::OK))
}

fn set_enabled(call: &AdminCall<'_>, edit: &mut IdentityEdit<'_>, name: &str, is_enabled: bool) -> Result<(), OpError> {
    let parameters = [("UserName", name)];
    let user = exact_identity(edit, User, name)?;
    if is_enabled && is_locked_out(&user) {
        return Err(invalid(format!(
            "The user {name} cannot be enabled, because a recovery has denied it everything. Use a root key to change \
             or delete its inline policy {RESTRICTIONS_POLICY_NAME} through IAM, or to remove the user."
        )));
    }

    if !is_enabled {
        call.authorise(edit, &["PutUserPolicy"], &parameters)?;
        edit.put_inline_policy(User, name, DISABLED_POLICY_NAME, DISABLED_POLICY)?;
    } else if has_disabled_policy(&user) {
        call.authorise(edit, &["DeleteUserPolicy"], &parameters)?;
        edit.delete_inline_policy(User, name, DISABLED_POLICY_NAME)?;
    }

    if own_key(edit, name)?.is_some_and(|key| key.disabled || !is_enabled) {
        call.authorise(edit, &["UpdateAccessKey"], &parameters)?;
        edit.set_active_or_delete_custom_key(name, Some(is_enabled), KeyManager::Tenant)?;
    }
    Ok(())
}

/// Deletes a user with its keys, policy attachments and memberships.
pub(super) async fn remove(call: &AdminCall<'_>) -> Result<Reply, Error> {
    let name = call.parameter("accessKey")?;
    let delete = call.commit(0, |edit| {
        call.authorise(edit, &["DeleteUser", "DeleteAccessKey"], &[("UserName", name)])?;
        if let Some(user) = edit.view.identity(edit.account, User, name)? {
            check_same_case(&user.name, name)?;
            if !user.inline_policies.is_empty() {
                call.authorise(edit, &["DeleteUserPolicy"], &[("UserName", name)])?;
            }
            if restrictions_policy(&user).is_some() && !call.caller.is_root_of(edit.account) {
                let message = format!("The user {name} has denials from a recovery. Use a root key to remove it.");
                return Err(OpError::AccessDenied(Some(message.into())));
            }
            for policy in &user.attached_policies {
                let arn = query::policy_arn_by_name(edit, policy)?;
                call.authorise(edit, &["DetachUserPolicy"], &[("UserName", name), ("PolicyArn", arn.as_str())])?;
            }
            for group in &user.groups {
                call.authorise(edit, &["RemoveUserFromGroup"], &[("UserName", name), ("GroupName", group.as_str())])?;
            }
        }
        edit.delete_user_with_keys(name)
    });
    delete.await?;
    Ok(Reply::empty(StatusCode::OK))
}

pub(super) async fn info(call: &AdminCall<'_>) -> Result<Reply, Error> {
    let name = call.parameter("accessKey")?;
    Ok(plain_reply(&call.commit(0, |edit| describe(call, edit, name)).await?))
}

pub(super) async fn list(call: &AdminCall<'_>) -> Result<Reply, Error> {
    let read = call.commit(0, |edit| {
        call.authorise(edit, &["ListUsers"], &[])?;
        let mut users = Map::new();
        for user in edit.view.identities(edit.account, User)? {
            let description = describe(call, edit, &user.name)?;
            users.insert(user.name, description);
        }
        Ok(Value::Object(users))
    });
    let users = read.await?;
    call.encrypted_reply(&users).await
}

fn describe(call: &AdminCall<'_>, edit: &IdentityEdit<'_>, name: &str) -> Result<Value, OpError> {
    let actions = ["GetUser", "ListAttachedUserPolicies", "ListGroupsForUser", "ListAccessKeys"];
    call.authorise(edit, &actions, &[("UserName", name)])?;

    let mut user = exact_identity(edit, User, name)?;
    user.attached_policies.sort_unstable();
    let key = own_key(edit, name)?;
    let is_disabled =
        has_disabled_policy(&user) || is_locked_out(&user) || key.as_ref().is_some_and(|key| key.disabled);
    let status = if is_disabled { "disabled" } else { "enabled" };
    Ok(json_object([
        ("policyName", user.attached_policies.join(",").into()),
        ("status", status.into()),
        ("memberOf", user.groups.into()),
        ("updatedAt", xml_date(key.map_or(user.created_at, |key| key.created_at)).into()),
    ]))
}

/// Describes a group. `mc admin user ls` and `info` make this call for each group of a user.
pub(super) async fn group_info(call: &AdminCall<'_>) -> Result<Reply, Error> {
    let name = call.parameter("group")?;
    let read = call.commit(0, |edit| {
        call.authorise(edit, &["GetGroup", "ListAttachedGroupPolicies"], &[("GroupName", name)])?;

        let mut group = exact_identity(edit, Group, name)?;
        group.attached_policies.sort_unstable();
        let members: Vec<_> = edit.group_members(name)?.into_iter().map(|user| user.name).collect();
        let is_disabled = group.inline_policies.iter().any(|policy| denies_everything(&policy.document));
        Ok(json_object([
            ("name", name.into()),
            ("status", if is_disabled { "disabled" } else { "enabled" }.into()),
            ("members", members.into()),
            ("policy", group.attached_policies.join(",").into()),
            ("updatedAt", xml_date(group.created_at).into()),
        ]))
    });
    Ok(plain_reply(&read.await?))
}

/// Returns the user's key whose id is the user's name. A user who was created through IAM has none.
fn own_key(edit: &IdentityEdit<'_>, name: &str) -> Result<Option<CustomKey>, OpError> {
    Ok(edit.custom_key(name)?.filter(|key| key.user.as_deref() == Some(name)))
}

fn has_disabled_policy(user: &Identity) -> bool {
    user.inline_policies.iter().any(|policy| policy.name == DISABLED_POLICY_NAME)
}

/// Returns the denials that a recovery has reapplied to the user. Only the root user may remove them.
fn restrictions_policy(user: &Identity) -> Option<&str> {
    let policy = user.inline_policies.iter().find(|policy| policy.name == RESTRICTIONS_POLICY_NAME)?;
    Some(policy.document.as_str())
}

/// Whether a recovery has denied the user everything, for example because the user had been disabled.
fn is_locked_out(user: &Identity) -> bool {
    restrictions_policy(user).is_some_and(denies_everything)
}

fn denies_everything(document: &str) -> bool {
    Policy::for_identity(document).is_ok_and(|policy| policy.denies_everything())
}

pub(super) fn parse_key_id(text: &str) -> Result<AccessKeyId, OpError> {
    text.parse::<AccessKeyId>().map_err(|error| invalid(error.to_string()))
}

/// Returns whether the status of a user or a service account means enabled.
pub(super) fn parse_status(status: &str) -> Result<bool, OpError> {
    match status {
        "enabled" | "on" => Ok(true),
        "disabled" | "off" => Ok(false),
        _ => Err(invalid("The status must be enabled or disabled.")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_denial_of_everything_locks_a_user_out() {
        assert!(denies_everything(DISABLED_POLICY));
        assert!(denies_everything(&DISABLED_POLICY.replace(r#""*""#, r#"["*"]"#)));
        assert!(!denies_everything(&DISABLED_POLICY.replacen('*', "s3:PutObject", 1)));
    }

    #[test]
    fn unknown_status_is_rejected() {
        for (status, expected) in [("enabled", Some(true)), ("off", Some(false)), ("", None), ("Disabled", None)] {
            assert_eq!(parse_status(status).ok(), expected, "{status}");
        }
    }
}
