//! What a cell reports to a directory that is being recovered: tombstones and copies.

use super::moves::{Copier, order, target};
use bulkhead_cell_index::{
    command::Command,
    holdings,
    record::Credential,
    recovery,
    residence::MoveCommand,
    seal::CellKey,
    testing::{World, account, delete_bucket},
};
use bulkhead_model::{
    AccessKeyId, ClaimId, Epoch,
    api::{cell::CopyKind, control_plane::Quota},
    tombstone::{Deleted, Tombstone},
};
use bulkhead_moves::Order;

fn tombstones(world: &World, after: &str) -> Vec<Tombstone> {
    recovery::tombstones(&world.store, after, 10).expect("memory")
}

fn credential(key: &AccessKeyId) -> Credential {
    CellKey::new([7; 32]).seal(&bulkhead_service::env::Rng::from_seed(1), account(1), key, "secret")
}

#[test]
fn deletions_leave_tombstones_once_the_control_plane_has_stored_its_notes() {
    let mut world = World::new();
    world.must(Command::DeleteAccount { account: account(2) });
    assert_eq!(tombstones(&world, ""), [], "older builds must make the same mutations");

    world.must(Command::PutFleetNotes("{}".into()));
    let uncopied = world.bucket("uncopied", 1);
    let copied = world.bucket("copied", 1);
    world.must(delete_bucket(uncopied, "uncopied"));
    world.must(Command::Move(MoveCommand::Pin { account: account(1), follower: "copy in c3".into() }));
    world.refused(Command::DeleteAccount { account: account(1) });
    assert_eq!(tombstones(&world, ""), []);

    let key: AccessKeyId = "BKAAAAAAAAAAAAAAAAAA".parse().expect("twenty characters");
    world.must(Command::PutCredential { key: key.clone(), credential: credential(&key) });
    world.must(Command::DeleteCredential { key: key.clone(), account: account(1) });
    world.must(delete_bucket(copied, "copied"));
    world.must(Command::DeleteAccount { account: account(1) });
    let expected = [Deleted::Account, Deleted::Bucket { name: "copied".into(), claim: ClaimId(1) }, Deleted::Key(key)]
        .map(|what| Tombstone { account: account(1), what, epoch: Epoch(1) });
    assert_eq!(tombstones(&world, ""), expected);
    assert_eq!(tombstones(&world, &expected[0].path()), expected[1..]);
}

#[test]
fn a_cell_lists_its_copies_with_their_epochs_and_sources() {
    let listed = |world: &World| {
        let copies = recovery::copies(&world.store, &Quota::default(), None, 10).expect("memory");
        let [copy] = copies.as_slice() else { panic!("{copies:?}") };
        (copy.account.epoch.0, copy.kind, copy.follows.as_ref().map(ToString::to_string), copy.is_complete)
    };
    let mut world = World::new();
    let mut other = target();
    let mut copier = Copier::begin(&mut world, &mut other, 1, None);
    assert_eq!(listed(&other), (1, CopyKind::Restore, None, false), "its follower is no cell");
    other.must(Command::Move(MoveCommand::Pin { account: account(1), follower: "copy in c1".into() }));
    copier.catch_up(&world, &mut other);
    assert_eq!(listed(&other), (1, CopyKind::Standby, Some("c1".into()), true));
    world.must(order(Order::Fence { epoch: Epoch(1) }, 0));
    assert_eq!(listed(&world), (1, CopyKind::Fenced, None, true));
    world.must(order(Order::Keep { epoch: Epoch(1) }, 0));
    assert_eq!(listed(&world), (1, CopyKind::Move, None, true));
    other.must(order(Order::Activate { began: Epoch(1), epoch: Epoch(2) }, 0));
    assert_eq!(
        holdings::sum(&other.store).expect("memory").last_claim,
        ClaimId(10),
        "the account refuses earlier claims"
    );
}
