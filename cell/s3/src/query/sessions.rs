//! GetSignInSession, GetShareCredentials and RevokeSession, which let a browser work without a permanent access key.

use super::{
    actions::{ActionResult, no_result, xml_result},
    form::Form,
    roles::write_credentials,
};
use bulkhead_cell_index::cell_key::CellKey;
use bulkhead_cell_limits::{SHARE_LINK_SECONDS_DEFAULT, SIGN_IN_SECONDS_DEFAULT};
use bulkhead_cell_ops::{
    Caller, OpError,
    authorise::{AccessVerdict, authorise_in_account, evaluate_in_account},
    identities::{IdentityEdit, special_sessions::ShareLinkCreator},
};

/// Authorises GetSignInSession or GetShareCredentials. The new credentials have no rights that the caller's access key
/// lacks. A request that is signed with that key, or with a console sign-in session obtained with it, is therefore
/// rejected only by an explicit Deny. Any other session needs an Allow, because the new credentials would outlive that
/// session.
///
/// # Errors
/// Fails with `AccessDenied` if the action is not permitted.
pub fn authorise(caller: &Caller, form: &Form, action: &str, arn: &str) -> Result<(), OpError> {
    let verdict = evaluate_in_account(caller, action, arn);
    if form.has_access_key_permissions()
        && matches!(verdict, AccessVerdict::DecidedByPolicies(decision) if !decision.is_explicit_deny())
    {
        return Ok(());
    }
    authorise_in_account(caller, action, arn)
}

pub fn sign_in(form: &Form, edit: &mut IdentityEdit<'_>, cell_key: &CellKey) -> ActionResult {
    let key = form.require_permanent_key()?;
    form.reject_parameter("Policy")?;
    let session = edit.new_console_session(key, form.parse_seconds("DurationSeconds", SIGN_IN_SECONDS_DEFAULT)?)?;
    let new_session = edit.issue_credentials(session, cell_key)?;
    xml_result(|xml| write_credentials(xml, &new_session))
}

pub fn share(form: &Form, edit: &mut IdentityEdit<'_>, cell_key: &CellKey) -> ActionResult {
    let link_creator = match &form.signing_session {
        Some(session) => ShareLinkCreator::Session(session),
        None => ShareLinkCreator::Key(form.require_permanent_key()?),
    };
    form.reject_parameter("Policy")?;
    let seconds = form.parse_seconds("DurationSeconds", SHARE_LINK_SECONDS_DEFAULT)?;
    let new_session =
        edit.issue_credentials(edit.new_share_link_session(link_creator, form.shared_object()?, seconds)?, cell_key)?;
    xml_result(|xml| write_credentials(xml, &new_session))
}

pub fn revoke(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    match (form.get_allowing_empty("AccessKeyId"), &form.signing_session) {
        (None, Some(session)) => edit.revoke_session(session.access_key_id.as_str(), true)?,
        _ => edit.revoke_session(form.required("AccessKeyId")?, false)?,
    }
    no_result()
}
