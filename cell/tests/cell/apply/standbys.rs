//! Standbys: a copy that is behind is whole after any page, its feed outlasts any silence, and what it lacks can be listed.

use super::{
    moves::{Copier, FOLLOWER, order, proof, target},
    put_small, versioned_bucket,
};
use bulkhead_cell_admin::moves::standby::unsent;
use bulkhead_cell_index::{
    command::{Command, Envelope, ObjectChange},
    feed,
    history::{self, Found},
    record::BucketId,
    residence::{self, MoveCommand},
    testing::{START, World, account, audit, delete},
    version::{VersionId, VersionName},
};
use bulkhead_cell_limits::feeds::FEED_KEPT;
use bulkhead_model::Epoch;
use bulkhead_moves::{Order, Presence};

fn put(world: &mut World, bucket: BucketId, key: &str) -> VersionId {
    put_small(world, bucket, key, 1, 5).and_version().1.expect("the bucket has versions")
}

#[test]
fn a_copy_that_is_behind_never_loses_a_version_that_it_had() {
    let mut world = World::new();
    let mut other = target();
    let bucket = versioned_bucket(&mut world, "one", 1);
    let keys: Vec<_> = (0..700).map(|n| format!("k{n}")).collect();
    let first: Vec<_> = keys.iter().map(|key| put(&mut world, bucket, key)).collect();
    let mut copier = Copier::begin(&mut world, &mut other, 1, None);
    copier.catch_up(&world, &mut other);
    // The feed names each current object long before it is replaced. Then few commands hide them all.
    for key in &keys {
        let change = ObjectChange::Tags(vec![("t".into(), "v".into())]);
        world.must(Command::ChangeObject { bucket, key: key.clone(), version: None, change });
    }
    keys.iter().step_by(2).for_each(|key| _ = put(&mut world, bucket, key));
    for some in keys.chunks(250) {
        world.must(delete(bucket, &some.iter().map(String::as_str).collect::<Vec<_>>()));
    }

    let copy = other.view().bucket("one").expect("memory").expect("copied").id;
    let mut pages = 0;
    while !copier.page(&world, &mut other) {
        pages += 1;
        audit::audit(&other.store);
        for (key, version) in keys.iter().zip(&first) {
            let found = history::find(&other.store, copy, key, VersionName::Id(*version)).expect("memory");
            let is_old = history::old(&other.store, copy, key, *version).expect("memory").is_some();
            assert!(
                matches!((&found, is_old), (Some(Found::Current(_)), false) | (Some(Found::Old(_)), _)),
                "{key} after page {pages}: {found:?}"
            );
        }
    }
    assert!(pages > 4, "{pages} pages");
    assert_eq!(proof(&mut world).difference(&proof(&mut other)), None);
}

#[test]
fn a_cell_that_was_down_for_days_names_what_it_had_not_sent() {
    let mut world = World::new();
    let mut other = target();
    let bucket = versioned_bucket(&mut world, "one", 1);
    world.must(Command::Move(MoveCommand::Pin { account: account(1), follower: FOLLOWER.into() }));
    let mut copier = Copier::begin(&mut world, &mut other, 1, None);
    put(&mut world, bucket, "sent");
    copier.catch_up(&world, &mut other);
    put(&mut world, bucket, "new");
    world.must(delete(bucket, &["sent"]));
    let time = START.plus(FEED_KEPT * 3);
    let command = Command::Tick { after: 0 };
    world.apply(&Envelope { time, request: None, routed: None, cause: None, command }).expect("a tick");
    world.must(order(Order::Fence { epoch: Epoch(1) }, 0));

    let position = residence::of(&other.store, account(1)).expect("memory").position;
    let listed = unsent(&world.store, account(1), position).expect("the feed is kept").changes;
    let listed: Vec<_> = listed.iter().map(|change| (change.what.as_str(), change.name.as_deref())).collect();
    assert_eq!(listed, [("object written", Some("new")), ("object deleted", Some("sent"))]);
}

#[test]
fn a_forgotten_copy_begins_again_at_its_epoch_and_a_late_order_spares_the_new_one() {
    let mut world = World::new();
    let mut other = target();
    let bucket = versioned_bucket(&mut world, "one", 1);
    put(&mut world, bucket, "k");
    let forget = |step| Command::Move(MoveCommand::Forget { account: account(1), step });
    let presence = |world: &World| residence::of(&world.store, account(1)).expect("memory").presence;
    world.must(forget(0));
    assert_eq!(presence(&world), Presence::Serving { epoch: Epoch(1) });
    Copier::begin(&mut world, &mut other, 1, None).catch_up(&world, &mut other);
    other.must(forget(0));
    assert_eq!(presence(&other), Presence::Copy { began: Epoch(1) });
    other.must(forget(1));
    assert_eq!(
        (other.view().bucket("one").expect("memory"), feed::next(&other.store, account(1)).expect("memory")),
        (None, None)
    );
    Copier::begin(&mut world, &mut other, 1, None).catch_up(&world, &mut other);
    assert_eq!(proof(&mut world).difference(&proof(&mut other)), None);
}
