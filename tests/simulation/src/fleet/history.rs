//! The history of a fleet simulation run: the requests of tenants and the operator with their results, and the cells
//! that faults have destroyed.

use super::{
    oracle::inventory::{self, Inventory},
    programs::CellNumber,
    provisioner::CellLosses,
};
use bulkhead_model::RequestId;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

pub const MINUTE_MS: u64 = 60_000;
pub const HOUR_MS: u64 = 60 * MINUTE_MS;
pub const DAY_MS: u64 = 24 * HOUR_MS;
/// An upper bound on the difference between the clocks of two machines.
pub const CLOCK_SKEW_MS: u64 = 100;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Succeeded,
    /// The request or command had no effect.
    Rejected,
    /// The request or command may have taken effect, in whole or in part, or may do so later.
    Unknown,
}

/// An operator command, an injected fault, or a tenant request that changes something. Times are wall-clock
/// milliseconds. `subject` is what the event acts on, such as an object version or a command line.
#[derive(Debug, Clone)]
pub struct Event {
    pub kind: &'static str,
    /// `None` if the event may concern any account.
    pub account: Option<usize>,
    pub subject: String,
    pub started_at: u64,
    pub ended_at: u64,
    pub outcome: Outcome,
    /// The cell that responded to a request.
    pub cell: Option<CellNumber>,
    pub request_id: Option<String>,
    /// The text that a command printed.
    pub output: String,
}

impl Event {
    pub fn is_success(&self) -> bool {
        self.outcome == Outcome::Succeeded
    }

    /// Returns the line by which an `Inventory` (a text listing of the cells' contents) represents the queue messages
    /// that this request caused.
    pub fn message_inventory_entry(&self) -> String {
        let request_id: RequestId = self.request_id.as_deref().expect("a response").parse().expect("a request id");
        inventory::message_entry(request_id.0.to_be_bytes())
    }

    /// The latest time at which the event may take effect.
    pub fn latest_possible_effect_at(&self) -> u64 {
        if self.is_success() { self.ended_at } else { u64::MAX / 2 }
    }
}

/// An attempt to store an object, identified by its path and size. Every write has a unique size, except that a copy
/// has the size of its source.
#[derive(Debug, Clone)]
pub struct ObjectWrite {
    pub account: usize,
    pub bucket: String,
    pub key: &'static str,
    pub size: usize,
    /// The index of the write's event in the history.
    pub event_index: usize,
    pub version_id: Option<String>,
    pub kms_key: Option<String>,
    /// The body, if it has deduplication pieces in common with other writes.
    pub body_with_shared_pieces: Option<Bytes>,
}

impl ObjectWrite {
    pub fn body(&self) -> Bytes {
        self.body_with_shared_pieces
            .clone()
            .unwrap_or_else(|| self.size.to_string().bytes().cycle().take(self.size).collect())
    }

    pub fn storage_class(&self) -> &'static str {
        ["STANDARD", "STANDARD_IA", "GLACIER"][self.size % 3]
    }

    pub fn path(&self) -> String {
        format!("{}/{}", self.bucket, self.key)
    }

    /// Returns the text that identifies this version, which is its path and size. Events about the version have it as
    /// their `subject`.
    pub fn label(&self) -> String {
        format!("{} ({} bytes)", self.path(), self.size)
    }
}

/// A forced failover or a restore: the account continues from a copy that may lack its last changes.
#[derive(Debug, Clone)]
pub struct AccountRollback {
    pub event_index: usize,
    pub account: usize,
    pub target_cell: Option<CellNumber>,
    /// The operator was told that the copy has all changes from before this time.
    pub copy_complete_until: u64,
}

impl AccountRollback {
    /// A rollback to a copy whose cell and age are not known.
    pub fn to_unknown_copy(event_index: usize, account: usize) -> Self {
        Self { event_index, account, target_cell: None, copy_complete_until: 0 }
    }
}

#[derive(Default)]
pub struct History {
    pub events: Vec<Event>,
    pub writes: Vec<ObjectWrite>,
    pub rollbacks: Vec<AccountRollback>,
    /// For an account and a cell, the time up to which the copy in that cell was reported to be complete.
    pub copy_sync_times: BTreeMap<(usize, CellNumber), u64>,
    /// The cells that were destroyed or written off, and when.
    pub lost_cells: BTreeMap<CellNumber, u64>,
    pub cell_losses: CellLosses,
    /// For each directory recovery, its time and the contents of the cells at that time.
    pub inventories_at_recovery: Vec<(u64, Inventory)>,
    /// The accounts that the fleet did not list when all objects were last verified.
    pub missing_accounts: BTreeSet<usize>,
    /// The event kinds of the operator commands that may change which version of a key is current.
    pub version_changing_event_kinds: Vec<&'static str>,
}

impl History {
    /// The events of these kinds that may have had an effect on the account.
    pub fn events_of_kinds<'a>(&'a self, account: usize, kinds: &'a [&str]) -> impl Iterator<Item = &'a Event> + Clone {
        self.events.iter().filter(move |event| {
            event.outcome != Outcome::Rejected
                && event.account.is_none_or(|event_account| event_account == account)
                && kinds.contains(&event.kind)
        })
    }

    /// Whether an event of these kinds may have had its effect on the account at or after `time`.
    pub fn has_event_since(&self, time: u64, account: usize, kinds: &[&str]) -> bool {
        self.events_of_kinds(account, kinds).any(|event| event.latest_possible_effect_at() >= time)
    }

    pub fn acknowledged_writes(&self, account: usize) -> Vec<ObjectWrite> {
        let is_acknowledged =
            |write: &&ObjectWrite| write.account == account && self.events[write.event_index].is_success();
        self.writes.iter().filter(is_acknowledged).cloned().collect()
    }

    pub fn rollbacks(&self, account: usize) -> impl Iterator<Item = (&AccountRollback, &Event)> {
        self.rollbacks
            .iter()
            .filter(move |rollback| rollback.account == account)
            .map(|rollback| (rollback, &self.events[rollback.event_index]))
    }

    pub fn has_cell_loss_affecting(&self, change: &Event) -> bool {
        self.lost_cells.iter().any(|(cell, lost_at)| *lost_at >= change.started_at || change.cell == Some(*cell))
    }

    /// Returns the last of these changes, if it certainly took effect before `time` and after all the others.
    pub fn last_change_if_certain<'a>(&self, changes: impl Iterator<Item = &'a Event>, time: u64) -> Option<&'a Event> {
        let mut changes: Vec<_> = changes.collect();
        let last =
            changes.pop().filter(|last| last.latest_possible_effect_at() < time && !self.may_be_rolled_back(last))?;
        changes.iter().all(|other| other.latest_possible_effect_at() < last.started_at).then_some(last)
    }

    /// Returns the value that a key had during the whole period: `Some(Some(write))` if it held that object,
    /// `Some(None)` if it did not exist, and `None` if the history does not determine it.
    pub fn known_value_during(
        &self,
        account: usize,
        path: &str,
        (from, to): (u64, u64),
    ) -> Option<Option<ObjectWrite>> {
        let changes = self.events_of_kinds(account, &["put", "delete", "delete-version"]);
        let last = self.last_change_if_certain(
            changes.filter(|event| event.subject.starts_with(path) && event.started_at <= to),
            from,
        )?;

        let may_have_changed = self
            .events_of_kinds(account, &self.version_changing_event_kinds)
            .any(|event| event.started_at <= to && event.latest_possible_effect_at() >= last.started_at);
        let write = self.writes.iter().find(|write| write.label() == last.subject);
        (!may_have_changed && last.kind != "delete-version").then(|| write.cloned())
    }
}
