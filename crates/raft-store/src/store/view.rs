//! An immutable view of the replicated state, which keeps its database open.

use super::{
    Database,
    rocks::{RocksCursor, RocksDatabase, family_handle, read_options_with_upper_bound},
};
use crate::{
    machine::{Cursor, StateColumnFamily, StateReader, StoreError},
    memory::MemoryStore,
};
use bytes::Bytes;
use rocksdb::{ReadOptions, Snapshot};
use std::sync::Arc;

use owned_snapshot::Owned;

/// Defines `Owned`: a RocksDB snapshot (the dependent) together with the database that it borrows from (the owner).
#[expect(clippy::disallowed_methods, clippy::mem_forget, reason = "the macro's own code")]
mod owned_snapshot {
    use super::{Arc, RocksDatabase, Snapshot};

    self_cell::self_cell!(
        pub(super) struct Owned {
            owner: Arc<RocksDatabase>,
            #[covariant]
            dependent: Snapshot,
        }
    );
}

/// The immutable state as of one applied log entry. Creating a view is cheap, but RocksDB cannot reclaim the data that
/// the view can read, so do not keep it for long.
pub struct View(ViewSource);

/// An immutable state that several views can share.
pub type SharedState = Arc<dyn StateReader + Send + Sync>;

enum ViewSource {
    Rocks(Owned),
    Memory(Arc<MemoryStore>),
    Shared(SharedState),
}

impl View {
    pub(super) fn new(database: &Database) -> Self {
        Self(match database {
            Database::Rocks(rocks) => ViewSource::Rocks(Owned::new(Arc::clone(rocks), |rocks| rocks.db().snapshot())),
            Database::Memory(memory) => ViewSource::Memory(memory.snapshot()),
        })
    }
}

impl From<SharedState> for View {
    fn from(state: SharedState) -> Self {
        Self(ViewSource::Shared(state))
    }
}

impl StateReader for View {
    fn get(&self, family: StateColumnFamily, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        match &self.0 {
            ViewSource::Rocks(owned_snapshot) => {
                let rocks = owned_snapshot.borrow_owner();
                let snapshot = owned_snapshot.borrow_dependent();
                rocks.row_cache.get_or_load(snapshot.sequence_number(), family, key, || {
                    let value = snapshot.get_cf(family_handle(rocks.db(), family.name)?, key);
                    Ok(value.map_err(|error| rocks.damage_marker.record_if_damage(error))?.map(Bytes::from))
                })
            }
            ViewSource::Memory(memory) => memory.get(family, key),
            ViewSource::Shared(state) => state.get(family, key),
        }
    }

    fn cursor(&self, family: StateColumnFamily) -> Box<dyn Cursor + '_> {
        self.cursor_with_options(family, ReadOptions::default)
    }

    fn cursor_with_upper_bound(&self, family: StateColumnFamily, end: &[u8]) -> Box<dyn Cursor + '_> {
        self.cursor_with_options(family, || read_options_with_upper_bound(end))
    }
}

impl View {
    fn cursor_with_options(
        &self,
        family: StateColumnFamily,
        options: impl FnOnce() -> ReadOptions,
    ) -> Box<dyn Cursor + '_> {
        match &self.0 {
            ViewSource::Rocks(owned_snapshot) => {
                let snapshot = owned_snapshot.borrow_dependent();
                let iterator = family_handle(owned_snapshot.borrow_owner().db(), family.name)
                    .map(|handle| snapshot.raw_iterator_cf_opt(handle, options()));
                Box::new(RocksCursor { iterator, family, damage_marker: &owned_snapshot.borrow_owner().damage_marker })
            }
            ViewSource::Memory(memory) => memory.cursor(family),
            ViewSource::Shared(state) => state.cursor(family),
        }
    }
}
