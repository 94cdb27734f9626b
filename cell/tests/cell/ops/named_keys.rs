//! The job that rotates and destroys named keys, in a running cell.

use super::harness::{TestCell, until};
use bulkhead_cell_index::{
    command::Command,
    identity::IdentityChange,
    index::Origin,
    named_key::{Deletion, KeyState, NamedKey, Rotation},
    testing::account,
};
use bulkhead_cell_jobs::{Job as _, named_keys::KeepNamedKeys};
use bulkhead_cell_ops::kms::{NewKey, manage};
use bulkhead_model::Timestamp;

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_rotates_and_destroys_the_keys_that_are_due() {
    let cell = TestCell::start_of(1).await;
    let node = &cell.nodes[0];
    let owner = account(1);
    node.hear().await;
    until("the cell encrypts", node, || node.cell.encrypts()).await;
    let mut keys = Vec::new();
    for _ in 0..3 {
        let new = || NewKey { description: "", policy: None, may_lock_out: false, tags: Vec::new() };
        keys.push(manage(&node.cell, &cell.caller(1), "kms:CreateKey", |keys| keys.create(new())).await.expect("made"));
    }
    let ended = Deletion { at: Timestamp(1), days: 7, locked_until: None };
    keys[0].state = KeyState::PendingDeletion(ended);
    keys[1].state = KeyState::PendingDeletion(Deletion { locked_until: Some(Timestamp(4_000_000_000_000)), ..ended });
    keys[2].rotation = Some(Rotation { days: 90, since: Timestamp(1) });
    let changes = keys.iter().map(|key| IdentityChange::NamedKey { id: key.id, key: Some(key.clone()) }).collect();
    let index = &node.cell.index;
    let revision = index.local().identities_revision(owner).expect("readable");
    let command = Command::ChangeIdentities { account: owner, revision, changes };
    index.execute(Origin::default(), command, cell.caller(1).deadline).await.expect("executed").expect("accepted");

    let mut job =
        KeepNamedKeys::new(index.clone(), node.cell.keyring.clone(), node.cell.days.clone(), node.env.clone());
    job.step().await.expect("the step succeeds");
    let versions =
        |key: &NamedKey| index.local().named_key(owner, key.id).expect("readable").map(|key| key.versions.len());
    assert_eq!(keys.iter().map(versions).collect::<Vec<_>>(), [None, Some(1), Some(2)]);
    let progress = job.progress();
    assert_eq!(progress.counts, [("rotated", 1), ("destroyed", 1), ("kept_for_locks", 1), ("out_of_versions", 0)]);
    assert!(progress.doing.contains(&keys[1].id.to_string()) && progress.doing.contains("COMPLIANCE"), "{progress:?}");
}
