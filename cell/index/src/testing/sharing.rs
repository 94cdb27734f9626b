//! Recounts the holders of shared blobs and the savings of buckets and accounts.

use super::audit::{bucket_of, rows};
use crate::{
    apply::shares,
    copy, format,
    keys::{self, inline, objects, parts, replays, versions},
    manifest::{self, Manifest},
    record::{BlobId, BucketId, Layout, Object, Part},
    sharing::{Savings, SharedBlob},
};
use bulkhead_model::AccountId;
use bulkhead_replica::Reader;
use std::collections::{BTreeMap, BTreeSet};

/// A version or part.
pub(super) struct Holder {
    bucket: BucketId,
    len: u64,
    pub layout: Layout,
    manifest: Option<Box<Manifest>>,
}

fn all_versions(view: &dyn Reader) -> Vec<(BucketId, Object)> {
    let mut found = Vec::new();
    for family in [objects::FAMILY, versions::FAMILY] {
        let mut cursor = view.cursor(family);
        cursor.seek(&[]).expect("memory");
        while let Some((key, value)) = cursor.entry() {
            if copy::is_object(family, key).expect("a key of the family") {
                found.push((bucket_of(key), format::decode(value).expect("its own bytes")));
            }
            cursor.advance().expect("memory");
        }
    }
    found
}

pub(super) fn holders(view: &dyn Reader) -> Vec<Holder> {
    let mut found = Vec::new();
    for (bucket, Object { len, layout, manifest, .. }) in all_versions(view) {
        found.push(Holder { bucket, len, layout, manifest });
    }
    for (key, Part { len, segments, manifest, .. }) in rows::<Part>(view, parts::FAMILY, &[]) {
        found.push(Holder { bucket: bucket_of(&key), len, layout: Layout::Segments(segments), manifest });
    }
    found
}

pub fn shared_blobs(view: &dyn Reader) -> BTreeMap<BlobId, SharedBlob> {
    let all = rows::<SharedBlob>(view, replays::FAMILY, &keys::sharing::BLOBS).into_iter();
    all.map(|(key, shared)| (keys::blobs::blob(&key).expect("its own key"), shared)).collect()
}

fn owner(view: &dyn Reader, bucket: BucketId) -> Option<AccountId> {
    keys::buckets::state(bucket).get(view).expect("memory").map(|state| state.owner)
}

/// The origins that an account's versions reference under several ids. A transfer that loses the sharing produces such duplicates.
pub fn duplicates(view: &dyn Reader, account: AccountId) -> BTreeMap<BlobId, BTreeSet<BlobId>> {
    let mut found = BTreeMap::<BlobId, BTreeSet<BlobId>>::new();
    for (bucket, Object { layout, encryption, .. }) in all_versions(view) {
        let Some(encryption) = encryption.filter(|_| owner(view, bucket) == Some(account)) else { continue };
        // The cell that wrote an inline body cannot find it by its origin, unless it has copied the body itself.
        if matches!(layout, Layout::Inline(blob) if keys::sharing::blob(blob).get(view).expect("memory").is_none()) {
            continue;
        }
        for (blob, _) in shares::blobs(&layout) {
            found.entry(encryption.origin(blob)).or_default().insert(blob);
        }
    }
    found.retain(|_, blobs| blobs.len() > 1);
    found
}

/// Panics unless the rows of [`keys::sharing`] agree with the versions and parts.
pub(super) fn compare(view: &dyn Reader, holders: &[Holder]) {
    let shared = shared_blobs(view);
    let mut owners = BTreeMap::new();
    let mut counted = BTreeMap::<BlobId, BTreeMap<BucketId, u64>>::new();
    for Holder { bucket, len, layout, manifest } in holders {
        if let (Layout::Segments(segments), Some(manifest)) = (layout, manifest.as_deref()) {
            assert!(manifest::is_valid(segments, Some(manifest), *len), "{manifest:?} of {segments:?}");
        }
        // The rows of a deleted bucket outlive its state.
        let savings = keys::sharing::bucket_savings(*bucket).get(view).expect("memory");
        owners.extend(owner(view, *bucket).or(savings.map(|savings| savings.account)).map(|owner| (*bucket, owner)));
        for (blob, _) in shares::blobs(layout) {
            *counted.entry(blob).or_default().entry(*bucket).or_default() += 1;
        }
    }
    for (blob, SharedBlob { account, holders, .. }) in &shared {
        assert_eq!(*holders, counted.remove(blob).unwrap_or_default(), "the holders of {blob:?}");
        for bucket in holders.keys() {
            assert_eq!(*owners.entry(*bucket).or_insert(*account), *account, "the account of {blob:?}");
        }
        let exists = keys::blobs::row(*blob).get(view).expect("memory").is_some()
            || view.get(inline::FAMILY, &inline::key(*blob)).expect("memory").is_some();
        assert!(exists, "{blob:?} is gone, but still has its row as a shared blob");
    }
    for (blob, holders) in counted {
        let buckets = holders.keys().filter(|bucket| owner(view, **bucket).is_some()).count();
        assert!(buckets <= 1, "{blob:?} is in {holders:?}, but has no row as a shared blob");
    }
    for prefix in [keys::sharing::ORIGINS, keys::sharing::HINTS] {
        for (key, blob) in rows::<BlobId>(view, replays::FAMILY, &prefix) {
            let is_own = shared.get(&blob).is_some_and(|one| key.starts_with(&one.account.value().to_be_bytes()));
            assert!(is_own, "row {prefix:x?} {key:x?} refers to {blob:?}, which is no shared blob of its account");
        }
    }
    let owned: Vec<_> = holders.iter().filter_map(|one| Some((*owners.get(&one.bucket)?, one))).collect();
    compare_savings(view, (&owned, &shared), keys::sharing::BUCKET_SAVINGS, |_, bucket| bucket.0);
    let saved = compare_savings(view, (&owned, &shared), keys::sharing::ACCOUNT_SAVINGS, |account, _| account.value());
    let cell = keys::meta::cell().get(view).expect("memory").unwrap_or_default();
    assert_eq!(cell.sharing.saved, saved, "the savings of the cell");
}

/// Compares the savings under `prefix`, whose keys `id` computes, and returns their sum.
fn compare_savings(
    view: &dyn Reader,
    (holders, shared): (&[(AccountId, &Holder)], &BTreeMap<BlobId, SharedBlob>),
    prefix: [u8; 1],
    id: fn(AccountId, BucketId) -> u64,
) -> i64 {
    let mut counted = BTreeMap::new();
    let mut seen = BTreeSet::new();
    for &(account, holder) in holders {
        let id = id(account, holder.bucket);
        let savings = counted.entry(id.to_be_bytes().to_vec()).or_insert(Savings { account, bytes: 0, manifests: 0 });
        savings.bytes += holder.len.cast_signed();
        savings.manifests += u64::from(holder.manifest.is_some());
        for (blob, segment) in shares::blobs(&holder.layout) {
            // A blob that only a rewind has shared counts once for each version.
            if seen.insert((id, blob)) || !shared.contains_key(&blob) {
                savings.bytes -= segment.map_or(holder.len, |segment| segment.len).cast_signed();
            }
        }
    }
    counted.retain(|_, savings| (savings.bytes, savings.manifests) != (0, 0));
    assert_eq!(BTreeMap::from_iter(rows::<Savings>(view, replays::FAMILY, &prefix)), counted, "savings {prefix:x?}");
    counted.values().map(|savings| savings.bytes).sum()
}
