//! Tokens that are accepted and refused, and how often an issuer is asked. The issuer is a server on this machine.

#![expect(clippy::disallowed_methods, reason = "the macro `json!` unwraps what cannot fail")]

use super::*;
use crate::{
    Claims,
    limits::{ISSUER_DOCUMENT_BYTES_MAX, TOKEN_SKEW_SECONDS_MAX},
};
use axum::{
    Router,
    http::{StatusCode, header},
    response::IntoResponse as _,
    routing::get,
};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use bulkhead_model::{
    Timestamp,
    settings::{Hosts, IDENTITY_PROVIDERS},
};
use ring::{
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _},
};
use serde_json::json;
use std::{
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

/// A key and a token that another program has made.
const RSA_N: &str = "wKfBUPW496OeVeH_oXSiTrFQPnCnhYED7-typIcTX7X68ez8D0qduk1eiR5ZPD7yOyaW6PNkcEA1GgtQ42wqyXenfGMlzwSg_b0sS5TLIrSUUV\
    Gu5OJELkbuvE_-bd7Gwr-YDi2HLVYgyMLEYB4EVzHbcYN-X3SnKbEIgtjiWOHxND8gXLLPynJhjeYvp0KXK3UZwSXdW5E3kH3uWZ4fV3UrHWV9\
    TJEsPtjsLXlqulma0vxSsksGs2IJ443sIyo1z-jI6srOTBDqMrIfapwI9qo1Suocbbblki1R1JLXSi0F1SizDQTsvRR3zPEfyaCq50wtfs65OU\
    XChaVcEx7YaQ";
/// The time in all tokens, in seconds.
const NOW: u64 = 1_000_000;

/// A key that signs tokens.
struct Signer {
    id: &'static str,
    pair: EcdsaKeyPair,
}

impl Signer {
    fn new(id: &'static str) -> Self {
        let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
        let random = SystemRandom::new();
        let pkcs8 = EcdsaKeyPair::generate_pkcs8(algorithm, &random).expect("a key");
        Self { id, pair: EcdsaKeyPair::from_pkcs8(algorithm, pkcs8.as_ref(), &random).expect("a key") }
    }

    /// The public key as issuers publish it.
    fn public(&self) -> serde_json::Value {
        let (x, y) = self.pair.public_key().as_ref()[1..].split_at(32);
        json!({ "kty": "EC", "crv": "P-256", "kid": self.id, "use": "sig", "x": BASE64.encode(x), "y": BASE64.encode(y) })
    }

    /// A token of `issuer`, with further claims or others.
    fn token(&self, issuer: &str, more: serde_json::Value) -> String {
        let mut claims = json!({ "iss": issuer, "sub": "pod", "aud": ["sts"], "iat": NOW, "exp": NOW + 60 });
        let own = claims.as_object_mut().expect("an object");
        own.extend(more.as_object().cloned().unwrap_or_default());
        own.retain(|_, value| !value.is_null());
        self.sign(&json!({ "alg": "ES256", "kid": self.id }), &claims)
    }

    fn sign(&self, header: &serde_json::Value, claims: &serde_json::Value) -> String {
        let signed = format!("{}.{}", BASE64.encode(header.to_string()), BASE64.encode(claims.to_string()));
        let signature = self.pair.sign(&SystemRandom::new(), signed.as_bytes()).expect("signed");
        format!("{signed}.{}", BASE64.encode(signature))
    }
}

fn parsed(text: &str) -> Token {
    Token::parse(text).expect("a token")
}

fn keys(of: &[&Signer]) -> IssuerKeys {
    let all: Vec<_> = of.iter().map(|signer| signer.public()).collect();
    IssuerKeys::parse(json!({ "keys": all }).to_string().as_bytes()).expect("keys")
}

#[test]
fn a_token_is_refused_with_what_is_wrong() {
    let signer = Signer::new("one");
    let good = signer.token("https://a", json!({}));
    let header = json!({ "alg": "ES256" });
    let claims = json!({ "iss": "https://a" });
    for (text, part) in [
        ("x".repeat(20_001), "20001 characters"),
        ("a.b".into(), "three parts"),
        (format!("{good}.c"), "three parts"),
        (good.replace('.', ".!"), "base64url"),
        (signer.sign(&json!({ "alg": "none" }), &claims), "\"none\""),
        (signer.sign(&json!({ "alg": "HS256" }), &claims), "\"HS256\""),
        (signer.sign(&json!({ "alg": "ES256", "crit": ["b64"] }), &claims), "crit"),
        (signer.sign(&header, &json!([1])), "claims"),
        (signer.token("https://a", json!({ "sub": null })), "sub"),
        (signer.token("https://a", json!({ "sub": 7 })), "sub"),
        (signer.token("https://a", json!({ "aud": [] })), "aud"),
        (signer.token("https://a", json!({ "exp": null })), "exp"),
        (signer.token("https://a", json!({ "iat": "now" })), "iat"),
        (signer.token("https://a", json!({ "nbf": "now" })), "nbf"),
        (signer.token("", json!({})), "iss"),
    ] {
        let why = Token::parse(&text).expect_err(part).to_string();
        assert!(why.contains(part), "{why}");
    }
}

#[test]
fn a_token_counts_for_its_time_and_its_audience() {
    let signer = Signer::new("one");
    let claims = |more| parsed(&signer.token("https://a", more)).claims;
    let at = |claims: &Claims, seconds: u64| claims.check_time(Timestamp(seconds * 1_000));
    let plain = claims(json!({}));
    assert_eq!((at(&plain, NOW), at(&plain, NOW + 59)), (Ok(()), Ok(())));
    assert!(matches!(at(&plain, NOW + 60), Err(TokenError::Expired(_))));
    assert_eq!(at(&plain, NOW - TOKEN_SKEW_SECONDS_MAX), Ok(()));
    assert!(matches!(at(&plain, NOW - TOKEN_SKEW_SECONDS_MAX - 1), Err(TokenError::Invalid(_))));
    let later = claims(json!({ "nbf": NOW + 30, "exp": NOW as f64 + 1_000.5 }));
    assert!(at(&later, NOW - TOKEN_SKEW_SECONDS_MAX).is_err() && at(&later, NOW + 1_000).is_err());

    let clients = ["sts".to_owned(), "app".to_owned()];
    assert_eq!(claims(json!({ "aud": ["other", "sts"] })).audience_among(&clients), Ok("sts"));
    assert_eq!(claims(json!({ "aud": "other", "azp": "app" })).audience_among(&clients), Ok("app"));
    let foreign = claims(json!({ "azp": "other" })).audience_among(&clients).map(drop);
    assert!(foreign.is_err_and(|why| why.to_string().contains("other")));
}

#[test]
fn only_the_key_that_a_token_names_verifies_it() {
    let (one, two, impostor) = (Signer::new("one"), Signer::new("two"), Signer::new("one"));
    let token = parsed(&one.token("https://a", json!({})));
    assert!(keys(&[&two, &one]).verify(&token));
    assert!(!keys(&[&two]).has_key_of(&token) && !keys(&[&impostor]).verify(&token));
    let altered = Token { signed: token.signed.replace('.', "A."), ..token.clone() };
    assert!(!keys(&[&one]).verify(&altered));
    let nameless = Token { key: None, ..token };
    assert!(keys(&[&one]).verify(&nameless) && !keys(&[&one, &two]).has_key_of(&nameless));

    let rsa = |more: &str| {
        let document = format!(
            r#"{{"keys":[{{"kty":"oct","k":"AA"}},{{"kty":"RSA","kid":"rsa","e":"AQAB","n":"{RSA_N}"{more}}}]}}"#
        );
        IssuerKeys::parse(document.as_bytes()).expect("keys")
    };
    let token = parsed(include_str!("../token.txt").trim_end());
    assert!(rsa("").verify(&token) && rsa(r#","alg":"RS256""#).verify(&token));
    assert!(!rsa(r#","alg":"RS512""#).has_key_of(&token) && !rsa(r#","use":"enc""#).has_key_of(&token));
    let other = Token { claims: token.claims.clone(), signed: token.signed.replace("ImEi", "ImIi"), ..token };
    assert!(!rsa("").verify(&other));
}

#[test]
fn an_issuer_is_asked_rarely_and_its_last_keys_outlive_a_failure() {
    let one = Signer::new("one");
    let two = Signer::new("two");
    let known = parsed(&one.token("https://a", json!({})));
    let unknown = parsed(&two.token("https://a", json!({})));
    let start = bulkhead_service::env::Clock::system().now();
    let mut issuer = Issuer { keys: None, tried: None, fetch: None, used: start };
    let said = |issuer: &Issuer, token, at| match issuer.step(token, at) {
        Ok(None) => "fetch".to_owned(),
        Ok(Some(Step::Verify(_))) => "verify".to_owned(),
        Ok(Some(Step::Wait(_))) => "wait".to_owned(),
        Err(error) => error.to_string(),
    };
    assert_eq!(said(&issuer, &known, start), "fetch");
    issuer.take(Ok(keys(&[&one])), start);
    assert_eq!(said(&issuer, &known, start), "verify");
    assert!(said(&issuer, &unknown, start).contains("no key two"));
    assert_eq!(said(&issuer, &unknown, start + ISSUER_FETCH_EVERY), "fetch");
    let stale = start + ISSUER_KEYS_FRESH;
    assert_eq!(said(&issuer, &known, stale), "fetch");
    issuer.take(Err(TokenError::Unreachable("down".into())), stale);
    assert_eq!((said(&issuer, &known, stale), said(&issuer, &unknown, stale)), ("verify".into(), "down".into()));
    let old = start + ISSUER_KEYS_OLD;
    issuer.take(Err(TokenError::Unreachable("down".into())), old);
    assert_eq!(said(&issuer, &known, old), "down");
}

#[test]
fn an_account_takes_no_room_from_others() {
    let now = bulkhead_service::env::Clock::system().now();
    let named =
        |account: u64, n: usize| (Some(AccountId::new(AccountId::FIRST + account).expect("in range")), format!("{n}"));
    let idle =
        |age: usize| Issuer { keys: None, tried: None, fetch: None, used: now + Duration::from_secs(age as u64) };
    let mut kept: HashMap<_, _> = (0..ISSUERS_KEPT_PER_ACCOUNT_MAX).map(|n| (named(0, n), idle(n + 1))).collect();
    kept.insert(named(1, 0), idle(0));
    assert!(has_room(&mut kept, &named(0, 99)));
    assert!(kept.contains_key(&named(1, 0)) && !kept.contains_key(&named(0, 0)), "the account's own oldest makes room");
    for n in 1..=ISSUER_FETCHES_PER_ACCOUNT_MAX {
        let fetch = std::future::ready(()).boxed().shared();
        kept.insert(named(0, n), Issuer { fetch: Some(fetch), ..idle(n) });
    }
    assert!(!has_room(&mut kept, &named(0, 99)) && has_room(&mut kept, &named(1, 1)));
}

/// What the server answers.
#[derive(Clone, Copy)]
enum Mood {
    Well,
    Redirects,
    Endless,
    NamesAnother,
    KeysElsewhere,
    Silent,
}

/// An issuer on this machine, with the number of its answers.
struct Server {
    url: String,
    asked: Arc<AtomicUsize>,
    verifier: Verifier,
}

impl Server {
    async fn start(signer: &Signer, mood: Mood) -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("http://{}", listener.local_addr().expect("bound"));
        let asked = Arc::new(AtomicUsize::new(0));
        let keys = json!({ "keys": [signer.public()] }).to_string();
        let count = Arc::clone(&asked);
        let own = url.clone();
        let discovery = move || async move {
            count.fetch_add(1, Ordering::Relaxed);
            let found =
                |issuer: &str, at: &str| json!({ "issuer": issuer, "jwks_uri": format!("{at}/keys") }).to_string();
            match mood {
                Mood::Well => found(&own, &own).into_response(),
                Mood::Redirects => (StatusCode::FOUND, [(header::LOCATION, "/keys")]).into_response(),
                Mood::Endless => " ".repeat(ISSUER_DOCUMENT_BYTES_MAX + 1).into_response(),
                Mood::NamesAnother => found("https://other.example.org", &own).into_response(),
                Mood::KeysElsewhere => found(&own, "https://other.example.org").into_response(),
                Mood::Silent => std::future::pending().await,
            }
        };
        let routes = Router::new()
            .route("/.well-known/openid-configuration", get(discovery))
            .route("/keys", get(move || async move { keys }));
        let env = Env::for_tests(1);
        env.tasks.spawn("issuer", async move { axum::serve(listener, routes).await.expect("it serves") });
        Self { verifier: Verifier::new(env), url, asked }
    }

    async fn verify(&self, token: &str) -> Result<(), TokenError> {
        let account = AccountId::new(AccountId::FIRST).expect("in range");
        let deadline = self.verifier.env.clock.now() + Duration::from_secs(60);
        let hosts = AllowedHosts::Listed(Hosts::parse(&self.url).expect("a host"));
        self.verifier.verify(Some(account), &hosts, &parsed(token), deadline).await
    }
}

#[tokio::test]
async fn keys_are_fetched_once_and_from_allowed_hosts_only() {
    let signer = Signer::new("one");
    let other = Signer::new("one");
    let server = Server::start(&signer, Mood::Well).await;
    let token = signer.token(&server.url, json!({}));
    let (first, second) = tokio::join!(server.verify(&token), server.verify(&token));
    assert_eq!((first, second, server.asked.load(Ordering::Relaxed)), (Ok(()), Ok(()), 1));
    let forged = server.verify(&other.token(&server.url, json!({}))).await.expect_err("forged").to_string();
    assert!(forged.contains("signature"), "{forged}");
    let elsewhere = server.verify(&signer.token("https://token.example.org/a", json!({}))).await;
    let why = elsewhere.expect_err("not allowed").to_string();
    assert!(why.contains("from token.example.org") && why.contains(IDENTITY_PROVIDERS.name), "{why}");
    assert_eq!(server.asked.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn an_issuer_that_answers_wrongly_is_refused_with_the_reason() {
    let signer = Signer::new("one");
    for (mood, part) in [
        (Mood::Redirects, "302"),
        (Mood::Endless, "larger than 65536 bytes"),
        (Mood::NamesAnother, "another issuer, https://other.example.org"),
        (Mood::KeysElsewhere, "from other.example.org"),
    ] {
        let server = Server::start(&signer, mood).await;
        let why = server.verify(&signer.token(&server.url, json!({}))).await.expect_err(part).to_string();
        assert!(why.contains(part), "{why}");
    }
}

/// The clock stands still, and jumps to the next timeout when nothing happens any more.
#[tokio::test(start_paused = true)]
async fn an_issuer_that_does_not_answer_holds_nobody_for_long() {
    let signer = Signer::new("one");
    let server = Server::start(&signer, Mood::Silent).await;
    let token = signer.token(&server.url, json!({}));
    let clock = server.verifier.env.clock.clone();
    let begun = clock.now();
    assert!(matches!(server.verify(&token).await, Err(TokenError::Unreachable(_))));
    assert_eq!(clock.now().duration_since(begun).as_secs(), ISSUER_FETCH_TIMEOUT.as_secs());
    let again = clock.now();
    assert!(matches!(server.verify(&token).await, Err(TokenError::Unreachable(_))));
    assert_eq!(clock.now(), again, "it is asked again at once");
}
