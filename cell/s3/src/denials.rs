//! Sends the reason for `AccessDenied` to clients that ask for it with `x-explain-denial: true`.

use super::{
    context::Context,
    error::{Code, Error},
    head::Head,
    signature::RequestSignature,
};
use bulkhead_cell_limits::DENIAL_REASON_BYTES_MAX;
use bulkhead_cell_ops::denial::{Denial, OTHER_ACCOUNT};
use http::HeaderName;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

const EXPLAIN: &str = "x-explain-denial";
const REASON: &str = "x-denial-reason";
/// Spaces and punctuation stay readable.
const ENCODED: &AsciiSet = &CONTROLS.add(b'%');

/// The header must be signed, so that the holder of a presigned URL cannot read about the signer's policies.
pub fn are_requested(verified: &RequestSignature, head: &Head) -> bool {
    verified.covers(EXPLAIN)
        && head.headers.get(EXPLAIN).is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"true"))
}

/// The error for a denial. Only callers outside the resource's account get a denial without details.
pub fn error(denial: Option<Denial>) -> Error {
    match denial {
        Some(Denial { message, explanation }) => {
            Error { explanation: explanation.map(Box::from), ..Error::new(Code::AccessDenied, message) }
        }
        None => Error { explanation: Some(OTHER_ACCOUNT.into()), ..Error::from(Code::AccessDenied) },
    }
}

/// Adds `x-denial-reason`. A denial that no policy decided repeats its message, because responses to HEAD have no body.
pub fn explain_in_header(cx: &Context, error: Error) -> Error {
    if !cx.explains_denials || error.code != Code::AccessDenied {
        return error;
    }
    let reason = truncate(error.explanation.as_deref().unwrap_or(&error.message));
    let encoded = utf8_percent_encode(reason, ENCODED).to_string();
    error.with(HeaderName::from_static(REASON), encoded)
}

/// Appends the reason to the message, for an error that concerns one item of a batch.
pub fn explain_in_message(cx: &Context, mut error: Error) -> Error {
    if let Some(reason) = error.explanation.as_deref().filter(|_| cx.explains_denials) {
        error.message = format!("{} ({})", error.message, truncate(reason)).into();
    }
    error
}

fn truncate(reason: &str) -> &str {
    (0..=DENIAL_REASON_BYTES_MAX.min(reason.len())).rev().find_map(|end| reason.get(..end)).unwrap_or_default()
}
