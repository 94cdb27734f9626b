//! The query protocol of IAM and STS: a form or a URL names an action and its parameters, and the answer is XML.
//!
//! [`actions`] finds and authorises them; the other files execute them. They are signed for the service `iam` or `sts`, and concern the signer's own
//! account.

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

pub use actions::is_known;
pub use form::Form;

use super::{
    answer::Answer,
    body::Incoming,
    changes::Subject,
    context::Context,
    error::{Code, Error},
    xml::Xml,
};
use bulkhead_cell_limits::{FORM_TIMEOUT, QUERY_BYTES_MAX};
use bulkhead_cell_ops::identities::change;
use bytes::Bytes;
use futures::{FutureExt as _, future::BoxFuture};
use http::{HeaderValue, StatusCode, header};
use http_body_util::{BodyExt as _, Collected, Full, Limited};
use sha2::{Digest as _, Sha256};
use std::sync::Arc;

const NAMESPACE_IAM: &str = "https://iam.amazonaws.com/doc/2010-05-08/";
const NAMESPACE_STS: &str = "https://sts.amazonaws.com/doc/2011-06-15/";

/// Executes the action that the request names.
pub async fn answer(cx: &mut Context) -> Result<Answer, Error> {
    let mut form = Form::parse(&cx.head.uri, &cx.document, cx.identity.clone(), cx.signed_by.clone())?;
    let action = actions::find(form.action())?;
    form.check(action.service())?;
    cx.subject = Subject::of_query(&form);
    if action.service() == "sts" {
        let requested = cx.token_tags.take().unwrap_or_else(|| form.session_tags());
        form.session = requested.inherit(&cx.policies.attributes.session)?;
    }
    let caller = cx.caller()?;
    let cell_key = cx.front.keys.cell_key().clone();
    form.signing_session = cx.session.clone();
    form.requester = Some(caller.clone());
    let result = change(cx.cell(), &caller, |edit| {
        action.authorise(&caller, &form, edit)?;
        (action.run)(&form, edit, &cell_key)
    });
    let result = result.await?;
    let name = form.action();
    let id = cx.id.to_string();
    let namespace = if action.service() == "sts" { NAMESPACE_STS } else { NAMESPACE_IAM };
    let answer = Xml::in_namespace(&format!("{name}Response"), Some(namespace), |xml| {
        if let Some(result) = result {
            xml.group(&format!("{name}Result"), |xml| xml.raw(&result));
        }
        xml.group("ResponseMetadata", |xml| xml.text("RequestId", &id));
    });
    Ok(Answer::document(answer).with(header::CONTENT_TYPE, "text/xml"))
}

/// An error as clients of this protocol read it.
pub fn refusal(error: Error, id: &str) -> Answer {
    let is_unknown = matches!(error.code, Code::InvalidAccessKeyId | Code::InvalidToken);
    let (status, code, message) = if is_unknown {
        (StatusCode::FORBIDDEN, "InvalidClientTokenId", "The security token included in the request is invalid.")
    } else {
        (error.code.status(), error.code.name(), &*error.message)
    };
    let document = Xml::in_namespace("ErrorResponse", Some(NAMESPACE_IAM), |xml| {
        xml.group("Error", |xml| {
            xml.text("Type", if status.is_server_error() { "Receiver" } else { "Sender" });
            xml.text("Code", code);
            xml.readable("Message", message);
        });
        xml.text("RequestId", id);
    });
    let mut answer = Answer { status, ..Answer::document(document) }.with(header::CONTENT_TYPE, "text/xml");
    answer.headers.extend(error.headers);
    answer
}

/// Fuzz target: the form of an action.
#[cfg(any(test, fuzzing))]
pub fn fuzz(input: &[u8]) {
    let Ok(form) = Form::parse(&http::Uri::default(), input, bulkhead_policy::Caller::Anonymous, None) else { return };
    let _ = (
        form.tags(),
        form.tag_keys(),
        form.session_tags().inherit(&form.session).is_ok(),
        form.user().is_ok(),
        form.role_in_arn().is_ok(),
        form.policy_name().is_ok(),
        form.version(),
        form.shared_object().is_ok(),
    );
    let _ = (
        form.check("iam").is_ok(),
        form.check("sts").is_ok(),
        actions::find(form.action()).is_ok(),
        form.page(vec!["a", "b", "c"], |name| name),
    );
}

/// Reads the form before its signature is verified: clients state no digest of it, so the signature covers the one that is computed here. Whoever has all
/// parameters in the URL sends no form. The bytes stay in the request too.
pub async fn take_form(cx: &mut Context) -> Result<Bytes, Error> {
    let reading = Arc::clone(&cx.front.queries).try_acquire_owned();
    let Ok(_reading) = reading else { return Err(Error::from(Code::SlowDown).retry_after(1)) };
    take_body(cx, QUERY_BYTES_MAX, |bytes| bytes).await
}

/// The same for a body of up to `max` bytes, for which the caller has reserved memory. `hold` ties the reservation to the bytes.
pub async fn take_body(cx: &mut Context, max: usize, hold: impl FnOnce(Bytes) -> Bytes) -> Result<Bytes, Error> {
    let bytes = match cx.body.take() {
        None => Bytes::new(),
        Some(body) => {
            let read = tokio::time::timeout(FORM_TIMEOUT, collect(body, max)).await;
            let read = read.map_err(|_| Error::from(Code::RequestTimeout))?;
            hold(read.ok_or_else(|| Error::new(Code::MaxMessageLengthExceeded, "The request is too large."))?)
        }
    };
    let digest = HeaderValue::try_from(hex::encode(Sha256::digest(&bytes))).map_err(|_| Code::InternalError)?;
    cx.head_mut()?.headers.insert("x-amz-content-sha256", digest);
    cx.body = (!bytes.is_empty()).then(|| whole(bytes.clone()));
    Ok(bytes)
}

/// The whole body; `None` if it is too large or breaks off. Boxed, because the compiler cannot see otherwise that the future may change threads.
fn collect(body: Incoming, max: usize) -> BoxFuture<'static, Option<Bytes>> {
    let read = Limited::new(body, max).collect();
    read.map(|read| read.ok().map(Collected::to_bytes)).boxed()
}

fn whole(bytes: Bytes) -> Incoming {
    Full::new(bytes).map_err(|never| match never {}).boxed()
}
