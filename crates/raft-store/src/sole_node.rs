//! Starts a Raft group whose only node is this one. No other node can be elected or has to be asked, so the node need
//! not wait for an election timeout or a round of status reports.

use crate::{
    format_version::may_raise_version,
    handle::Replica,
    limits::DEFAULT_PROPOSAL_TIMEOUT,
    membership::{MembershipError, membership_error},
    types::Peer,
};
use futures::future::BoxFuture;
use openraft::ChangeMembers;
use std::{collections::BTreeMap, net::SocketAddr, sync::Arc};
use tokio::time::timeout;

impl Replica {
    /// If this node is the only one in its group, elects it at once, and waits until it is ready and has raised the
    /// group's format version. Then records `peer_address` as the address at which nodes that join later reach this
    /// one. Does nothing in a group that has other members or learners, or is not formed yet.
    ///
    /// # Errors
    /// Fails if consensus has stopped, or if the address has changed and cannot be recorded.
    pub fn prepare_sole_node(&self, peer_address: SocketAddr) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(async move {
            let Some(peer) = self.own_peer_if_sole_node().await? else { return Ok(()) };
            self.inner.raft.trigger().elect(false).await.map_err(membership_error)?;
            if timeout(DEFAULT_PROPOSAL_TIMEOUT, self.wait_until_ready_in_newest_format()).await.is_err() {
                tracing::warn!("the only node of the Raft group is not ready yet; its disk may be slow");
            }

            // An unspecified address is valid for listening, but other nodes cannot connect to it.
            let addr = if peer_address.ip().is_unspecified() { peer.addr } else { peer_address };
            // A node that has lost only the file with its incarnation has a new one, which later members must use.
            let incarnation = self.inner.server.incarnation;
            if peer.addr == addr && peer.incarnation == incarnation {
                return Ok(());
            }

            let nodes = BTreeMap::from([(self.inner.node_id.0, Peer { addr, incarnation, ..peer })]);
            let change = self.inner.raft.change_membership(ChangeMembers::SetNodes(nodes), true);
            timeout(DEFAULT_PROPOSAL_TIMEOUT, change)
                .await
                .map_err(membership_error)?
                .map(drop)
                .map_err(membership_error)
        })
    }

    async fn own_peer_if_sole_node(&self) -> Result<Option<Peer>, MembershipError> {
        let stored_membership =
            self.inner.raft.with_raft_state(|state| Arc::clone(state.membership_state.effective())).await;
        let stored_membership = stored_membership.map_err(membership_error)?;
        let membership = stored_membership.membership();
        let is_sole_node = membership.nodes().count() == 1 && !self.inner.server.must_be_replaced();
        Ok(membership.get_node(&self.inner.node_id.0).filter(|_| is_sole_node).cloned())
    }

    /// Also returns if the replica stops, or if its build may not raise the format version.
    async fn wait_until_ready_in_newest_format(&self) {
        let mut status = self.watch_status();
        let has_leader = status.wait_for(|status| status.leader.is_some() || status.fatal_error.is_some()).await;
        if !has_leader.is_ok_and(|status| status.fatal_error.is_none()) {
            return;
        }

        // The leader raises the version after a round of status reports.
        self.exchange_status_now().await;
        let is_ready = status.wait_for(|status| status.is_ready || status.fatal_error.is_some()).await;
        let machine = &self.inner.format_gate.machine;
        if !is_ready.is_ok_and(|status| status.is_ready) || !may_raise_version(self.format_version(), &**machine) {
            return;
        }

        let mut applied = self.watch_applied();
        while self.format_version() < machine.newest_format() && applied.changed().await.is_ok() {}
    }
}
