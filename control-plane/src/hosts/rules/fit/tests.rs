//! Tests of fitting blueprints to hosts, and of matching hosts to blueprints.

use super::{GIB, MIB, TIB, propose, propose_with};
use crate::provision::blueprints::built_in;
use bulkhead_hosting::{
    files::to_toml,
    hardware::shortfall,
    wire::{DiskReport, Host, HostState, Machine, Report, Roles},
};
use bulkhead_model::{Blueprint, erasure::Scheme};

/// One host in each AZ, with a flash disk of `first` bytes and `count` further disks.
fn hosts(cores: u64, memory_bytes: u64, first: u64, (count, bytes, spin): (usize, u64, bool)) -> Vec<Host> {
    let disk = |free_bytes, spin| DiskReport { free_bytes, rotational: Some(spin), ..DiskReport::default() };
    let disks = [vec![disk(first, false)], vec![disk(bytes, spin); count]].concat();
    let (syncs_per_second, write_bytes_per_second) = if spin { (100, 180 * MIB) } else { (20_000, GIB) };
    let host = |az: &str| Host {
        name: az.parse().expect("a label"),
        az: az.parse().expect("a label"),
        address: [127, 0, 0, 1].into(),
        roles: Roles::default(),
        state: HostState::Serving,
        waits_for: Vec::new(),
        build: String::new(),
        nodes: Vec::new(),
        machine: Machine { id: None, cores, memory_bytes, syncs_per_second, write_bytes_per_second },
        report: Some(Report { free_bytes: first + bytes * count as u64, disks: disks.clone(), ..Report::default() }),
    };
    ["az-a", "az-b", "az-c"].map(host).into()
}

fn dense() -> Vec<Host> {
    hosts(32, 125 * GIB, 1700 * GIB, (12, 18 * TIB, true))
}

fn lack(host: &Host, blueprint: &Blueprint) -> Option<String> {
    shortfall(&host.machine, host.report.as_ref().expect("online"), blueprint)
}

#[test]
fn a_fitted_blueprint_is_feasible_on_its_hosts_whatever_their_shape() {
    for (cores, memory) in [(1, GIB), (8, 16 * GIB), (256, 2 * TIB)] {
        for first in [8 * GIB, TIB, 30 * TIB] {
            for further in [(0, 0, false), (1, 8 * GIB, false), (5, TIB, false), (1, TIB, true), (60, 25 * TIB, true)] {
                let hosts = hosts(cores, memory, first, further);
                let shape = (cores, first, further);
                let fitted = propose("fit", &hosts, None).unwrap_or_else(|why| panic!("{shape:?}: {why}"));
                assert_eq!(Blueprint::parse(&to_toml(&fitted)).expect("valid"), fitted);
                assert_eq!(lack(&hosts[0], &fitted), None, "{shape:?}");
                assert!(fitted.capacity.objects > 10_000, "{shape:?}: {fitted:?}");
            }
        }
    }
}

#[test]
fn a_fitted_blueprint_uses_all_disks_and_cores() {
    let fitted = propose("fit", &dense(), None).expect("feasible");
    assert_eq!((fitted.data_disks(), fitted.has_index_disk(), fitted.hardware.cores), (12, true, Some(32)));
    assert_eq!((fitted.capacity.bytes * 100).div_ceil(12 * 18 * TIB), 85);
    assert!(fitted.capacity.inline_bytes.is_some() && fitted.capacity.objects > 200_000_000, "{fitted:?}");
    let puts = |cores| {
        propose("fit", &hosts(cores, 64 * GIB, TIB, (3, TIB, false)), None).expect("feasible").capacity.puts_per_second
    };
    assert_eq!(puts(64), 4 * puts(16));
}

#[test]
fn a_fitted_blueprint_uses_all_hosts_that_add_space() {
    let all = [hosts(2, 4 * GIB, 50 * GIB, (0, 0, false)), dense(), dense(), dense()].concat();
    let nine = propose("fit", &all, None).expect("nine");
    let three = propose("fit", &all, Some(1)).expect("three");
    assert_eq!((nine.nodes(), three.nodes(), nine.capacity.bytes / three.capacity.bytes), (9, 3, 3));
    assert!(propose("fit", &all, Some(5)).is_err_and(|why| why.contains("az-a has only 4 free hosts")));
}

#[test]
fn hosts_of_an_older_build_get_a_blueprint_that_they_can_read() {
    let mut hosts = dense();
    let newer = propose("fit", &hosts, None).expect("feasible");
    hosts[0].report.as_mut().expect("online").disks.clear();
    assert!(!propose("fit", &hosts, None).expect("feasible").has_newer_keys());
    assert!(lack(&hosts[0], &newer).is_some_and(|why| why.contains("older build")));
}

#[test]
fn a_host_that_lacks_the_disks_of_the_blueprint_is_not_chosen() {
    let blueprint = Blueprint::parse(built_in("dense").expect("built in")).expect("valid");
    assert_eq!(lack(&dense()[0], &blueprint), None);
    for (memory, first, count, bytes, reason) in [
        (125 * GIB, 2 * TIB, 11, 30 * TIB, "has 11 data disks, but a node of blueprint dense needs 12"),
        (125 * GIB, 90 * TIB, 12, 16 * TIB, "has 192.0 TiB free, but"),
        (125 * GIB, TIB, 12, 18 * TIB, "has 1.0 TiB free for the index, but"),
        (32 * GIB, 2 * TIB, 12, 18 * TIB, "has 32.0 GiB of memory, but"),
    ] {
        let why = lack(&hosts(32, memory, first, (count, bytes, true))[0], &blueprint).expect(reason);
        assert!(why.contains(reason), "{why}");
    }
}

#[test]
fn a_coded_blueprint_holds_more_and_needs_enough_disks_of_similar_size() {
    let coded = |hosts: &[Host]| propose_with("fit", hosts, None, Some(Scheme::FivePlusFour));
    let mut three_disks = hosts(8, 32 * GIB, 4 * TIB, (2, 4 * TIB, false));
    for hosts in [&dense(), &three_disks] {
        let fitted = coded(hosts).expect("feasible");
        let replicated = propose("fit", hosts, None).expect("feasible");
        assert_eq!(Blueprint::parse(&to_toml(&fitted)).expect("valid"), fitted);
        assert_eq!(lack(&hosts[0], &fitted), None);
        assert!(fitted.capacity.bytes > replicated.capacity.bytes / 10 * 14, "{fitted:?}");
    }
    let two_disks = hosts(8, 32 * GIB, TIB, (1, TIB, false));
    assert!(coded(&two_disks).is_err_and(|why| why.contains("each shard needs its own disk")));

    let fitted = coded(&three_disks).expect("feasible");
    let disks = &mut three_disks[0].report.as_mut().expect("online").disks;
    (disks[1].free_bytes, disks[2].free_bytes) = (TIB, 7 * TIB);
    assert!(lack(&three_disks[0], &fitted).is_some_and(|why| why.contains("can hold 3.0 TiB of shards")));
}
