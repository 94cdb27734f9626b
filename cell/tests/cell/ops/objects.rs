//! Objects: put, read, conditions, copies, deletion.

use super::harness::{TestCell, bytes, collect, delete_request, get_request, if_absent, put_request, until};
use bulkhead_cell_admission::{AdmissionRequest, AdmittedRequest, Priority, cost::Cost};
use bulkhead_cell_index::{
    command::{BucketChange, Condition, EtagMatch, Refusal},
    format::V14,
    record::ContentHeaders,
    storage_class::StorageClass,
    version::{Marks, Retention, RetentionMode},
};
use bulkhead_cell_limits::{BUDGET_SMALL_FRACTION, DELETE_KEYS_MAX, WEIGHT_NORMAL};
use bulkhead_cell_ops::{
    Caller, OpError,
    body::{Body, Stated},
    change_bucket,
    copy_object::{self, MetadataDirective, Source},
    create_bucket, delete_object, delete_objects, get_object, head_object, put_object,
    range::RangeSpec,
};
use bulkhead_model::Timestamp;
use bulkhead_s3::Class;
use futures::future::{join, join_all};
use std::time::Duration;
use tokio::{task::yield_now, time::timeout};

const MIB: usize = 1 << 20;

fn copy_request(from: &str, to: &str, directive: MetadataDirective) -> copy_object::Request {
    copy_object::Request {
        source: Source { bucket: "bucket".into(), key: from.into(), ..Default::default() },
        bucket: "bucket".into(),
        key: to.into(),
        directive,
        ..Default::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_object_of_any_size_reads_back_through_another_node_at_once() {
    let cell = TestCell::start().await;
    cell.bucket("bucket").await;
    for (n, len) in [0, 1, 16 << 10, (16 << 10) + 1, 4 * MIB, 4 * MIB + 1, 9 * MIB].into_iter().enumerate() {
        let key = format!("ключ/{len}");
        let put = cell.put(n, &key, bytes(len)).await.expect("stored");
        assert_eq!(put.len, len as u64);
        assert!(cell.get(n + 1, &key).await.expect("there") == bytes(len), "{len} bytes differ");
        let copy = copy_request(&key, "copy", MetadataDirective::Copy);
        let copied = copy_object::run(cell.node(n), &cell.caller(1), copy).await.expect("copied");
        assert_eq!(copied.etag, put.etag);
        assert!(cell.get(n + 2, "copy").await.expect("there") == bytes(len), "{len} bytes differ in the copy");
    }
    let big = format!("ключ/{}", 9 * MIB);
    for (first, last) in [(0, 0), (4 * MIB - 1, 4 * MIB), (MIB, 9 * MIB - 2)] {
        let range = Some(RangeSpec::Span { first: first as u64, last: last as u64 });
        let request = get_object::Request { range, ..get_request(&big) };
        let read = get_object::run(cell.node(0), &cell.caller(1), request).await.expect("satisfiable");
        assert_eq!(read.range, Some(first as u64..last as u64 + 1));
        assert!(collect(read.body).await == bytes(9 * MIB).slice(first..=last), "bytes {first} to {last} differ");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_ends_after_the_cells_time_whatever_a_nodes_clock_says() {
    let cell = TestCell::start().await;
    until("all nodes read the format of versions", &cell.nodes[0], || cell.nodes[0].version() > 1).await;
    let changes = vec![BucketChange::Versioning { enabled: true }, BucketChange::ObjectLock { default: None }];
    let request = create_bucket::Request { bucket: "bucket".into(), location: None, changes };
    create_bucket::run(cell.node(0), &cell.caller(1), request).await.expect("a new bucket");
    let now = cell.node(0).env.clock.wall();
    let hours = |hours: u64| Duration::from_secs(hours * 60 * 60);
    let locked = |date| put_object::Request {
        marks: Marks { retention: Some(Retention::new(RetentionMode::Compliance, date)), ..Marks::default() },
        ..put_request("locked", bytes(10))
    };

    let caller = cell.caller(1);
    let date = now.plus(hours(1));
    let first = put_object::run(cell.node(0), &caller, locked(date)).await.expect("stored");
    cell.node(1).env.clock.agree(now.plus(hours(2)));
    put_object::run(cell.node(1), &cell.caller(1), locked(date))
        .await
        .expect("only this node's clock is past the date");
    let again = put_object::run(cell.node(1), &caller, locked(date)).await.expect("the recorded outcome");
    assert_eq!(first, again);

    let past = put_object::run(cell.node(0), &cell.caller(1), locked(Timestamp(now.0 - 2_000))).await;
    assert!(matches!(past, Err(OpError::InvalidArgument { .. })), "{past:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_takes_effect_once_and_only_under_its_condition() {
    let cell = TestCell::start().await;
    cell.bucket("bucket").await;

    // Concurrent writers on all nodes: exactly one succeeds.
    let race = |n: usize| {
        let request = put_object::Request { condition: if_absent(), ..put_request("raced", bytes(n)) };
        let caller = cell.caller(1);
        let node = cell.node(n);
        async move { put_object::run(node, &caller, request).await }
    };
    let outcomes = join_all((0..30).map(race)).await;
    assert_eq!(outcomes.iter().filter(|outcome| outcome.is_ok()).count(), 1);
    assert!(
        outcomes.iter().all(|outcome| matches!(outcome, Ok(_) | Err(OpError::Refused(Refusal::PreconditionFailed))))
    );

    // A retry, of a small or a large body, gets the first outcome, and is not refused because of the object that the first try created.
    for len in [10, 2 * MIB] {
        let caller = cell.caller(1);
        let key = format!("once/{len}");
        let request = || put_object::Request { condition: if_absent(), ..put_request(&key, bytes(len)) };
        let first = put_object::run(cell.node(0), &caller, request()).await.expect("created");
        let again = put_object::run(cell.node(1), &caller, request()).await.expect("the recorded outcome");
        assert_eq!(first, again);
        let other = put_object::run(cell.node(2), &cell.caller(1), request()).await;
        assert!(matches!(other, Err(OpError::Refused(Refusal::PreconditionFailed))), "{other:?}");
    }

    // A body that differs from its stated digest creates no object.
    for len in [10, 5 * MIB] {
        let stated = Stated { md5: Some([0; 16]), ..Stated::default() };
        let body = Body { stated, ..Body::from_bytes(bytes(len)) };
        let request = put_object::Request { body, ..put_request("bad", bytes(0)) };
        let refused = put_object::run(cell.node(0), &cell.caller(1), request).await;
        assert!(matches!(refused, Err(OpError::BadDigest(_))), "{refused:?}");
        assert!(matches!(cell.get(0, "bad").await, Err(OpError::Refused(Refusal::NoSuchKey))));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_that_is_repeated_is_not_refused_for_what_became_of_its_source() {
    let cell = TestCell::start().await;
    cell.bucket("bucket").await;
    cell.put(0, "a", bytes(100)).await.expect("stored");
    let caller = cell.caller(1);
    let first = copy_object::run(cell.node(0), &caller, copy_request("a", "b", MetadataDirective::Copy)).await;
    let first = first.expect("copied");
    let delete = delete_request("a", Condition::default());
    delete_object::run(cell.node(0), &cell.caller(1), delete).await.expect("deleted");
    let again = copy_object::run(cell.node(1), &caller, copy_request("a", "b", MetadataDirective::Copy)).await;
    assert_eq!(again.expect("the recorded outcome"), first);
    let another =
        copy_object::run(cell.node(1), &cell.caller(1), copy_request("a", "b", MetadataDirective::Copy)).await;
    assert!(matches!(another, Err(OpError::Refused(Refusal::NoSuchKey))), "{another:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cell_with_an_older_node_refuses_storage_classes_and_deduplication() {
    let cell = TestCell::start_with_older_node(V14 - 1).await;
    cell.bucket("bucket").await;
    let put = async |class: StorageClass| {
        let headers = ContentHeaders::default().with_class(class);
        let request = put_object::Request { headers, ..put_request("k", bytes(5)) };
        put_object::run(cell.node(0), &cell.caller(1), request).await
    };
    put(StorageClass::Standard).await.expect("stored");
    assert!(matches!(put(StorageClass::Glacier).await, Err(OpError::NotUpgraded(_))));
    let change = BucketChange::Deduplication { enabled: true };
    let request = change_bucket::Request { call: change.call(), bucket: "bucket".into(), change };
    let changed = change_bucket::run(cell.node(0), &cell.caller(1), request).await;
    assert!(matches!(changed, Err(OpError::NotUpgraded("Deduplication"))), "{changed:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_and_deletions_heed_their_conditions_and_owners() {
    let cell = TestCell::start().await;
    cell.bucket("bucket").await;
    let etag = cell.put(0, "a", bytes(100)).await.expect("stored").etag;
    let headers = ContentHeaders { content_type: Some("text/plain".into()), ..ContentHeaders::default() };

    let caller = cell.caller(1);
    let unchanged = copy_object::run(cell.node(0), &caller, copy_request("a", "a", MetadataDirective::Copy)).await;
    assert!(matches!(unchanged, Err(OpError::InvalidRequest(_))), "{unchanged:?}");
    let request = copy_object::Request { names_class: true, ..copy_request("a", "a", MetadataDirective::Copy) };
    copy_object::run(cell.node(0), &cell.caller(1), request).await.expect("the same class again");
    let request = copy_object::Request { headers, ..copy_request("a", "a", MetadataDirective::Replace) };
    copy_object::run(cell.node(0), &cell.caller(1), request).await.expect("another content type");
    let head = head_object::run(cell.node(1), &cell.caller(1), get_request("a")).await.expect("there").head;
    assert_eq!((head.headers.content_type.as_deref(), head.etag), (Some("text/plain"), etag));

    let mut request = copy_request("a", "b", MetadataDirective::Copy);
    request.source.conditions.if_none_match = Some(EtagMatch::OneOf(vec![etag]));
    let refused = copy_object::run(cell.node(0), &cell.caller(1), request).await;
    assert!(matches!(refused, Err(OpError::ReadConditionFailed(_))), "{refused:?}");

    let stranger = get_object::run(cell.node(0), &cell.caller(2), get_request("a")).await.err();
    assert!(matches!(stranger, Some(OpError::AccessDenied(_))), "{stranger:?}");
    let stranger = put_object::run(cell.node(0), &cell.caller(2), put_request("a", bytes(1))).await;
    assert!(matches!(stranger, Err(OpError::AccessDenied(_))), "{stranger:?}");

    let delete = |condition| {
        let request = delete_request("a", condition);
        let caller = cell.caller(1);
        let node = cell.node(0);
        async move { delete_object::run(node, &caller, request).await }
    };
    let other = EtagMatch::OneOf(vec![]);
    let refused = delete(Condition { if_match: Some(other), if_none_match: None }).await;
    assert!(matches!(refused, Err(OpError::Refused(Refusal::PreconditionFailed))), "{refused:?}");
    delete(Condition::default()).await.expect("deleted");
    delete(Condition::default()).await.expect("deleting what is not there is no error");
    assert!(matches!(cell.get(1, "a").await, Err(OpError::Refused(Refusal::NoSuchKey))));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_thousand_of_the_longest_keys_are_deleted_at_once() {
    let cell = TestCell::start().await;
    cell.bucket("bucket").await;
    let key = |n: usize| format!("{n:0>1024}");
    for n in [0, 500, DELETE_KEYS_MAX - 1] {
        cell.put(n, &key(n), bytes(1)).await.expect("stored");
    }
    let object = |n: usize| delete_request(&key(n), Condition::default()).object;
    let objects = (0..DELETE_KEYS_MAX).map(object).collect();
    let request = delete_objects::Request { bucket: "bucket".into(), objects, bypass: false };
    let outcomes = delete_objects::run(cell.node(1), &cell.caller(1), request).await.expect("executed");
    assert_eq!(outcomes.iter().filter(|outcome| outcome.is_ok()).count(), DELETE_KEYS_MAX);
    for n in [0, 500, DELETE_KEYS_MAX - 1] {
        assert!(matches!(cell.get(2, &key(n)).await, Err(OpError::Refused(Refusal::NoSuchKey))));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_download_that_waits_for_memory_holds_nothing_of_the_limit() {
    let cell = TestCell::start().await;
    cell.bucket("bucket").await;
    cell.put(0, "large", bytes(MIB)).await.expect("stored");
    let node = cell.node(0);
    let memory = &node.budgets.outgoing;
    let for_large = memory.free() - memory.free() / BUDGET_SMALL_FRACTION as usize;
    let taken = memory.take(u32::try_from(for_large).expect("a test's node has little")).await.expect("all is free");
    let ask = AdmissionRequest {
        account: cell.caller(1).account,
        weight: WEIGHT_NORMAL,
        class: Class::Read,
        cost: Cost::units_of(1),
        priority: Priority::New,
        deadline: cell.caller(1).deadline,
    };
    let caller =
        Caller { admitted: Some(AdmittedRequest::enter(&node.admission, ask).await.expect("room")), ..cell.caller(1) };
    let given_back = async {
        while node.admission.load().held > 0 {
            yield_now().await;
        }
        drop(taken);
    };
    let reading = join(get_object::run(node, &caller, get_request("large")), given_back);
    let (response, ()) = timeout(Duration::from_secs(20), reading).await.expect("it holds its cost while it waits");
    assert!(collect(response.expect("there is memory again").body).await == bytes(MIB));
}
