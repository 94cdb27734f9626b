//! Verifies the deduplication rows in tests, by recounting the references to shared blobs and the space that buckets
//! and accounts save.

use super::consistency::{parse_bucket_id, rows};
use bulkhead_cell_index::{
    account_scan,
    apply::ref_counts,
    format,
    keys::{self, inline, mixed_records, objects, parts, versions},
    manifest::{self, Manifest},
    record::{BlobId, BucketId, Layout, Object, Part},
    sharing::{DedupSavings, SharedBlob},
};
use bulkhead_model::AccountId;
use bulkhead_raft_store::StateReader;
use std::collections::{BTreeMap, BTreeSet};

/// A version or part that references blobs.
pub(super) struct BlobReferrer {
    bucket: BucketId,
    len: u64,
    pub layout: Layout,
    manifest: Option<Box<Manifest>>,
}

fn all_versions(view: &dyn StateReader) -> Vec<(BucketId, Object)> {
    let mut all_objects = Vec::new();
    for family in [objects::FAMILY, versions::FAMILY] {
        let mut cursor = view.cursor(family);
        cursor.seek(&[]).expect("in-memory read");
        while let Some((key, value)) = cursor.entry() {
            if account_scan::is_object_row(family, key).expect("the row key can be parsed") {
                all_objects.push((parse_bucket_id(key), format::decode(value).expect("stored values can be decoded")));
            }
            cursor.advance().expect("in-memory read");
        }
    }

    all_objects
}

pub(super) fn referrers(view: &dyn StateReader) -> Vec<BlobReferrer> {
    let mut referrers = Vec::new();
    for (bucket, Object { len, layout, manifest, .. }) in all_versions(view) {
        referrers.push(BlobReferrer { bucket, len, layout, manifest });
    }
    for (key, Part { len, segments, manifest, .. }) in rows::<Part>(view, parts::FAMILY, &[]) {
        referrers.push(BlobReferrer {
            bucket: parse_bucket_id(&key),
            len,
            layout: Layout::Segments(segments),
            manifest,
        });
    }
    referrers
}

pub fn shared_blobs(view: &dyn StateReader) -> BTreeMap<BlobId, SharedBlob> {
    let entries =
        rows::<SharedBlob>(view, mixed_records::MIXED_RECORDS_FAMILY, &keys::sharing::BLOB_PREFIX).into_iter();
    entries.map(|(key, shared)| (keys::blobs::parse_id(&key).expect("stored keys can be parsed"), shared)).collect()
}

fn bucket_owner(view: &dyn StateReader, bucket: BucketId) -> Option<AccountId> {
    keys::buckets::state(bucket).get(view).expect("in-memory read").map(|state| state.owner)
}

/// Returns the blobs that an account stores more than once, grouped by origin (the id under which a blob was
/// encrypted). Such duplicates appear if a transfer copies a shared blob once for each object that references it.
pub fn duplicate_blobs(view: &dyn StateReader, account: AccountId) -> BTreeMap<BlobId, BTreeSet<BlobId>> {
    let mut blobs_by_origin = BTreeMap::<BlobId, BTreeSet<BlobId>>::new();
    for (bucket, Object { layout, encryption, .. }) in all_versions(view) {
        let Some(encryption) = encryption.filter(|_| bucket_owner(view, bucket) == Some(account)) else { continue };
        // Skip inline bodies that have no shared-blob row. The cell cannot look those up by origin, so a transfer may
        // legitimately store a second copy.
        if matches!(layout, Layout::Inline(blob) if keys::sharing::shared_blob(blob).get(view).expect("in-memory read").is_none())
        {
            continue;
        }
        for (blob, _) in ref_counts::blob_refs(&layout) {
            blobs_by_origin.entry(encryption.origin_blob_id(blob)).or_default().insert(blob);
        }
    }

    blobs_by_origin.retain(|_, blobs| blobs.len() > 1);
    blobs_by_origin
}

/// Panics unless the rows of [`keys::sharing`] agree with the versions and parts.
pub(super) fn check_consistency(view: &dyn StateReader, referrers: &[BlobReferrer]) {
    let shared = shared_blobs(view);
    let mut owners = BTreeMap::new();
    let mut recounted_refs = BTreeMap::<BlobId, BTreeMap<BucketId, u64>>::new();
    for BlobReferrer { bucket, len, layout, manifest } in referrers {
        if let (Layout::Segments(segments), Some(manifest)) = (layout, manifest.as_deref()) {
            assert!(manifest::is_valid(segments, Some(manifest), *len), "{manifest:?} of {segments:?}");
        }

        // A deleted bucket's state row is removed before its other rows, so fall back to the account in its savings
        // row.
        let savings = keys::sharing::bucket_savings(*bucket).get(view).expect("in-memory read");
        owners.extend(
            bucket_owner(view, *bucket).or(savings.map(|savings| savings.account)).map(|owner| (*bucket, owner)),
        );
        for (blob, _) in ref_counts::blob_refs(layout) {
            *recounted_refs.entry(blob).or_default().entry(*bucket).or_default() += 1;
        }
    }

    for (blob, SharedBlob { account, ref_counts_by_bucket: ref_counts, .. }) in &shared {
        assert_eq!(*ref_counts, recounted_refs.remove(blob).unwrap_or_default(), "wrong reference counts for {blob:?}");
        for bucket in ref_counts.keys() {
            assert_eq!(*owners.entry(*bucket).or_insert(*account), *account, "the account of {blob:?}");
        }
        let exists = keys::blobs::row(*blob).get(view).expect("in-memory read").is_some()
            || view.get(inline::FAMILY, &inline::key(*blob)).expect("in-memory read").is_some();
        assert!(exists, "{blob:?} was deleted, but still has a shared-blob row");
    }

    for (blob, ref_counts) in recounted_refs {
        let buckets = ref_counts.keys().filter(|bucket| bucket_owner(view, **bucket).is_some()).count();
        assert!(buckets <= 1, "{blob:?} is in {ref_counts:?}, but has no row as a shared blob");
    }

    for prefix in [keys::sharing::ORIGIN_PREFIX, keys::sharing::FINGERPRINT_PREFIX] {
        for (key, blob) in rows::<BlobId>(view, mixed_records::MIXED_RECORDS_FAMILY, &prefix) {
            let is_same_account = shared
                .get(&blob)
                .is_some_and(|shared_blob| key.starts_with(&shared_blob.account.value().to_be_bytes()));
            assert!(
                is_same_account,
                "row {prefix:x?} {key:x?} refers to {blob:?}, which is not a shared blob of its account"
            );
        }
    }

    let referrers_with_owner: Vec<_> =
        referrers.iter().filter_map(|referrer| Some((*owners.get(&referrer.bucket)?, referrer))).collect();
    compare_savings(view, (&referrers_with_owner, &shared), keys::sharing::BUCKET_SAVINGS_PREFIX, |_, bucket| bucket.0);

    let saved_bytes =
        compare_savings(view, (&referrers_with_owner, &shared), keys::sharing::ACCOUNT_SAVINGS_PREFIX, |account, _| {
            account.value()
        });

    let cell_state = keys::meta::cell_state().get(view).expect("in-memory read").unwrap_or_default();
    assert_eq!(cell_state.blob_sharing.saved_bytes, saved_bytes, "the savings of the cell");
}

/// Compares the savings rows under `prefix` with a recount, and returns the total bytes saved. `row_id` returns the
/// bucket id or account id that is the key of such a row.
fn compare_savings(
    view: &dyn StateReader,
    (referrers, shared_blobs): (&[(AccountId, &BlobReferrer)], &BTreeMap<BlobId, SharedBlob>),
    prefix: [u8; 1],
    row_id: fn(AccountId, BucketId) -> u64,
) -> i64 {
    let mut recounted_savings = BTreeMap::new();
    let mut seen_blobs = BTreeSet::new();
    for &(account, referrer) in referrers {
        let id = row_id(account, referrer.bucket);
        let savings = recounted_savings.entry(id.to_be_bytes().to_vec()).or_insert(DedupSavings {
            account,
            bytes: 0,
            manifest_count: 0,
        });
        savings.bytes += referrer.len.cast_signed();
        savings.manifest_count += u64::from(referrer.manifest.is_some());

        for (blob, segment) in ref_counts::blob_refs(&referrer.layout) {
            // A rewind can make versions share a blob without a shared-blob row. Count its size for each version.
            if seen_blobs.insert((id, blob)) || !shared_blobs.contains_key(&blob) {
                savings.bytes -= segment.map_or(referrer.len, |segment| segment.len).cast_signed();
            }
        }
    }

    recounted_savings.retain(|_, savings| (savings.bytes, savings.manifest_count) != (0, 0));
    assert_eq!(
        BTreeMap::from_iter(rows::<DedupSavings>(view, mixed_records::MIXED_RECORDS_FAMILY, &prefix)),
        recounted_savings,
        "savings {prefix:x?}"
    );

    recounted_savings.values().map(|savings| savings.bytes).sum()
}
