//! Describes the part of a host that a proposed cell may use, as if that part were a whole host.

use super::{FitOptions, GIB, INDEX_SPACE_PERCENT_MAX, USABLE_SPACE_PERCENT};
use crate::{
    allocation::{NodeKind, SpareResources, report_of},
    hardware,
    protocol::{DiskReport, Host, HostReport, MachineHardware},
};
use bulkhead_model::{Blueprint, HostName};

/// An index is kept in a share of the first disk only if the share can be this large, and this fraction of the data.
const INDEX_SHARE_BYTES_MIN: u64 = 4 * GIB;
const INDEX_SHARE_PERMILLE_MIN: u64 = 5;

#[derive(Debug, Clone)]
pub(super) struct HostOffer {
    pub name: HostName,
    pub machine: MachineHardware,
    pub report: HostReport,
    /// Whether the host already runs another cell.
    pub is_shared: bool,
    /// Whether the first disk is shared with other cells, so that it can hold only the index.
    pub needs_index_disk: bool,
}

impl HostOffer {
    /// Returns `None` if the host is not reporting, or cannot run another node.
    pub(super) fn of(host: &Host, options: FitOptions<'_>) -> Option<Self> {
        let name = host.name.clone();
        let report = host.report.as_ref()?;
        let is_shared = !host.nodes.is_empty() || !host.allocations.is_empty();
        let cell_count = u64::from(options.cell_count.unwrap_or(1).max(1));
        if !is_shared && cell_count == 1 {
            let machine = host.hardware.clone();
            return Some(Self { name, machine, report: report.clone(), is_shared, needs_index_disk: false });
        }

        let kind = options.predecessor.map_or(NodeKind::Permanent, |(cell, _)| NodeKind::SuccessorOf(cell));
        let spare = SpareResources::of(&host.hardware, report, &host.allocations, kind);
        let (disks, needs_index_disk) = offered_disks(&spare, cell_count)?;

        // Leave a margin, because the spare memory depends on what a predecessor uses at the moment.
        let memory_bytes = spare.machine.memory_bytes / 100 * USABLE_SPACE_PERCENT / cell_count;
        let neighbour_count = host.allocations.len().saturating_sub(options.predecessor.iter().count());
        let cores = (spare.machine.cores / (cell_count + neighbour_count as u64)).max(1);
        let machine = MachineHardware { memory_bytes, cores, ..spare.machine };
        Some(Self { name, machine, report: report_of(&disks), is_shared, needs_index_disk })
    }

    pub(super) fn too_small_reason(&self, blueprint: &Blueprint) -> Option<String> {
        let reason = hardware::too_small_reason(&self.machine, &self.report, blueprint)?;
        Some(format!("{} {reason}", self.name))
    }
}

/// Returns the disks for one of `cell_count` cells, and whether the first of them can hold only the index.
fn offered_disks(spare: &SpareResources, cell_count: u64) -> Option<(Vec<DiskReport>, bool)> {
    let share_of = |disk: &DiskReport| DiskReport { free_bytes: disk.free_bytes / cell_count, ..disk.clone() };
    let own_disks = spare.whole_disks[..spare.whole_disks.len() / cell_count as usize].to_vec();
    if own_disks.is_empty() {
        return Some((vec![share_of(spare.disks.iter().max_by_key(|disk| disk.free_bytes)?)], false));
    }

    let mut first_disk = share_of(spare.disks.first()?);
    if spare.has_whole_first_disk && cell_count == 1 {
        return Some(([vec![first_disk], own_disks].concat(), false));
    }

    let one_percent_of_data = report_of(&own_disks).free_bytes / 100;
    if first_disk.free_bytes < INDEX_SHARE_BYTES_MIN.max(one_percent_of_data * INDEX_SHARE_PERMILLE_MIN / 10) {
        return Some((own_disks, false));
    }

    let index_bytes_max = INDEX_SHARE_BYTES_MIN.max(one_percent_of_data * INDEX_SPACE_PERCENT_MAX);
    first_disk.free_bytes = first_disk.free_bytes.min(index_bytes_max);
    Some(([vec![first_disk], own_disks].concat(), true))
}
