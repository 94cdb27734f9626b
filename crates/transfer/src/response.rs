//! The responses to calls, and the error codes in them.
//!
//! A response is a `Result<_, TransferFailure>` in postcard. A failure is followed by one byte with its
//! [`TransferErrorCode`].

use crate::call::{self, Call, TransferFailure};
use bulkhead_model::error_text::TransferErrorCode;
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
        let reason = "the node's build does not have this transfer call; check `bulkhead rollout status`";
        Self { code: TransferErrorCode::UnknownCall, failure: TransferFailure::Permanent(reason.into()) }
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
    let code = rest.first().map_or(TransferErrorCode::Other, |&number| number.into());

    Ok(response.map_err(|failure| FailureWithCode { code, failure }))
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

    fn error_code_of_request(request: &[u8]) -> TransferErrorCode {
        decode_error_code(&encode(decode_call(request).map(drop)))
    }

    #[test]
    fn unknown_and_retired_calls_are_recognised() {
        let damage_tag = call::encode(&Call::Damage(DamageCall::CheckReadable { from: None }))[0];

        for request in [&[UNKNOWN_TAG][..], &[UNKNOWN_TAG, 1, 2], &[0x80, 1], &[damage_tag, UNKNOWN_TAG, 1], &[6, 1]] {
            assert_eq!(error_code_of_request(request), TransferErrorCode::UnknownCall, "{request:?}");
        }
    }

    #[test]
    fn retired_calls_keep_their_numbers() {
        let last_call_of_first_release = Call::CheckExport { feed_consumer: String::new(), position: Bytes::new() };

        assert_eq!(call::encode(&last_call_of_first_release)[0], 53);
    }

    #[test]
    fn truncated_call_is_not_an_unknown_call() {
        let request = call::encode(&Call::AddFeedConsumer { feed_consumer: "copy in c1".into() });

        for len in 0..request.len() {
            assert_eq!(error_code_of_request(&request[..len]), TransferErrorCode::Other, "{len} bytes");
        }
    }

    #[test]
    fn invalid_field_of_a_known_call_is_not_an_unknown_call() {
        let delete_from_copy_tag = call::encode(&Call::DeleteFromCopy { buckets: Vec::new(), keys: Vec::new() })[0];
        let with_invalid_key = call::encode(&(delete_from_copy_tag, Vec::<String>::new(), vec!["?"]));

        assert_matches!(postcard::from_bytes::<Call>(&with_invalid_key), Err(DeserializerError::Custom(_)));
        assert_eq!(error_code_of_request(&with_invalid_key), TransferErrorCode::Other);
    }

    #[test]
    fn failure_keeps_its_error_code() {
        let failure = FailureWithCode {
            code: TransferErrorCode::CopyChanged,
            failure: TransferFailure::Transient("text".into()),
        };

        assert_eq!(decode::<()>(&encode::<()>(Err(failure.clone()))), Ok(Err(failure)));
    }

    #[test]
    fn successful_response_has_no_error_code() {
        assert_eq!(encode(Ok(7_u8)), [0, 7][..]);
        assert_eq!(decode(&[0, 7]), Ok(Ok(7_u8)));
    }
}
