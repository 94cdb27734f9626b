//! The STS actions that issue credentials to federated users and to holders of a token from an identity provider.

use super::{
    actions::{ActionResult, ResourceKind, xml_result},
    conditions,
    form::Form,
    roles::{session_seconds, write_credentials},
    write,
};
use bulkhead_cell_index::{cell_key::CellKey, identity::IdentityKind};
use bulkhead_cell_limits::ROLE_SESSION_SECONDS_MIN;
use bulkhead_cell_ops::{
    OpError,
    authorise::authorise_assume_role,
    identities::{IdentityEdit, check_name},
};
use bulkhead_policy::{Caller, Identity, TagOwner, WebIdentity};

/// Returns the federated user in the request.
///
/// # Errors
/// Fails with `Invalid` if the name is missing or malformed.
pub fn federated_user(form: &Form, edit: &IdentityEdit<'_>) -> Result<Identity, OpError> {
    let name = form.required("Name")?;
    check_name("name", name, 32)?;
    Ok(Identity::Federated { account: edit.account, name: name.to_owned() })
}

pub fn get_federation_token(form: &Form, edit: &mut IdentityEdit<'_>, cell_key: &CellKey) -> ActionResult {
    let key = form.require_permanent_key()?;
    let user = federated_user(form, edit)?;
    let duration_seconds = session_seconds(form)?;
    let new_session = edit.issue_federated_session(
        key,
        form.required("Name")?,
        (form.get("Policy"), &form.new_session_tags),
        duration_seconds,
        cell_key,
    )?;

    xml_result(|xml| {
        write_credentials(xml, &new_session);
        xml.parent_element("FederatedUser", |xml| {
            xml.optional_text("FederatedUserId", user.user_id().as_deref());
            xml.text("Arn", &user.arn());
        });
    })
}

/// Returns the verified claims of the identity provider's token in the request. Fails if the request was signed
/// instead.
fn require_web_identity(form: &Form) -> Result<&WebIdentity, OpError> {
    let Caller::WebIdentity(claims) = form.caller() else {
        let message = format!("{} requests must not be signed. They are authenticated by the token.", form.action());
        return Err(OpError::AccessDenied(Some(message.into())));
    };
    Ok(claims)
}

/// Lists the roles for which AssumeRoleWithWebIdentity would succeed with the request's identity token and session
/// name.
pub fn list_roles(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    require_web_identity(form)?;
    let caller = form.caller_with_conditions.as_ref().ok_or(OpError::AccessDenied(None))?;
    let mut assumable_roles = Vec::new();
    for identity in edit.view.identities(edit.account, IdentityKind::Role)? {
        let Some(role) = identity.role else { continue };
        let arn = write::arn(edit.account, "role", &identity.path, &identity.name);
        let values = conditions::request_values(ResourceKind::RoleToAssume, form)
            .with_tags(TagOwner::UserOrRole, &identity.tags);
        let caller = caller.with_condition_values(values);
        let mut permissions =
            ["sts:AssumeRoleWithWebIdentity"].into_iter().chain(form.new_session_tags.required_permissions());

        match permissions.try_for_each(|action| authorise_assume_role(&caller, action, &arn, Some(&role.trust_policy)))
        {
            Ok(()) => assumable_roles.push((identity.name, arn, role.session_seconds_max)),
            Err(OpError::AccessDenied(_)) => {}
            Err(error) => return Err(error),
        }
    }

    assumable_roles.sort_unstable();
    xml_result(|xml| {
        write::members(xml, "Roles", &assumable_roles, |xml, (name, arn, session_seconds_max)| {
            xml.text("RoleName", name);
            xml.text("Arn", arn);
            xml.value("MaxSessionDuration", session_seconds_max);
        });
    })
}

pub fn assume_role_with_web_identity(form: &Form, edit: &mut IdentityEdit<'_>, cell_key: &CellKey) -> ActionResult {
    let claims = require_web_identity(form)?;
    let role_name = form.role_name_from_arn()?;
    let session_name = form.required("RoleSessionName")?;
    let role = edit.identity(IdentityKind::Role, role_name)?;
    let duration_seconds = form.parse_seconds("DurationSeconds", ROLE_SESSION_SECONDS_MIN)?;
    let policy_claims_and_tags = (form.get("Policy"), Some(claims), &form.new_session_tags);
    let new_session = edit.assume_role(
        role_name,
        (session_name, Some(&claims.audit_subject())),
        policy_claims_and_tags,
        None,
        duration_seconds,
        cell_key,
    )?;
    let account = edit.account;
    let path = role.path;
    let session_name = session_name.to_owned();
    let session_identity = Identity::Session { account, path, role: role.name, role_id: Some(role.id), session_name };

    xml_result(|xml| {
        write_credentials(xml, &new_session);
        xml.parent_element("AssumedRoleUser", |xml| {
            xml.optional_text("AssumedRoleId", session_identity.user_id().as_deref());
            xml.text("Arn", &session_identity.arn());
        });

        for (element, claim) in [("SubjectFromWebIdentityToken", "sub"), ("Audience", "aud"), ("Provider", "iss")] {
            if let Some(text) = claims.claim(claim) {
                xml.sanitized_text(element, text);
            }
        }
    })
}
