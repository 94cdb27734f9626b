//! Starts and ends the faults of the cell simulation, and restarts machines that have crashed.

use crate::{
    faults::{AZ_COUNT, AzNumber, BlockedDirection, Fault, PowerCutTarget, RouterIndex},
    host::{CrashKind, DISK_LATENCY_MAX, Host},
    net::{AckKind, AckTrigger, CLIENT_HOST, HostId, is_node},
    replace::NodeReplacement,
    world::CellSimulation,
};
use bulkhead_cell_chunks::disk::{self, FaultyDisk};
use bulkhead_model::NodeId;
use bulkhead_service::env::Rng;
use std::time::Duration;

const CONCURRENT_FAULTS_MAX: usize = 3;
/// The maximum disk latency during a [`Fault::Coup`] (a forced election), so that a vote takes long to become durable.
const ELECTION_DISK_LATENCY_MS: u64 = 200;
/// The minimum time for which the new leader is isolated after that election.
const NEW_LEADER_ISOLATION_MS: u64 = 2_500;
/// The longest time until a crashed machine starts again.
const RESTART_DELAY_MAX_MS: u64 = 1_500;

impl CellSimulation {
    /// Chooses the next fault.
    pub fn plan_next_fault(&mut self) {
        self.next_fault = self
            .fault_profile
            .next_fault(&self.rng)
            .map(|(delay_ms, duration_ms, fault)| (self.now_ms + delay_ms, duration_ms, fault));
    }

    /// Ends and starts the faults that are due.
    pub fn update_faults(&mut self) {
        while let Some(position) = self.active_faults.iter().position(|(end_ms, _)| *end_ms <= self.now_ms) {
            let (_, fault) = self.active_faults.remove(position);
            self.network.record_event(format_args!("over: {fault:?}"));
            self.end_fault(fault);
        }

        if let Some((_, duration_ms, fault)) = self.next_fault.take_if(|(start_ms, ..)| *start_ms <= self.now_ms) {
            if self.active_faults.len() < CONCURRENT_FAULTS_MAX && self.begin_fault(fault) {
                self.network.record_event(format_args!("{fault:?}"));
                self.event_counts.faults += 1;
                self.active_faults.push((self.now_ms + duration_ms, fault));
            }
            self.plan_next_fault();
        }
    }

    /// Starts a fault. Returns false if that is not possible now.
    fn begin_fault(&mut self, fault: Fault) -> bool {
        match fault {
            Fault::Crash(az, crash_kind) => {
                self.some_nodes_in(az).into_iter().for_each(|id| self.crash_host(id, crash_kind))
            }
            Fault::CrashAll(crash_kind) => self.node_ids().into_iter().for_each(|id| self.crash_host(id, crash_kind)),
            Fault::CutAt(ack_kind, _, skip) => return self.set_trigger(ack_kind, skip),
            Fault::CutInDisk(steps) => {
                for id in self.node_ids() {
                    let step = self.rng.below(steps);
                    self.pick(&self.hosts[id - 1].disks()).schedule_fault(disk::DiskFault::Power(step));
                }
            }
            Fault::Isolate(az) => self.isolate(&self.nodes_in_az(az)),
            Fault::CutOff(az) => {
                self.isolate(&self.nodes_in_az(az));
                self.block(self.router_links(az).into_iter().flat_map(|(router, id)| [(id, router), (router, id)]));
            }
            Fault::OneWay(from, to) => self.block(self.links(from, to)),
            Fault::SlowLink(from, to, max_delay_ms) => {
                let links = self.links(from, to).into_iter().map(|link| (link, max_delay_ms));
                self.network.0.lock().slow_links.extend(links);
            }
            Fault::Loss(permille) => self.network.0.lock().loss_permille = permille,
            Fault::SlowDisk(az, max_delay_ms) => {
                self.set_disk_latency(&self.nodes_in_az(az), Duration::from_millis(max_delay_ms))
            }
            Fault::SlowDisks(max_delay_ms) => {
                self.set_disk_latency(&self.node_ids(), Duration::from_millis(max_delay_ms))
            }
            Fault::Coup => return self.force_election(),
            Fault::Clock(az, skew_ms) => {
                self.recorder.ledger().record_clock_skew(skew_ms);
                self.hosts.iter_mut().for_each(|host| host.clock_skew_ms = if host.az == az { skew_ms } else { 0 })
            }
            Fault::Disk(az, fault) => {
                let az = if matches!(fault, disk::DiskFault::Read(_)) { self.lossy_az } else { az };
                self.nodes_in_az(az)
                    .into_iter()
                    .for_each(|id| self.pick(&self.hosts[id - 1].disks()).schedule_fault(fault));
            }
            Fault::LogSync(az) => self.nodes_in_az(az).into_iter().for_each(|id| self.hosts[id - 1].fail_log_sync()),
            Fault::Rot(bits) => {
                let rng = Rng::from_seed(self.rng.u64());
                self.nodes_in_az(self.lossy_az).into_iter().for_each(|id| self.hosts[id - 1].flip_bits(bits, &rng));
                self.event_counts.bits_flipped += bits;
            }
            Fault::Wipe(az) => return self.start_replacement(az, true),
            Fault::Replace(az) => return self.start_replacement(az, false),
            Fault::HandOver(az) => return self.transfer_leadership(az),
            Fault::RouterDown(router_index, crash_kind) => return self.stop_router(router_index, crash_kind),
            Fault::RouterCut(router_index, az, direction) => {
                let router = self.routers[router_index].id;
                self.block(self.nodes_in_az(az).into_iter().flat_map(|id| direction.links(router, id)));
            }
            Fault::RouterAway(router_index, direction) => {
                self.block(direction.links(CLIENT_HOST, self.routers[router_index].id))
            }
            Fault::RouterSlow(router_index, az, max_delay_ms) => {
                let router = self.routers[router_index].id;
                let links = self.nodes_in_az(az).into_iter().flat_map(|id| BlockedDirection::Both.links(router, id));
                self.network.0.lock().slow_links.extend(links.map(|link| (link, max_delay_ms)));
            }
        }

        true
    }

    /// Returns all nodes of an AZ or, half of the time if the AZ has several, a single random one.
    fn some_nodes_in(&self, az: AzNumber) -> Vec<HostId> {
        let nodes = self.nodes_in_az(az);
        if self.hardware.nodes_per_az > 1 && self.rng.below(2) == 0 { vec![self.pick(&nodes)] } else { nodes }
    }

    fn end_fault(&mut self, fault: Fault) {
        match fault {
            Fault::Crash(az, _) => self.nodes_in_az(az).into_iter().for_each(|id| self.start_host(id)),
            Fault::CrashAll(_) => self.node_ids().into_iter().for_each(|id| self.start_host(id)),
            Fault::CutAt(..) => self.network.0.lock().trigger = None,
            Fault::Coup => {
                self.network.0.lock().trigger = None;
                self.isolated_leader = None;
                self.set_disk_latency(&self.node_ids(), DISK_LATENCY_MAX);
                self.heal();
            }
            Fault::Isolate(_)
            | Fault::CutOff(_)
            | Fault::OneWay(..)
            | Fault::SlowLink(..)
            | Fault::Loss(_)
            | Fault::RouterCut(..)
            | Fault::RouterAway(..)
            | Fault::RouterSlow(..) => self.heal(),
            Fault::RouterDown(router_index, _) => self.start_router(router_index),
            Fault::SlowDisk(az, _) => self.set_disk_latency(&self.nodes_in_az(az), DISK_LATENCY_MAX),
            Fault::SlowDisks(_) => self.set_disk_latency(&self.node_ids(), DISK_LATENCY_MAX),
            // These faults have no end: clocks stay wrong, a scheduled disk fault may still occur, and replacements
            // continue.
            Fault::Clock(..)
            | Fault::Disk(..)
            | Fault::LogSync(_)
            | Fault::CutInDisk(_)
            | Fault::Rot(_)
            | Fault::Wipe(_)
            | Fault::Replace(_)
            | Fault::HandOver(_) => {}
        }
    }

    /// Heals the network, except for the faults that are still in effect.
    fn heal(&mut self) {
        self.network.heal();
        let active_faults: Vec<_> =
            self.active_faults.iter().map(|(_, fault)| *fault).filter(|fault| fault.is_network_fault()).collect();
        for fault in active_faults {
            self.begin_fault(fault);
        }
    }

    /// Restarts machines whose power failed or whose process ended.
    pub fn supervise(&mut self) {
        let triggered_by = self.network.0.lock().triggered_by.take();
        if let Some((from, to)) = triggered_by {
            self.on_trigger(from, to);
        }

        for id in self.node_ids() {
            let host = &self.hosts[id - 1];
            let Some(machine) = &host.machine else { continue };
            let crash_kind = match (host.disks().iter().any(FaultyDisk::is_invalidated), machine.exit_reason.get()) {
                (true, _) => CrashKind::Power,
                (false, Some(_)) => CrashKind::Kill,
                (false, None) => continue,
            };

            self.crash_host(id, crash_kind);
            self.schedule_restart(id);
        }

        while let Some(position) = self.restarts.iter().position(|(position, _)| *position <= self.now_ms) {
            let (_, id) = self.restarts.remove(position);
            self.start_host(id);
        }
    }

    /// Cuts the power as the fault specifies, after the awaited acknowledgement has been sent.
    fn on_trigger(&mut self, from: HostId, to: HostId) {
        if self.isolated_leader.is_some() {
            return self.crash_voter_and_isolate_winner(from, to);
        }

        let trigger_position = self.active_faults.iter().position(|(_, fault)| matches!(fault, Fault::CutAt(..)));
        let Some((_, Fault::CutAt(_, target, _))) =
            trigger_position.map(|position| self.active_faults.remove(position))
        else {
            return;
        };

        let victims = match target {
            PowerCutTarget::Him => vec![from],
            PowerCutTarget::Both => vec![from, to],
            PowerCutTarget::All => self.node_ids(),
        };

        for id in victims.into_iter().filter(|id| is_node(*id)) {
            self.crash_host(id, CrashKind::Power);
            self.schedule_restart(id);
        }
    }

    /// Handles a vote for a new leader. The voter loses power, and after its restart it reaches only the old leader,
    /// not the new one.
    fn crash_voter_and_isolate_winner(&mut self, voter: HostId, elected: HostId) {
        self.active_faults.retain(|(_, fault)| *fault != Fault::Coup);
        self.crash_host(voter, CrashKind::Power);
        self.restarts.push((self.now_ms + 20 + self.rng.below(200), voter));
        self.end_fault(Fault::Coup);

        let isolation = Fault::Isolate(self.hosts[elected - 1].az);
        self.network.record_event(format_args!("node {voter} voted for {elected}: {isolation:?}"));
        self.begin_fault(isolation);
        self.active_faults
            .push((self.now_ms + NEW_LEADER_ISOLATION_MS + self.rng.below(NEW_LEADER_ISOLATION_MS), isolation));
    }

    pub fn crash_host(&mut self, id: HostId, crash_kind: CrashKind) {
        if self.hosts[id - 1].machine.is_some() {
            self.network.record_event(format_args!("node {id} stops: {crash_kind:?}"));
            self.event_counts.power_cuts += u64::from(crash_kind == CrashKind::Power);
            if crash_kind == CrashKind::Power {
                self.network.power_off(id);
            }
            self.hosts[id - 1].stop(crash_kind);
        }
    }

    /// Stops a router. Returns whether it was up.
    fn stop_router(&mut self, router_index: RouterIndex, crash_kind: CrashKind) -> bool {
        let router = &mut self.routers[router_index];
        let was_up = router.machine.is_some();
        if was_up && crash_kind == CrashKind::Power {
            self.network.power_off(router.id);
        }
        router.stop();
        was_up
    }

    pub fn schedule_restart(&mut self, id: HostId) {
        self.restarts.push((self.now_ms + 50 + self.rng.below(RESTART_DELAY_MAX_MS), id));
    }

    fn set_trigger(&self, ack_kind: AckKind, skip: u64) -> bool {
        let network_state = &mut *self.network.0.lock();
        if network_state.trigger.is_some() || network_state.triggered_by.is_some() {
            return false;
        }
        network_state.trigger = Some(AckTrigger { ack_kind, skip });
        true
    }

    /// Starts a [`Fault::Coup`] (a forced election) by isolating the leader. If one is already in progress, only blocks
    /// that leader's links again.
    fn force_election(&mut self) -> bool {
        if self.isolated_leader.is_none() {
            let Some(leader) = self.leader() else { return false };
            if !self.set_trigger(AckKind::Vote, 0) {
                return false;
            }
            self.isolated_leader = Some(leader);
            self.set_disk_latency(&self.node_ids(), Duration::from_millis(ELECTION_DISK_LATENCY_MS));
        }

        self.isolate(&self.isolated_leader.into_iter().collect::<Vec<_>>());
        true
    }

    /// The leader. If several nodes consider themselves the leader, the one with the latest term.
    pub fn leader(&self) -> Option<HostId> {
        let leader_handles =
            |id: &HostId| self.hosts[id - 1].node_handles().filter(|handles| handles.replica.is_leader());
        let terms = self.node_ids().into_iter().filter_map(|id| Some((leader_handles(&id)?.replica.status().term, id)));
        terms.max().map(|(_, id)| id)
    }

    fn transfer_leadership(&mut self, target_az: AzNumber) -> bool {
        let to = self.some_nodes_in(target_az).first().copied();
        let (Some(leader), Some(to)) = (self.leader(), to) else { return false };
        let host = &self.hosts[leader - 1];
        let (Some(machine), Some(handles)) = (&host.machine, host.node_handles()) else { return false };
        let to = NodeId(to as u64);
        let status = handles.replica.status();
        if leader as u64 == to.0 || !status.members.iter().any(|member| member.node == to) {
            return false;
        }

        let replica = handles.replica.clone();
        // Ignore the result, because some node becomes the leader even if the transfer fails.
        drop(machine.runtime.spawn(async move { replica.transfer_leader(to).await }));
        true
    }

    pub fn start_replacement(&mut self, az: AzNumber, is_wiped: bool) -> bool {
        if self.replacement.is_some() {
            return false;
        }

        let old = self.pick(&self.nodes_in_az(az));
        if is_wiped {
            self.crash_host(old, CrashKind::Power);
            self.hosts[old - 1].wipe();
            // The old node either restarts with empty disks or never restarts.
            if self.rng.below(2) == 0 {
                self.schedule_restart(old);
            } else {
                self.hosts[old - 1].is_retired = true;
            }
        }

        let new = self.add_host(az);
        self.publish_routing_table();
        self.start_host(new);
        self.replacement = Some(NodeReplacement::new(old, new));
        true
    }

    fn set_disk_latency(&mut self, ids: &[HostId], max_latency: Duration) {
        ids.iter().for_each(|id| self.hosts[id - 1].set_disk_latency(max_latency));
    }

    fn isolate(&self, ids: &[HostId]) {
        let others = self.node_ids().into_iter().filter(|id| !ids.contains(id));
        self.block(others.flat_map(|other| ids.iter().flat_map(move |id| [(*id, other), (other, *id)])));
    }

    fn links(&self, from: AzNumber, to: AzNumber) -> Vec<(HostId, HostId)> {
        let to = self.nodes_in_az(to);
        self.nodes_in_az(from).into_iter().flat_map(|from| to.iter().map(move |to| (from, *to))).collect()
    }

    /// The links between each router and each node in an AZ.
    fn router_links(&self, az: AzNumber) -> Vec<(HostId, HostId)> {
        let nodes = self.nodes_in_az(az);
        self.routers.iter().flat_map(|router| nodes.iter().map(|id| (router.id, *id))).collect()
    }

    fn block(&self, links: impl IntoIterator<Item = (HostId, HostId)>) {
        self.network.0.lock().blocked_links.extend(links);
    }

    /// Heals the network, and cancels the faults that have not happened yet.
    pub fn end_faults(&mut self) {
        self.active_faults.clear();
        self.restarts.clear();
        self.isolated_leader = None;
        self.network.0.lock().trigger = None;
        self.network.heal();
        self.set_disk_latency(&self.node_ids(), DISK_LATENCY_MAX);
        self.hosts.iter().flat_map(Host::disks).for_each(|disk| disk.cancel_faults());
    }

    /// Ends all faults and restarts every node, so that all data is read from the disks.
    pub fn end_faults_and_restart(&mut self) {
        self.end_faults();
        for id in self.node_ids() {
            self.crash_host(id, if self.rng.below(2) == 0 { CrashKind::Kill } else { CrashKind::Power });
            self.hosts[id - 1].reset_scrub_progress();
            self.start_host(id);
        }
        (0..self.routers.len()).for_each(|router_index| self.start_router(router_index));
        debug_assert!(self.node_ids().len() >= AZ_COUNT, "every AZ has a node");
    }
}

impl BlockedDirection {
    /// The blocked directions between a caller and a callee.
    fn links(self, caller: HostId, callee: HostId) -> Vec<(HostId, HostId)> {
        match self {
            Self::Both => vec![(caller, callee), (callee, caller)],
            Self::There => vec![(caller, callee)],
            Self::Back => vec![(callee, caller)],
        }
    }
}
