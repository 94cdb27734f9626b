//! Caches recently read rows, and the absence of rows.
//!
//! Nearly every request and every command reads the same few rows of its account and bucket. RocksDB searches several
//! files for each of them, and its own row cache does not remember that a key is absent.
//!
//! Invariant: every entry is correct for the state that has the cache's sequence number. A reader of any other state
//! neither uses nor changes the cache.

use crate::{
    limits::{CACHED_ROWS_MAX, CACHED_VALUE_BYTES_MAX},
    machine::StateColumnFamily,
};
use bytes::Bytes;
use parking_lot::Mutex;
use std::hash::{BuildHasher as _, RandomState};

/// Each key has one slot, which it shares with other keys.
pub(super) struct RowCache {
    hasher: RandomState,
    state: Mutex<State>,
}

struct State {
    sequence_number: u64,
    slots: Vec<Option<CachedRow>>,
}

#[derive(Clone)]
struct CachedRow {
    family_index: u8,
    key: Box<[u8]>,
    value: Option<Bytes>,
}

/// The slots of the rows that a write changes.
#[derive(Default)]
pub(super) struct ChangedSlots(Vec<usize>);

impl RowCache {
    pub fn new(sequence_number: u64) -> Self {
        let state = State { sequence_number, slots: vec![None; CACHED_ROWS_MAX] };
        Self { hasher: RandomState::new(), state: Mutex::new(state) }
    }

    /// Returns a row of the state with `sequence_number`. `load` must read it from exactly that state.
    pub fn get_or_load<E>(
        &self,
        sequence_number: u64,
        family: StateColumnFamily,
        key: &[u8],
        load: impl FnOnce() -> Result<Option<Bytes>, E>,
    ) -> Result<Option<Bytes>, E> {
        let slot = self.slot(family, key);
        let state = self.state.lock();
        if state.sequence_number == sequence_number
            && let Some(row) = &state.slots[slot]
            && (row.family_index, &*row.key) == (family.index, key)
        {
            return Ok(row.value.clone());
        }
        drop(state);

        let value = load()?;
        if value.as_ref().is_none_or(|value| value.len() <= CACHED_VALUE_BYTES_MAX) {
            let row = CachedRow { family_index: family.index, key: key.into(), value: value.clone() };
            let mut state = self.state.lock();
            if state.sequence_number == sequence_number {
                state.slots[slot] = Some(row);
            }
        }
        Ok(value)
    }

    pub fn record_change(&self, changed: &mut ChangedSlots, family: StateColumnFamily, key: &[u8]) {
        changed.0.push(self.slot(family, key));
    }

    /// Advances the cache to the state that a write has produced. Writes must be reported in order.
    pub fn advance(&self, sequence_number: u64, changed: &ChangedSlots) {
        let mut state = self.state.lock();
        state.sequence_number = sequence_number;
        changed.0.iter().for_each(|slot| state.slots[*slot] = None);
    }

    fn slot(&self, family: StateColumnFamily, key: &[u8]) -> usize {
        self.hasher.hash_one((family.index, key)) as usize % CACHED_ROWS_MAX
    }
}

impl ChangedSlots {
    pub fn add_all(&mut self) {
        self.0.clear();
        self.0.extend(0..CACHED_ROWS_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::convert::Infallible;

    const FAMILY: StateColumnFamily =
        StateColumnFamily { index: 0, name: "f", has_large_values: false, is_listed: false };

    fn read(cache: &RowCache, sequence_number: u64, stored: &'static str) -> Option<Bytes> {
        let Ok(value) = cache.get_or_load(sequence_number, FAMILY, b"k", || Ok::<_, Infallible>(Some(stored.into())));
        value
    }

    #[test]
    fn unchanged_row_is_loaded_once() {
        let cache = RowCache::new(1);
        read(&cache, 1, "first");
        cache.advance(2, &ChangedSlots::default());

        assert_eq!(read(&cache, 2, "loaded again"), Some("first".into()));
    }

    #[test]
    fn row_that_changes_while_it_is_loaded_is_not_cached() {
        let cache = RowCache::new(1);
        let mut changed = ChangedSlots::default();
        cache.record_change(&mut changed, FAMILY, b"k");

        let Ok(_) = cache.get_or_load(1, FAMILY, b"k", || {
            cache.advance(2, &changed);
            Ok::<_, Infallible>(Some("old".into()))
        });

        assert_eq!(read(&cache, 2, "new"), Some("new".into()));
    }
}
