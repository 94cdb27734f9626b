//! Checks when a lifecycle pass is due, and which items its pages find.

use super::*;
use bulkhead_cell_index::{
    command::{BucketChange, PutObject},
    lifecycle::{Expiration, LifecycleRule, NoncurrentExpiration, ObjectFilter, TransitionMinSize},
    storage_class::StorageClass::{DeepArchive, Glacier, StandardIa},
    transition::{Transition, TransitionSchedule},
    version::VersionAttributes,
};
use bulkhead_index_testing::{TestIndex, create_upload, create_versioned_bucket, delete_objects, upload_id};

const HOUR_MS: u64 = 60 * 60 * 1000;
const DAY_MS: u64 = 24 * HOUR_MS;

#[test]
fn follower_starts_the_pass_and_another_node_can_continue_it() {
    let pass = |started_at, node, reported_at, next_bucket: Option<u64>| LifecyclePass {
        started_at: Timestamp(started_at),
        node,
        reported_at: Timestamp(reported_at),
        next_bucket: next_bucket.map(BucketId),
    };

    let yesterday = 100 * DAY_MS - HOUR_MS;
    let today = 100 * DAY_MS;
    let just_after_midnight = today + 1;
    let later_today = today + 2 * HOUR_MS;
    for (last_pass, now, defers_to_followers, expected, reason) in [
        (pass(yesterday, 1, yesterday, None), just_after_midnight, false, true, "a follower begins at once"),
        (pass(yesterday, 1, yesterday, None), just_after_midnight, true, false, "the leader waits"),
        (pass(yesterday, 1, yesterday, None), later_today, true, true, "no follower has begun"),
        (pass(just_after_midnight, 1, just_after_midnight, None), later_today, false, false, "today's is complete"),
        (pass(yesterday, 2, later_today, Some(7)), later_today, false, false, "another node makes it, since yesterday"),
        (pass(today, 2, just_after_midnight, Some(7)), later_today, true, true, "that node is silent"),
        (pass(today, 1, later_today, Some(7)), later_today, true, true, "this node makes it"),
    ] {
        assert_eq!(
            is_due(&last_pass, NodeId(1), Timestamp(now), DayLength::default(), defers_to_followers),
            expected,
            "{reason}"
        );
    }
}

fn rule(id: &str, prefix: &str) -> LifecycleRule {
    let filter = ObjectFilter { prefix: Some(prefix.into()), ..ObjectFilter::default() };
    LifecycleRule { filter, ..LifecycleRule::new(id.into()) }
}

fn put(test_index: &mut TestIndex, bucket: BucketId, key: &str, tag: &str) {
    let put: PutObject = test_index.build_inline_put(bucket, key, 1, 5);
    let attributes = VersionAttributes { tags: vec![("tag".into(), tag.into())], ..VersionAttributes::default() };
    test_index.run_ok(Command::PutObject(PutObject { attributes, ..put }));
}

/// Returns all items that are due, each with the id of its rule.
fn find_due_items(test_index: &TestIndex, bucket: BucketId, rules: &[LifecycleRule]) -> Vec<(String, String)> {
    let lifecycle = Lifecycle {
        revision: 1,
        rules: rules.to_vec(),
        transition_min_size: TransitionMinSize::AllClasses128K,
        paused_rule_ids: [].into(),
    };

    let rule_context = RuleContext { lifecycle: &lifecycle, now: test_index.time, day_length: DayLength::default() };
    let mut due_items = Vec::new();
    let mut after = None;
    loop {
        let page = lifecycle_plan::plan_versions(&test_index.store, bucket, &rule_context, after.as_ref())
            .expect("in-memory read");
        due_items.extend(page.expirations);
        after = page.next_position;
        if after.is_none() {
            break;
        }
    }

    due_items.extend(
        lifecycle_plan::plan_uploads(&test_index.store, bucket, &rule_context, None)
            .expect("in-memory read")
            .expirations,
    );
    let describe = |item: &ExpirationTarget| match item {
        ExpirationTarget::Current { key, .. } => format!("current {key}"),
        ExpirationTarget::Noncurrent { key, .. } => format!("noncurrent {key}"),
        ExpirationTarget::DeleteMarker { key, .. } => format!("marker {key}"),
        ExpirationTarget::Upload { key, .. } => format!("upload {key}"),
    };

    due_items.iter().map(|(item, rule_index)| (describe(item), lifecycle.rules[*rule_index].id.clone())).collect()
}

fn owned_pairs(list: &[(&str, &str)]) -> Vec<(String, String)> {
    list.iter().map(|(item, rule)| ((*item).to_owned(), (*rule).to_owned())).collect()
}

#[test]
fn each_rule_expires_its_selected_items_after_its_days() {
    let mut test_index = TestIndex::new();
    let bucket = create_versioned_bucket(&mut test_index, "b", 1);
    for _ in 0..3 {
        put(&mut test_index, bucket, "a/old", "x");
    }

    put(&mut test_index, bucket, "a/tagged", "y");
    test_index.run_ok(delete_objects(bucket, &["lone"]));
    test_index.run_ok(create_upload(bucket, "up", upload_id(1)));

    let current_rule = LifecycleRule { expiration: Some(Expiration::Days(2)), ..rule("current", "a/") };
    let tag_filter = ObjectFilter { tags: vec![("tag".into(), "y".into())], ..ObjectFilter::default() };
    let tagged_rule = LifecycleRule { filter: tag_filter, expiration: Some(Expiration::Days(1)), ..rule("tagged", "") };
    let noncurrent_expiration = NoncurrentExpiration { days: 1, versions_to_keep: Some(1) };
    let noncurrent_rule = LifecycleRule {
        noncurrent_expiration: Some(noncurrent_expiration),
        abort_uploads_after_days: Some(2),
        ..rule("noncurrent", "")
    };
    let marker_rule = LifecycleRule { expiration: Some(Expiration::ExpiredDeleteMarkers), ..rule("markers", "lone") };
    let rules = [current_rule, tagged_rule, noncurrent_rule, marker_rule];
    assert_eq!(find_due_items(&test_index, bucket, &rules), owned_pairs(&[("marker lone", "markers")]));
    test_index.time = Timestamp(test_index.time.0 + 2 * DAY_MS);
    test_index.open_new_upload_epoch();

    let due_after_one_day =
        [("noncurrent a/old", "noncurrent"), ("current a/tagged", "tagged"), ("marker lone", "markers")];
    assert_eq!(
        find_due_items(&test_index, bucket, &rules),
        owned_pairs(&due_after_one_day),
        "the newest noncurrent version is kept"
    );

    test_index.time = Timestamp(test_index.time.0 + DAY_MS);
    test_index.open_new_upload_epoch();
    let due_after_two_days = [
        ("current a/old", "current"),
        due_after_one_day[0],
        due_after_one_day[1],
        due_after_one_day[2],
        ("upload up", "noncurrent"),
    ];

    assert_eq!(find_due_items(&test_index, bucket, &rules), owned_pairs(&due_after_two_days));
}

/// If delete markers counted towards the number of versions to keep, the rule could expire the last noncurrent version,
/// which is often the only remaining copy of a deleted object.
#[test]
fn delete_markers_do_not_count_as_retained_versions() {
    let mut test_index = TestIndex::new();
    let bucket = create_versioned_bucket(&mut test_index, "b", 1);
    for object_number in 0..2 {
        put(&mut test_index, bucket, "k", &format!("{object_number}"));
        for _ in 0..2 {
            test_index.run_ok(delete_objects(bucket, &["k"]));
        }
    }

    test_index.time = Timestamp(test_index.time.0 + 3 * DAY_MS);
    test_index.open_new_upload_epoch();
    let noncurrent_expiration =
        |versions_to_keep| Some(NoncurrentExpiration { days: 1, versions_to_keep: Some(versions_to_keep) });
    let count_due = |versions_to_keep, larger_than| {
        let base_rule =
            LifecycleRule { noncurrent_expiration: noncurrent_expiration(versions_to_keep), ..rule("r", "") };
        find_due_items(
            &test_index,
            bucket,
            &[LifecycleRule { filter: ObjectFilter { larger_than, ..ObjectFilter::default() }, ..base_rule }],
        )
        .len()
    };

    // Delete markers have no size, so a size filter excludes them.
    assert_eq!((count_due(1, Some(0)), count_due(2, Some(0))), (1, 0), "objects");
    assert_eq!((count_due(1, None), count_due(2, None)), (1 + 3, 3), "objects and old markers");
}

#[test]
fn key_with_many_versions_continues_on_the_next_page() {
    let mut test_index = TestIndex::new();
    let bucket = create_versioned_bucket(&mut test_index, "b", 1);

    let version_count = 2 * bulkhead_cell_limits::LIFECYCLE_ACTIONS_PER_PAGE + 10;
    for _ in 0..version_count {
        put(&mut test_index, bucket, "k", "x");
    }

    test_index.time = Timestamp(test_index.time.0 + 3 * DAY_MS);
    test_index.open_new_upload_epoch();
    let noncurrent = Some(NoncurrentExpiration { days: 1, versions_to_keep: Some(3) });
    let due_items =
        find_due_items(&test_index, bucket, &[LifecycleRule { noncurrent_expiration: noncurrent, ..rule("r", "") }]);
    assert_eq!(
        due_items.len(),
        version_count - 1 - 3,
        "every version is due except the current one and the three that are kept"
    );
}

/// Applies the bucket's transition rules as they would apply `day` days after the next midnight. Returns each
/// transitioned key with its new storage class.
fn apply_transitions(test_index: &mut TestIndex, bucket: BucketId, day: u64) -> Vec<String> {
    let lifecycle = test_index.view().lifecycle(bucket).expect("in-memory read").expect("it has rules");
    let now = Timestamp(DayLength::default().end_after_days(test_index.time, 0).0 + day * DAY_MS);
    let rule_context = RuleContext { lifecycle: &lifecycle, now, day_length: DayLength::default() };
    let mut transitioned_keys = Vec::new();
    let mut after = None;

    loop {
        let page = lifecycle_plan::plan_versions(&test_index.store, bucket, &rule_context, after.as_ref())
            .expect("in-memory read");
        transitioned_keys
            .extend(page.transitions.iter().map(|item| format!("{} {}", item.key, item.storage_class.name())));
        let all_applied =
            CommandResponse::LifecycleActionsApplied(vec![
                LifecycleActionOutcome::Applied { freed_bytes: 0 };
                page.transitions.len()
            ]);
        let command = Command::TransitionStorageClass { bucket, revision: lifecycle.revision, items: page.transitions };
        assert_eq!(test_index.run_ok(command), all_applied);
        after = page.next_position;
        if after.is_none() {
            return transitioned_keys;
        }
    }
}

#[test]
fn coldest_due_transition_wins_and_small_objects_are_skipped() {
    for (min_size, expected) in [
        (TransitionMinSize::AllClasses128K, vec!["large DEEP_ARCHIVE"]),
        (TransitionMinSize::VariesByClass, vec!["large DEEP_ARCHIVE", "small DEEP_ARCHIVE"]),
    ] {
        let mut test_index = TestIndex::new();
        let bucket = test_index.create_bucket("b", 1);
        for (key, len) in [("large", 128 << 10), ("small", (128 << 10) - 1)] {
            let put = test_index.build_chunked_put(bucket, key, 1, len);
            test_index.run_ok(Command::PutObject(put));
        }

        let days_and_classes = [(2, StandardIa), (6, DeepArchive), (4, Glacier)];
        let transitions = days_and_classes
            .map(|(days, class)| Transition { schedule: TransitionSchedule::Days(days), storage_class: class })
            .into();
        let rules = vec![LifecycleRule { transitions, ..rule("r", "") }];
        test_index.run_ok(Command::ChangeBucket {
            bucket,
            change: BucketChange::Lifecycle { rules, transition_min_size: min_size },
        });
        assert!(apply_transitions(&mut test_index, bucket, 1).is_empty());
        assert_eq!(apply_transitions(&mut test_index, bucket, 2), ["large STANDARD_IA"]);
        assert_eq!(apply_transitions(&mut test_index, bucket, 6), expected);
        assert!(apply_transitions(&mut test_index, bucket, 7).is_empty(), "no object returns to a warmer class");
    }
}

#[test]
fn noncurrent_transitions_span_pages_and_skip_the_newest_versions() {
    let mut test_index = TestIndex::new();
    let bucket = create_versioned_bucket(&mut test_index, "b", 1);

    let version_count = bulkhead_cell_limits::LIFECYCLE_ACTIONS_PER_PAGE + 10;
    (0..version_count).for_each(|_| put(&mut test_index, bucket, "k", "x"));
    let transitions = vec![Transition {
        schedule: TransitionSchedule::Noncurrent { days: 1, versions_to_keep: Some(3) },
        storage_class: Glacier,
    }];
    let rules = vec![LifecycleRule {
        transitions,
        filter: ObjectFilter { larger_than: Some(0), ..ObjectFilter::default() },
        ..rule("r", "")
    }];
    let change = BucketChange::Lifecycle { rules, transition_min_size: TransitionMinSize::AllClasses128K };
    test_index.run_ok(Command::ChangeBucket { bucket, change });
    assert!(apply_transitions(&mut test_index, bucket, 0).is_empty());
    assert_eq!(apply_transitions(&mut test_index, bucket, 1).len(), version_count - 1 - 3);
}
