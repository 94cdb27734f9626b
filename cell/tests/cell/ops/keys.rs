//! The last use of an access key is recorded for all nodes, and goes with the key.

use super::harness::{TestCell, until};
use bulkhead_cell_index::{
    command::Command, format::NEWEST, identity::KeyUse, index::Origin, seal::CellKey, testing::account,
};
use bulkhead_cell_limits::KEY_USE_EVERY;
use bulkhead_model::{AccessKeyId, Timestamp};
use std::time::Duration;

#[tokio::test(flavor = "multi_thread")]
async fn the_last_use_of_a_key_is_recorded_once_an_hour_until_the_key_is_deleted() {
    let cell = TestCell::start().await;
    let node = cell.node(0);
    let env = &cell.nodes[0].env;
    // Until all nodes have said that they read the format, the group takes no such command.
    until("the group's format is raised", &cell.nodes[0], || node.index.replica().version() >= NEWEST).await;
    let execute = async |command| {
        let deadline = env.clock.now() + Duration::from_secs(60);
        node.index.execute(Origin::default(), command, deadline).await.expect("a majority").expect("valid");
    };
    let recorded = async |key: &AccessKeyId| {
        let view = cell.node(1).index.read(env.clock.now() + Duration::from_secs(60)).await.expect("a majority");
        view.key_use(key).expect("readable").map(|last| last.time)
    };
    let [own, unknown] = ["AKIAIOSFODNN7EXAMPLE", "AKIAOTHEROTHEROTHER0"].map(|key| key.parse().expect("a key id"));
    let credential = CellKey::new([7; 32]).seal(&env.rng, account(1), &own, "secret");
    execute(Command::PutCredential { key: own.clone(), credential }).await;
    let hour = |hours: u32| Timestamp(1_000_000).plus(KEY_USE_EVERY * hours);
    let soon = Timestamp(hour(0).0 + 1);
    for (used, expected) in [(hour(0), hour(0)), (soon, hour(0)), (hour(1), hour(1))] {
        for key in [&own, &unknown] {
            node.key_uses.note(key, KeyUse { time: used, region: "here".into(), service: "s3".into() });
        }
        node.key_uses.record(&node.index, env).await;
        assert_eq!((recorded(&own).await, recorded(&unknown).await), (Some(expected), None));
    }
    execute(Command::DeleteCredential { key: own.clone(), account: account(1) }).await;
    assert_eq!(recorded(&own).await, None);
}
