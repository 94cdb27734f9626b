//! The Raft group's format version: the newest data format that all of its members can read.
//!
//! The version starts at [`BASE_FORMAT_VERSION`] and never decreases. It is raised by a log entry, either to a format
//! that every member reports that it can read, or to the [`floor`]. The leader rejects commands in newer
//! formats, so no member ever receives a command that it cannot read. A node whose build cannot read the group's
//! version does not start, cannot be added to the group, and does not install the group's checkpoints. This module must
//! not depend on the contents of the formats.

use crate::record::append_unversioned;
use crate::{
    floor,
    identity::NodeIdentity,
    limits::DEFAULT_PROPOSAL_TIMEOUT,
    machine::{StateMachine, StoreError},
    propose::{Leader, current_leader},
    store::Store,
    types::{Command, Raft},
};
use bulkhead_model::Timestamp;
use openraft::async_runtime::watch::WatchReceiver as _;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, sync::Arc};
use tokio::{sync::watch, time};
use tokio_util::sync::CancellationToken;

/// The first format version.
pub(crate) const BASE_FORMAT_VERSION: u8 = 1;
/// The first byte of this crate's internal commands. No command of a state machine starts with it.
const INTERNAL_COMMAND_TAG: u8 = 0;
/// The format version of this crate's own commands.
const INTERNAL_FORMAT_V1: u8 = 1;

/// The command that raises the group's format version. It has no effect if the group has gained a member that is not in
/// `members`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RaiseFormatVersion {
    pub to: u8,
    /// The members whose formats were considered. A member that joined later may not be able to read the format.
    pub members: BTreeSet<u64>,
}

impl RaiseFormatVersion {
    pub fn encode(&self) -> Vec<u8> {
        append_unversioned(self, vec![INTERNAL_COMMAND_TAG, INTERNAL_FORMAT_V1])
    }

    /// Decodes one of this crate's internal commands. Returns `None` for a command of the state machine.
    pub fn decode(command: &[u8]) -> Result<Option<Self>, StoreError> {
        let corrupt = |reason| StoreError::Corrupt { subject: "a command of the group", reason };
        match command {
            [INTERNAL_COMMAND_TAG, INTERNAL_FORMAT_V1, payload @ ..] => {
                postcard::from_bytes(payload).map(Some).map_err(|e| corrupt(format!("{e:?}")))
            }
            [INTERNAL_COMMAND_TAG, ..] => Err(corrupt("its format is not supported".into())),
            [_, ..] | [] => Ok(None),
        }
    }

    /// Returns the version after this command. The result is deterministic, so it is the same on every replica.
    pub fn resulting_version(&self, current_version: u8, members: impl IntoIterator<Item = u64>) -> u8 {
        let covers_all_members = members.into_iter().all(|member| self.members.contains(&member));
        if covers_all_members { self.to.max(current_version) } else { current_version }
    }
}

/// Rejects a state that this build cannot read.
pub(crate) fn check_readable(version: u8, newest_format: u8) -> Result<(), StoreError> {
    if version <= newest_format {
        return Ok(());
    }
    let reason = format!(
        "the group has format version {version}, and this build reads up to {newest_format}; upgrade this node"
    );
    Err(StoreError::Corrupt { subject: "the group's version", reason })
}

/// Rejects commands in formats that some member cannot read.
#[derive(Clone)]
pub(crate) struct FormatGate {
    pub store: Arc<Store>,
    pub machine: Arc<dyn StateMachine>,
}

impl FormatGate {
    /// Returns the reason why a command is rejected, or `None` if it may be proposed.
    pub fn rejection_reason(&self, command: &[u8]) -> Option<String> {
        let format = self.machine.format_of(command);
        let version = self.store.format_version();
        if command.first() == Some(&INTERNAL_COMMAND_TAG) || format == INTERNAL_COMMAND_TAG {
            return Some("a command begins with its format, which is never 0".into());
        }
        (format > version)
            .then(|| format!("the command has format {format}, but not all members read formats above {version}"))
    }

    /// The identity that this node reports to its peers.
    pub fn identity(&self, node: u64, incarnation: u64, wall_clock_time: Timestamp) -> NodeIdentity {
        NodeIdentity { node, incarnation, newest_format: self.machine.newest_format(), wall_clock_time }
    }
}

/// Raises the group's format version once the members can read a newer format. Acts only on the leader.
pub(crate) struct FormatVersionRaiser {
    pub raft: Raft,
    pub node: u64,
    pub format_gate: FormatGate,
    /// The newest format that each other member can read, from the latest round of status reports. `None` for a member
    /// that did not respond.
    pub peer_newest_formats: watch::Receiver<Vec<(u64, Option<u8>)>>,
    pub stop: CancellationToken,
}

impl FormatVersionRaiser {
    /// Runs until the replica stops.
    pub async fn run(mut self) {
        while let Some(Ok(())) = self.stop.run_until_cancelled(self.peer_newest_formats.changed()).await {
            let mut member_formats = self.peer_newest_formats.borrow_and_update().clone();
            member_formats.push((self.node, Some(self.format_gate.machine.newest_format())));
            let current_version = self.format_gate.store.format_version();
            if self.format_gate.machine.newest_format() <= current_version
                || !matches!(current_leader(&self.raft, self.node), Leader::ThisNode)
            {
                continue;
            }

            if let Some(raise_command) = self.plan_raise(current_version, &member_formats) {
                tracing::info!(from = current_version, to = raise_command.to, "raising the group's format version");
                let command = Command(raise_command.encode().into());
                match time::timeout(DEFAULT_PROPOSAL_TIMEOUT, self.raft.client_write(command)).await {
                    Ok(Ok(_)) => {}
                    Ok(Err(error)) => tracing::warn!(%error, "the group's version was not raised"),
                    Err(_) => tracing::warn!("raising the group's version was not confirmed in time"),
                }
            }
        }
    }

    fn plan_raise(&self, current_version: u8, member_formats: &[(u64, Option<u8>)]) -> Option<RaiseFormatVersion> {
        let machine = &*self.format_gate.machine;
        let floor = machine.floor_format();
        let unanimous_raise = plan_version_raise(current_version, machine.newest_format(), member_formats)
            .filter(|raise_command| raise_command.to >= floor && may_raise_version(current_version, machine));
        if unanimous_raise.is_some() || current_version >= floor {
            return unanimous_raise;
        }

        let stored_membership = self.raft.metrics().borrow_watched().membership_config.clone();
        floor::majority_reads(floor, stored_membership.membership(), member_formats)
            .then(|| RaiseFormatVersion { to: floor, members: member_formats.iter().map(|(id, _)| *id).collect() })
    }
}

/// Returns whether this build may raise the format version. A build that is on trial (can still be rolled back) may do
/// so only in a new group, which has no earlier build to roll back to.
pub(crate) fn may_raise_version(current_version: u8, machine: &dyn StateMachine) -> bool {
    current_version == BASE_FORMAT_VERSION || !machine.is_on_trial()
}

/// Returns the command to propose, if every member can read a format above `current_version`.
fn plan_version_raise(
    current_version: u8,
    newest_format: u8,
    member_formats: &[(u64, Option<u8>)],
) -> Option<RaiseFormatVersion> {
    let common_format = member_formats.iter().map(|(_, format)| format.unwrap_or(0)).min()?;
    let to = common_format.min(newest_format);
    (to > current_version)
        .then(|| RaiseFormatVersion { to, members: member_formats.iter().map(|(id, _)| *id).collect() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raise_command_encoding_is_stable() {
        let raise_command = RaiseFormatVersion { to: 2, members: BTreeSet::from([1, 300]) };
        assert_eq!(raise_command.encode(), [0, 1, 2, 2, 1, 0xAC, 2]);
        assert_eq!(RaiseFormatVersion::decode(&raise_command.encode()).ok(), Some(Some(raise_command)));
        assert_eq!(RaiseFormatVersion::decode(b"\x01machine's").ok(), Some(None));
        assert!(RaiseFormatVersion::decode(&[0, 9]).is_err());
    }

    #[test]
    fn version_is_raised_to_newest_format_that_all_members_read() {
        let raised_version =
            |members: &[(u64, Option<u8>)]| plan_version_raise(1, 3, members).map(|raise_command| raise_command.to);
        assert_eq!(raised_version(&[(1, Some(3)), (2, Some(2)), (3, Some(4))]), Some(2));
        assert_eq!(
            raised_version(&[(1, Some(4)), (2, Some(5)), (3, Some(4))]),
            Some(3),
            "not beyond what this build reads"
        );

        assert_eq!(raised_version(&[(1, Some(3)), (2, Some(1)), (3, Some(3))]), None);
        assert_eq!(raised_version(&[(1, Some(3)), (2, None), (3, Some(3))]), None, "one member does not respond");
        assert_eq!(raised_version(&[]), None);
    }

    #[test]
    fn build_on_trial_raises_only_the_version_of_a_new_group() {
        struct TrialMachine(bool);
        impl StateMachine for TrialMachine {
            fn families(&self) -> &'static [crate::StateColumnFamily] {
                &[]
            }
            fn is_on_trial(&self) -> bool {
                self.0
            }
            fn apply(&self, _: &dyn crate::StateReader, _: &[u8]) -> Result<crate::ApplyOutput, StoreError> {
                Err(StoreError::Store("nothing is applied".into()))
            }
        }

        assert!(
            may_raise_version(BASE_FORMAT_VERSION, &TrialMachine(true)) && may_raise_version(7, &TrialMachine(false))
        );
        assert!(!may_raise_version(7, &TrialMachine(true)));
    }

    #[test]
    fn raise_is_ignored_if_a_member_joined_since() {
        let raise_command = RaiseFormatVersion { to: 2, members: BTreeSet::from([1, 2, 3]) };
        assert_eq!(raise_command.resulting_version(1, [1, 2, 3]), 2);
        assert_eq!(raise_command.resulting_version(1, [1, 3]), 2, "a member has left");
        assert_eq!(raise_command.resulting_version(1, [1, 2, 3, 4]), 1, "a member has joined");
        assert_eq!(raise_command.resulting_version(3, [1, 2, 3]), 3, "the version never decreases");
    }
}
