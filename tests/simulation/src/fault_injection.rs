//! Starts and ends the faults of the cell simulation, and restarts machines that have crashed.

use crate::{
    clocks::PauseKind,
    faults::{AzNumber, BlockedDirection, Fault, PowerCutTarget, RouterIndex},
    host::{CrashKind, Host, NORMAL_DISK_LATENCY_MAX},
    net::{AckKind, AckTrigger, CLIENT_HOST, HostId, is_node},
    node_replacement::NodeReplacement,
    world::CellSimulation,
};
use bulkhead_cell_chunks::disk::{self, FaultyDisk};
use bulkhead_model::NodeId;
use bulkhead_service::env::Rng;
use std::time::Duration;

const CONCURRENT_FAULTS_MAX: usize = 3;
/// The maximum disk latency during a [`Fault::ForcedElection`]. It is high, so that a vote takes a long time to become
/// durable.
const ELECTION_DISK_LATENCY_MS: u64 = 200;
/// The minimum time for which the winner of a forced election is isolated.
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
                self.one_or_all_nodes_in_az(az).into_iter().for_each(|id| self.crash_host(id, crash_kind))
            }
            Fault::CrashAll(crash_kind) => self.node_ids().into_iter().for_each(|id| self.crash_host(id, crash_kind)),
            Fault::PowerCutAfterAck(ack_kind, _, acks_to_skip) => return self.arm_ack_trigger(ack_kind, acks_to_skip),
            Fault::PowerCutDuringIo(operations_max) => {
                for id in self.node_ids() {
                    let operations_before_power_cut = self.rng.below(operations_max);
                    self.pick(&self.hosts[id - 1].disks())
                        .schedule_fault(disk::DiskFault::PowerLoss(operations_before_power_cut));
                }
            }
            Fault::IsolateFromNodes(az) => self.isolate(&self.nodes_in_az(az)),
            Fault::IsolateFromAll(az) => {
                self.isolate(&self.nodes_in_az(az));
                self.block_links(
                    self.router_links(az).into_iter().flat_map(|(router, id)| [(id, router), (router, id)]),
                );
            }
            Fault::OneWayPartition(from, to) => self.block_links(self.links_between_azs(from, to)),
            Fault::SlowLink(from, to, max_delay_ms) => {
                let links = self.links_between_azs(from, to).into_iter().map(|link| (link, max_delay_ms));
                self.network.0.lock().slow_links.extend(links);
            }
            Fault::MessageLoss(permille) => self.network.0.lock().loss_permille = permille,
            Fault::SlowDisk(az, max_delay_ms) => {
                self.set_disk_latency(&self.nodes_in_az(az), Duration::from_millis(max_delay_ms))
            }
            Fault::SlowDisks(max_delay_ms) => {
                self.set_disk_latency(&self.node_ids(), Duration::from_millis(max_delay_ms))
            }
            Fault::ForcedElection => return self.force_election(),
            Fault::ClockSkew(az, skew_ms) => {
                self.recorder.version_ledger().record_clock_skew(skew_ms);
                self.hosts.iter_mut().for_each(|host| host.clock_skew_ms = if host.az == az { skew_ms } else { 0 })
            }
            Fault::SlowClocks(az, permille) => {
                self.nodes_in_az(az).into_iter().for_each(|id| self.hosts[id - 1].time.slowdown_permille = permille)
            }
            Fault::Pause(az, pause_kind) => self.set_pause(az, Some(pause_kind)),
            Fault::DiskError(az, fault) => {
                let az = if matches!(fault, disk::DiskFault::ReadError(_)) { self.data_loss_az } else { az };
                self.nodes_in_az(az)
                    .into_iter()
                    .for_each(|id| self.pick(&self.hosts[id - 1].disks()).schedule_fault(fault));
            }
            Fault::LogSyncFailure(az) => {
                self.nodes_in_az(az).into_iter().for_each(|id| self.hosts[id - 1].fail_log_sync())
            }
            Fault::BitRot(bits) => {
                let rng = Rng::from_seed(self.rng.u64());
                self.nodes_in_az(self.data_loss_az).into_iter().for_each(|id| self.hosts[id - 1].flip_bits(bits, &rng));
                self.event_counts.bits_flipped += bits;
            }
            Fault::Wipe(az) => return self.start_replacement(az, true),
            Fault::Replace(az) => return self.start_replacement(az, false),
            Fault::TransferLeadership(az) => return self.transfer_leadership(az),
            Fault::RouterDown(router_index, crash_kind) => return self.stop_router(router_index, crash_kind),
            Fault::RouterNodePartition(router_index, az, direction) => {
                let router = self.routers[router_index].id;
                self.block_links(self.nodes_in_az(az).into_iter().flat_map(|id| direction.blocked_links(router, id)));
            }
            Fault::RouterClientPartition(router_index, direction) => {
                self.block_links(direction.blocked_links(CLIENT_HOST, self.routers[router_index].id))
            }
            Fault::RouterSlowLink(router_index, az, max_delay_ms) => {
                let router = self.routers[router_index].id;
                let links =
                    self.nodes_in_az(az).into_iter().flat_map(|id| BlockedDirection::Both.blocked_links(router, id));
                self.network.0.lock().slow_links.extend(links.map(|link| (link, max_delay_ms)));
            }
        }

        true
    }

    /// Returns all nodes of an AZ or, half of the time if the AZ has several, a single random one.
    fn one_or_all_nodes_in_az(&self, az: AzNumber) -> Vec<HostId> {
        let nodes = self.nodes_in_az(az);
        if self.layout.nodes_per_az > 1 && self.rng.below(2) == 0 { vec![self.pick(&nodes)] } else { nodes }
    }

    fn end_fault(&mut self, fault: Fault) {
        match fault {
            Fault::Crash(az, _) => self.nodes_in_az(az).into_iter().for_each(|id| self.start_host(id)),
            Fault::CrashAll(_) => self.node_ids().into_iter().for_each(|id| self.start_host(id)),
            Fault::PowerCutAfterAck(..) => self.network.0.lock().ack_trigger = None,
            Fault::ForcedElection => {
                self.network.0.lock().ack_trigger = None;
                self.isolated_leader = None;
                self.set_disk_latency(&self.node_ids(), NORMAL_DISK_LATENCY_MAX);
                self.heal_network();
            }
            Fault::IsolateFromNodes(_)
            | Fault::IsolateFromAll(_)
            | Fault::OneWayPartition(..)
            | Fault::SlowLink(..)
            | Fault::MessageLoss(_)
            | Fault::RouterNodePartition(..)
            | Fault::RouterClientPartition(..)
            | Fault::RouterSlowLink(..) => self.heal_network(),
            Fault::Pause(az, pause_kind) => {
                self.set_pause(az, None);
                if pause_kind == PauseKind::Machine {
                    self.heal_network();
                }
            }
            Fault::RouterDown(router_index, _) => self.start_router(router_index),
            Fault::SlowDisk(az, _) => self.set_disk_latency(&self.nodes_in_az(az), NORMAL_DISK_LATENCY_MAX),
            Fault::SlowDisks(_) => self.set_disk_latency(&self.node_ids(), NORMAL_DISK_LATENCY_MAX),
            // These faults have no end: clocks stay wrong, a scheduled disk fault may still occur, and replacements
            // continue.
            Fault::ClockSkew(..)
            | Fault::SlowClocks(..)
            | Fault::DiskError(..)
            | Fault::LogSyncFailure(_)
            | Fault::PowerCutDuringIo(_)
            | Fault::BitRot(_)
            | Fault::Wipe(_)
            | Fault::Replace(_)
            | Fault::TransferLeadership(_) => {}
        }
    }

    /// Heals the network, except for the faults that are still in effect.
    fn heal_network(&mut self) {
        self.network.heal();
        let active_faults: Vec<_> =
            self.active_faults.iter().map(|(_, fault)| *fault).filter(|fault| fault.is_network_fault()).collect();
        for fault in active_faults {
            self.begin_fault(fault);
        }
    }

    /// Restarts machines whose power failed or whose process ended.
    pub fn restart_stopped_hosts(&mut self) {
        let triggering_ack_link = self.network.0.lock().triggering_ack_link.take();
        if let Some((from, to)) = triggering_ack_link {
            self.on_ack_trigger(from, to);
        }

        for id in self.node_ids() {
            let host = &self.hosts[id - 1];
            let Some(machine) = &host.machine else { continue };
            let crash_kind = match (host.disks().iter().any(FaultyDisk::has_crashed), machine.exit_reason.get()) {
                (true, _) => CrashKind::Power,
                (false, Some(_)) => CrashKind::Kill,
                (false, None) => continue,
            };

            self.crash_host(id, crash_kind);
            self.schedule_restart(id);
        }

        while let Some(restart_index) = self.scheduled_restarts.iter().position(|(due_ms, _)| *due_ms <= self.now_ms) {
            let (_, id) = self.scheduled_restarts.remove(restart_index);
            self.start_host(id);
        }
    }

    /// Called after host `from` has sent host `to` the acknowledgement that the active fault was waiting for. Cuts the
    /// power as that fault specifies.
    fn on_ack_trigger(&mut self, from: HostId, to: HostId) {
        if self.isolated_leader.is_some() {
            return self.crash_voter_and_isolate_new_leader(from, to);
        }

        let trigger_position =
            self.active_faults.iter().position(|(_, fault)| matches!(fault, Fault::PowerCutAfterAck(..)));
        let Some((_, Fault::PowerCutAfterAck(_, target, _))) =
            trigger_position.map(|position| self.active_faults.remove(position))
        else {
            return;
        };

        let hosts_to_crash = match target {
            PowerCutTarget::Sender => vec![from],
            PowerCutTarget::Both => vec![from, to],
            PowerCutTarget::All => self.node_ids(),
        };

        for id in hosts_to_crash.into_iter().filter(|id| is_node(*id)) {
            self.crash_host(id, CrashKind::Power);
            self.schedule_restart(id);
        }
    }

    /// Continues a [`Fault::ForcedElection`] after a node has voted for a new leader. The voter loses power, and after
    /// its restart it reaches only the old leader, not the new one.
    fn crash_voter_and_isolate_new_leader(&mut self, voter: HostId, new_leader: HostId) {
        self.active_faults.retain(|(_, fault)| *fault != Fault::ForcedElection);
        self.crash_host(voter, CrashKind::Power);
        self.scheduled_restarts.push((self.now_ms + 20 + self.rng.below(200), voter));
        self.end_fault(Fault::ForcedElection);

        let isolation = Fault::IsolateFromNodes(self.hosts[new_leader - 1].az);
        self.network.record_event(format_args!("node {voter} voted for {new_leader}: {isolation:?}"));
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
        self.scheduled_restarts.push((self.now_ms + 50 + self.rng.below(RESTART_DELAY_MAX_MS), id));
    }

    fn arm_ack_trigger(&self, ack_kind: AckKind, acks_to_skip: u64) -> bool {
        let network_state = &mut *self.network.0.lock();
        if network_state.ack_trigger.is_some() || network_state.triggering_ack_link.is_some() {
            return false;
        }
        network_state.ack_trigger = Some(AckTrigger { ack_kind, acks_to_skip });
        true
    }

    /// Starts a [`Fault::ForcedElection`] by isolating the leader. If one is already in progress, only blocks that
    /// leader's links again.
    fn force_election(&mut self) -> bool {
        if self.isolated_leader.is_none() {
            let Some(leader) = self.leader() else { return false };
            if !self.arm_ack_trigger(AckKind::Vote, 0) {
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
        let to = self.one_or_all_nodes_in_az(target_az).first().copied();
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

        let old_node = self.pick(&self.nodes_in_az(az));
        if is_wiped {
            self.crash_host(old_node, CrashKind::Power);
            self.hosts[old_node - 1].wipe();
            // The old node either restarts with empty disks or never restarts.
            if self.rng.below(2) == 0 {
                self.schedule_restart(old_node);
            } else {
                self.hosts[old_node - 1].is_retired = true;
            }
        }

        let new_node = self.add_host(az);
        self.publish_routing_table();
        self.start_host(new_node);
        self.replacement = Some(NodeReplacement::new(old_node, new_node));
        true
    }

    fn set_disk_latency(&mut self, ids: &[HostId], max_latency: Duration) {
        ids.iter().for_each(|id| self.hosts[id - 1].set_disk_latency(max_latency));
    }

    fn set_pause(&mut self, az: AzNumber, pause: Option<PauseKind>) {
        let nodes = self.nodes_in_az(az);
        nodes.iter().for_each(|id| self.hosts[id - 1].time.pause = pause);
        if pause == Some(PauseKind::Machine) {
            self.isolate(&nodes);
        }
    }

    fn isolate(&self, ids: &[HostId]) {
        let others = self.node_ids().into_iter().filter(|id| !ids.contains(id));
        self.block_links(others.flat_map(|other| ids.iter().flat_map(move |id| [(*id, other), (other, *id)])));
    }

    fn links_between_azs(&self, from: AzNumber, to: AzNumber) -> Vec<(HostId, HostId)> {
        let to = self.nodes_in_az(to);
        self.nodes_in_az(from).into_iter().flat_map(|from| to.iter().map(move |to| (from, *to))).collect()
    }

    /// The links between each router and each node in an AZ.
    fn router_links(&self, az: AzNumber) -> Vec<(HostId, HostId)> {
        let nodes = self.nodes_in_az(az);
        self.routers.iter().flat_map(|router| nodes.iter().map(|id| (router.id, *id))).collect()
    }

    fn block_links(&self, links: impl IntoIterator<Item = (HostId, HostId)>) {
        self.network.0.lock().blocked_links.extend(links);
    }

    /// Heals the network, and cancels the faults that have not happened yet.
    pub fn end_faults(&mut self) {
        self.active_faults.clear();
        self.scheduled_restarts.clear();
        self.isolated_leader = None;
        self.network.0.lock().ack_trigger = None;
        self.network.heal();
        self.set_disk_latency(&self.node_ids(), NORMAL_DISK_LATENCY_MAX);
        self.hosts.iter_mut().for_each(|host| host.time.pause = None);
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
        debug_assert!(self.node_ids().len() >= self.fault_profile.total_azs(), "every AZ has a node");
    }
}

impl BlockedDirection {
    /// Returns the directed links between a caller and a callee that this direction blocks.
    fn blocked_links(self, caller: HostId, callee: HostId) -> Vec<(HostId, HostId)> {
        match self {
            Self::Both => vec![(caller, callee), (callee, caller)],
            Self::Requests => vec![(caller, callee)],
            Self::Responses => vec![(callee, caller)],
        }
    }
}
