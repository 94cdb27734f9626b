//! Tests of a standalone server's registration, and of the host commands that concern such a server.

use super::{
    standalone::{ChangedRecords, changed_records},
    tests::{assert_error_contains, host_name, host_record},
};
use crate::{
    directory::{
        command::{
            Command,
            hosts::HostCommand,
            placement::PlacementCommand,
            standalone::{RegisterStandaloneServer, StandaloneCell},
        },
        read,
        record::hosts::{DesiredState, HostRecord, HostRole, MaintenanceState},
    },
    machine::tests::DirectoryFixture,
};
use bulkhead_api::{CellNode, CellState};
use bulkhead_hosting::protocol::{STANDALONE_NAME, standalone_az, standalone_cell};
use bulkhead_model::{NodeId, api::control_plane::ResourceAmounts};

/// The number of the server among the hosts.
const SERVER: u8 = 9;

pub fn server_record() -> HostRecord {
    HostRecord { az: standalone_az(), control_plane_node_id: Some(NodeId(1)), runs_router: true, ..host_record(SERVER) }
}

fn registration(port: u16, bytes: u64) -> RegisterStandaloneServer {
    let address = (server_record().address, port).into();
    let cell = StandaloneCell {
        node: CellNode { node: NodeId(1), az: standalone_az(), s3: address, admin: address, peer: address },
        blueprint: STANDALONE_NAME.into(),
        blueprint_hash: "h".into(),
        blueprint_text: "t".into(),
        region: "r".into(),
        capacity: ResourceAmounts { accounts: 10, bytes, objects: 10, requests: 0 },
    };
    let host = Box::new(server_record());
    RegisterStandaloneServer { name: host_name(SERVER), host, cell: Some(cell), is_new: false }
}

fn first_registration() -> RegisterStandaloneServer {
    RegisterStandaloneServer { is_new: true, ..registration(1, 100) }
}

fn with_server() -> DirectoryFixture {
    let mut fixture = DirectoryFixture::default();
    fixture.apply_ok(first_registration());
    fixture
}

fn stored_server(fixture: &DirectoryFixture) -> HostRecord {
    read::hosts::host(&fixture.store, &host_name(SERVER)).expect("readable").expect("the server is a host")
}

/// Joins host `n` with the control plane role and a router.
fn join(fixture: &mut DirectoryFixture, n: u8) -> Result<(), String> {
    let node_id = Some(NodeId(u64::from(n) + 1));
    fixture.invite(&n.to_string());
    fixture.enrol(&n.to_string(), n, HostRecord { control_plane_node_id: node_id, runs_router: true, ..host_record(n) })
}

fn set_node_state(fixture: &mut DirectoryFixture, desired: Option<DesiredState>) {
    let node = stored_server(fixture).nodes.remove(0).node_ref;
    fixture.apply_ok(PlacementCommand::SetNodeState { name: host_name(SERVER), node, desired });
}

fn retire_cell(fixture: &mut DirectoryFixture) {
    fixture.advance_cell_state(STANDALONE_NAME, CellState::Draining).expect("the cell is empty");
    fixture.apply_ok(Command::DismantleCell { cell: standalone_cell(), delete_record: false });
    set_node_state(fixture, Some(DesiredState::Remove));

    fixture.apply_ok(registration(7, 100));
    assert_eq!(stored_server(fixture).nodes[0].desired, DesiredState::Remove);

    set_node_state(fixture, None);
    fixture.advance_cell_state(STANDALONE_NAME, CellState::Retired).expect("the node is gone");
}

#[test]
fn registration_creates_an_active_cell_and_then_follows_its_ports_and_disk() {
    let mut fixture = with_server();
    let first = fixture.cell_record(STANDALONE_NAME);
    assert!(first.is_standalone() && first.state == CellState::Active);
    assert!(read::blueprint(&fixture.store, "h").expect("readable").is_some());

    let repeated = changed_records(&fixture.store, &registration(1, 100), fixture.time).expect("accepted");
    assert_eq!(repeated, ChangedRecords::default());

    fixture.create_account(1, &[STANDALONE_NAME]).expect("the cell has room");
    let routing_version = read::meta(&fixture.store).expect("readable").routing_version;
    fixture.apply_ok(registration(2, 200));

    let cell = fixture.cell_record(STANDALONE_NAME);
    assert_eq!((cell.nodes[0].s3.port(), cell.capacity().bytes, cell.account_count), (2, 200, 1));
    let server = stored_server(&fixture);
    assert_eq!((&server.nodes[0].node_ref.node, server.version), (&cell.nodes[0], 2));
    let meta = read::meta(&fixture.store).expect("readable");
    assert_eq!((meta.routing_version, meta.cell_count), (routing_version + 1, 1));
}

#[test]
fn cell_is_created_only_for_a_new_node_in_an_empty_fleet() {
    let missing = "no record of this server's cell";
    assert_error_contains(DirectoryFixture::default().try_apply(registration(1, 100)), missing);
    assert_error_contains(DirectoryFixture::with_cells(&["c1"], 1).try_apply(first_registration()), missing);
    assert_error_contains(DirectoryFixture::with_hosts(1).try_apply(first_registration()), missing);

    let mut fixture = with_server();
    assert_eq!(fixture.try_apply(first_registration()), Ok(()));
    fixture.create_account(1, &[STANDALONE_NAME]).expect("the cell has room");
    assert_error_contains(fixture.try_apply(first_registration()), "the server's node is empty");
}

#[test]
fn ordinary_cell_or_host_is_never_converted() {
    let mut fixture = DirectoryFixture::with_cells(&[STANDALONE_NAME], 1);
    assert_error_contains(fixture.try_apply(first_registration()), "ordinary cell");

    let mut fixture = DirectoryFixture::with_hosts(1);
    let as_host = RegisterStandaloneServer { name: host_name(1), ..first_registration() };
    assert_error_contains(fixture.try_apply(as_host), "host h1 has this server's name");
}

#[test]
fn address_changes_only_until_a_host_joins() {
    let at = |n: u8| {
        let host = Box::new(HostRecord { address: [10, 0, 1, n].into(), ..server_record() });
        RegisterStandaloneServer { host, ..registration(1, 100) }
    };

    let mut fixture = with_server();
    assert_eq!(fixture.try_apply(at(1)), Ok(()));
    join(&mut fixture, 1).expect("a new machine");
    assert_error_contains(fixture.try_apply(at(2)), "--fleet-address 10.0.1.1");
    assert_eq!(fixture.try_apply(at(1)), Ok(()));
}

#[test]
fn server_cannot_be_drained_replaced_or_given_other_roles() {
    let mut fixture = with_server();
    let name = || host_name(SERVER);
    for command in [
        HostCommand::SetMaintenanceState {
            name: name(),
            from: MaintenanceState::None,
            to: MaintenanceState::DrainRequested,
        },
        HostCommand::InviteReplacement { invitation_digest: "d".into(), name: name(), lifetime_seconds: 60 },
        HostCommand::AddHostRole { name: name(), role: HostRole::Worker, highest_member_id: NodeId(1) },
        HostCommand::RemoveHostRole { name: name(), role: HostRole::Router },
    ] {
        assert_error_contains(fixture.try_apply(command), "is a standalone server");
    }
}

#[test]
fn server_is_removed_only_after_its_cell_and_roles_have_moved_and_never_returns() {
    let mut fixture = with_server();
    let remove = || HostCommand::RemoveHost { name: host_name(SERVER) };
    assert_error_contains(fixture.try_apply(remove()), "the only copy");

    retire_cell(&mut fixture);
    fixture.apply_ok(first_registration());
    assert_eq!(fixture.cell_record(STANDALONE_NAME).state, CellState::Retired);
    assert!(stored_server(&fixture).nodes.is_empty());
    assert_error_contains(fixture.try_apply(remove()), "the only router");

    for n in 1..=3 {
        assert!(fixture.try_apply(remove()).is_err());
        join(&mut fixture, n).expect("the server does not count as one of the three");
    }
    assert_eq!(fixture.try_apply(remove()), Ok(()));

    assert_error_contains(fixture.try_apply(first_registration()), "was removed");
    let host = Box::new(HostRecord { token_digest: "another".into(), ..server_record() });
    let with_new_token = RegisterStandaloneServer { host, ..first_registration() };
    assert_error_contains(fixture.try_apply(with_new_token), "was removed");
}
