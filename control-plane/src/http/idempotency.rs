//! Idempotency keys: a write with such a key is executed once, and retries get the same response.
//!
//! Responses are stored without secrets, so a caller that loses the secret of a new access key must create another
//! access key. Conflicts and server errors are not stored, because every call is also safe to retry without an
//! idempotency key.

use super::error::HttpError;
use crate::{
    directory::{
        Directory, DirectoryError,
        caller::Caller,
        command::{Command, CommandResult},
        record::StoredResponse,
    },
    limits::{BODY_BYTES_MAX, IDEMPOTENCY_KEY_CHARS_MAX, IDEMPOTENT_RESPONSE_BYTES_MAX},
};
use axum::{
    body::{self, Body},
    extract::Request,
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use bulkhead_model::api::control_plane::IDEMPOTENCY_KEY_HEADER;
use http::{HeaderValue, StatusCode, header};
use ring::hmac::{self, HMAC_SHA256};
use sha2::{Digest as _, Sha256};

/// The header that marks a replayed response.
pub const REPLAYED_HEADER: &str = "idempotent-replayed";
/// Response fields that hold secrets. They are blanked before a response is stored.
const SECRET_FIELDS: [&str; 2] = ["secret_access_key", "token"];

/// Runs a write request, unless the caller has run it before with the same idempotency key.
pub async fn run_once(directory: &Directory, caller: &Caller, request: Request, next: Next) -> Response {
    let Some(key) = request.headers().get(IDEMPOTENCY_KEY_HEADER) else { return next.run(request).await };
    match run_with_key(directory, caller, key.clone(), request, next).await {
        Ok(response) => response,
        Err(failure) => failure.into_response(),
    }
}

async fn run_with_key(
    directory: &Directory,
    caller: &Caller,
    key: HeaderValue,
    request: Request,
    next: Next,
) -> Result<Response, HttpError> {
    let key = key.to_str().ok().filter(|key| (1..=IDEMPOTENCY_KEY_CHARS_MAX).contains(&key.len()));
    let invalid_key_message =
        format!("{IDEMPOTENCY_KEY_HEADER} must be 1 to {IDEMPOTENCY_KEY_CHARS_MAX} visible ASCII characters");
    let key = format!("{}/{}", caller.name, key.ok_or_else(|| HttpError::bad_request(invalid_key_message))?);
    let (parts, body_bytes) = request.into_parts();
    let body_bytes = body::to_bytes(body_bytes, BODY_BYTES_MAX).await.map_err(HttpError::bad_request)?;
    let mut hash = Sha256::new();
    let authorization = parts.headers.get(header::AUTHORIZATION).ok_or_else(HttpError::unauthorized)?;
    let redacted_body = mask_chosen_secret(&body_bytes, authorization.as_bytes());
    let hashed_body = redacted_body.as_deref().unwrap_or(&body_bytes[..]);
    for part in [parts.method.as_str().as_bytes(), parts.uri.to_string().as_bytes(), hashed_body] {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    }

    let begin_command =
        Command::BeginIdempotentRequest { key: key.clone(), request_digest: hex::encode(hash.finalize()) };
    match directory.propose(begin_command).await? {
        CommandResult::DuplicateRequest { response: Some(response) } => return replay_response(response),
        CommandResult::DuplicateRequest { response: None } => {
            let problem = "a request with this key is in progress, or its outcome is unknown";
            return Err(HttpError::conflict(format!("{problem}: check the result, and use another key")));
        }
        CommandResult::NewRequest
        | CommandResult::Ok
        | CommandResult::AccountPlaced { .. }
        | CommandResult::BucketClaimed { .. }
        | CommandResult::OperationStarted { .. }
        | CommandResult::SettingChanged { .. } => {}
    }

    let response = next.run(Request::from_parts(parts, Body::from(body_bytes))).await;
    store_response(directory, key, response).await
}

async fn store_response(directory: &Directory, key: String, response: Response) -> Result<Response, HttpError> {
    let (parts, body_bytes) = response.into_parts();
    let body_bytes =
        body::to_bytes(body_bytes, usize::MAX).await.map_err(|error| HttpError::execution_failed(error.to_string()))?;
    // Conflicts are not stored, because a retry must see the state at the time of the retry.
    let is_transient = parts.status.is_server_error() || parts.status == StatusCode::CONFLICT;
    let should_store = !is_transient && body_bytes.len() <= IDEMPOTENT_RESPONSE_BYTES_MAX;
    let stored =
        should_store.then(|| StoredResponse { status: parts.status.as_u16(), body: without_secrets(&body_bytes) });

    match directory.propose(Command::FinishIdempotentRequest { key, response: stored }).await {
        Ok(_) => {}
        // The request was executed, so its response is returned even if it could not be stored.
        Err(error @ (DirectoryError::Unavailable(_) | DirectoryError::OutcomeUnknown(_))) => {
            tracing::warn!(%error, "a response could not be stored under its idempotency key");
        }
        Err(error) => return Err(error.into()),
    }

    Ok(Response::from_parts(parts, Body::from(body_bytes)))
}

fn replay_response(response: StoredResponse) -> Result<Response, HttpError> {
    let status =
        StatusCode::from_u16(response.status).map_err(|error| HttpError::execution_failed(error.to_string()))?;
    let mut response = (status, response.body).into_response();
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response.headers_mut().insert(REPLAYED_HEADER, HeaderValue::from_static("true"));
    Ok(response)
}

/// If a request chooses a secret access key, returns its body with an HMAC in place of that secret. The HMAC is keyed
/// with the caller's token, so the stored digest of the request does not let a weak secret be guessed.
fn mask_chosen_secret(body: &[u8], authorization: &[u8]) -> Option<Vec<u8>> {
    let mut value: serde_json::Value = serde_json::from_slice(body).ok()?;
    let path =
        ["/secret_access_key", "/key/secret_access_key"].into_iter().find(|path| value.pointer(path).is_some())?;
    let secret = value.pointer_mut(path)?;

    if !secret.is_null() {
        // The key is the whole header. HMAC replaces a long key with its SHA-256, and the directory stores the SHA-256
        // of the bare token.
        let key = hmac::Key::new(HMAC_SHA256, authorization);
        let tag = hmac::sign(&key, secret.to_string().as_bytes());
        *secret = serde_json::Value::from(hex::encode(tag.as_ref()));
    }

    Some(value.to_string().into_bytes())
}

/// Returns a response body with its secret fields blanked, for storage.
fn without_secrets(body: &[u8]) -> String {
    let Ok(mut value) = serde_json::from_slice::<serde_json::Value>(body) else { return String::new() };
    if let Some(fields) = value.as_object_mut() {
        for secret in SECRET_FIELDS {
            if let Some(field) = fields.get_mut(secret) {
                *field = serde_json::Value::from("");
            }
        }
    }

    value.to_string()
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the `json!` macro calls `unwrap`")]
mod tests {
    use super::*;
    use crate::testing::{ADMIN_TOKEN, ControlPlaneFixture};
    use http::Method;
    use serde_json::json;

    #[test]
    fn stored_response_contains_no_secret() {
        let stored = without_secrets(br#"{"access_key_id":"BK1","secret_access_key":"s3cret","token":"t0ken"}"#);
        assert!(!stored.contains("s3cret") && !stored.contains("t0ken") && stored.contains("BK1"), "{stored}");
        assert_eq!(without_secrets(b""), "");
    }

    #[test]
    fn masked_secret_depends_on_the_token() {
        let body = br#"{"key":{"secret_access_key":"s3cret"}}"#;
        let masked = mask_chosen_secret(body, b"Bearer first").expect("the body has a secret");
        assert!(!String::from_utf8_lossy(&masked).contains("s3cret"));
        assert_ne!(mask_chosen_secret(body, b"Bearer second"), Some(masked));
    }

    #[test]
    fn body_without_chosen_secret_is_not_masked() {
        let body = br#"{"secret_access_key":null}"#;
        assert_eq!(mask_chosen_secret(body, b"Bearer token").as_deref(), Some(body.as_slice()));
        assert_eq!(mask_chosen_secret(br#"{"name":"a"}"#, b"Bearer token"), None);
    }

    #[tokio::test]
    async fn idempotency_key_cannot_be_reused_with_another_secret() {
        let fixture = ControlPlaneFixture::start().await;
        let send = async |secret: &str| {
            let headers = [("idempotency-key", "k1")];
            let body = json!({ "name": "ada", "email": "ada@example.com", "key": { "secret_access_key": secret } });
            fixture.call_api_with_headers(ADMIN_TOKEN, &headers, Method::POST, "/v1/accounts", Some(body)).await
        };

        // The fake cell has no custom keys, so the stored response is the rejection of a secret that is too short.
        let first = send("short").await;
        assert_eq!(first.0, StatusCode::BAD_REQUEST);
        assert_eq!(send("short").await, first);

        let (status, mismatch) = send("another secret").await;
        assert_eq!((status, &mismatch["code"]), (StatusCode::UNPROCESSABLE_ENTITY, &json!("idempotency_mismatch")));
    }
}
