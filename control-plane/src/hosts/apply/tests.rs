//! Tests of host records in the directory, and of the decisions to restart or drain hosts.

use crate::{
    accounts::command::MergeRestrictions,
    directory::{
        command::{hosts::HostCommand, placement::PlacementCommand},
        read,
        record::{
            Cell,
            hosts::{DesiredState, HostRecord, MaintenanceState, PlacedNode, WorkerRole},
        },
    },
    limits::hosts::{HOST_UNREACHABLE_AFTER, HOSTS_MAX},
    machine::tests::DirectoryFixture,
    provision::{
        hosts::{
            maintenance::{self, MaintenanceDecision},
            rules::ObservedHost,
        },
        reports::LatestReports,
    },
};
use bulkhead_api::{CellNode, CellState};
use bulkhead_hosting::protocol::{HostReport, HostRoles, MachineHardware, NodeRef, ProcessReport};
use bulkhead_model::{Az, HostName, NodeId, Timestamp};

const GIB: u64 = 1 << 30;

/// Returns the AZ of host `n`. Hosts rotate through three AZs, so hosts 1, 4 and 7 share one.
fn az(n: u8) -> Az {
    ["az-c", "az-a", "az-b"][usize::from(n % 3)].parse().expect("a valid name")
}

pub fn host_name(n: u8) -> HostName {
    format!("h{n}").parse().expect("a valid name")
}

pub fn host_record(n: u8) -> HostRecord {
    HostRecord {
        az: az(n),
        address: [10, 0, 0, n].into(),
        token_digest: format!("t{n}"),
        public_key: "k".into(),
        machine: MachineHardware {
            machine_id_digest: Some(format!("m{n}")),
            cores: 4,
            memory_bytes: 16 * GIB,
            syncs_per_second: 900,
            write_bytes_per_second: GIB,
        },
        control_plane_node_id: None,
        runs_router: false,
        build: "1".into(),
        maintenance_state: MaintenanceState::None,
        nodes: Vec::new(),
        version: 1,
    }
}

pub fn node(cell: &str, n: u8) -> NodeRef {
    let address = ([10, 0, 0, n], 9010).into();
    let node = CellNode { node: NodeId(n.into()), az: az(n), s3: address, admin: address, peer: address };
    NodeRef { cell: cell.parse().expect("a valid name"), cell_created_at: Timestamp(5), node }
}

impl DirectoryFixture {
    pub fn invite(&mut self, digest: &str) {
        self.try_apply(HostCommand::InviteHost {
            invitation_digest: digest.into(),
            az: az(1),
            roles: HostRoles::default(),
            lifetime_seconds: 60,
            worker: None,
        })
        .expect("invited");
    }

    pub fn enrol(&mut self, invitation: &str, n: u8, host_record: HostRecord) -> Result<(), String> {
        self.try_apply(HostCommand::EnrolHost {
            invitation_digest: invitation.into(),
            name: host_name(n),
            record: Box::new(host_record),
        })
    }

    pub fn with_hosts(count: u8) -> Self {
        let mut fixture = Self::default();
        for n in 1..=count {
            fixture.invite(&n.to_string());
            fixture.enrol(&n.to_string(), n, host_record(n)).expect("a new machine");
        }
        fixture
    }

    pub fn set_maintenance_state(&mut self, n: u8, from: MaintenanceState, to: MaintenanceState) -> Result<(), String> {
        self.try_apply(HostCommand::SetMaintenanceState { name: host_name(n), from, to })
    }
}

#[track_caller]
pub fn assert_error_contains(result: Result<(), String>, expected: &str) {
    assert!(result.as_ref().is_err_and(|reason| reason.contains(expected)), "{result:?}");
}

#[test]
fn invitation_admits_one_machine_before_it_expires() {
    let mut fixture = DirectoryFixture::with_hosts(1);
    assert_eq!(fixture.enrol("1", 1, host_record(1)), Ok(()), "a retry after a lost response succeeds");
    assert_error_contains(fixture.enrol("1", 2, host_record(2)), "already been used");
    assert_error_contains(
        fixture.enrol("1", 2, HostRecord { token_digest: "t1".into(), ..host_record(2) }),
        "already been used",
    );

    assert_error_contains(fixture.enrol("none", 2, host_record(2)), "unknown invitation token");
    fixture.invite("2");
    assert_error_contains(fixture.enrol("2", 1, host_record(2)), "choose another --name");
    assert_error_contains(
        fixture.enrol("2", 2, HostRecord { address: host_record(1).address, ..host_record(2) }),
        "host h1 already has the address",
    );

    assert_error_contains(
        fixture.enrol("2", 2, HostRecord { machine: host_record(1).machine, ..host_record(2) }),
        "If it is a clone",
    );

    fixture.time = Timestamp(60_001);
    assert_error_contains(fixture.enrol("2", 2, host_record(2)), "token expired at");
    fixture.try_apply(HostCommand::RemoveHost { name: host_name(1) }).expect("the host has no node");
    fixture.invite("3");
    assert_error_contains(fixture.enrol("3", 1, host_record(1)), "--wipe");
}

#[test]
fn format_10_host_runs_at_most_one_node_and_is_removable_only_if_empty() {
    let mut fixture = DirectoryFixture::with_hosts(1);
    let place =
        |cell, n, desired| HostCommand::PlaceNode { name: host_name(1), node: node(cell, n), desired: Some(desired) };
    fixture.try_apply(place("c1", 1, DesiredState::Run)).expect("the host is free");
    assert_error_contains(fixture.try_apply(place("c1", 4, DesiredState::Run)), "already has node c1-1");
    assert_error_contains(fixture.try_apply(HostCommand::RemoveHost { name: host_name(1) }), "node replace c1-1");
    fixture.try_apply(place("c1", 1, DesiredState::Stop)).expect("placed");
    assert_error_contains(fixture.try_apply(place("c2", 1, DesiredState::Run)), "already has node c1-1");
    fixture
        .try_apply(place("c1", 4, DesiredState::Run))
        .expect("a new node may replace a stopped node of the same cell");
    assert_error_contains(fixture.try_apply(place("c1", 1, DesiredState::Run)), "runs another node");
}

#[test]
fn host_takes_one_node_of_each_cell_unless_it_has_changed_since_the_plan() {
    let mut fixture = DirectoryFixture::with_hosts(1);
    let mut add = |cell, n, expected_host_version| {
        let node = node(cell, n);
        let command = PlacementCommand::AddNode { name: host_name(1), expected_host_version, node, allocation: None };
        fixture.try_apply(command)
    };

    assert_eq!(add("c1", 1, 1), Ok(()));
    assert_error_contains(add("c2", 1, 1), "has changed");
    assert_eq!(add("c2", 1, 2), Ok(()));
    assert_error_contains(add("c2", 4, 3), "already has node c2-1");
}

#[test]
fn hosts_of_two_azs_are_never_out_of_service_together() {
    let mut fixture = DirectoryFixture::with_hosts(4);
    fixture
        .set_maintenance_state(1, MaintenanceState::None, MaintenanceState::Restarting)
        .expect("no host is out of service");
    assert_error_contains(
        fixture.set_maintenance_state(2, MaintenanceState::None, MaintenanceState::Restarting),
        "host h1 in another AZ",
    );

    fixture
        .set_maintenance_state(4, MaintenanceState::None, MaintenanceState::DrainRequested)
        .expect("requesting a drain does not take the host out of service");
    fixture
        .set_maintenance_state(4, MaintenanceState::DrainRequested, MaintenanceState::Drained { boot_id: "b".into() })
        .expect("the other out-of-service host is in the same AZ");
}

/// Returns hosts 1 to 3 and their cell. Each host runs a ready node whose configuration is outdated, so the host needs
/// a restart.
pub fn serving_hosts() -> (Vec<ObservedHost>, Cell) {
    let observed_host = |n| {
        let process =
            ProcessReport { name: format!("c1-{n}"), is_ready: true, is_outdated: true, ..Default::default() };
        let report = HostReport { desired_state_version: 1, processes: vec![process], ..HostReport::default() };
        let nodes = vec![PlacedNode { node_ref: node("c1", n), desired: DesiredState::Run }];
        ObservedHost { name: host_name(n), record: HostRecord { nodes, ..host_record(n) }, report: Some(report) }
    };

    let nodes = (1..=3).map(|n| node("c1", n).node).collect();
    (
        (1..=3).map(observed_host).collect(),
        Cell { nodes, ..Cell::new("b".into(), "h".into(), CellState::Active, 1, Timestamp(5)) },
    )
}

#[test]
fn host_restarts_only_if_cell_tolerates_it_and_waits_for_its_node() {
    let decide_after = |change: fn(&mut [ObservedHost], &mut Cell)| {
        let (mut hosts, mut cell) = serving_hosts();
        change(&mut hosts, &mut cell);
        maintenance::FleetState::new(&hosts, &[("c1".parse().expect("a valid name"), cell)], 1)
            .decide_maintenance(&hosts[0])
    };

    fn mark_not_ready(host: &mut ObservedHost) {
        host.report.iter_mut().for_each(|report| report.processes[0].is_ready = false);
    }

    let waits_for = |condition: &str| MaintenanceDecision::Wait(condition.into());
    assert_eq!(decide_after(|_, _| ()), MaintenanceDecision::ChangeTo(MaintenanceState::Restarting));
    assert_eq!(decide_after(|hosts, _| mark_not_ready(&mut hosts[1])), waits_for("node c1-2 to be ready"));
    assert_eq!(decide_after(|hosts, _| hosts[2].report = None), waits_for("node c1-3 to be ready"));
    assert_eq!(
        decide_after(|hosts, _| hosts[2].record.maintenance_state = MaintenanceState::Restarting),
        waits_for("host h3 to return to service")
    );

    assert_eq!(decide_after(|_, cell| cell.state = CellState::Certifying), waits_for("cell c1 to be certified"));
    assert_eq!(
        decide_after(|hosts, _| hosts[0].record.maintenance_state = MaintenanceState::Restarting),
        MaintenanceDecision::ChangeTo(MaintenanceState::None)
    );

    let stale_report_decision = decide_after(|hosts, _| {
        (hosts[0].record.maintenance_state, hosts[0].record.version) = (MaintenanceState::Restarting, 2)
    });
    assert_eq!(stale_report_decision, waits_for("the host to apply its new configuration"));

    let starting_decision = decide_after(|hosts, _| {
        hosts[0].record.maintenance_state = MaintenanceState::Restarting;
        mark_not_ready(&mut hosts[0]);
    });
    assert_eq!(starting_decision, waits_for("c1-1 to be ready"));
}

#[test]
fn only_format_12_command_enrols_more_than_512_hosts() {
    let mut fixture = DirectoryFixture::default();
    for n in 0..=512_u32 {
        let invitation = n.to_string();
        let name: HostName = format!("h{n}").parse().expect("a valid name");
        let address = n.to_be_bytes().into();
        let machine = MachineHardware::default();
        let host_record = Box::new(HostRecord { address, machine, token_digest: n.to_string(), ..host_record(1) });
        fixture.invite(&invitation);
        if n == 512 {
            let invitation_digest = invitation.clone();
            let superseded =
                HostCommand::EnrolHostV10 { invitation_digest, name: name.clone(), record: host_record.clone() };
            assert_error_contains(fixture.try_apply(superseded), "limit of 512 hosts");
        }
        fixture
            .try_apply(HostCommand::EnrolHost { invitation_digest: invitation, name, record: host_record })
            .expect("enrolled");
    }
}

#[test]
fn worker_role_encoding_is_stable() {
    let role = WorkerRole { region: Some("r".into()) };
    assert_eq!(hex::encode(crate::directory::format::encode(&role)), "0c010172");
    let digest = "d".into();
    let worker = Some(role);
    let invite = HostCommand::InviteHost {
        invitation_digest: digest,
        az: az(1),
        roles: HostRoles::default(),
        lifetime_seconds: 9,
        worker,
    };
    assert_eq!(hex::encode(postcard::to_vec(&invite).expect("plain data")), "05016404617a2d6100000901010172");
}

#[tokio::test(start_paused = true)]
async fn every_host_of_largest_fleet_can_report_and_restart() {
    let reports = LatestReports::new(HOST_UNREACHABLE_AFTER, bulkhead_service::Env::for_tests(1).clock.clone());
    let mut all_hosts = Vec::new();
    let mut cells = Vec::new();
    for id in (0..HOSTS_MAX / 3).map(|n| format!("c{n}")) {
        let (hosts, cell) = serving_hosts();
        for (ObservedHost { record: mut host_record, report, .. }, n) in hosts.into_iter().zip(1..=3) {
            let name: HostName = format!("{id}-{n}").parse().expect("a valid name");
            let mut report = report.expect("serving");
            (host_record.nodes[0].node_ref, report.processes[0].name) = (node(&id, n), name.to_string());
            reports.record(name.clone(), report);
            all_hosts.push(ObservedHost { report: reports.get(&name), name, record: host_record });
        }

        cells.push((id.parse().expect("a valid name"), cell));
    }

    let fleet_state = maintenance::FleetState::new(&all_hosts, &cells, 1);
    assert!(all_hosts.iter().all(
        |host| fleet_state.decide_maintenance(host) == MaintenanceDecision::ChangeTo(MaintenanceState::Restarting)
    ));
    all_hosts[0].record.maintenance_state = MaintenanceState::Restarting;

    let fleet_state = maintenance::FleetState::new(&all_hosts, &cells, 1);
    assert!(all_hosts[1..].iter().all(|host| fleet_state.decide_maintenance(host)
        == MaintenanceDecision::Wait("host c0-1 to return to service".into())));
}

#[test]
fn host_removal_survives_restoring_an_older_directory() {
    let [mut older, mut newer] = [2, 2].map(DirectoryFixture::with_hosts);
    newer.try_apply(HostCommand::RemoveHost { name: host_name(2) }).expect("the host has no nodes");
    let restrictions = read::restrictions(&newer.store, None).expect("readable");

    older.apply_ok(MergeRestrictions { account: None, restrictions, must_send_to_cell: false });

    assert_eq!(read::hosts::hosts(&older.store).expect("readable").len(), 1);
    assert!(read::is_token_revoked(&older.store, &host_record(2).token_digest).expect("readable"));
}
