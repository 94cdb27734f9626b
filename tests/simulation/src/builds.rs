//! Imitates different builds of Bulkhead with the current code. The simulated builds differ only in which index formats
//! they report to their Raft group as supported, and in whether they give slots to its members.

use bulkhead_cell_index::apply::IndexStateMachine;
use bulkhead_raft_store::{ApplyOutput, StateColumnFamily, StateMachine, StateReader, StoreError};
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

/// The index format of the old simulated build. That build forms its cells without slots, in which all nodes vote: such
/// cells were stamped before index format 14, and still exist.
pub const OLD_FORMAT: u8 = bulkhead_model::upgrade_floor::INDEX_FORMAT_FLOOR;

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

    fn floor_format(&self) -> u8 {
        self.index.floor_format()
    }

    fn uses_slots(&self) -> bool {
        self.index.uses_slots() && self.newest_format != OLD_FORMAT
    }

    fn uses_read_leases(&self) -> bool {
        self.index.uses_read_leases()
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
