//! Tests of fitting blueprints to hosts, and of matching hosts to blueprints.

use super::{FitOptions, GIB, MIB, TIB};
use crate::{
    allocation::{Allocations, NodeKind, SpareResources},
    blueprints::built_in,
    files::to_toml,
    hardware::too_small_reason,
    protocol::{DiskReport, Host, HostReport, HostRoles, HostState, MachineHardware},
};
use bulkhead_model::{Blueprint, CellId, erasure::ErasureScheme};

/// Returns one host in each AZ, with a flash disk of `first_disk_bytes` and `count` additional disks.
fn hosts(
    cores: u64,
    memory_bytes: u64,
    first_disk_bytes: u64,
    (count, bytes, is_rotational): (usize, u64, bool),
) -> Vec<Host> {
    let disk = |number: usize| {
        let (free_bytes, is_rotational) = if number == 0 { (first_disk_bytes, false) } else { (bytes, is_rotational) };
        let path = number.to_string();
        DiskReport { path, free_bytes, total_bytes: free_bytes, rotational: Some(is_rotational), nodes: Vec::new() }
    };
    let disks: Vec<_> = (0..=count).map(disk).collect();
    let (syncs_per_second, write_bytes_per_second) = if is_rotational { (100, 180 * MIB) } else { (20_000, GIB) };
    let host = |az: &str| Host {
        name: az.parse().expect("a valid name"),
        az: az.parse().expect("a valid name"),
        address: [127, 0, 0, 1].into(),
        roles: HostRoles::default(),
        state: HostState::Serving,
        blockers: Vec::new(),
        build: String::new(),
        nodes: Vec::new(),
        allocations: Allocations::new(),
        replaced_by: None,
        is_revoked: false,
        lacks_revocations: false,
        hardware: MachineHardware {
            machine_id_digest: None,
            cores,
            memory_bytes,
            syncs_per_second,
            write_bytes_per_second,
        },
        report: Some(HostReport {
            free_bytes: first_disk_bytes + bytes * count as u64,
            disks: disks.clone(),
            agent_build: Some("1".into()),
            ..HostReport::default()
        }),
    };

    ["az-a", "az-b", "az-c"].map(host).into()
}

fn propose_blueprint(name: &str, hosts: &[Host], nodes_per_az: Option<u32>) -> Result<Blueprint, String> {
    super::propose_blueprint(name, hosts, FitOptions { nodes_per_az, ..FitOptions::default() })
}

/// Proposes a blueprint, and reserves the resources for one of its nodes on each host.
fn add_cell(hosts: &mut [Host], cell: &str, options: FitOptions<'_>) -> Result<Blueprint, String> {
    let blueprint = super::propose_blueprint(cell, hosts, options)?;
    let kind = options.predecessor.map_or(NodeKind::Permanent, |(cell, _)| NodeKind::SuccessorOf(cell));
    for host in hosts {
        let spare = SpareResources::of(&host.hardware, host.report.as_ref().expect("online"), &host.allocations, kind);
        host.allocations.insert(format!("{cell}-1"), spare.allocate(&blueprint).expect("the blueprint fits"));
    }
    Ok(blueprint)
}

fn mount_disks(existing_hosts: &mut [Host], first_disk_bytes: u64, count: usize) {
    for (host, larger) in existing_hosts.iter_mut().zip(hosts(0, 0, first_disk_bytes, (count, 4 * TIB, false))) {
        host.report = larger.report;
    }
}

#[test]
fn new_disks_become_a_new_cell_or_a_coded_successor() {
    let mut hosts = hosts(8, 32 * GIB, TIB, (0, 0, false));
    let first = add_cell(&mut hosts, "c1", FitOptions::default()).expect("the hosts are empty");
    mount_disks(&mut hosts, TIB, 3);

    let second = add_cell(&mut hosts.clone(), "c2", FitOptions::default()).expect("the disks are unused");
    assert!(second.capacity.bytes > 8 * TIB && second.hardware.cores == Some(4), "{second:?}");

    let c1: CellId = "c1".parse().expect("a valid name");
    let scheme = Some(ErasureScheme::FivePlusFour);
    let options = FitOptions { scheme, predecessor: Some((&c1, &first)), ..FitOptions::default() };
    let successor = add_cell(&mut hosts, "c2", options).expect("the disks are unused");
    assert_eq!((successor.data_disk_count(), successor.has_index_disk()), (3, true));
    assert_eq!(successor.capacity.puts_per_second, first.capacity.puts_per_second);
}

#[test]
fn large_hosts_are_divided_between_several_cells() {
    let mut hosts = hosts_with_12_hard_disks();
    for (cell, cell_count) in [("c1", 3), ("c2", 2), ("c3", 1)] {
        let options = FitOptions { cell_count: Some(cell_count), ..FitOptions::default() };
        assert_eq!(add_cell(&mut hosts, cell, options).expect(cell).data_disk_count(), 4);
    }

    hosts[0].allocations.values_mut().for_each(|allocation| allocation.disks[0].bytes = None);
    assert!(add_cell(&mut hosts, "c4", FitOptions::default()).is_err_and(|reason| reason.contains("are reserved")));
}

#[test]
fn requested_size_must_fit_the_disks() {
    let hosts = hosts(8, 32 * GIB, TIB, (0, 0, false));
    let propose =
        |bytes| super::propose_blueprint("fit", &hosts, FitOptions { bytes_max: Some(bytes), ..FitOptions::default() });
    assert_eq!(propose(100 * GIB).map(|blueprint| blueprint.capacity.bytes), Ok(100 * GIB));
    assert!(propose(TIB).is_err_and(|reason| reason.contains("at most")));
}

fn hosts_with_12_hard_disks() -> Vec<Host> {
    hosts(32, 125 * GIB, 1700 * GIB, (12, 18 * TIB, true))
}

fn too_small_reason_for_host(host: &Host, blueprint: &Blueprint) -> Option<String> {
    too_small_reason(&host.hardware, host.report.as_ref().expect("online"), blueprint)
}

#[test]
fn fitted_blueprint_is_feasible_for_any_host_hardware() {
    for (cores, memory) in [(1, GIB), (8, 16 * GIB), (256, 2 * TIB)] {
        for first_disk_bytes in [8 * GIB, TIB, 30 * TIB] {
            for other_disks in
                [(0, 0, false), (1, 8 * GIB, false), (5, TIB, false), (1, TIB, true), (60, 25 * TIB, true)]
            {
                let hosts = hosts(cores, memory, first_disk_bytes, other_disks);
                let hardware = (cores, first_disk_bytes, other_disks);
                let fitted =
                    propose_blueprint("fit", &hosts, None).unwrap_or_else(|reason| panic!("{hardware:?}: {reason}"));
                assert_eq!(Blueprint::parse(&to_toml(&fitted)).expect("valid"), fitted);
                assert_eq!(too_small_reason_for_host(&hosts[0], &fitted), None, "{hardware:?}");
                assert!(fitted.is_certifiable() && fitted.capacity.objects > 10_000, "{hardware:?}: {fitted:?}");
            }
        }
    }
}

#[test]
fn fitted_blueprint_uses_all_disks_and_cores() {
    let fitted = propose_blueprint("fit", &hosts_with_12_hard_disks(), None).expect("feasible");
    assert_eq!((fitted.data_disk_count(), fitted.has_index_disk(), fitted.hardware.cores), (12, true, Some(32)));
    assert_eq!((fitted.capacity.bytes * 100).div_ceil(12 * 18 * TIB), 85);
    assert!(fitted.capacity.inline_bytes.is_some() && fitted.capacity.objects > 200_000_000, "{fitted:?}");
    let puts_per_second = |cores| {
        propose_blueprint("fit", &hosts(cores, 64 * GIB, TIB, (3, TIB, false)), None)
            .expect("feasible")
            .capacity
            .puts_per_second
    };
    assert_eq!(puts_per_second(64), 4 * puts_per_second(16));
}

#[test]
fn fitted_blueprint_uses_all_hosts_that_add_space() {
    let all_hosts = [
        hosts(2, 4 * GIB, 50 * GIB, (0, 0, false)),
        hosts_with_12_hard_disks(),
        hosts_with_12_hard_disks(),
        hosts_with_12_hard_disks(),
    ]
    .concat();
    let nine_nodes = propose_blueprint("fit", &all_hosts, None).expect("nine nodes are feasible");
    let three_nodes = propose_blueprint("fit", &all_hosts, Some(1)).expect("three nodes are feasible");
    assert_eq!(
        (nine_nodes.node_count(), three_nodes.node_count(), nine_nodes.capacity.bytes / three_nodes.capacity.bytes),
        (9, 3, 3)
    );
    assert!(
        propose_blueprint("fit", &all_hosts, Some(5))
            .is_err_and(|reason| reason.contains("az-a has only 4 available hosts"))
    );
}

#[test]
fn host_without_required_disks_or_memory_is_not_chosen() {
    let blueprint = Blueprint::parse(built_in("dense").expect("built in")).expect("valid");
    assert_eq!(too_small_reason_for_host(&hosts_with_12_hard_disks()[0], &blueprint), None);
    for (memory, first_disk_bytes, count, bytes, reason) in [
        (125 * GIB, 2 * TIB, 11, 30 * TIB, "has 11 data disks, but a node of blueprint dense needs 12"),
        (125 * GIB, 90 * TIB, 12, 16 * TIB, "has 192.0 TiB free, but"),
        (125 * GIB, TIB, 12, 18 * TIB, "has 1.0 TiB free for the index, but"),
        (32 * GIB, 2 * TIB, 12, 18 * TIB, "has 32.0 GiB of memory, but"),
    ] {
        let actual_reason =
            too_small_reason_for_host(&hosts(32, memory, first_disk_bytes, (count, bytes, true))[0], &blueprint)
                .expect(reason);
        assert!(actual_reason.contains(reason), "{actual_reason}");
    }
}

#[test]
fn erasure_coded_blueprint_holds_more_and_needs_similar_disks() {
    let options = FitOptions { scheme: Some(ErasureScheme::FivePlusFour), ..FitOptions::default() };
    let propose_erasure_coded = |hosts: &[Host]| super::propose_blueprint("fit", hosts, options);
    let mut three_disk_hosts = hosts(8, 32 * GIB, 4 * TIB, (2, 4 * TIB, false));
    for hosts in [&hosts_with_12_hard_disks(), &three_disk_hosts] {
        let fitted = propose_erasure_coded(hosts).expect("feasible");
        let replicated = propose_blueprint("fit", hosts, None).expect("feasible");
        assert_eq!(Blueprint::parse(&to_toml(&fitted)).expect("valid"), fitted);
        assert_eq!(too_small_reason_for_host(&hosts[0], &fitted), None);
        assert!(fitted.capacity.bytes > replicated.capacity.bytes / 10 * 14, "{fitted:?}");
    }

    let two_disk_hosts = hosts(8, 32 * GIB, TIB, (1, TIB, false));
    assert!(
        propose_erasure_coded(&two_disk_hosts).is_err_and(|reason| reason.contains("each shard needs its own disk"))
    );

    let fitted = propose_erasure_coded(&three_disk_hosts).expect("feasible");
    let disks = &mut three_disk_hosts[0].report.as_mut().expect("online").disks;
    (disks[1].free_bytes, disks[2].free_bytes) = (TIB, 7 * TIB);
    assert!(
        too_small_reason_for_host(&three_disk_hosts[0], &fitted)
            .is_some_and(|reason| reason.contains("can hold 3.0 TiB of shards"))
    );
}
