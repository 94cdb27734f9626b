//! Tests of quotas, reservations and region selection.

#![expect(clippy::disallowed_methods, reason = "json! unwraps inside")]

use crate::{
    directory::command::Command,
    testing::{ADMIN, World},
};
use bulkhead_api::{CellState, ClosedBy};
use bulkhead_model::{
    AccountId, AccountLimits, CellId,
    api::{cell::CellUsage, control_plane::Figures},
};
use http::{Method, StatusCode};
use serde_json::{Value, json};

const GIB: u64 = 1 << 30;

async fn create(world: &World, name: &str, more: Value) -> (StatusCode, Value) {
    let mut body = json!({ "name": name, "email": format!("{name}@example.com") });
    body.as_object_mut().expect("fields").extend(more.as_object().cloned().unwrap_or_default());
    world.call(Method::POST, "/v1/accounts", Some(body)).await
}

async fn created(world: &World, name: &str, more: Value) -> AccountId {
    let (status, created) = create(world, name, more).await;
    assert_eq!(status, StatusCode::CREATED, "{created}");
    created["account_id"].as_str().expect("an id").parse().expect("an id")
}

async fn set(world: &World, account: AccountId, what: &str, to: Value) -> (StatusCode, Value) {
    world.call(Method::PUT, &format!("/v1/accounts/{account}/{what}"), Some(to)).await
}

#[tokio::test]
async fn a_noisy_tenant_is_slowed_down_whatever_its_cell_could_reserve() {
    let world = World::start().await;
    let noisy = created(&world, "noisy", json!({ "limits": { "read_requests": 50_000 } })).await;
    let others = created(&world, "others", json!({ "limits": { "read_requests": 50_000 } })).await;
    let reads = |of: AccountId| world.cell.lock().limits.get(&of).and_then(|told| told.limits.read_requests);
    for limit in [200, 1_000_000, 1] {
        let (status, answer) = set(&world, noisy, "limits", json!({ "read_requests": limit })).await;
        assert_eq!((status, reads(noisy)), (StatusCode::OK, Some(limit)), "{answer}");
    }
    assert_eq!((reads(others), world.record("c1").reserved.requests), (Some(50_000), 0));
    assert_eq!(world.call(Method::POST, &format!("/v1/accounts/{noisy}/suspend"), None).await.0, StatusCode::OK);
    assert_eq!(set(&world, noisy, "limits", json!({ "read_requests": 7 })).await.0, StatusCode::OK, "at any time");
}

#[tokio::test]
async fn what_was_reserved_with_a_limit_stays_until_the_reservation_is_changed() {
    let world = World::start().await;
    let ada = created(&world, "ada", json!({})).await;
    let limits = AccountLimits { read_requests: Some(300), ..AccountLimits::default() };
    // The command of older builds.
    world.propose(Command::SetLimits { account: ada, limits }).await;
    let reserved = || world.record("c1").reserved.requests;
    assert_eq!(reserved(), 300);
    let (status, answer) = set(&world, ada, "limits", json!({ "read_requests": 200 })).await;
    assert_eq!((status, &answer["reserved"]["requests"], reserved()), (StatusCode::OK, &json!(300), 300));
    assert_eq!(create(&world, "bob", json!({})).await.0, StatusCode::SERVICE_UNAVAILABLE, "the cell is full");
    let (status, answer) = set(&world, ada, "reservation", json!({ "requests": 100 })).await;
    assert_eq!((status, reserved()), (StatusCode::OK, 100), "{answer}");
    created(&world, "bob", json!({})).await;
    let (status, refused) = set(&world, ada, "reservation", json!({ "requests": 153 })).await;
    assert_eq!(status, StatusCode::UNPROCESSABLE_ENTITY, "half of what the cell serves is 152: {refused}");
}

#[tokio::test]
async fn a_new_account_reserves_its_quota_unless_told_otherwise_and_its_cell_knows() {
    let world = World::start().await;
    let table = [
        (json!({ "quota": { "bytes": GIB } }), (GIB, 0)),
        (json!({ "quota": { "bytes": 15 * GIB, "objects": 7 }, "reserve": { "bytes": 0 } }), (0, 7)),
        (json!({ "quota": { "bytes": 15 * GIB }, "reserve": { "bytes": 2 * GIB } }), (2 * GIB, 0)),
        (json!({ "unlimited": ["bytes", "objects"], "reserve": { "bytes": GIB } }), (GIB, 0)),
    ];
    for (at, (wanted, (bytes, objects))) in table.into_iter().enumerate() {
        let account = created(&world, &format!("a{at}"), wanted).await;
        let told = world.cell.lock().settings.get(&account).and_then(|told| told.reserved);
        assert_eq!(told, Some(Figures { bytes, objects, ..Figures::default() }), "{at}");
    }
    assert_eq!(world.record("c1").reserved.bytes, 4 * GIB);
    // A default quota is no smaller than what is reserved.
    let (_, roomy) = create(&world, "roomy", json!({ "reserve": { "bytes": 6 * GIB } })).await;
    assert_eq!(roomy["quota"]["bytes"], 6 * GIB, "{roomy}");
    let wrong = json!({ "quota": { "bytes": 1 }, "reserve": { "bytes": 2 } });
    assert_eq!(create(&world, "wrong", wrong).await.0, StatusCode::BAD_REQUEST);
}

#[tokio::test]
async fn nobody_is_promised_bytes_that_others_hold() {
    let world = World::start().await;
    let ada = created(&world, "ada", json!({ "unlimited": ["bytes"] })).await;
    world.cell.lock().usage = CellUsage { bytes: 15 * GIB, ..CellUsage::default() };
    world.cell.lock().stored.insert(ada, 2 * GIB);
    world.cx.watch.look(&world.cx.cells, &"c1".parse().expect("a label"), &world.record("c1")).await;
    let (status, refused) = set(&world, ada, "reservation", json!({ "bytes": 8 * GIB })).await;
    assert_eq!(status, StatusCode::UNPROCESSABLE_ENTITY, "{refused}");
    let why = "only 7.0 GiB available; other accounts use or reserve 13.0 GiB";
    assert!(refused["message"].as_str().is_some_and(|message| message.contains(why)), "{refused}");
    assert_eq!(set(&world, ada, "reservation", json!({ "bytes": 7 * GIB })).await.0, StatusCode::OK);
}

#[tokio::test]
async fn an_account_without_a_region_stays_in_the_fleets_own() {
    let world = World::start().await;
    world.add_cell("c2", "eu-west", 100).await;
    for name in ["ada", "bob", "carl", "dora"] {
        let (_, account) = create(&world, name, json!({})).await;
        assert_eq!(account["cell"], "c1", "{account}");
    }
    world.advance("c1", CellState::Closed { by: ClosedBy::Operator }).await;
    let (status, refused) = create(&world, "eve", json!({})).await;
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE, "{refused}");
    let why = "c2: it is in eu-west (allow it with `--region eu-west`)";
    assert!(refused["message"].as_str().is_some_and(|message| message.contains(why)), "{refused}");
    assert_eq!(create(&world, "eve", json!({ "regions": ["eu-west"] })).await.1["cell"], "c2");
}

#[tokio::test]
async fn a_region_is_not_guessed_when_there_are_several() {
    let world = World::start().await;
    world.add_cell("c2", "eu-west", 100).await;
    world.advance("c1", CellState::Draining).await;
    assert_eq!(create(&world, "ada", json!({})).await.1["cell"], "c2", "there is no other");
    world.add_cell("c3", "ap-south", 100).await;
    let (status, refused) = create(&world, "bob", json!({})).await;
    assert_eq!(status, StatusCode::UNPROCESSABLE_ENTITY, "{refused}");
    let why = "cells in ap-south, eu-west but none in its default region, us-east-1";
    assert!(refused["message"].as_str().is_some_and(|message| message.contains(why)), "{refused}");
}

#[tokio::test]
async fn a_cell_of_version_1_is_in_the_region_of_the_configuration() {
    let world = World::start().await;
    let cell: CellId = "c0".parse().expect("a label");
    let nodes = world.record("c1").nodes;
    let blueprint = "dev".to_owned();
    let blueprint_hash = world.record("c1").blueprint_hash;
    let home = world.cells_dir().join("c0");
    std::fs::create_dir_all(&home).expect("writable");
    std::fs::write(home.join("admin.token"), ADMIN).expect("writable");
    world.propose(Command::StampCell { cell: cell.clone(), blueprint, blueprint_hash, capacity: 100 }).await;
    world.propose(Command::PlanCell { cell: cell.clone(), nodes }).await;
    for to in [CellState::Forming, CellState::Active] {
        world.propose(Command::MoveCell { cell: cell.clone(), to }).await;
    }
    world.certify("c0", &world.certificate("c0")).await;
    world.advance("c1", CellState::Closed { by: ClosedBy::Operator }).await;
    for (name, wanted) in [("ada", json!({})), ("bob", json!({ "regions": ["us-east-1"] }))] {
        let (_, account) = create(&world, name, wanted).await;
        assert_eq!(account["cell"], "c0", "{account}");
    }
    assert_eq!(world.call(Method::GET, "/v1/cells/c0", None).await.1["region"], "us-east-1");
}
