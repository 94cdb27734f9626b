//! The barrier behind which a Raft group raises its format to the [floor](StateMachine::floor_format).
//!
//! A group is below the floor if it is new, or if a build that is too old for a rolling upgrade has stored it. It then
//! replays its log by the rules of its format, but its nodes are not ready, and neither read nor propose. A majority is
//! enough for the raise, so that a dead member does not keep the data closed. A member that cannot read the floor stops
//! when it receives the raise.

#[cfg(doc)]
use crate::StateMachine;
use crate::{format_version::FormatGate, handle::Replica, quorum::NO_QUORUM_MESSAGE, types::Membership};
use futures::future::BoxFuture;
use tokio::time::{Instant, timeout_at};

impl FormatGate {
    pub fn has_floor_format(&self) -> bool {
        self.store.format_version() >= self.machine.floor_format()
    }
}

/// Returns whether a majority of the voters can read `format`. `member_formats` has the newest format of each member,
/// or `None` if the member did not respond.
pub(crate) fn majority_reads(format: u8, membership: &Membership, member_formats: &[(u64, Option<u8>)]) -> bool {
    membership.get_joint_config().iter().all(|voters| {
        let readers = member_formats.iter().filter(|(id, newest)| voters.contains(id) && *newest >= Some(format));
        2 * readers.count() > voters.len()
    })
}

impl Replica {
    /// Returns whether the group's format, as applied on this node, has reached the floor.
    pub fn has_floor_format(&self) -> bool {
        self.inner.format_gate.has_floor_format()
    }

    /// Waits until the group's format has reached the floor. The caller must limit or cancel the wait.
    pub fn wait_for_floor_format(&self) -> BoxFuture<'static, ()> {
        let format_gate = self.inner.format_gate.clone();
        Box::pin(async move {
            let mut applied = format_gate.store.watch_applied_position();
            while !format_gate.has_floor_format() {
                applied.changed().await.expect("the gate keeps its store alive");
            }
        })
    }

    /// While this node has data below the floor, describes what it is waiting for and what an operator can do.
    pub fn describe_floor_wait(&self) -> Option<String> {
        let format = self.format_version();
        let floor = self.inner.format_gate.machine.floor_format();
        (format < floor).then(|| {
            format!(
                "a majority of the nodes to raise the format from {format} to {floor}; if some run an older release, \
                 stop them all, install this one, and start them"
            )
        })
    }

    /// Holds a read or a proposal until the group has the floor's format. Returns the reason if it does not get it.
    pub(crate) async fn pass_barrier(&self, deadline: Instant) -> Result<(), String> {
        if self.has_floor_format() {
            return Ok(());
        }

        tokio::select! {
            biased;
            _ = timeout_at(deadline, self.wait_for_floor_format()) => {}
            () = self.wait_until_quorum_lost() => return Err(NO_QUORUM_MESSAGE.into()),
        }
        self.describe_floor_wait().map_or(Ok(()), |condition| Err(format!("this node is waiting for {condition}")))
    }
}
