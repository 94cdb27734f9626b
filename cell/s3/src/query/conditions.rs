//! The values of condition keys in requests to IAM and STS.
//!
//! A parameter has a value only if the action uses it. Otherwise a client could satisfy a condition with a parameter that has no effect.

use super::{actions::On, form::Form, managed};
use bulkhead_cell_index::identity::IdentityKind::{Role, User};
use bulkhead_cell_ops::{
    OpError,
    identities::{Edit, IdentityError},
};
use bulkhead_policy::{Key, TagOf, ValueList};

/// The values of a request and of the resource that it concerns.
pub fn values(on: On, form: &Form, edit: &Edit<'_>) -> Result<ValueList, OpError> {
    let values = of_request(on, form);
    if tag_permission(form).is_some() {
        return Ok(values);
    }
    let of_identity = |kind, name: &str| edit.identity(kind, name).map(|found| (TagOf::Identity, found.tags));
    let found = match on {
        On::User => of_identity(User, form.user().unwrap_or_default()),
        On::Role => of_identity(Role, form.need("RoleName")?),
        On::Trust => of_identity(Role, form.role_in_arn()?),
        On::Key => {
            edit.last_used(form.need("AccessKeyId")?).and_then(|(user, _)| of_identity(User, &user.unwrap_or_default()))
        }
        On::Policy => managed::policy_of(form, edit).map(|found| (TagOf::Resource, found.tags)),
        On::Provider => {
            edit.provider(form.need("OpenIDConnectProviderArn")?).map(|found| (TagOf::Resource, found.tags))
        }
        On::Caller
        | On::Account
        | On::Session
        | On::Group
        | On::Users
        | On::Groups
        | On::Roles
        | On::FederatedUser
        | On::SignIn
        | On::SharedObject => {
            return Ok(values);
        }
    };
    match found {
        Ok((of, tags)) => Ok(values.with_tags(of, &tags)),
        // The action reports this, if the caller is allowed to know.
        Err(OpError::Identity(IdentityError::NoSuchEntity(_))) => Ok(values),
        Err(error) => Err(error),
    }
}

/// If the action creates a resource that can have tags, the permission to tag that resource.
pub fn tag_permission(form: &Form) -> Option<&'static str> {
    match form.action() {
        "CreateUser" => Some("iam:TagUser"),
        "CreateRole" => Some("iam:TagRole"),
        "CreatePolicy" => Some("iam:TagPolicy"),
        "CreateOpenIDConnectProvider" => Some("iam:TagOpenIDConnectProvider"),
        _ => None,
    }
}

/// The values of the request alone.
pub fn of_request(on: On, form: &Form) -> ValueList {
    let values = ValueList::default();
    let action = form.action();
    let session = &form.session;
    if on == On::Trust {
        values
            .with_tags(TagOf::Request, &session.tags)
            .with(&Key::TransitiveTagKeys, &session.transitive)
            .with(&Key::RequestedSourceIdentity, &session.source_identity)
            .with(&Key::RoleSessionName, form.get("RoleSessionName"))
            .with(&Key::ExternalId, form.get("ExternalId"))
    } else if on == On::FederatedUser || action.starts_with("Tag") || tag_permission(form).is_some() {
        values.with_tags(TagOf::Request, &form.tags())
    } else if action.starts_with("Untag") {
        values.with(&Key::TagKeys, form.tag_keys())
    } else if action.starts_with("Attach") || action.starts_with("Detach") {
        values.with(&Key::PolicyArn, form.get("PolicyArn"))
    } else {
        values
    }
}
