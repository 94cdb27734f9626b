//! Listings of the deleted objects in an undo log.

use crate::{
    command::Command,
    list::{
        ListQuery,
        deleted::{DeletedPage, list_deleted},
    },
    past::PastBucket,
    record::BucketId,
    testing::{START, World, account, delete, undo::logged},
};
use bulkhead_cell_limits::undo::DELETED_SEEKS_MAX;
use bulkhead_model::Timestamp;

fn bucket_at(bucket: BucketId, at: Timestamp) -> PastBucket {
    PastBucket { account: account(1), name: "b".into(), id: Some(bucket), at }
}

/// Writes an object one millisecond later.
fn write(world: &mut World, bucket: BucketId, key: &str, len: u64) {
    world.time.0 += 1;
    let put = world.small(bucket, key, 1, len);
    world.must(Command::PutObject(put));
}

fn list(world: &World, bucket: &PastBucket, delimiter: Option<&str>, after: Option<&str>) -> DeletedPage {
    list_deleted(&world.store, bucket, &ListQuery { prefix: "", delimiter, after, max_keys: 1_000 }).expect("memory")
}

#[test]
fn a_deleted_key_is_listed_with_its_last_readable_object() {
    let mut world = logged(World::new());
    let bucket = world.bucket("b", 1);
    (1..=100).for_each(|len| write(&mut world, bucket, "busy", len));
    write(&mut world, bucket, "brief", 7);
    world.time.0 += 1;
    world.must(delete(bucket, &["brief", "busy"]));
    let deleted = world.time;
    for key in ["busy", "instant"] {
        write(&mut world, bucket, key, 200);
        world.must(delete(bucket, &[key]));
    }

    let listed = list(&world, &bucket_at(bucket, START), None, None).objects;
    let found: Vec<_> = listed.iter().map(|one| (one.object.key.as_str(), one.object.head.len, one.deleted)).collect();
    assert_eq!(found, [("brief", 7, deleted), ("busy", 100, deleted)]);
    for one in listed {
        let then = world.view().with_past(bucket_at(bucket, one.readable)).object(bucket, &one.object.key);
        assert_eq!(then.expect("memory").map(|object| object.len), Some(one.object.head.len));
    }
    assert_eq!(list(&world, &bucket_at(bucket, deleted), None, None), DeletedPage::default(), "outside the window");
}

#[test]
fn many_overwrites_end_a_page_early_and_hide_no_deleted_object() {
    let mut world = logged(World::new());
    let bucket = world.bucket("b", 1);
    write(&mut world, bucket, "z", 1);
    for n in 0..=DELETED_SEEKS_MAX {
        (1..=2).for_each(|len| write(&mut world, bucket, &format!("folder/{n}"), len));
    }
    world.must(delete(bucket, &["z"]));

    let bucket = bucket_at(bucket, START);
    for delimiter in [None, Some("/")] {
        let first = list(&world, &bucket, delimiter, None);
        assert!(first.objects.is_empty());
        assert_eq!(first.common_prefixes == ["folder/"], delimiter.is_some());
        assert_eq!(first.next.as_deref() == Some("folder/"), delimiter.is_some());
        let second = list(&world, &bucket, delimiter, first.next.as_deref());
        assert_eq!((second.objects.len(), second.next), (1, None));
    }
}
