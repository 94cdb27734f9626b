//! Overlays the stored state with the pending changes of the batch that is being applied.
//!
//! Each command of a batch sees the changes of the earlier commands; the database sees the batch as one write.

use super::View;
use crate::machine::{Cursor, Mutation, StateColumnFamily, StateReader, StoreError};
use bytes::Bytes;
use std::{
    collections::{BTreeMap, btree_map::Range},
    iter::Peekable,
    ops::Bound,
};

/// The new value of each key, or `None` if the key was deleted.
type Changes = BTreeMap<Vec<u8>, Option<Bytes>>;

type DeletedRange = (StateColumnFamily, std::ops::Range<Vec<u8>>);

/// Pending changes on top of a base reader. An overlay is used for one batch.
pub(crate) struct Overlay<'a> {
    base: &'a dyn StateReader,
    changes_by_family: BTreeMap<u8, (StateColumnFamily, Changes)>,
    /// Deleted key ranges. They hide entries of the base, but not the entries in `changes_by_family`, which are newer.
    deleted_ranges: Vec<DeletedRange>,
    empty_changes: Changes,
}

impl<'a> Overlay<'a> {
    /// An overlay without changes.
    pub fn new(base: &'a dyn StateReader) -> Self {
        Self { base, changes_by_family: BTreeMap::new(), deleted_ranges: Vec::new(), empty_changes: Changes::new() }
    }

    /// Adds changes, in order.
    pub fn add(&mut self, mutations: Vec<Mutation>) {
        for mutation in mutations {
            let (family, key, value) = match mutation {
                Mutation::Put { family, key, value } => (family, key, Some(Bytes::from(value))),
                Mutation::Delete { family, key } => (family, key, None),
                Mutation::DeleteRange { family, keys } => {
                    if let Some((_, changes)) = self.changes_by_family.get_mut(&family.index) {
                        changes.retain(|key, _| !keys.contains(key));
                    }
                    self.deleted_ranges.push((family, keys));
                    continue;
                }
            };

            let (_, changes) = self.changes_by_family.entry(family.index).or_insert_with(|| (family, Changes::new()));
            changes.insert(key, value);
        }
    }

    /// Returns the ranges that must be deleted before [`Self::changed_rows`] are written.
    pub fn deleted_ranges(&self) -> &[DeletedRange] {
        &self.deleted_ranges
    }

    /// Each changed key once, with its last value or `None` if it is deleted. Sorted by family and key.
    pub fn changed_rows(&self) -> impl Iterator<Item = (StateColumnFamily, &[u8], Option<&[u8]>)> {
        self.changes_by_family.values().flat_map(|(family, changes)| {
            changes.iter().map(|(key, value)| (*family, key.as_slice(), value.as_deref()))
        })
    }

    fn merged_cursor<'c>(&'c self, family: StateColumnFamily, base: Box<dyn Cursor + 'c>) -> Box<dyn Cursor + 'c> {
        let changes = self.changes(family);
        let deleted_ranges = &self.deleted_ranges[..];
        Box::new(MergedCursor {
            base,
            family,
            deleted_ranges,
            changes,
            remaining_changes: None,
            source: EntrySource::Exhausted,
        })
    }

    fn changes(&self, family: StateColumnFamily) -> &Changes {
        self.changes_by_family.get(&family.index).map_or(&self.empty_changes, |(_, changes)| changes)
    }
}

impl StateReader for Overlay<'_> {
    fn get(&self, family: StateColumnFamily, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        match self.changes(family).get(key) {
            Some(change) => Ok(change.clone()),
            None if deleted_range_end(&self.deleted_ranges, family, key).is_some() => Ok(None),
            None => self.base.get(family, key),
        }
    }

    fn cursor(&self, family: StateColumnFamily) -> Box<dyn Cursor + '_> {
        self.merged_cursor(family, self.base.cursor(family))
    }

    fn cursor_with_upper_bound(&self, family: StateColumnFamily, end: &[u8]) -> Box<dyn Cursor + '_> {
        self.merged_cursor(family, self.base.cursor_with_upper_bound(family, end))
    }
}

/// A view of the stored state with in-memory changes on top. The changes are never written to the database.
pub(crate) struct OwnedOverlay {
    base: View,
    changes_by_family: BTreeMap<u8, (StateColumnFamily, Changes)>,
    deleted_ranges: Vec<DeletedRange>,
    empty_changes: Changes,
}

impl OwnedOverlay {
    /// Runs `add_changes` on an empty overlay over `base`, and keeps the resulting changes.
    pub fn build(
        base: View,
        add_changes: impl FnOnce(&mut Overlay<'_>) -> Result<(), StoreError>,
    ) -> Result<Self, StoreError> {
        let mut overlay = Overlay::new(&base);
        add_changes(&mut overlay)?;

        let Overlay { changes_by_family, deleted_ranges, empty_changes, .. } = overlay;
        Ok(Self { base, changes_by_family, deleted_ranges, empty_changes })
    }

    fn changes(&self, family: StateColumnFamily) -> &Changes {
        self.changes_by_family.get(&family.index).map_or(&self.empty_changes, |(_, changes)| changes)
    }
}

impl StateReader for OwnedOverlay {
    fn get(&self, family: StateColumnFamily, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        match self.changes(family).get(key) {
            Some(change) => Ok(change.clone()),
            None if deleted_range_end(&self.deleted_ranges, family, key).is_some() => Ok(None),
            None => self.base.get(family, key),
        }
    }

    fn cursor(&self, family: StateColumnFamily) -> Box<dyn Cursor + '_> {
        let base = self.base.cursor(family);
        let changes = self.changes(family);
        Box::new(MergedCursor {
            base,
            family,
            deleted_ranges: &self.deleted_ranges,
            changes,
            remaining_changes: None,
            source: EntrySource::Exhausted,
        })
    }
}

/// The end of a deleted range that contains `key`.
fn deleted_range_end<'d>(
    deleted_ranges: &'d [DeletedRange],
    family: StateColumnFamily,
    key: &[u8],
) -> Option<&'d [u8]> {
    let mut ranges = deleted_ranges
        .iter()
        .filter(|(range_family, _)| *range_family == family)
        .map(|(_, keys)| &keys.start[..]..&keys.end[..]);
    ranges.find(|keys| keys.start <= key && key < keys.end).map(|keys| keys.end)
}

/// Whether the cursor's current entry comes from the base or from the changes.
enum EntrySource {
    Exhausted,
    Base,
    Change,
}

struct MergedCursor<'a> {
    base: Box<dyn Cursor + 'a>,
    family: StateColumnFamily,
    deleted_ranges: &'a [DeletedRange],
    changes: &'a Changes,
    remaining_changes: Option<Peekable<Range<'a, Vec<u8>, Option<Bytes>>>>,
    source: EntrySource,
}

impl<'a> MergedCursor<'a> {
    fn peek_change(&mut self) -> Option<(&'a Vec<u8>, &'a Option<Bytes>)> {
        self.remaining_changes.as_mut().and_then(|remaining_changes| remaining_changes.peek().copied())
    }

    fn skip_change(&mut self) {
        if let Some(remaining_changes) = &mut self.remaining_changes {
            remaining_changes.next();
        }
    }

    /// Selects the next entry, from either the base or the changes, whichever has the smaller key. A change hides the
    /// base's entry with the same key.
    fn find_next_entry(&mut self) -> Result<(), StoreError> {
        loop {
            let change = self.peek_change();
            let base_key = self.base.entry().map(|(key, _)| key);
            if let Some(end) = base_key.and_then(|key| deleted_range_end(self.deleted_ranges, self.family, key)) {
                self.base.seek(end)?;
                continue;
            }

            self.source = match (change, base_key) {
                (None, None) => EntrySource::Exhausted,
                (None, Some(_)) => EntrySource::Base,
                (Some((key, _)), Some(base_key)) if base_key < key.as_slice() => EntrySource::Base,
                (Some((key, _)), Some(base_key)) if base_key == key.as_slice() => {
                    self.base.advance()?;
                    continue;
                }
                (Some((_, None)), _) => {
                    self.skip_change();
                    continue;
                }
                (Some((_, Some(_))), _) => EntrySource::Change,
            };

            return Ok(());
        }
    }
}

impl Cursor for MergedCursor<'_> {
    fn seek(&mut self, key: &[u8]) -> Result<(), StoreError> {
        self.base.seek(key)?;
        self.remaining_changes =
            Some(self.changes.range::<[u8], _>((Bound::Included(key), Bound::Unbounded)).peekable());
        self.find_next_entry()
    }

    fn entry(&self) -> Option<(&[u8], &[u8])> {
        match self.source {
            EntrySource::Exhausted => None,
            EntrySource::Base => self.base.entry(),
            EntrySource::Change => {
                // Clone the iterator, because peeking would need `&mut self`. The clone is cheap.
                let (key, value) = self.remaining_changes.clone()?.next()?;
                Some((key, value.as_ref()?))
            }
        }
    }

    fn advance(&mut self) -> Result<(), StoreError> {
        match self.source {
            EntrySource::Exhausted => return Ok(()),
            EntrySource::Base => self.base.advance()?,
            EntrySource::Change => self.skip_change(),
        }
        self.find_next_entry()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemoryStore;
    use proptest::prelude::*;

    const FAMILY: StateColumnFamily =
        StateColumnFamily { index: 0, name: "f", has_large_values: false, is_listed: false };

    fn mutations() -> impl Strategy<Value = Vec<Mutation>> {
        let key = prop::collection::vec(0_u8..4, 0..3);
        let range =
            (key.clone(), key.clone()).prop_map(|(from, to)| Mutation::DeleteRange { family: FAMILY, keys: from..to });
        let single_key = (key, prop::option::of(any::<u8>())).prop_map(|(key, value)| match value {
            Some(value) => Mutation::Put { family: FAMILY, key, value: vec![value] },
            None => Mutation::Delete { family: FAMILY, key },
        });
        prop::collection::vec(prop_oneof![8 => single_key, 1 => range], 0..24)
    }

    fn collect_entries(reader: &dyn StateReader, from: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut cursor = reader.cursor(FAMILY);
        cursor.seek(from).expect("in-memory operations cannot fail");
        let mut entries = Vec::new();
        while let Some((key, value)) = cursor.entry() {
            entries.push((key.to_vec(), value.to_vec()));
            cursor.advance().expect("in-memory operations cannot fail");
        }

        cursor.advance().expect("advancing past the end is allowed");
        assert_eq!(cursor.entry(), None);
        entries
    }

    proptest! {
        #[test]
        fn writing_final_values_equals_writing_every_change(written in mutations(), pending in mutations()) {
            let mut base = MemoryStore::default();
            base.write(written);
            let mut expected = base.clone();
            let mut actual = base.clone();
            expected.write(pending.clone());
            let mut overlay = Overlay::new(&base);
            overlay.add(pending);
            prop_assert!(overlay.changed_rows().is_sorted_by(|(_, key, _), (_, next, _)| key < next));
            let mutation = |(family, key, value): (StateColumnFamily, &[u8], Option<&[u8]>)| match value {
                Some(value) => Mutation::Put { family, key: key.to_vec(), value: value.to_vec() },
                None => Mutation::Delete { family, key: key.to_vec() },
            };
            actual.write(overlay.deleted_ranges().iter().cloned().map(|(family, keys)| Mutation::DeleteRange { family, keys }).collect());
            actual.write(overlay.changed_rows().map(mutation).collect());
            prop_assert_eq!(collect_entries(&actual, b""), collect_entries(&expected, b""));
        }

        #[test]
        fn overlay_reads_match_a_store_with_the_same_writes(
            written in mutations(),
            pending in prop::collection::vec(mutations(), 0..3),
            from in prop::collection::vec(0_u8..4, 0..3),
        ) {
            let mut base = MemoryStore::default();
            base.write(written);
            let mut expected = base.clone();
            let mut overlay = Overlay::new(&base);
            for batch in pending {
                expected.write(batch.clone());
                overlay.add(batch);
                prop_assert_eq!(collect_entries(&overlay, &from), collect_entries(&expected, &from));
                for (key, _) in collect_entries(&expected, b"") {
                    prop_assert_eq!(overlay.get(FAMILY, &key).expect("in-memory read"), expected.get(FAMILY, &key).expect("memory"));
                }
                prop_assert_eq!(overlay.get(FAMILY, &from).expect("in-memory read"), expected.get(FAMILY, &from).expect("memory"));
            }
        }
    }
}
