//! Tests of the commands that replace hosts and change their roles.

use super::tests::{assert_error_contains, host_name, host_record, node};
use crate::{
    directory::{
        command::{hosts::HostCommand, placement::PlacementCommand},
        read,
        record::hosts::{HostRecord, HostRole},
    },
    machine::tests::DirectoryFixture,
};
use bulkhead_hosting::allocation::NodeAllocation;
use bulkhead_model::{HostName, NodeId, restrictions::Restriction};

fn add_role(fixture: &mut DirectoryFixture, n: u8, role: HostRole) -> Result<(), String> {
    fixture.try_apply(HostCommand::AddHostRole { name: host_name(n), role, highest_member_id: NodeId(0) })
}

fn remove_role(fixture: &mut DirectoryFixture, n: u8, role: HostRole) -> Result<(), String> {
    fixture.try_apply(HostCommand::RemoveHostRole { name: host_name(n), role })
}

fn invite_successor(fixture: &mut DirectoryFixture, digest: &str, n: u8) -> Result<(), String> {
    let name = host_name(n);
    fixture.try_apply(HostCommand::InviteReplacement { invitation_digest: digest.into(), name, lifetime_seconds: 60 })
}

fn stored_host(fixture: &DirectoryFixture, name: &HostName) -> HostRecord {
    read::hosts::host(&fixture.store, name).expect("readable").expect("the host exists")
}

fn running_replacements(fixture: &DirectoryFixture) -> Vec<(HostName, HostName)> {
    read::hosts::running_replacements(&fixture.store).expect("readable")
}

/// Returns a directory in which hosts 1 to 3 run the control plane.
fn with_control_plane(host_count: u8) -> DirectoryFixture {
    let mut fixture = DirectoryFixture::with_hosts(host_count);
    for n in 1..=3 {
        add_role(&mut fixture, n, HostRole::ControlPlane).expect("the AZ has no control plane node");
    }
    fixture
}

fn successor(n: u8) -> HostRecord {
    HostRecord { control_plane_node_id: Some(NodeId(n.into())), public_key: format!("k{n}"), ..host_record(n) }
}

#[test]
fn reinstalled_machine_takes_name_address_and_roles_of_old_host() {
    let mut fixture = with_control_plane(3);
    let allocation = Some(NodeAllocation::default());
    fixture.apply_ok(PlacementCommand::AddNode {
        name: host_name(1),
        expected_host_version: 2,
        node: node("c1", 1),
        allocation,
    });
    add_role(&mut fixture, 1, HostRole::Worker).expect("added");
    invite_successor(&mut fixture, "r", 1).expect("invited");
    assert_error_contains(fixture.enrol("r", 1, host_record(1)), "cannot replace itself");
    let with_old_key = HostRecord { public_key: host_record(1).public_key, ..successor(4) };
    assert_error_contains(fixture.enrol("r", 1, with_old_key), "has the TLS key of host h1");

    let reinstalled = HostRecord { address: host_record(1).address, machine: host_record(1).machine, ..successor(4) };
    for _ in 0..2 {
        fixture.enrol("r", 1, reinstalled.clone()).expect("joining can be retried");
    }

    let old_name: HostName = "h1-old".parse().expect("a valid name");
    let old = stored_host(&fixture, &old_name);
    assert_eq!((old.control_plane_node_id, old.nodes.len()), (None, 1));
    assert_eq!(stored_host(&fixture, &host_name(1)), HostRecord { version: old.version, ..reinstalled });
    assert_eq!(running_replacements(&fixture), [(old_name, host_name(1))]);
    assert!(read::hosts::worker_role(&fixture.store, &host_name(1)).expect("readable").is_some());
    assert!(read::placement::allocation(&fixture.store, &node("c1", 1)).expect("readable").is_some());

    let restrictions = read::restrictions(&fixture.store, None).expect("readable");
    assert!(restrictions.get(&Restriction::RevokedOperatorToken("t1".into())).is_some());
}

#[test]
fn only_latest_invitation_is_valid_and_only_for_unchanged_roles() {
    let mut fixture = with_control_plane(3);
    invite_successor(&mut fixture, "first", 1).expect("invited");
    invite_successor(&mut fixture, "second", 1).expect("invited");
    assert!(running_replacements(&fixture).is_empty());
    assert_error_contains(fixture.enrol("first", 4, successor(4)), "unknown invitation token");
    assert_error_contains(fixture.enrol("second", 2, successor(4)), "choose another --name");

    add_role(&mut fixture, 1, HostRole::Router).expect("added");
    assert_error_contains(fixture.enrol("second", 4, successor(4)), "roles of host h1 have changed");
}

#[test]
fn successor_of_a_failed_successor_takes_over_from_both() {
    let mut fixture = with_control_plane(3);
    invite_successor(&mut fixture, "first", 1).expect("invited");
    fixture.enrol("first", 4, successor(4)).expect("enrolled");
    assert_error_contains(invite_successor(&mut fixture, "second", 1), "already being replaced by h4");

    invite_successor(&mut fixture, "second", 4).expect("invited");
    fixture.enrol("second", 7, successor(7)).expect("enrolled");
    assert_eq!(running_replacements(&fixture), [1, 4].map(|n| (host_name(n), host_name(7))));

    fixture.apply_ok(HostCommand::RemoveHost { name: host_name(1) });
    assert_eq!(read::hosts::removed_roles(&fixture.store, &host_name(1)).expect("readable"), None);

    fixture.apply_ok(HostCommand::RemoveHost { name: host_name(7) });
    assert!(read::hosts::replacements(&fixture.store).expect("readable").is_empty());
}

#[test]
fn control_plane_role_moves_within_an_az_and_gets_a_new_id() {
    let mut fixture = with_control_plane(6);
    assert_error_contains(add_role(&mut fixture, 6, HostRole::ControlPlane), "remove-role h3 control-plane");

    remove_role(&mut fixture, 3, HostRole::ControlPlane).expect("two nodes remain");
    assert_error_contains(remove_role(&mut fixture, 2, HostRole::ControlPlane), "three hosts");
    assert_error_contains(invite_successor(&mut fixture, "r", 2), "three hosts");

    add_role(&mut fixture, 6, HostRole::ControlPlane).expect("added");
    assert_eq!(stored_host(&fixture, &host_name(6)).control_plane_node_id, Some(NodeId(4)));
}

#[test]
fn last_router_and_worker_of_control_plane_host_cannot_be_removed() {
    let mut fixture = with_control_plane(3);
    add_role(&mut fixture, 1, HostRole::Router).expect("added");
    assert_error_contains(remove_role(&mut fixture, 1, HostRole::Router), "the only router");
    assert_error_contains(remove_role(&mut fixture, 1, HostRole::Worker), "always runs");

    let removed_roles =
        |fixture: &DirectoryFixture| read::hosts::removed_roles(&fixture.store, &host_name(1)).expect("readable");
    add_role(&mut fixture, 2, HostRole::Router).expect("added");
    remove_role(&mut fixture, 1, HostRole::Router).expect("another router exists");
    assert!(removed_roles(&fixture).is_some_and(|roles| roles.router));

    add_role(&mut fixture, 1, HostRole::Router).expect("added");
    assert_eq!(removed_roles(&fixture), None);
}
