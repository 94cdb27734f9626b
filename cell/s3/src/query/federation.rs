//! The actions of STS that return credentials for others than users and those who may assume roles: for federated users, and for whoever has a token of an
//! identity provider.

use super::{
    actions::{On, Outcome, document},
    conditions,
    form::Form,
    roles::{credentials, session_seconds},
    write,
};
use bulkhead_cell_index::{identity::IdentityKind, seal::CellKey};
use bulkhead_cell_limits::ROLE_SESSION_SECONDS_MIN;
use bulkhead_cell_ops::{
    OpError,
    authorise::authorise_role,
    identities::{Edit, check_name},
};
use bulkhead_policy::{Caller, Identity, TagOf, WebIdentity};

/// The federated user in the request.
///
/// # Errors
/// `Invalid`
pub fn user(form: &Form, edit: &Edit<'_>) -> Result<Identity, OpError> {
    let name = form.need("Name")?;
    check_name("name", name, 32)?;
    Ok(Identity::Federated { account: edit.account, name: name.to_owned() })
}

pub fn token(form: &Form, edit: &mut Edit<'_>, cell_key: &CellKey) -> Outcome {
    let key = form.permanent_key()?;
    let user = user(form, edit)?;
    let seconds = session_seconds(form)?;
    let made = edit.federate(key, form.need("Name")?, (form.get("Policy"), &form.session), seconds, cell_key)?;
    document(|xml| {
        credentials(xml, &made);
        xml.group("FederatedUser", |xml| {
            xml.maybe("FederatedUserId", user.user_id().as_deref());
            xml.text("Arn", &user.arn());
        });
    })
}

/// The verified claims of the request's identity token.
fn web_identity(form: &Form) -> Result<&WebIdentity, OpError> {
    let Caller::Web(web) = form.caller() else {
        let message = format!("{} requests must not be signed. They are authenticated by the token.", form.action());
        return Err(OpError::AccessDenied(Some(message.into())));
    };
    Ok(web)
}

/// Lists the roles for which AssumeRoleWithWebIdentity would succeed with the same token and session name.
pub fn list_roles(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    web_identity(form)?;
    let caller = form.requester.as_ref().ok_or(OpError::AccessDenied(None))?;
    let mut accepting = Vec::new();
    for identity in edit.view.identities(edit.account, IdentityKind::Role)? {
        let Some(role) = identity.role else { continue };
        let arn = write::arn(edit.account, "role", &identity.path, &identity.name);
        let values = conditions::of_request(On::Trust, form).with_tags(TagOf::Identity, &identity.tags);
        let caller = caller.with_values(values);
        let mut permissions = ["sts:AssumeRoleWithWebIdentity"].into_iter().chain(form.session.permissions());
        match permissions.try_for_each(|action| authorise_role(&caller, action, &arn, Some(&role.trust))) {
            Ok(()) => accepting.push((identity.name, arn, role.session_seconds_max)),
            Err(OpError::AccessDenied(_)) => {}
            Err(error) => return Err(error),
        }
    }
    accepting.sort_unstable();
    document(|xml| {
        write::members(xml, "Roles", &accepting, |xml, (name, arn, seconds)| {
            xml.text("RoleName", name);
            xml.text("Arn", arn);
            xml.value("MaxSessionDuration", seconds);
        });
    })
}

pub fn assume(form: &Form, edit: &mut Edit<'_>, cell_key: &CellKey) -> Outcome {
    let web = web_identity(form)?;
    let name = form.role_in_arn()?;
    let session = form.need("RoleSessionName")?;
    let role = edit.identity(IdentityKind::Role, name)?;
    let seconds = form.seconds("DurationSeconds", ROLE_SESSION_SECONDS_MIN)?;
    let attributes = (form.get("Policy"), Some(web), &form.session);
    let made = edit.assume_role(name, (session, Some(&web.person())), attributes, None, seconds, cell_key)?;
    let account = edit.account;
    let path = role.path;
    let session = session.to_owned();
    let signer = Identity::Session { account, path, role: role.name, id: Some(role.id), session };
    document(|xml| {
        credentials(xml, &made);
        xml.group("AssumedRoleUser", |xml| {
            xml.maybe("AssumedRoleId", signer.user_id().as_deref());
            xml.text("Arn", &signer.arn());
        });
        for (element, claim) in [("SubjectFromWebIdentityToken", "sub"), ("Audience", "aud"), ("Provider", "iss")] {
            if let Some(text) = web.claim(claim) {
                xml.readable(element, text);
            }
        }
    })
}
