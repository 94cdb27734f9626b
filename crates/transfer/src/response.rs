//! The responses to calls, and the error codes in them.
//!
//! A response is a `Result<_, TransferFailure>` in postcard. A failure is followed by one byte with its
//! [`TransferErrorCode`]. Older builds neither send nor read that byte.

use crate::call::{self, Call, TransferFailure};
use bulkhead_model::error_text::{TransferErrorCode, UNKNOWN_CALL_MESSAGE};
use bytes::Bytes;
use postcard::{DeserializerError, UnexpectedEnd};
use serde::{Serialize, de::DeserializeOwned};
use std::convert::Infallible;

/// The number of leading bytes that identify a call: its variant, and the inner variant of calls such as
/// [`Call::Damage`].
const CALL_TAG_BYTES: usize = 2;

/// A failure with an error code that identifies its cause. [`TransferFailure`] itself cannot hold the code, because its
/// encoding is frozen.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{failure}")]
pub struct FailureWithCode {
    pub code: TransferErrorCode,
    pub failure: TransferFailure,
}

impl FailureWithCode {
    pub fn unknown_call() -> Self {
        Self { code: TransferErrorCode::UnknownCall, failure: TransferFailure::Permanent(UNKNOWN_CALL_MESSAGE.into()) }
    }
}

impl From<TransferFailure> for FailureWithCode {
    fn from(failure: TransferFailure) -> Self {
        Self { code: TransferErrorCode::Other, failure }
    }
}

impl From<FailureWithCode> for TransferFailure {
    fn from(coded_failure: FailureWithCode) -> Self {
        coded_failure.failure
    }
}

/// Decodes the body of a request.
///
/// # Errors
/// [`TransferErrorCode::UnknownCall`] only if this build lacks the call, and not if a known call is malformed.
pub fn decode_call(body: &[u8]) -> Result<Call, FailureWithCode> {
    call::decode(body).map_err(|failure| {
        // Decode only the tag. For a known call, that either succeeds or fails because the fields are missing.
        let tag = &body[..body.len().min(CALL_TAG_BYTES)];
        let is_unknown = matches!(postcard::from_bytes::<Call>(tag), Err(DeserializerError::Custom(_)));

        if is_unknown { FailureWithCode::unknown_call() } else { failure.into() }
    })
}

pub fn encode<T: Serialize>(response: Result<T, FailureWithCode>) -> Bytes {
    match response {
        Ok(value) => call::encode(&Ok::<T, TransferFailure>(value)),
        Err(FailureWithCode { code, failure }) => call::encode(&(Err::<T, TransferFailure>(failure), code)),
    }
}

/// Decodes a response. The outer error means that the body is not a valid response to this call.
pub(crate) fn decode<T: DeserializeOwned>(
    body: &[u8],
) -> Result<Result<T, FailureWithCode>, DeserializerError<UnexpectedEnd, Infallible>> {
    let (response, rest) = postcard::take_from_bytes::<Result<T, TransferFailure>>(body)?;

    Ok(response.map_err(|failure| {
        let code =
            rest.first().map_or_else(|| TransferErrorCode::from_text(&failure.to_string()), |&number| number.into());
        FailureWithCode { code, failure }
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::damage::DamageCall;
    use std::assert_matches;

    /// A variant number that no enum has.
    const UNKNOWN_TAG: u8 = 127;

    fn decode_error_code(body: &[u8]) -> TransferErrorCode {
        decode::<()>(body).expect("a response").expect_err("a failure").code
    }

    /// The response of an older build to a request that it cannot decode.
    fn older_build_response(request: &[u8]) -> Bytes {
        // Older builds use the messages of postcard 1.
        let error = match postcard::from_bytes::<Call>(request).expect_err("the request cannot be decoded") {
            DeserializerError::Custom(_) => "Serde Deserialization Error",
            _ => "Hit the end of buffer, expected more data",
        };
        call::encode(&Err::<(), _>(TransferFailure::Permanent(format!(
            "a message of the move cannot be read: {error}"
        ))))
    }

    fn current_build_response(request: &[u8]) -> Bytes {
        encode(decode_call(request).map(drop))
    }

    #[test]
    fn unknown_calls_are_recognised_by_older_and_current_builds() {
        let damage_tag = call::encode(&Call::Damage(DamageCall::CheckReadable { from: None }))[0];

        for request in [&[UNKNOWN_TAG][..], &[UNKNOWN_TAG, 1, 2], &[0x80, 1], &[damage_tag, UNKNOWN_TAG, 1]] {
            let older_response = older_build_response(request);
            let current_response = current_build_response(request);

            assert_eq!(decode_error_code(&older_response), TransferErrorCode::UnknownCall, "{request:?}");
            assert_eq!(decode_error_code(&current_response), TransferErrorCode::UnknownCall, "{request:?}");
            // A caller that runs an older build must decode the same failure from both responses.
            assert_eq!(call::decode::<Result<(), TransferFailure>>(&current_response), call::decode(&older_response));
        }
    }

    #[test]
    fn truncated_call_is_not_an_unknown_call() {
        let request = call::encode(&Call::AddFeedConsumer { feed_consumer: "copy in c1".into() });

        for len in 0..request.len() {
            assert_eq!(
                decode_error_code(&older_build_response(&request[..len])),
                TransferErrorCode::Other,
                "{len} bytes"
            );
            assert_eq!(
                decode_error_code(&current_build_response(&request[..len])),
                TransferErrorCode::Other,
                "{len} bytes"
            );
        }
    }

    #[test]
    fn invalid_field_of_a_known_call_is_not_an_unknown_call() {
        let delete_from_copy_tag = call::encode(&Call::DeleteFromCopy { buckets: Vec::new(), keys: Vec::new() })[0];
        let with_invalid_key = call::encode(&(delete_from_copy_tag, Vec::<String>::new(), vec!["?"]));

        assert_matches!(postcard::from_bytes::<Call>(&with_invalid_key), Err(DeserializerError::Custom(_)));
        assert_eq!(decode_error_code(&current_build_response(&with_invalid_key)), TransferErrorCode::Other);
    }

    #[test]
    fn undecodable_payload_is_not_an_unknown_call_even_without_its_code() {
        let text = call::decode::<TransferFailure>(&[UNKNOWN_TAG]).expect_err("no such variant").to_string();

        assert_eq!(TransferErrorCode::from_text(&text), TransferErrorCode::Other);
        assert!(text.starts_with("a message of the move cannot be read"), "older builds match this: {text}");
    }

    #[test]
    fn error_code_takes_precedence_over_the_message_text() {
        let reworded = FailureWithCode {
            code: TransferErrorCode::CopyChanged,
            failure: TransferFailure::Transient("new wording".into()),
        };
        let misleading_text = FailureWithCode::from(TransferFailure::Permanent(UNKNOWN_CALL_MESSAGE.into()));

        for failure in [reworded, misleading_text] {
            assert_eq!(decode::<()>(&encode::<()>(Err(failure.clone()))), Ok(Err(failure)));
        }
    }

    #[test]
    fn successful_response_has_no_error_code() {
        assert_eq!(encode(Ok(7_u8)), [0, 7][..]);
        assert_eq!(decode(&[0, 7]), Ok(Ok(7_u8)));
    }
}
