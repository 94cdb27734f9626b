//! Tests that the last use of an access key is visible to all nodes, and is deleted with the key.

use super::harness::TestCell;
use bulkhead_cell_index::{cell_key::CellKey, command::Command, identity::AccessKeyLastUse, index::RequestMetadata};
use bulkhead_cell_limits::KEY_USE_RESOLUTION;
use bulkhead_index_testing::account;
use bulkhead_model::{AccessKeyId, Timestamp};
use std::time::Duration;

#[tokio::test(flavor = "multi_thread")]
async fn last_key_use_is_recorded_hourly_until_key_is_deleted() {
    let cell = TestCell::start().await;
    let node = cell.node(0);
    let env = &cell.nodes[0].env;

    let execute = async |command| {
        let deadline = env.clock.now() + Duration::from_secs(60);
        node.index.execute(RequestMetadata::default(), command, deadline).await.expect("a majority").expect("valid");
    };

    let last_use_time = async |key: &AccessKeyId| {
        let view =
            cell.node(1).index.linearizable_view(env.clock.now() + Duration::from_secs(60)).await.expect("a majority");
        view.access_key_last_use(key).expect("readable").map(|last_use| last_use.used_at)
    };

    let [known_key, unknown_key] =
        ["AKIAIOSFODNN7EXAMPLE", "AKIAOTHEROTHEROTHER0"].map(|key| key.parse().expect("a key id"));
    let credential = CellKey::new([7; 32]).encrypt_secret(&env.rng, account(1), &known_key, "secret");
    execute(Command::PutCredential { key: known_key.clone(), credential }).await;

    let time_at_hour = |hours: u32| Timestamp(1_000_000).plus(KEY_USE_RESOLUTION * hours);
    let within_first_hour = Timestamp(time_at_hour(0).0 + 1);
    let future = env.clock.wall_time().plus(Duration::from_hours(2_400));
    for (used_at, expected) in [
        (time_at_hour(0), time_at_hour(0)),
        (within_first_hour, time_at_hour(0)),
        (time_at_hour(1), time_at_hour(1)),
        (future, future),
        (time_at_hour(2), time_at_hour(2)),
    ] {
        for key in [&known_key, &unknown_key] {
            node.access_key_uses
                .record_use(key, AccessKeyLastUse { used_at, region: "here".into(), service: "s3".into() });
        }
        node.access_key_uses.flush(&node.index, env).await;
        assert_eq!((last_use_time(&known_key).await, last_use_time(&unknown_key).await), (Some(expected), None));
    }

    execute(Command::DeleteCredential { key: known_key.clone(), account: account(1) }).await;
    assert_eq!(last_use_time(&known_key).await, None);
}
