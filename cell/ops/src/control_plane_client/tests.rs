//! Tests of claiming and releasing bucket names, against a mock control plane.

#![expect(clippy::disallowed_methods, reason = "the `json!` macro calls `unwrap`")]

use super::*;
use axum::{Json, Router, routing::post};
use bulkhead_service::{Env, client::Client};
use std::{net::SocketAddr, time::Duration};

async fn serve(env: &Env, app: Router) -> SocketAddr {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound");
    let stop_token = env.tasks.stop_token();
    env.tasks.spawn("control plane", async move {
        let server = axum::serve(listener, app).with_graceful_shutdown(stop_token.cancelled_owned());
        server.await.expect("the mock server runs until shutdown");
    });
    address
}

fn mock_control_plane(status: StatusCode, body: serde_json::Value) -> Router {
    let response = (status, Json(body));
    let release_response = response.clone();
    Router::new()
        .route("/v1/buckets", post(async move || response))
        .route("/v1/buckets/{bucket}", axum::routing::delete(async move || release_response))
}

fn account() -> AccountId {
    AccountId::new(AccountId::FIRST).expect("in range")
}

fn control_plane_client(addresses: &[SocketAddr], env: &Env) -> ControlPlaneClient {
    ControlPlaneClient::new(FailoverClient::new(Client::new(None, None), addresses), env.clock.clone())
}

async fn claim(addresses: &[SocketAddr], env: &Env) -> Result<ClaimId, ClaimError> {
    control_plane_client(addresses, env)
        .claim_bucket_name("b", account(), env.clock.now() + Duration::from_secs(5))
        .await
}

#[tokio::test]
async fn control_plane_statuses_map_to_claim_results() {
    let env = Env::for_tests(1);
    let error = serde_json::json!({ "code": "invalid", "message": "why" });
    for (status, body, expected) in [
        (StatusCode::OK, serde_json::json!({ "claim": 7 }), Ok(ClaimId(7))),
        (StatusCode::CONFLICT, error.clone(), Err(ClaimError::NameTaken)),
        (StatusCode::BAD_REQUEST, error.clone(), Err(ClaimError::Invalid("why".into()))),
        (StatusCode::SERVICE_UNAVAILABLE, error, Err(ClaimError::Unavailable("why".into()))),
    ] {
        let address = serve(&env, mock_control_plane(status, body)).await;
        assert_eq!(claim(&[address], &env).await, expected, "{status}");
    }
}

#[tokio::test]
async fn unreachable_address_is_skipped() {
    let env = Env::for_tests(1);
    let unreachable_address: SocketAddr = "127.0.0.1:1".parse().expect("an address");
    let live_address = serve(&env, mock_control_plane(StatusCode::OK, serde_json::json!({ "claim": 7 }))).await;
    assert_eq!(claim(&[unreachable_address, live_address], &env).await, Ok(ClaimId(7)));
    assert!(matches!(claim(&[unreachable_address], &env).await, Err(ClaimError::Unavailable(_))));
}

#[tokio::test]
async fn release_succeeds_for_missing_name_and_fails_on_server_error() {
    let env = Env::for_tests(1);
    for (status, should_succeed) in
        [(StatusCode::NO_CONTENT, true), (StatusCode::NOT_FOUND, true), (StatusCode::SERVICE_UNAVAILABLE, false)]
    {
        let address = serve(&env, mock_control_plane(status, serde_json::Value::Null)).await;
        let result = control_plane_client(&[address], &env)
            .release_bucket_name("b", ClaimId(1), env.clock.now() + Duration::from_secs(5))
            .await;
        assert_eq!(result.is_ok(), should_succeed, "{status}");
    }
}
