//! Tests for listing the deleted and past objects that an undo log has recorded.

use crate::{
    command::Command,
    list::{
        ListQuery,
        deleted_objects::{DeletedObjectsPage, list_deleted},
    },
    point_in_time::PointInTimeBucket,
    record::BucketId,
    testing::{START_TIME, TestIndex, account, delete_objects, undo::with_undo_log},
};
use bulkhead_cell_limits::undo::{DELETED_LISTING_SEEKS_MAX, SKIPPED_KEYS_PER_STAGE_MAX};
use bulkhead_model::Timestamp;

fn bucket_at(bucket: BucketId, time: Timestamp) -> PointInTimeBucket {
    PointInTimeBucket { account: account(1), name: "b".into(), id: Some(bucket), as_of: time }
}

/// Advances the time by one millisecond and writes an object.
fn write(test_index: &mut TestIndex, bucket: BucketId, key: &str, len: u64) {
    test_index.time.0 += 1;
    let put = test_index.build_inline_put(bucket, key, 1, len);
    test_index.run_ok(Command::PutObject(put));
}

fn list(
    test_index: &TestIndex,
    bucket: &PointInTimeBucket,
    delimiter: Option<&str>,
    after: Option<&str>,
) -> DeletedObjectsPage {
    list_deleted(&test_index.store, bucket, &ListQuery { prefix: "", delimiter, after, max_keys: 1_000 })
        .expect("in-memory read")
}

#[test]
fn deleted_key_is_listed_with_its_last_readable_object() {
    let mut test_index = with_undo_log(TestIndex::new());
    let bucket = test_index.create_bucket("b", 1);
    (1..=100).for_each(|len| write(&mut test_index, bucket, "busy", len));
    write(&mut test_index, bucket, "brief", 7);
    test_index.time.0 += 1;
    test_index.run_ok(delete_objects(bucket, &["brief", "busy"]));

    let deleted_at = test_index.time;
    for key in ["busy", "instant"] {
        write(&mut test_index, bucket, key, 200);
        test_index.run_ok(delete_objects(bucket, &[key]));
    }

    let deleted_objects = list(&test_index, &bucket_at(bucket, START_TIME), None, None).objects;
    let keys_lengths_and_times: Vec<_> = deleted_objects
        .iter()
        .map(|entry| (entry.object.key.as_str(), entry.object.head.len, entry.deleted_at))
        .collect();

    assert_eq!(keys_lengths_and_times, [("brief", 7, deleted_at), ("busy", 100, deleted_at)]);
    for entry in deleted_objects {
        let past_object = test_index
            .view()
            .at_point_in_time(bucket_at(bucket, entry.last_readable_at))
            .object(bucket, &entry.object.key);
        assert_eq!(past_object.expect("in-memory read").map(|object| object.len), Some(entry.object.head.len));
    }

    assert_eq!(
        list(&test_index, &bucket_at(bucket, deleted_at), None, None),
        DeletedObjectsPage::default(),
        "objects that were deleted before the requested period must not be listed"
    );
}

#[test]
fn many_overwrites_shorten_pages_without_hiding_deleted_objects() {
    let mut test_index = with_undo_log(TestIndex::new());
    let bucket = test_index.create_bucket("b", 1);
    write(&mut test_index, bucket, "z", 1);
    for n in 0..=DELETED_LISTING_SEEKS_MAX {
        (1..=2).for_each(|len| write(&mut test_index, bucket, &format!("folder/{n}"), len));
    }
    test_index.run_ok(delete_objects(bucket, &["z"]));

    let bucket = bucket_at(bucket, START_TIME);
    for delimiter in [None, Some("/")] {
        let first_page = list(&test_index, &bucket, delimiter, None);
        assert!(first_page.objects.is_empty());
        assert_eq!(first_page.common_prefixes == ["folder/"], delimiter.is_some());
        assert_eq!(first_page.next_marker.as_deref() == Some("folder/"), delimiter.is_some());
        let second_page = list(&test_index, &bucket, delimiter, first_page.next_marker.as_deref());
        assert_eq!((second_page.objects.len(), second_page.next_marker), (1, None));
    }
}

#[test]
fn listing_of_the_past_is_interrupted_by_many_newer_keys() {
    let mut test_index = with_undo_log(TestIndex::new());
    let bucket = test_index.create_bucket("b", 1);
    ["a", "c/old"].into_iter().for_each(|key| write(&mut test_index, bucket, key, 1));
    let past_bucket = bucket_at(bucket, test_index.time);

    // The last key that may be skipped is a common prefix.
    (1..SKIPPED_KEYS_PER_STAGE_MAX).for_each(|n| write(&mut test_index, bucket, &format!("b/{n}"), 1));
    ["c/", "c/new"].into_iter().for_each(|key| write(&mut test_index, bucket, key, 1));

    let view = test_index.view().at_point_in_time(past_bucket);
    let list = |prefix, after, max_keys| {
        view.list_objects(bucket, &ListQuery { prefix, delimiter: Some("/"), after, max_keys }).expect("in-memory read")
    };

    let page = list("", None, 10);
    assert_eq!((page.objects.len(), page.is_interrupted, page.next_marker.as_deref()), (1, true, Some("c/new")));
    assert_eq!(list("", Some("c/new"), 10).common_prefixes, ["c/"]);

    let full_page = list("", None, 1);
    assert_eq!((full_page.is_interrupted, full_page.next_marker.as_deref()), (false, Some("a")));
    assert_eq!(list("a", None, 10).visited_entries, 2, "keys after the prefix are not skipped");
}
