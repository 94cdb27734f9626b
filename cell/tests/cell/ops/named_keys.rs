//! Tests the job that rotates and destroys named (KMS) keys, in a running cell.

use super::harness::TestCell;
use bulkhead_cell_index::{
    command::Command,
    identity::AccountConfigChange,
    index::RequestMetadata,
    named_key::{KeyDeletionSchedule, KeyRotation, KeyState, NamedKey},
};
use bulkhead_cell_jobs::{Job as _, named_keys::NamedKeyMaintenance};
use bulkhead_cell_ops::kms::{CreateKeyOptions, edit_keys};
use bulkhead_index_testing::account;
use bulkhead_model::Timestamp;

#[tokio::test(flavor = "multi_thread")]
async fn leader_rotates_and_destroys_keys_that_are_due() {
    let cell = TestCell::start_with_nodes(1).await;
    let node = &cell.nodes[0];
    let owner = account(1);

    let mut keys = Vec::new();
    for _ in 0..3 {
        let key_options =
            || CreateKeyOptions { description: "", policy: None, bypasses_lockout_check: false, tags: Vec::new() };
        keys.push(
            edit_keys(&node.context, &cell.root_caller(1), "kms:CreateKey", |keys| keys.create(key_options()))
                .await
                .expect("the key is created"),
        );
    }

    let due_deletion =
        KeyDeletionSchedule { waiting_period_ends_at: Timestamp(1), waiting_period_days: 7, locked_until: None };
    keys[0].state = KeyState::PendingDeletion(due_deletion);
    keys[1].state = KeyState::PendingDeletion(KeyDeletionSchedule {
        locked_until: Some(Timestamp(4_000_000_000_000)),
        ..due_deletion
    });
    keys[2].rotation = Some(KeyRotation { period_days: 90, period_started_at: Timestamp(1) });

    let changes = keys.iter().map(|key| AccountConfigChange::NamedKey { id: key.id, key: Some(key.clone()) }).collect();
    let index = &node.context.index;
    let revision = index.local_view().account_config_revision(owner).expect("readable");
    let command = Command::ChangeAccountConfig { account: owner, revision, changes };
    index
        .execute(RequestMetadata::default(), command, cell.root_caller(1).deadline)
        .await
        .expect("executed")
        .expect("accepted");

    let mut job = NamedKeyMaintenance::new(
        index.clone(),
        node.context.keyring.clone(),
        node.context.day_length.clone(),
        node.env.clone(),
    );

    job.step().await.expect("the step succeeds");
    let version_count = |key: &NamedKey| {
        index.local_view().named_key(owner, key.id).expect("readable").map(|key| key.wrapped_versions.len())
    };
    assert_eq!(keys.iter().map(version_count).collect::<Vec<_>>(), [None, Some(1), Some(2)]);

    let progress = job.progress();
    assert_eq!(progress.counts, [("rotated", 1), ("destroyed", 1), ("kept_for_locks", 1), ("out_of_versions", 0)]);
    assert!(
        progress.activity.contains(&keys[1].id.to_string()) && progress.activity.contains("COMPLIANCE"),
        "{progress:?}"
    );
}
