//! The state machine that a user of this crate supplies: pure functions over ordered column families.
//!
//! The machine never sees openraft or RocksDB. It reads through a [`StateReader`], returns
//! [`Mutation`]s, and must give the same result on every replica: no clock, no randomness, no I/O.

use crate::{ReadScope, record::FormatError};
use bytes::Bytes;
use std::ops::Range;

/// A column family: a separate ordered map from keys to values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct StateColumnFamily {
    /// The family's position in [`StateMachine::families`].
    pub index: u8,
    pub name: &'static str,
    /// Whether large values are kept in RocksDB blob files instead of SST files.
    pub has_large_values: bool,
    /// Whether tenants list ranges of its keys. The store then removes long runs of deleted keys promptly.
    pub is_listed: bool,
}

/// One change of the state. The mutations of one command are applied atomically.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Mutation {
    Put {
        family: StateColumnFamily,
        key: Vec<u8>,
        value: Vec<u8>,
    },
    Delete {
        family: StateColumnFamily,
        key: Vec<u8>,
    },
    /// Takes constant time, but slows reads until RocksDB has compacted the range. For rare deletions of many rows.
    DeleteRange {
        family: StateColumnFamily,
        keys: Range<Vec<u8>>,
    },
}

/// The state store failed. The node stops, because continuing could make it diverge from the other replicas.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("the state store failed: {0}")]
    Store(String),
    #[error("{subject} does not decode: {reason}")]
    Corrupt { subject: &'static str, reason: String },
}

impl From<FormatError> for StoreError {
    fn from(error: FormatError) -> Self {
        StoreError::Corrupt { subject: error.type_name(), reason: error.to_string() }
    }
}

/// Reads one consistent state.
pub trait StateReader {
    /// Returns the value of a key.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    fn get(&self, family: StateColumnFamily, key: &[u8]) -> Result<Option<Bytes>, StoreError>;

    /// Returns a cursor, which is not positioned on an entry until the first seek.
    fn cursor(&self, family: StateColumnFamily) -> Box<dyn Cursor + '_>;

    /// Returns a cursor that may stop at `end`, to avoid stepping over deleted entries beyond it. It may still return
    /// entries from `end` on, which the caller must ignore.
    fn cursor_with_upper_bound(&self, family: StateColumnFamily, _end: &[u8]) -> Box<dyn Cursor + '_> {
        self.cursor(family)
    }
}

/// Iterates over the entries of one column family in ascending byte order of their keys.
pub trait Cursor {
    /// Moves to the first entry whose key is at or after `key`.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    fn seek(&mut self, key: &[u8]) -> Result<(), StoreError>;

    /// The entry under the cursor; `None` past the end.
    fn entry(&self) -> Option<(&[u8], &[u8])>;

    /// Moves to the next entry.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    fn advance(&mut self) -> Result<(), StoreError>;
}

/// The state machine: decides what each command does.
pub trait StateMachine: Send + Sync + 'static {
    /// All column families, ordered by `index`.
    fn families(&self) -> &'static [StateColumnFamily];

    /// The newest format of commands and stored values that this build reads. It reads all older ones too.
    fn newest_format(&self) -> u8 {
        1
    }

    /// The oldest format in which a group serves requests. A group with an older one only replays its log, until a
    /// majority of its voters can read this one.
    fn floor_format(&self) -> u8 {
        1
    }

    /// Returns whether this build may still be rolled back. If so, an existing Raft group does not raise its format
    /// version, so that the previous build can read everything that is written.
    fn is_on_trial(&self) -> bool {
        false
    }

    /// Returns whether the members of a group with several nodes in an AZ get [slots](crate::Slot).
    fn uses_slots(&self) -> bool {
        false
    }

    /// Returns whether the leader may grant read leases.
    fn uses_read_leases(&self) -> bool {
        false
    }

    /// Returns the only scope whose leased reads the command can affect, or `None` if it can affect any.
    fn write_scope(&self, _command: &[u8]) -> Option<ReadScope> {
        None
    }

    /// Returns the format version of a command. Versions start at 1. By default the version is the command's first
    /// byte.
    fn format_of(&self, command: &[u8]) -> u8 {
        command.first().copied().unwrap_or_default()
    }

    /// Decides what `command` does to the state in `view`, which includes all earlier commands. This must be a pure
    /// function.
    ///
    /// A rejected command has an outcome too, and no mutations.
    ///
    /// # Errors
    /// Fails only if the state or the command cannot be read at all; the node then stops rather than diverge.
    fn apply(&self, view: &dyn StateReader, command: &[u8]) -> Result<ApplyOutput, StoreError>;

    /// Like [`StateMachine::apply`], but also receives the group's format version at this point of the log. Implement
    /// this to change a decision only after every member has been upgraded.
    ///
    /// # Errors
    /// Fails in the same cases as [`StateMachine::apply`].
    fn apply_at_version(
        &self,
        _version: u8,
        view: &dyn StateReader,
        command: &[u8],
    ) -> Result<ApplyOutput, StoreError> {
        self.apply(view, command)
    }
}

/// Receives notifications of the rows that have changed on this node. It is called after the write and before any task
/// that waits for the write continues, so it must be quick.
pub trait StateObserver: Send + Sync + 'static {
    /// Receives the changed rows of one batch, each with its new value or `None` if it was deleted.
    fn on_rows_written(&self, rows: &mut dyn Iterator<Item = (StateColumnFamily, &[u8], Option<&[u8]>)>);

    /// Called when any row may have changed, because a checkpoint was installed or a range was deleted.
    fn on_state_replaced(&self);
}

/// The result of one command.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ApplyOutput {
    pub mutations: Vec<Mutation>,
    /// The command's result, which is returned to the proposer. This crate does not interpret it.
    pub outcome: Bytes,
}
