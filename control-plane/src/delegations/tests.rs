//! Tests of the switch to signed vouchers, and of which delegations are issued.

#![allow(clippy::disallowed_methods, reason = "the `json!` macro calls `unwrap`")]

use super::controller::SignedVoucherSwitch;
use crate::testing::{ADMIN_TOKEN, ControlPlaneFixture, MACHINE_TOKEN};
use bulkhead_model::api::{
    control_plane::{FleetProcess, ReportTlsCertificates},
    delegations::{DELEGATIONS_PATH, DelegationResponse},
};
use bulkhead_service::{
    auth::Token,
    delegation::{self, KeyPair},
    jobs::Job as _,
};
use http::{Method, StatusCode};
use serde_json::{Value, json};

async fn fetch(fixture: &ControlPlaneFixture, cell: &str, accounts: &[&Value]) -> DelegationResponse {
    let request = json!({"cell": cell, "accounts": accounts, "guest": accounts.first()});
    let (status, body) = fixture.call_api_as(Some(MACHINE_TOKEN), Method::POST, DELEGATIONS_PATH, Some(request)).await;
    assert_eq!(status, StatusCode::OK, "{body}");
    serde_json::from_value(body).expect("a response")
}

fn report_router(fixture: &ControlPlaneFixture, supports_signed_vouchers: bool) {
    let process = FleetProcess::Router { admin_address: ([10, 0, 0, 7], 9001).into() };
    let report = ReportTlsCertificates {
        machine_token_user: None,
        process,
        certificates: Vec::new(),
        s3_address: None,
        supports_signed_vouchers,
    };
    fixture.cx.process_reports.record_report(report);
}

#[tokio::test]
async fn fleet_switches_to_signed_vouchers_only_after_its_cells_and_routers_are_upgraded() {
    let fixture = ControlPlaneFixture::start().await;
    let mut switch = SignedVoucherSwitch::new(fixture.cx.clone());

    for (index_format, is_router_upgraded, blocker) in
        [(14, true, Some("cell c1")), (15, false, Some("router 10.0.0.7:9001")), (15, true, None)]
    {
        fixture.fake_cell.lock().format_version = Some(index_format);
        report_router(&fixture, is_router_upgraded);
        switch.step().await.expect("the directory is available");

        assert_eq!(fixture.cx.health.signed_vouchers_blocker.lock().as_deref(), blocker);
        assert_eq!(fetch(&fixture, "c1", &[]).await.issuer_key.is_some(), blocker.is_none(), "{blocker:?}");
    }
}

#[tokio::test]
async fn account_is_delegated_only_to_the_cell_that_it_lives_in() {
    let fixture = ControlPlaneFixture::start().await;
    fixture.fake_cell.lock().format_version = Some(15);
    SignedVoucherSwitch::new(fixture.cx.clone()).step().await.expect("the directory is available");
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
    assert!(delegation::is_authentic(delegation) && response.issuer_key.as_ref() == Some(&delegation.issuer_key));
}
