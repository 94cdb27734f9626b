//! When a pass is due, and what its pages find.

use super::*;
use bulkhead_cell_index::{
    command::{BucketChange, PutObject},
    lifecycle::{Expiration, Filter, NoncurrentExpiration, Rule, TransitionMinimum},
    storage_class::StorageClass::{DeepArchive, Glacier, StandardIa},
    testing::{World, create_upload, delete, upload},
    transition::{Schedule, Transition},
    version::Marks,
};

const HOUR: u64 = 60 * 60 * 1000;
const DAY: u64 = 24 * HOUR;

#[test]
fn a_follower_makes_the_pass_and_another_node_continues_it() {
    let pass = |began, node, reported, next: Option<u64>| LifecyclePass {
        began: Timestamp(began),
        node,
        reported: Timestamp(reported),
        next: next.map(BucketId),
    };
    let yesterday = 100 * DAY - HOUR;
    let today = 100 * DAY;
    let early = today + 1;
    let late = today + 2 * HOUR;
    for (last, now, waits, expected, why) in [
        (pass(yesterday, 1, yesterday, None), early, false, true, "a follower begins at once"),
        (pass(yesterday, 1, yesterday, None), early, true, false, "the leader waits"),
        (pass(yesterday, 1, yesterday, None), late, true, true, "no follower has begun"),
        (pass(early, 1, early, None), late, false, false, "today's is complete"),
        (pass(yesterday, 2, late, Some(7)), late, false, false, "another node makes it, since yesterday"),
        (pass(today, 2, early, Some(7)), late, true, true, "that node is silent"),
        (pass(today, 1, late, Some(7)), late, true, true, "this node makes it"),
    ] {
        assert_eq!(is_due(&last, NodeId(1), Timestamp(now), Day::default(), waits), expected, "{why}");
    }
}

fn rule(id: &str, prefix: &str) -> Rule {
    let filter = Filter { prefix: Some(prefix.into()), ..Filter::default() };
    Rule {
        id: id.into(),
        is_enabled: true,
        filter,
        expiration: None,
        noncurrent: None,
        abort_uploads_days: None,
        transitions: Vec::new(),
    }
}

fn put(world: &mut World, bucket: BucketId, key: &str, tag: &str) {
    let put: PutObject = world.small(bucket, key, 1, 5);
    let marks = Marks { tags: vec![("tag".into(), tag.into())], ..Marks::default() };
    world.must(Command::PutObject(PutObject { marks, ..put }));
}

/// All that is due, with the id of its rule.
fn due(world: &World, bucket: BucketId, rules: &[Rule]) -> Vec<(String, String)> {
    let lifecycle =
        Lifecycle { revision: 1, rules: rules.to_vec(), minimum: TransitionMinimum::All128K, paused: [].into() };
    let rules = Rules { lifecycle: &lifecycle, now: world.time, day: Day::default() };
    let mut found = Vec::new();
    let mut after = None;
    loop {
        let page = plan::versions(&world.store, bucket, &rules, after.as_ref()).expect("memory");
        found.extend(page.due);
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    found.extend(plan::uploads(&world.store, bucket, &rules, None).expect("memory").due);
    let shown = |item: &Expired| match item {
        Expired::Current { key, .. } => format!("current {key}"),
        Expired::Noncurrent { key, .. } => format!("noncurrent {key}"),
        Expired::Marker { key, .. } => format!("marker {key}"),
        Expired::Upload { key, .. } => format!("upload {key}"),
    };
    found.iter().map(|(item, place)| (shown(item), lifecycle.rules[*place].id.clone())).collect()
}

fn expected(list: &[(&str, &str)]) -> Vec<(String, String)> {
    list.iter().map(|(item, rule)| ((*item).to_owned(), (*rule).to_owned())).collect()
}

#[test]
fn each_rule_finds_what_it_selects_once_its_days_are_over() {
    let mut world = World::new();
    let bucket = world.bucket("b", 1);
    world.must(Command::ChangeBucket { bucket, change: BucketChange::Versioning { enabled: true } });
    for _ in 0..3 {
        put(&mut world, bucket, "a/old", "x");
    }
    put(&mut world, bucket, "a/tagged", "y");
    world.must(delete(bucket, &["lone"]));
    world.must(create_upload(bucket, "up", upload(1)));
    let current = Rule { expiration: Some(Expiration::Days(2)), ..rule("current", "a/") };
    let tagged = Filter { tags: vec![("tag".into(), "y".into())], ..Filter::default() };
    let tagged = Rule { filter: tagged, expiration: Some(Expiration::Days(1)), ..rule("tagged", "") };
    let noncurrent = NoncurrentExpiration { days: 1, keep: Some(1) };
    let noncurrent = Rule { noncurrent: Some(noncurrent), abort_uploads_days: Some(2), ..rule("noncurrent", "") };
    let markers = Rule { expiration: Some(Expiration::LoneMarkers), ..rule("markers", "lone") };
    let rules = [current, tagged, noncurrent, markers];
    assert_eq!(due(&world, bucket, &rules), expected(&[("marker lone", "markers")]));
    world.time = Timestamp(world.time.0 + 2 * DAY);
    world.reopen();
    let one_day = [("noncurrent a/old", "noncurrent"), ("current a/tagged", "tagged"), ("marker lone", "markers")];
    assert_eq!(due(&world, bucket, &rules), expected(&one_day), "the newest noncurrent version is kept");
    world.time = Timestamp(world.time.0 + DAY);
    world.reopen();
    let two_days = [("current a/old", "current"), one_day[0], one_day[1], one_day[2], ("upload up", "noncurrent")];
    assert_eq!(due(&world, bucket, &rules), expected(&two_days));
}

/// The last old version is often all that is left of a deleted object.
#[test]
fn delete_markers_do_not_count_among_the_versions_that_are_kept() {
    let mut world = World::new();
    let bucket = world.bucket("b", 1);
    world.must(Command::ChangeBucket { bucket, change: BucketChange::Versioning { enabled: true } });
    for object in 0..2 {
        put(&mut world, bucket, "k", &format!("{object}"));
        for _ in 0..2 {
            world.must(delete(bucket, &["k"]));
        }
    }
    world.time = Timestamp(world.time.0 + 3 * DAY);
    world.reopen();
    let noncurrent = |keep| Some(NoncurrentExpiration { days: 1, keep: Some(keep) });
    let due = |keep, larger_than| {
        let all = Rule { noncurrent: noncurrent(keep), ..rule("r", "") };
        due(&world, bucket, &[Rule { filter: Filter { larger_than, ..Filter::default() }, ..all }]).len()
    };
    // Markers have no size.
    assert_eq!((due(1, Some(0)), due(2, Some(0))), (1, 0), "objects");
    assert_eq!((due(1, None), due(2, None)), (1 + 3, 3), "objects and old markers");
}

#[test]
fn a_key_with_many_versions_is_continued_where_a_page_ended() {
    let mut world = World::new();
    let bucket = world.bucket("b", 1);
    world.must(Command::ChangeBucket { bucket, change: BucketChange::Versioning { enabled: true } });
    let versions = 2 * bulkhead_cell_limits::EXPIRED_PER_PAGE + 10;
    for _ in 0..versions {
        put(&mut world, bucket, "k", "x");
    }
    world.time = Timestamp(world.time.0 + 3 * DAY);
    world.reopen();
    let noncurrent = Some(NoncurrentExpiration { days: 1, keep: Some(3) });
    let found = due(&world, bucket, &[Rule { noncurrent, ..rule("r", "") }]);
    assert_eq!(found.len(), versions - 1 - 3, "all but the current one and the three that are kept");
}

/// Applies the stored rules `day` days after the next midnight. Returns each changed key with its class.
fn transition(world: &mut World, bucket: BucketId, day: u64) -> Vec<String> {
    let lifecycle = world.view().lifecycle(bucket).expect("memory").expect("it has rules");
    let now = Timestamp(Day::default().after(world.time, 0).0 + day * DAY);
    let rules = Rules { lifecycle: &lifecycle, now, day: Day::default() };
    let mut changed = Vec::new();
    let mut after = None;
    loop {
        let page = plan::versions(&world.store, bucket, &rules, after.as_ref()).expect("memory");
        changed.extend(page.transitions.iter().map(|item| format!("{} {}", item.key, item.class.name())));
        let all_done = Done::Expired(vec![ExpiredItem::Done { freed: 0 }; page.transitions.len()]);
        let command = Command::Transition { bucket, revision: lifecycle.revision, items: page.transitions };
        assert_eq!(world.must(command), all_done);
        after = page.next;
        if after.is_none() {
            return changed;
        }
    }
}

#[test]
fn the_coldest_due_transition_wins_and_small_objects_are_skipped() {
    for (minimum, expected) in [
        (TransitionMinimum::All128K, vec!["large DEEP_ARCHIVE"]),
        (TransitionMinimum::VariesByClass, vec!["large DEEP_ARCHIVE", "small DEEP_ARCHIVE"]),
    ] {
        let mut world = World::new();
        let bucket = world.bucket("b", 1);
        for (key, len) in [("large", 128 << 10), ("small", (128 << 10) - 1)] {
            let put = world.large(bucket, key, 1, len);
            world.must(Command::PutObject(put));
        }
        let steps = [(2, StandardIa), (6, DeepArchive), (4, Glacier)];
        let transitions = steps.map(|(days, class)| Transition { schedule: Schedule::Days(days), class }).into();
        let rules = vec![Rule { transitions, ..rule("r", "") }];
        world.must(Command::ChangeBucket { bucket, change: BucketChange::Lifecycle { rules, minimum } });
        assert!(transition(&mut world, bucket, 1).is_empty());
        assert_eq!(transition(&mut world, bucket, 2), ["large STANDARD_IA"]);
        assert_eq!(transition(&mut world, bucket, 6), expected);
        assert!(transition(&mut world, bucket, 7).is_empty(), "no object returns to a warmer class");
    }
}

#[test]
fn noncurrent_transitions_span_pages_and_spare_the_newest_versions() {
    let mut world = World::new();
    let bucket = world.bucket("b", 1);
    world.must(Command::ChangeBucket { bucket, change: BucketChange::Versioning { enabled: true } });
    let versions = bulkhead_cell_limits::EXPIRED_PER_PAGE + 10;
    (0..versions).for_each(|_| put(&mut world, bucket, "k", "x"));
    let transitions = vec![Transition { schedule: Schedule::Noncurrent { days: 1, keep: Some(3) }, class: Glacier }];
    let rules =
        vec![Rule { transitions, filter: Filter { larger_than: Some(0), ..Filter::default() }, ..rule("r", "") }];
    let change = BucketChange::Lifecycle { rules, minimum: TransitionMinimum::All128K };
    world.must(Command::ChangeBucket { bucket, change });
    assert!(transition(&mut world, bucket, 0).is_empty());
    assert_eq!(transition(&mut world, bucket, 1).len(), versions - 1 - 3);
}
