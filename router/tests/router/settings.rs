//! A router follows its saved settings while the control plane sends none.

#![expect(clippy::disallowed_methods, reason = "json! unwraps inside")]

use crate::support::{Act, Fleet, router, send, text};
use bulkhead_model::{
    comparison::{Kind, Tally},
    settings::{COMPARE_NODES, Rule, SECOND_TRIES, Setting, SettingValue, Settings, Value},
};
use bulkhead_router::{Started, limits};
use bulkhead_service::client::full;
use http::Method;
use serde_json::json;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{sync::Semaphore, time::timeout};

/// A router that starts with a setting on its disk.
async fn router_with(fleet: &Fleet, setting: &Setting, value: Value) -> Started {
    let rule = Rule { fleet: Some(SettingValue::everyone(value)), cells: BTreeMap::new() };
    let settings = Settings { version: 1, rules: BTreeMap::from([(setting.name.to_owned(), rule)]) };
    let saved = json!({ "format": 1, "settings": settings }).to_string();
    let data = fleet.dir.path().join("data");
    std::fs::create_dir_all(&data).and_then(|()| std::fs::write(data.join("settings.json"), saved)).expect("writable");
    router(fleet.dir.path(), fleet.control_plane.address()).await
}

#[tokio::test]
async fn while_nodes_are_compared_each_gets_the_reads_of_one_account_and_all_are_counted() {
    let fleet = Fleet::start(3).await;
    let router = router_with(&fleet, &COMPARE_NODES, Value::Switch(true)).await;
    for _ in 0..300 {
        send(router.s3(), Method::GET, "/bucket/k", full("")).await;
    }
    let answer = send(router.admin(), Method::GET, "/tallies/c1", full("")).await;
    let tallies: BTreeMap<u64, Tally> = serde_json::from_str(&text(&answer)).expect("tallies");
    let reads: Vec<u64> = tallies.values().map(|tally| tally.answered(Kind::Read)).collect();
    assert!(reads.len() == 3 && reads.iter().sum::<u64>() >= 300 && reads.iter().all(|reads| *reads > 30), "{reads:?}");
}

/// How many nodes get a write whose first node is silent, with this variant of the setting.
async fn asked(variant: &str) -> usize {
    let fleet = Fleet::start(2).await;
    let router = router_with(&fleet, &SECOND_TRIES, variant.into()).await;
    fleet.all_next(&Act::Wait(Arc::new(Semaphore::new(0))));
    let write = send(router.s3(), Method::PUT, "/bucket/k", full("hello"));
    let patience = limits::SECOND_TRY_AFTER_MAX + Duration::from_secs(1);
    assert!(timeout(patience, write).await.is_err(), "nobody answers");
    fleet.seen().len()
}

#[tokio::test]
async fn a_router_starts_with_its_saved_settings_and_gives_second_tries_as_they_say() {
    let (all, reads, off) = tokio::join!(asked("all"), asked("reads"), asked("off"));
    assert_eq!((all, reads, off), (2, 1, 1));
}
