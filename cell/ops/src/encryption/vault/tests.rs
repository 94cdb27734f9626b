//! Tests of the Vault client against a mock server that listens on a loopback address and returns scripted responses.

use super::{VaultClient, VaultKeyConfig, ciphertext_key_version, redirect_target};
use axum::{Router, response::IntoResponse as _};
use bulkhead_cell_limits::encryption::VAULT_ATTEMPTS_MAX;
use bulkhead_service::{
    Env,
    http::{ListenerOptions, ServerHandle, serve},
};
use http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use parking_lot::Mutex;
use std::{collections::VecDeque, sync::Arc};

const CIPHERTEXT: &str = "vault:v12:AAAA";

/// An HTTP status code and the response headers.
type ScriptedResponse = (u16, HeaderMap);

struct MockVault {
    address: String,
    /// The Vault token that each request carried.
    received_tokens: Arc<Mutex<Vec<HeaderValue>>>,
    env: Env,
    _server_handle: ServerHandle,
}

impl MockVault {
    /// Starts a server that sends the scripted responses first and then succeeds.
    async fn start(script: impl IntoIterator<Item = ScriptedResponse>) -> Self {
        let script = Arc::new(Mutex::new(script.into_iter().collect::<VecDeque<_>>()));
        let env = Env::for_tests(1);
        let tokens = Arc::new(Mutex::new(Vec::new()));
        let recorded_tokens = Arc::clone(&tokens);
        let routes = Router::new().fallback(move |headers: HeaderMap| {
            recorded_tokens.lock().extend(headers.get("x-vault-token").cloned());
            let scripted_response = script.lock().pop_front();
            std::future::ready(match scripted_response {
                Some((status, headers)) => {
                    let status = StatusCode::from_u16(status).expect("a status");
                    (status, headers, r#"{"errors":["scripted"]}"#).into_response()
                }
                None => format!(r#"{{"data":{{"ciphertext":"{CIPHERTEXT}"}}}}"#).into_response(),
            })
        });

        let server_handle =
            serve(&env, ([127, 0, 0, 1], 0).into(), ListenerOptions::new("vault"), routes).await.expect("a free port");
        Self {
            address: format!("http://{}", server_handle.address),
            received_tokens: tokens,
            env,
            _server_handle: server_handle,
        }
    }

    async fn encrypt(&self) -> Result<Vec<u8>, String> {
        let dir = tempfile::tempdir().expect("a temporary directory");
        // The byte order mark must not be sent as part of the token.
        std::fs::write(dir.path().join("token"), "\u{feff}secret\n").expect("writable");
        let config_text = format!("address = '{}'\nkey = 'root'\ntoken_file = 'token'", self.address);
        let config: VaultKeyConfig = toml::from_str(&config_text).expect("valid");
        VaultClient::new(&config, dir.path(), self.env.tasks.clone())
            .expect("the client needs no CA certificates for http://")
            .encrypt(b"key")
            .await
    }

    fn request_count(&self) -> usize {
        self.received_tokens.lock().len()
    }
}

fn status(status: u16) -> ScriptedResponse {
    (status, HeaderMap::new())
}

fn header_map(name: header::HeaderName, value: &str) -> HeaderMap {
    [(name, HeaderValue::try_from(value).expect("a header value"))].into_iter().collect()
}

#[tokio::test]
async fn transient_statuses_are_retried() {
    for code in [412, 429, 503] {
        let server = MockVault::start([status(code)]).await;
        assert_eq!(server.encrypt().await, Ok(CIPHERTEXT.into()), "{code}");
    }
}

#[tokio::test]
async fn retries_and_redirects_are_bounded_and_rejection_is_final() {
    let attempts = VAULT_ATTEMPTS_MAX as usize;
    for (scripted_response, expected_requests, reason) in [
        (status(503), attempts, "503"),
        ((307, header_map(header::LOCATION, "/v1/again")), attempts, "still redirects"),
        ((429, header_map(header::RETRY_AFTER, "3600")), 1, "429"),
        (status(400), 1, "scripted"),
        (status(403), 1, "has expired"),
    ] {
        let server = MockVault::start(vec![scripted_response; 100]).await;
        let error = server.encrypt().await.expect_err(reason);
        assert!(error.contains(reason) && !error.contains("secret"), "{error}");
        assert_eq!(server.request_count(), expected_requests, "{error}");
    }
}

#[tokio::test]
async fn redirect_to_active_server_is_followed_with_token() {
    let active = MockVault::start([]).await;
    let location = format!("{}/v1/transit/encrypt/root", active.address);
    let standby = MockVault::start([(307, header_map(header::LOCATION, &location))]).await;
    assert_eq!(standby.encrypt().await, Ok(CIPHERTEXT.into()));
    assert_eq!(*active.received_tokens.lock(), ["secret"]);
}

#[test]
fn redirect_never_weakens_the_connection() {
    let https_url = "https://a.example.org/v1/x";
    let loopback_url = "http://127.0.0.1:8100/v1/x";
    for (from, location, expected) in [
        (https_url, "https://b.example.org:8200/v1/x", Some("https://b.example.org:8200/v1/x")),
        (https_url, "/v1/y", Some("https://a.example.org/v1/y")),
        (https_url, "http://a.example.org/v1/x", None),
        (https_url, loopback_url, None),
        (loopback_url, "http://localhost:8200/v1/x", Some("http://localhost:8200/v1/x")),
        (loopback_url, "http://b.example.org/v1/x", None),
        // A client that is configured for http:// has no TLS support, so it cannot follow a redirect to https://.
        (loopback_url, https_url, None),
    ] {
        let to = redirect_target(&Uri::from_static(from), &header_map(header::LOCATION, location));
        assert_eq!(to, expected.map(Uri::from_static), "{from} to {location}");
    }
}

#[test]
fn key_version_is_parsed_from_ciphertext() {
    assert_eq!(
        [CIPHERTEXT, "vault:vx:A", ""].map(|text| ciphertext_key_version(text.as_bytes())),
        [Some(12), None, None]
    );
}
