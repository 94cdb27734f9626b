//! Tests of which delegations are issued.

#![allow(clippy::disallowed_methods, reason = "the `json!` macro calls `unwrap`")]

use crate::testing::{ADMIN_TOKEN, ControlPlaneFixture, MACHINE_TOKEN};
use bulkhead_model::api::delegations::{DELEGATIONS_PATH, DelegationResponse};
use bulkhead_service::{
    auth::Token,
    delegation::{self, KeyPair},
};
use http::{Method, StatusCode};
use serde_json::{Value, json};

async fn fetch(fixture: &ControlPlaneFixture, cell: &str, accounts: &[&Value]) -> DelegationResponse {
    let request = json!({"cell": cell, "accounts": accounts, "guest": accounts.first()});
    let (status, body) = fixture.call_api_as(Some(MACHINE_TOKEN), Method::POST, DELEGATIONS_PATH, Some(request)).await;
    assert_eq!(status, StatusCode::OK, "{body}");
    serde_json::from_value(body).expect("a response")
}

#[tokio::test]
async fn account_is_delegated_only_to_the_cell_that_it_lives_in() {
    let fixture = ControlPlaneFixture::start().await;
    let body = json!({"name": "team", "email": "team@example.org"});
    let (status, created) = fixture.call_api(Method::POST, "/v1/accounts", Some(body)).await;
    assert_eq!(status, StatusCode::CREATED, "{created}");
    fixture.add_cell("c2", "us-east-1", 100).await;
    let accounts = [&created["account_id"], &json!("999999999000")];

    let in_other_cell = fetch(&fixture, "c2", &accounts).await;
    assert_eq!(in_other_cell.delegations, []);

    let response = fetch(&fixture, "c1", &accounts).await;
    let [delegation] = &response.delegations[..] else { panic!("{response:?}") };
    let cell_key = KeyPair::for_cell(&Token::new(ADMIN_TOKEN).expect("long enough")).public_key();
    assert_eq!((&json!(delegation.account), &delegation.cell_key), (accounts[0], &cell_key));
    assert_eq!((delegation.route.cell.as_str(), in_other_cell.guest_route.as_ref()), ("c1", Some(&delegation.route)));
    assert!(delegation::is_authentic(delegation) && response.issuer_key == delegation.issuer_key);
}
