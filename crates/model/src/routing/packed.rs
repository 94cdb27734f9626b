//! A copy-on-write map for millions of small entries. The entries are packed into shards, which copies of the map share
//! until they are modified.
//!
//! The routing table is copied for every published change, so a copy must be cheap: it shares all shards, and a change
//! rewrites only the shards it touches. Entries are packed without pointers and sorted by key. A hash table with one
//! byte and one offset per slot finds them in constant time.
//!
//! The shard of a key is part of a stored format ([`super::binary`]) and is the same in every process. The hash table
//! is not stored. It uses a random per-process seed to resist hash flooding, because tenants choose the keys.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

use super::entry::{self, Entry, LookupKey, MalformedTable, PackedKey, PackedValue};
use schemars::JsonSchema;
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{MapAccess, Visitor},
    ser::SerializeMap as _,
};
use sha2::{Digest as _, Sha256};
use std::{
    borrow::Borrow,
    collections::{BTreeMap, hash_map::RandomState},
    fmt,
    hash::BuildHasher as _,
    marker::PhantomData,
    sync::{Arc, OnceLock},
};

/// The number of shards (hash partitions, unrelated to erasure coding) in a map. With five million entries, a shard is
/// about 40 KB, which is cheap to rewrite for one change.
pub const SHARD_COUNT: usize = 4096;

/// The new value of an entry; `None` removes it.
type Edit = Option<Vec<u8>>;

/// A map from `K` to `V`. Copies share the shards that neither has changed.
pub struct PackedMap<K, V> {
    shards: Arc<Vec<Option<Arc<Shard>>>>,
    len: usize,
    hasher: RandomState,
    marker: PhantomData<fn(K) -> V>,
}

impl<K, V> PackedMap<K, V> {
    /// The number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Bytes of memory, including those shared with copies.
    pub fn memory_bytes(&self) -> usize {
        let shard_bytes = self.shards.iter().flatten().map(|shard| shard.memory_bytes()).sum::<usize>();
        shard_bytes + self.shards.len() * size_of::<Option<Arc<Shard>>>()
    }

    fn set_shard(&mut self, index: usize, shard: Option<Arc<Shard>>) {
        let slot = &mut Arc::make_mut(&mut self.shards)[index];
        self.len -= slot.as_ref().map_or(0, |shard| shard.len);
        self.len += shard.as_ref().map_or(0, |shard| shard.len);
        *slot = shard;
    }

    /// Returns the SHA-256 of the shards' digests. Each shard caches its digest, so only new shards are hashed.
    pub(super) fn digest(&self) -> [u8; 32] {
        let mut digest = Sha256::new();
        for shard in self.shards.iter().flatten() {
            digest.update(shard.digest.get_or_init(|| Sha256::digest(&shard.bytes).into()));
        }
        digest.finalize().into()
    }

    /// The packed entries of a shard; `None` when it is empty.
    pub(super) fn shard(&self, index: usize) -> Option<&[u8]> {
        self.shards.get(index)?.as_ref().map(|shard| &*shard.bytes)
    }
}

impl<K: PackedKey, V: PackedValue> PackedMap<K, V> {
    /// The value of `key`.
    pub fn get<Q: LookupKey + ?Sized>(&self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        key.with_bytes(|bytes| V::unpack(self.find(bytes)?))
    }

    pub fn contains_key<Q: LookupKey + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        key.with_bytes(|bytes| self.find(bytes).is_some())
    }

    /// Sets one entry. To set many entries, use [`PackedMap::apply_edits`] or `collect`.
    pub fn insert(&mut self, key: K, value: V) {
        let mut edits = Edits::default();
        edits.put(&key, &value);
        self.apply_edits(edits);
    }

    pub fn remove<Q: LookupKey + ?Sized>(&mut self, key: &Q)
    where
        K: Borrow<Q>,
    {
        let mut edits = Edits::default();
        edits.remove(key);
        self.apply_edits(edits);
    }

    /// Applies edits. Rewrites each shard that is touched.
    pub fn apply_edits(&mut self, edits: Edits) {
        for (index, edits) in edits.shards {
            let old = self.shard(index).unwrap_or_default();
            let new = entry::merge(old, &edits);
            let new = (!new.is_empty()).then(|| Arc::new(self.build_shard(new)));
            self.set_shard(index, new);
        }
    }

    /// Adds a shard from its stored bytes, or shares the shard of `previous` if it is identical.
    pub(super) fn load_shard(&mut self, index: usize, bytes: &[u8], previous: &Self) -> Result<(), MalformedTable> {
        if index >= SHARD_COUNT || self.shard(index).is_some() || bytes.is_empty() {
            return Err(MalformedTable("a shard is numbered wrongly, repeated or empty"));
        }

        let identical_shard =
            previous.shards.get(index).and_then(Option::as_ref).filter(|shard| &*shard.bytes == bytes);
        let shard = match identical_shard {
            Some(shard) => Arc::clone(shard),
            None => {
                entry::validate_shard::<K, V>(bytes, index)?;
                Arc::new(self.build_shard(bytes.to_vec()))
            }
        };

        self.set_shard(index, Some(shard));
        Ok(())
    }

    /// Returns an empty map that can share shards with this one, because both use the same hash seed.
    pub(super) fn empty_with_same_hasher(&self) -> Self {
        Self { hasher: self.hasher.clone(), ..Self::default() }
    }

    /// All entries, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = (K, V)> + '_ {
        let entries = self.shards.iter().flatten().flat_map(|shard| entry::entries(&shard.bytes));
        entries.filter_map(|entry| Some((K::unpack(entry.key)?, V::unpack(entry.value)?)))
    }

    fn find(&self, key: &[u8]) -> Option<&[u8]> {
        let shard = self.shards[entry::shard_index(key)].as_ref()?;
        shard.find(key, self.hasher.hash_one(key))
    }

    fn build_shard(&self, bytes: Vec<u8>) -> Shard {
        Shard::new(bytes, |key| self.hasher.hash_one(key))
    }
}

/// A batch of changes, grouped by shard. The last change to a key wins.
#[derive(Debug, Default)]
pub struct Edits {
    shards: BTreeMap<usize, BTreeMap<Vec<u8>, Edit>>,
}

impl Edits {
    pub fn put<K: LookupKey + ?Sized, V: PackedValue>(&mut self, key: &K, value: &V) {
        let mut packed = Vec::new();
        value.pack(&mut packed);
        self.record(key, Some(packed));
    }

    pub fn remove<K: LookupKey + ?Sized>(&mut self, key: &K) {
        self.record(key, None);
    }

    fn record<K: LookupKey + ?Sized>(&mut self, key: &K, edit: Edit) {
        key.with_bytes(|key| {
            self.shards.entry(entry::shard_index(key)).or_default().insert(key.to_vec(), edit);
        });
    }
}

/// Packed entries and their hash table.
struct Shard {
    bytes: Box<[u8]>,
    /// For each hash table slot: 0 if it is empty, and otherwise the lower seven bits of the key's hash, with the top
    /// bit set.
    tags: Box<[u8]>,
    /// For each slot in use: the offset of its entry.
    offsets: Box<[u32]>,
    len: usize,
    digest: OnceLock<[u8; 32]>,
}

impl Shard {
    fn new(bytes: Vec<u8>, hash: impl Fn(&[u8]) -> u64) -> Self {
        let len = entry::entries(&bytes).count();
        // A third of the slots stay empty.
        let slots = len + len / 2 + 1;
        let mut tags = vec![0; slots].into_boxed_slice();
        let mut offsets = vec![0; slots].into_boxed_slice();

        for entry in entry::entries(&bytes) {
            let (mut slot, tag) = slot_and_tag(hash(entry.key), slots);
            while tags[slot] != 0 {
                slot = (slot + 1) % slots;
            }
            (tags[slot], offsets[slot]) = (tag, entry.offset);
        }

        Self { bytes: bytes.into_boxed_slice(), tags, offsets, len, digest: OnceLock::new() }
    }

    fn find(&self, key: &[u8], hash: u64) -> Option<&[u8]> {
        let (mut slot, tag) = slot_and_tag(hash, self.tags.len());
        loop {
            match self.tags[slot] {
                0 => return None,
                slot_tag if slot_tag == tag => {
                    let Entry { key: entry_key, value, .. } = entry::read_at(&self.bytes, self.offsets[slot])?;
                    if entry_key == key {
                        return Some(value);
                    }
                }
                _ => {}
            }

            slot = (slot + 1) % self.tags.len();
        }
    }

    fn memory_bytes(&self) -> usize {
        self.bytes.len() + self.tags.len() + self.offsets.len() * size_of::<u32>() + size_of::<Self>()
    }
}

/// Returns the first slot to probe and the tag for a hash.
fn slot_and_tag(hash: u64, slots: usize) -> (usize, u8) {
    let slot = (u128::from(hash) * slots as u128) >> 64;
    (usize::try_from(slot).unwrap_or(0), (hash & 0x7f) as u8 | 0x80)
}

impl<K, V> Default for PackedMap<K, V> {
    fn default() -> Self {
        Self { shards: Arc::new(vec![None; SHARD_COUNT]), len: 0, hasher: RandomState::new(), marker: PhantomData }
    }
}

impl<K, V> Clone for PackedMap<K, V> {
    fn clone(&self) -> Self {
        Self { shards: Arc::clone(&self.shards), len: self.len, hasher: self.hasher.clone(), marker: PhantomData }
    }
}

impl<K, V> PartialEq for PackedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        let shards_equal = |(a, b): (&Option<Arc<Shard>>, &Option<Arc<Shard>>)| match (a, b) {
            (Some(a), Some(b)) => Arc::ptr_eq(a, b) || a.bytes == b.bytes,
            (None, None) => true,
            (Some(_), None) | (None, Some(_)) => false,
        };
        self.len == other.len && self.shards.iter().zip(other.shards.iter()).all(shards_equal)
    }
}

impl<K, V> Eq for PackedMap<K, V> {}

impl<K, V> fmt::Debug for PackedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} entries", self.len)
    }
}

impl<K: PackedKey, V: PackedValue> FromIterator<(K, V)> for PackedMap<K, V> {
    /// If a key occurs more than once, the last entry wins.
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut unsorted_shards = vec![Vec::new(); SHARD_COUNT];
        let mut packed_value = Vec::new();
        for (key, value) in entries {
            packed_value.clear();
            value.pack(&mut packed_value);
            key.with_bytes(|key| entry::write(&mut unsorted_shards[entry::shard_index(key)], key, &packed_value));
        }

        let mut packed = Self::default();
        for (index, bytes) in unsorted_shards.into_iter().enumerate().filter(|(_, bytes)| !bytes.is_empty()) {
            let shard = packed.build_shard(entry::sort_and_deduplicate(&bytes));
            packed.set_shard(index, Some(Arc::new(shard)));
        }
        packed
    }
}

impl<K: PackedKey + Serialize, V: PackedValue + Serialize> Serialize for PackedMap<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(self.len))?;
        for (key, value) in self.iter() {
            map.serialize_entry(&key, &value)?;
        }
        map.end()
    }
}

/// In JSON, an object with a member for each key.
impl<K, V: JsonSchema> JsonSchema for PackedMap<K, V> {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        format!("MapTo{}", V::schema_name()).into()
    }

    fn json_schema(generator: &mut schemars::SchemaGenerator) -> schemars::Schema {
        schemars::json_schema!({ "type": "object", "additionalProperties": generator.subschema_for::<V>() })
    }
}

impl<'de, K: PackedKey + Deserialize<'de>, V: PackedValue + Deserialize<'de>> Deserialize<'de> for PackedMap<K, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct MapVisitor<K, V>(PhantomData<(K, V)>);

        impl<'de, K: PackedKey + Deserialize<'de>, V: PackedValue + Deserialize<'de>> Visitor<'de> for MapVisitor<K, V> {
            type Value = PackedMap<K, V>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a map")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let mut first_error = None;
                let entries = std::iter::from_fn(|| match map.next_entry().transpose()? {
                    Ok(entry) => Some(entry),
                    Err(error) => {
                        first_error = Some(error);
                        None
                    }
                });

                let packed = entries.collect();
                first_error.map_or(Ok(packed), Err)
            }
        }

        deserializer.deserialize_map(MapVisitor(PhantomData))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::AccountId;
    use std::collections::HashMap;

    type BucketMap = PackedMap<String, AccountId>;

    fn account(n: u64) -> AccountId {
        AccountId::new(AccountId::FIRST + n).expect("in range")
    }

    fn to_hash_map(buckets: &BucketMap) -> HashMap<String, AccountId> {
        buckets.iter().collect()
    }

    #[test]
    fn packed_map_behaves_like_hash_map() {
        let mut buckets = BucketMap::default();
        let mut expected = HashMap::new();
        // Use few names and many steps, so that entries are overwritten and removed. The pseudo-random sequence is
        // deterministic.
        let mut rng_state = 1_u64;

        for n in 0..4_000 {
            rng_state = rng_state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let name = format!("bucket-{}", (rng_state >> 33) % 400);
            if rng_state >> 62 == 0 {
                buckets.remove(name.as_str());
                expected.remove(&name);
            } else {
                buckets.insert(name.clone(), account(n));
                expected.insert(name, account(n));
            }
        }

        assert!(expected.len() > 100);
        assert_eq!((buckets.len(), to_hash_map(&buckets)), (expected.len(), expected.clone()));
        for n in 0..400 {
            let name = format!("bucket-{n}");
            assert_eq!(buckets.get(name.as_str()), expected.get(&name).copied());
        }

        let collected: BucketMap = expected.into_iter().collect();
        assert_eq!(buckets, collected);
    }

    #[test]
    fn clone_shares_all_unmodified_shards() {
        let before: BucketMap = (0..20_000).map(|n| (format!("bucket-{n}"), account(n))).collect();
        let mut after = before.clone();
        after.insert("bucket-7".into(), account(1));

        let pairs = before.shards.iter().zip(after.shards.iter());
        let is_shared = |(a, b): &(&Option<Arc<Shard>>, &Option<Arc<Shard>>)| match (a, b) {
            (Some(a), Some(b)) => Arc::ptr_eq(a, b),
            (None, None) => true,
            (Some(_), None) | (None, Some(_)) => false,
        };

        assert_eq!(pairs.filter(|pair| !is_shared(pair)).count(), 1);
        assert_eq!((before.get("bucket-7"), after.get("bucket-7")), (Some(account(7)), Some(account(1))));
    }

    #[test]
    fn last_edit_of_a_key_wins() {
        let mut buckets = BucketMap::default();
        let mut edits = Edits::default();
        edits.put("a", &account(1));
        edits.remove("a");
        edits.put("b", &account(1));
        edits.put("b", &account(2));
        buckets.apply_edits(edits);
        assert_eq!((buckets.len(), buckets.get("a"), buckets.get("b")), (1, None, Some(account(2))));

        let from_duplicates: BucketMap =
            [("b".to_owned(), account(1)), ("b".to_owned(), account(2))].into_iter().collect();
        assert_eq!(from_duplicates, buckets);
    }

    #[test]
    fn shards_are_filled_evenly() {
        let buckets: BucketMap = (0..100_000).map(|n| (format!("photos-{n}"), account(n))).collect();
        let max_shard_len = buckets.shards.iter().flatten().map(|shard| shard.len).max();
        assert!(
            max_shard_len.is_some_and(|max_shard_len| max_shard_len < 70),
            "the largest shard has {max_shard_len:?} entries, but the mean is 24"
        );
    }
}
