//! Pure rules that propose a blueprint (a cell's topology and capacity) by scaling the built-in blueprint `small` to
//! the weakest of the selected hosts.
//!
//! The values are conservative estimates, which certification then verifies.

mod offer;
#[cfg(test)]
mod tests;

use crate::{
    blueprints::built_in,
    protocol::{DiskReport, Host, HostReport, MachineHardware},
};
use bulkhead_model::{
    Az, Blueprint, CellId,
    blueprint::{
        CAPACITY_BYTES_MAX, NODES_PER_AZ_MAX, Redundancy, SCRUB_SECONDS_MAX,
        feasibility::{INDEX_BYTES_MAX, OBJECTS_MAX, PUTS_PER_SECOND_MAX},
        hardware::{DISKS_MAX, Disks, Hardware},
        sizing::INDEX_RECORD_BYTES,
    },
    certification::CertificationProfile,
    erasure::{ErasureConfig, ErasureScheme},
    text::{format_bytes, format_count},
};
use offer::HostOffer;
use std::cmp::Reverse;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const TIB: u64 = 1 << 40;
/// The percentage of the free space on a host's first disk that the blueprint may use. Builds, logs and the control
/// plane also need space there.
const USABLE_SPACE_PERCENT: u64 = 90;
/// The largest percentage of the data disks that the index may use.
const INDEX_SPACE_PERCENT_MAX: u64 = 20;
/// The cores and the memory of the machines that the `small` blueprint is designed for.
const SMALL_BLUEPRINT_CORES: u64 = 4;
const SMALL_BLUEPRINT_MEMORY_BYTES: u64 = 16 * GIB;
/// The core count is divided by this, because on the first hosts of a fleet a node shares its cores with a router, the
/// control plane and the load test.
const CORE_SHARING_DIVISOR: u64 = 2;
/// A smaller capacity does not reduce the number of objects below this, because certification writes many.
const OBJECTS_MIN: u64 = 100_000;
/// The typical seek time of a 7,200 rpm disk. Hosts do not measure their seek time.
const ROTATIONAL_DISK_SEEK_MS: u64 = 10;

/// The choices that an operator can make for a proposed blueprint.
#[derive(Debug, Clone, Copy, Default)]
pub struct FitOptions<'a> {
    /// Default: the number that gives the most space.
    pub nodes_per_az: Option<u32>,
    /// Default: three copies.
    pub scheme: Option<ErasureScheme>,
    /// The capacity of the cell, if it should not fill the disks.
    pub bytes_max: Option<u64>,
    /// Divides each host's spare disks, memory and cores evenly between this many cells. Default: one.
    pub cell_count: Option<u32>,
    /// The cell that the new cell will replace, with its blueprint.
    pub predecessor: Option<(&'a CellId, &'a Blueprint)>,
}

/// Proposes a blueprint for the largest empty hosts of each AZ. In an AZ without enough empty hosts, it uses the spare
/// disks and memory of the others.
///
/// # Errors
/// Fails if an AZ has too few hosts, or if their resources are not enough for a cell.
pub fn propose_blueprint(name: &str, hosts: &[Host], options: FitOptions<'_>) -> Result<Blueprint, String> {
    let scheme = options.scheme;
    let small_blueprint = built_in("small").map(Blueprint::parse).and_then(Result::ok);
    let mut blueprint = small_blueprint.expect("a test checks that the built-in blueprints parse");
    let selected = SelectedHosts::select(hosts, &blueprint.topology.azs, options)?;
    if let Some(offer) = selected.0.iter().find(|offer| offer.is_shared && offer.report.free_bytes < GIB) {
        return Err(format!("all disks of host {} are reserved for other cells", offer.name));
    }

    blueprint.name = name.into();
    blueprint.topology.nodes_per_az = (selected.0.len() / blueprint.topology.azs.len()) as u32;

    // Certify with the quick profile. The full profile fails unless the load test keeps its timing to within
    // milliseconds, and on the first hosts of a fleet the load test shares its cores with a node.
    blueprint.certification.profile = CertificationProfile::Quick;
    if let Some(scheme) = scheme {
        blueprint.redundancy = Redundancy::Erasure(ErasureConfig { scheme, ..ErasureConfig::default() });
    }

    let (disks, index_disk_bytes) = selected.disks(blueprint.disks_per_node_min());
    let cores = u32::try_from(selected.min_across_hosts(|machine, _| machine.cores).max(1)).ok();
    blueprint.hardware = Hardware { cores, index_disk_bytes, disks: Some(disks), network_bytes_per_second: None };

    fit_cache_and_chunk_sizes(&mut blueprint, &selected, disks);
    fit_rates(&mut blueprint, &selected, disks);
    if let Some((_, predecessor)) = options.predecessor.filter(|_| selected.0.iter().any(|offer| offer.is_shared)) {
        inherit_rates(&mut blueprint, predecessor);
    }

    fit_capacity(&mut blueprint, &selected, disks);
    let too_small = selected.0.iter().find_map(|offer| offer.too_small_reason(&blueprint));
    let reason = blueprint.check_feasible().err().map(|error| error.to_string()).or(too_small);
    if let Some(reason) = reason {
        return Err(format!("the spare disks and memory of the hosts are not enough for a cell: {reason}"));
    }

    if let Some(bytes) = options.bytes_max {
        limit_capacity(&mut blueprint, bytes)?;
    }
    Ok(blueprint)
}

/// Gives a successor on the same hosts the rates and objectives that those hosts have already been certified for.
fn inherit_rates(blueprint: &mut Blueprint, predecessor: &Blueprint) {
    let capacity = &mut blueprint.capacity;
    capacity.puts_per_second = predecessor.capacity.puts_per_second;
    capacity.gets_per_second = predecessor.capacity.gets_per_second;
    capacity.lists_per_second = predecessor.capacity.lists_per_second;
    capacity.bytes_per_second = predecessor.capacity.bytes_per_second;
    capacity.accounts = capacity.accounts.max(predecessor.capacity.accounts);
    blueprint.slo.clone_from(&predecessor.slo);
    blueprint.certification.clone_from(&predecessor.certification);
}

/// The hosts of the proposed cell.
struct SelectedHosts(Vec<HostOffer>);

impl SelectedHosts {
    fn select(hosts: &[Host], azs: &[Az], options: FitOptions<'_>) -> Result<Self, String> {
        let min_nodes = options.nodes_per_az.unwrap_or(1).max(1) as usize;
        let mut max_nodes = options.nodes_per_az.unwrap_or(NODES_PER_AZ_MAX) as usize;
        let mut by_az = Vec::new();
        for az in azs {
            let hosts_in_az = hosts.iter().filter(|host| host.az == *az);
            let mut offers: Vec<_> = hosts_in_az.filter_map(|host| HostOffer::of(host, options)).collect();
            if offers.len() < min_nodes {
                let available = match offers.len() {
                    0 => "no available host".into(),
                    count => format!("only {}", format_count(count, "available host")),
                };
                return Err(format!("{az} has {available} online; add one with `bulkhead host invite --az {az}`"));
            }

            offers.sort_by_key(|offer| (offer.is_shared, Reverse(offer.report.free_bytes)));
            offers.truncate(offers.iter().filter(|offer| !offer.is_shared).count().max(min_nodes));
            max_nodes = max_nodes.min(offers.len());
            by_az.push(offers);
        }

        let choices =
            (min_nodes..=max_nodes).map(|n| Self(by_az.iter().flat_map(|offers| &offers[..n]).cloned().collect()));
        let total_space = |selected: &Self| {
            selected.min_across_hosts(|_, report| report.free_bytes).saturating_mul(selected.0.len() as u64)
        };
        choices.rev().max_by_key(total_space).ok_or_else(|| "a cell needs at least one node in each AZ".into())
    }

    fn min_across_hosts(&self, measure: impl Fn(&MachineHardware, &HostReport) -> u64) -> u64 {
        self.0.iter().map(|offer| measure(&offer.machine, &offer.report)).min().unwrap_or(0)
    }

    /// The data disks that every host has, and the size of the index disk if it is separate.
    fn disks(&self, shards_per_node: u32) -> (Disks, Option<u64>) {
        let holds_for_all_other_disks = |predicate: fn(&DiskReport, &DiskReport) -> bool| {
            self.0.iter().all(|offer| match offer.report.disks.as_slice() {
                [] | [_] => false,
                [first_disk, other_disks @ ..] => other_disks.iter().all(|disk| predicate(first_disk, disk)),
            })
        };

        // Virtual machines often report all their disks as rotational. Believe the flag only if the first disk is
        // reported as flash and all others as rotational.
        let is_rotational = holds_for_all_other_disks(|first_disk, disk| {
            (first_disk.rotational, disk.rotational) == (Some(false), Some(true))
        });
        let needs_index_disk =
            self.0.iter().any(|offer| offer.needs_index_disk) && holds_for_all_other_disks(|_, _| true);
        let has_index_disk = is_rotational
            || needs_index_disk
            || holds_for_all_other_disks(|first_disk, disk| first_disk.free_bytes < disk.free_bytes / 2);
        let count = self
            .min_across_hosts(|_, report| report.data_disk_count_and_free_bytes(has_index_disk).0)
            .clamp(1, DISKS_MAX.into());

        let space = self.min_across_hosts(|_, report| {
            let first_disk_space = (!has_index_disk).then(|| usable_index_space(report));
            let total = report.data_disk_count_and_free_bytes(true).1 + first_disk_space.unwrap_or(0);
            total.min(report.shard_capacity_bytes(first_disk_space, shards_per_node.min(count as u32)))
        });

        let disks = Disks {
            count: count as u32,
            bytes: space / count / MIB * MIB,
            bytes_per_second: round_down_to_two_digits(
                self.min_across_hosts(|machine, _| machine.write_bytes_per_second).min(TIB) / MIB,
            ) * MIB,
            seek_ms: if is_rotational { ROTATIONAL_DISK_SEEK_MS } else { 0 },
        };

        (disks, has_index_disk.then(|| self.min_across_hosts(|_, report| usable_index_space(report))))
    }
}

fn usable_index_space(report: &HostReport) -> u64 {
    report.index_disk_free_bytes() / 100 * USABLE_SPACE_PERCENT
}

fn fit_cache_and_chunk_sizes(blueprint: &mut Blueprint, selected: &SelectedHosts, disks: Disks) {
    let memory_bytes =
        selected.min_across_hosts(|machine, _| machine.memory_bytes).min(16 * SMALL_BLUEPRINT_MEMORY_BYTES);
    let is_erasure_coded = blueprint.erasure_config().is_some();
    let sizes = &mut blueprint.sizes;
    for bytes in [&mut sizes.index_cache_bytes, &mut sizes.body_budget_bytes] {
        *bytes = (*bytes / MIB * (memory_bytes / MIB) / (SMALL_BLUEPRINT_MEMORY_BYTES / MIB)).max(32) * MIB;
    }

    // Larger chunks need fewer seeks and less memory. Larger extents need fewer open files.
    let space = disks.bytes * u64::from(disks.count);
    if disks.seek_ms > 0 || space > 32 * TIB || is_erasure_coded {
        sizes.chunk_bytes *= 4;
    }

    sizes.extent_bytes *= space.div_ceil(400 * TIB).clamp(1, 4);
    // Each disk keeps several extents open or in reserve, which must not take up much of a small disk.
    sizes.extent_bytes = sizes.extent_bytes.min((disks.bytes / 128).next_power_of_two().max(64 * MIB));

    let background = &mut blueprint.background;
    if disks.bytes / disks.bytes_per_second > background.scrub_seconds / 10 && blueprint.hardware.disks.is_some() {
        background.scrub_seconds = SCRUB_SECONDS_MAX;
    }
}

fn fit_rates(blueprint: &mut Blueprint, selected: &SelectedHosts, disks: Disks) {
    let baseline = blueprint.capacity.clone();
    let nodes = u64::from(blueprint.topology.nodes_per_az);
    let puts_limit_by_cores = baseline.puts_per_second * selected.min_across_hosts(|machine, _| machine.cores)
        / SMALL_BLUEPRINT_CORES
        / CORE_SHARING_DIVISOR;
    let puts_limit_by_syncs =
        (selected.min_across_hosts(|machine, _| machine.syncs_per_second) / 4).saturating_mul(disks.count.into());
    let write_bandwidth = disks.bytes_per_second * u64::from(disks.count) * nodes / 8;

    // Every node applies every write, so the PUT rate does not grow with the number of nodes. The other rates do.
    let set_rates = |blueprint: &mut Blueprint, puts: u64| {
        let capacity = &mut blueprint.capacity;
        let puts = round_down_to_two_digits(puts);
        let scaled = |rate: u64| round_down_to_two_digits(rate * puts * nodes / baseline.puts_per_second);
        capacity.puts_per_second = puts;
        capacity.gets_per_second = scaled(baseline.gets_per_second);
        capacity.lists_per_second = scaled(baseline.lists_per_second);
        capacity.bytes_per_second =
            scaled(baseline.bytes_per_second / MIB).min(round_down_to_two_digits(write_bandwidth / MIB)) * MIB;
    };

    let max_puts = puts_limit_by_cores.min(puts_limit_by_syncs).min(PUTS_PER_SECOND_MAX);
    maximize(blueprint, max_puts, set_rates, |blueprint| blueprint.disk_utilization(disks) <= 0.5);
}

fn fit_capacity(blueprint: &mut Blueprint, selected: &SelectedHosts, disks: Disks) {
    let space = disks.bytes * u64::from(disks.count);
    let nodes = u64::from(blueprint.topology.nodes_per_az);
    let memory_bytes = selected.min_across_hosts(|machine, _| machine.memory_bytes);
    let shared_disk_space = space / 100 * INDEX_SPACE_PERCENT_MAX / blueprint.disks_losing_space_to_index();
    let shared_disk_space =
        shared_disk_space.min(disks.bytes).min(selected.min_across_hosts(|_, report| usable_index_space(report)));
    let index_space = blueprint.hardware.index_disk_bytes.unwrap_or(shared_disk_space);
    let index_fits = |candidate: &Blueprint| {
        candidate.index_space_bytes() <= index_space && candidate.index_bytes() <= INDEX_BYTES_MAX
    };
    let set_objects =
        |candidate: &mut Blueprint, objects| candidate.capacity.objects = round_down_to_two_digits(objects);

    // Leave a tenth of the memory for tracking replicated chunks. Their number depends on the capacity in bytes, which
    // is chosen after the object count.
    let objects_fit =
        |candidate: &Blueprint| index_fits(candidate) && candidate.memory_bytes() <= memory_bytes / 10 * 9;
    let set_bytes = |candidate: &mut Blueprint, gib| candidate.capacity.bytes = gib * GIB;
    blueprint.capacity.bytes = GIB;

    if blueprint.erasure_config().is_some() {
        // An erasure-coded object takes memory for each shard, so the number of objects that fit depends on the
        // capacity in bytes.
        blueprint.capacity.objects = 1;
        let fits = |candidate: &Blueprint| {
            candidate.data_space_bytes() <= space && candidate.memory_bytes() <= memory_bytes / 10 * 8
        };
        maximize(blueprint, CAPACITY_BYTES_MAX / GIB, set_bytes, fits);
    }

    maximize(blueprint, OBJECTS_MAX, set_objects, objects_fit);
    // If this many objects of 1 MiB would not fill the disks, raise the object count. Make space for the extra records
    // by limiting inline data (small object bodies stored in the index) to half of the index.
    let target_objects = (space / MIB * nodes).min(blueprint.index_bytes() / 2 / INDEX_RECORD_BYTES).min(OBJECTS_MAX);
    if blueprint.hardware.disks.is_some() && target_objects > blueprint.capacity.objects {
        blueprint.capacity.inline_bytes = Some(blueprint.index_bytes() / 2 / MIB * MIB);
        maximize(blueprint, target_objects, set_objects, objects_fit);
    }

    maximize(blueprint, CAPACITY_BYTES_MAX / GIB, set_bytes, |candidate| {
        candidate.data_space_bytes() <= space && candidate.memory_bytes() <= memory_bytes
    });

    let capacity = &mut blueprint.capacity;
    capacity.inline_bytes = capacity.inline_bytes.map(|bytes| bytes.min(capacity.bytes));
    // A census (a comparison of a node's chunks with the index) reads the record of every object, so make the interval
    // between censuses one hour for every ten million objects.
    blueprint.background.census_seconds *= (capacity.objects / 10_000_000).clamp(1, 24);
}

/// Reduces the capacity to `bytes`, and the number of objects in proportion.
fn limit_capacity(blueprint: &mut Blueprint, bytes: u64) -> Result<(), String> {
    let capacity = &mut blueprint.capacity;
    if bytes > capacity.bytes {
        return Err(format!(
            "the hosts can store at most {}, not {}",
            format_bytes(capacity.bytes),
            format_bytes(bytes)
        ));
    }

    let objects = u128::from(capacity.objects) * u128::from(bytes) / u128::from(capacity.bytes);
    capacity.objects = round_down_to_two_digits(objects as u64).max(capacity.objects.min(OBJECTS_MIN));
    capacity.inline_bytes = capacity.inline_bytes.map(|inline_bytes| inline_bytes.min(bytes));
    capacity.bytes = bytes;
    blueprint.check_feasible().map_err(|error| error.to_string())
}

/// Uses `set` to apply the highest value up to `max` for which `fits` holds, or 1 if there is none.
fn maximize(blueprint: &mut Blueprint, max: u64, set: impl Fn(&mut Blueprint, u64), fits: impl Fn(&Blueprint) -> bool) {
    let mut low = 1;
    let mut high = max;
    while low < high {
        let middle = low + (high - low).div_ceil(2);
        set(blueprint, middle);
        if fits(blueprint) { low = middle } else { high = middle - 1 }
    }
    set(blueprint, low);
}

/// Rounds down to two significant digits. The result is at least 1.
fn round_down_to_two_digits(number: u64) -> u64 {
    let unit = 10_u64.pow(number.checked_ilog10().unwrap_or(0).saturating_sub(1));
    (number / unit * unit).max(1)
}
