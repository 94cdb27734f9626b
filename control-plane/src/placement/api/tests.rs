//! Tests of quotas, capacity reservations and region selection.

#![expect(clippy::disallowed_methods, reason = "the `json!` macro calls `unwrap`")]

use crate::{
    directory::command::Command,
    testing::{ADMIN_TOKEN, ControlPlaneFixture, assert_message_contains},
};
use bulkhead_api::{CellState, ClosedBy};
use bulkhead_model::{
    AccountId, AccountLimits, CellId,
    api::{cell::CellUsage, control_plane::ResourceAmounts},
};
use http::{Method, StatusCode};
use serde_json::{Value, json};

const GIB: u64 = 1 << 30;

async fn put_setting(
    fixture: &ControlPlaneFixture,
    account: AccountId,
    setting: &str,
    value: Value,
) -> (StatusCode, Value) {
    fixture.call_api(Method::PUT, &format!("/v1/accounts/{account}/{setting}"), Some(value)).await
}

#[tokio::test]
async fn request_limit_can_be_set_regardless_of_cell_capacity() {
    let fixture = ControlPlaneFixture::start().await;
    let noisy_account = fixture.create_account_with("noisy", json!({ "limits": { "read_requests": 50_000 } })).await;
    let other_account = fixture.create_account_with("others", json!({ "limits": { "read_requests": 50_000 } })).await;
    let read_limit = |account: AccountId| {
        fixture.fake_cell.lock().limits.get(&account).and_then(|update| update.limits.read_requests)
    };
    for limit in [200, 1_000_000, 1] {
        let (status, response) =
            put_setting(&fixture, noisy_account, "limits", json!({ "read_requests": limit })).await;
        assert_eq!((status, read_limit(noisy_account)), (StatusCode::OK, Some(limit)), "{response}");
    }

    assert_eq!((read_limit(other_account), fixture.cell_record("c1").reserved.requests), (Some(50_000), 0));
    assert_eq!(
        fixture.call_api(Method::POST, &format!("/v1/accounts/{noisy_account}/suspend"), None).await.0,
        StatusCode::OK
    );

    assert_eq!(
        put_setting(&fixture, noisy_account, "limits", json!({ "read_requests": 7 })).await.0,
        StatusCode::OK,
        "limits can be set on a suspended account"
    );
}

#[tokio::test]
async fn capacity_reserved_by_old_set_limits_command_stays_until_changed() {
    let fixture = ControlPlaneFixture::start().await;
    let ada = fixture.create_account("ada").await;
    let limits = AccountLimits { read_requests: Some(300), ..AccountLimits::default() };

    // Old logs contain this command, which also reserves capacity equal to the limit.
    fixture.propose(Command::SetLimits { account: ada, limits }).await;
    let reserved = || fixture.cell_record("c1").reserved.requests;
    assert_eq!(reserved(), 300);

    let (status, response) = put_setting(&fixture, ada, "limits", json!({ "read_requests": 200 })).await;
    assert_eq!((status, &response["reserved"]["requests"], reserved()), (StatusCode::OK, &json!(300), 300));
    assert_eq!(fixture.request_account("bob", json!({})).await.0, StatusCode::SERVICE_UNAVAILABLE, "the cell is full");

    let (status, response) = put_setting(&fixture, ada, "reservation", json!({ "requests": 100 })).await;
    assert_eq!((status, reserved()), (StatusCode::OK, 100), "{response}");
    fixture.create_account("bob").await;

    let (status, response) = put_setting(&fixture, ada, "reservation", json!({ "requests": 153 })).await;
    assert_eq!(
        status,
        StatusCode::UNPROCESSABLE_ENTITY,
        "one account may reserve at most 152 requests/s, which is half of the cell: {response}"
    );
}

#[tokio::test]
async fn new_account_reserves_quota_by_default_and_cell_is_notified() {
    let fixture = ControlPlaneFixture::start().await;
    let cases = [
        (json!({ "quota": { "bytes": GIB } }), (GIB, 0)),
        (json!({ "quota": { "bytes": 15 * GIB, "objects": 7 }, "reserve": { "bytes": 0 } }), (0, 7)),
        (json!({ "quota": { "bytes": 15 * GIB }, "reserve": { "bytes": 2 * GIB } }), (2 * GIB, 0)),
        (json!({ "unlimited": ["bytes", "objects"], "reserve": { "bytes": GIB } }), (GIB, 0)),
    ];

    for (index, (fields, (bytes, objects))) in cases.into_iter().enumerate() {
        let account = fixture.create_account_with(&format!("a{index}"), fields).await;
        let reserved_in_cell = fixture.fake_cell.lock().settings.get(&account).and_then(|settings| settings.reserved);
        assert_eq!(reserved_in_cell, Some(ResourceAmounts { bytes, objects, ..ResourceAmounts::default() }), "{index}");
    }

    assert_eq!(fixture.cell_record("c1").reserved.bytes, 4 * GIB);
    // The default quota is at least as large as the reservation.
    let (_, large_account) = fixture.request_account("roomy", json!({ "reserve": { "bytes": 6 * GIB } })).await;
    assert_eq!(large_account["quota"]["bytes"], 6 * GIB, "{large_account}");

    let reservation_above_quota = json!({ "quota": { "bytes": 1 }, "reserve": { "bytes": 2 } });
    assert_eq!(fixture.request_account("wrong", reservation_above_quota).await.0, StatusCode::BAD_REQUEST);
}

#[tokio::test]
async fn bytes_used_by_other_accounts_cannot_be_reserved() {
    let fixture = ControlPlaneFixture::start().await;
    let ada = fixture.create_account_with("ada", json!({ "unlimited": ["bytes"] })).await;
    fixture.fake_cell.lock().reported_usage = CellUsage { bytes: 15 * GIB, ..CellUsage::default() };
    fixture.fake_cell.lock().stored_bytes.insert(ada, 2 * GIB);
    fixture.observe_cell("c1").await;

    let (status, response) = put_setting(&fixture, ada, "reservation", json!({ "bytes": 8 * GIB })).await;
    assert_eq!(status, StatusCode::UNPROCESSABLE_ENTITY, "{response}");
    let reason = "only 7.0 GiB available; other accounts use or reserve 13.0 GiB";
    assert_message_contains(&response, reason);
    assert_eq!(put_setting(&fixture, ada, "reservation", json!({ "bytes": 7 * GIB })).await.0, StatusCode::OK);
}

#[tokio::test]
async fn account_without_region_stays_in_default_region() {
    let fixture = ControlPlaneFixture::start().await;
    fixture.add_cell("c2", "eu-west", 100).await;
    for name in ["ada", "bob", "carl", "dora"] {
        let (_, account) = fixture.request_account(name, json!({})).await;
        assert_eq!(account["cell"], "c1", "{account}");
    }

    fixture.set_cell_state("c1", CellState::Closed { by: ClosedBy::Operator }).await;
    let (status, response) = fixture.request_account("eve", json!({})).await;
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE, "{response}");

    let reason = "c2: it is in eu-west (allow it with `--region eu-west`)";
    assert_message_contains(&response, reason);
    assert_eq!(fixture.request_account("eve", json!({ "regions": ["eu-west"] })).await.1["cell"], "c2");
}

#[tokio::test]
async fn region_is_not_guessed_when_there_are_several() {
    let fixture = ControlPlaneFixture::start().await;
    fixture.add_cell("c2", "eu-west", 100).await;
    fixture.set_cell_state("c1", CellState::Draining).await;
    assert_eq!(
        fixture.request_account("ada", json!({})).await.1["cell"],
        "c2",
        "only one region has a cell in service"
    );
    fixture.add_cell("c3", "ap-south", 100).await;

    let (status, response) = fixture.request_account("bob", json!({})).await;
    assert_eq!(status, StatusCode::UNPROCESSABLE_ENTITY, "{response}");
    let reason = "cells in ap-south, eu-west but none in its default region, us-east-1";
    assert_message_contains(&response, reason);
}

#[tokio::test]
async fn cell_recorded_without_region_is_in_default_region() {
    let fixture = ControlPlaneFixture::start().await;
    let cell: CellId = "c0".parse().expect("a valid name");
    let nodes = fixture.cell_record("c1").nodes;
    let blueprint = "dev".to_owned();
    let blueprint_hash = fixture.cell_record("c1").blueprint_hash;
    let cell_dir = fixture.cells_dir().join("c0");
    std::fs::create_dir_all(&cell_dir).expect("writable");
    std::fs::write(cell_dir.join("admin.token"), ADMIN_TOKEN).expect("writable");
    fixture.propose(Command::StampCell { cell: cell.clone(), blueprint, blueprint_hash, capacity: 100 }).await;
    fixture.propose(Command::SetCellNodes { cell: cell.clone(), nodes }).await;
    for to in [CellState::Forming, CellState::Active] {
        fixture.propose(Command::SetCellState { cell: cell.clone(), to }).await;
    }

    fixture.store_certificate("c0", &fixture.certificate("c0")).await;
    fixture.set_cell_state("c1", CellState::Closed { by: ClosedBy::Operator }).await;
    for (name, fields) in [("ada", json!({})), ("bob", json!({ "regions": ["us-east-1"] }))] {
        let (_, account) = fixture.request_account(name, fields).await;
        assert_eq!(account["cell"], "c0", "{account}");
    }
    assert_eq!(fixture.call_api(Method::GET, "/v1/cells/c0", None).await.1["region"], "us-east-1");
}
