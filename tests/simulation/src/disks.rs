//! Breaks, returns, replaces and adds whole disks in the cell simulation, alongside the other faults.

use crate::{
    bays::{Defect, bay_of, mount_point},
    faults::Weather,
    host::Down,
    net::HostId,
    settle::absent,
    world::World,
};

/// The average time between two changes of a disk, milliseconds.
const CHANGE_EVERY_MS: u64 = 1_200;

impl World {
    /// Sometimes changes a disk. A power cut may follow while the node reacts.
    pub fn change_disks(&mut self) {
        if let Some((_, id)) = self.power_cut.take_if(|(at, _)| *at <= self.now) {
            self.stop(id, Down::Power);
            self.restart(id);
        }
        if self.hardware.data_disks == 0 || self.rng.below(CHANGE_EVERY_MS) > 0 {
            return;
        }
        let nodes = self.any(&[self.ids(), self.ids_of(self.rotten)]);
        let defective = self.defective_disks();
        let id = self.any(&nodes);
        let (id, bay) = match self.rng.below(4) < defective.len() as u64 {
            true => self.any(&defective),
            false => (id, self.any(&Vec::from_iter(0..self.hosts[id - 1].bays.count()))),
        };
        self.change_disk(id, bay);
        if self.weather != Weather::Calm && self.rng.below(4) == 0 {
            self.power_cut = Some((self.now + self.rng.below(self.any(&[20, 2_000])), id));
        }
    }

    fn change_disk(&mut self, id: HostId, bay: usize) {
        let bays = self.hosts[id - 1].bays.clone();
        let destroys = self.may_lose(id, bay) && self.rng.below(3) > 0;
        match bays.defect(bay) {
            Some(_) if destroys => {
                self.wires.note(format_args!("disk {bay} of node {id} is exchanged"));
                self.events.disks_exchanged += 1;
                bays.exchange(bay);
                self.reopen_disks(id);
            }
            Some(_) => {
                self.set_defect(id, bay, None);
                self.reopen_disks(id);
            }
            None if destroys => self.set_defect(id, bay, Some(self.any(&[Defect::Emptied, Defect::Failed]))),
            None if self.rng.below(6) == 0 => self.add_disk(id),
            None => self.set_defect(id, bay, Some(self.any(&[Defect::Hung, Defect::Unmounted]))),
        }
    }

    /// A write is acknowledged with two copies, so only one AZ may lose data. Every node keeps one disk.
    fn may_lose(&self, id: HostId, bay: usize) -> bool {
        self.weather != Weather::Members && self.hosts[id - 1].slot == self.rotten && bay > 0
    }

    pub fn set_defect(&mut self, id: HostId, bay: usize, defect: Option<Defect>) {
        self.wires.note(format_args!("disk {bay} of node {id}: {defect:?}"));
        self.events.disk_defects += u64::from(defect.is_some());
        self.hosts[id - 1].bays.set_defect(bay, defect);
    }

    fn defective_disks(&self) -> Vec<(HostId, usize)> {
        let of_node = |id: HostId| (0..self.hosts[id - 1].bays.count()).map(move |bay| (id, bay));
        let all = self.ids().into_iter().flat_map(of_node);
        all.filter(|(id, bay)| self.hosts[id - 1].bays.defect(*bay).is_some()).collect()
    }

    fn add_disk(&mut self, id: HostId) {
        let host = &self.hosts[id - 1];
        let (Some(up), Some(parts)) = (&host.up, host.parts().cloned()) else { return };
        let Some(bay) = host.bays.insert() else { return };
        self.events.disks_added += 1;
        let wires = self.wires.clone();
        up.runtime.spawn(async move {
            let added = parts.cell.chunks.local().add_disk(&mount_point(bay)).await;
            wires.note(format_args!("disk {bay} of node {id} is added: {added:?}"));
        });
    }

    /// Reopens the node's working disks that are out of service, as an operator would. Returns whether there were any.
    fn reopen_disks(&self, id: HostId) -> bool {
        let host = &self.hosts[id - 1];
        let (Some(up), Some(parts)) = (&host.up, host.parts()) else { return false };
        let mut disks = parts.cell.chunks.local().disks();
        disks.retain(|disk| {
            !disk.is_in_service() && bay_of(disk.path()).and_then(|bay| host.bays.defect(bay)).is_none()
        });
        for path in disks.iter().map(|disk| disk.path().to_owned()) {
            let chunks = parts.cell.chunks.clone();
            let wires = self.wires.clone();
            up.runtime.spawn(async move {
                let reopened = chunks.local().replace_disk(&path, &path).await;
                wires.note(format_args!("{} of node {id} is reopened: {reopened:?}", path.display()));
            });
        }
        !disks.is_empty()
    }

    /// Checks that the running processes restore every copy while disks of one AZ stay out. Those disks then return.
    pub fn recover_without_restart(&mut self) -> Result<(), String> {
        if self.hardware.data_disks == 0 {
            return Ok(());
        }
        self.end_faults();
        self.ids().into_iter().for_each(|id| self.start(id));
        for (id, bay) in self.defective_disks() {
            if !self.may_lose(id, bay) {
                self.set_defect(id, bay, None);
            }
        }
        self.finish_repair("redundancy does not return without a restart")?;
        self.events.disks_rebuilt += self.defective_disks().len() as u64;
        self.defective_disks().into_iter().for_each(|(id, bay)| self.set_defect(id, bay, None));
        self.finish_repair("the disks do not return to service")
    }

    fn finish_repair(&mut self, failure: &str) -> Result<(), String> {
        self.until(failure, |world| {
            let is_repaired = |id: &HostId| !world.reopen_disks(*id) && world.has_all_copies(*id);
            world.ids().into_iter().filter(is_repaired).count() == world.ids().len()
        })
    }

    /// Whether all of the node's chunks are on working disks.
    fn has_all_copies(&self, id: HostId) -> bool {
        let host = &self.hosts[id - 1];
        let Some(parts) = host.parts() else { return false };
        let mut in_service = parts.cell.chunks.local().disks().into_iter().filter(|disk| disk.is_in_service());
        in_service.all(|disk| bay_of(disk.path()).and_then(|bay| host.bays.defect(bay)).is_none())
            && absent(&parts.replica, &parts.cell.chunks).is_empty()
    }
}
