//! Tests the tombstones (records of deletions) and the account copies that a cell reports when the control plane's
//! directory is being recovered. A cell writes tombstones only after the control plane has sent it
//! `PutFleetRecoveryNotes`, which stores data for rebuilding the directory.

use super::{
    add_permanent_feed_consumer,
    moves::{AccountCopier, change_presence_command, target_cell},
};
use bulkhead_cell_index::{cell_key::CellKey, command::Command, directory_recovery, inventory, record::Credential};
use bulkhead_index_testing::{TestIndex, account, delete_bucket};
use bulkhead_model::{
    AccessKeyId, ClaimId, Epoch,
    api::{cell::CopyKind, control_plane::Quota},
    tombstone::{DeletedResource, Tombstone},
};
use bulkhead_transfer::PresenceCommand;

fn tombstones(test_index: &TestIndex, after: &str) -> Vec<Tombstone> {
    directory_recovery::tombstones(&test_index.store, after, 10).expect("in-memory read")
}

fn credential(key: &AccessKeyId) -> Credential {
    CellKey::new([7; 32]).encrypt_secret(&bulkhead_service::env::Rng::from_seed(1), account(1), key, "secret")
}

#[test]
fn deletions_leave_tombstones_once_recovery_notes_are_stored() {
    let mut test_index = TestIndex::new();
    test_index.run_ok(Command::DeleteAccount { account: account(2) });
    assert_eq!(
        tombstones(&test_index, ""),
        [],
        "a cell without recovery notes must write no tombstones, like older builds"
    );

    test_index.run_ok(Command::PutFleetRecoveryNotes("{}".into()));
    let bucket_without_standby = test_index.create_bucket("uncopied", 1);
    let bucket_with_standby = test_index.create_bucket("copied", 1);
    test_index.run_ok(delete_bucket(bucket_without_standby, "uncopied"));
    test_index.run_ok(add_permanent_feed_consumer("copy in c3"));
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
        DeletedResource::AccessKey(key),
    ]
    .map(|resource| Tombstone { account: account(1), resource, epoch: Epoch(1) });

    assert_eq!(tombstones(&test_index, ""), expected);
    assert_eq!(tombstones(&test_index, &expected[0].storage_key()), expected[1..]);
}

#[test]
fn cell_lists_copies_with_their_epochs_and_sources() {
    let describe_copy = |test_index: &TestIndex| {
        let copies = directory_recovery::unserved_accounts(&test_index.store, &Quota::default(), None, 10)
            .expect("in-memory read");
        let [copy] = copies.as_slice() else { panic!("{copies:?}") };
        (copy.account.epoch.0, copy.kind, copy.source_cell.as_ref().map(ToString::to_string), copy.is_complete)
    };

    let mut source = TestIndex::new();
    let mut destination = target_cell();
    let mut copier = AccountCopier::start(&mut source, &mut destination, 1, None);
    assert_eq!(
        describe_copy(&destination),
        (1, CopyKind::Restore, None, false),
        "the copy's feed consumer does not refer to a cell"
    );

    destination.run_ok(add_permanent_feed_consumer("copy in c1"));
    copier.catch_up(&source, &mut destination);
    assert_eq!(describe_copy(&destination), (1, CopyKind::Standby, Some("c1".into()), true));
    source.run_ok(change_presence_command(PresenceCommand::Fence { epoch: Epoch(1) }, 0));
    assert_eq!(describe_copy(&source), (1, CopyKind::FencedSource, None, true));
    source.run_ok(change_presence_command(PresenceCommand::KeepAsCopy { epoch: Epoch(1) }, 0));
    assert_eq!(describe_copy(&source), (1, CopyKind::Move, None, true));
    destination
        .run_ok(change_presence_command(PresenceCommand::Activate { start_epoch: Epoch(1), epoch: Epoch(2) }, 0));

    assert_eq!(
        inventory::inventory_digest(&destination.store).expect("in-memory read").last_claim,
        ClaimId(10),
        "activation must record the last bucket name claim, so that earlier claims are rejected"
    );
}
