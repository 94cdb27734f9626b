//! A consistency check for tests: recalculates usage and reference counts from the rows of the index, and compares them
//! with the stored totals.

use super::{account, coding, sharing};
use bulkhead_cell_index::{
    apply::ref_counts,
    bookkeeping::{AccountTotals, BlobState, BucketState, CellState},
    format::{self, Record},
    keys::{self, versions::VersionRowKind},
    record::{BlobId, BucketId, Layout, Object, Part, Usage},
    undo::{OBJECT_KIND, PreviousValue, UndoLog, UndoSize},
    version::{DeleteMarker, VersionId},
};
use bulkhead_model::AccountId;
use bulkhead_raft_store::{MemoryStore, StateColumnFamily, StateReader};
use std::collections::{BTreeMap, BTreeSet};

/// Returns all rows of a family whose keys start with `prefix`, each as the rest of the key and the value.
pub(super) fn rows<T: Record>(store: &dyn StateReader, family: StateColumnFamily, prefix: &[u8]) -> Vec<(Vec<u8>, T)> {
    let mut cursor = store.cursor(family);
    cursor.seek(prefix).expect("in-memory read");
    let mut rows = Vec::new();
    while let Some((rest, value)) = keys::entry_with_prefix(&*cursor, prefix) {
        rows.push((rest.to_vec(), format::decode(value).expect("stored values can be decoded")));
        cursor.advance().expect("in-memory read");
    }
    rows
}

/// The bucket id at the front of a key.
pub(super) fn parse_bucket_id(key: &[u8]) -> BucketId {
    BucketId(u64::from_be_bytes(*key.first_chunk().expect("a bucket id")))
}

/// Panics unless bucket, account and cell usage equal a recount, and [`check_references`] passes.
pub fn assert_consistent(store: &MemoryStore) {
    let cell_state = keys::meta::cell_state().get(store).expect("in-memory read").unwrap_or_default();
    let mut recounted_usage: BTreeMap<BucketId, (Usage, u64)> = BTreeMap::new();
    let current_objects = rows::<Object>(store, keys::objects::FAMILY, &[]).into_iter();
    let current_sizes = current_objects.map(|(key, object)| (parse_bucket_id(&key), object.len));
    for (bucket, bytes) in current_sizes.chain(noncurrent_version_sizes(store)) {
        let (usage, _) = recounted_usage.entry(bucket).or_default();
        usage.bytes += bytes;
        usage.objects += 1;
    }

    for (key, part) in rows::<Part>(store, keys::parts::FAMILY, &[]) {
        recounted_usage.entry(parse_bucket_id(&key)).or_default().0.bytes += part.len;
    }
    for (key, _) in rows::<bulkhead_cell_index::record::Upload>(store, keys::uploads::FAMILY, &[]) {
        recounted_usage.entry(parse_bucket_id(&key)).or_default().1 += 1;
    }

    compare_usage(store, &cell_state, &recounted_usage);
    check_references(store);
}

/// Panics unless every blob's reference count is correct, garbage has no references, and the per-bucket references and
/// savings of shared blobs equal a recount. This must be true after every command.
pub fn check_references(store: &dyn StateReader) {
    let cell_state = keys::meta::cell_state().get(store).expect("in-memory read").unwrap_or_default();
    let referrers = sharing::referrers(store);
    let layouts: Vec<_> = referrers.iter().map(|referrer| referrer.layout.clone()).collect();
    let (inline_keys, blob_keys) = compare_ref_counts(store, &cell_state, &layouts);
    sharing::check_consistency(store, &referrers);
    coding::check_consistency(store);

    let bodies: BTreeSet<_> = raw_keys(store, keys::inline::FAMILY);
    assert_eq!(bodies, inline_keys, "the stored inline bodies must match those that objects reference");
    if let Some(stored_usage) = keys::meta::inline_usage().get(store).expect("in-memory read") {
        let size =
            |key: &Vec<u8>| store.get(keys::inline::FAMILY, key).expect("in-memory read").map_or(0, |body| body.len());
        let bytes = bodies.iter().map(size).sum::<usize>() as u64;
        assert_eq!(
            stored_usage,
            Usage { bytes, objects: bodies.len() as u64 },
            "the stored usage of inline bodies must match a recount"
        );
    }

    let mut referenced_keys = BTreeSet::new();
    let mut released_keys = BTreeSet::new();
    for (key, state) in rows::<BlobState>(store, keys::blobs::FAMILY, &[]) {
        match state {
            BlobState::Referenced { .. } => referenced_keys.insert(key),
            BlobState::Released { at } => released_keys.insert([&at.0.to_be_bytes()[..], &key].concat()),
        };
    }

    assert_eq!(referenced_keys, blob_keys, "the blobs marked as referenced must match those that segments reference");
    assert_eq!(
        released_keys,
        raw_keys(store, keys::garbage::FAMILY),
        "the blobs marked as released must match the garbage rows"
    );
}

/// Returns the bucket and size of each noncurrent version, including delete markers. Panics if a key without a current
/// object does not have a delete marker as its newest version, or if a pointer to a version is missing or
/// wrong.
fn noncurrent_version_sizes(store: &MemoryStore) -> Vec<(BucketId, u64)> {
    let mut cursor = store.cursor(keys::versions::FAMILY);
    cursor.seek(&[]).expect("in-memory read");
    let mut versions = Vec::new();
    let mut previous_key = None;
    let mut pointers = BTreeMap::new();

    while let Some((bytes, value)) = cursor.entry() {
        let (key, kind) = keys::versions::parse_key(bytes).expect("the row key can be parsed");
        let bucket = parse_bucket_id(bytes);
        let is_newest = previous_key.as_ref() != Some(&(bucket, key.clone()));
        let (id, layout, len, name) = match kind {
            VersionRowKind::Pointer => {
                let id = format::decode::<VersionId>(value).expect("stored values can be decoded");
                pointers.insert(bytes.to_vec(), id);
                cursor.advance().expect("in-memory read");
                continue;
            }
            VersionRowKind::Object(id) => {
                let object: Object = format::decode(value).expect("stored values can be decoded");
                assert_eq!(object.version().id, id);
                (id, Some(object.layout.clone()), object.len, object.version().name)
            }
            VersionRowKind::DeleteMarker(id) => {
                (id, None, 0, format::decode::<DeleteMarker>(value).expect("stored values can be decoded").name)
            }
        };

        if let Some(pointer) = keys::versions::pointer(bucket, &key, name) {
            assert_eq!(pointers.remove(&pointer.key), Some(id), "the pointer to {name:?} of {key:?} is wrong");
        }

        let has_current = keys::objects::row(bucket, &key).get(store).expect("in-memory read").is_some();
        assert!(!is_newest || has_current || layout.is_none(), "{key:?} has versions, and none is current");
        versions.push((bucket, len));
        previous_key = Some((bucket, key));
        cursor.advance().expect("in-memory read");
    }

    assert!(pointers.is_empty(), "a pointer has no version");
    versions
}

fn compare_usage(store: &MemoryStore, cell_state: &CellState, recounted_usage: &BTreeMap<BucketId, (Usage, u64)>) {
    let mut accounts: BTreeMap<AccountId, AccountTotals> = BTreeMap::new();
    let states = rows::<BucketState>(store, keys::buckets::FAMILY, &[3]);
    for (key, state) in &states {
        let (usage, uploads) = recounted_usage.get(&parse_bucket_id(key)).copied().unwrap_or_default();
        assert_eq!((state.usage, state.upload_count), (usage, uploads), "bucket {}", state.name);
        let totals = accounts.entry(state.owner).or_default();
        totals.usage.bytes += usage.bytes;
        totals.usage.objects += usage.objects;
        totals.bucket_count += 1;
        totals.upload_count += uploads;
    }

    let mut cell_usage = Usage::default();
    for n in [1, 2] {
        let expected = accounts.get(&account(n)).copied().unwrap_or_default();
        let stored = keys::accounts::totals(account(n)).get(store).expect("in-memory read").unwrap_or_default();
        assert_eq!(AccountTotals { access_key_count: 0, ..stored }, expected, "account {n}");
        cell_usage.bytes += expected.usage.bytes;
        cell_usage.objects += expected.usage.objects;
    }

    assert_eq!(
        (cell_state.usage, cell_state.bucket_count),
        (cell_usage, states.len() as u64),
        "the cell's totals must match the sum over its accounts"
    );
}

/// Compares the reference counts of blobs and the sizes of undo logs with a recount of the rows and undo records.
/// Returns the row keys of the referenced inline bodies, and those of the other referenced blobs.
fn compare_ref_counts(
    store: &dyn StateReader,
    cell_state: &CellState,
    row_layouts: &[Layout],
) -> (BTreeSet<Vec<u8>>, BTreeSet<Vec<u8>>) {
    let mut references = BTreeMap::<(BlobId, bool), (u64, u64)>::new();
    for (blob, segment) in row_layouts.iter().flat_map(ref_counts::blob_refs) {
        references.entry((blob, segment.is_none())).or_default().0 += 1;
    }

    let mut total_undo_size = UndoSize::default();
    let undo_logs =
        rows::<UndoLog>(store, keys::mixed_records::MIXED_RECORDS_FAMILY, &keys::undo::LOG_PREFIX).into_iter();
    let accounts_with_logs =
        undo_logs.map(|(key, _)| keys::undo::parse_account(&key).expect("stored keys can be parsed"));
    for account in accounts_with_logs.chain([account(1), account(2)]).collect::<BTreeSet<_>>() {
        let time_index_rows =
            rows::<()>(store, keys::mixed_records::MIXED_RECORDS_FAMILY, &keys::undo::time_prefix(account));
        let mut size = UndoSize::default();
        for (rest, ()) in time_index_rows {
            let (_, kind, row) = keys::undo::record_for_time_key(account, &rest).expect("stored keys can be parsed");
            let PreviousValue(previous_value) =
                row.get(store).expect("in-memory read").expect("each time has its record");
            size.records += 1;

            let Some(object) = previous_value.filter(|_| kind == OBJECT_KIND) else { continue };
            let Object { layout, len, .. } = format::decode(&object).expect("stored values can be decoded");
            for (blob, segment) in ref_counts::blob_refs(&layout) {
                let counts = references.entry((blob, segment.is_none())).or_default();
                size.bytes += if *counts == (0, 0) { segment.map_or(len, |segment| segment.len) } else { 0 };
                counts.1 += 1;
            }
        }

        assert_eq!(
            rows::<PreviousValue>(
                store,
                keys::mixed_records::MIXED_RECORDS_FAMILY,
                &keys::undo::account_prefix(account)
            )
            .len() as u64,
            size.records
        );

        assert_eq!(keys::undo::log(account).get(store).expect("in-memory read").unwrap_or_default().size, size);
        total_undo_size =
            UndoSize { bytes: total_undo_size.bytes + size.bytes, records: total_undo_size.records + size.records };
    }

    let mut inline_keys = BTreeSet::new();
    let mut blob_keys = BTreeSet::new();
    let mut ref_count_rows = 0;
    for ((blob, is_inline), expected_counts) in references {
        let blob_ref_counts = keys::undo::ref_counts(blob).get(store).expect("in-memory read");
        assert_eq!(
            blob_ref_counts.map_or((1, 0), |blob_ref_counts| (blob_ref_counts.live_refs, blob_ref_counts.undo_refs)),
            expected_counts,
            "the references to {blob:?}"
        );

        ref_count_rows += u64::from(blob_ref_counts.is_some());
        if is_inline {
            inline_keys.insert(keys::inline::key(blob))
        } else {
            blob_keys.insert(keys::blobs::encode_id(blob).to_vec())
        };
    }

    assert_eq!((cell_state.undo_logs.size, cell_state.undo_logs.ref_count_rows), (total_undo_size, ref_count_rows));
    (inline_keys, blob_keys)
}

fn raw_keys(store: &dyn StateReader, family: StateColumnFamily) -> BTreeSet<Vec<u8>> {
    let mut cursor = store.cursor(family);
    cursor.seek(&[]).expect("in-memory read");
    let mut raw_keys = BTreeSet::new();
    while let Some((key, _)) = cursor.entry() {
        raw_keys.insert(key.to_vec());
        cursor.advance().expect("in-memory read");
    }
    raw_keys
}
