//! Tests of the client against a scripted Vault on loopback.

use super::{Vault, VaultKey, redirect, version_of};
use axum::{Router, response::IntoResponse as _};
use bulkhead_cell_limits::encryption::VAULT_TRIES;
use bulkhead_service::{
    Env,
    http::{Options, Running, serve},
};
use http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use parking_lot::Mutex;
use std::{collections::VecDeque, sync::Arc};

const CIPHERTEXT: &str = "vault:v12:AAAA";

/// A status with its headers.
type Step = (u16, HeaderMap);

struct Server {
    address: String,
    /// The token of each request.
    tokens: Arc<Mutex<Vec<HeaderValue>>>,
    env: Env,
    _running: Running,
}

impl Server {
    /// Gives the scripted answers first, and then succeeds.
    async fn start(script: impl IntoIterator<Item = Step>) -> Self {
        let script = Arc::new(Mutex::new(script.into_iter().collect::<VecDeque<_>>()));
        let env = Env::for_tests(1);
        let tokens = Arc::new(Mutex::new(Vec::new()));
        let seen = Arc::clone(&tokens);
        let routes = Router::new().fallback(move |headers: HeaderMap| {
            seen.lock().extend(headers.get("x-vault-token").cloned());
            let step = script.lock().pop_front();
            std::future::ready(match step {
                Some((status, headers)) => {
                    let status = StatusCode::from_u16(status).expect("a status");
                    (status, headers, r#"{"errors":["scripted"]}"#).into_response()
                }
                None => format!(r#"{{"data":{{"ciphertext":"{CIPHERTEXT}"}}}}"#).into_response(),
            })
        });
        let running =
            serve(&env, ([127, 0, 0, 1], 0).into(), Options::new("vault"), routes).await.expect("a free port");
        Self { address: format!("http://{}", running.address), tokens, env, _running: running }
    }

    async fn encrypt(&self) -> Result<Vec<u8>, String> {
        let dir = tempfile::tempdir().expect("a temporary directory");
        // The byte order mark must not be sent as part of the token.
        std::fs::write(dir.path().join("token"), "\u{feff}secret\n").expect("writable");
        let key = format!("address = '{}'\nkey = 'root'\ntoken_file = 'token'", self.address);
        let key: VaultKey = toml::from_str(&key).expect("valid");
        Vault::new(&key, dir.path(), self.env.tasks.clone()).expect("no TLS").encrypt(b"key").await
    }

    fn requests(&self) -> usize {
        self.tokens.lock().len()
    }
}

fn status(status: u16) -> Step {
    (status, HeaderMap::new())
}

fn with(name: header::HeaderName, value: &str) -> HeaderMap {
    [(name, HeaderValue::from_str(value).expect("a header value"))].into_iter().collect()
}

#[tokio::test]
async fn answers_that_mean_not_now_are_retried() {
    for code in [412, 429, 503] {
        let server = Server::start([status(code)]).await;
        assert_eq!(server.encrypt().await, Ok(CIPHERTEXT.into()), "{code}");
    }
}

#[tokio::test]
async fn retries_and_redirects_are_bounded_and_a_refusal_is_final() {
    let tries = VAULT_TRIES as usize;
    for (step, requests, reason) in [
        (status(503), tries, "503"),
        ((307, with(header::LOCATION, "/v1/again")), tries, "still redirects"),
        ((429, with(header::RETRY_AFTER, "3600")), 1, "429"),
        (status(400), 1, "scripted"),
        (status(403), 1, "has expired"),
    ] {
        let server = Server::start(vec![step; 100]).await;
        let why = server.encrypt().await.expect_err(reason);
        assert!(why.contains(reason) && !why.contains("secret"), "{why}");
        assert_eq!(server.requests(), requests, "{why}");
    }
}

#[tokio::test]
async fn a_redirect_to_the_active_server_is_followed_with_the_token() {
    let active = Server::start([]).await;
    let location = format!("{}/v1/transit/encrypt/root", active.address);
    let standby = Server::start([(307, with(header::LOCATION, &location))]).await;
    assert_eq!(standby.encrypt().await, Ok(CIPHERTEXT.into()));
    assert_eq!(*active.tokens.lock(), ["secret"]);
}

#[test]
fn a_redirect_never_leads_to_a_weaker_connection() {
    let tls = "https://a.example.org/v1/x";
    let agent = "http://127.0.0.1:8100/v1/x";
    for (from, location, expected) in [
        (tls, "https://b.example.org:8200/v1/x", Some("https://b.example.org:8200/v1/x")),
        (tls, "/v1/y", Some("https://a.example.org/v1/y")),
        (tls, "http://a.example.org/v1/x", None),
        (tls, agent, None),
        (agent, "http://localhost:8200/v1/x", Some("http://localhost:8200/v1/x")),
        (agent, "http://b.example.org/v1/x", None),
        // The client for an agent has no TLS.
        (agent, tls, None),
    ] {
        let to = redirect(&Uri::from_static(from), &with(header::LOCATION, location));
        assert_eq!(to, expected.map(Uri::from_static), "{from} to {location}");
    }
}

#[test]
fn a_ciphertext_states_the_version_of_its_key() {
    assert_eq!([CIPHERTEXT, "vault:vx:A", ""].map(|text| version_of(text.as_bytes())), [Some(12), None, None]);
}
