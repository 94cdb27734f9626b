//! Tests of which callers get an operator session, under which name, and when the session expires or is revoked. The
//! identity provider is a server on loopback.

#![expect(clippy::disallowed_methods, reason = "the `json!` macro calls `unwrap`")]

use super::*;
use crate::{
    limits::sessions::{DEFAULT_SESSION_MINUTES, SIGN_IN_BYTES_MAX},
    testing::{ADMIN_TOKEN, ControlPlaneFixture, MACHINE_TOKEN},
};
use axum::{Json, Router, routing::get};
use http::{Method, StatusCode};
use ring::{
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _},
};
use serde_json::{Value, json};

/// Creates an API token or a session, and returns its secret.
async fn create_credential(fixture: &ControlPlaneFixture, bearer: &str, path: &str, body: Value) -> String {
    let (status, response) = fixture.call_api_as(Some(bearer), Method::POST, path, Some(body)).await;
    assert_eq!(status, StatusCode::CREATED, "{response}");
    response["token"].as_str().expect("a token").to_owned()
}

async fn response_status(fixture: &ControlPlaneFixture, bearer: &str, method: Method, path: &str) -> u16 {
    fixture.call_api_as(Some(bearer), method, path, None).await.0.as_u16()
}

#[tokio::test]
async fn session_has_role_of_its_token_and_ends_when_token_is_revoked() {
    let fixture = ControlPlaneFixture::start().await;
    let token =
        create_credential(&fixture, ADMIN_TOKEN, "/v1/tokens", json!({ "name": "ci", "role": "read-only" })).await;
    let session = create_credential(&fixture, &token, "/v1/sessions", json!({})).await;
    assert_eq!(response_status(&fixture, &session, Method::GET, "/v1/accounts").await, 200);
    assert_eq!(response_status(&fixture, &session, Method::POST, "/v1/cells/c1/close").await, 403);
    assert_eq!(response_status(&fixture, ADMIN_TOKEN, Method::DELETE, "/v1/tokens/ci").await, 204);
    assert_eq!(response_status(&fixture, &session, Method::GET, "/v1/accounts").await, 401);

    let same_name_token =
        create_credential(&fixture, ADMIN_TOKEN, "/v1/tokens", json!({ "name": "ci", "role": "admin" })).await;
    assert_eq!(response_status(&fixture, &session, Method::GET, "/v1/accounts").await, 401);

    let admin_session = create_credential(&fixture, ADMIN_TOKEN, "/v1/sessions", json!({})).await;
    assert_eq!(response_status(&fixture, &admin_session, Method::DELETE, "/v1/tokens/admin").await, 409);
    assert_eq!(response_status(&fixture, &same_name_token, Method::DELETE, "/v1/tokens/admin").await, 204);
    assert_eq!(response_status(&fixture, &admin_session, Method::GET, "/v1/accounts").await, 401);
}

#[tokio::test]
async fn session_expires_and_cannot_renew_itself() {
    let fixture = ControlPlaneFixture::start().await;
    let session = create_credential(&fixture, ADMIN_TOKEN, "/v1/sessions", json!({})).await;
    assert_eq!(response_status(&fixture, &session, Method::POST, "/v1/sessions").await, 403);
    assert_eq!(response_status(&fixture, &session, Method::POST, "/v1/tokens").await, 403);
    fixture.advance_clock(Duration::from_secs(DEFAULT_SESSION_MINUTES * 60 - 1));
    assert_eq!(response_status(&fixture, &session, Method::GET, "/v1/tokens").await, 200);
    fixture.advance_clock(Duration::from_secs(1));
    assert_eq!(response_status(&fixture, &session, Method::GET, "/v1/tokens").await, 401);
}

#[tokio::test]
async fn jump_of_the_clock_revives_no_session() {
    let fixture = ControlPlaneFixture::start().await;
    let clock = &fixture.cx.env.clock;
    let now = clock.wall_time();
    let future = now.plus(Duration::from_hours(2_400));
    clock.set_trusted_time(now, now);
    let sign_in = || create_credential(&fixture, ADMIN_TOKEN, "/v1/sessions", json!({}));
    let revoked = sign_in().await;
    assert_eq!(response_status(&fixture, &revoked, Method::POST, "/v1/sessions/sign-out").await, 204);

    clock.set_manual_time(future);
    let from_jump = sign_in().await;
    assert_eq!(response_status(&fixture, &from_jump, Method::GET, "/v1/tokens").await, 200);
    assert_eq!(response_status(&fixture, &sign_in().await, Method::POST, "/v1/sessions/sign-out").await, 204);

    clock.set_manual_time(now);
    assert_eq!(response_status(&fixture, &revoked, Method::GET, "/v1/tokens").await, 401);
    assert_eq!(response_status(&fixture, &sign_in().await, Method::GET, "/v1/tokens").await, 200);

    clock.set_manual_time(future);
    clock.confirm();
    assert_eq!(response_status(&fixture, &from_jump, Method::GET, "/v1/tokens").await, 401);
}

#[tokio::test]
async fn machine_token_and_malformed_requests_get_no_session() {
    let fixture = ControlPlaneFixture::start().await;
    for (bearer, body, expected) in [
        (None, json!({}), 401),
        (Some(MACHINE_TOKEN), json!({}), 401),
        (Some(ADMIN_TOKEN), json!({ "id_token": "x" }), 400),
        (None, json!({ "id_token": "x" }), 422),
        (None, json!({ "id_token": "x".repeat(SIGN_IN_BYTES_MAX) }), 400),
    ] {
        let (status, response) = fixture.call_api_as(bearer, Method::POST, "/v1/sessions", Some(body)).await;
        assert_eq!(status, expected, "{response}");
    }
}

struct TestIdentityProvider {
    env: Env,
    config: SsoConfig,
    key: EcdsaKeyPair,
}

impl TestIdentityProvider {
    async fn start() -> Self {
        let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
        let random = SystemRandom::new();
        let pkcs8 = EcdsaKeyPair::generate_pkcs8(algorithm, &random).expect("a key");
        let key = EcdsaKeyPair::from_pkcs8(algorithm, pkcs8.as_ref(), &random).expect("a key");
        let (x, y) = key.public_key().as_ref()[1..].split_at(32);
        let keys = json!({ "keys": [{ "kty": "EC", "crv": "P-256", "x": BASE64.encode(x), "y": BASE64.encode(y) }] });
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let issuer = format!("http://{}", listener.local_addr().expect("bound"));
        let discovery = json!({ "issuer": issuer, "jwks_uri": format!("{issuer}/keys") });
        let routes = Router::new()
            .route("/.well-known/openid-configuration", get(Json(discovery)))
            .route("/keys", get(Json(keys)));
        let env = Env::for_tests(1);
        env.tasks.spawn("issuer", async move { axum::serve(listener, routes).await.expect("it serves") });

        let roles = json!({ "staff": "read-only", "on-call": "operator" });
        let config = json!({ "issuer": issuer, "client_id": "console", "roles": roles });
        Self { env, key, config: serde_json::from_value(config).expect("valid") }
    }

    /// Returns the session service of a control plane node whose peer token is derived from `secret`.
    fn sessions_of_node(&self, secret: &str, sso: Option<SsoConfig>) -> Sessions {
        Sessions::new(Some(&Token::new(&secret.repeat(32)).expect("long enough")), 60, sso, &self.env)
    }

    /// Signs in with a valid ID token in which `claim_overrides` replace the default claims.
    async fn sign_in(&self, claim_overrides: Value) -> Result<CreatedSession, HttpError> {
        let now = self.env.clock.wall_time().unix_seconds();
        let mut claims = json!({
            "iss": self.config.issuer, "aud": "console", "iat": now, "exp": now + 60, "sub": "1042",
            "email": "analyst@example.org", "email_verified": true, "groups": ["team-a", "staff", "on-call"],
        });

        claims.as_object_mut().expect("an object").extend(claim_overrides.as_object().cloned().expect("an object"));
        let signing_input = format!("{}.{}", BASE64.encode(r#"{"alg":"ES256"}"#), BASE64.encode(claims.to_string()));
        let signature = BASE64.encode(self.key.sign(&SystemRandom::new(), signing_input.as_bytes()).expect("signed"));
        let deadline = self.env.clock.now() + Duration::from_secs(60);
        self.sessions_of_node("a", Some(self.config.clone()))
            .issue_for_id_token(
                &format!("{signing_input}.{signature}"),
                &bulkhead_model::restrictions::Restrictions::default(),
                deadline,
            )
            .await
    }
}

#[tokio::test]
async fn sso_user_gets_highest_role_of_their_groups_and_unambiguous_name() {
    let provider = TestIdentityProvider::start().await;
    for (claim_overrides, name, role) in [
        (json!({}), "sso:analyst@example.org", Role::Operator),
        (json!({ "groups": "staff" }), "sso:analyst@example.org", Role::ReadOnly),
        (json!({ "aud": ["other", "console"], "azp": "console" }), "sso:analyst@example.org", Role::Operator),
        (json!({ "email_verified": false }), "sso:sub:1042", Role::Operator),
        (json!({ "email_verified": null }), "sso:sub:1042", Role::Operator),
        (json!({ "preferred_username": "ana" }), "sso:analyst@example.org", Role::Operator),
        (json!({ "email": null, "preferred_username": "ana" }), "sso:sub:1042:ana", Role::Operator),
        (json!({ "email": null, "preferred_username": "" }), "sso:sub:1042", Role::Operator),
        (json!({ "email": null, "sub": "1:2", "preferred_username": "a:/" }), "sso:sub:1%3A2:a%3A%2F", Role::Operator),
        (
            json!({ "email": null, "preferred_username": "é".repeat(300) }),
            &format!("sso:sub:1042:{}", "%C3%A9".repeat(64)),
            Role::Operator,
        ),
        (json!({ "email": "sub:1042" }), "sso:sub%3A1042", Role::Operator),
        (json!({ "email": "host a/b\n" }), "sso:host%20a%2Fb%0A", Role::Operator),
    ] {
        let session = provider.sign_in(claim_overrides).await.expect(name);
        assert_eq!((session.name.as_str(), session.role), (name, role));
    }
}

#[tokio::test]
async fn revocation_of_a_person_ignores_user_names() {
    let provider = TestIdentityProvider::start().await;
    let sessions = provider.sessions_of_node("a", Some(provider.config.clone()));
    for (subject, user_name, is_revoked) in [
        ("1042", "ana", true),
        ("1042", "renamed", true),
        ("1042", "", true),
        ("7", "ana", false),
        ("7", "1042", false),
        ("1042:ana", "", false),
    ] {
        let claims = json!({ "email_verified": false, "sub": subject, "preferred_username": user_name });
        let session = provider.sign_in(claims).await.expect("signed in");
        let mut revocations = Restrictions::default();
        revocations.impose(Restriction::AllOperatorSessions("sso:sub:1042".into()), provider.env.clock.wall_time());

        let result = sessions.authenticate(&session.token, &revocations, |_| Ok(None));
        assert_eq!(result.is_err(), is_revoked, "{}", session.name);
    }
}

#[tokio::test]
async fn invalid_id_token_is_rejected_with_reason() {
    let provider = TestIdentityProvider::start().await;
    let other = TestIdentityProvider::start().await;
    let provider_with_wrong_key =
        TestIdentityProvider { config: provider.config.clone(), env: other.env, key: other.key };
    for (signer, claim_overrides, reason) in [
        (&provider_with_wrong_key, json!({}), "invalid signature"),
        (&provider_with_wrong_key, json!({ "iss": other.config.issuer }), "sso.issuer"),
        (&provider, json!({ "aud": "other" }), "sso.client_id"),
        (&provider, json!({ "azp": "other" }), "sso.client_id"),
        (&provider, json!({ "aud": "other", "azp": "console" }), "sso.client_id"),
        (&provider, json!({ "aud": ["console", "other"] }), "sso.client_id"),
        (&provider, json!({ "exp": 1 }), "expired"),
        (&provider, json!({ "groups": ["admin", "team-a"] }), r#"contains ["admin", "team-a"]"#),
        (&provider, json!({ "groups": null }), "is missing or empty"),
        (&provider, json!({ "groups": null, "preferred_username": "on-call" }), "is missing or empty"),
        (&provider, json!({ "groups": null, "_claim_names": { "groups": "src1" } }), "too many groups"),
        (&provider, json!({ "groups": null, "_claim_names": { "address": "src1" } }), "is missing or empty"),
        (&provider, json!({ "email": "x".repeat(256) }), "exceeds 255 bytes"),
    ] {
        let failure = signer.sign_in(claim_overrides).await.map(drop).expect_err(reason);
        assert!(failure.message().contains(reason), "{failure:?}");
    }
}

#[tokio::test]
async fn session_is_valid_on_every_node_while_sso_config_grants_its_role() {
    let provider = TestIdentityProvider::start().await;
    let session = provider.sign_in(json!({})).await.expect("signed in");
    let authenticated_role = |secret, sso| {
        provider
            .sessions_of_node(secret, sso)
            .authenticate(&session.token, &Default::default(), |_| Ok(None))
            .ok()
            .map(|caller| caller.role)
    };

    let original_config = || provider.config.clone();
    let config_with_group_role =
        |group: &str, role| Some(SsoConfig { roles: [(group.to_owned(), role)].into(), ..original_config() });
    assert_eq!(authenticated_role("a", Some(original_config())), Some(Role::Operator));
    assert_eq!(authenticated_role("a", config_with_group_role("on-call", Role::Admin)), Some(Role::Operator));
    assert_eq!(authenticated_role("b", Some(original_config())), None, "another peer token");

    for changed in [
        None,
        config_with_group_role("on-call", Role::ReadOnly),
        config_with_group_role("team-b", Role::Operator),
        Some(SsoConfig { issuer: "https://id.example.org".into(), ..original_config() }),
        Some(SsoConfig { client_id: "other".into(), ..original_config() }),
        Some(SsoConfig { groups_claim: "roles".into(), ..original_config() }),
    ] {
        assert_eq!(authenticated_role("a", changed.clone()), None, "{changed:?}");
    }
}
