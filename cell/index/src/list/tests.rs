//! Compares listings with a naive reference implementation, and checks how many index entries they visit.

use super::*;
use crate::{
    format, keys,
    record::{
        BlobId, Bucket, BucketId, ContentHeaders, Etag, Layout, Object, ObjectHead, Upload, UploadEpoch, UploadId,
    },
    version::{BucketMode, VersionAttributes},
};
use bulkhead_model::{AccountId, ClaimId, Timestamp};
use bulkhead_raft_store::{MemoryStore, Mutation};
use proptest::prelude::*;
use std::collections::BTreeSet;

const BUCKET: BucketId = BucketId(7);

fn object(len: u64) -> Object {
    let headers = ContentHeaders { metadata_entries: vec![("name".into(), "value".into())], ..Default::default() };
    let layout = Layout::Inline(BlobId { epoch: UploadEpoch(1), number: len });
    Object { headers, ..Object::new(len, Etag { md5: [1; 16], part_count: None }, Timestamp(len), layout) }
}

fn put<T: format::Record>(row: keys::Row<T>, value: &T) -> Mutation {
    Mutation::Put { family: row.family, key: row.key, value: format::encode(value) }
}

/// A store with these keys in the bucket, and with objects in neighbouring buckets that must not be listed.
fn store_with_objects<'k>(stored_keys: impl IntoIterator<Item = &'k str>) -> MemoryStore {
    let mut store = MemoryStore::default();
    for bucket in [BucketId(6), BucketId(8)] {
        store.write(vec![put(keys::objects::row(bucket, "a/strange"), &object(0))]);
    }
    for key in stored_keys {
        store.write(vec![put(keys::objects::row(BUCKET, key), &object(key.len() as u64))]);
    }
    store
}

/// The expected listing: objects and common prefixes, in order.
fn reference_listing(
    stored_keys: &BTreeSet<String>,
    prefix: &str,
    delimiter: Option<&str>,
    after: Option<&str>,
) -> Vec<String> {
    let common_prefix = |key: &str| {
        let delimiter = delimiter.filter(|delimiter| !delimiter.is_empty())?;
        let delimiter_offset = key[prefix.len()..].find(delimiter)?;
        Some(key[..prefix.len() + delimiter_offset + delimiter.len()].to_owned())
    };

    let skipped_prefix =
        after.filter(|after| after.starts_with(prefix) && common_prefix(after).as_deref() == Some(after));
    let mut results = Vec::new();
    for key in stored_keys.iter().filter(|key| key.starts_with(prefix)) {
        if after.is_some_and(|after| key.as_str() <= after)
            || skipped_prefix.is_some_and(|skipped_prefix| key.starts_with(skipped_prefix))
        {
            continue;
        }

        let entry = common_prefix(key).unwrap_or_else(|| key.clone());
        if results.last() != Some(&entry) {
            results.push(entry);
        }
    }

    results
}

/// Returns the entries of all pages that follow `after`, reading at most `max_keys` per page.
fn list_all_pages(store: &MemoryStore, query: ListQuery<'_>) -> Vec<String> {
    let mut results = Vec::new();
    let mut after = query.after.map(str::to_owned);
    loop {
        let page =
            list_objects(store, BUCKET, &ListQuery { after: after.as_deref(), ..query }).expect("in-memory read");
        let mut entries: Vec<_> =
            page.objects.into_iter().map(|object| object.key).chain(page.common_prefixes).collect();
        entries.sort();
        assert!(entries.len() <= query.max_keys);
        assert!(
            page.next_marker.is_none() || entries.len() == query.max_keys,
            "only a full page may have a continuation marker"
        );

        results.append(&mut entries);
        match page.next_marker {
            Some(next) => after = Some(next),
            None => return results,
        }
    }
}

fn key_strategy() -> impl Strategy<Value = String> {
    "[ab/é\u{0}\u{10FFFF}]{0,5}"
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    #[test]
    fn paged_object_listing_matches_reference(
        stored_keys in prop::collection::btree_set(key_strategy(), 0..25),
        prefix in "[ab/]{0,2}",
        delimiter in prop::option::of(prop_oneof!["/", "b", "/a", "é", ""]),
        after in prop::option::of(key_strategy()),
        max_keys in 1..5usize,
    ) {
        let store = store_with_objects(stored_keys.iter().map(String::as_str));
        let expected = reference_listing(&stored_keys, &prefix, delimiter.as_deref(), after.as_deref());
        let query = ListQuery { prefix: &prefix, delimiter: delimiter.as_deref(), after: after.as_deref(), max_keys };
        prop_assert_eq!(list_all_pages(&store, query), expected);
    }

    #[test]
    fn paged_upload_listing_matches_reference(
        stored_uploads in prop::collection::btree_set((key_strategy(), 0..3u64), 0..20),
        prefix in "[ab/]{0,2}",
        delimiter in prop::option::of(prop_oneof!["/", "b"]),
        max_uploads in 1..5usize,
    ) {
        let mut store = MemoryStore::default();
        let record = Upload { initiated_at: Timestamp(0), headers: ContentHeaders::default(), checksum: None, attributes: VersionAttributes::default(), encryption: None, shared_parts_metadata_size: 0 };
        for (key, n) in &stored_uploads {
            store.write(vec![put(keys::uploads::row(BUCKET, key, UploadId::generate(Timestamp(9), *n)), &record)]);
        }
        let mut uploads = Vec::new();
        let mut prefixes = Vec::new();
        let mut marker = None::<UploadPageMarker>;
        loop {
            let query = UploadsQuery {
                prefix: &prefix,
                delimiter: delimiter.as_deref(),
                key_marker: marker.as_ref().map(|marker| marker.key.as_str()),
                upload_id_marker: marker.as_ref().and_then(|marker| marker.upload_id),
                max_uploads,
            };
            let page = list_uploads(&store, BUCKET, &query).expect("in-memory read");
            prop_assert!(page.uploads.len() + page.common_prefixes.len() <= max_uploads);
            uploads.extend(page.uploads.into_iter().map(|listed_upload| (listed_upload.key, listed_upload.upload_id)));
            prefixes.extend(page.common_prefixes);
            marker = page.next_marker;
            if marker.is_none() { break }
        }
        let keys: BTreeSet<String> = stored_uploads.iter().map(|(key, _)| key.clone()).collect();
        let results = reference_listing(&keys, &prefix, delimiter.as_deref(), None);
        let expected: Vec<_> = stored_uploads.iter().filter(|(key, _)| results.contains(key) && !prefixes.contains(key))
            .map(|(key, n)| (key.clone(), UploadId::generate(Timestamp(9), *n))).collect();
        prop_assert_eq!(uploads, expected);
        let expected: Vec<_> = results.into_iter().filter(|entry| {
            delimiter.as_deref().is_some_and(|delimiter| entry[prefix.len()..].contains(delimiter))
        }).collect();
        prop_assert_eq!(prefixes, expected);
    }
}

#[test]
fn each_common_prefix_visits_one_index_entry() {
    let stored_keys: Vec<String> = (0..10_000).map(|n| format!("{}/{n}", n % 10)).collect();
    let store = store_with_objects(stored_keys.iter().map(String::as_str));
    let query = ListQuery { delimiter: Some("/"), max_keys: 1_000, ..ListQuery::default() };
    let page = list_objects(&store, BUCKET, &query).expect("in-memory read");
    assert_eq!((page.common_prefixes.len(), page.objects.len(), page.next_marker), (10, 0, None));
    assert_eq!(page.visited_entries, 11, "expected one visit for each common prefix, and one more to find the end");
}

#[test]
fn page_visits_one_more_entry_than_it_returns() {
    let stored_keys: Vec<String> = (0..100).map(|n| format!("{n:03}")).collect();
    let store = store_with_objects(stored_keys.iter().map(String::as_str));
    let page =
        list_objects(&store, BUCKET, &ListQuery { max_keys: 10, ..ListQuery::default() }).expect("in-memory read");
    assert_eq!((page.objects.len(), page.next_marker.as_deref(), page.visited_entries), (10, Some("009"), 11));
}

#[test]
fn zero_max_keys_returns_empty_final_page() {
    let page = list_objects(&store_with_objects(["a"]), BUCKET, &ListQuery::default()).expect("in-memory read");
    assert_eq!((page.objects.len(), page.next_marker), (0, None));
}

#[test]
fn encoded_object_can_be_decoded_as_object_head() {
    let object = object(5);
    let head: ObjectHead =
        format::decode(&format::encode(&object)).expect("an encoded object starts with the fields of its head");
    let Object { len, etag, modified_at, checksum, .. } = object;
    assert_eq!(head, ObjectHead { len, etag, modified_at, checksum });
}

#[test]
fn buckets_are_paged_by_name_within_their_owner() {
    let owner = AccountId::new(AccountId::FIRST + 1).expect("in range");
    let other_owner = AccountId::new(AccountId::FIRST + 2).expect("in range");
    let mut store = MemoryStore::default();
    for (name, owner) in [("aa", owner), ("ab", owner), ("ac", other_owner), ("ad", owner), ("b", owner)] {
        let bucket = Bucket {
            id: BUCKET,
            owner,
            created_at: Timestamp(0),
            claim_id: ClaimId(1),
            location: None,
            mode: BucketMode::default(),
            encryption: Default::default(),
        };

        store.write(vec![put(keys::buckets::by_name(name), &bucket), put(keys::buckets::by_owner(owner, name), &())]);
    }

    let names = |prefix, after, max_buckets| {
        let page = list_buckets(&store, owner, &BucketsQuery { prefix, after, max_buckets }).expect("in-memory read");
        (page.buckets.into_iter().map(|(name, _)| name).collect::<Vec<_>>(), page.next_marker)
    };

    assert_eq!(names("a", None, 2), (vec!["aa".into(), "ab".into()], Some("ab".into())));
    assert_eq!(names("a", Some("ab"), 2), (vec!["ad".into()], None));
    assert_eq!(names("", None, 9).0, ["aa", "ab", "ad", "b"]);
}
