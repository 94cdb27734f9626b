//! The orders of a move in the index: what a fence refuses, what a kept copy needs, and what a discarded one leaves.

use super::{
    bucket_id,
    encryption::{by_key, create, key},
    feeds::digests,
    versioned_bucket,
};
use bulkhead_cell_admin::moves::{export, origins::Reusable, proof, translate};
use bulkhead_cell_index::{
    command::{Command, Done, Envelope, ObjectChange, PutObject, Refusal},
    keys,
    residence::{self, MoveCommand, NOT_SERVED},
    seal::CellKey,
    testing::{START, World, account, audit, create_bucket, delete, put_account},
};
use bulkhead_model::{ClaimId, Epoch};
use bulkhead_moves::{
    Order,
    call::{Proof, Terms},
};

pub(super) const FOLLOWER: &str = "copy";

pub(super) fn cell_key() -> CellKey {
    CellKey::new([7; 32])
}

/// A cell without account 1, whose ids of buckets and blobs differ from those of a new one.
pub fn target() -> World {
    let mut world = World::new();
    world.must(Command::DeleteAccount { account: account(1) });
    world.bucket("of another account", 2);
    world.reopen();
    // As between real cells, no id of a blob recurs in the source, even if that opens the same epoch.
    for _ in 0..10_000 {
        world.blob();
    }
    world
}

pub(super) fn proof(world: &mut World) -> Proof {
    digests(world, 1);
    proof::of(&world.store, account(1), &cell_key()).expect("the digests are complete")
}

pub(super) fn order(order: Order, served_from: u64) -> Command {
    let terms = Terms { follower: FOLLOWER.into(), claims: ClaimId(10), served_from };
    Command::Move(MoveCommand::Order { account: account(1), order, terms })
}

/// Carries the pages of account 1 from one index to another. Both have the same keys, so no secret is sealed anew.
pub(super) struct Copier {
    began: Epoch,
    /// Blobs whose bytes had to be brought.
    brought: usize,
    /// False for a target with format 13.
    pub may_share: bool,
}

impl Copier {
    pub fn begin(from: &mut World, to: &mut World, epoch: u64, keeps: Option<Epoch>) -> Self {
        to.must(order(Order::Prepare { began: Epoch(epoch), keeps }, 0));
        from.must(Command::Move(MoveCommand::Follow { account: account(1), follower: FOLLOWER.into() }));
        Self { began: Epoch(epoch), brought: 0, may_share: true }
    }

    /// The import of the next page, and whether that is the last.
    pub(super) fn next(&mut self, from: &World, to: &mut World) -> (Command, bool) {
        let known = residence::of(&to.store, account(1)).expect("memory");
        let found = export::page(&from.store, account(1), FOLLOWER, known.position).expect("it is followed");
        let fresh = (0..translate::blobs(&found.parcel).expect("its own page")).map(|_| to.blob()).collect();
        let reusable = self.may_share.then(|| Reusable::new(account(1), [].into()));
        let translated = translate::page(&to.store, found.parcel, fresh, reusable).expect("a whole page");
        self.brought += translated.wanted.len();
        let began = self.began;
        let step = known.step + 1;
        let page = Box::new(translated.page);
        let import = if self.may_share {
            MoveCommand::ImportShared { account: account(1), began, step, page }
        } else {
            MoveCommand::Import { account: account(1), began, step, page }
        };
        (Command::Move(import), found.is_last)
    }

    /// Imports the next page, twice. Returns whether it was the last.
    pub fn page(&mut self, from: &World, to: &mut World) -> bool {
        let (import, is_last) = self.next(from, to);
        assert_eq!((to.run(import.clone()), to.run(import)), (Ok(Done::Ok), Ok(Done::Ok)));
        is_last
    }

    pub(super) fn catch_up(&mut self, from: &World, to: &mut World) {
        assert!((0..1_000).any(|_| self.page(from, to)), "the copy does not end");
    }

    /// Does the rest of a move that was never given up.
    fn finish(mut self, from: &mut World, to: &mut World) -> usize {
        let epoch = self.began;
        from.must(order(Order::Fence { epoch }, 0));
        self.catch_up(from, to);
        assert_eq!(proof(from).difference(&proof(to)), None);
        to.must(order(Order::Activate { began: epoch, epoch: Epoch(epoch.0 + 1) }, 0));
        let served_from = residence::of(&to.store, account(1)).expect("memory").served_from;
        from.must(order(Order::Keep { epoch }, served_from));
        self.brought
    }
}

fn put(world: &mut World, name: &str, key: &str) {
    let bucket = bucket_id(world, name);
    let put = PutObject { encryption: Some(by_key(1)), ..world.large(bucket, key, 1, 9) };
    world.must(Command::PutObject(put));
}

/// A source whose account has ten objects in a bucket with versions.
fn source() -> World {
    let mut world = World::new();
    world.must(create(1, key(1, "root")));
    versioned_bucket(&mut world, "one", 1);
    (0..10).for_each(|n| put(&mut world, "one", &n.to_string()));
    world
}

#[test]
fn a_fenced_account_and_a_copy_are_changed_by_nobody() {
    let mut world = source();
    let mut other = target();
    Copier::begin(&mut world, &mut other, 1, None).catch_up(&world, &mut other);
    world.must(order(Order::Fence { epoch: Epoch(1) }, 0));
    let moved = Err(Refusal::Moved { current: NOT_SERVED });
    for cell in [&mut world, &mut other] {
        let deletion = delete(bucket_id(cell, "one"), &["0"]);
        for epoch in [1, 2] {
            let routed = Some((account(1), Epoch(epoch)));
            assert_eq!(
                cell.apply(&Envelope { time: START, request: None, routed, cause: None, command: deletion.clone() }),
                moved
            );
        }
        for command in [deletion, create_bucket("two", 1, 20), put_account(1, 1)] {
            assert_eq!(cell.run(command), moved, "jobs and the control plane name no epoch");
        }
        cell.bucket("of a neighbour", 2);
    }
    world.must(order(Order::Resume { epoch: Epoch(3) }, 0));
    assert!(matches!(world.refused(order(Order::Fence { epoch: Epoch(1) }, 0)), Refusal::Presence(_)), "it is late");
    put(&mut world, "one", "again");
}

#[test]
fn a_move_back_brings_only_the_bytes_that_were_written_meanwhile() {
    let mut world = source();
    let mut other = target();
    assert_eq!(Copier::begin(&mut world, &mut other, 1, None).finish(&mut world, &mut other), 10);
    // The objects that become old versions or get tags keep their bytes.
    put(&mut other, "one", "0");
    let bucket = bucket_id(&other, "one");
    let change = ObjectChange::Tags(vec![("t".into(), "v".into())]);
    other.must(Command::ChangeObject { bucket, key: "1".into(), version: None, change });
    other.must(delete(bucket, &["2"]));
    assert_eq!(Copier::begin(&mut other, &mut world, 2, Some(Epoch(1))).finish(&mut other, &mut world), 1);
    audit::audit(&world.store);
}

#[test]
fn a_discarded_copy_leaves_no_rows_and_releases_no_bucket_name() {
    let mut world = source();
    let mut other = target();
    Copier::begin(&mut world, &mut other, 1, None).finish(&mut world, &mut other);
    world.must(order(Order::Discard { began: Epoch(1) }, 0));
    (0..10).for_each(|_| drop(world.must(Command::Move(MoveCommand::Sweep))));
    audit::audit(&world.store);
    let left = [keys::objects::FAMILY, keys::versions::FAMILY, keys::outbox::FAMILY].map(|of| world.store.len(of));
    assert_eq!(left, [0; 3]);
    assert_eq!(world.view().account_key(account(1)).expect("memory"), None);
    let late = order(Order::Prepare { began: Epoch(1), keeps: None }, 0);
    assert!(matches!(world.refused(late), Refusal::Presence(_)));
}

#[test]
fn a_claim_from_before_the_move_creates_no_bucket_and_a_copy_holds_no_name() {
    let mut world = source();
    let mut other = target();
    Copier::begin(&mut world, &mut other, 1, None).finish(&mut world, &mut other);
    assert_eq!(other.refused(create_bucket("two", 1, 10)), Refusal::ClaimFenced);
    other.must(create_bucket("two", 1, 11));
    // A newer claim shows that the account has deleted its bucket in the other cell.
    assert_eq!(world.refused(create_bucket("one", 2, 1)), Refusal::BucketAlreadyExists);
    world.must(create_bucket("one", 2, 12));
}
