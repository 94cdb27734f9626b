//! Decides how the control plane's Raft group must change to match the hosts that have the role.
//!
//! A new node joins as a learner, and the voters then change to a set of three in one step. The group shrinks to two
//! voters only if the third must leave first, because two voters cannot tolerate a failure.
//!
//! A standalone server is the only voter until three hosts are ready. They first vote together with it, so that it can
//! transfer leadership to one of them. It then stays in the group as a learner, because its node and its router depend
//! on its own control plane node.

use crate::provision::hosts::{
    maintenance::is_process_ready,
    rules::{CONTROL_PLANE_NODE_COUNT, ObservedHost},
};
use bulkhead_hosting::protocol::{CONTROL_PLANE_PROCESS, ports};
use bulkhead_model::{NodeId, api::cell::Member};
use std::net::{IpAddr, SocketAddr};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MembershipChange {
    AddLearner(Member),
    /// Make these nodes the voters, and remove all others except a standalone server. They may be the voters already.
    SetVoters(Vec<NodeId>),
    /// Keep only these voters. The group stops unless all of them are up.
    ShrinkTo(Vec<Member>),
}

/// Returns the control plane node of the standalone server among `hosts`, if there is one.
pub fn standalone_node(hosts: &[ObservedHost]) -> Option<NodeId> {
    hosts.iter().find(|host| host.record.is_standalone())?.record.control_plane_node_id
}

/// Returns the next change. `hosts` have the control plane role, and the hosts at `former_addresses` have lost it.
pub fn next_change(
    hosts: &[ObservedHost],
    voters: &[Member],
    learners: &[Member],
    former_addresses: &[IpAddr],
) -> Option<MembershipChange> {
    let server_id = standalone_node(hosts);
    let candidates = || hosts.iter().filter(|host| host.record.is_voter_candidate());
    let desired_ids: Vec<NodeId> = candidates().filter_map(|host| host.record.control_plane_node_id).collect();
    let has_all_hosts = desired_ids.len() == CONTROL_PLANE_NODE_COUNT;
    let is_obsolete = |member: &Member| !desired_ids.contains(&member.node) && Some(member.node) != server_id;

    // An obsolete voter stays until its successor is ready, unless the successor needs its address, or its role was
    // removed and there is no successor.
    let must_leave = |voter: &Member| {
        let address = voter.peer_address.ip();
        let is_address_needed = hosts.iter().any(|host| host.record.address == address);
        is_obsolete(voter) && (is_address_needed || (!has_all_hosts && former_addresses.contains(&address)))
    };
    let remaining: Vec<Member> = voters.iter().filter(|voter| !must_leave(voter)).cloned().collect();
    if remaining.len() < voters.len() && remaining.len() + 1 >= CONTROL_PLANE_NODE_COUNT {
        return Some(MembershipChange::ShrinkTo(remaining));
    }
    if learners.iter().any(is_obsolete) {
        return Some(MembershipChange::SetVoters(voters.iter().map(|voter| voter.node).collect()));
    }

    let new_learner = |host: &ObservedHost| {
        let node = host.record.control_plane_node_id?;
        let is_running = host.report.as_ref()?.process(CONTROL_PLANE_PROCESS)?.running.is_some();
        let is_in_group = voters.iter().chain(learners).any(|member| member.node == node);
        let peer_address = SocketAddr::new(host.record.address, ports::CONTROL_PLANE_PEER);
        (is_running && !is_in_group).then(|| Member { node, az: host.record.az.clone(), peer_address })
    };
    if let Some(learner) = hosts.iter().find_map(new_learner) {
        return Some(MembershipChange::AddLearner(learner));
    }

    let is_voter = |id: &NodeId| voters.iter().any(|voter| voter.node == *id);
    let remaining_server = server_id.filter(|id| is_voter(id) && !desired_ids.iter().all(is_voter));

    // This is returned even if the voters match, because it also completes a change that an earlier leader began.
    let are_all_ready = has_all_hosts && candidates().all(|host| is_process_ready(host, CONTROL_PLANE_PROCESS));
    are_all_ready.then(|| MembershipChange::SetVoters(remaining_server.into_iter().chain(desired_ids).collect()))
}
