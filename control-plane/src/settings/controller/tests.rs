//! Tests of settings through the API, during a rollout, and as routers and cells receive them.

#![expect(clippy::disallowed_methods, reason = "the `json!` macro calls `unwrap`")]

use super::advance_rollouts;
use crate::testing::{ControlPlaneFixture, MACHINE_TOKEN, assert_message_contains};
use bulkhead_model::api::control_plane::ProcessSettings;
use http::{Method, StatusCode};
use serde_json::{Value, json};
use std::time::Duration;

const SECOND_TRIES_PATH: &str = "/v1/settings/router.second-tries";
const RETRY_PERCENT_PATH: &str = "/v1/settings/router.retry-percent";
const COMPACTION_PATH: &str = "/v1/settings/cell.compaction";

async fn put(fixture: &ControlPlaneFixture, path: &str, body: Value) -> (StatusCode, Value) {
    fixture.call_api(Method::PUT, path, Some(body)).await
}

async fn show(fixture: &ControlPlaneFixture, path: &str) -> Value {
    fixture.call_api(Method::GET, path, None).await.1
}

/// Checks the health of every cell, and then takes one step of the rollout.
async fn step_rollout(fixture: &ControlPlaneFixture) {
    for name in ["c1", "c2"] {
        fixture.observe_cell(name).await;
    }
    advance_rollouts(&fixture.cx.directory, &fixture.cx.cell_monitor, fixture.cx.env.clock.wall_time())
        .await
        .expect("readable");
}

/// Fetches the settings as the nodes of `cell` would, or as a router would if `cell` is `None`.
async fn fetch_settings(fixture: &ControlPlaneFixture, cell: Option<&str>, known_version: u64) -> ProcessSettings {
    let cell = cell.map(|cell| format!("&cell={cell}")).unwrap_or_default();
    let path = format!("/v1/settings/for?known={known_version}{cell}");
    let (status, response) = fixture.call_api_as(Some(MACHINE_TOKEN), Method::GET, &path, None).await;
    assert_eq!(status, StatusCode::OK, "{response}");
    serde_json::from_value(response).expect("settings")
}

async fn compaction_setting(fixture: &ControlPlaneFixture, cell: &str) -> String {
    let values_by_setting = fetch_settings(fixture, Some(cell), u64::MAX)
        .await
        .scoped_values
        .expect("the version differs, so the response has values");
    let setting_value = values_by_setting.get("cell.compaction").and_then(|scoped_values| scoped_values.fleet.clone());
    setting_value.map_or_else(|| "default".into(), |setting_value| setting_value.value.to_string())
}

async fn fixture_with_two_cells() -> ControlPlaneFixture {
    let fixture = ControlPlaneFixture::start().await;
    fixture.add_cell("c2", "us-east-1", 100).await;
    fixture
}

#[tokio::test]
async fn setting_reaches_next_cell_only_after_bake_and_finally_all_cells() {
    let fixture = fixture_with_two_cells().await;
    let (status, response) = put(&fixture, COMPACTION_PATH, json!({ "value": "eager" })).await;
    assert_eq!(
        (status, &response["version"], &response["rollout"]["left"]),
        (StatusCode::ACCEPTED, &json!(1), &json!(["c1", "c2"]))
    );

    assert_eq!(compaction_setting(&fixture, "c1").await, "default", "no cell has the new value yet");
    step_rollout(&fixture).await;
    assert_eq!(
        (compaction_setting(&fixture, "c1").await.as_str(), compaction_setting(&fixture, "c2").await.as_str()),
        ("eager", "default")
    );

    fixture.advance_clock(Duration::from_secs(59));
    step_rollout(&fixture).await;
    assert_eq!(compaction_setting(&fixture, "c2").await, "default", "c1 is still in its bake time");
    assert_eq!(show(&fixture, COMPACTION_PATH).await["next"], "monitor the cells that have the new value");
    fixture.advance_clock(Duration::from_secs(1));
    step_rollout(&fixture).await;
    assert_eq!(compaction_setting(&fixture, "c2").await, "eager");
    fixture.advance_clock(Duration::from_secs(60));
    step_rollout(&fixture).await;

    let setting = show(&fixture, COMPACTION_PATH).await;
    assert_eq!((&setting["rollout"], &setting["fleet"]["value"]), (&Value::Null, &json!("eager")), "{setting}");
    assert_eq!(compaction_setting(&fixture, "c1").await, "eager");

    let router_settings = fetch_settings(&fixture, None, 0).await;
    assert!(
        router_settings.scoped_values.is_some_and(|values_by_setting| values_by_setting.is_empty()),
        "routers do not receive a setting that only cells read"
    );
    assert_eq!(
        fetch_settings(&fixture, None, router_settings.version).await.scoped_values,
        None,
        "a caller with the current version receives no values"
    );
}

#[tokio::test]
async fn degraded_cell_triggers_automatic_rollback_with_reason() {
    let fixture = fixture_with_two_cells().await;
    put(&fixture, COMPACTION_PATH, json!({ "value": "gentle" })).await;
    step_rollout(&fixture).await;
    assert_eq!(compaction_setting(&fixture, "c1").await, "gentle");
    fixture.fake_cell.lock().is_unready = true;
    step_rollout(&fixture).await;

    let setting = show(&fixture, COMPACTION_PATH).await;
    assert_eq!((&setting["rollout"], &setting["fleet"]), (&Value::Null, &Value::Null), "{setting}");
    assert_eq!(setting["note"], "rolled back automatically: cell c1 has 0 nodes ready, down from 1 before the change");
    assert_eq!(compaction_setting(&fixture, "c1").await, "default");

    let (_, audit_log) = fixture.call_api(Method::GET, "/v1/audit", None).await;
    let last_entry = audit_log.as_array().and_then(|entries| entries.last()).cloned().unwrap_or_default();
    assert_eq!(
        (&last_entry["what"], &last_entry["who"]),
        (&json!("RollBackSetting"), &json!("control-plane")),
        "{last_entry}"
    );
    fixture.fake_cell.lock().is_unready = false;
    put(&fixture, COMPACTION_PATH, json!({ "value": "gentle" })).await;
    step_rollout(&fixture).await;
    assert_eq!(compaction_setting(&fixture, "c1").await, "gentle");
    fixture.fake_cell.lock().failed_requests = 30;
    step_rollout(&fixture).await;

    let note = &show(&fixture, COMPACTION_PATH).await["note"];
    assert_eq!(note, "rolled back automatically: 30 of 30 requests to cell c1 failed");
    fixture.fake_cell.lock().is_unready = true;
    put(&fixture, COMPACTION_PATH, json!({ "value": "gentle" })).await;
    step_rollout(&fixture).await;

    let next_step = &show(&fixture, COMPACTION_PATH).await["next"];
    assert_eq!(next_step, "wait for cell c1 to be ready", "a rollout does not start with an unhealthy cell");
}

#[tokio::test]
async fn critical_change_requires_current_expected_version() {
    let fixture = fixture_with_two_cells().await;
    let (status, response) = put(&fixture, RETRY_PERCENT_PATH, json!({ "value": 5 })).await;
    assert_eq!((status, &response["code"]), (StatusCode::UNPROCESSABLE_ENTITY, &json!("refused")), "{response}");
    assert_message_contains(&response, "it is at version 0");

    let immediate_change =
        |value: u64, version: u64| json!({ "value": value, "expected_version": version, "bake_seconds": 0 });
    assert_eq!(put(&fixture, RETRY_PERCENT_PATH, immediate_change(5, 0)).await.0, StatusCode::ACCEPTED);

    let (status, response) = put(&fixture, RETRY_PERCENT_PATH, immediate_change(7, 0)).await;
    assert_eq!((status, &response["code"]), (StatusCode::CONFLICT, &json!("conflict")));
    assert_message_contains(&response, "is at version 1, but");
    assert_eq!(response["current_version"], 1, "the response includes the current version: {response}");
    assert_eq!(show(&fixture, RETRY_PERCENT_PATH).await["fleet"]["value"], 5);

    let rollback_path = format!("{RETRY_PERCENT_PATH}/rollback");
    let (status, response) =
        fixture.call_api(Method::POST, &rollback_path, Some(json!({ "expected_version": 0 }))).await;
    assert_eq!(status, StatusCode::CONFLICT, "{response}");

    let (status, rolled_back) = fixture.call_api(Method::POST, &rollback_path, Some(json!({}))).await;
    assert_eq!(
        (status, &rolled_back["fleet"], &rolled_back["note"]),
        (StatusCode::OK, &Value::Null, &json!("rolled back by admin"))
    );
}

#[tokio::test]
async fn invalid_setting_values_are_rejected_when_proposed() {
    let fixture = fixture_with_two_cells().await;
    let cases = [
        (RETRY_PERCENT_PATH, json!({ "value": 11, "expected_version": 0 }), "must be 0 to 10"),
        (SECOND_TRIES_PATH, json!({ "value": "some" }), "must be one of off, reads, all"),
        (
            SECOND_TRIES_PATH,
            json!({ "value": "off", "shares": [{ "percent": 101, "value": "all" }] }),
            "must be 1% to 100%",
        ),
        (
            SECOND_TRIES_PATH,
            json!({ "shares": [{ "percent": 10, "value": "all" }] }),
            "requires a value for all other accounts",
        ),
        (
            COMPACTION_PATH,
            json!({ "value": "eager", "shares": [{ "percent": 1, "value": "gentle" }] }),
            "applies to a whole cell",
        ),
        (COMPACTION_PATH, json!({ "value": "eager", "bake_seconds": 9 }), "must be 10 to 86400, or 0"),
        (COMPACTION_PATH, json!({ "value": "eager", "target": { "wave": [] } }), "needs at least one cell"),
        (COMPACTION_PATH, json!({ "value": "eager", "nonsense": 1 }), "unknown field"),
    ];

    for (path, body, expected_text) in cases {
        let (status, response) = put(&fixture, path, body).await;
        assert_eq!(status, StatusCode::BAD_REQUEST, "{response}");
        assert_message_contains(&response, expected_text);
    }

    let (status, response) = put(&fixture, "/v1/settings/nonsense", json!({ "value": 1 })).await;
    assert_eq!(status, StatusCode::NOT_FOUND);
    assert_message_contains(&response, "router.second-tries");

    let (_, settings) = fixture.call_api(Method::GET, "/v1/settings", None).await;
    assert!(
        settings.as_array().is_some_and(|settings| settings.iter().all(|setting| setting["version"] == 0)),
        "nothing was changed: {settings}"
    );
}

#[tokio::test]
async fn router_receives_per_cell_values_with_percent_overrides() {
    let fixture = fixture_with_two_cells().await;
    let percent_overrides = json!([{ "percent": 10, "value": "reads" }]);
    let body = json!({ "value": "off", "shares": percent_overrides, "target": { "cell": "c2" }, "bake_seconds": 0 });
    assert_eq!(put(&fixture, SECOND_TRIES_PATH, body).await.0, StatusCode::ACCEPTED);

    let values_by_setting =
        fetch_settings(&fixture, None, 0).await.scoped_values.expect("the version differs, so the response has values");
    let scoped_values = values_by_setting.get("router.second-tries").expect("routers read this setting");
    let c2_value =
        scoped_values.cells.get(&"c2".parse().expect("a valid name")).cloned().flatten().expect("said of it");
    assert_eq!(
        (scoped_values.fleet.as_ref(), c2_value.value.to_string(), c2_value.percent_overrides.len()),
        (None, "off".into(), 1)
    );

    let node_values_by_setting = fetch_settings(&fixture, Some("c2"), 0)
        .await
        .scoped_values
        .expect("the version differs, so the response has values");
    assert_eq!(
        node_values_by_setting["router.second-tries"].fleet,
        Some(c2_value),
        "nodes also receive the setting, for their cell endpoints"
    );
    let (status, _) =
        fixture.call_api_as(Some(MACHINE_TOKEN), Method::PUT, COMPACTION_PATH, Some(json!({ "value": "eager" }))).await;
    assert_eq!(status, StatusCode::UNAUTHORIZED, "the machine token cannot change settings");
}

#[tokio::test]
async fn long_poll_waits_for_next_change() {
    let fixture = ControlPlaneFixture::start().await;
    let known_version = fetch_settings(&fixture, Some("c1"), 0).await.version;
    let path = format!("/v1/settings/for?known={known_version}&cell=c1&wait=true");
    let mut poll = std::pin::pin!(fixture.call_api_as(Some(MACHINE_TOKEN), Method::GET, &path, None));
    assert!(futures::FutureExt::now_or_never(&mut poll).is_none(), "nothing has changed");
    put(&fixture, COMPACTION_PATH, json!({ "value": "eager", "bake_seconds": 0 })).await;
    let poll_result = tokio::time::timeout(bulkhead_service::limits::SETTINGS_LONG_POLL_WAIT / 2, poll).await;
    assert_eq!(poll_result.expect("the change ends the wait").1["rules"]["cell.compaction"]["fleet"]["value"], "eager");
}
