//! The values of policy condition keys in requests to IAM and STS.
//!
//! A request parameter sets a condition key only if the action uses that parameter. Otherwise a client could satisfy a
//! condition with a parameter that has no effect.

use super::{actions::ResourceKind, form::Form, managed};
use bulkhead_cell_index::identity::IdentityKind::{Role, User};
use bulkhead_cell_ops::{
    OpError,
    identities::{IdentityEdit, IdentityError},
};
use bulkhead_policy::{ConditionValueList, Key, TagOwner};

/// Returns the condition values of a request and of its resource.
pub fn condition_values(
    resource_kind: ResourceKind,
    form: &Form,
    edit: &IdentityEdit<'_>,
) -> Result<ConditionValueList, OpError> {
    let values = request_values(resource_kind, form);
    if permission_to_tag_new_resource(form).is_some() {
        return Ok(values);
    }

    let identity_tags =
        |kind, name: &str| edit.identity(kind, name).map(|resource| (TagOwner::UserOrRole, resource.tags));
    let resource_tags = match resource_kind {
        ResourceKind::User => identity_tags(User, form.user_name().unwrap_or_default()),
        ResourceKind::Role => identity_tags(Role, form.required("RoleName")?),
        ResourceKind::RoleToAssume => identity_tags(Role, form.role_name_from_arn()?),
        ResourceKind::Key => edit
            .key_owner_and_last_use(form.required("AccessKeyId")?)
            .and_then(|(user, _)| identity_tags(User, &user.unwrap_or_default())),
        ResourceKind::Policy => {
            managed::requested_policy(form, edit).map(|resource| (TagOwner::Resource, resource.tags))
        }
        ResourceKind::Provider => edit
            .provider(form.required("OpenIDConnectProviderArn")?)
            .map(|resource| (TagOwner::Resource, resource.tags)),
        ResourceKind::Caller
        | ResourceKind::Account
        | ResourceKind::Session
        | ResourceKind::Group
        | ResourceKind::Users
        | ResourceKind::Groups
        | ResourceKind::Roles
        | ResourceKind::FederatedUser
        | ResourceKind::SignIn
        | ResourceKind::SharedObject => {
            return Ok(values);
        }
    };

    match resource_tags {
        Ok((tag_owner, tags)) => Ok(values.with_tags(tag_owner, &tags)),
        // The action itself reports the missing resource if the caller is authorised.
        Err(OpError::Identity(IdentityError::NoSuchEntity(_))) => Ok(values),
        Err(error) => Err(error),
    }
}

/// Returns the permission to tag the resource that the action creates, or `None` if the action creates no resource that
/// can have tags.
pub fn permission_to_tag_new_resource(form: &Form) -> Option<&'static str> {
    match form.action() {
        "CreateUser" => Some("iam:TagUser"),
        "CreateRole" => Some("iam:TagRole"),
        "CreatePolicy" => Some("iam:TagPolicy"),
        "CreateOpenIDConnectProvider" => Some("iam:TagOpenIDConnectProvider"),
        _ => None,
    }
}

/// Returns the condition values of the request, without those of its resource.
pub fn request_values(resource_kind: ResourceKind, form: &Form) -> ConditionValueList {
    let values = ConditionValueList::default();
    let action = form.action();
    let session_tags = &form.new_session_tags;
    if resource_kind == ResourceKind::RoleToAssume {
        values
            .with_tags(TagOwner::Request, &session_tags.tags)
            .with(&Key::TransitiveTagKeys, &session_tags.transitive_keys)
            .with(&Key::RequestedSourceIdentity, &session_tags.source_identity)
            .with(&Key::RoleSessionName, form.get("RoleSessionName"))
            .with(&Key::ExternalId, form.get("ExternalId"))
    } else if resource_kind == ResourceKind::FederatedUser
        || action.starts_with("Tag")
        || permission_to_tag_new_resource(form).is_some()
    {
        values.with_tags(TagOwner::Request, &form.tags())
    } else if action.starts_with("Untag") {
        values.with(&Key::TagKeys, form.tag_keys())
    } else if action.starts_with("Attach") || action.starts_with("Detach") {
        values.with(&Key::PolicyArn, form.get("PolicyArn"))
    } else {
        values
    }
}
