//! The query protocol of IAM and STS. A form or a URL specifies an action and its parameters, and the response is XML.
//!
//! [`actions`] finds and authorises actions, and the other files execute them. Requests are signed for the service
//! `iam` or `sts`, and apply to the signer's own account.

mod actions;
mod conditions;
mod credentials;
mod federation;
mod form;
mod identities;
mod managed;
mod policies;
mod providers;
mod roles;
mod sessions;
mod write;

pub use actions::is_known_service;
pub use form::Form;

use super::{
    audit::AffectedResources,
    body::IncomingBody,
    context::RequestContext,
    error::{Code, Error},
    reply::Reply,
    xml::XmlWriter,
};
use bulkhead_cell_limits::{BYTES_PER_FORM_TIMEOUT, FORM_TIMEOUT, IAM_REQUEST_BYTES_MAX};
use bulkhead_cell_ops::{
    Caller, OpError,
    identities::{IdentityEdit, aws_managed::find_managed_policy, commit_edit},
};
use bytes::Bytes;
use futures::{FutureExt as _, future::BoxFuture};
use http::{HeaderValue, StatusCode, Uri, header};
use http_body_util::{BodyExt as _, Collected, Full, Limited};
use sha2::{Digest as _, Sha256};
use std::sync::Arc;

const NAMESPACE_IAM: &str = "https://iam.amazonaws.com/doc/2010-05-08/";
const NAMESPACE_STS: &str = "https://sts.amazonaws.com/doc/2011-06-15/";

/// Executes the action that the request specifies.
pub async fn handle(cx: &mut RequestContext) -> Result<Reply, Error> {
    let stored_key_id = cx.access_key_id.as_ref().map(|id| cx.policies.stored_key_id(id).clone());
    let mut form = Form::parse(&cx.head.uri, &cx.buffered_body, cx.identity.clone(), stored_key_id)?;
    let action = actions::find(form.action())?;
    form.check_parameters(action.service())?;
    cx.affected_resources = AffectedResources::from_iam_or_sts_request(&form);
    if action.service() == "sts" {
        let requested_tags = cx.identity_token_tags.take().unwrap_or_else(|| form.session_tags());
        form.new_session_tags = requested_tags.inherit_and_validate(&cx.policies.attributes.session_attributes)?;
    }

    let caller = cx.caller()?;
    let cell_key = cx.api.access_keys.cell_key().clone();
    form.signing_session = cx.session.clone();
    form.caller_with_conditions = Some(caller.clone());

    let result = commit_edit(cx.node(), &caller, |edit| {
        action.authorise(&caller, &form, edit)?;
        (action.run)(&form, edit, &cell_key)
    });

    let result = result.await?;
    let action_name = form.action();
    let request_id = cx.request_id.to_string();
    let namespace = if action.service() == "sts" { NAMESPACE_STS } else { NAMESPACE_IAM };
    let response_xml = XmlWriter::document_in_namespace(&format!("{action_name}Response"), Some(namespace), |xml| {
        if let Some(result) = result {
            xml.parent_element(&format!("{action_name}Result"), |xml| xml.raw(&result));
        }
        xml.parent_element("ResponseMetadata", |xml| xml.text("RequestId", &request_id));
    });

    Ok(Reply::xml(response_xml).with_header(header::CONTENT_TYPE, "text/xml"))
}

/// Checks that the signer of a request in another protocol may perform an IAM action with these parameters.
///
/// # Errors
/// Fails with [`OpError::AccessDenied`] if the equivalent IAM request would.
pub fn authorise(
    cx: &RequestContext,
    caller: &Caller,
    edit: &IdentityEdit<'_>,
    action: &str,
    parameters: &[(&str, &str)],
) -> Result<(), OpError> {
    let mut fields = vec![format!("Action={action}")];
    fields.extend(parameters.iter().map(|(name, value)| format!("{name}={}", write::url_encode(value))));

    let internal_error = |error: Error| OpError::Internal(error.message.into_owned());
    let stored_key_id = cx.access_key_id.as_ref().map(|id| cx.policies.stored_key_id(id).clone());
    let mut form = Form::parse(&Uri::default(), fields.join("&").as_bytes(), cx.identity.clone(), stored_key_id)
        .map_err(internal_error)?;
    form.signing_session = cx.session.clone();
    actions::find(action).map_err(internal_error)?.authorise(caller, &form, edit)
}

/// Returns the ARN that a managed policy has, or would have if it were created without a path.
///
/// # Errors
/// Fails if the index cannot be read.
pub fn policy_arn_by_name(edit: &IdentityEdit<'_>, name: &str) -> Result<String, OpError> {
    Ok(match find_managed_policy(edit.view, edit.account, name)? {
        Some(policy) => write::policy_arn(edit.account, &policy),
        None => write::arn(edit.account, "policy", "/", name),
    })
}

/// Formats an error for IAM and STS clients.
pub fn error_reply(error: Error, request_id: &str) -> Reply {
    let is_unknown_credential = matches!(error.code, Code::InvalidAccessKeyId | Code::InvalidToken);
    let (status, code, message) = if is_unknown_credential {
        (StatusCode::FORBIDDEN, "InvalidClientTokenId", "The security token included in the request is invalid.")
    } else {
        (error.code.status(), error.code.name(), &*error.message)
    };

    let mut reply = xml_error_reply(NAMESPACE_IAM, status, code, message, request_id);
    reply.headers.extend(error.headers);
    reply
}

/// Formats an error in the query protocol, which IAM, STS and SNS share.
pub(crate) fn xml_error_reply(
    namespace: &str,
    status: StatusCode,
    code: &str,
    message: &str,
    request_id: &str,
) -> Reply {
    let document = XmlWriter::document_in_namespace("ErrorResponse", Some(namespace), |xml| {
        xml.parent_element("Error", |xml| {
            xml.text("Type", if status.is_server_error() { "Receiver" } else { "Sender" });
            xml.text("Code", code);
            xml.sanitized_text("Message", message);
        });
        xml.text("RequestId", request_id);
    });

    Reply { status, ..Reply::xml(document) }.with_header(header::CONTENT_TYPE, "text/xml")
}

/// Fuzz target. The input is the form-encoded body of an IAM or STS request.
#[cfg(any(test, fuzzing))]
pub fn fuzz(input: &[u8]) {
    let Ok(form) = Form::parse(&Uri::default(), input, bulkhead_policy::Caller::Anonymous, None) else { return };
    let _ = (
        form.tags(),
        form.tag_keys(),
        form.session_tags().inherit_and_validate(&form.new_session_tags).is_ok(),
        form.user_name().is_ok(),
        form.role_name_from_arn().is_ok(),
        form.policy_name().is_ok(),
        form.policy_version(),
        form.shared_object().is_ok(),
    );

    let _ = (
        form.check_parameters("iam").is_ok(),
        form.check_parameters("sts").is_ok(),
        actions::find(form.action()).is_ok(),
        form.paginate(vec!["a", "b", "c"], |name| name),
    );
}

/// Reads the form-encoded body before the signature is verified. Clients do not send the body's SHA-256 hash, which the
/// signature covers, so it is computed here. A client that puts all parameters in the URL sends no body. The bytes are
/// also put back into `cx.body`, so that they can be read again.
pub async fn read_form(cx: &mut RequestContext) -> Result<Bytes, Error> {
    let permit = Arc::clone(&cx.api.iam_body_read_permits).try_acquire_owned();
    let Ok(_permit) = permit else { return Err(Error::from(Code::SlowDown).with_retry_after(1)) };
    read_body(cx, IAM_REQUEST_BYTES_MAX, |bytes| bytes).await
}

/// Like [`read_form`], but for a body of up to `max_bytes` for which the caller has reserved memory.
/// `attach_reservation` ties the reservation to the bytes.
pub async fn read_body(
    cx: &mut RequestContext,
    max_bytes: usize,
    attach_reservation: impl FnOnce(Bytes) -> Bytes,
) -> Result<Bytes, Error> {
    let bytes = match cx.body.take() {
        None => Bytes::new(),
        Some(body) => {
            let timeout = FORM_TIMEOUT * u32::try_from(max_bytes.div_ceil(BYTES_PER_FORM_TIMEOUT)).unwrap_or(1).max(1);
            let result = tokio::time::timeout(timeout, collect_body(body, max_bytes)).await;
            let body_bytes = result.map_err(|_| Error::from(Code::RequestTimeout))?;
            attach_reservation(
                body_bytes.ok_or_else(|| Error::new(Code::MaxMessageLengthExceeded, "The request is too large."))?,
            )
        }
    };

    let digest = HeaderValue::try_from(hex::encode(Sha256::digest(&bytes))).map_err(|_| Code::InternalError)?;
    cx.head_mut()?.headers.insert("x-amz-content-sha256", digest);
    cx.body = (!bytes.is_empty()).then(|| body_from_bytes(bytes.clone()));
    Ok(bytes)
}

/// Returns the whole body, or `None` if it is too large or truncated. The future is boxed because the compiler cannot
/// otherwise prove that it is `Send`.
fn collect_body(body: IncomingBody, max_bytes: usize) -> BoxFuture<'static, Option<Bytes>> {
    let collect_future = Limited::new(body, max_bytes).collect();
    collect_future.map(|result| result.ok().map(Collected::to_bytes)).boxed()
}

fn body_from_bytes(bytes: Bytes) -> IncomingBody {
    Full::new(bytes).map_err(|infallible| match infallible {}).boxed()
}
