//! GetSignInSession, GetShareCredentials and RevokeSession, which let a browser work without a permanent access key.

use super::{
    actions::{Outcome, document, nothing},
    form::Form,
    roles::credentials,
};
use bulkhead_cell_index::seal::CellKey;
use bulkhead_cell_limits::{SHARE_SECONDS_DEFAULT, SIGN_IN_SECONDS_DEFAULT};
use bulkhead_cell_ops::{
    Caller, OpError,
    authorise::{Verdict, authorise_in_account, judge_in_account},
    identities::{Edit, purpose::Sharer},
};

/// Authorises one of these actions. They give an access key nothing that it cannot do already, so only an explicit
/// Deny stops a key or its sign-in session. Other sessions need an Allow, because the new credentials outlive them.
///
/// # Errors
/// `AccessDenied`
pub fn authorise(caller: &Caller, form: &Form, action: &str, arn: &str) -> Result<(), OpError> {
    let verdict = judge_in_account(caller, action, arn);
    if form.has_permissions_of_key() && matches!(verdict, Verdict::Policies(decision) if !decision.is_explicit_deny()) {
        return Ok(());
    }
    authorise_in_account(caller, action, arn)
}

pub fn sign_in(form: &Form, edit: &mut Edit<'_>, cell_key: &CellKey) -> Outcome {
    let key = form.permanent_key()?;
    form.reject("Policy")?;
    let session = edit.sign_in_session(key, form.seconds("DurationSeconds", SIGN_IN_SECONDS_DEFAULT)?)?;
    let made = edit.issue(session, cell_key)?;
    document(|xml| credentials(xml, &made))
}

pub fn share(form: &Form, edit: &mut Edit<'_>, cell_key: &CellKey) -> Outcome {
    let sharer = match &form.signing_session {
        Some(session) => Sharer::Session(session),
        None => Sharer::Key(form.permanent_key()?),
    };
    form.reject("Policy")?;
    let seconds = form.seconds("DurationSeconds", SHARE_SECONDS_DEFAULT)?;
    let made = edit.issue(edit.share_session(sharer, form.shared_object()?, seconds)?, cell_key)?;
    document(|xml| credentials(xml, &made))
}

pub fn revoke(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    match (form.given("AccessKeyId"), &form.signing_session) {
        (None, Some(own)) => edit.revoke_session(own.key.as_str(), true)?,
        _ => edit.revoke_session(form.need("AccessKeyId")?, false)?,
    }
    nothing()
}
