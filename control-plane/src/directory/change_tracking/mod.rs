//! Notifies background work of the rows that have changed in this node's directory, so that the work need not rescan
//! tables that grow with the fleet.
//!
//! The notifications are kept only in memory. A change is reported before any proposal or linearizable read that
//! includes it returns, so data read through this module after [`Directory::linearizable_view`] is at least as new as
//! that view.

mod accounts;
#[cfg(test)]
mod tests;

pub use accounts::AccountWatch;

use super::Directory;
use crate::limits::TRACKED_CHANGED_KEYS_MAX;
use bulkhead_raft_store::{StateColumnFamily, StateObserver, StateReader, StoreError};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
};

/// The [`ChangeTracker`]s and [`AccountWatch`]es of one directory.
#[derive(Default)]
pub(super) struct ChangeListeners {
    tables: Mutex<Vec<Weak<TrackedTable>>>,
    accounts: Mutex<accounts::AccountWatchers>,
}

struct TrackedTable {
    family: StateColumnFamily,
    prefix: &'static str,
    /// The keys that were written since the [`ChangeTracker`] last collected them. `None` if every row must be read
    /// again.
    changed_keys: Mutex<Option<BTreeSet<Vec<u8>>>>,
}

impl ChangeListeners {
    fn tables(&self) -> Vec<Arc<TrackedTable>> {
        let mut tables = self.tables.lock();
        tables.retain(|table| table.strong_count() > 0);
        tables.iter().filter_map(Weak::upgrade).collect()
    }
}

impl StateObserver for ChangeListeners {
    fn on_rows_written(&self, rows: &mut dyn Iterator<Item = (StateColumnFamily, &[u8], Option<&[u8]>)>) {
        let rows: Vec<_> = rows.collect();
        for table in self.tables() {
            let mut changed_keys = table.changed_keys.lock();
            let Some(keys) = changed_keys.as_mut() else { continue };
            let matching_rows = rows
                .iter()
                .filter(|(family, key, _)| *family == table.family && key.starts_with(table.prefix.as_bytes()));
            keys.extend(matching_rows.map(|(_, key, _)| key.to_vec()));
            changed_keys.take_if(|keys| keys.len() > TRACKED_CHANGED_KEYS_MAX);
        }

        self.accounts.lock().on_rows_written(&rows);
    }

    fn on_state_replaced(&self) {
        for table in self.tables() {
            *table.changed_keys.lock() = None;
        }
        self.accounts.lock().on_state_replaced();
    }
}

/// A change to a table, as reported by [`ChangeTracker::visit_changes`].
#[derive(Debug, PartialEq, Eq)]
pub enum TableChange<'a> {
    /// The receiver must discard all rows. Every row of the table is reported next.
    Reset,
    /// One row. The key excludes the table's prefix. The value is `None` if the row does not exist.
    Row { key: &'a [u8], value: Option<&'a [u8]> },
}

/// Tracks changes to a table, which consists of the rows of one column family whose keys start with a prefix. Always
/// pass the same [`Directory`] to its methods.
pub struct ChangeTracker {
    table: Arc<TrackedTable>,
    is_registered: bool,
}

impl ChangeTracker {
    pub fn new(family: StateColumnFamily, prefix: &'static str) -> Self {
        Self { table: Arc::new(TrackedTable { family, prefix, changed_keys: Mutex::new(None) }), is_registered: false }
    }

    /// Returns whether a row was written since the last call of this method or of [`ChangeTracker::visit_changes`]. The
    /// first call returns true. Read the table after this call, not before.
    pub fn take_has_changed(&mut self, directory: &Directory) -> bool {
        self.take_changed_keys(directory).is_none_or(|keys| !keys.is_empty())
    }

    /// Makes the next call of [`ChangeTracker::visit_changes`] report the whole table.
    pub fn reset(&mut self) {
        *self.table.changed_keys.lock() = None;
    }

    /// Reports the rows that were written since the last call. Reports the whole table on the first call, after an
    /// error, after a Raft checkpoint was installed, and when more than [`TRACKED_CHANGED_KEYS_MAX`] rows have changed.
    pub fn visit_changes(
        &mut self,
        directory: &Directory,
        mut visit: impl FnMut(TableChange<'_>) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        // Take the changed keys first and the view second. In the other order, a key could be taken whose change is not
        // in the view, and that change would be lost.
        let outcome = match self.take_changed_keys(directory) {
            Some(keys) if keys.is_empty() => Ok(()),
            Some(keys) => self.table.read_rows(&directory.local_view(), &keys, &mut visit),
            None => self.table.read_all(&directory.local_view(), &mut visit),
        };
        outcome.inspect_err(|_| self.reset())
    }

    fn take_changed_keys(&mut self, directory: &Directory) -> Option<BTreeSet<Vec<u8>>> {
        if !std::mem::replace(&mut self.is_registered, true) {
            directory.listeners.tables.lock().push(Arc::downgrade(&self.table));
        }
        self.table.changed_keys.lock().replace(BTreeSet::new())
    }
}

type Visitor<'a> = &'a mut dyn FnMut(TableChange<'_>) -> Result<(), StoreError>;

impl TrackedTable {
    fn read_rows(
        &self,
        view: &dyn StateReader,
        keys: &BTreeSet<Vec<u8>>,
        visit: Visitor<'_>,
    ) -> Result<(), StoreError> {
        for key in keys {
            let value = view.get(self.family, key)?;
            visit(TableChange::Row { key: key.split_at(self.prefix.len()).1, value: value.as_deref() })?;
        }
        Ok(())
    }

    fn read_all(&self, view: &dyn StateReader, visit: Visitor<'_>) -> Result<(), StoreError> {
        visit(TableChange::Reset)?;
        let mut cursor = view.cursor(self.family);
        cursor.seek(self.prefix.as_bytes())?;
        while let Some((key, value)) = cursor.entry()
            && let Some(key) = key.strip_prefix(self.prefix.as_bytes())
        {
            visit(TableChange::Row { key, value: Some(value) })?;
            cursor.advance()?;
        }

        Ok(())
    }
}

type ParseFn<T> = fn(&[u8]) -> Result<T, StoreError>;

/// The decoded rows of a table, in memory.
pub struct CachedTable<K, V> {
    tracker: ChangeTracker,
    parse_key: ParseFn<K>,
    parse_value: ParseFn<Option<V>>,
    rows: Arc<BTreeMap<K, V>>,
}

impl<K: Ord + Clone, V: Clone> CachedTable<K, V> {
    /// Rows for which `parse_value` returns `None` are omitted.
    pub fn new(tracker: ChangeTracker, parse_key: ParseFn<K>, parse_value: ParseFn<Option<V>>) -> Self {
        Self { tracker, parse_key, parse_value, rows: Arc::default() }
    }

    /// Returns the current rows. If rows have changed while a caller still holds an earlier result, the map is copied.
    pub fn get(&mut self, directory: &Directory) -> Result<Arc<BTreeMap<K, V>>, StoreError> {
        self.tracker.visit_changes(directory, |change| {
            match change {
                TableChange::Reset => self.rows = Arc::default(),
                TableChange::Row { key, value } => {
                    let key = (self.parse_key)(key)?;
                    let rows = Arc::make_mut(&mut self.rows);
                    match value.map(self.parse_value).transpose()?.flatten() {
                        Some(value) => rows.insert(key, value),
                        None => rows.remove(&key),
                    };
                }
            }

            Ok(())
        })?;

        Ok(Arc::clone(&self.rows))
    }
}

/// A map from each item `K` to a time `T`, such as a deadline or the time of its last backup, ordered by that time.
pub struct TimeOrderedMap<K, T> {
    times: BTreeMap<K, T>,
    order: BTreeSet<(T, K)>,
}

impl<K, T> Default for TimeOrderedMap<K, T> {
    fn default() -> Self {
        Self { times: BTreeMap::new(), order: BTreeSet::new() }
    }
}

impl<K: Ord + Clone, T: Ord + Copy> TimeOrderedMap<K, T> {
    /// Sets the time of an item, or removes the item.
    pub fn set(&mut self, item: K, due_at: Option<T>) {
        if let Some(old_due_at) = self.times.remove(&item) {
            self.order.remove(&(old_due_at, item.clone()));
        }
        if let Some(due_at) = due_at {
            self.times.insert(item.clone(), due_at);
            self.order.insert((due_at, item));
        }
    }

    /// The items that are due at `now`, earliest first.
    pub fn due_items(&self, now: T) -> impl Iterator<Item = &K> {
        self.order.iter().take_while(move |(due_at, _)| *due_at <= now).map(|(_, item)| item)
    }
}
