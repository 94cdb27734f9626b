//! The requests of tenants and the operator with their results, and the cells that faults have destroyed.

use super::{oracle::copies::Inventory, programs::Cell, provisioner::Losses};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

pub const MINUTE: u64 = 60_000;
pub const DAY: u64 = 24 * 60 * MINUTE;
/// More than the clocks of two machines differ.
pub const SKEW: u64 = 100;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Done,
    /// The request or command had no effect.
    Refused,
    /// The request or command may have taken effect, in whole or in part, or may do so later.
    Unknown,
}

/// A command, or a request that changes something. Times are wall-clock milliseconds.
#[derive(Debug, Clone)]
pub struct Event {
    pub kind: &'static str,
    /// `None` if it may concern any account.
    pub account: Option<usize>,
    pub subject: String,
    pub began: u64,
    pub ended: u64,
    pub outcome: Outcome,
    /// The cell that answered a request.
    pub cell: Option<Cell>,
    pub request_id: Option<String>,
    /// The text that a command printed.
    pub output: String,
}

impl Event {
    pub fn is_done(&self) -> bool {
        self.outcome == Outcome::Done
    }

    /// The name of the request's messages in an `Inventory`.
    pub fn message_name(&self) -> String {
        format!("message of {}", self.request_id.as_deref().expect("a response"))
    }

    /// The last moment at which it may take effect.
    pub fn until(&self) -> u64 {
        if self.is_done() { self.ended } else { u64::MAX / 2 }
    }
}

/// An attempt to store an object. Its path and size identify it. Only a copy has the size of another write.
#[derive(Debug, Clone)]
pub struct Write {
    pub account: usize,
    pub bucket: String,
    pub key: &'static str,
    pub size: usize,
    /// Its position among the events.
    pub event: usize,
    pub version: Option<String>,
    pub kms_key: Option<String>,
    /// The body, if it has pieces in common with others.
    pub overlapping: Option<Bytes>,
}

impl Write {
    pub fn body(&self) -> Bytes {
        self.overlapping.clone().unwrap_or_else(|| self.size.to_string().bytes().cycle().take(self.size).collect())
    }

    pub fn class(&self) -> &'static str {
        ["STANDARD", "STANDARD_IA", "GLACIER"][self.size % 3]
    }

    pub fn path(&self) -> String {
        format!("{}/{}", self.bucket, self.key)
    }

    /// The subject of events that concern this version.
    pub fn name(&self) -> String {
        format!("{} ({} bytes)", self.path(), self.size)
    }
}

/// A forced failover or a restore: the account continues from a copy that may lack its last changes.
#[derive(Debug, Clone)]
pub struct Setback {
    pub event: usize,
    pub account: usize,
    pub to: Option<Cell>,
    /// The operator was told that the copy has all changes from before this time.
    pub complete_until: u64,
}

#[derive(Default)]
pub struct History {
    pub events: Vec<Event>,
    pub writes: Vec<Write>,
    pub setbacks: Vec<Setback>,
    /// For an account and a cell, the time up to which a copy there was reported to be complete.
    pub copied: BTreeMap<(usize, Cell), u64>,
    /// The cells that were destroyed or written off, and when.
    pub lost: BTreeMap<Cell, u64>,
    pub losses: Losses,
    /// The contents of the cells at each time when the directory was destroyed.
    pub at_recoveries: Vec<(u64, Inventory)>,
    /// The accounts that the fleet did not list at the last audit.
    pub missing: BTreeSet<usize>,
    /// The kinds of commands that may change which version of a key is current.
    pub rewriting: Vec<&'static str>,
}

impl History {
    /// The events of these kinds that may have had an effect on the account.
    pub fn of<'a>(&'a self, account: usize, kinds: &'a [&str]) -> impl Iterator<Item = &'a Event> + Clone {
        self.events.iter().filter(move |event| {
            event.outcome != Outcome::Refused
                && event.account.is_none_or(|of| of == account)
                && kinds.contains(&event.kind)
        })
    }

    /// Whether one of those may have had its effect after `time`.
    pub fn since(&self, time: u64, account: usize, kinds: &[&str]) -> bool {
        self.of(account, kinds).any(|event| event.until() >= time)
    }

    pub fn acknowledged(&self, account: usize) -> Vec<Write> {
        let is_wanted = |write: &&Write| write.account == account && self.events[write.event].is_done();
        self.writes.iter().filter(is_wanted).cloned().collect()
    }

    pub fn setbacks(&self, account: usize) -> impl Iterator<Item = (&Setback, &Event)> {
        self.setbacks.iter().filter(move |one| one.account == account).map(|one| (one, &self.events[one.event]))
    }

    pub fn has_lost_cell_since(&self, change: &Event) -> bool {
        self.lost.iter().any(|(cell, at)| *at >= change.began || change.cell == Some(*cell))
    }

    /// The last of these changes, if it certainly took effect before `time` and after all others.
    pub fn last<'a>(&self, changes: impl Iterator<Item = &'a Event>, time: u64) -> Option<&'a Event> {
        let mut changes: Vec<_> = changes.collect();
        let last = changes.pop().filter(|last| last.until() < time && !self.may_be_undone(last))?;
        changes.iter().all(|other| other.until() < last.began).then_some(last)
    }

    /// What a key held during the whole period, if that is certain: an object, or none.
    pub fn current(&self, account: usize, path: &str, (from, to): (u64, u64)) -> Option<Option<Write>> {
        let changes = self.of(account, &["put", "delete", "delete-version"]);
        let last = self.last(changes.filter(|event| event.subject.starts_with(path) && event.began <= to), from)?;
        let is_rewritten = self.of(account, &self.rewriting).any(|one| one.began <= to && one.until() >= last.began);
        let write = self.writes.iter().find(|write| write.name() == last.subject);
        (!is_rewritten && last.kind != "delete-version").then(|| write.cloned())
    }
}
