//! Tests of rollouts on a fleet whose processes take two steps to start.

use super::*;
use crate::{directory::record::rollout::Pace, hosts::apply::tests::node};
use bulkhead_hosting::run_file::Instance;
use bulkhead_model::{Blueprint, NodeId};

fn id(name: &str) -> CellId {
    name.parse().expect("a label")
}

fn cell(name: &str, accounts: u64) -> (CellId, Cell) {
    let nodes = (1..=3).map(|n| node(name, n).node).collect();
    (id(name), Cell { nodes, accounts, ..Cell::new("b".into(), "h".into(), CellState::Active, 9, Timestamp(5)) })
}

pub fn rollout(waves: Vec<Wave>) -> BuildRollout {
    BuildRollout {
        build: "2".into(),
        pace: Pace { bake_seconds: 60, requests: 100, finishes: false },
        has_new_format: true,
        state: RolloutState::Running,
        waves,
        before: [("c1-1".into(), "1".into())].into(),
        usual: "1".into(),
        reached: Vec::new(),
        restart: None,
        restart_seconds: Vec::new(),
        progress: "begun".into(),
        operation: 0,
        version: 0,
    }
}

pub fn running(build: &str, pid: u32) -> Option<Running> {
    let instance = Instance { pid, start_ticks: 1, boot: "b".into() };
    Some(Running { build: build.into(), instance, memory_bytes: 100 << 20 })
}

struct World {
    rollout: BuildRollout,
    processes: Vec<Process>,
    cells: Vec<(CellId, Cell)>,
    now: Timestamp,
    restarted: Vec<String>,
    disk_start_time: Duration,
}

impl World {
    fn new() -> Self {
        let cells = vec![cell("c1", 7), cell("c2", 2)];
        let groups = [
            ("c1", Group::Cell(id("c1"))),
            ("c2", Group::Cell(id("c2"))),
            ("r", Group::Routers),
            ("p", Group::ControlPlane),
        ];
        let process = |name: &str, group: &Group, n| Process {
            name: format!("{name}-{n}"),
            group: group.clone(),
            node: NodeId(n),
            admin: ([127, 0, 0, 1], 1).into(),
            s3: None,
            running: running("1", 0),
            started_with: None,
            stopped: None,
            is_excused: false,
            has_build: true,
            is_ready: true,
            is_whole: true,
            is_leader: n == 1,
        };
        let processes = groups.iter().flat_map(|(name, group)| [1, 2, 3].map(|n| process(name, group, n))).collect();
        Self {
            rollout: rollout(plan(&cells, |_| None)),
            processes,
            cells,
            now: Timestamp(0),
            restarted: Vec::new(),
            disk_start_time: Duration::ZERO,
        }
    }

    fn process(&mut self, name: &str) -> &mut Process {
        self.processes.iter_mut().find(|process| process.name == name).expect("known")
    }

    /// Also checks that the step does not depend on nodes that are not asked.
    fn next(&self) -> Next {
        let asked = cells_to_ask(&self.rollout, &self.processes);
        let mut seen = self.processes.clone();
        for node in seen.iter_mut().filter(|one| matches!(&one.group, Group::Cell(cell) if !asked.contains(cell))) {
            node.is_ready = false;
            node.is_whole = false;
            node.is_leader = false;
        }
        let next = self.next_with(&seen);
        assert_eq!(next, self.next_with(&self.processes));
        next
    }

    fn next_with(&self, processes: &[Process]) -> Next {
        let cells = &self.cells;
        next(
            &self.rollout,
            &Facts {
                processes,
                cells,
                busy: None,
                now: self.now,
                leading_since: Timestamp(0),
                disk_start_time: self.disk_start_time,
            },
        )
    }

    /// One pass, in which every bake succeeds.
    fn step(&mut self) {
        let next = match self.next() {
            Next::Bake(_) => end_wave(&self.rollout, "good"),
            next => next,
        };
        if let Next::Change(next, _) = next {
            self.rollout = *next;
        }
        for process in &mut self.processes {
            let build = self.rollout.build_of(&process.name, None);
            if self.rollout.restarts(&process.name) && !process.runs(build) {
                self.restarted.push(process.name.clone());
                process.running = running(build, self.restarted.len() as u32);
                process.is_ready = false;
                process.is_whole = false;
            } else if process.running.is_some() {
                // The copies take longer than the decision to go on.
                process.is_whole |= process.is_ready && self.now.0.is_multiple_of(7);
                process.is_ready = true;
            }
        }
        self.now.0 += 1;
    }

    fn until(&mut self, is_there: impl Fn(&Self) -> bool) {
        for _ in 0..1_000 {
            if is_there(self) {
                return;
            }
            let before = self.processes.clone();
            let restarts = self.restarted.len();
            self.step();
            let restarted = before.iter().find(|one| self.restarted.get(restarts) == Some(&one.name) && one.is_ready);
            let mut peers = before
                .iter()
                .filter(|peer| restarted.is_some_and(|one| one.group == peer.group && one.name != peer.name));
            assert!(peers.all(|peer| peer.is_ready && peer.is_whole), "{restarted:?} was needed");
        }
        panic!("never got there: {:?}", self.next());
    }

    fn why_back(&self) -> String {
        match self.next() {
            Next::Change(ref next, _) if let RolloutState::RollingBack { why } = &next.state => why.clone(),
            _ => String::new(),
        }
    }

    fn is_baking(&self) -> bool {
        matches!(self.next(), Next::Bake(_))
    }
}

#[test]
fn waves_begin_with_a_small_cell_that_has_tenants_and_grow() {
    let cells: Vec<_> = (0..100).map(|n| cell(&format!("c{n}"), n)).collect();
    let shown: Vec<_> = plan(&cells, |_| Some(id("trial-1"))).iter().map(ToString::to_string).collect();
    let expected = "the new cell trial-1, node c1-3, cell c1, 4 more cells, 20 more cells, the other cells, the routers, the control plane";
    assert_eq!(shown.join(", "), expected);
}

#[test]
fn a_build_reaches_one_process_after_the_other_and_goes_back_in_reverse() {
    let mut world = World::new();
    world.until(|world| !world.rollout.is_under_way());
    let order = "c2-3 c2-2 c2-1 c1-2 c1-3 c1-1 r-2 r-3 r-1 p-2 p-3 p-1";
    assert_eq!((world.restarted.join(" ").as_str(), &world.rollout.state), (order, &RolloutState::Done));
    world.rollout.state = RolloutState::RollingBack { why: "asked".into() };
    world.until(|world| !world.rollout.is_under_way());
    assert!(world.restarted[12..].iter().eq(order.rsplit(' ')), "{:?}", world.restarted);
    assert!(world.processes.iter().all(|process| process.runs("1")));
}

#[test]
fn a_crash_or_a_leak_turns_back_at_once_and_a_stop_or_a_reboot_does_not() {
    let why = |change: fn(&mut Process)| {
        let mut world = World::new();
        world.until(World::is_baking);
        world.rollout.state = RolloutState::Paused;
        change(world.process("c2-3"));
        world.why_back()
    };
    assert_eq!(why(|_| ()), "");
    assert_eq!(why(|node| node.running = None), "c2-3 has crashed");
    assert_eq!(why(|node| node.running = running("2", 77)), "c2-3 has crashed", "and was started again");
    assert!(why(|node| node.running.iter_mut().for_each(|one| one.memory_bytes = 457 << 20)).contains("of memory"));
    assert_eq!(why(|node| node.running.iter_mut().for_each(|one| one.memory_bytes = 456 << 20)), "");
    assert_eq!(
        why(|node| (node.stopped, node.running) = (node.running.take().map(|one| one.instance), running("2", 77))),
        ""
    );
    assert_eq!(why(|node| (node.running, node.is_excused) = (None, true)), "");
    assert_eq!(why(|node| node.running.iter_mut().for_each(|one| one.instance.boot = "next".into())), "");
}

#[test]
fn a_process_that_is_not_ready_in_three_times_the_usual_time_turns_back() {
    let mut world = World::new();
    world.rollout.restart_seconds = vec![30, 12];
    world.until(|world| world.rollout.restart.is_some());
    world.process("c2-3").running = None;
    world.process("c2-3").started_with = Some("2".into());
    assert!(world.why_back().contains("exited right after starting"));
    world.process("c2-3").started_with = Some("1".into());
    world.now = Timestamp(89_000);
    assert_eq!(world.next(), Next::Wait("waiting for c2-3 to be ready".into()));
    world.now = Timestamp(91_000);
    assert_eq!(world.why_back(), "c2-3 is not ready after 1m 30s");

    let dense = Blueprint::parse(include_str!("../../../../blueprints/dense.toml")).expect("valid");
    world.disk_start_time = dense.disk_start_time();
    world.now = Timestamp(20 * 60_000);
    assert_eq!(world.why_back(), "", "a node with full spinning disks needs longer");
    world.now = Timestamp(30 * 60_000);
    assert!(world.why_back().contains("is not ready"));
}

#[test]
fn a_control_plane_that_comes_back_with_its_old_build_turns_back() {
    let mut world = World::new();
    world.until(|world| world.rollout.restarts("p-1"));
    world.process("p-1").running = running("1", 77);
    assert!(world.why_back().contains("reverted to its old build"));
}

#[test]
fn a_rollback_waits_for_a_host_in_its_turn_and_not_for_copies_that_the_build_has_missed() {
    let mut world = World::new();
    world.until(|world| world.restarted.len() == 3 && world.is_baking());
    world.rollout.state = RolloutState::RollingBack { why: "asked".into() };
    (world.process("c2-2").is_whole, world.process("c2-3").is_whole, world.process("c2-1").is_whole) =
        (false, false, true);
    assert!(matches!(world.next(), Next::Change(next, _) if next.restarts("c2-2")), "{:?}", world.next());
    world.process("c2-1").is_excused = true;
    assert_eq!(world.next(), Next::Wait("waiting for c2-1 to be ready".into()));
}

#[test]
fn nodes_that_are_down_go_back_first_and_without_waiting_for_each_other() {
    let mut world = World::new();
    world.until(|world| world.restarted.len() == 6 && world.is_baking());
    world.processes.iter_mut().for_each(|process| process.is_whole = true);
    for name in ["c2-3", "c2-1"] {
        let node = world.process(name);
        node.running = None;
        node.is_ready = false;
    }
    world.until(|world| world.restarted.len() == 7);
    assert!(matches!(world.next(), Next::Change(next, _) if next.restarts("c2-3")), "c2-1 has no majority yet");
    world.until(|world| !world.rollout.is_under_way());
    assert_eq!(world.restarted[6..].join(" "), "c2-1 c2-3 c1-1 c1-3 c1-2 c2-2");
}

#[test]
fn a_new_cell_that_fails_is_removed_and_no_other_gets_the_build() {
    let mut world = World::new();
    world.rollout.waves = plan(&world.cells, |_| Some(id("trial-1")));
    assert_eq!(world.next(), Next::Stamp { cell: id("trial-1"), like: id("c2") });
    assert_eq!([id("trial-1"), id("c3")].map(|cell| world.rollout.build_of("n", Some(&cell))), ["2", "1"]);
    let (trial, record) = cell("trial-1", 0);
    world.cells.push((trial, Cell { state: CellState::Failed { why: "too slow".into() }, ..record }));
    assert!(world.why_back().contains("too slow"));
    world.step();
    assert_eq!((world.next(), world.restarted.len()), (Next::Remove(id("trial-1")), 0));
}

#[test]
fn workers_are_upgraded_last_and_rolled_back_first_without_waiting_for_each_other() {
    let mut world = World::new();
    let worker = |name: &str| Process { name: name.into(), group: Group::Workers, ..world.processes[1].clone() };
    let workers = [worker("w-1"), worker("w-2")];
    world.processes.extend(workers);
    world.until(|world| world.rollout.waves.is_empty());
    for name in ["w-1", "w-2"] {
        world.process(name).is_ready = false;
    }
    for (is_silent, first) in [(true, "w-2"), (false, "w-1")] {
        world.process("w-1").is_excused = is_silent;
        assert!(matches!(world.next(), Next::Change(next, _) if next.restarts(first)));
    }
    (0..20).for_each(|_| world.step());
    assert_eq!(world.rollout.state, RolloutState::Done);
    world.rollout.state = RolloutState::RollingBack { why: "requested".into() };
    (0..20).for_each(|_| world.step());
    assert_eq!(world.restarted[12..16], ["w-1", "w-2", "w-2", "w-1"]);
}

#[test]
fn only_cells_that_are_being_upgraded_or_monitored_are_asked() {
    let mut world = World::new();
    let asked = |world: &World| Vec::from_iter(cells_to_ask(&world.rollout, &world.processes));
    assert_eq!(asked(&world), [id("c2")]);
    world.until(|world| world.restarted.len() == 6 && world.is_baking());
    assert_eq!(asked(&world), [id("c1")]);
    world.until(|world| world.restarted.len() == 7);
    assert!(asked(&world).is_empty());
    world.process("c2-1").running = running("1", 77);
    assert_eq!(asked(&world), [id("c2")], "the memory of old and new nodes is compared");
}
