//! Tests the tombstones (records of deletions) and the account copies that a cell reports when the control plane's
//! directory is being recovered. A cell writes tombstones only after the control plane has stored fleet metadata
//! (notes) in it.

use super::moves::{AccountCopier, order_command, target_cell};
use bulkhead_cell_index::{
    command::Command,
    inventory,
    move_state::MoveCommand,
    record::Credential,
    recovery,
    seal::CellKey,
    testing::{TestIndex, account, delete_bucket},
};
use bulkhead_model::{
    AccessKeyId, ClaimId, Epoch,
    api::{cell::CopyKind, control_plane::Quota},
    tombstone::{DeletedResource, Tombstone},
};
use bulkhead_transfer::PresenceOrder;

fn tombstones(test_index: &TestIndex, after: &str) -> Vec<Tombstone> {
    recovery::tombstones(&test_index.store, after, 10).expect("in-memory read")
}

fn credential(key: &AccessKeyId) -> Credential {
    CellKey::new([7; 32]).encrypt_secret(&bulkhead_service::env::Rng::from_seed(1), account(1), key, "secret")
}

#[test]
fn deletions_leave_tombstones_once_fleet_notes_are_stored() {
    let mut test_index = TestIndex::new();
    test_index.run_ok(Command::DeleteAccount { account: account(2) });
    assert_eq!(tombstones(&test_index, ""), [], "without notes, the index must change as in older builds");

    test_index.run_ok(Command::PutFleetNotes("{}".into()));
    let bucket_without_standby = test_index.create_bucket("uncopied", 1);
    let bucket_with_standby = test_index.create_bucket("copied", 1);
    test_index.run_ok(delete_bucket(bucket_without_standby, "uncopied"));
    test_index.run_ok(Command::Move(MoveCommand::AddPinnedFeedConsumer {
        account: account(1),
        feed_consumer: "copy in c3".into(),
    }));
    test_index.run_rejected(Command::DeleteAccount { account: account(1) });
    assert_eq!(tombstones(&test_index, ""), []);

    let key: AccessKeyId = "BKAAAAAAAAAAAAAAAAAA".parse().expect("twenty characters");
    test_index.run_ok(Command::PutCredential { key: key.clone(), credential: credential(&key) });
    test_index.run_ok(Command::DeleteCredential { key: key.clone(), account: account(1) });
    test_index.run_ok(delete_bucket(bucket_with_standby, "copied"));
    test_index.run_ok(Command::DeleteAccount { account: account(1) });

    let expected = [
        DeletedResource::Account,
        DeletedResource::Bucket { name: "copied".into(), claim: ClaimId(1) },
        DeletedResource::Key(key),
    ]
    .map(|resource| Tombstone { account: account(1), resource, epoch: Epoch(1) });

    assert_eq!(tombstones(&test_index, ""), expected);
    assert_eq!(tombstones(&test_index, &expected[0].path()), expected[1..]);
}

#[test]
fn cell_lists_copies_with_their_epochs_and_sources() {
    let describe_copy = |test_index: &TestIndex| {
        let copies =
            recovery::unserved_accounts(&test_index.store, &Quota::default(), None, 10).expect("in-memory read");
        let [copy] = copies.as_slice() else { panic!("{copies:?}") };
        (copy.account.epoch.0, copy.kind, copy.source_cell.as_ref().map(ToString::to_string), copy.is_complete)
    };

    let mut test_index = TestIndex::new();
    let mut destination = target_cell();
    let mut copier = AccountCopier::start(&mut test_index, &mut destination, 1, None);
    assert_eq!(
        describe_copy(&destination),
        (1, CopyKind::Restore, None, false),
        "the copy's feed consumer does not refer to a cell"
    );

    destination.run_ok(Command::Move(MoveCommand::AddPinnedFeedConsumer {
        account: account(1),
        feed_consumer: "copy in c1".into(),
    }));
    copier.catch_up(&test_index, &mut destination);
    assert_eq!(describe_copy(&destination), (1, CopyKind::Standby, Some("c1".into()), true));
    test_index.run_ok(order_command(PresenceOrder::Fence { epoch: Epoch(1) }, 0));
    assert_eq!(describe_copy(&test_index), (1, CopyKind::Fenced, None, true));
    test_index.run_ok(order_command(PresenceOrder::Keep { epoch: Epoch(1) }, 0));
    assert_eq!(describe_copy(&test_index), (1, CopyKind::Move, None, true));
    destination.run_ok(order_command(PresenceOrder::Activate { start_epoch: Epoch(1), epoch: Epoch(2) }, 0));

    assert_eq!(
        inventory::inventory_digest(&destination.store).expect("in-memory read").last_claim,
        ClaimId(10),
        "activation must record the last claim, so that earlier ones are rejected"
    );
}
