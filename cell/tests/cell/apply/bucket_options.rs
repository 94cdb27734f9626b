//! Tests that the options of a bucket survive copies and rewinds.

use super::{
    bucket_id, index_with_undo_log_and_bucket,
    moves::{AccountCopier, account_digests, target_cell},
};
use bulkhead_cell_index::{bucket_options::BucketOption, command::Command, keys};
use bulkhead_index_testing::{
    TestIndex, delete_bucket,
    undo::{advance_time, run_rewind, whole_account_scope},
};
use serde::{Deserialize, Serialize};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Level(u8);

impl BucketOption for Level {
    const NAME: &'static str = "level";
}

fn set_level(test_index: &mut TestIndex, level: Option<&Level>) {
    let bucket = bucket_id(test_index, "one");
    test_index.run_ok(Command::ChangeBucket { bucket, change: Level::change(level) });
}

fn level(test_index: &TestIndex) -> Option<Level> {
    let options = keys::buckets::options(bucket_id(test_index, "one")).get(&test_index.store).expect("in-memory read");
    options.map(|options| options.get().expect("a valid value").expect("no row is empty"))
}

#[test]
fn copy_of_an_account_follows_the_options() {
    let mut source = TestIndex::new();
    let mut target = target_cell();
    source.create_bucket("one", 1);
    let mut copier = AccountCopier::start(&mut source, &mut target, 1, None);

    for value in [Some(Level(1)), Some(Level(2)), None] {
        set_level(&mut source, value.as_ref());
        copier.catch_up(&source, &mut target);
        assert_eq!(level(&target), value);
        assert_eq!(account_digests(&mut source).first_difference(&account_digests(&mut target)), None);
    }
}

#[test]
fn rewind_restores_the_options_of_a_changed_or_deleted_bucket() {
    for is_deleted in [false, true] {
        let (mut test_index, bucket) = index_with_undo_log_and_bucket("one");
        set_level(&mut test_index, Some(&Level(1)));

        let rewind_point = advance_time(&mut test_index);
        set_level(&mut test_index, Some(&Level(2)));
        if is_deleted {
            test_index.run_ok(delete_bucket(bucket, "one"));
        }

        advance_time(&mut test_index);
        run_rewind(&mut test_index, whole_account_scope(rewind_point));
        assert_eq!(level(&test_index), Some(Level(1)));
    }
}
