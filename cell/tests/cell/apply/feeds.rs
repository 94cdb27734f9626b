//! Change feeds and digests: who gets which entries, and how long.

use super::put_small;
use bulkhead_cell_index::{
    command::{Command, Done, Refusal},
    copy,
    digest::BucketDigest,
    feed::{self, FeedCommand, FeedPage},
    format, keys,
    testing::{World, account},
};
use bulkhead_cell_limits::feeds::{FEED_BYTES_MAX, FEED_KEPT};
use bulkhead_model::Timestamp;
use std::collections::BTreeMap;

pub(super) fn follow(world: &mut World, n: u64, follower: &str) -> u64 {
    match world.must(Command::Feed(FeedCommand::Follow { account: account(n), follower: follower.into() })) {
        Done::Following { next } => next,
        other => panic!("following says from where, not {other:?}"),
    }
}

pub(super) fn read(world: &World, n: u64, next: u64) -> FeedPage {
    feed::read(&world.store, account(n), next, usize::MAX).expect("memory")
}

/// Digests of all buckets of an account, by name. Adds them up first where that is not done.
pub(super) fn digests(world: &mut World, n: u64) -> BTreeMap<String, BucketDigest> {
    let buckets = copy::buckets(&world.store, account(n)).expect("memory");
    let mut digest = |id| {
        while world.must(Command::Feed(FeedCommand::Sum { bucket: id })) != (Done::Summed { is_complete: true }) {}
        feed::digest(&world.store, id).expect("memory").expect("it is kept")
    };
    buckets.into_iter().map(|(name, bucket)| (name, digest(bucket.id))).collect()
}

#[test]
fn an_account_that_nobody_follows_has_no_feed_and_others_are_not_in_it() {
    let mut world = World::new();
    let mine = world.bucket("mine", 1);
    let theirs = world.bucket("theirs", 2);
    let next = follow(&mut world, 1, "f");
    let first = world.small(mine, "k", 1, 3);
    let other = world.small(theirs, "k", 1, 3);
    world.must(Command::PutObject(other));
    assert_eq!(read(&world, 1, next), FeedPage::Entries(Vec::new()));
    world.must(Command::PutObject(first));
    let FeedPage::Entries(entries) = read(&world, 1, next) else { panic!("it was read from its beginning") };
    let key = keys::objects::row(mine, "k").key;
    assert_eq!(entries.iter().map(|(_, entry)| entry.rows[0].key.to_vec()).collect::<Vec<_>>(), [key]);
    assert_eq!(read(&world, 2, 1), FeedPage::Behind);
}

#[test]
fn entries_go_when_all_have_read_them_and_the_feed_with_its_last_follower() {
    let mut world = World::new();
    let bucket = world.bucket("b", 1);
    let slow = follow(&mut world, 1, "slow");
    let fast = follow(&mut world, 1, "fast");
    assert_eq!(slow, fast);
    for tag in 1..=3 {
        put_small(&mut world, bucket, "k", tag, 3);
    }
    let has_read = |follower: &str, next| {
        Command::Feed(FeedCommand::Read { account: account(1), follower: follower.into(), next })
    };
    world.must(has_read("fast", fast + 3));
    assert!(matches!(read(&world, 1, slow), FeedPage::Entries(entries) if entries.len() == 3), "one has not read them");
    world.must(has_read("slow", slow + 2));
    assert_eq!(read(&world, 1, slow + 1), FeedPage::Behind);
    assert!(matches!(read(&world, 1, slow + 2), FeedPage::Entries(entries) if entries.len() == 1));
    digests(&mut world, 1);

    for follower in ["slow", "fast"] {
        world.must(Command::Feed(FeedCommand::Unfollow { account: account(1), follower: follower.into() }));
    }
    let cell = keys::meta::cell().get(&world.store).expect("memory").expect("it exists");
    assert_eq!((cell.feeds, keys::feeds::feed(account(1)).get(&world.store).expect("memory")), (0, None));
    assert_eq!(feed::digest(&world.store, bucket).expect("memory"), None);
    assert_eq!(world.refused(Command::Feed(FeedCommand::Sum { bucket })), Refusal::NotFollowed);
}

#[test]
fn a_feed_is_bounded_in_bytes_and_time_and_says_so_to_who_fell_behind() {
    let mut world = World::new();
    let bucket = world.bucket("b", 1);
    let next = follow(&mut world, 1, "f");
    let row = keys::feeds::feed(account(1));
    put_small(&mut world, bucket, "k", 1, 3);
    // As if the feed were nearly full.
    let mut feed = row.get(&world.store).expect("memory").expect("it is followed");
    feed.bytes += FEED_BYTES_MAX - feed.bytes;
    let family = row.family;
    let key = row.key.clone();
    let value = format::encode(&feed);
    world.store.write(vec![bulkhead_replica::Mutation::Put { family, key, value }]);
    put_small(&mut world, bucket, "k", 2, 3);
    assert_eq!(read(&world, 1, next), FeedPage::Behind);
    assert!(matches!(read(&world, 1, next + 1), FeedPage::Entries(entries) if entries.len() == 1));

    world.time = Timestamp(world.time.0 + u64::try_from(FEED_KEPT.as_millis()).expect("a day") + 1);
    world.must(Command::Tick { after: 0 });
    assert_eq!(row.get(&world.store).expect("memory"), None, "its only follower was silent for too long");
}
