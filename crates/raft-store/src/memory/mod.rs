//! An ordered in-memory store that holds the state in tests and simulations. It implements the same [`StateReader`] as
//! RocksDB.
//!
//! [`MemoryDisk`] holds such a store and a Raft log. It tracks what was synced, and a crash may lose the rest.

mod disk;
mod log;
#[cfg(test)]
mod tests;

pub use disk::{DiskCounters, MemoryDisk};
pub(crate) use log::MemoryLog;

use crate::machine::{Cursor, Mutation, StateColumnFamily, StateReader, StoreError};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, btree_map::Range},
    ops::Bound,
};

type FamilyRows = BTreeMap<Vec<u8>, Bytes>;

/// Column families as maps. A family that was never written is empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryStore {
    families: BTreeMap<u8, FamilyRows>,
    /// The index of a family that simulates corruption: reads of its rows fail with a checksum error.
    damaged_family: Option<u8>,
    /// The family and key of a row that simulates a bad block: every read and every cursor that reaches it fails.
    damaged_row: Option<(u8, Vec<u8>)>,
    #[serde(skip)]
    empty_map: FamilyRows,
}

impl MemoryStore {
    /// Applies mutations in order.
    pub fn write(&mut self, mutations: Vec<Mutation>) {
        for mutation in mutations {
            match mutation {
                Mutation::Put { family, key, value } => {
                    self.families.entry(family.index).or_default().insert(key, value.into());
                }
                Mutation::Delete { family, key } => {
                    self.families.entry(family.index).or_default().remove(&key);
                }
                Mutation::DeleteRange { family, keys } => {
                    self.families.entry(family.index).or_default().retain(|key, _| !keys.contains(key));
                }
            }
        }
    }

    /// The number of entries in a family.
    pub fn len(&self, family: StateColumnFamily) -> usize {
        self.family_rows(family).len()
    }

    /// Whether a family has no entry.
    pub fn is_empty(&self, family: StateColumnFamily) -> bool {
        self.len(family) == 0
    }

    /// Fails if the store is damaged.
    pub(crate) fn verify(&self) -> Result<(), StoreError> {
        self.damaged_family
            .or(self.damaged_row.as_ref().map(|(family, _)| *family))
            .map_or(Ok(()), |family| Err(StoreError::Store(format!("checksum mismatch in family {family}"))))
    }

    fn is_damaged_row(&self, family: StateColumnFamily, key: &[u8]) -> bool {
        self.damaged_row.as_ref().is_some_and(|(index, damaged_key)| *index == family.index && damaged_key == key)
    }

    fn family_rows(&self, family: StateColumnFamily) -> &FamilyRows {
        self.families.get(&family.index).unwrap_or(&self.empty_map)
    }
}

impl StateReader for MemoryStore {
    fn get(&self, family: StateColumnFamily, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let value = self.family_rows(family).get(key).cloned();
        if value.is_some() && (self.damaged_family == Some(family.index) || self.is_damaged_row(family, key)) {
            self.verify()?;
        }
        Ok(value)
    }

    fn cursor(&self, family: StateColumnFamily) -> Box<dyn Cursor + '_> {
        Box::new(MemoryCursor { store: self, family, remaining: None, entry: None })
    }
}

struct MemoryCursor<'a> {
    store: &'a MemoryStore,
    family: StateColumnFamily,
    remaining: Option<Range<'a, Vec<u8>, Bytes>>,
    entry: Option<(&'a Vec<u8>, &'a Bytes)>,
}

impl Cursor for MemoryCursor<'_> {
    fn seek(&mut self, key: &[u8]) -> Result<(), StoreError> {
        let rows = self.store.family_rows(self.family);
        self.remaining = Some(rows.range::<[u8], _>((Bound::Included(key), Bound::Unbounded)));
        self.advance()
    }

    fn entry(&self) -> Option<(&[u8], &[u8])> {
        self.entry.map(|(key, value)| (key.as_slice(), value.as_ref()))
    }

    fn advance(&mut self) -> Result<(), StoreError> {
        self.entry = self.remaining.as_mut().and_then(Iterator::next);
        if self.entry.take_if(|(key, _)| self.store.is_damaged_row(self.family, key)).is_some() {
            self.remaining = None;
            self.store.verify()?;
        }
        Ok(())
    }
}
