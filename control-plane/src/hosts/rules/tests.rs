//! Tests of the decisions about the control plane's members, changes of roles, and the steps of a host's replacement.

use super::{
    membership::{MembershipChange, next_change},
    replacement::{ObservedNode, ObservedReplacement, Step},
    roles::{addition_rejection_reason, removal_rejection_reason},
};
use crate::{
    directory::record::hosts::{DesiredState, HostRecord, HostRole, MaintenanceState},
    hosts::apply::{
        standalone_tests::server_record,
        tests::{host_name, host_record, node, serving_hosts},
    },
    provision::hosts::{
        maintenance::{FleetState, MaintenanceDecision},
        rules::ObservedHost,
    },
};
use bulkhead_api::{CellState, NodeReplacement, ReplaceStep};
use bulkhead_hosting::protocol::{CONTROL_PLANE_PROCESS, HostReport, ProcessReport, ROUTER_PROCESS};
use bulkhead_model::{NodeId, Timestamp, api::cell::Member};

/// Returns host `n`, whose control plane node has the id `n` and is ready.
fn control_plane_host(n: u8) -> ObservedHost {
    let process = ProcessReport { name: CONTROL_PLANE_PROCESS.into(), is_ready: true, ..ProcessReport::default() };
    let report = HostReport {
        desired_state_version: 1,
        agent_build: Some("1".into()),
        processes: vec![process],
        ..HostReport::default()
    };
    let record = HostRecord { control_plane_node_id: Some(NodeId(n.into())), ..host_record(n) };
    ObservedHost { name: host_name(n), record, report: Some(report) }
}

fn member(n: u8) -> Member {
    Member { node: NodeId(n.into()), az: host_record(n).az, peer_address: (host_record(n).address, 9003).into() }
}

#[test]
fn old_voter_stays_until_successor_is_ready_unless_they_share_an_address() {
    let voters = [1, 2, 3].map(member);
    let mut hosts = [2, 3, 4].map(control_plane_host);
    let swap = MembershipChange::SetVoters([2, 3, 4].map(NodeId).to_vec());
    assert_eq!(next_change(&hosts, &voters, &[member(4)], &[]), Some(swap));

    hosts[2].report = None;
    assert_eq!(next_change(&hosts, &voters, &[member(4)], &[]), None);

    hosts[2].record.address = host_record(1).address;
    assert_eq!(next_change(&hosts, &voters, &[], &[]), Some(MembershipChange::ShrinkTo(voters[1..].to_vec())));
}

#[test]
fn group_shrinks_for_a_removed_role_but_never_to_one_voter() {
    let voters = [1, 2, 3].map(member);
    let hosts = [2, 3].map(control_plane_host);
    let former = [1, 2].map(|n| host_record(n).address);

    assert_eq!(next_change(&hosts, &voters, &[], &[]), None);
    assert_eq!(next_change(&hosts, &voters, &[], &former), Some(MembershipChange::ShrinkTo(voters[1..].to_vec())));
    assert_eq!(next_change(&hosts[1..], &voters, &[], &former), None);
}

/// Returns a standalone server, whose control plane node has the id 1 and is ready.
fn standalone_server() -> ObservedHost {
    ObservedHost { record: server_record(), ..control_plane_host(1) }
}

#[test]
fn standalone_server_votes_until_three_hosts_do_and_is_a_learner_until_it_is_removed() {
    let set_voters = |ids: &[u64]| Some(MembershipChange::SetVoters(ids.iter().copied().map(NodeId).collect()));
    let mut hosts = vec![standalone_server()];
    hosts.extend([2, 3, 4].map(control_plane_host));
    let nodes = [1, 2, 3, 4].map(member);
    let (server, others) = nodes.split_at(1);

    assert_eq!(next_change(&hosts[..3], server, &others[..2], &[]), None);
    assert_eq!(next_change(&hosts, server, others, &[]), set_voters(&[1, 2, 3, 4]));
    assert_eq!(next_change(&hosts, &nodes, &[], &[]), set_voters(&[2, 3, 4]));

    hosts[0].report = None;
    assert_eq!(next_change(&hosts, others, server, &[]), set_voters(&[2, 3, 4]));

    // While a host is not ready, a change is due only if the server is no longer a host.
    hosts[1].report = None;
    assert_eq!(next_change(&hosts, others, server, &[]), None);
    assert_eq!(next_change(&hosts[1..], others, server, &[]), set_voters(&[2, 3, 4]));
}

#[test]
fn standalone_server_gets_no_restart_permit_and_delays_none() {
    let mut hosts = [standalone_server(), control_plane_host(2)];
    for host in &mut hosts {
        host.record.runs_router = true;
        let is_ready = !host.record.is_standalone();
        let router = ProcessReport { name: ROUTER_PROCESS.into(), is_ready, is_outdated: true, ..Default::default() };
        host.report.as_mut().expect("reporting").processes.push(router);
    }

    let fleet_state = FleetState::new(&hosts, &[], 1);
    assert_eq!(fleet_state.decide_maintenance(&hosts[0]), MaintenanceDecision::NoChange);
    assert_eq!(fleet_state.decide_maintenance(&hosts[1]), MaintenanceDecision::ChangeTo(MaintenanceState::Restarting));
}

#[test]
fn control_plane_role_changes_only_if_the_reports_allow_it() {
    let role = HostRole::ControlPlane;
    let voters = [1, 2, 3].map(NodeId);
    let mut hosts = [1, 2, 3].map(control_plane_host);
    hosts[1].report = None;
    assert!(removal_rejection_reason(&hosts[0], role, &hosts, &voters).is_some());
    assert_eq!(removal_rejection_reason(&hosts[1], role, &hosts, &voters), None);

    let mut host = ObservedHost { record: host_record(1), ..control_plane_host(1) };
    assert!(addition_rejection_reason(&host, role).is_some_and(|reason| reason.contains("earlier control plane")));

    host.report.as_mut().expect("reporting").processes.clear();
    assert_eq!(addition_rejection_reason(&host, role), None);
}

/// Returns the steps for the dead host 1, which has node c1-1 and whose control plane node has been replaced.
fn steps_after(change: impl FnOnce(&mut ObservedReplacement)) -> Vec<Step> {
    let (mut hosts, cell) = serving_hosts();
    let old = ObservedHost { report: None, ..hosts.remove(0) };
    let node = ObservedNode {
        placed: old.record.nodes[0].clone(),
        cell: Some(cell),
        is_temporary: false,
        may_have_unsaved_writes: false,
        progress: Some("use --lost".into()),
    };
    let mut replacement = ObservedReplacement {
        old,
        new: control_plane_host(4),
        nodes: vec![node],
        voters: [2, 3, 4].map(member).to_vec(),
        is_old_silent: true,
        is_directory_on_hold: false,
    };

    change(&mut replacement);
    replacement.next_steps()
}

fn start_node_replacement(replacement: &mut ObservedReplacement, old: u64, new: u64) {
    replacement.nodes[0].cell.as_mut().expect("the cell exists").replacement = Some(NodeReplacement {
        old: NodeId(old),
        new: NodeId(new),
        planned_node: None,
        step: ReplaceStep::Joining,
        step_entered_at: Timestamp(5),
    });
}

#[test]
fn old_host_is_kept_until_its_nodes_and_its_vote_are_replaced() {
    let is_waiting = |steps: Vec<Step>| matches!(steps[..], [Step::Wait(_)]);
    assert_eq!(steps_after(|_| ()), [Step::ReplaceNode(node("c1", 1))]);
    assert!(is_waiting(steps_after(|replacement| replacement.new.report = None)));
    assert!(is_waiting(steps_after(|replacement| replacement.is_directory_on_hold = true)));
    assert!(is_waiting(steps_after(|replacement| replacement.nodes[0].may_have_unsaved_writes = true)));

    let steps_with_stopped_node = steps_after(|replacement| {
        start_node_replacement(replacement, 1, 4);
        replacement.nodes[0].placed.desired = DesiredState::Stop;
    });
    assert_eq!(steps_with_stopped_node, [Step::Wait("replacement of node c1-1: use --lost".into())]);

    assert!(steps_after(|replacement| replacement.nodes[0].placed.desired = DesiredState::Remove).is_empty());
    assert!(is_waiting(steps_after(|replacement| {
        replacement.nodes.clear();
        replacement.voters.push(member(1));
    })));
}

#[test]
fn unfinished_node_is_abandoned_and_failed_cell_is_not_waited_for() {
    assert_eq!(
        steps_after(|replacement| start_node_replacement(replacement, 9, 1)),
        [Step::AbandonNode(node("c1", 1))]
    );

    let steps_for_failed_cell = steps_after(|replacement| {
        let node = &mut replacement.nodes[0];
        node.placed.desired = DesiredState::Stop;
        node.cell.as_mut().expect("the cell exists").state = CellState::Failed { reason: String::new() };
    });
    assert!(steps_for_failed_cell.is_empty());
}

#[test]
fn invitation_cannot_outlast_the_longest_lifetime() {
    let is_refused_at_hour = |hour: u64| super::is_from_future(Timestamp(hour * 3_600_000), Timestamp(0));
    assert_eq!([1, 2].map(is_refused_at_hour), [false, true]);
}
