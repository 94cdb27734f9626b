//! `mc admin user svcacct`. A service account is a further custom key of a user or of the root user.

use super::{
    call::{AdminCall, exact_identity, invalid, json_object},
    policies::translate,
    users::{parse_key_id, parse_status},
};
use crate::{error::Error, reply::Reply};
use bulkhead_cell_index::{
    date::{parse_xml_date, xml_date},
    identity::IdentityKind::User,
};
use bulkhead_cell_ops::{
    OpError,
    identities::{
        IdentityEdit, IdentityError,
        custom_keys::{self, KeyManager},
    },
};
use bulkhead_model::{
    AccessKeyId, Timestamp,
    api::custom_keys::{CustomKey, KeyOutcome, SecretAccessKey, SetKey},
};
use bulkhead_policy::{Caller, Identity};
use http::StatusCode;
use serde::Deserialize;
use serde_json::Value;

/// The expiry time with which MinIO's API says that a key does not expire.
const NEVER: Timestamp = Timestamp(0);

/// The body of a request to add or update a service account. An empty value is the same as a missing one.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Request {
    target_user: String,
    access_key: String,
    #[serde(alias = "newSecretKey")]
    secret_key: String,
    #[serde(alias = "newPolicy")]
    policy: Option<Value>,
    #[serde(alias = "newName")]
    name: String,
    #[serde(alias = "newDescription")]
    description: String,
    #[serde(alias = "newExpiration")]
    expiration: Option<String>,
    new_status: String,
}

impl Request {
    /// Returns the fields that the request sets. `expires_at` may be [`NEVER`].
    fn changes(&self) -> Result<SetKey, Error> {
        let owned = |text: &str| non_empty(text).map(str::to_owned);
        // Go sends the year 1 for a time that is not set.
        let expiration = self.expiration.as_deref().filter(|text| !text.starts_with("0001-01-01T"));
        let parse_time = |text: &str| {
            parse_xml_date(text).ok_or_else(|| invalid("The expiration must be a time such as 2030-01-31T00:00:00Z."))
        };

        Ok(SetKey {
            secret_access_key: owned(&self.secret_key).map(SecretAccessKey),
            expires_at: expiration.map(parse_time).transpose()?,
            policy: self.policy.as_ref().map(|policy| translate(&policy.to_string())).transpose()?,
            name: owned(&self.name),
            description: owned(&self.description),
            ..SetKey::default()
        })
    }
}

fn non_empty(text: &str) -> Option<&str> {
    Some(text).filter(|text| !text.is_empty())
}

/// Returns `key` with the fields that are set in `changes`.
fn apply_changes(key: SetKey, changes: SetKey) -> SetKey {
    SetKey {
        secret_access_key: changes.secret_access_key,
        expires_at: changes.expires_at.or(key.expires_at).filter(|time| *time != NEVER),
        policy: changes.policy.or(key.policy),
        name: changes.name.or(key.name),
        description: changes.description.or(key.description),
        ..key
    }
}

pub(super) async fn add(call: &AdminCall<'_>) -> Result<Reply, Error> {
    let request: Request = call.decrypt_request(&["iam:CreateAccessKey"]).await?;
    let changes = request.changes()?;
    let id = non_empty(&request.access_key).map(parse_key_id).transpose()?;

    let create = call.commit(0, |edit| {
        let user = authorised_owner(call, edit, &request.target_user, "CreateAccessKey")?;
        if user.as_deref() == Some(request.access_key.as_str()) {
            return Err(invalid("The access key of a service account must differ from the name of its user."));
        }

        let key = apply_changes(SetKey { user, access_key_id: id.clone(), ..SetKey::default() }, changes.clone());
        let saved = edit.set_custom_key(&key, KeyManager::Tenant, call.cx.api.access_keys.cell_key())?;
        if saved.outcome != KeyOutcome::Created {
            return Err(IdentityError::AlreadyExists(format!("Access Key with id {}", request.access_key)).into());
        }
        Ok(saved)
    });
    let saved = create.await?;

    let secret = changes.secret_access_key.or(saved.secret_access_key);
    let credentials = json_object([
        ("accessKey", saved.key.access_key_id.as_str().into()),
        ("secretKey", secret.map(|secret| secret.0).into()),
        ("expiration", xml_date(saved.key.expires_at.unwrap_or(NEVER)).into()),
    ]);
    call.encrypted_reply(&json_object([("credentials", credentials)])).await
}

pub(super) async fn update(call: &AdminCall<'_>) -> Result<Reply, Error> {
    let id = call.parameter("accessKey")?;
    let request: Request = call.decrypt_request(&["iam:UpdateAccessKey"]).await?;
    let changes = request.changes()?;
    let is_enabled = non_empty(&request.new_status).map(parse_status).transpose()?;

    if changes != SetKey::default() || is_enabled.is_none() {
        let change = call.commit(0, |edit| {
            // A new secret, policy or expiry time gives as much access as a new key.
            let key = authorised_key(call, edit, id, &["UpdateAccessKey", "CreateAccessKey", "DeleteAccessKey"])?;
            let key = apply_changes(key.into_request(), changes.clone());
            edit.set_custom_key(&key, KeyManager::Tenant, call.cx.api.access_keys.cell_key()).map(drop)
        });
        change.await?;
    }

    if is_enabled.is_some() {
        let change = call.commit(1, |edit| {
            authorised_key(call, edit, id, &["UpdateAccessKey"])?;
            edit.set_active_or_delete_custom_key(id, is_enabled, KeyManager::Tenant)
        });
        change.await?;
    }
    Ok(Reply::empty(StatusCode::NO_CONTENT))
}

pub(super) async fn remove(call: &AdminCall<'_>) -> Result<Reply, Error> {
    let id = call.parameter("accessKey")?;
    let delete = call.commit(0, |edit| {
        if edit.was_already_executed() {
            return Ok(());
        }
        authorised_key(call, edit, id, &["DeleteAccessKey"])?;
        edit.set_active_or_delete_custom_key(id, None, KeyManager::Tenant)
    });
    delete.await?;
    Ok(Reply::empty(StatusCode::NO_CONTENT))
}

pub(super) async fn info(call: &AdminCall<'_>) -> Result<Reply, Error> {
    let id = call.parameter("accessKey")?;
    let key = call.commit(0, |edit| authorised_key(call, edit, id, &["ListAccessKeys"])).await?;
    call.encrypted_reply(&describe(call, key)).await
}

pub(super) async fn list(call: &AdminCall<'_>) -> Result<Reply, Error> {
    let read = call.commit(0, |edit| {
        let user = authorised_owner(call, edit, call.query.get("user").unwrap_or_default(), "ListAccessKeys")?;
        let mut accounts = Vec::new();
        for key in custom_keys::list(edit.view, edit.account)? {
            if key.user == user && is_service_account(edit, &key)? {
                // `mc` crashes if an entry of the list has no expiry time.
                accounts.push(describe(call, CustomKey { expires_at: key.expires_at.or(Some(NEVER)), ..key }));
            }
        }
        Ok(json_object([("accounts", Value::Array(accounts))]))
    });
    let document = read.await?;
    call.encrypted_reply(&document).await
}

fn describe(call: &AdminCall<'_>, key: CustomKey) -> Value {
    let status = if key.disabled { "off" } else { "on" };
    json_object([
        ("accessKey", key.access_key_id.as_str().into()),
        ("parentUser", key.user.as_deref().or(root_name(call)).into()),
        ("accountStatus", status.into()),
        ("impliedPolicy", key.policy.is_none().into()),
        ("policy", key.policy.into()),
        ("name", key.name.into()),
        ("description", key.description.into()),
        ("expiration", key.expires_at.map(xml_date).into()),
    ])
}

/// Returns the name by which MinIO's clients know the root user, which is the id of the key that they sign with.
/// Returns `None` unless that is a permanent and unrestricted root key.
fn root_name<'c>(call: &AdminCall<'c>) -> Option<&'c str> {
    call.cx.access_key_id.as_ref().filter(|_| call.caller.is_root_of(call.caller.account)).map(AccessKeyId::as_str)
}

/// Checks that the caller may perform `actions` on the keys of a user, or of the root user if `user` is `None`.
fn authorise(
    call: &AdminCall<'_>,
    edit: &IdentityEdit<'_>,
    user: Option<&str>,
    actions: &[&str],
) -> Result<(), OpError> {
    match user {
        Some(user) => call.authorise(edit, actions, &[("UserName", user)]),
        None if root_name(call).is_some() => Ok(()),
        None => Err(OpError::AccessDenied(None)),
    }
}

/// Returns the user with this name, or `None` for the root user. An empty name means the caller.
fn authorised_owner(
    call: &AdminCall<'_>,
    edit: &IdentityEdit<'_>,
    name: &str,
    action: &str,
) -> Result<Option<String>, OpError> {
    let user = match (name, &call.cx.identity) {
        ("", Caller::Authenticated(Identity::User { name: own_name, .. })) => Some(own_name.as_str()),
        ("", _) => None,
        _ if root_name(call) == Some(name) && edit.view.identity(edit.account, User, name)?.is_none() => None,
        _ => Some(name),
    };

    authorise(call, edit, user, &[action])?;
    user.map(|user| exact_identity(edit, User, user).map(|user| user.name)).transpose()
}

/// Returns a service account on which the caller may perform `actions`.
fn authorised_key(
    call: &AdminCall<'_>,
    edit: &IdentityEdit<'_>,
    id: &str,
    actions: &[&str],
) -> Result<CustomKey, OpError> {
    match edit.custom_key(id)? {
        Some(key) if is_service_account(edit, &key)? => {
            authorise(call, edit, key.user.as_deref(), actions)?;
            Ok(key)
        }
        _ => {
            // Only a caller who may look up this key in IAM learns that it is no service account.
            call.authorise(edit, &["GetAccessKeyLastUsed"], &[("AccessKeyId", id)])?;
            Err(IdentityError::NoSuchEntity(format!("service account {id}")).into())
        }
    }
}

/// Whether the key is neither a user's own key nor a root key that an operator manages.
fn is_service_account(edit: &IdentityEdit<'_>, key: &CustomKey) -> Result<bool, OpError> {
    if let Some(user) = &key.user {
        return Ok(user.as_str() != key.access_key_id.as_str());
    }
    Ok(edit.view.user_access_key(&key.stored_id)?.is_some_and(|record| !custom_keys::is_managed_by_operator(&record)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edited_key(body: &str) -> Result<SetKey, Error> {
        let key = SetKey { expires_at: Some(Timestamp(5)), policy: Some("policy".into()), ..SetKey::default() };
        let request: Request = serde_json::from_str(body).expect("valid JSON");
        Ok(apply_changes(key, request.changes()?))
    }

    #[test]
    fn edit_keeps_the_restrictions_that_it_does_not_mention() {
        let body = r#"{"newSecretKey":"new secret","newPolicy":null,"newExpiration":"0001-01-01T00:00:00Z"}"#;
        let key = edited_key(body).expect("valid request");

        assert_eq!(key.secret_access_key, Some(SecretAccessKey("new secret".into())));
        assert_eq!((key.expires_at, key.policy.as_deref()), (Some(Timestamp(5)), Some("policy")));
    }

    #[test]
    fn expiry_is_removed_only_by_the_unix_epoch() {
        assert_eq!(edited_key(r#"{"newExpiration":"1970-01-01T00:00:00Z"}"#).expect("valid request").expires_at, None);
        assert!(edited_key(r#"{"newExpiration":"tomorrow"}"#).is_err());
    }
}
