//! Tests of quotas, reservations and region selection.

#![expect(clippy::disallowed_methods, reason = "json! unwraps inside")]

use crate::{
    directory::command::Command,
    testing::{ADMIN_TOKEN, ControlPlaneFixture},
};
use bulkhead_api::{CellState, ClosedBy};
use bulkhead_model::{
    AccountId, AccountLimits, CellId,
    api::{cell::CellUsage, control_plane::ResourceAmounts},
};
use http::{Method, StatusCode};
use serde_json::{Value, json};

const GIB: u64 = 1 << 30;

async fn create(world: &ControlPlaneFixture, name: &str, extra_fields: Value) -> (StatusCode, Value) {
    let mut body = json!({ "name": name, "email": format!("{name}@example.com") });
    body.as_object_mut().expect("fields").extend(extra_fields.as_object().cloned().unwrap_or_default());
    world.call_api(Method::POST, "/v1/accounts", Some(body)).await
}

async fn create_ok(world: &ControlPlaneFixture, name: &str, extra_fields: Value) -> AccountId {
    let (status, response) = create(world, name, extra_fields).await;
    assert_eq!(status, StatusCode::CREATED, "{response}");
    response["account_id"].as_str().expect("an id").parse().expect("an id")
}

async fn put_setting(
    world: &ControlPlaneFixture,
    account: AccountId,
    setting: &str,
    value: Value,
) -> (StatusCode, Value) {
    world.call_api(Method::PUT, &format!("/v1/accounts/{account}/{setting}"), Some(value)).await
}

#[tokio::test]
async fn request_limit_can_be_set_regardless_of_cell_capacity() {
    let world = ControlPlaneFixture::start().await;
    let noisy_account = create_ok(&world, "noisy", json!({ "limits": { "read_requests": 50_000 } })).await;
    let other_account = create_ok(&world, "others", json!({ "limits": { "read_requests": 50_000 } })).await;
    let read_limit =
        |account: AccountId| world.fake_cell.lock().limits.get(&account).and_then(|update| update.limits.read_requests);
    for limit in [200, 1_000_000, 1] {
        let (status, response) = put_setting(&world, noisy_account, "limits", json!({ "read_requests": limit })).await;
        assert_eq!((status, read_limit(noisy_account)), (StatusCode::OK, Some(limit)), "{response}");
    }

    assert_eq!((read_limit(other_account), world.cell_record("c1").reserved.requests), (Some(50_000), 0));
    assert_eq!(
        world.call_api(Method::POST, &format!("/v1/accounts/{noisy_account}/suspend"), None).await.0,
        StatusCode::OK
    );

    assert_eq!(
        put_setting(&world, noisy_account, "limits", json!({ "read_requests": 7 })).await.0,
        StatusCode::OK,
        "limits can be set on a suspended account"
    );
}

#[tokio::test]
async fn legacy_reservation_from_limit_stays_until_changed() {
    let world = ControlPlaneFixture::start().await;
    let ada = create_ok(&world, "ada", json!({})).await;
    let limits = AccountLimits { read_requests: Some(300), ..AccountLimits::default() };

    // Older builds send this command, which also reserves capacity equal to the limit.
    world.propose(Command::SetLimits { account: ada, limits }).await;
    let reserved = || world.cell_record("c1").reserved.requests;
    assert_eq!(reserved(), 300);

    let (status, response) = put_setting(&world, ada, "limits", json!({ "read_requests": 200 })).await;
    assert_eq!((status, &response["reserved"]["requests"], reserved()), (StatusCode::OK, &json!(300), 300));
    assert_eq!(create(&world, "bob", json!({})).await.0, StatusCode::SERVICE_UNAVAILABLE, "the cell is full");

    let (status, response) = put_setting(&world, ada, "reservation", json!({ "requests": 100 })).await;
    assert_eq!((status, reserved()), (StatusCode::OK, 100), "{response}");
    create_ok(&world, "bob", json!({})).await;

    let (status, response) = put_setting(&world, ada, "reservation", json!({ "requests": 153 })).await;
    assert_eq!(
        status,
        StatusCode::UNPROCESSABLE_ENTITY,
        "one account may reserve at most 152 requests/s, which is half of the cell: {response}"
    );
}

#[tokio::test]
async fn new_account_reserves_quota_by_default_and_cell_is_notified() {
    let world = ControlPlaneFixture::start().await;
    let table = [
        (json!({ "quota": { "bytes": GIB } }), (GIB, 0)),
        (json!({ "quota": { "bytes": 15 * GIB, "objects": 7 }, "reserve": { "bytes": 0 } }), (0, 7)),
        (json!({ "quota": { "bytes": 15 * GIB }, "reserve": { "bytes": 2 * GIB } }), (2 * GIB, 0)),
        (json!({ "unlimited": ["bytes", "objects"], "reserve": { "bytes": GIB } }), (GIB, 0)),
    ];

    for (index, (fields, (bytes, objects))) in table.into_iter().enumerate() {
        let account = create_ok(&world, &format!("a{index}"), fields).await;
        let reserved_in_cell =
            world.fake_cell.lock().settings.get(&account).and_then(|reserved_in_cell| reserved_in_cell.reserved);
        assert_eq!(reserved_in_cell, Some(ResourceAmounts { bytes, objects, ..ResourceAmounts::default() }), "{index}");
    }

    assert_eq!(world.cell_record("c1").reserved.bytes, 4 * GIB);
    // The default quota is at least as large as the reservation.
    let (_, large_account) = create(&world, "roomy", json!({ "reserve": { "bytes": 6 * GIB } })).await;
    assert_eq!(large_account["quota"]["bytes"], 6 * GIB, "{large_account}");

    let over_quota = json!({ "quota": { "bytes": 1 }, "reserve": { "bytes": 2 } });
    assert_eq!(create(&world, "wrong", over_quota).await.0, StatusCode::BAD_REQUEST);
}

#[tokio::test]
async fn bytes_used_by_other_accounts_cannot_be_reserved() {
    let world = ControlPlaneFixture::start().await;
    let ada = create_ok(&world, "ada", json!({ "unlimited": ["bytes"] })).await;
    world.fake_cell.lock().extra_usage = CellUsage { bytes: 15 * GIB, ..CellUsage::default() };
    world.fake_cell.lock().stored_bytes.insert(ada, 2 * GIB);
    world
        .cx
        .cell_monitor
        .observe(&world.cx.cell_admin, &"c1".parse().expect("a label"), &world.cell_record("c1"))
        .await;

    let (status, response) = put_setting(&world, ada, "reservation", json!({ "bytes": 8 * GIB })).await;
    assert_eq!(status, StatusCode::UNPROCESSABLE_ENTITY, "{response}");
    let reason = "only 7.0 GiB available; other accounts use or reserve 13.0 GiB";
    assert!(response["message"].as_str().is_some_and(|message| message.contains(reason)), "{response}");
    assert_eq!(put_setting(&world, ada, "reservation", json!({ "bytes": 7 * GIB })).await.0, StatusCode::OK);
}

#[tokio::test]
async fn account_without_region_stays_in_default_region() {
    let world = ControlPlaneFixture::start().await;
    world.add_cell("c2", "eu-west", 100).await;
    for name in ["ada", "bob", "carl", "dora"] {
        let (_, account) = create(&world, name, json!({})).await;
        assert_eq!(account["cell"], "c1", "{account}");
    }

    world.set_cell_state("c1", CellState::Closed { by: ClosedBy::Operator }).await;
    let (status, response) = create(&world, "eve", json!({})).await;
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE, "{response}");

    let reason = "c2: it is in eu-west (allow it with `--region eu-west`)";
    assert!(response["message"].as_str().is_some_and(|message| message.contains(reason)), "{response}");
    assert_eq!(create(&world, "eve", json!({ "regions": ["eu-west"] })).await.1["cell"], "c2");
}

#[tokio::test]
async fn region_is_not_guessed_when_there_are_several() {
    let world = ControlPlaneFixture::start().await;
    world.add_cell("c2", "eu-west", 100).await;
    world.set_cell_state("c1", CellState::Draining).await;
    assert_eq!(create(&world, "ada", json!({})).await.1["cell"], "c2", "only one region has a cell in service");
    world.add_cell("c3", "ap-south", 100).await;

    let (status, response) = create(&world, "bob", json!({})).await;
    assert_eq!(status, StatusCode::UNPROCESSABLE_ENTITY, "{response}");
    let reason = "cells in ap-south, eu-west but none in its default region, us-east-1";
    assert!(response["message"].as_str().is_some_and(|message| message.contains(reason)), "{response}");
}

#[tokio::test]
async fn cell_from_version_1_is_in_configured_region() {
    let world = ControlPlaneFixture::start().await;
    let cell: CellId = "c0".parse().expect("a label");
    let nodes = world.cell_record("c1").nodes;
    let blueprint = "dev".to_owned();
    let blueprint_hash = world.cell_record("c1").blueprint_hash;
    let cell_dir = world.cells_dir().join("c0");
    std::fs::create_dir_all(&cell_dir).expect("writable");
    std::fs::write(cell_dir.join("admin.token"), ADMIN_TOKEN).expect("writable");
    world.propose(Command::StampCell { cell: cell.clone(), blueprint, blueprint_hash, capacity: 100 }).await;
    world.propose(Command::PlanCell { cell: cell.clone(), nodes }).await;
    for to in [CellState::Forming, CellState::Active] {
        world.propose(Command::MoveCell { cell: cell.clone(), to }).await;
    }

    world.certify("c0", &world.certificate("c0")).await;
    world.set_cell_state("c1", CellState::Closed { by: ClosedBy::Operator }).await;
    for (name, fields) in [("ada", json!({})), ("bob", json!({ "regions": ["us-east-1"] }))] {
        let (_, account) = create(&world, name, fields).await;
        assert_eq!(account["cell"], "c0", "{account}");
    }
    assert_eq!(world.call_api(Method::GET, "/v1/cells/c0", None).await.1["region"], "us-east-1");
}
