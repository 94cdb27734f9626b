//! Tests that routing table versions are not reused after the directory is restored to an earlier state. To prevent
//! reuse, the control plane starts a new *generation* (range) of version numbers. Two directories with the same initial
//! commands represent the lost history and the restored one.

use crate::{
    directory::command::{Command, DisasterRecoveryCommand, RecoveryStep},
    testing::ControlPlaneFixture,
};
use bulkhead_model::{FleetId, RoutingTable, routing::TableDigest};
use http::{Method, StatusCode};
use serde_json::{Value, json};
use std::time::Duration;

/// Returns the directory that is lost, and the one that is restored a minute later from an older snapshot.
async fn lost_and_restored() -> (ControlPlaneFixture, ControlPlaneFixture) {
    let lost = ControlPlaneFixture::start().await;
    let restored = ControlPlaneFixture::start().await;
    for fixture in [&lost, &restored] {
        fixture.propose(Command::Recover(RecoveryStep::InitialiseFleet { fleet: FleetId(1) })).await;
    }
    restored.advance_clock(Duration::from_secs(60));
    (lost, restored)
}

async fn get(fixture: &ControlPlaneFixture, path: &str) -> Value {
    let (status, response) = fixture.call_api(Method::GET, path, None).await;
    assert_eq!(status, StatusCode::OK, "{response}");
    response
}

async fn set_retry_percent(fixture: &ControlPlaneFixture, percent: u64) {
    let change = Value::from_iter([("value", percent), ("bake_seconds", 0), ("expected_version", 0)]);
    let (status, response) = fixture.call_api(Method::PUT, "/v1/settings/router.retry-percent", Some(change)).await;
    assert_eq!(status, StatusCode::ACCEPTED, "{response}");
}

#[tokio::test]
async fn router_with_version_from_lost_history_fetches_whole_table() {
    let (lost, restored) = lost_and_restored().await;
    lost.add_cell("c2", "us-east-1", 100).await;
    let lost_version = get(&lost, "/v1/routing").await["version"].as_u64().expect("a version");
    restored.add_cell("c3", "us-east-1", 100).await;
    restored.add_cell("c4", "us-east-1", 100).await;

    let changes_response = get(&restored, &format!("/v1/routing/changes?after={lost_version}")).await;
    assert_eq!(changes_response, json!({ "reset": true, "changes": [] }));
    let version = get(&restored, "/v1/routing").await["version"].as_u64().expect("a version");
    assert!(version > lost_version, "a router rejects version {version} after {lost_version}");

    restored.add_cell("c5", "us-east-1", 100).await;
    let changes_response = get(&restored, &format!("/v1/routing/changes?after={version}")).await;
    assert_eq!(
        (&changes_response["reset"], &changes_response["changes"][0]["version"]),
        (&json!(false), &Value::from(version + 1))
    );
}

#[tokio::test]
async fn settings_from_lost_history_stay_in_effect_until_next_change() {
    let (lost, restored) = lost_and_restored().await;
    set_retry_percent(&lost, 3).await;
    let lost_version = get(&lost, "/v1/settings/for?known=0").await["version"].as_u64().expect("a version");
    let poll_path = format!("/v1/settings/for?known={lost_version}");

    get(&restored, "/v1/routing").await;
    assert!(
        get(&restored, &poll_path).await["version"].as_u64() < Some(lost_version),
        "the restore alone changes no setting"
    );

    set_retry_percent(&restored, 5).await;
    let response = get(&restored, &poll_path).await;
    assert!(response["version"].as_u64() > Some(lost_version), "{response}");
    assert_eq!(response["rules"]["router.retry-percent"]["fleet"]["value"], 5);
}

#[tokio::test]
async fn new_generation_keeps_version_of_unchanged_settings() {
    let (fixture, _) = lost_and_restored().await;
    set_retry_percent(&fixture, 3).await;
    let before = get(&fixture, "/v1/settings/for?known=0").await;
    fixture.propose(DisasterRecoveryCommand::BeginVersionGeneration).await;
    assert_eq!(get(&fixture, "/v1/settings/for?known=0").await, before);
}

#[tokio::test]
async fn cells_keep_their_settings_while_the_directory_is_recovered() {
    let (fixture, _) = lost_and_restored().await;
    set_retry_percent(&fixture, 3).await;
    let poll_path = "/v1/settings/for?known=0&cell=c1";
    assert!(get(&fixture, poll_path).await["rules"].is_object());
    fixture.propose(Command::Recover(RecoveryStep::MarkOutOfDate)).await;
    assert!(get(&fixture, poll_path).await["rules"].is_null());
}

#[tokio::test]
async fn table_digest_matches_after_restart_but_not_after_history_is_lost() {
    let fetch_table = async |fixture: &ControlPlaneFixture| {
        serde_json::from_value::<RoutingTable>(get(fixture, "/v1/routing").await).expect("a table")
    };
    let update_table_by_digest = async |fixture: &ControlPlaneFixture, router_table: &RoutingTable| {
        let digest = get(fixture, &format!("/v1/routing/digest?after={}", router_table.version)).await;
        serde_json::from_value::<TableDigest>(digest).expect("a digest").apply_and_verify(router_table)
    };

    let (lost, restored) = lost_and_restored().await;
    let earlier_table = fetch_table(&lost).await;
    assert_eq!(update_table_by_digest(&lost, &earlier_table).await.as_ref(), Some(&earlier_table));
    lost.propose(DisasterRecoveryCommand::BeginVersionGeneration).await;

    let ada = Value::from_iter([("name", "Ada"), ("email", "ada@example.com")]);
    assert!(lost.call_api(Method::POST, "/v1/accounts", Some(ada)).await.0.is_success());
    let later_table = fetch_table(&lost).await;
    assert_eq!(update_table_by_digest(&lost, &earlier_table).await.as_ref(), Some(&later_table));
    assert_eq!(update_table_by_digest(&restored, &later_table).await, None);
}
