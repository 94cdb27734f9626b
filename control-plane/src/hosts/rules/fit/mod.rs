//! Proposes a blueprint by scaling `small` to the weakest of the chosen hosts. Pure.
//!
//! The figures are conservative estimates that certification then verifies.

#[cfg(test)]
mod tests;

use crate::provision::blueprints::built_in;
use bulkhead_hosting::wire::{DiskReport, Host, Machine, Report};
use bulkhead_model::{
    Az, Blueprint,
    blueprint::{
        CAPACITY_BYTES_MAX, NODES_PER_AZ_MAX, Redundancy, SCRUB_SECONDS_MAX,
        feasible::{INDEX_BYTES_MAX, OBJECTS_MAX, PUTS_PER_SECOND_MAX},
        hardware::{DISKS_MAX, Disks, Hardware},
        sizing::INDEX_RECORD_BYTES,
    },
    certification::Profile,
    erasure::{Erasure, Scheme},
    text::count,
};
use std::cmp::Reverse;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const TIB: u64 = 1 << 40;
/// The part of the first disk's free space that is planned with. Builds, logs and the control plane need room too.
const PLANNED_PERCENT: u64 = 90;
/// The largest part of the data disks that the index may take.
const INDEX_PERCENT: u64 = 20;
/// The cores and the memory of the machines that `small` is for.
const SMALL_CORES: u64 = 4;
const SMALL_MEMORY: u64 = 16 * GIB;
/// On the first hosts a node shares its cores with a router, the control plane and the load test.
const SHARED_BY: u64 = 2;
/// Typical for 7,200 rpm. Hosts do not measure it.
const SPINNING_SEEK_MS: u64 = 10;

/// A blueprint for the largest free hosts of each AZ. By default it has as many nodes as give the most space.
///
/// # Errors
/// When an AZ has too few free hosts, or they cannot run a cell.
pub fn propose(name: &str, hosts: &[Host], nodes_per_az: Option<u32>) -> Result<Blueprint, String> {
    propose_with(name, hosts, nodes_per_az, None)
}

/// Like [`propose`], but with erasure coding if a scheme is given.
///
/// # Errors
/// Also when the hosts have too few disks for the scheme.
pub fn propose_with(
    name: &str,
    hosts: &[Host],
    nodes_per_az: Option<u32>,
    scheme: Option<Scheme>,
) -> Result<Blueprint, String> {
    let small = built_in("small").map(Blueprint::parse).and_then(Result::ok);
    let mut blueprint = small.expect("a test parses the program's blueprints");
    let chosen = Chosen::among(hosts, &blueprint.topology.azs, nodes_per_az)?;
    blueprint.name = name.into();
    blueprint.topology.nodes_per_az = (chosen.0.len() / blueprint.topology.azs.len()) as u32;
    // The full profile fails unless the load test keeps its pace to milliseconds, and on the first hosts it shares its cores with a node.
    blueprint.certification.profile = Profile::Quick;
    if let Some(scheme) = scheme {
        blueprint.redundancy = Redundancy::Erasure(Erasure { scheme, ..Erasure::default() });
    }
    let (disks, index_disk_bytes) = chosen.disks(blueprint.disks_per_node_min());
    // Builds that do not report their disks cannot read a blueprint with hardware either.
    if chosen.0.iter().all(|(_, report)| !report.disks.is_empty()) {
        let cores = u32::try_from(chosen.least(|machine, _| machine.cores).max(1)).ok();
        blueprint.hardware = Hardware { cores, index_disk_bytes, disks: Some(disks), network_bytes_per_second: None };
    } else if scheme.is_some() {
        return Err("some hosts run a build without erasure coding; upgrade them first".into());
    }
    fit_sizes(&mut blueprint, &chosen, disks);
    fit_rates(&mut blueprint, &chosen, disks);
    fit_capacity(&mut blueprint, &chosen, disks);
    blueprint.check_feasible().map_err(|error| format!("the free hosts cannot run a cell: {error}"))?;
    Ok(blueprint)
}

/// The hosts of the proposed cell.
struct Chosen<'h>(Vec<(&'h Machine, &'h Report)>);

impl<'h> Chosen<'h> {
    fn among(hosts: &'h [Host], azs: &[Az], nodes_per_az: Option<u32>) -> Result<Self, String> {
        let fewest = nodes_per_az.unwrap_or(1) as usize;
        let mut most = nodes_per_az.unwrap_or(NODES_PER_AZ_MAX) as usize;
        let mut by_az = Vec::new();
        for az in azs {
            let free = hosts.iter().filter(|host| host.az == *az && host.nodes.is_empty());
            let mut free: Vec<_> = free.filter_map(|host| Some((&host.machine, host.report.as_ref()?))).collect();
            if free.len() < fewest {
                let has = match free.len() {
                    0 => "no free host".into(),
                    some => format!("only {}", count(some, "free host")),
                };
                return Err(format!("{az} has {has} online; add one with `bulkhead host invite --az {az}`"));
            }
            free.sort_by_key(|(_, report)| Reverse(report.free_bytes));
            most = most.min(free.len());
            by_az.push(free);
        }
        let choices = (fewest.max(1)..=most).map(|n| Self(by_az.iter().flat_map(|free| &free[..n]).copied().collect()));
        let space = |chosen: &Self| chosen.least(|_, report| report.free_bytes).saturating_mul(chosen.0.len() as u64);
        choices.rev().max_by_key(space).ok_or_else(|| "a cell needs at least one node in each AZ".into())
    }

    fn least(&self, figure: impl Fn(&Machine, &Report) -> u64) -> u64 {
        self.0.iter().map(|(machine, report)| figure(machine, report)).min().unwrap_or(0)
    }

    /// The data disks that every host has, and the size of the index disk if it is separate.
    fn disks(&self, shards_per_node: u32) -> (Disks, Option<u64>) {
        let all_further = |is: fn(&DiskReport, &DiskReport) -> bool| {
            self.0.iter().all(|(_, report)| match report.disks.as_slice() {
                [] | [_] => false,
                [first, further @ ..] => further.iter().all(|disk| is(first, disk)),
            })
        };
        // Virtual machines often report all their disks as rotational, so only a difference counts.
        let spin = all_further(|first, disk| (first.rotational, disk.rotational) == (Some(false), Some(true)));
        let is_separate = spin || all_further(|first, disk| first.free_bytes < disk.free_bytes / 2);
        let count = self.least(|_, report| report.data_disks(is_separate).0).clamp(1, DISKS_MAX.into());
        let space = self.least(|_, report| {
            let first = (!is_separate).then(|| planned(report));
            let total = report.data_disks(true).1 + first.unwrap_or(0);
            total.min(report.shard_space(first, shards_per_node.min(count as u32)))
        });
        let disks = Disks {
            count: count as u32,
            bytes: space / count / MIB * MIB,
            bytes_per_second: rounded(self.least(|machine, _| machine.write_bytes_per_second).min(TIB) / MIB) * MIB,
            seek_ms: if spin { SPINNING_SEEK_MS } else { 0 },
        };
        (disks, is_separate.then(|| self.least(|_, report| planned(report))))
    }
}

fn planned(report: &Report) -> u64 {
    report.index_free_bytes() / 100 * PLANNED_PERCENT
}

fn fit_sizes(blueprint: &mut Blueprint, chosen: &Chosen<'_>, disks: Disks) {
    let memory = chosen.least(|machine, _| machine.memory_bytes).min(16 * SMALL_MEMORY);
    let is_coded = blueprint.erasure().is_some();
    let sizes = &mut blueprint.sizes;
    for bytes in [&mut sizes.index_cache_bytes, &mut sizes.body_budget_bytes] {
        *bytes = (*bytes / MIB * (memory / MIB) / (SMALL_MEMORY / MIB)).max(32) * MIB;
    }
    // Larger chunks need fewer seeks and less memory, and larger extents fewer open files.
    let space = disks.bytes * u64::from(disks.count);
    if disks.seek_ms > 0 || space > 32 * TIB || is_coded {
        sizes.chunk_bytes *= 4;
    }
    sizes.extent_bytes *= space.div_ceil(400 * TIB).clamp(1, 4);
    let background = &mut blueprint.background;
    if disks.bytes / disks.bytes_per_second > background.scrub_seconds / 10 && blueprint.hardware.disks.is_some() {
        background.scrub_seconds = SCRUB_SECONDS_MAX;
    }
}

fn fit_rates(blueprint: &mut Blueprint, chosen: &Chosen<'_>, disks: Disks) {
    let small = blueprint.capacity.clone();
    let nodes = u64::from(blueprint.topology.nodes_per_az);
    let by_cores = small.puts_per_second * chosen.least(|machine, _| machine.cores) / SMALL_CORES / SHARED_BY;
    let by_syncs = (chosen.least(|machine, _| machine.syncs_per_second) / 4).saturating_mul(disks.count.into());
    let written = disks.bytes_per_second * u64::from(disks.count) * nodes / 8;
    // Every node applies every write, so only the other rates grow with the nodes.
    let set = |blueprint: &mut Blueprint, puts: u64| {
        let capacity = &mut blueprint.capacity;
        let puts = rounded(puts);
        let scaled = |rate: u64| rounded(rate * puts * nodes / small.puts_per_second);
        capacity.puts_per_second = puts;
        capacity.gets_per_second = scaled(small.gets_per_second);
        capacity.lists_per_second = scaled(small.lists_per_second);
        capacity.bytes_per_second = scaled(small.bytes_per_second / MIB).min(rounded(written / MIB)) * MIB;
    };
    let most = by_cores.min(by_syncs).min(PUTS_PER_SECOND_MAX);
    maximize(blueprint, most, set, |blueprint| blueprint.disk_load(disks) <= 0.5);
}

fn fit_capacity(blueprint: &mut Blueprint, chosen: &Chosen<'_>, disks: Disks) {
    let space = disks.bytes * u64::from(disks.count);
    let nodes = u64::from(blueprint.topology.nodes_per_az);
    let memory = chosen.least(|machine, _| machine.memory_bytes);
    let shared = space / 100 * INDEX_PERCENT / blueprint.disks_limited_by_index();
    let shared = shared.min(disks.bytes).min(chosen.least(|_, report| planned(report)));
    let index_space = blueprint.hardware.index_disk_bytes.unwrap_or(shared);
    let index_fits = |it: &Blueprint| it.index_space() <= index_space && it.index_bytes() <= INDEX_BYTES_MAX;
    let set_objects = |it: &mut Blueprint, objects| it.capacity.objects = rounded(objects);
    // The objects leave some memory for the whole chunks, which are fitted afterwards.
    let objects_fit = |it: &Blueprint| index_fits(it) && it.memory_bytes() <= memory / 10 * 9;
    let set_bytes = |it: &mut Blueprint, gib| it.capacity.bytes = gib * GIB;
    blueprint.capacity.bytes = GIB;
    if blueprint.erasure().is_some() {
        // A coded object takes memory for each shard, so the number of objects that fit depends on the bytes.
        blueprint.capacity.objects = 1;
        let fits = |it: &Blueprint| it.data_space() <= space && it.memory_bytes() <= memory / 10 * 8;
        maximize(blueprint, CAPACITY_BYTES_MAX / GIB, set_bytes, fits);
    }
    maximize(blueprint, OBJECTS_MAX, set_objects, objects_fit);
    // If objects of 1 MiB could not fill the disks, up to half of the index is given to more records.
    let wanted = (space / MIB * nodes).min(blueprint.index_bytes() / 2 / INDEX_RECORD_BYTES).min(OBJECTS_MAX);
    if blueprint.hardware.disks.is_some() && wanted > blueprint.capacity.objects {
        blueprint.capacity.inline_bytes = Some(blueprint.index_bytes() / 2 / MIB * MIB);
        maximize(blueprint, wanted, set_objects, objects_fit);
    }
    maximize(blueprint, CAPACITY_BYTES_MAX / GIB, set_bytes, |it| {
        it.data_space() <= space && it.memory_bytes() <= memory
    });
    let capacity = &mut blueprint.capacity;
    capacity.inline_bytes = capacity.inline_bytes.map(|bytes| bytes.min(capacity.bytes));
    // A census reads the record of every object: one hour between two of them for every ten million.
    blueprint.background.census_seconds *= (capacity.objects / 10_000_000).clamp(1, 24);
}

/// Sets a figure to the highest value up to `most` that `fits`, or to 1.
fn maximize(
    blueprint: &mut Blueprint,
    most: u64,
    set: impl Fn(&mut Blueprint, u64),
    fits: impl Fn(&Blueprint) -> bool,
) {
    let mut low = 1;
    let mut high = most;
    while low < high {
        let middle = low + (high - low).div_ceil(2);
        set(blueprint, middle);
        if fits(blueprint) { low = middle } else { high = middle - 1 }
    }
    set(blueprint, low);
}

/// Rounded down to two digits, and at least 1.
fn rounded(number: u64) -> u64 {
    let unit = 10_u64.pow(number.checked_ilog10().unwrap_or(0).saturating_sub(1));
    (number / unit * unit).max(1)
}
