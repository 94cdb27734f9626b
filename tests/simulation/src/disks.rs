//! Injects disk faults in the cell simulation, alongside the other faults: whole disks fail, recover, and are replaced
//! or added.

use crate::{
    disk_slots::{DiskDefect, disk_slot_of, mount_point},
    faults::FaultProfile,
    final_checks::absent_chunks,
    host::CrashKind,
    net::HostId,
    world::CellSimulation,
};

/// The average time between two disk events.
const DISK_EVENT_INTERVAL_MS: u64 = 1_200;

impl CellSimulation {
    /// Occasionally makes a disk fail or recover, or replaces or adds a disk. The node may then lose power while it is
    /// still reacting to the event.
    pub fn inject_disk_events(&mut self) {
        if let Some((_, id)) = self.scheduled_power_cut.take_if(|(due_ms, _)| *due_ms <= self.now_ms) {
            self.crash_host(id, CrashKind::Power);
            self.schedule_restart(id);
        }

        if self.layout.data_disk_count == 0 || self.rng.below(DISK_EVENT_INTERVAL_MS) > 0 {
            return;
        }

        let nodes = self.pick(&[self.node_ids(), self.nodes_in_az(self.data_loss_az)]);
        let defective = self.defective_disks();
        let id = self.pick(&nodes);
        let (id, disk_slot) = match self.rng.below(4) < defective.len() as u64 {
            true => self.pick(&defective),
            false => (id, self.pick(&Vec::from_iter(0..self.hosts[id - 1].disk_slots.count()))),
        };

        self.inject_disk_event(id, disk_slot);
        if self.fault_profile != FaultProfile::NoFaults && self.rng.below(4) == 0 {
            self.scheduled_power_cut = Some((self.now_ms + self.rng.below(self.pick(&[20, 2_000])), id));
        }
    }

    fn inject_disk_event(&mut self, id: HostId, disk_slot: usize) {
        let disk_slots = self.hosts[id - 1].disk_slots.clone();
        let destroys_data = self.may_lose_data(id, disk_slot) && self.rng.below(3) > 0;
        match disk_slots.defect(disk_slot) {
            Some(_) if destroys_data => {
                self.network.record_event(format_args!("disk {disk_slot} of node {id} is exchanged"));
                self.event_counts.disks_replaced += 1;
                disk_slots.replace_disk(disk_slot);
                self.reopen_disks(id);
            }
            Some(_) => {
                self.set_defect(id, disk_slot, None);
                self.reopen_disks(id);
            }
            None if destroys_data => {
                self.set_defect(id, disk_slot, Some(self.pick(&[DiskDefect::Emptied, DiskDefect::Failed])))
            }
            None if self.rng.below(6) == 0 => self.add_disk(id),
            None => self.set_defect(id, disk_slot, Some(self.pick(&[DiskDefect::Hung, DiskDefect::Unmounted]))),
        }
    }

    /// Whether the simulation may destroy this disk's data. A write is acknowledged with two copies, so only one AZ may
    /// lose data. Each node's first disk is never destroyed.
    fn may_lose_data(&self, id: HostId, disk_slot: usize) -> bool {
        self.fault_profile != FaultProfile::MembershipChanges
            && self.hosts[id - 1].az == self.data_loss_az
            && disk_slot > 0
    }

    pub fn set_defect(&mut self, id: HostId, disk_slot: usize, defect: Option<DiskDefect>) {
        self.network.record_event(format_args!("disk {disk_slot} of node {id}: {defect:?}"));
        self.event_counts.disk_defects += u64::from(defect.is_some());
        self.hosts[id - 1].disk_slots.set_defect(disk_slot, defect);
    }

    fn defective_disks(&self) -> Vec<(HostId, usize)> {
        let disks_of_node =
            |id: HostId| (0..self.hosts[id - 1].disk_slots.count()).map(move |disk_slot| (id, disk_slot));
        let all_disks = self.node_ids().into_iter().flat_map(disks_of_node);
        all_disks.filter(|(id, disk_slot)| self.hosts[id - 1].disk_slots.defect(*disk_slot).is_some()).collect()
    }

    fn add_disk(&mut self, id: HostId) {
        let host = &self.hosts[id - 1];
        let (Some(machine), Some(handles)) = (&host.machine, host.node_handles().cloned()) else { return };
        let Some(disk_slot) = host.disk_slots.add_disk() else { return };
        self.event_counts.disks_added += 1;

        let network = self.network.clone();
        machine.runtime.spawn(async move {
            let result = handles.context.chunks.local_store().add_disk(&mount_point(disk_slot)).await;
            network.record_event(format_args!("disk {disk_slot} of node {id} is added: {result:?}"));
        });
    }

    /// Reopens the node's disks that have no defect but are out of service, as an operator would. Returns whether there
    /// were any.
    fn reopen_disks(&self, id: HostId) -> bool {
        let host = &self.hosts[id - 1];
        let (Some(machine), Some(handles)) = (&host.machine, host.node_handles()) else { return false };
        let mut disks = handles.context.chunks.local_store().disks();
        disks.retain(|disk| {
            !disk.is_in_service()
                && disk_slot_of(disk.path()).and_then(|disk_slot| host.disk_slots.defect(disk_slot)).is_none()
        });

        for path in disks.iter().map(|disk| disk.path().to_owned()) {
            let chunk_store = handles.context.chunks.clone();
            let network = self.network.clone();
            machine.runtime.spawn(async move {
                let result = chunk_store.local_store().replace_disk(&path, &path).await;
                network.record_event(format_args!("{} of node {id} is reopened: {result:?}", path.display()));
            });
        }

        !disks.is_empty()
    }

    /// Checks that the nodes, without being restarted, repair every missing copy while the defective disks of one AZ
    /// stay out of service. Then clears the defects of those disks.
    pub fn check_repair_without_restart(&mut self) -> Result<(), String> {
        if self.layout.data_disk_count == 0 {
            return Ok(());
        }

        self.end_faults();
        self.node_ids().into_iter().for_each(|id| self.start_host(id));
        for (id, disk_slot) in self.defective_disks() {
            if !self.may_lose_data(id, disk_slot) {
                self.set_defect(id, disk_slot, None);
            }
        }

        self.run_until_repaired("redundancy does not return without a restart")?;
        self.event_counts.disks_rebuilt += self.defective_disks().len() as u64;
        self.defective_disks().into_iter().for_each(|(id, disk_slot)| self.set_defect(id, disk_slot, None));
        self.run_until_repaired("the disks do not return to service")
    }

    fn run_until_repaired(&mut self, failure_message: &str) -> Result<(), String> {
        self.run_until(failure_message, |simulation| {
            let is_repaired = |id: &HostId| !simulation.reopen_disks(*id) && simulation.has_all_copies(*id);
            simulation.node_ids().into_iter().filter(is_repaired).count() == simulation.node_ids().len()
        })
    }

    /// Whether all of the node's chunks are on working disks.
    fn has_all_copies(&self, id: HostId) -> bool {
        let host = &self.hosts[id - 1];
        let Some(handles) = host.node_handles() else { return false };
        let mut disks_in_service =
            handles.context.chunks.local_store().disks().into_iter().filter(|disk| disk.is_in_service());
        disks_in_service
            .all(|disk| disk_slot_of(disk.path()).and_then(|disk_slot| host.disk_slots.defect(disk_slot)).is_none())
            && absent_chunks(&handles.replica, &handles.context.chunks).is_empty()
    }
}
