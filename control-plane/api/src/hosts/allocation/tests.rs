//! Tests of dividing a host between cells.

use super::{Allocations, NodeAllocation, NodeKind, SpareResources, report_of};
use crate::hosts::protocol::{DiskReport, MachineHardware};
use bulkhead_model::{Blueprint, CellId, blueprint::hardware::Disks};

const GIB: u64 = 1 << 30;

/// Returns a blueprint whose nodes need 715 GiB of space and 12 GiB of memory.
fn small() -> Blueprint {
    Blueprint::parse(include_str!("../../../../../blueprints/small.toml")).expect("valid")
}

fn small_with_disks(count: u32) -> Blueprint {
    let mut blueprint = small();
    blueprint.hardware.disks = Some(Disks { count, bytes: 500 * GIB, bytes_per_second: GIB, seek_ms: 0 });
    blueprint
}

fn c1() -> CellId {
    "c1".parse().expect("a valid name")
}

struct TestHost {
    memory_gib: u64,
    disks: Vec<DiskReport>,
    allocations: Allocations,
}

impl TestHost {
    /// Returns a host whose empty disks are named `0`, `1` and so on.
    fn with_disks(sizes_gib: &[u64]) -> Self {
        let disk = |(number, gib): (usize, &u64)| DiskReport {
            path: number.to_string(),
            free_bytes: gib * GIB,
            total_bytes: gib * GIB,
            ..DiskReport::default()
        };
        Self {
            memory_gib: 64,
            disks: sizes_gib.iter().enumerate().map(disk).collect(),
            allocations: Allocations::new(),
        }
    }

    fn allocate(&self, blueprint: &Blueprint, kind: NodeKind<'_>) -> Result<NodeAllocation, String> {
        let machine = MachineHardware { memory_bytes: self.memory_gib * GIB, ..MachineHardware::default() };
        SpareResources::of(&machine, &report_of(&self.disks), &self.allocations, kind).allocate(blueprint)
    }

    /// Adds a node, and returns the names of its disks.
    fn add(&mut self, node: &str, blueprint: &Blueprint, kind: NodeKind<'_>) -> Result<String, String> {
        let allocation = self.allocate(blueprint, kind)?;
        let disks = allocation.disks.iter().map(|share| share.path.as_str()).collect();
        self.allocations.insert(node.into(), allocation);
        Ok(disks)
    }
}

#[test]
fn disk_is_shared_until_its_space_is_reserved() {
    let mut host = TestHost::with_disks(&[2000]);
    assert_eq!(host.add("c1-1", &small(), NodeKind::Permanent).as_deref(), Ok("0"));
    assert_eq!(host.add("c2-1", &small(), NodeKind::Permanent).as_deref(), Ok("0"));
    assert!(host.add("c3-1", &small(), NodeKind::Permanent).is_err_and(|reason| reason.contains("free")));
    assert_eq!(host.add("drill-1", &small(), NodeKind::Temporary).as_deref(), Ok("0"));
}

#[test]
fn each_cell_gets_the_number_of_disks_that_it_declares() {
    let mut host = TestHost::with_disks(&[500; 5]);
    assert_eq!(host.add("c1-1", &small_with_disks(2), NodeKind::Permanent).as_deref(), Ok("01"));
    assert_eq!(host.add("c2-1", &small_with_disks(2), NodeKind::Permanent).as_deref(), Ok("23"));
    assert!(host.add("c3-1", &small_with_disks(2), NodeKind::Permanent).is_err());
}

#[test]
fn memory_is_not_reserved_twice() {
    let mut host = TestHost { memory_gib: 16, ..TestHost::with_disks(&[9000]) };
    host.add("c1-1", &small(), NodeKind::Permanent).expect("the host is empty");
    assert!(host.allocate(&small(), NodeKind::Permanent).is_err_and(|reason| reason.contains("4.0 GiB of memory")));
    assert!(host.allocate(&small(), NodeKind::SuccessorOf(&c1())).is_ok());
}

#[test]
fn successor_prefers_unused_disks_to_those_of_its_predecessor() {
    let mut host = TestHost::with_disks(&[1000, 1000]);
    assert_eq!(host.add("c1-1", &small(), NodeKind::Permanent).as_deref(), Ok("01"));
    assert!(host.allocate(&small(), NodeKind::Permanent).is_err());
    assert!(host.allocate(&small(), NodeKind::SuccessorOf(&c1())).is_ok());

    host.disks = TestHost::with_disks(&[1000, 1000, 800]).disks;
    assert_eq!(host.add("c2-1", &small(), NodeKind::SuccessorOf(&c1())).as_deref(), Ok("2"));
}

#[test]
fn replacement_node_takes_the_full_disks_of_its_predecessor_for_chunks() {
    let mut host = TestHost::with_disks(&[100, 500, 500, 500]);
    for disk in &mut host.disks[2..] {
        disk.free_bytes = GIB;
        disk.nodes = vec!["c1-3".into()];
    }

    assert_eq!(host.add("c1-4", &small_with_disks(3), NodeKind::ReplacementIn(&c1())).as_deref(), Ok("132"));
}
