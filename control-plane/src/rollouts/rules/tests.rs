//! Tests of rollouts on a simulated fleet, in which a restarted process first becomes ready and only later has all its
//! chunk replicas.

use super::*;
use crate::{directory::record::rollout::RolloutCriteria, hosts::apply::tests::node, machine::tests::cell_id};
use bulkhead_hosting::process_record::ProcessInstance;
use bulkhead_model::{Blueprint, NodeId};

fn cell(name: &str, accounts: u64) -> (CellId, Cell) {
    let nodes = (1..=3).map(|n| node(name, n).node).collect();
    (
        cell_id(name),
        Cell {
            nodes,
            account_count: accounts,
            ..Cell::new("b".into(), "h".into(), CellState::Active, 9, Timestamp(5))
        },
    )
}

pub fn sample_rollout(waves: Vec<Wave>) -> BuildRollout {
    BuildRollout {
        build: "2".into(),
        criteria: RolloutCriteria { bake_seconds: 60, requests_min: 100, finishes_automatically: false },
        has_new_data_format: true,
        state: RolloutState::Running,
        waves,
        initial_builds: [("c1-1".into(), "1".into())].into(),
        previous_build: "1".into(),
        updated_processes: Vec::new(),
        restart: None,
        recent_restart_seconds: Vec::new(),
        progress: "begun".into(),
        operation: 0,
        version: 0,
    }
}

pub fn running_process(build: &str, pid: u32) -> Option<RunningProcess> {
    let instance = ProcessInstance { pid, start_ticks: 1, boot_id: "b".into() };
    Some(RunningProcess { build: build.into(), instance, memory_bytes: 100 << 20 })
}

fn running(process: &mut Process) -> &mut RunningProcess {
    process.running.as_mut().expect("the process is running")
}

struct SimulatedFleet {
    rollout: BuildRollout,
    processes: Vec<Process>,
    cells: Vec<(CellId, Cell)>,
    now: Timestamp,
    restarted: Vec<String>,
    disk_scan_allowance: Duration,
}

impl SimulatedFleet {
    fn new() -> Self {
        let cells = vec![cell("c1", 7), cell("c2", 2)];
        let groups = [
            ("c1", ProcessGroup::Cell(cell_id("c1"))),
            ("c2", ProcessGroup::Cell(cell_id("c2"))),
            ("r", ProcessGroup::Routers),
            ("p", ProcessGroup::ControlPlane),
        ];

        let process = |name: &str, group: &ProcessGroup, n| Process {
            name: format!("{name}-{n}"),
            group: group.clone(),
            node_id: NodeId(n),
            admin_address: ([127, 0, 0, 1], 1).into(),
            s3_address: None,
            running: running_process("1", 0),
            started_with_build: None,
            last_stopped_instance: None,
            is_expected_down: false,
            has_rollout_build: true,
            is_ready: true,
            has_all_chunk_replicas: true,
            is_leader: n == 1,
        };

        let processes = groups.iter().flat_map(|(name, group)| [1, 2, 3].map(|n| process(name, group, n))).collect();
        Self {
            rollout: sample_rollout(plan_waves(&cells, |_| None)),
            processes,
            cells,
            now: Timestamp(0),
            restarted: Vec::new(),
            disk_scan_allowance: Duration::ZERO,
        }
    }

    fn process(&mut self, name: &str) -> &mut Process {
        self.processes.iter_mut().find(|process| process.name == name).expect("the process exists")
    }

    /// Returns the next action, and asserts that it does not depend on the status of cells that `cells_to_query` leaves
    /// out.
    fn next_action(&self) -> RolloutAction {
        let queried = cells_to_query(&self.rollout, &self.processes);
        let mut observed = self.processes.clone();
        for node in observed
            .iter_mut()
            .filter(|process| matches!(&process.group, ProcessGroup::Cell(cell) if !queried.contains(cell)))
        {
            node.is_ready = false;
            node.has_all_chunk_replicas = false;
            node.is_leader = false;
        }

        let rollout_action = self.next_action_with(&observed);
        assert_eq!(rollout_action, self.next_action_with(&self.processes));
        rollout_action
    }

    fn next_action_with(&self, processes: &[Process]) -> RolloutAction {
        let cells = &self.cells;
        next_action(
            &self.rollout,
            &FleetStatus {
                processes,
                cells,
                voters: &[NodeId(1), NodeId(2), NodeId(3)],
                blocking_work: None,
                now: self.now,
                leader_since: Timestamp(0),
                disk_scan_allowance: self.disk_scan_allowance,
            },
        )
    }

    /// Performs the rollout's next action and advances the simulated processes by one step. Every bake succeeds.
    fn step(&mut self) {
        let rollout_action = match self.next_action() {
            RolloutAction::Bake(_) => finish_wave(&self.rollout, "good"),
            rollout_action => rollout_action,
        };

        if let RolloutAction::UpdateRecord(next, _) = rollout_action {
            self.rollout = *next;
        }

        for process in &mut self.processes {
            let build = self.rollout.desired_build(&process.name, None);
            if self.rollout.is_restarting(&process.name) && !process.runs_build(build) {
                self.restarted.push(process.name.clone());
                process.running = running_process(build, self.restarted.len() as u32);
                process.is_ready = false;
                process.has_all_chunk_replicas = false;
            } else if process.running.is_some() {
                // Restoring a node's replicas takes several steps longer than becoming ready.
                process.has_all_chunk_replicas |= process.is_ready && self.now.0.is_multiple_of(7);
                process.is_ready = true;
            }
        }

        self.now.0 += 1;
    }

    fn run_until(&mut self, condition: impl Fn(&Self) -> bool) {
        for _ in 0..1_000 {
            if condition(self) {
                return;
            }

            let processes_before = self.processes.clone();
            let restart_count = self.restarted.len();
            self.step();

            let restarted = processes_before
                .iter()
                .find(|process| self.restarted.get(restart_count) == Some(&process.name) && process.is_ready);
            let mut peers = processes_before.iter().filter(|peer| {
                restarted.is_some_and(|process| process.group == peer.group && process.name != peer.name)
            });
            assert!(
                peers.all(|peer| peer.is_ready
                    && (peer.has_all_chunk_replicas || !matches!(peer.group, ProcessGroup::Cell(_)))),
                "{restarted:?} was restarted while a peer was unhealthy"
            );
        }

        panic!("the condition was never met: {:?}", self.next_action());
    }

    fn rollback_reason(&self) -> String {
        match self.next_action() {
            RolloutAction::UpdateRecord(ref next, _) if let RolloutState::RollingBack { reason } = &next.state => {
                reason.clone()
            }
            _ => String::new(),
        }
    }

    fn is_baking(&self) -> bool {
        matches!(self.next_action(), RolloutAction::Bake(_))
    }
}

#[test]
fn waves_start_with_smallest_cell_that_has_tenants_and_get_larger() {
    let cells: Vec<_> = (0..100).map(|n| cell(&format!("c{n}"), n)).collect();
    let descriptions: Vec<_> =
        plan_waves(&cells, |_| Some(cell_id("trial-1"))).iter().map(ToString::to_string).collect();
    let expected = "the new cell trial-1, node c1-3, cell c1, 4 more cells, 20 more cells, the other cells, the \
        routers, the control plane";
    assert_eq!(descriptions.join(", "), expected);
}

#[test]
fn processes_upgrade_one_at_a_time_and_roll_back_in_reverse() {
    let mut fleet = SimulatedFleet::new();
    fleet.run_until(|fleet| !fleet.rollout.is_in_progress());
    let order = "c2-3 c2-2 c2-1 c1-2 c1-3 c1-1 r-2 r-3 r-1 p-2 p-3 p-1";
    assert_eq!((fleet.restarted.join(" ").as_str(), &fleet.rollout.state), (order, &RolloutState::AwaitingFinish));
    fleet.rollout.state = RolloutState::RollingBack { reason: "asked".into() };
    fleet.run_until(|fleet| !fleet.rollout.is_in_progress());
    assert!(fleet.restarted[12..].iter().eq(order.rsplit(' ')), "{:?}", fleet.restarted);
    assert!(fleet.processes.iter().all(|process| process.runs_build("1")));
}

#[test]
fn crash_or_leak_causes_rollback_but_stop_or_reboot_does_not() {
    let rollback_reason_after = |change: fn(&mut Process)| {
        let mut fleet = SimulatedFleet::new();
        fleet.run_until(SimulatedFleet::is_baking);
        fleet.rollout.state = RolloutState::Paused;
        change(fleet.process("c2-3"));
        fleet.rollback_reason()
    };

    assert_eq!(rollback_reason_after(|_| ()), "");
    assert_eq!(rollback_reason_after(|node| node.running = None), "c2-3 has crashed");
    assert_eq!(
        rollback_reason_after(|node| node.running = running_process("2", 77)),
        "c2-3 has crashed",
        "a crash is detected even if the process was restarted"
    );

    assert!(rollback_reason_after(|node| running(node).memory_bytes = 457 << 20).contains("of memory"));

    assert_eq!(rollback_reason_after(|node| running(node).memory_bytes = 456 << 20), "");
    assert_eq!(
        rollback_reason_after(|node| (node.last_stopped_instance, node.running) =
            (node.running.take().map(|process| process.instance), running_process("2", 77))),
        ""
    );

    assert_eq!(rollback_reason_after(|node| (node.running, node.is_expected_down) = (None, true)), "");
    assert_eq!(rollback_reason_after(|node| running(node).instance.boot_id = "next".into()), "");
}

#[test]
fn restart_that_takes_three_times_as_long_as_usual_causes_rollback() {
    let mut fleet = SimulatedFleet::new();
    fleet.rollout.recent_restart_seconds = vec![30, 12];
    fleet.run_until(|fleet| fleet.rollout.restart.is_some());
    fleet.process("c2-3").running = None;
    fleet.process("c2-3").started_with_build = Some("2".into());
    assert!(fleet.rollback_reason().contains("exited right after starting"));
    fleet.process("c2-3").started_with_build = Some("1".into());
    fleet.now = Timestamp(89_000);
    assert_eq!(fleet.next_action(), RolloutAction::Wait("waiting for c2-3 to be ready".into()));
    fleet.now = Timestamp(91_000);
    assert_eq!(fleet.rollback_reason(), "c2-3 is not ready after 1m 30s");

    let dense_blueprint = Blueprint::parse(include_str!("../../../../blueprints/dense.toml")).expect("valid");
    fleet.disk_scan_allowance = dense_blueprint.startup_disk_scan_time();
    fleet.now = Timestamp(20 * 60_000);
    assert_eq!(fleet.rollback_reason(), "", "a node with full spinning disks needs longer");
    fleet.now = Timestamp(30 * 60_000);
    assert!(fleet.rollback_reason().contains("is not ready"));
}

#[test]
fn control_plane_reverting_to_old_build_causes_rollback() {
    let mut fleet = SimulatedFleet::new();
    fleet.run_until(|fleet| fleet.rollout.is_restarting("p-1"));
    fleet.process("p-1").running = running_process("1", 77);
    assert!(fleet.rollback_reason().contains("reverted to its old build"));
}

#[test]
fn control_plane_is_not_restarted_while_a_voter_has_no_host() {
    let expected = RolloutAction::Wait("waiting for the other nodes of the control plane to be ready".into());
    let mut fleet = SimulatedFleet::new();
    fleet.run_until(|fleet| fleet.restarted.len() == 10 && fleet.rollout.restart.is_none());
    fleet.processes.retain(|process| process.name != "p-3");
    (0..5).for_each(|_| fleet.step());
    assert_eq!(fleet.next_action(), expected);

    fleet.rollout.state = RolloutState::RollingBack { reason: "requested".into() };
    assert_eq!(fleet.next_action(), expected);
}

#[test]
fn rollback_waits_for_drained_host_but_not_for_missing_replicas() {
    let mut fleet = SimulatedFleet::new();
    fleet.run_until(|fleet| fleet.restarted.len() == 3 && fleet.is_baking());
    fleet.rollout.state = RolloutState::RollingBack { reason: "asked".into() };
    (
        fleet.process("c2-2").has_all_chunk_replicas,
        fleet.process("c2-3").has_all_chunk_replicas,
        fleet.process("c2-1").has_all_chunk_replicas,
    ) = (false, false, true);

    assert!(
        matches!(fleet.next_action(), RolloutAction::UpdateRecord(next, _) if next.is_restarting("c2-2")),
        "{:?}",
        fleet.next_action()
    );

    fleet.process("c2-1").is_expected_down = true;
    assert_eq!(fleet.next_action(), RolloutAction::Wait("waiting for node c2-1 to be ready".into()));
}

#[test]
fn down_nodes_roll_back_first_without_waiting_for_each_other() {
    let mut fleet = SimulatedFleet::new();
    fleet.run_until(|fleet| fleet.restarted.len() == 6 && fleet.is_baking());
    fleet.processes.iter_mut().for_each(|process| process.has_all_chunk_replicas = true);
    for name in ["c2-3", "c2-1"] {
        let node = fleet.process(name);
        node.running = None;
        node.is_ready = false;
    }

    fleet.run_until(|fleet| fleet.restarted.len() == 7);
    assert!(
        matches!(fleet.next_action(), RolloutAction::UpdateRecord(next, _) if next.is_restarting("c2-3")),
        "the rollback does not wait for c2-1, which cannot become ready without a majority"
    );

    fleet.run_until(|fleet| !fleet.rollout.is_in_progress());
    assert_eq!(fleet.restarted[6..].join(" "), "c2-1 c2-3 c1-1 c1-3 c1-2 c2-2");
}

#[test]
fn failed_certification_cell_is_removed_and_no_other_cell_is_upgraded() {
    let mut fleet = SimulatedFleet::new();
    fleet.rollout.waves = plan_waves(&fleet.cells, |_| Some(cell_id("trial-1")));
    assert_eq!(fleet.next_action(), RolloutAction::StampCell { cell: cell_id("trial-1"), template: cell_id("c2") });
    assert_eq!(
        [cell_id("trial-1"), cell_id("c3")].map(|cell| fleet.rollout.desired_build("n", Some(&cell))),
        ["2", "1"]
    );

    let (certification_cell, record) = cell("trial-1", 0);
    fleet.cells.push((certification_cell, Cell { state: CellState::Failed { reason: "too slow".into() }, ..record }));
    assert!(fleet.rollback_reason().contains("too slow"));
    fleet.step();
    assert_eq!((fleet.next_action(), fleet.restarted.len()), (RolloutAction::RemoveCell(cell_id("trial-1")), 0));
}

#[test]
fn workers_upgrade_last_and_roll_back_first_without_waiting() {
    let mut fleet = SimulatedFleet::new();
    let worker = |name: &str| Process { name: name.into(), group: ProcessGroup::Workers, ..fleet.processes[1].clone() };
    let workers = [worker("w-1"), worker("w-2")];
    fleet.processes.extend(workers);
    fleet.run_until(|fleet| fleet.rollout.waves.is_empty());
    for name in ["w-1", "w-2"] {
        fleet.process(name).is_ready = false;
    }

    for (is_unreachable, first) in [(true, "w-2"), (false, "w-1")] {
        fleet.process("w-1").is_expected_down = is_unreachable;
        assert!(matches!(fleet.next_action(), RolloutAction::UpdateRecord(next, _) if next.is_restarting(first)));
    }

    (0..20).for_each(|_| fleet.step());
    assert_eq!(fleet.rollout.state, RolloutState::AwaitingFinish);
    fleet.rollout.state = RolloutState::RollingBack { reason: "requested".into() };
    (0..20).for_each(|_| fleet.step());
    assert_eq!(fleet.restarted[12..16], ["w-1", "w-2", "w-2", "w-1"]);
}

#[test]
fn only_cells_being_upgraded_or_monitored_are_queried() {
    let mut fleet = SimulatedFleet::new();
    let queried = |fleet: &SimulatedFleet| Vec::from_iter(cells_to_query(&fleet.rollout, &fleet.processes));
    assert_eq!(queried(&fleet), [cell_id("c2")]);
    fleet.run_until(|fleet| fleet.restarted.len() == 6 && fleet.is_baking());
    assert_eq!(queried(&fleet), [cell_id("c1")]);
    fleet.run_until(|fleet| fleet.restarted.len() == 7);
    assert!(queried(&fleet).is_empty());
    fleet.process("c2-1").running = running_process("1", 77);
    assert_eq!(queried(&fleet), [cell_id("c2")], "the memory of old and new nodes is compared");
}
