//! Tests of hosts in the directory, and of the decisions about them.

use crate::{
    accounts::command::MergeRestrictions,
    directory::{
        command::hosts::HostCommand,
        read,
        record::{
            Cell,
            hosts::{DesiredState, HostRecord, Placed, Turn, WorkerRole},
        },
    },
    hosts::rules::fit,
    limits::hosts::{HOSTS_MAX, SILENT_AFTER},
    machine::tests::Fleet,
    provision::{
        blueprints::built_in,
        hosts::{
            rules::{Seen, choose},
            turns::{self, Next},
        },
        reports::Reports,
    },
};
use bulkhead_api::{CellNode, CellState};
use bulkhead_hosting::{
    files::to_toml,
    wire::{Host, HostState, Machine, NodeRef, ProcessReport, Report, Roles},
};
use bulkhead_model::{Az, Blueprint, HostName, NodeId, Timestamp};

const GIB: u64 = 1 << 30;

/// Hosts 1, 4 and 7 are in one AZ.
fn az(n: u8) -> Az {
    ["az-c", "az-a", "az-b"][usize::from(n % 3)].parse().expect("a label")
}

fn name(n: u8) -> HostName {
    format!("h{n}").parse().expect("a label")
}

pub fn record(n: u8) -> HostRecord {
    HostRecord {
        az: az(n),
        address: [10, 0, 0, n].into(),
        token_digest: format!("t{n}"),
        public_key: "k".into(),
        machine: Machine {
            id: Some(format!("m{n}")),
            cores: 4,
            memory_bytes: 16 * GIB,
            syncs_per_second: 900,
            write_bytes_per_second: GIB,
        },
        control_plane: None,
        router: false,
        build: "1".into(),
        turn: Turn::None,
        nodes: Vec::new(),
        version: 1,
    }
}

pub fn node(cell: &str, n: u8) -> NodeRef {
    let at = ([10, 0, 0, n], 9010).into();
    let node = CellNode { node: NodeId(n.into()), az: az(n), s3: at, admin: at, peer: at };
    NodeRef { cell: cell.parse().expect("a label"), requested: Timestamp(5), node }
}

impl Fleet {
    fn host(&mut self, command: HostCommand) -> Result<(), String> {
        self.apply(command).map(drop).map_err(|refusal| refusal.to_string())
    }

    fn invite(&mut self, digest: &str) {
        self.host(HostCommand::InviteHost { digest: digest.into(), az: az(1), roles: Roles::default(), seconds: 60 })
            .expect("invited");
    }

    fn enrol(&mut self, invitation: &str, n: u8, record: HostRecord) -> Result<(), String> {
        self.host(HostCommand::EnrolHost { invitation: invitation.into(), name: name(n), record: Box::new(record) })
    }

    pub fn with_hosts(count: u8) -> Self {
        let mut fleet = Self::default();
        for n in 1..=count {
            fleet.invite(&n.to_string());
            fleet.enrol(&n.to_string(), n, record(n)).expect("a new machine");
        }
        fleet
    }

    pub fn turn(&mut self, n: u8, from: Turn, to: Turn) -> Result<(), String> {
        self.host(HostCommand::TurnHost { name: name(n), from, to })
    }
}

#[track_caller]
pub fn says(result: Result<(), String>, words: &str) {
    assert!(result.as_ref().is_err_and(|why| why.contains(words)), "{result:?}");
}

#[test]
fn an_invitation_admits_one_machine_once_and_in_time() {
    let mut fleet = Fleet::with_hosts(1);
    assert_eq!(fleet.enrol("1", 1, record(1)), Ok(()), "its answer was lost");
    says(fleet.enrol("1", 2, record(2)), "already been used");
    says(fleet.enrol("1", 2, HostRecord { token_digest: "t1".into(), ..record(2) }), "already been used");
    says(fleet.enrol("none", 2, record(2)), "unknown invitation token");
    fleet.invite("2");
    says(fleet.enrol("2", 1, record(2)), "choose another --name");
    says(
        fleet.enrol("2", 2, HostRecord { address: record(1).address, ..record(2) }),
        "host h1 already has the address",
    );
    says(fleet.enrol("2", 2, HostRecord { machine: record(1).machine, ..record(2) }), "If it is a clone");
    fleet.time = Timestamp(60_001);
    says(fleet.enrol("2", 2, record(2)), "token expired at");
    fleet.host(HostCommand::RemoveHost { name: name(1) }).expect("it has no node");
    fleet.invite("3");
    says(fleet.enrol("3", 1, record(1)), "--wipe");
}

#[test]
fn a_host_never_runs_two_nodes_and_is_not_removed_with_one() {
    let mut fleet = Fleet::with_hosts(1);
    let place =
        |cell, n, desired| HostCommand::PlaceNode { name: name(1), node: node(cell, n), desired: Some(desired) };
    fleet.host(place("c1", 1, DesiredState::Run)).expect("it is free");
    says(fleet.host(place("c1", 4, DesiredState::Run)), "already has node c1-1");
    says(fleet.host(HostCommand::RemoveHost { name: name(1) }), "node replace c1-1");
    fleet.host(place("c1", 1, DesiredState::Stop)).expect("placed");
    says(fleet.host(place("c2", 1, DesiredState::Run)), "already has node c1-1");
    fleet.host(place("c1", 4, DesiredState::Run)).expect("in the place of the stopped one");
    says(fleet.host(place("c1", 1, DesiredState::Run)), "runs another node");
}

#[test]
fn hosts_of_two_azs_are_never_out_together() {
    let mut fleet = Fleet::with_hosts(4);
    fleet.turn(1, Turn::None, Turn::Restarting).expect("nobody is out");
    says(fleet.turn(2, Turn::None, Turn::Restarting), "host h1 in another AZ");
    fleet.turn(4, Turn::None, Turn::AwaitsDrain).expect("it only asks");
    fleet.turn(4, Turn::AwaitsDrain, Turn::Drained { boot: "b".into() }).expect("the same AZ");
}

/// Hosts 1 to 3, each with a ready node of the cell whose configuration has changed.
pub fn serving() -> (Vec<Seen>, Cell) {
    let seen = |n| {
        let process =
            ProcessReport { name: format!("c1-{n}"), is_ready: true, is_outdated: true, ..Default::default() };
        let report = Report { version: 1, processes: vec![process], ..Report::default() };
        let nodes = vec![Placed { node: node("c1", n), desired: DesiredState::Run }];
        Seen { name: name(n), record: HostRecord { nodes, ..record(n) }, report: Some(report) }
    };
    let nodes = (1..=3).map(|n| node("c1", n).node).collect();
    (
        (1..=3).map(seen).collect(),
        Cell { nodes, ..Cell::new("b".into(), "h".into(), CellState::Active, 1, Timestamp(5)) },
    )
}

#[test]
fn a_host_has_its_turn_only_while_its_cell_can_spare_it_and_until_its_node_is_ready() {
    let next = |change: fn(&mut [Seen], &mut Cell)| {
        let (mut hosts, mut cell) = serving();
        change(&mut hosts, &mut cell);
        turns::Fleet::new(&hosts, &[("c1".parse().expect("a label"), cell)], 1).next(&hosts[0])
    };
    fn not_ready(host: &mut Seen) {
        host.report.iter_mut().for_each(|report| report.processes[0].is_ready = false);
    }
    let waits = |what: &str| Next::Waits(what.into());
    assert_eq!(next(|_, _| ()), Next::Turn(Turn::Restarting));
    assert_eq!(next(|hosts, _| not_ready(&mut hosts[1])), waits("node c1-2 to be ready"));
    assert_eq!(next(|hosts, _| hosts[2].report = None), waits("node c1-3 to be ready"));
    assert_eq!(next(|hosts, _| hosts[2].record.turn = Turn::Restarting), waits("host h3 to return to service"));
    assert_eq!(next(|_, cell| cell.state = CellState::Certifying), waits("cell c1 to be certified"));
    assert_eq!(next(|hosts, _| hosts[0].record.turn = Turn::Restarting), Next::Turn(Turn::None));
    let old_report = next(|hosts, _| (hosts[0].record.turn, hosts[0].record.version) = (Turn::Restarting, 2));
    assert_eq!(old_report, waits("the host to apply its new configuration"));
    let starting = next(|hosts, _| {
        hosts[0].record.turn = Turn::Restarting;
        not_ready(&mut hosts[0]);
    });
    assert_eq!(starting, waits("c1-1 to be ready"));
}

#[test]
fn a_fitted_blueprint_is_valid_and_fits_the_machines_that_it_was_made_for() {
    let small = Blueprint::parse(built_in("small").expect("it comes with the program")).expect("valid");
    for (free_bytes, memory_bytes, cores, syncs_per_second) in
        [(8 * GIB, GIB, 1, 10), (931 * GIB, 16 * GIB, 4, 900), (200 << 40, 1 << 40, 128, 50_000)]
    {
        let machine = Machine { cores, memory_bytes, syncs_per_second, ..record(1).machine };
        let report = Some(Report { free_bytes, ..Report::default() });
        let host = |n| Host {
            name: name(n),
            az: az(n),
            address: record(n).address,
            roles: Roles::default(),
            state: HostState::Serving,
            waits_for: Vec::new(),
            build: String::new(),
            nodes: Vec::new(),
            machine: machine.clone(),
            report: report.clone(),
        };
        let fitted = fit::propose("fit", &[1, 2, 3].map(host), None).expect("a host in each AZ");
        assert!(Blueprint::parse(&to_toml(&fitted)).expect("valid").is_certifiable());
        assert!(fitted.disk_space() > free_bytes / 2, "most of the disk is used");
        let seen = [Seen {
            name: name(1),
            record: HostRecord { machine: machine.clone(), ..record(1) },
            report: report.clone(),
        }];
        assert_eq!(choose(&seen, &az(1), &fitted, 1).map(|free| free.len()), Ok(1));
        assert_eq!(choose(&seen, &az(1), &small, 1).is_ok(), cores >= 4);
        assert!(fit::propose("fit", &[1, 2].map(host), None).is_err_and(|why| why.contains("--az az-c")));
    }
}

#[test]
fn only_the_command_of_format_12_enrols_more_than_512_hosts() {
    let mut fleet = Fleet::default();
    for n in 0..=512_u32 {
        let invitation = n.to_string();
        let name: HostName = format!("h{n}").parse().expect("a label");
        let address = n.to_be_bytes().into();
        let machine = Machine::default();
        let record = Box::new(HostRecord { address, machine, token_digest: n.to_string(), ..record(1) });
        fleet.invite(&invitation);
        if n == 512 {
            says(fleet.enrol(&invitation, 1, (*record).clone()), "limit of 512 hosts");
        }
        fleet.host(HostCommand::EnrolHostV12 { invitation, name, record }).expect("enrolled");
    }
}

#[test]
fn the_worker_role_keeps_its_encoding() {
    let role = WorkerRole { region: Some("r".into()) };
    assert_eq!(hex::encode(crate::directory::format::encode(&role)), "0c010172");
    let digest = "d".into();
    let worker = Some(role);
    let invite = HostCommand::InviteHostV12 { digest, az: az(1), roles: Roles::default(), seconds: 9, worker };
    assert_eq!(
        hex::encode(postcard::to_extend(&invite, Vec::new()).expect("plain data")),
        "05016404617a2d6100000901010172"
    );
}

#[tokio::test(start_paused = true)]
async fn every_host_of_the_largest_fleet_is_heard_and_can_have_its_turn() {
    let reports = Reports::new(SILENT_AFTER, bulkhead_service::Env::for_tests(1).clock.clone());
    let mut all = Vec::new();
    let mut cells = Vec::new();
    for id in (0..HOSTS_MAX / 3).map(|n| format!("c{n}")) {
        let (hosts, cell) = serving();
        for (Seen { mut record, report, .. }, n) in hosts.into_iter().zip(1..=3) {
            let name: HostName = format!("{id}-{n}").parse().expect("a label");
            let mut report = report.expect("serving");
            (record.nodes[0].node, report.processes[0].name) = (node(&id, n), name.to_string());
            reports.hear(name.clone(), report);
            all.push(Seen { report: reports.of(&name), name, record });
        }
        cells.push((id.parse().expect("a label"), cell));
    }
    let fleet = turns::Fleet::new(&all, &cells, 1);
    assert!(all.iter().all(|host| fleet.next(host) == Next::Turn(Turn::Restarting)));
    all[0].record.turn = Turn::Restarting;
    let fleet = turns::Fleet::new(&all, &cells, 1);
    assert!(all[1..].iter().all(|host| fleet.next(host) == Next::Waits("host c0-1 to return to service".into())));
}

#[test]
fn removed_host_does_not_come_back_with_an_older_directory() {
    let [mut older, mut newer] = [2, 2].map(Fleet::with_hosts);
    newer.host(HostCommand::RemoveHost { name: name(2) }).expect("unused");
    let restrictions = read::restrictions(&newer.store, None).expect("readable");

    older.ok(MergeRestrictions { account: None, restrictions, needs_delivery: false });

    assert_eq!(read::hosts::hosts(&older.store).expect("readable").len(), 1);
    assert!(read::is_revoked(&older.store, &record(2).token_digest).expect("readable"));
}
