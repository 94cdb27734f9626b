//! Tests upload epochs. A node writes blobs during an epoch, and a blob can be committed only while its epoch is open.

use super::index_with_bucket;
use bulkhead_cell_index::{
    command::{Command, CommandResponse, Rejection},
    record::UploadEpoch,
};
use bulkhead_cell_limits::UPLOAD_EPOCHS_PER_NODE_MAX;
use bulkhead_index_testing::TestIndex;
use bulkhead_model::NodeId;

fn opened_epoch(response: &CommandResponse) -> UploadEpoch {
    match response {
        CommandResponse::UploadEpochOpened { epoch } => *epoch,
        other => panic!("expected UploadEpochOpened, got {other:?}"),
    }
}

fn rotate_upload_epoch(
    test_index: &mut TestIndex,
    node: u64,
    last_epoch_to_close: UploadEpoch,
    keep_open: &[UploadEpoch],
) -> UploadEpoch {
    opened_epoch(&test_index.run_ok(Command::RotateUploadEpoch {
        node: NodeId(node),
        close_up_to: last_epoch_to_close,
        keep_open: keep_open.to_vec(),
    }))
}

fn open_epochs(test_index: &TestIndex) -> Vec<u64> {
    let open = test_index.view().open_upload_epochs().expect("in-memory read");
    open.into_iter().map(|(epoch, _)| epoch.0).collect()
}

#[test]
fn rotation_keeps_epochs_in_use_and_closes_the_rest() {
    let (mut test_index, bucket) = index_with_bucket("b");
    let first_epoch = test_index.upload_epoch;
    let slow_put = test_index.build_chunked_put(bucket, "slow", 1, 100);
    let second_epoch = rotate_upload_epoch(&mut test_index, 1, first_epoch, &[first_epoch]);
    test_index.upload_epoch = second_epoch;

    let late_put = test_index.build_chunked_put(bucket, "late", 1, 100);
    let third_epoch = rotate_upload_epoch(&mut test_index, 1, second_epoch, &[first_epoch]);
    assert_eq!(open_epochs(&test_index), [first_epoch.0, third_epoch.0]);
    test_index.run_ok(Command::PutObject(slow_put));

    let rejection = test_index.run_rejected(Command::PutObject(late_put));
    assert!(matches!(rejection, Rejection::UploadEpochClosed { blob } if blob.epoch == second_epoch), "{rejection:?}");
}

#[test]
fn delayed_rotation_does_not_close_newer_epochs() {
    let mut test_index = TestIndex::new();
    let first_epoch = test_index.upload_epoch;
    let second_epoch = rotate_upload_epoch(&mut test_index, 1, first_epoch, &[first_epoch]);
    let delayed_epoch = rotate_upload_epoch(&mut test_index, 1, first_epoch, &[]);
    assert_eq!(open_epochs(&test_index), [second_epoch.0, delayed_epoch.0]);
}

#[test]
fn node_closes_only_own_epochs_and_restart_closes_all_of_them() {
    let mut test_index = TestIndex::new();
    let node_2_epoch = opened_epoch(&test_index.run_ok(Command::OpenUploadEpoch { node: NodeId(2) }));
    let first_epoch = test_index.upload_epoch;
    let node_1_epoch = rotate_upload_epoch(&mut test_index, 1, first_epoch, &[first_epoch]);
    rotate_upload_epoch(&mut test_index, 2, node_1_epoch, &[]);

    assert_eq!(
        open_epochs(&test_index),
        [first_epoch.0, node_1_epoch.0, node_1_epoch.0 + 1],
        "{node_2_epoch:?} must be closed, and the epochs of node 1 must stay open"
    );

    let epoch_after_restart = opened_epoch(&test_index.run_ok(Command::OpenUploadEpoch { node: NodeId(1) }));
    assert_eq!(open_epochs(&test_index), [node_1_epoch.0 + 1, epoch_after_restart.0]);
}

#[test]
fn explicitly_closed_epoch_stays_closed() {
    let (mut test_index, bucket) = index_with_bucket("b");
    let late_put = test_index.build_chunked_put(bucket, "k", 1, 100);
    let epoch = test_index.upload_epoch;
    for _ in 0..2 {
        assert_eq!(test_index.run_ok(Command::CloseUploadEpochs { epochs: vec![epoch] }), CommandResponse::Ok);
    }
    assert!(matches!(test_index.run_rejected(Command::PutObject(late_put)), Rejection::UploadEpochClosed { .. }));
}

#[test]
fn open_epochs_per_node_are_limited() {
    let mut test_index = TestIndex::new();
    let mut epochs = vec![test_index.upload_epoch];
    for _ in 0..UPLOAD_EPOCHS_PER_NODE_MAX + 5 {
        let newest = *epochs.last().expect("the list is not empty");
        epochs.push(rotate_upload_epoch(&mut test_index, 1, newest, &epochs));
    }
    assert_eq!(open_epochs(&test_index).len(), UPLOAD_EPOCHS_PER_NODE_MAX);
    assert_eq!(open_epochs(&test_index).last(), epochs.last().map(|epoch| &epoch.0), "the oldest are closed");
}
