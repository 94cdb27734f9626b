//! Recounts a store from its rows and compares the result with the stored totals.

use super::{account, coding, sharing};
use crate::{
    apply::shares,
    bookkeeping::{AccountTotals, BlobState, BucketState, CellState},
    format::{self, Record},
    keys::{self, versions::Kind},
    record::{BlobId, BucketId, Layout, Object, Part, Usage},
    undo::{Before, OBJECT, UndoLog, UndoSize},
    version::{Marker, VersionId},
};
use bulkhead_model::AccountId;
use bulkhead_replica::{Family, MemoryStore, Reader};
use std::collections::{BTreeMap, BTreeSet};

/// All rows of a family whose keys begin with `prefix`: the rest of the key, and the value.
pub(super) fn rows<T: Record>(store: &dyn Reader, family: Family, prefix: &[u8]) -> Vec<(Vec<u8>, T)> {
    let mut cursor = store.cursor(family);
    cursor.seek(prefix).expect("memory");
    let mut rows = Vec::new();
    while let Some((rest, value)) = keys::within(&*cursor, prefix) {
        rows.push((rest.to_vec(), format::decode(value).expect("its own bytes")));
        cursor.advance().expect("memory");
    }
    rows
}

/// The bucket id at the front of a key.
pub(super) fn bucket_of(key: &[u8]) -> BucketId {
    BucketId(u64::from_be_bytes(*key.first_chunk().expect("a bucket id")))
}

/// Panics unless bucket, account and cell usage equal a recount, and all [`references`] are counted correctly.
pub fn audit(store: &MemoryStore) {
    let cell = keys::meta::cell().get(store).expect("memory").unwrap_or_default();
    let mut counted: BTreeMap<BucketId, (Usage, u64)> = BTreeMap::new();
    let current = rows::<Object>(store, keys::objects::FAMILY, &[]).into_iter();
    let current = current.map(|(key, object)| (bucket_of(&key), object.len));
    for (bucket, bytes) in current.chain(old_versions(store)) {
        let (usage, _) = counted.entry(bucket).or_default();
        usage.bytes += bytes;
        usage.objects += 1;
    }
    for (key, part) in rows::<Part>(store, keys::parts::FAMILY, &[]) {
        counted.entry(bucket_of(&key)).or_default().0.bytes += part.len;
    }
    for (key, _) in rows::<crate::record::Upload>(store, keys::uploads::FAMILY, &[]) {
        counted.entry(bucket_of(&key)).or_default().1 += 1;
    }
    compare_usage(store, &cell, &counted);
    references(store);
}

/// Panics unless every blob has as many references as it counts, garbage has none, and holders and savings equal a recount. Holds after every command.
pub fn references(store: &dyn Reader) {
    let cell = keys::meta::cell().get(store).expect("memory").unwrap_or_default();
    let holders = sharing::holders(store);
    let layouts: Vec<_> = holders.iter().map(|holder| holder.layout.clone()).collect();
    let (inline, blobs) = compare_shares(store, &cell, &layouts);
    sharing::compare(store, &holders);
    coding::compare(store);
    let bodies: BTreeSet<_> = rows_raw(store, keys::inline::FAMILY);
    assert_eq!(bodies, inline, "inline bodies and the objects that name them");
    if let Some(counted) = keys::meta::inline_usage().get(store).expect("memory") {
        let size = |key: &Vec<u8>| store.get(keys::inline::FAMILY, key).expect("memory").map_or(0, |body| body.len());
        let bytes = bodies.iter().map(size).sum::<usize>() as u64;
        assert_eq!(counted, Usage { bytes, objects: bodies.len() as u64 }, "the count of inline bodies");
    }
    let mut owned = BTreeSet::new();
    let mut released = BTreeSet::new();
    for (key, state) in rows::<BlobState>(store, keys::blobs::FAMILY, &[]) {
        match state {
            BlobState::Named { .. } => owned.insert(key),
            BlobState::Released { at } => released.insert([&at.0.to_be_bytes()[..], &key].concat()),
        };
    }
    assert_eq!(owned, blobs, "blob rows and the segments that name them");
    assert_eq!(released, rows_raw(store, keys::garbage::FAMILY), "released blobs and the garbage of their segments");
}

/// The bucket and size of each version that is not current, including delete markers. Panics unless each key without a current object has a
/// marker as its newest version, and its `null` version is where the index says.
fn old_versions(store: &MemoryStore) -> Vec<(BucketId, u64)> {
    let mut cursor = store.cursor(keys::versions::FAMILY);
    cursor.seek(&[]).expect("memory");
    let mut found = Vec::new();
    let mut before = None;
    let mut null = None;
    while let Some((bytes, value)) = cursor.entry() {
        let (key, kind) = keys::versions::parse(bytes).expect("a key of the family");
        let bucket = bucket_of(bytes);
        let is_newest = before.as_ref() != Some(&(bucket, key.clone()));
        let (id, layout, len, is_null) = match kind {
            Kind::Null => {
                assert_eq!(null, None, "a null version is missing");
                null = Some(format::decode::<VersionId>(value).expect("its own bytes"));
                cursor.advance().expect("memory");
                continue;
            }
            Kind::Object(id) => {
                let object: Object = format::decode(value).expect("its own bytes");
                assert_eq!(object.version().id, id);
                (id, Some(object.layout.clone()), object.len, object.version().is_null)
            }
            Kind::Marker(id) => (id, None, 0, format::decode::<Marker>(value).expect("its own bytes").is_null),
        };
        if is_null {
            assert_eq!(null.take(), Some(id), "{key:?} has a null version that is not where the index says");
        }
        let has_current = keys::objects::row(bucket, &key).get(store).expect("memory").is_some();
        assert!(!is_newest || has_current || layout.is_none(), "{key:?} has versions, and none is current");
        found.push((bucket, len));
        before = Some((bucket, key));
        cursor.advance().expect("memory");
    }
    assert_eq!(null, None, "a null version is missing");
    found
}

fn compare_usage(store: &MemoryStore, cell: &CellState, counted: &BTreeMap<BucketId, (Usage, u64)>) {
    let mut accounts: BTreeMap<AccountId, AccountTotals> = BTreeMap::new();
    let states = rows::<BucketState>(store, keys::buckets::FAMILY, &[3]);
    for (key, state) in &states {
        let (usage, uploads) = counted.get(&bucket_of(key)).copied().unwrap_or_default();
        assert_eq!((state.usage, state.uploads), (usage, uploads), "bucket {}", state.name);
        let totals = accounts.entry(state.owner).or_default();
        totals.usage.bytes += usage.bytes;
        totals.usage.objects += usage.objects;
        totals.buckets += 1;
        totals.uploads += uploads;
    }
    let mut whole = Usage::default();
    for n in [1, 2] {
        let expected = accounts.get(&account(n)).copied().unwrap_or_default();
        let found = keys::accounts::totals(account(n)).get(store).expect("memory").unwrap_or_default();
        assert_eq!(AccountTotals { keys: 0, ..found }, expected, "account {n}");
        whole.bytes += expected.usage.bytes;
        whole.objects += expected.usage.objects;
    }
    assert_eq!((cell.usage, cell.buckets), (whole, states.len() as u64), "the cell");
}

/// Compares the shares of blobs and the sizes of undo logs with the references of rows and records. Returns the keys of all inline bodies and other blobs.
fn compare_shares(store: &dyn Reader, cell: &CellState, of_rows: &[Layout]) -> (BTreeSet<Vec<u8>>, BTreeSet<Vec<u8>>) {
    let mut references = BTreeMap::<(BlobId, bool), (u64, u64)>::new();
    for (blob, segment) in of_rows.iter().flat_map(shares::blobs) {
        references.entry((blob, segment.is_none())).or_default().0 += 1;
    }
    let mut whole = UndoSize::default();
    let logs = rows::<UndoLog>(store, keys::replays::FAMILY, &keys::undo::LOGS).into_iter();
    let logged = logs.map(|(key, _)| keys::undo::account(&key).expect("its own key"));
    for account in logged.chain([account(1), account(2)]).collect::<BTreeSet<_>>() {
        let times = rows::<()>(store, keys::replays::FAMILY, &keys::undo::times(account));
        let mut size = UndoSize::default();
        for (rest, ()) in times {
            let (_, kind, row) = keys::undo::of_time(account, &rest).expect("its own key");
            let Before(before) = row.get(store).expect("memory").expect("each time has its record");
            size.records += 1;
            let Some(object) = before.filter(|_| kind == OBJECT) else { continue };
            let Object { layout, len, .. } = format::decode(&object).expect("its own bytes");
            for (blob, segment) in shares::blobs(&layout) {
                let known = references.entry((blob, segment.is_none())).or_default();
                size.bytes += if *known == (0, 0) { segment.map_or(len, |segment| segment.len) } else { 0 };
                known.1 += 1;
            }
        }
        assert_eq!(
            rows::<Before>(store, keys::replays::FAMILY, &keys::undo::of_account(account)).len() as u64,
            size.records
        );
        assert_eq!(keys::undo::log(account).get(store).expect("memory").unwrap_or_default().size, size);
        whole = UndoSize { bytes: whole.bytes + size.bytes, records: whole.records + size.records };
    }
    let mut inline = BTreeSet::new();
    let mut blobs = BTreeSet::new();
    let mut shared = 0;
    for ((blob, is_inline), counted) in references {
        let shares = keys::undo::shares(blob).get(store).expect("memory");
        assert_eq!(
            shares.map_or((1, 0), |shares| (shares.rows, shares.records)),
            counted,
            "the references to {blob:?}"
        );
        shared += u64::from(shares.is_some());
        if is_inline {
            inline.insert(keys::inline::key(blob))
        } else {
            blobs.insert(keys::blobs::bytes(blob).to_vec())
        };
    }
    assert_eq!((cell.undo.size, cell.undo.shared), (whole, shared));
    (inline, blobs)
}

fn rows_raw(store: &dyn Reader, family: Family) -> BTreeSet<Vec<u8>> {
    let mut cursor = store.cursor(family);
    cursor.seek(&[]).expect("memory");
    let mut found = BTreeSet::new();
    while let Some((key, _)) = cursor.entry() {
        found.insert(key.to_vec());
        cursor.advance().expect("memory");
    }
    found
}
