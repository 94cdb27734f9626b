//! Sends the reason for `AccessDenied` to clients that ask for it with `x-explain-denial: true`.

use super::{
    context::RequestContext,
    error::{Code, Error},
    head::RequestHead,
    signature::RequestSignature,
};
use bulkhead_cell_limits::DENIAL_REASON_BYTES_MAX;
use bulkhead_cell_ops::denial::{Denial, OTHER_ACCOUNT_EXPLANATION};
use http::HeaderName;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

const EXPLAIN_HEADER: &str = "x-explain-denial";
const REASON_HEADER: &str = "x-denial-reason";
/// The characters to percent-encode in the reason. Spaces and punctuation stay readable.
const REASON_ENCODE_SET: &AsciiSet = &CONTROLS.add(b'%');

/// Whether the client requested an explanation. The header must be signed, so that the holder of a presigned URL cannot
/// learn about the signer's policies.
pub fn is_explanation_requested(signature: &RequestSignature, head: &RequestHead) -> bool {
    signature.is_header_signed(EXPLAIN_HEADER)
        && head.headers.get(EXPLAIN_HEADER).is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"true"))
}

/// Builds the `AccessDenied` error. `denial` is `None` if the caller is outside the resource's account and must not see
/// the details.
pub fn denial_error(denial: Option<Denial>) -> Error {
    match denial {
        Some(Denial { message, explanation }) => {
            Error { denial_explanation: explanation.map(Box::from), ..Error::new(Code::AccessDenied, message) }
        }
        None => Error { denial_explanation: Some(OTHER_ACCOUNT_EXPLANATION.into()), ..Error::from(Code::AccessDenied) },
    }
}

/// Adds `x-denial-reason`. If the denial did not come from a policy, the header repeats the error message, because
/// responses to HEAD have no body.
pub fn explain_in_header(cx: &RequestContext, error: Error) -> Error {
    if !cx.explains_denials || error.code != Code::AccessDenied {
        return error;
    }
    let reason = truncate(error.denial_explanation.as_deref().unwrap_or(&error.message));
    let encoded_reason = utf8_percent_encode(reason, REASON_ENCODE_SET).to_string();
    error.with_header(HeaderName::from_static(REASON_HEADER), encoded_reason)
}

/// Appends the reason for a denial to the error's message. This is used for an error that concerns one item of a batch.
pub fn explain_in_message(cx: &RequestContext, mut error: Error) -> Error {
    if let Some(reason) = error.denial_explanation.as_deref().filter(|_| cx.explains_denials) {
        error.message = format!("{} ({})", error.message, truncate(reason)).into();
    }
    error
}

fn truncate(reason: &str) -> &str {
    (0..=DENIAL_REASON_BYTES_MAX.min(reason.len())).rev().find_map(|end| reason.get(..end)).unwrap_or_default()
}
