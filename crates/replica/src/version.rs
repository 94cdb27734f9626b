//! The group's format version: the newest format that all of its members read.
//!
//! It starts at [`BASE`] and only grows: by a log entry, and only to a format that every member says it reads. The leader refuses commands in newer formats,
//! so no member ever receives one that it cannot read. A node whose build cannot read the group's version does not start, is not added, and installs no
//! checkpoint of it. Must not know what the formats are.

use crate::{
    identity::Identity,
    limits::FORWARD_DEFAULT,
    machine::{Machine, StoreError},
    propose::{Leader, leader},
    store::Store,
    types::{Command, Raft},
};
use bulkhead_model::Timestamp;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, sync::Arc};
use tokio::{sync::watch, time};
use tokio_util::sync::CancellationToken;

/// The first format version.
pub(crate) const BASE: u8 = 1;
/// The first byte of this crate's own commands. No machine's command has it.
const OWN: u8 = 0;
/// The format version of this crate's own commands.
const OWN_V1: u8 = 1;

/// The command that raises the version, if `members` still includes every member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Raise {
    pub to: u8,
    /// The members that were asked. One that joined later may not read the format.
    pub members: BTreeSet<u64>,
}

impl Raise {
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_extend(self, vec![OWN, OWN_V1]).expect("numbers, and a vector takes all of them")
    }

    /// Decodes one of this crate's own commands. `None` for a machine's command.
    pub fn decode(command: &[u8]) -> Result<Option<Self>, StoreError> {
        let corrupt = |why| StoreError::Corrupt { what: "a command of the group", why };
        match command {
            [OWN, OWN_V1, raise @ ..] => postcard::from_bytes(raise).map(Some).map_err(|e| corrupt(e.to_string())),
            [OWN, ..] => Err(corrupt("its format is not supported".into())),
            [_, ..] | [] => Ok(None),
        }
    }

    /// The version after this command. Pure: the same on every replica.
    pub fn decide(&self, current: u8, members: impl IntoIterator<Item = u64>) -> u8 {
        let all_asked = members.into_iter().all(|member| self.members.contains(&member));
        if all_asked { self.to.max(current) } else { current }
    }
}

/// Refuses a state that this build cannot read.
pub(crate) fn check(version: u8, newest: u8) -> Result<(), StoreError> {
    if version <= newest {
        return Ok(());
    }
    let why = format!("the group has format version {version}, and this build reads up to {newest}; upgrade this node");
    Err(StoreError::Corrupt { what: "the group's version", why })
}

/// Refuses commands in formats that not every member reads.
#[derive(Clone)]
pub(crate) struct Gate {
    pub store: Arc<Store>,
    pub machine: Arc<dyn Machine>,
}

impl Gate {
    /// Why a command is refused; `None` if it may be proposed.
    pub fn refusal(&self, command: &[u8]) -> Option<String> {
        let format = self.machine.format_of(command);
        let version = self.store.version();
        if command.first() == Some(&OWN) || format == OWN {
            return Some("a command begins with its format, which is never 0".into());
        }
        (format > version)
            .then(|| format!("the command has format {format}, but not all members read formats above {version}"))
    }

    /// The identity that this node reports to its peers.
    pub fn identity(&self, node: u64, life: u64, clock: Timestamp) -> Identity {
        Identity { node, life, newest_format: self.machine.newest_format(), clock }
    }
}

/// Raises the version once every member reads a newer one. Acts only on the leader.
pub(crate) struct Raiser {
    pub raft: Raft,
    pub node: u64,
    pub gate: Gate,
    /// What the other members report in each round.
    pub formats: watch::Receiver<Vec<(u64, Option<u8>)>>,
    pub stop: CancellationToken,
}

impl Raiser {
    /// Runs until the replica stops.
    pub async fn run(mut self) {
        while let Some(Ok(())) = self.stop.run_until_cancelled(self.formats.changed()).await {
            let mut members = self.formats.borrow_and_update().clone();
            members.push((self.node, Some(self.gate.machine.newest_format())));
            let current = self.gate.store.version();
            if self.gate.machine.newest_format() <= current || !matches!(leader(&self.raft, self.node), Leader::This) {
                continue;
            }
            if may_raise(current, &*self.gate.machine)
                && let Some(raise) = plan(current, self.gate.machine.newest_format(), &members)
            {
                tracing::info!(to = raise.to, "all members read a newer format: the group's version is raised");
                let command = Command(raise.encode().into());
                match time::timeout(FORWARD_DEFAULT, self.raft.client_write(command)).await {
                    Ok(Ok(_)) => {}
                    Ok(Err(error)) => tracing::warn!(%error, "the group's version was not raised"),
                    Err(_) => tracing::warn!("raising the group's version was not confirmed in time"),
                }
            }
        }
    }
}

/// A new group has nothing to go back to.
fn may_raise(current: u8, machine: &dyn Machine) -> bool {
    current == BASE || !machine.is_on_trial()
}

/// The command to propose, if every member reads formats above `current`. Pure.
fn plan(current: u8, newest: u8, members: &[(u64, Option<u8>)]) -> Option<Raise> {
    let read = members.iter().map(|(_, reads)| reads.unwrap_or(0)).min()?;
    let to = read.min(newest);
    (to > current).then(|| Raise { to, members: members.iter().map(|(id, _)| *id).collect() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_raise_has_the_bytes_of_version_one() {
        let raise = Raise { to: 2, members: BTreeSet::from([1, 300]) };
        assert_eq!(raise.encode(), [0, 1, 2, 2, 1, 0xAC, 2]);
        assert_eq!(Raise::decode(&raise.encode()).ok(), Some(Some(raise)));
        assert_eq!(Raise::decode(b"\x01machine's").ok(), Some(None));
        assert!(Raise::decode(&[0, 9]).is_err());
    }

    #[test]
    fn the_version_is_raised_to_what_every_member_reads_and_no_further() {
        let to = |members: &[(u64, Option<u8>)]| plan(1, 3, members).map(|raise| raise.to);
        assert_eq!(to(&[(1, Some(3)), (2, Some(2)), (3, Some(4))]), Some(2));
        assert_eq!(to(&[(1, Some(4)), (2, Some(5)), (3, Some(4))]), Some(3), "not beyond what this build reads");
        assert_eq!(to(&[(1, Some(3)), (2, Some(1)), (3, Some(3))]), None);
        assert_eq!(to(&[(1, Some(3)), (2, None), (3, Some(3))]), None, "one does not respond");
        assert_eq!(to(&[]), None);
    }

    #[test]
    fn a_build_on_trial_raises_only_the_version_of_a_new_group() {
        struct Build(bool);
        impl Machine for Build {
            fn families(&self) -> &'static [crate::Family] {
                &[]
            }
            fn is_on_trial(&self) -> bool {
                self.0
            }
            fn apply(&self, _: &dyn crate::Reader, _: &[u8]) -> Result<crate::Applied, StoreError> {
                Err(StoreError::Store("nothing is applied".into()))
            }
        }
        assert!(may_raise(BASE, &Build(true)) && may_raise(7, &Build(false)));
        assert!(!may_raise(7, &Build(true)));
    }

    #[test]
    fn a_raise_that_did_not_ask_a_member_raises_nothing() {
        let raise = Raise { to: 2, members: BTreeSet::from([1, 2, 3]) };
        assert_eq!(raise.decide(1, [1, 2, 3]), 2);
        assert_eq!(raise.decide(1, [1, 3]), 2, "one has left");
        assert_eq!(raise.decide(1, [1, 2, 3, 4]), 1, "one has joined");
        assert_eq!(raise.decide(3, [1, 2, 3]), 3, "it never goes back");
    }
}
