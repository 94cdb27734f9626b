//! The actions on roles alone, and those of STS.

use super::{
    actions::{Outcome, document, nothing},
    form::Form,
    write,
};
use crate::xml::Xml;
use bulkhead_cell_index::{
    date::document_date,
    identity::{IdentityKind, Role},
    restrictions::requests,
    seal::CellKey,
};
use bulkhead_cell_limits::{
    CHAINED_SESSION_SECONDS_MAX, ROLE_SESSION_SECONDS_MIN, ROOT_SESSION_SECONDS_MAX, SESSION_SECONDS_MAX,
    SESSION_SECONDS_MIN, USER_SESSION_SECONDS_MAX,
};
use bulkhead_cell_ops::{
    Caller, OpError,
    authorise::authorise_role,
    identities::{
        Edit, IdentityError,
        sessions::{Holder, NewSession, RoleSource},
    },
};
use bulkhead_policy::Identity as Signer;

/// Whether the caller may assume the role in the request.
///
/// # Errors
/// `AccessDenied`, also for a role that does not exist: its names are for the account only.
pub fn check_trust(caller: &Caller, action: &str, form: &Form, edit: &Edit<'_>) -> Result<(), OpError> {
    let name = form.role_in_arn()?;
    let arn = form.need("RoleArn")?;
    let role = edit.view.identity(edit.account, IdentityKind::Role, name)?;
    let role = role.filter(|role| write::arn(edit.account, "role", &role.path, &role.name) == arn);
    authorise_role(
        caller,
        action,
        arn,
        role.as_ref().and_then(|role| role.role.as_ref()).map(|role| role.trust.as_str()),
    )
}

pub fn who(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    let bulkhead_policy::Caller::Known(identity) = form.caller() else { return Err(OpError::AccessDenied(None)) };
    document(|xml| {
        xml.text("Arn", &identity.arn());
        xml.maybe("UserId", identity.user_id().as_deref());
        xml.value("Account", edit.account);
    })
}

pub fn create(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    let role = Role {
        trust: form.need("AssumeRolePolicyDocument")?.to_owned(),
        description: form.get("Description").map(str::to_owned),
        session_seconds_max: form.seconds("MaxSessionDuration", ROLE_SESSION_SECONDS_MIN)?,
    };
    let mut made = edit.create_role(form.need("RoleName")?, form.get("Path").unwrap_or("/"), form.tags(), role)?;
    edit.show_trust([&mut made])?;
    document(|xml| xml.group("Role", |xml| write::identity(xml, edit.account, IdentityKind::Role, &made)))
}

pub fn get(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    let mut role = edit.identity(IdentityKind::Role, form.need("RoleName")?)?;
    edit.show_trust([&mut role])?;
    document(|xml| xml.group("Role", |xml| write::identity(xml, edit.account, IdentityKind::Role, &role)))
}

pub fn update(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    let seconds = form.seconds("MaxSessionDuration", 0)?;
    let changed = edit.change_role(form.need("RoleName")?, |role| {
        if let Some(description) = form.given("Description") {
            role.description = some_text(description);
        }
        if form.get("MaxSessionDuration").is_some() {
            role.session_seconds_max = seconds;
        }
    })?;
    if form.get("MaxSessionDuration").is_some() {
        edit.override_unsent(requests::session_duration_set(&changed.id, seconds))?;
    }

    // Unlike those of other changes, the answer has a result, which is empty.
    document(|_| {})
}

pub fn update_description(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    let missing = || IdentityError::Invalid("The parameter Description is missing.".into());
    let description = form.given("Description").ok_or_else(missing)?;
    let mut changed = edit.change_role(form.need("RoleName")?, |role| role.description = some_text(description))?;
    edit.show_trust([&mut changed])?;
    document(|xml| xml.group("Role", |xml| write::identity(xml, edit.account, IdentityKind::Role, &changed)))
}

/// An empty description is none.
fn some_text(text: &str) -> Option<String> {
    Some(text.to_owned()).filter(|text| !text.is_empty())
}

pub fn update_trust(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    edit.change_trust(form.need("RoleName")?, form.need("PolicyDocument")?)?;
    nothing()
}

/// There are no instance profiles. Terraform asks for them before it deletes a role.
pub fn list_instance_profiles(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    edit.identity(IdentityKind::Role, form.need("RoleName")?)?;
    document(|xml| {
        xml.group("InstanceProfiles", |_| {});
        write::page_end(xml, None);
    })
}

pub fn assume(form: &Form, edit: &mut Edit<'_>, cell_key: &CellKey) -> Outcome {
    let name = form.role_in_arn()?;
    let session = form.need("RoleSessionName")?;
    let role = edit.identity(IdentityKind::Role, name)?;
    let seconds = form.seconds("DurationSeconds", ROLE_SESSION_SECONDS_MIN)?;
    let is_chained = matches!(form.caller(), bulkhead_policy::Caller::Known(Signer::Session { .. }));
    if is_chained && seconds > CHAINED_SESSION_SECONDS_MAX {
        let message = format!(
            "DurationSeconds is {seconds} and must be at most {CHAINED_SESSION_SECONDS_MAX} when roles are chained."
        );
        return Err(IdentityError::Invalid(message).into());
    }
    let person = form.signing_session.as_ref().and_then(|parent| parent.person.as_deref());
    let attributes = (form.get("Policy"), None, &form.session);
    let source = form.source_key().map(|key| RoleSource { key, session: form.signing_session.as_deref() });
    let made = edit.assume_role(name, (session, person), attributes, source, seconds, cell_key)?;
    let path = role.path;
    let session = session.to_owned();
    let signer = Signer::Session { account: edit.account, path, role: role.name, id: Some(role.id), session };
    document(|xml| {
        credentials(xml, &made);
        xml.group("AssumedRoleUser", |xml| {
            xml.maybe("AssumedRoleId", signer.user_id().as_deref());
            xml.text("Arn", &signer.arn());
        });
    })
}

pub fn session(form: &Form, edit: &mut Edit<'_>, cell_key: &CellKey) -> Outcome {
    let holder = Holder::Key(form.permanent_key()?.clone());
    form.reject("Policy")?;
    let session = edit.new_session(holder, session_seconds(form)?, SESSION_SECONDS_MIN..=USER_SESSION_SECONDS_MAX)?;
    let made = edit.issue(session, cell_key)?;
    document(|xml| credentials(xml, &made))
}

/// The duration of a session that is requested with an access key. Sessions of the root user are shortened.
pub fn session_seconds(form: &Form) -> Result<u32, OpError> {
    let asked = form.seconds("DurationSeconds", SESSION_SECONDS_MAX)?;
    let is_root = matches!(form.caller(), bulkhead_policy::Caller::Known(Signer::Root(_)));
    Ok(if is_root && asked <= USER_SESSION_SECONDS_MAX { asked.min(ROOT_SESSION_SECONDS_MAX) } else { asked })
}

pub fn credentials(xml: &mut Xml, made: &NewSession) {
    xml.group("Credentials", |xml| {
        xml.text("AccessKeyId", made.session.key.as_str());
        xml.text("SecretAccessKey", &made.secret);
        xml.text("SessionToken", &made.token);
        xml.text("Expiration", &document_date(made.session.expires));
    });
    xml.maybe("SourceIdentity", made.session.tags.source_identity.as_deref());
}
