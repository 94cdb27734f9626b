//! When a pass is due, and what its pages find.

use super::*;
use bulkhead_cell_index::{
    command::{BucketChange, PutObject},
    lifecycle::{Expiration, Filter, NoncurrentExpiration, Rule, TransitionMinimum},
    testing::{World, create_upload, delete, upload},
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
    let (yesterday, today) = (100 * DAY - HOUR, 100 * DAY);
    let (early, late) = (today + 1, today + 2 * HOUR);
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
