//! Tests object operations: writes, reads, preconditions, copies and deletes.

use super::harness::{TestCell, collect_body, delete_request, get_request, if_absent, put_request, test_data};
use bulkhead_cell_admission::{AdmissionRequest, AdmittedRequest, Priority, cost::Cost};
use bulkhead_cell_index::{
    command::{BucketChange, EtagMatch, Rejection, WriteCondition},
    record::ContentHeaders,
    version::{Retention, RetentionMode, VersionAttributes},
};
use bulkhead_cell_limits::{DEFAULT_SCHEDULING_WEIGHT, DELETE_KEYS_MAX, SMALL_BODY_RESERVE_DIVISOR};
use bulkhead_cell_ops::{
    Caller, OpError,
    body::{Body, DeclaredDigests},
    copy_object::{self, MetadataDirective, SourceObject},
    create_bucket, delete_object, delete_objects, get_object, head_object, put_object,
    range::RangeSpec,
};
use bulkhead_model::Timestamp;
use bulkhead_s3::CallClass;
use futures::future::{join, join_all};
use std::time::Duration;
use tokio::{task::yield_now, time::timeout};

const MIB: usize = 1 << 20;

fn copy_request(from: &str, to: &str, directive: MetadataDirective) -> copy_object::Request {
    copy_object::Request {
        source: SourceObject { bucket: "bucket".into(), key: from.into(), ..Default::default() },
        bucket: "bucket".into(),
        key: to.into(),
        metadata_directive: directive,
        ..Default::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn object_of_any_size_is_immediately_readable_through_other_node() {
    let cell = TestCell::start_with_bucket().await;
    for (n, len) in [0, 1, 16 << 10, (16 << 10) + 1, 4 * MIB, 4 * MIB + 1, 9 * MIB].into_iter().enumerate() {
        let key = format!("ключ/{len}");
        let put_response = cell.put(n, &key, test_data(len)).await.expect("stored");
        assert_eq!(put_response.len, len as u64);
        assert!(cell.get(n + 1, &key).await.expect("there") == test_data(len), "{len} bytes differ");
        let copy = copy_request(&key, "copy", MetadataDirective::Copy);
        let copy_response = copy_object::run(cell.node(n), &cell.root_caller(1), copy).await.expect("copied");
        assert_eq!(copy_response.etag, put_response.etag);
        assert!(cell.get(n + 2, "copy").await.expect("there") == test_data(len), "{len} bytes differ in the copy");
    }

    let large_key = format!("ключ/{}", 9 * MIB);
    for (first, last) in [(0, 0), (4 * MIB - 1, 4 * MIB), (MIB, 9 * MIB - 2)] {
        let range = Some(RangeSpec::Span { first: first as u64, last: last as u64 });
        let request = get_object::Request { range, ..get_request(&large_key) };
        let response = get_object::run(cell.node(0), &cell.root_caller(1), request).await.expect("satisfiable");
        assert_eq!(response.range, Some(first as u64..last as u64 + 1));
        assert!(
            collect_body(response.body).await == test_data(9 * MIB).slice(first..=last),
            "bytes {first} to {last} differ"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_date_is_checked_against_cell_time_not_node_clock() {
    let cell = TestCell::start().await;
    let changes =
        vec![BucketChange::Versioning { enabled: true }, BucketChange::ObjectLock { default_retention: None }];
    let request = create_bucket::Request { bucket: "bucket".into(), location: None, initial_settings: changes };
    create_bucket::run(cell.node(0), &cell.root_caller(1), request).await.expect("a new bucket");

    let now = cell.node(0).env.clock.wall_time();
    let hours = |hours: u64| Duration::from_secs(hours * 60 * 60);
    let locked_put = |retain_until| put_object::Request {
        attributes: VersionAttributes {
            retention: Some(Retention::new(RetentionMode::Compliance, retain_until)),
            ..VersionAttributes::default()
        },
        ..put_request("locked", test_data(10))
    };

    let caller = cell.root_caller(1);
    let retain_until = now.plus(hours(1));
    let first_response = put_object::run(cell.node(0), &caller, locked_put(retain_until)).await.expect("stored");
    cell.node(1).env.clock.set_agreed_time(now.plus(hours(2)));
    put_object::run(cell.node(1), &cell.root_caller(1), locked_put(retain_until))
        .await
        .expect("only this node's clock is past the date");

    let retry_response =
        put_object::run(cell.node(1), &caller, locked_put(retain_until)).await.expect("the recorded outcome");
    assert_eq!(first_response, retry_response);

    let past_date_result =
        put_object::run(cell.node(0), &cell.root_caller(1), locked_put(Timestamp(now.0 - 2_000))).await;
    assert!(matches!(past_date_result, Err(OpError::InvalidArgument { .. })), "{past_date_result:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn write_takes_effect_once_and_only_if_condition_holds() {
    let cell = TestCell::start_with_bucket().await;

    // Concurrent writers on all nodes: exactly one succeeds.
    let racing_put = |n: usize| {
        let request = put_object::Request { condition: if_absent(), ..put_request("raced", test_data(n)) };
        let caller = cell.root_caller(1);
        let node = cell.node(n);
        async move { put_object::run(node, &caller, request).await }
    };

    let outcomes = join_all((0..30).map(racing_put)).await;
    assert_eq!(outcomes.iter().filter(|outcome| outcome.is_ok()).count(), 1);
    assert!(
        outcomes.iter().all(|outcome| matches!(outcome, Ok(_) | Err(OpError::Rejected(Rejection::PreconditionFailed))))
    );

    // A retry returns the recorded outcome for both small and large bodies. It is not rejected because of the object
    // that the first attempt created.
    for len in [10, 2 * MIB] {
        let caller = cell.root_caller(1);
        let key = format!("once/{len}");
        let request = || put_object::Request { condition: if_absent(), ..put_request(&key, test_data(len)) };
        let first_response = put_object::run(cell.node(0), &caller, request()).await.expect("created");
        let retry_response = put_object::run(cell.node(1), &caller, request()).await.expect("the recorded outcome");
        assert_eq!(first_response, retry_response);

        let new_request_result = put_object::run(cell.node(2), &cell.root_caller(1), request()).await;
        assert!(
            matches!(new_request_result, Err(OpError::Rejected(Rejection::PreconditionFailed))),
            "{new_request_result:?}"
        );
    }

    // A body that does not match its declared digest creates no object.
    for len in [10, 5 * MIB] {
        let digests = DeclaredDigests { md5: Some([0; 16]), ..DeclaredDigests::default() };
        let body = Body { declared_digests: digests, ..Body::from_bytes(test_data(len)) };
        let request = put_object::Request { body, ..put_request("bad", test_data(0)) };
        let result = put_object::run(cell.node(0), &cell.root_caller(1), request).await;
        assert!(matches!(result, Err(OpError::BadDigest(_))), "{result:?}");
        assert!(matches!(cell.get(0, "bad").await, Err(OpError::Rejected(Rejection::NoSuchKey))));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn retried_copy_succeeds_after_source_is_deleted() {
    let cell = TestCell::start_with_bucket().await;
    cell.put(0, "a", test_data(100)).await.expect("stored");

    let caller = cell.root_caller(1);
    let first_result = copy_object::run(cell.node(0), &caller, copy_request("a", "b", MetadataDirective::Copy)).await;
    let first_response = first_result.expect("copied");
    let delete = delete_request("a", WriteCondition::default());
    delete_object::run(cell.node(0), &cell.root_caller(1), delete).await.expect("deleted");

    let retry_result = copy_object::run(cell.node(1), &caller, copy_request("a", "b", MetadataDirective::Copy)).await;
    assert_eq!(retry_result.expect("the recorded outcome"), first_response);
    let new_request_result =
        copy_object::run(cell.node(1), &cell.root_caller(1), copy_request("a", "b", MetadataDirective::Copy)).await;
    assert!(matches!(new_request_result, Err(OpError::Rejected(Rejection::NoSuchKey))), "{new_request_result:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_and_deletes_enforce_conditions_and_ownership() {
    let cell = TestCell::start_with_bucket().await;
    let etag = cell.put(0, "a", test_data(100)).await.expect("stored").etag;
    let headers = ContentHeaders { content_type: Some("text/plain".into()), ..ContentHeaders::default() };

    let caller = cell.root_caller(1);
    let self_copy_result =
        copy_object::run(cell.node(0), &caller, copy_request("a", "a", MetadataDirective::Copy)).await;
    assert!(matches!(self_copy_result, Err(OpError::InvalidRequest(_))), "{self_copy_result:?}");

    let request = copy_object::Request { has_storage_class: true, ..copy_request("a", "a", MetadataDirective::Copy) };
    copy_object::run(cell.node(0), &cell.root_caller(1), request)
        .await
        .expect("a self-copy that specifies a storage class is allowed");
    let request = copy_object::Request { headers, ..copy_request("a", "a", MetadataDirective::Replace) };
    copy_object::run(cell.node(0), &cell.root_caller(1), request)
        .await
        .expect("a self-copy that replaces the metadata is allowed");

    let metadata =
        head_object::run(cell.node(1), &cell.root_caller(1), get_request("a")).await.expect("there").metadata;
    assert_eq!((metadata.headers.content_type.as_deref(), metadata.etag), (Some("text/plain"), etag));

    let mut request = copy_request("a", "b", MetadataDirective::Copy);
    request.source.conditions.if_none_match = Some(EtagMatch::OneOf(vec![etag]));
    let result = copy_object::run(cell.node(0), &cell.root_caller(1), request).await;
    assert!(matches!(result, Err(OpError::ReadConditionFailed(_))), "{result:?}");

    let other_account_result = get_object::run(cell.node(0), &cell.root_caller(2), get_request("a")).await.err();
    assert!(matches!(other_account_result, Some(OpError::AccessDenied(_))), "{other_account_result:?}");
    let other_account_result =
        put_object::run(cell.node(0), &cell.root_caller(2), put_request("a", test_data(1))).await;
    assert!(matches!(other_account_result, Err(OpError::AccessDenied(_))), "{other_account_result:?}");

    let delete = |condition| {
        let request = delete_request("a", condition);
        let caller = cell.root_caller(1);
        let node = cell.node(0);
        async move { delete_object::run(node, &caller, request).await }
    };

    let no_match = EtagMatch::OneOf(vec![]);
    let result = delete(WriteCondition { if_match: Some(no_match), if_none_match: None }).await;
    assert!(matches!(result, Err(OpError::Rejected(Rejection::PreconditionFailed))), "{result:?}");
    delete(WriteCondition::default()).await.expect("deleted");
    delete(WriteCondition::default()).await.expect("deleting a missing object succeeds");
    assert!(matches!(cell.get(1, "a").await, Err(OpError::Rejected(Rejection::NoSuchKey))));
}

#[tokio::test(flavor = "multi_thread")]
async fn one_request_deletes_1000_keys_of_maximum_length() {
    let cell = TestCell::start_with_bucket().await;
    let key = |n: usize| format!("{n:0>1024}");
    for n in [0, 500, DELETE_KEYS_MAX - 1] {
        cell.put(n, &key(n), test_data(1)).await.expect("stored");
    }

    let object = |n: usize| delete_request(&key(n), WriteCondition::default()).object;
    let objects = (0..DELETE_KEYS_MAX).map(object).collect();
    let request = delete_objects::Request { bucket: "bucket".into(), objects, bypass_governance: false };
    let outcomes = delete_objects::run(cell.node(1), &cell.root_caller(1), request).await.expect("executed");
    assert_eq!(outcomes.iter().filter(|outcome| outcome.is_ok()).count(), DELETE_KEYS_MAX);
    for n in [0, 500, DELETE_KEYS_MAX - 1] {
        assert!(matches!(cell.get(2, &key(n)).await, Err(OpError::Rejected(Rejection::NoSuchKey))));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn download_waiting_for_memory_releases_its_admission_units() {
    let cell = TestCell::start_with_bucket().await;
    cell.put(0, "large", test_data(MIB)).await.expect("stored");

    let node = cell.node(0);
    let download_budget = &node.memory_budgets.outgoing;
    let large_body_budget_bytes =
        download_budget.free_bytes() - download_budget.free_bytes() / SMALL_BODY_RESERVE_DIVISOR as usize;
    let reservation = download_budget
        .acquire(u32::try_from(large_body_budget_bytes).expect("a test's node has little"))
        .await
        .expect("all is free");

    let admission_request = AdmissionRequest {
        account: cell.root_caller(1).account,
        weight: DEFAULT_SCHEDULING_WEIGHT,
        class: CallClass::Read,
        cost: Cost::from_units(1),
        priority: Priority::NewRequest,
        deadline: cell.root_caller(1).deadline,
    };

    let caller = Caller {
        admission: Some(AdmittedRequest::admit(&node.admission, admission_request).await.expect("admitted")),
        ..cell.root_caller(1)
    };

    let release_memory = async {
        while node.admission.load().units_in_use > 0 {
            yield_now().await;
        }
        drop(reservation);
    };

    let read_future = join(get_object::run(node, &caller, get_request("large")), release_memory);
    let (response, ()) = timeout(Duration::from_secs(20), read_future)
        .await
        .expect("the download must release its admission units while it waits");
    assert!(collect_body(response.expect("there is memory again").body).await == test_data(MIB));
}
