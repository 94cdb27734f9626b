//! Tests that routing table versions are not reused after the directory is restored to an earlier state. Two directories with the same initial
//! commands represent the lost history and the restored one.

use crate::{
    directory::command::{Command, DisasterCommand, RecoveryStep},
    testing::World,
};
use bulkhead_model::{FleetId, RoutingTable, routing::TableDigest};
use http::{Method, StatusCode};
use serde_json::{Value, json};
use std::time::Duration;

/// The directory that is lost, and the one that is restored a minute later from an older copy.
async fn lost_and_restored() -> (World, World) {
    let lost = World::start().await;
    let restored = World::start().await;
    for world in [&lost, &restored] {
        world.propose(Command::Recover(RecoveryStep::Found { fleet: FleetId(1) })).await;
    }
    restored.pass(Duration::from_secs(60));
    (lost, restored)
}

async fn get(world: &World, path: &str) -> Value {
    let (status, answer) = world.call(Method::GET, path, None).await;
    assert_eq!(status, StatusCode::OK, "{answer}");
    answer
}

async fn set_retries(world: &World, percent: u64) {
    let change = Value::from_iter([("value", percent), ("bake_seconds", 0), ("expected_version", 0)]);
    let (status, answer) = world.call(Method::PUT, "/v1/settings/router.retry-percent", Some(change)).await;
    assert_eq!(status, StatusCode::ACCEPTED, "{answer}");
}

#[tokio::test]
async fn a_router_with_a_version_of_the_lost_history_fetches_the_whole_table() {
    let (lost, restored) = lost_and_restored().await;
    lost.add_cell("c2", "us-east-1", 100).await;
    let known = get(&lost, "/v1/routing").await["version"].as_u64().expect("a version");
    restored.add_cell("c3", "us-east-1", 100).await;
    restored.add_cell("c4", "us-east-1", 100).await;

    let feed = get(&restored, &format!("/v1/routing/changes?after={known}")).await;
    assert_eq!(feed, json!({ "reset": true, "changes": [] }));
    let version = get(&restored, "/v1/routing").await["version"].as_u64().expect("a version");
    assert!(version > known, "a router refuses version {version} after {known}");

    restored.add_cell("c5", "us-east-1", 100).await;
    let feed = get(&restored, &format!("/v1/routing/changes?after={version}")).await;
    assert_eq!((&feed["reset"], &feed["changes"][0]["version"]), (&json!(false), &Value::from(version + 1)));
}

#[tokio::test]
async fn settings_of_the_lost_history_stay_in_force_until_the_next_change() {
    let (lost, restored) = lost_and_restored().await;
    set_retries(&lost, 3).await;
    let known = get(&lost, "/v1/settings/for?known=0").await["version"].as_u64().expect("a version");
    let poll = format!("/v1/settings/for?known={known}");

    get(&restored, "/v1/routing").await;
    assert!(get(&restored, &poll).await["version"].as_u64() < Some(known), "the restore alone changes no setting");

    set_retries(&restored, 5).await;
    let offered = get(&restored, &poll).await;
    assert!(offered["version"].as_u64() > Some(known), "{offered}");
    assert_eq!(offered["rules"]["router.retry-percent"]["fleet"]["value"], 5);
}

#[tokio::test]
async fn a_new_generation_leaves_the_version_of_unchanged_settings_alone() {
    let (world, _) = lost_and_restored().await;
    set_retries(&world, 3).await;
    let before = get(&world, "/v1/settings/for?known=0").await;
    world.propose(DisasterCommand::BeginGeneration).await;
    assert_eq!(get(&world, "/v1/settings/for?known=0").await, before);
}

#[tokio::test]
async fn cells_keep_their_settings_while_the_directory_is_recovered() {
    let (world, _) = lost_and_restored().await;
    set_retries(&world, 3).await;
    let poll = "/v1/settings/for?known=0&cell=c1";
    assert!(get(&world, poll).await["rules"].is_object());
    world.propose(Command::Recover(RecoveryStep::Doubt)).await;
    assert!(get(&world, poll).await["rules"].is_null());
}

#[tokio::test]
async fn a_digest_confirms_a_table_across_a_restart_and_rejects_one_of_the_lost_history() {
    let table =
        async |world: &World| serde_json::from_value::<RoutingTable>(get(world, "/v1/routing").await).expect("a table");
    let reproduced = async |world: &World, own: &RoutingTable| {
        let digest = get(world, &format!("/v1/routing/digest?after={}", own.version)).await;
        serde_json::from_value::<TableDigest>(digest).expect("a digest").reproduce(own)
    };
    let (lost, restored) = lost_and_restored().await;
    let known = table(&lost).await;
    assert_eq!(reproduced(&lost, &known).await.as_ref(), Some(&known));
    lost.propose(DisasterCommand::BeginGeneration).await;
    let ada = Value::from_iter([("name", "Ada"), ("email", "ada@example.com")]);
    assert!(lost.call(Method::POST, "/v1/accounts", Some(ada)).await.0.is_success());
    let later = table(&lost).await;
    assert_eq!(reproduced(&lost, &known).await.as_ref(), Some(&later));
    assert_eq!(reproduced(&restored, &later).await, None);
}
