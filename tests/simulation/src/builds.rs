//! Imitates different builds of Bulkhead with the current code. The simulated builds differ only in which index formats
//! they report to their Raft group as supported.

use bulkhead_cell_index::apply::IndexStateMachine;
use bulkhead_raft_store::{ApplyOutput, StateColumnFamily, StateMachine, StateReader, StoreError};
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

/// The last index format that predates node slots. In later formats, a node's slot determines which chunks it stores.
pub const FORMAT_BEFORE_SLOTS: u8 = 13;

pub struct SimulatedBuild {
    pub index: IndexStateMachine,
    pub newest_format: u8,
    /// Set while this build's rollout can still be rolled back, so that the build must not write new formats.
    pub is_on_trial: Arc<AtomicBool>,
}

#[warn(clippy::missing_trait_methods, reason = "a default method would differ from that of the real index")]
impl StateMachine for SimulatedBuild {
    fn newest_format(&self) -> u8 {
        self.newest_format
    }

    fn is_on_trial(&self) -> bool {
        self.is_on_trial.load(Ordering::Relaxed)
    }

    fn families(&self) -> &'static [StateColumnFamily] {
        self.index.families()
    }

    fn allows_large_commands(&self, format: u8) -> bool {
        self.index.allows_large_commands(format)
    }

    fn allows_slots(&self, format: u8) -> bool {
        self.index.allows_slots(format)
    }

    fn allows_read_leases(&self, format: u8) -> bool {
        self.index.allows_read_leases(format)
    }

    fn write_scope(&self, command: &[u8]) -> Option<bulkhead_raft_store::ReadScope> {
        self.index.write_scope(command)
    }

    fn format_of(&self, command: &[u8]) -> u8 {
        self.index.format_of(command)
    }

    fn apply(&self, view: &dyn StateReader, command: &[u8]) -> Result<ApplyOutput, StoreError> {
        self.index.apply(view, command)
    }

    fn apply_at_version(&self, version: u8, view: &dyn StateReader, command: &[u8]) -> Result<ApplyOutput, StoreError> {
        self.index.apply_at_version(version, view, command)
    }
}
