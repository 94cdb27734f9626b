//! Tests change feeds (which entries each consumer receives, and how long the entries are kept) and bucket digests
//! (hashes of a bucket's rows, used to verify a copy).

use super::{index_with_bucket, put_inline};
use bulkhead_cell_index::{
    account_scan,
    command::{Command, CommandResponse, Rejection},
    digest::BucketDigest,
    feed::{self, FeedCommand, FeedPage},
    format, keys,
};
use bulkhead_cell_limits::feeds::{FEED_BYTES_MAX, FEED_CONSUMER_IDLE_TIMEOUT};
use bulkhead_index_testing::{TestIndex, account};
use bulkhead_model::Timestamp;
use std::collections::BTreeMap;

pub(super) fn register_consumer(test_index: &mut TestIndex, account_number: u64, consumer: &str) -> u64 {
    match test_index
        .run_ok(Command::Feed(FeedCommand::AddConsumer { account: account(account_number), consumer: consumer.into() }))
    {
        CommandResponse::FeedConsumerAdded { next_entry } => next_entry,
        other => panic!("expected ConsumerAdded, got {other:?}"),
    }
}

pub(super) fn read_feed(test_index: &TestIndex, account_number: u64, next_entry: u64) -> FeedPage {
    feed::read_page(&test_index.store, account(account_number), next_entry, usize::MAX).expect("in-memory read")
}

/// Returns the digests of an account's buckets by name, computing any that are incomplete.
pub(super) fn complete_bucket_digests(
    test_index: &mut TestIndex,
    account_number: u64,
) -> BTreeMap<String, BucketDigest> {
    let buckets = account_scan::buckets(&test_index.store, account(account_number)).expect("in-memory read");
    let mut digest = |id| {
        while test_index.run_ok(Command::Feed(FeedCommand::HashNextDigestBatch { bucket: id }))
            != (CommandResponse::ScanProgress { is_complete: true })
        {}
        feed::bucket_digest(&test_index.store, id).expect("in-memory read").expect("it is kept")
    };
    buckets.into_iter().map(|(name, bucket)| (name, digest(bucket.id))).collect()
}

#[test]
fn feed_contains_only_changes_of_its_account() {
    let (mut test_index, bucket_with_feed) = index_with_bucket("mine");
    let other_bucket = test_index.create_bucket("theirs", 2);
    let next_entry = register_consumer(&mut test_index, 1, "f");
    let put_with_feed = test_index.build_inline_put(bucket_with_feed, "k", 1, 3);
    put_inline(&mut test_index, other_bucket, "k", 1, 3);
    assert_eq!(read_feed(&test_index, 1, next_entry), FeedPage::Entries(Vec::new()));
    test_index.run_ok(Command::PutObject(put_with_feed));

    let FeedPage::Entries(entries) = read_feed(&test_index, 1, next_entry) else {
        panic!("the feed should still have its first entry")
    };
    let key = keys::objects::row(bucket_with_feed, "k").key;
    assert_eq!(entries.iter().map(|(_, entry)| entry.rows[0].key.to_vec()).collect::<Vec<_>>(), [key]);
    assert_eq!(read_feed(&test_index, 2, 1), FeedPage::EntriesLost);
}

#[test]
fn acknowledged_entries_are_trimmed_and_feed_ends_with_last_consumer() {
    let (mut test_index, bucket) = index_with_bucket("b");
    let slow_next_entry = register_consumer(&mut test_index, 1, "slow");
    let fast_next_entry = register_consumer(&mut test_index, 1, "fast");
    assert_eq!(slow_next_entry, fast_next_entry);
    for etag_byte in 1..=3 {
        put_inline(&mut test_index, bucket, "k", etag_byte, 3);
    }

    let acknowledge = |consumer: &str, next_entry| {
        Command::Feed(FeedCommand::Acknowledge { account: account(1), consumer: consumer.into(), next_entry })
    };
    test_index.run_ok(acknowledge("fast", fast_next_entry + 3));
    assert!(
        matches!(read_feed(&test_index, 1, slow_next_entry), FeedPage::Entries(entries) if entries.len() == 3),
        "the slow consumer has not read the entries yet"
    );

    test_index.run_ok(acknowledge("slow", slow_next_entry + 2));
    assert_eq!(read_feed(&test_index, 1, slow_next_entry + 1), FeedPage::EntriesLost);
    assert!(matches!(read_feed(&test_index, 1, slow_next_entry + 2), FeedPage::Entries(entries) if entries.len() == 1));
    complete_bucket_digests(&mut test_index, 1);

    for consumer in ["slow", "fast"] {
        test_index
            .run_ok(Command::Feed(FeedCommand::RemoveConsumer { account: account(1), consumer: consumer.into() }));
    }
    let cell_state = keys::meta::cell_state().get(&test_index.store).expect("in-memory read").expect("it exists");
    assert_eq!(
        (cell_state.feed_count, keys::feeds::feed(account(1)).get(&test_index.store).expect("in-memory read")),
        (0, None)
    );
    assert_eq!(feed::bucket_digest(&test_index.store, bucket).expect("in-memory read"), None);
    assert_eq!(
        test_index.run_rejected(Command::Feed(FeedCommand::HashNextDigestBatch { bucket })),
        Rejection::NoChangeFeed
    );
}

#[test]
fn feed_is_bounded_and_reports_lagging_consumers() {
    let (mut test_index, bucket) = index_with_bucket("b");
    let next_entry = register_consumer(&mut test_index, 1, "f");
    let row = keys::feeds::feed(account(1));
    put_inline(&mut test_index, bucket, "k", 1, 3);

    // Simulate a feed that has reached its size limit.
    let mut feed = row.get(&test_index.store).expect("in-memory read").expect("it is followed");
    feed.bytes += FEED_BYTES_MAX - feed.bytes;

    let family = row.family;
    let key = row.key.clone();
    let value = format::encode(&feed);
    test_index.store.write(vec![bulkhead_raft_store::Mutation::Put { family, key, value }]);
    put_inline(&mut test_index, bucket, "k", 2, 3);
    assert_eq!(read_feed(&test_index, 1, next_entry), FeedPage::EntriesLost);
    assert!(matches!(read_feed(&test_index, 1, next_entry + 1), FeedPage::Entries(entries) if entries.len() == 1));

    test_index.time =
        Timestamp(test_index.time.0 + u64::try_from(FEED_CONSUMER_IDLE_TIMEOUT.as_millis()).expect("a day") + 1);
    test_index.run_ok(Command::Tick { previous_tick: 0 });
    assert_eq!(row.get(&test_index.store).expect("in-memory read"), None, "its only follower was silent for too long");
}
