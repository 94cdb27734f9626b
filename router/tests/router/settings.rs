//! Tests that a router uses its saved settings while the control plane sends none.

#![expect(clippy::disallowed_methods, reason = "the `json!` macro calls `unwrap`")]

use crate::support::{NodeAction, RouterFixture, body_text, send, start_router};
use bulkhead_model::{
    request_stats::{RequestKind, RequestStats},
    settings::{
        COMPARE_NODE_PERFORMANCE, HEDGED_REQUESTS, ScopedSettingValues, Setting, SettingValue, Settings, Value,
    },
};
use bulkhead_router::{RunningRouter, limits};
use bulkhead_service::client::full_body;
use http::Method;
use serde_json::json;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{sync::Semaphore, time::timeout};

/// Starts a router that has the given setting saved on its disk.
async fn start_router_with_setting(fixture: &RouterFixture, setting: &Setting, value: Value) -> RunningRouter {
    let scoped_values =
        ScopedSettingValues { fleet: Some(SettingValue::for_all_accounts(value)), cells: BTreeMap::new() };
    let settings = Settings { version: 1, scoped_values: BTreeMap::from([(setting.name.to_owned(), scoped_values)]) };
    let settings_json = json!({ "format": 1, "settings": settings }).to_string();
    let data_dir = fixture.dir.path().join("data");
    std::fs::create_dir_all(&data_dir)
        .and_then(|()| std::fs::write(data_dir.join("settings.json"), settings_json))
        .expect("writable");
    start_router(fixture.dir.path(), fixture.control_plane.address()).await
}

#[tokio::test]
async fn compare_nodes_setting_spreads_reads_over_all_nodes_and_counts_them() {
    let fixture = RouterFixture::start(3).await;
    let router = start_router_with_setting(&fixture, &COMPARE_NODE_PERFORMANCE, Value::Switch(true)).await;
    for _ in 0..300 {
        send(router.s3_address(), Method::GET, "/bucket/k", full_body("")).await;
    }

    let response = send(router.admin_address(), Method::GET, "/tallies/c1", full_body("")).await;
    let stats_by_node: BTreeMap<u64, RequestStats> =
        serde_json::from_str(&body_text(&response)).expect("valid request statistics");
    let reads: Vec<u64> = stats_by_node.values().map(|stats| stats.success_count(RequestKind::Read)).collect();
    assert!(reads.len() == 3 && reads.iter().sum::<u64>() >= 300 && reads.iter().all(|reads| *reads > 30), "{reads:?}");
}

/// Sends a write to which no node responds, and returns how many nodes received it. `hedging_mode` is the value of the
/// hedging setting.
async fn count_attempts_for_hanging_write(hedging_mode: &str) -> usize {
    let fixture = RouterFixture::start(2).await;
    let router = start_router_with_setting(&fixture, &HEDGED_REQUESTS, hedging_mode.into()).await;
    fixture.enqueue_on_all(&NodeAction::WaitForPermit(Arc::new(Semaphore::new(0))));
    let write = send(router.s3_address(), Method::PUT, "/bucket/k", full_body("hello"));
    let wait_time = limits::HEDGE_DELAY_MAX + Duration::from_secs(1);
    assert!(timeout(wait_time, write).await.is_err(), "no node responds");
    fixture.received_requests().len()
}

#[tokio::test]
async fn router_hedges_according_to_saved_settings() {
    let (attempts_with_all, attempts_with_reads, attempts_with_off) = tokio::join!(
        count_attempts_for_hanging_write("all"),
        count_attempts_for_hanging_write("reads"),
        count_attempts_for_hanging_write("off")
    );
    assert_eq!((attempts_with_all, attempts_with_reads, attempts_with_off), (2, 1, 1));
}
