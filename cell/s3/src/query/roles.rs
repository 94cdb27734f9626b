//! The IAM actions that apply only to roles, and the STS actions GetCallerIdentity, AssumeRole ([`assume`]) and
//! GetSessionToken ([`session`]).

use super::{
    actions::{ActionResult, no_result, xml_result},
    form::Form,
    write,
};
use crate::xml::XmlWriter;
use bulkhead_cell_index::{
    cell_key::CellKey,
    date::xml_date,
    identity::{IdentityKind, Role},
    restrictions::request_restrictions,
};
use bulkhead_cell_limits::{
    CHAINED_SESSION_SECONDS_MAX, ROLE_SESSION_SECONDS_MIN, ROOT_SESSION_SECONDS_MAX, SESSION_SECONDS_MAX,
    SESSION_SECONDS_MIN, USER_SESSION_SECONDS_MAX,
};
use bulkhead_cell_ops::{
    Caller, OpError,
    authorise::authorise_assume_role,
    identities::{
        IdentityEdit, IdentityError,
        sessions::{AssumeRoleCredentials, IssuedCredentials, SessionHolder},
    },
};
use bulkhead_policy::Identity as CallerIdentity;

/// Checks that the caller may assume the role in the request.
///
/// # Errors
/// Fails with `AccessDenied`, even if the role does not exist, so that role names are not disclosed outside the
/// account.
pub fn check_may_assume_role(
    caller: &Caller,
    action: &str,
    form: &Form,
    edit: &IdentityEdit<'_>,
) -> Result<(), OpError> {
    let name = form.role_name_from_arn()?;
    let arn = form.required("RoleArn")?;
    let role = edit.view.identity(edit.account, IdentityKind::Role, name)?;
    let role = role.filter(|role| write::arn(edit.account, "role", &role.path, &role.name) == arn);
    authorise_assume_role(
        caller,
        action,
        arn,
        role.as_ref().and_then(|role| role.role.as_ref()).map(|role| role.trust_policy.as_str()),
    )
}

pub fn get_caller_identity(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    let bulkhead_policy::Caller::Authenticated(identity) = form.caller() else {
        return Err(OpError::AccessDenied(None));
    };
    xml_result(|xml| {
        xml.text("Arn", &identity.arn());
        xml.optional_text("UserId", identity.user_id().as_deref());
        xml.value("Account", edit.account);
    })
}

pub fn create(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    let role = Role {
        trust_policy: form.required("AssumeRolePolicyDocument")?.to_owned(),
        description: form.get("Description").map(str::to_owned),
        session_seconds_max: form.parse_seconds("MaxSessionDuration", ROLE_SESSION_SECONDS_MIN)?,
    };

    let mut new_role =
        edit.create_role(form.required("RoleName")?, form.get("Path").unwrap_or("/"), form.tags(), role)?;
    edit.render_trust_policies([&mut new_role])?;
    xml_result(|xml| {
        xml.parent_element("Role", |xml| write::identity(xml, edit.account, IdentityKind::Role, &new_role))
    })
}

pub fn get(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    let mut role = edit.identity(IdentityKind::Role, form.required("RoleName")?)?;
    edit.render_trust_policies([&mut role])?;
    xml_result(|xml| xml.parent_element("Role", |xml| write::identity(xml, edit.account, IdentityKind::Role, &role)))
}

pub fn update(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    let session_seconds_max = form.parse_seconds("MaxSessionDuration", 0)?;
    let updated_role = edit.change_role(form.required("RoleName")?, |role| {
        if let Some(description) = form.get_allowing_empty("Description") {
            role.description = non_empty(description);
        }
        if form.get("MaxSessionDuration").is_some() {
            role.session_seconds_max = session_seconds_max;
        }
    })?;

    if form.get("MaxSessionDuration").is_some() {
        edit.record_restrictions_if_needed(request_restrictions::for_session_duration_set(
            &updated_role.id,
            session_seconds_max,
        ))?;
    }

    // Unlike other updates, UpdateRole responds with an empty result element.
    xml_result(|_| {})
}

pub fn update_description(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    let missing_error = || IdentityError::Invalid("The parameter Description is missing.".into());
    let description = form.get_allowing_empty("Description").ok_or_else(missing_error)?;
    let mut updated_role =
        edit.change_role(form.required("RoleName")?, |role| role.description = non_empty(description))?;
    edit.render_trust_policies([&mut updated_role])?;
    xml_result(|xml| {
        xml.parent_element("Role", |xml| write::identity(xml, edit.account, IdentityKind::Role, &updated_role))
    })
}

/// Converts an empty description to `None`.
fn non_empty(text: &str) -> Option<String> {
    Some(text.to_owned()).filter(|text| !text.is_empty())
}

pub fn update_trust(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    edit.set_trust_policy(form.required("RoleName")?, form.required("PolicyDocument")?)?;
    no_result()
}

/// Returns an empty list, because Bulkhead has no instance profiles. Terraform requests them before it deletes a role.
pub fn list_instance_profiles(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    edit.identity(IdentityKind::Role, form.required("RoleName")?)?;
    xml_result(|xml| {
        xml.parent_element("InstanceProfiles", |_| {});
        write::pagination(xml, None);
    })
}

pub fn assume(form: &Form, edit: &mut IdentityEdit<'_>, cell_key: &CellKey) -> ActionResult {
    let role_name = form.role_name_from_arn()?;
    let session_name = form.required("RoleSessionName")?;
    let role = edit.identity(IdentityKind::Role, role_name)?;
    let duration_seconds = form.parse_seconds("DurationSeconds", ROLE_SESSION_SECONDS_MIN)?;
    let is_role_chaining =
        matches!(form.caller(), bulkhead_policy::Caller::Authenticated(CallerIdentity::Session { .. }));

    if is_role_chaining && duration_seconds > CHAINED_SESSION_SECONDS_MAX {
        let message = format!(
            "DurationSeconds is {duration_seconds} and must be at most {CHAINED_SESSION_SECONDS_MAX} when roles are \
             chained."
        );
        return Err(IdentityError::Invalid(message).into());
    }

    let audit_subject =
        form.signing_session.as_ref().and_then(|parent_session| parent_session.audit_subject.as_deref());
    let policy_and_tags = (form.get("Policy"), None, &form.new_session_tags);
    let assuming_credentials = form
        .originating_access_key()
        .map(|key| AssumeRoleCredentials { key, session: form.signing_session.as_deref() });
    let new_session = edit.assume_role(
        role_name,
        (session_name, audit_subject),
        policy_and_tags,
        assuming_credentials,
        duration_seconds,
        cell_key,
    )?;
    let path = role.path;
    let session_name = session_name.to_owned();
    let session_identity =
        CallerIdentity::Session { account: edit.account, path, role: role.name, role_id: Some(role.id), session_name };

    xml_result(|xml| {
        write_credentials(xml, &new_session);
        xml.parent_element("AssumedRoleUser", |xml| {
            xml.optional_text("AssumedRoleId", session_identity.user_id().as_deref());
            xml.text("Arn", &session_identity.arn());
        });
    })
}

pub fn session(form: &Form, edit: &mut IdentityEdit<'_>, cell_key: &CellKey) -> ActionResult {
    let holder = SessionHolder::Key(form.require_permanent_key()?.clone());
    form.reject_parameter("Policy")?;
    let session = edit.new_session(holder, session_seconds(form)?, SESSION_SECONDS_MIN..=USER_SESSION_SECONDS_MAX)?;
    let new_session = edit.issue_credentials(session, cell_key)?;
    xml_result(|xml| write_credentials(xml, &new_session))
}

/// Returns the duration of a session that is requested with an access key. The default is `SESSION_SECONDS_MAX`, but a
/// user may request up to `USER_SESSION_SECONDS_MAX`. For the root user, a valid duration is capped at
/// `ROOT_SESSION_SECONDS_MAX`.
pub fn session_seconds(form: &Form) -> Result<u32, OpError> {
    let requested_seconds = form.parse_seconds("DurationSeconds", SESSION_SECONDS_MAX)?;
    let is_root = matches!(form.caller(), bulkhead_policy::Caller::Authenticated(CallerIdentity::Root(_)));
    Ok(if is_root && requested_seconds <= USER_SESSION_SECONDS_MAX {
        requested_seconds.min(ROOT_SESSION_SECONDS_MAX)
    } else {
        requested_seconds
    })
}

pub fn write_credentials(xml: &mut XmlWriter, new_session: &IssuedCredentials) {
    xml.parent_element("Credentials", |xml| {
        xml.text("AccessKeyId", new_session.session.access_key_id.as_str());
        xml.text("SecretAccessKey", &new_session.secret);
        xml.text("SessionToken", &new_session.token);
        xml.text("Expiration", &xml_date(new_session.session.expires_at));
    });
    xml.optional_text("SourceIdentity", new_session.session.attributes.source_identity.as_deref());
}
