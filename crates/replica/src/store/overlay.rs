//! The state with the changes of the commands that a batch has run so far, before they are written.
//!
//! Commands of a batch see what earlier commands did; the database sees the batch as one write.

use super::View;
use crate::{
    limits::{APPLY_CACHED_ROWS_MAX, APPLY_CACHED_VALUE_BYTES_MAX},
    machine::{Cursor, Family, Mutation, Reader, StoreError},
};
use bytes::Bytes;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, btree_map::Range},
    iter::Peekable,
    ops::Bound,
};

/// Per key its new value, or `None` when it was deleted.
type Changes = BTreeMap<Vec<u8>, Option<Bytes>>;

type DeletedRange = (Family, std::ops::Range<Vec<u8>>);

/// Changes on top of a base. Lives for one batch.
pub(crate) struct Overlay<'a> {
    base: &'a dyn Reader,
    families: BTreeMap<u8, (Family, Changes)>,
    /// Hide entries of the base, but not those in `families`, which are newer.
    deleted: Vec<DeletedRange>,
    nothing: Changes,
    /// Rows of the base, which does not change during a batch. Most commands read the same account and bucket.
    cached: Mutex<BTreeMap<u8, Changes>>,
}

impl<'a> Overlay<'a> {
    /// An overlay without changes.
    pub fn new(base: &'a dyn Reader) -> Self {
        Self { base, families: BTreeMap::new(), deleted: Vec::new(), nothing: Changes::new(), cached: Mutex::default() }
    }

    /// Adds changes, in order.
    pub fn add(&mut self, mutations: Vec<Mutation>) {
        for mutation in mutations {
            let (family, key, value) = match mutation {
                Mutation::Put { family, key, value } => (family, key, Some(Bytes::from(value))),
                Mutation::Delete { family, key } => (family, key, None),
                Mutation::DeleteRange { family, keys } => {
                    if let Some((_, changes)) = self.families.get_mut(&family.index) {
                        changes.retain(|key, _| !keys.contains(key));
                    }
                    self.deleted.push((family, keys));
                    continue;
                }
            };
            let (_, changes) = self.families.entry(family.index).or_insert_with(|| (family, Changes::new()));
            changes.insert(key, value);
        }
    }

    /// These must be deleted before [`Self::rows`] are written.
    pub fn deleted_ranges(&self) -> &[DeletedRange] {
        &self.deleted
    }

    /// Each changed key once, with its last value or `None` if it is deleted. Sorted by family and key.
    pub fn rows(&self) -> impl Iterator<Item = (Family, &[u8], Option<&[u8]>)> {
        self.families.values().flat_map(|(family, changes)| {
            changes.iter().map(|(key, value)| (*family, key.as_slice(), value.as_deref()))
        })
    }

    fn merged<'c>(&'c self, family: Family, base: Box<dyn Cursor + 'c>) -> Box<dyn Cursor + 'c> {
        let changes = self.changes(family);
        let deleted = &self.deleted[..];
        Box::new(Merged { base, family, deleted, changes, ahead: None, on: On::Nothing })
    }

    fn read_base(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let mut cached = self.cached.lock();
        let rows = cached.entry(family.index).or_default();
        if let Some(value) = rows.get(key) {
            return Ok(value.clone());
        }
        let value = self.base.get(family, key)?;
        if rows.len() < APPLY_CACHED_ROWS_MAX && value.as_ref().map_or(0, Bytes::len) <= APPLY_CACHED_VALUE_BYTES_MAX {
            rows.insert(key.to_vec(), value.clone());
        }
        Ok(value)
    }

    fn changes(&self, family: Family) -> &Changes {
        self.families.get(&family.index).map_or(&self.nothing, |(_, changes)| changes)
    }
}

impl Reader for Overlay<'_> {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        match self.changes(family).get(key) {
            Some(change) => Ok(change.clone()),
            None if end_of_deletion(&self.deleted, family, key).is_some() => Ok(None),
            None => self.read_base(family, key),
        }
    }

    fn cursor(&self, family: Family) -> Box<dyn Cursor + '_> {
        self.merged(family, self.base.cursor(family))
    }

    fn cursor_before(&self, family: Family, end: &[u8]) -> Box<dyn Cursor + '_> {
        self.merged(family, self.base.cursor_before(family, end))
    }
}

/// A view with changes that are never written.
pub(crate) struct OwnedOverlay {
    base: View,
    families: BTreeMap<u8, (Family, Changes)>,
    deleted: Vec<DeletedRange>,
    nothing: Changes,
}

impl OwnedOverlay {
    /// Keeps the changes that `change` makes on top of `base`.
    pub fn build(
        base: View,
        change: impl FnOnce(&mut Overlay<'_>) -> Result<(), StoreError>,
    ) -> Result<Self, StoreError> {
        let mut overlay = Overlay::new(&base);
        change(&mut overlay)?;

        let Overlay { families, deleted, nothing, .. } = overlay;
        Ok(Self { base, families, deleted, nothing })
    }

    fn changes(&self, family: Family) -> &Changes {
        self.families.get(&family.index).map_or(&self.nothing, |(_, changes)| changes)
    }
}

impl Reader for OwnedOverlay {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        match self.changes(family).get(key) {
            Some(change) => Ok(change.clone()),
            None if end_of_deletion(&self.deleted, family, key).is_some() => Ok(None),
            None => self.base.get(family, key),
        }
    }

    fn cursor(&self, family: Family) -> Box<dyn Cursor + '_> {
        let base = self.base.cursor(family);
        let changes = self.changes(family);
        Box::new(Merged { base, family, deleted: &self.deleted, changes, ahead: None, on: On::Nothing })
    }
}

/// The end of a deleted range that contains `key`.
fn end_of_deletion<'d>(deleted: &'d [DeletedRange], family: Family, key: &[u8]) -> Option<&'d [u8]> {
    let mut ranges = deleted.iter().filter(|(of, _)| *of == family).map(|(_, keys)| &keys.start[..]..&keys.end[..]);
    ranges.find(|keys| keys.start <= key && key < keys.end).map(|keys| keys.end)
}

/// Which side has the current entry.
enum On {
    Nothing,
    Base,
    Change,
}

struct Merged<'a> {
    base: Box<dyn Cursor + 'a>,
    family: Family,
    deleted: &'a [DeletedRange],
    changes: &'a Changes,
    ahead: Option<Peekable<Range<'a, Vec<u8>, Option<Bytes>>>>,
    on: On,
}

impl<'a> Merged<'a> {
    fn change(&mut self) -> Option<(&'a Vec<u8>, &'a Option<Bytes>)> {
        self.ahead.as_mut().and_then(|ahead| ahead.peek().copied())
    }

    fn pass_change(&mut self) {
        if let Some(ahead) = &mut self.ahead {
            ahead.next();
        }
    }

    /// Finds the next entry from the positions of both sides. A change hides the base's entry with the same key.
    fn settle(&mut self) -> Result<(), StoreError> {
        loop {
            let change = self.change();
            let base = self.base.entry().map(|(key, _)| key);
            if let Some(end) = base.and_then(|key| end_of_deletion(self.deleted, self.family, key)) {
                self.base.seek(end)?;
                continue;
            }
            self.on = match (change, base) {
                (None, None) => On::Nothing,
                (None, Some(_)) => On::Base,
                (Some((key, _)), Some(base)) if base < key.as_slice() => On::Base,
                (Some((key, _)), Some(base)) if base == key.as_slice() => {
                    self.base.advance()?;
                    continue;
                }
                (Some((_, None)), _) => {
                    self.pass_change();
                    continue;
                }
                (Some((_, Some(_))), _) => On::Change,
            };
            return Ok(());
        }
    }
}

impl Cursor for Merged<'_> {
    fn seek(&mut self, key: &[u8]) -> Result<(), StoreError> {
        self.base.seek(key)?;
        self.ahead = Some(self.changes.range::<[u8], _>((Bound::Included(key), Bound::Unbounded)).peekable());
        self.settle()
    }

    fn entry(&self) -> Option<(&[u8], &[u8])> {
        match self.on {
            On::Nothing => None,
            On::Base => self.base.entry(),
            On::Change => {
                // Peeking needs `&mut`; a clone of the range is two pointers.
                let (key, value) = self.ahead.clone()?.next()?;
                Some((key, value.as_ref()?))
            }
        }
    }

    fn advance(&mut self) -> Result<(), StoreError> {
        match self.on {
            On::Nothing => return Ok(()),
            On::Base => self.base.advance()?,
            On::Change => self.pass_change(),
        }
        self.settle()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemoryStore;
    use proptest::prelude::*;

    const FAMILY: Family = Family { index: 0, name: "f", large_values: false };

    fn mutations() -> impl Strategy<Value = Vec<Mutation>> {
        let key = prop::collection::vec(0_u8..4, 0..3);
        let range =
            (key.clone(), key.clone()).prop_map(|(from, to)| Mutation::DeleteRange { family: FAMILY, keys: from..to });
        let one = (key, prop::option::of(any::<u8>())).prop_map(|(key, value)| match value {
            Some(value) => Mutation::Put { family: FAMILY, key, value: vec![value] },
            None => Mutation::Delete { family: FAMILY, key },
        });
        prop::collection::vec(prop_oneof![8 => one, 1 => range], 0..24)
    }

    fn walk(reader: &dyn Reader, from: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut cursor = reader.cursor(FAMILY);
        cursor.seek(from).expect("memory");
        let mut found = Vec::new();
        while let Some((key, value)) = cursor.entry() {
            found.push((key.to_vec(), value.to_vec()));
            cursor.advance().expect("memory");
        }
        cursor.advance().expect("past the end");
        assert_eq!(cursor.entry(), None);
        found
    }

    proptest! {
        #[test]
        fn writing_each_key_once_gives_the_state_of_writing_every_change(written in mutations(), pending in mutations()) {
            let mut base = MemoryStore::default();
            base.write(written);
            let mut expected = base.clone();
            let mut found = base.clone();
            expected.write(pending.clone());
            let mut overlay = Overlay::new(&base);
            overlay.add(pending);
            prop_assert!(overlay.rows().is_sorted_by(|(_, key, _), (_, next, _)| key < next));
            let mutation = |(family, key, value): (Family, &[u8], Option<&[u8]>)| match value {
                Some(value) => Mutation::Put { family, key: key.to_vec(), value: value.to_vec() },
                None => Mutation::Delete { family, key: key.to_vec() },
            };
            found.write(overlay.deleted_ranges().iter().cloned().map(|(family, keys)| Mutation::DeleteRange { family, keys }).collect());
            found.write(overlay.rows().map(mutation).collect());
            prop_assert_eq!(walk(&found, b""), walk(&expected, b""));
        }

        #[test]
        fn an_overlay_reads_like_a_store_that_was_written(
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
                prop_assert_eq!(walk(&overlay, &from), walk(&expected, &from));
                for (key, _) in walk(&expected, b"") {
                    prop_assert_eq!(overlay.get(FAMILY, &key).expect("memory"), expected.get(FAMILY, &key).expect("memory"));
                }
                prop_assert_eq!(overlay.get(FAMILY, &from).expect("memory"), expected.get(FAMILY, &from).expect("memory"));
            }
        }
    }
}
