//! Tells background work which rows of this node's directory have changed, so that its cost does not grow with the size of the fleet.
//!
//! Nothing is stored. A change is reported before its proposer or a linearizable read continues, so whatever is read here after
//! [`Directory::view`] is at least as new as that view.

mod accounts;
#[cfg(test)]
mod tests;

pub use accounts::AccountWatch;

use super::Directory;
use crate::limits::TRACKED_KEYS_MAX;
use bulkhead_replica::{Family, Observer, Reader, StoreError};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
};

/// The trackers and watches of one directory.
#[derive(Default)]
pub(super) struct Listeners {
    tables: Mutex<Vec<Weak<Table>>>,
    accounts: Mutex<accounts::Watched>,
}

struct Table {
    family: Family,
    prefix: &'static str,
    /// `None` when every row must be read again.
    changed: Mutex<Option<BTreeSet<Vec<u8>>>>,
}

impl Listeners {
    fn tables(&self) -> Vec<Arc<Table>> {
        let mut tables = self.tables.lock();
        tables.retain(|table| table.strong_count() > 0);
        tables.iter().filter_map(Weak::upgrade).collect()
    }
}

impl Observer for Listeners {
    fn written(&self, rows: &mut dyn Iterator<Item = (Family, &[u8], Option<&[u8]>)>) {
        let rows: Vec<_> = rows.collect();
        for table in self.tables() {
            let mut changed = table.changed.lock();
            let Some(keys) = changed.as_mut() else { continue };
            let own = rows
                .iter()
                .filter(|(family, key, _)| *family == table.family && key.starts_with(table.prefix.as_bytes()));
            keys.extend(own.map(|(_, key, _)| key.to_vec()));
            changed.take_if(|keys| keys.len() > TRACKED_KEYS_MAX);
        }
        self.accounts.lock().written(&rows);
    }

    fn replaced(&self) {
        for table in self.tables() {
            *table.changed.lock() = None;
        }
        self.accounts.lock().replaced();
    }
}

/// A change to a table, as reported by [`Tracker::update`].
#[derive(Debug, PartialEq, Eq)]
pub enum Change<'a> {
    /// Forget all rows. Every row of the table follows.
    Reset,
    /// The key lacks the table's prefix. The value is `None` if the row does not exist.
    Row { key: &'a [u8], value: Option<&'a [u8]> },
}

/// Follows a table: the rows of one family whose keys begin with a prefix. Always use it with the same directory.
pub struct Tracker {
    table: Arc<Table>,
    is_listening: bool,
}

impl Tracker {
    pub fn new(family: Family, prefix: &'static str) -> Self {
        Self { table: Arc::new(Table { family, prefix, changed: Mutex::new(None) }), is_listening: false }
    }

    /// Whether a row was written since the last call of this method or of [`Tracker::update`]. True at first. Read the table afterwards.
    pub fn take_changed(&mut self, directory: &Directory) -> bool {
        self.take(directory).is_none_or(|keys| !keys.is_empty())
    }

    /// Makes the next call report the whole table.
    pub fn reset(&mut self) {
        *self.table.changed.lock() = None;
    }

    /// Reports the rows that were written since the last call. Reports the whole table at first, after an error, after a checkpoint was
    /// installed, and when more than [`TRACKED_KEYS_MAX`] rows have changed.
    pub fn update(
        &mut self,
        directory: &Directory,
        mut see: impl FnMut(Change<'_>) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        // The view must be taken after the keys, or it could lack one of their changes.
        let outcome = match self.take(directory) {
            Some(keys) if keys.is_empty() => Ok(()),
            Some(keys) => self.table.read_rows(&directory.local_view(), &keys, &mut see),
            None => self.table.read_all(&directory.local_view(), &mut see),
        };
        outcome.inspect_err(|_| self.reset())
    }

    fn take(&mut self, directory: &Directory) -> Option<BTreeSet<Vec<u8>>> {
        if !std::mem::replace(&mut self.is_listening, true) {
            directory.listeners.tables.lock().push(Arc::downgrade(&self.table));
        }
        self.table.changed.lock().replace(BTreeSet::new())
    }
}

type See<'a> = &'a mut dyn FnMut(Change<'_>) -> Result<(), StoreError>;

impl Table {
    fn read_rows(&self, view: &dyn Reader, keys: &BTreeSet<Vec<u8>>, see: See<'_>) -> Result<(), StoreError> {
        for key in keys {
            let value = view.get(self.family, key)?;
            see(Change::Row { key: key.split_at(self.prefix.len()).1, value: value.as_deref() })?;
        }
        Ok(())
    }

    fn read_all(&self, view: &dyn Reader, see: See<'_>) -> Result<(), StoreError> {
        see(Change::Reset)?;
        let mut cursor = view.cursor(self.family);
        cursor.seek(self.prefix.as_bytes())?;
        while let Some((key, value)) = cursor.entry()
            && let Some(key) = key.strip_prefix(self.prefix.as_bytes())
        {
            see(Change::Row { key, value: Some(value) })?;
            cursor.advance()?;
        }
        Ok(())
    }
}

type Parse<T> = fn(&[u8]) -> Result<T, StoreError>;

/// The decoded rows of a table, in memory.
pub struct Cached<K, V> {
    tracker: Tracker,
    key: Parse<K>,
    value: Parse<Option<V>>,
    rows: Arc<BTreeMap<K, V>>,
}

impl<K: Ord + Clone, V: Clone> Cached<K, V> {
    /// Rows for which `value` returns `None` are left out.
    pub fn new(tracker: Tracker, key: Parse<K>, value: Parse<Option<V>>) -> Self {
        Self { tracker, key, value, rows: Arc::default() }
    }

    /// The current rows. A change copies the map if an earlier result is still in use.
    pub fn get(&mut self, directory: &Directory) -> Result<Arc<BTreeMap<K, V>>, StoreError> {
        self.tracker.update(directory, |change| {
            match change {
                Change::Reset => self.rows = Arc::default(),
                Change::Row { key, value } => {
                    let key = (self.key)(key)?;
                    let rows = Arc::make_mut(&mut self.rows);
                    match value.map(self.value).transpose()?.flatten() {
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

/// Items ordered by the time `T` at which each is due.
pub struct Schedule<K, T> {
    times: BTreeMap<K, T>,
    order: BTreeSet<(T, K)>,
}

impl<K, T> Default for Schedule<K, T> {
    fn default() -> Self {
        Self { times: BTreeMap::new(), order: BTreeSet::new() }
    }
}

impl<K: Ord + Clone, T: Ord + Copy> Schedule<K, T> {
    /// Sets the time of an item, or removes the item.
    pub fn set(&mut self, item: K, due: Option<T>) {
        if let Some(before) = self.times.remove(&item) {
            self.order.remove(&(before, item.clone()));
        }
        if let Some(due) = due {
            self.times.insert(item.clone(), due);
            self.order.insert((due, item));
        }
    }

    /// The items that are due at `now`, earliest first.
    pub fn due(&self, now: T) -> impl Iterator<Item = &K> {
        self.order.iter().take_while(move |(due, _)| *due <= now).map(|(_, item)| item)
    }
}
