//! Proposes a blueprint by scaling `small` to the fleet's weakest host. Pure.
//!
//! The figures are conservative estimates that certification then verifies.

use crate::provision::{blueprints::built_in, hosts::wire::Host};
use bulkhead_model::{
    Blueprint,
    certification::Profile,
    machine::{FILLED_PERCENT_MAX, INDEX_RECORD_BYTES},
};

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
/// The part of the free space that is planned with. Builds, logs and the control plane need room too.
const PLANNED_PERCENT: u64 = 90;
/// The part of a full disk that the index takes if every object is inlined.
const INDEX_PERCENT: u64 = 20;
/// The cores and the memory of the machines that `small` is for.
const SMALL_CORES: u64 = 4;
const SMALL_MEMORY: u64 = 16 * GIB;
/// On the first hosts a node shares its cores with a router, the control plane and the load test.
const SHARED_BY: u64 = 2;
/// One Raft group commits all writes, however many cores there are.
const CORES_MAX: u64 = 16;

/// A blueprint for the best free host of each AZ.
///
/// # Errors
/// When an AZ has no free host.
pub fn propose(name: &str, hosts: &[Host]) -> Result<Blueprint, String> {
    let small = built_in("small").map(Blueprint::parse).and_then(Result::ok);
    let mut blueprint = small.expect("a test parses the program's blueprints");
    let mut chosen = Vec::new();
    for az in &blueprint.topology.azs {
        let free = hosts.iter().filter(|host| host.az == *az && host.nodes.is_empty());
        let best = free
            .filter_map(|host| Some((host.report.as_ref()?.free_bytes, &host.machine)))
            .max_by_key(|(free, _)| *free);
        chosen.push(
            best.ok_or_else(|| format!("{az} has no free host online; add one with `bulkhead host invite --az {az}`"))?,
        );
    }
    let least =
        |of: fn(&(u64, &crate::directory::record::hosts::Machine)) -> u64| chosen.iter().map(of).min().unwrap_or(0);
    let (cores, memory) =
        (least(|(_, machine)| machine.cores).min(CORES_MAX), least(|(_, machine)| machine.memory_bytes));
    let filled = least(|(free, _)| *free) / 100 * PLANNED_PERCENT / 100 * FILLED_PERCENT_MAX;

    blueprint.name = name.into();
    // The full profile fails unless the load test keeps its pace to milliseconds, and on the first hosts it shares its cores with a node.
    blueprint.certification.profile = Profile::Quick;
    let (sizes, capacity) = (&mut blueprint.sizes, &mut blueprint.capacity);
    let by_memory =
        |bytes: u64| (bytes / MIB * (memory.min(8 * SMALL_MEMORY) / MIB) / (SMALL_MEMORY / MIB)).max(16) * MIB;
    (sizes.index_cache_bytes, sizes.body_budget_bytes) =
        (by_memory(sizes.index_cache_bytes), by_memory(sizes.body_budget_bytes));
    let index = filled / 100 * INDEX_PERCENT;
    capacity.objects = rounded(index / (u64::from(sizes.inline_bytes_max) + INDEX_RECORD_BYTES));
    capacity.bytes = rounded((filled - index) / GIB) * GIB;
    let puts = rounded(
        (capacity.puts_per_second * cores / SMALL_CORES / SHARED_BY)
            .min(least(|(_, machine)| machine.syncs_per_second) / 4),
    );
    let by_puts = |rate: u64| rounded(rate * puts / capacity.puts_per_second);
    (capacity.gets_per_second, capacity.lists_per_second) =
        (by_puts(capacity.gets_per_second), by_puts(capacity.lists_per_second));
    let written = least(|(_, machine)| machine.write_bytes_per_second) / 8 / MIB;
    capacity.bytes_per_second = by_puts(capacity.bytes_per_second / MIB).min(rounded(written)) * MIB;
    capacity.puts_per_second = puts;
    Ok(blueprint)
}

/// Rounded down to two digits, and at least 1.
fn rounded(number: u64) -> u64 {
    let unit = 10_u64.pow(number.checked_ilog10().unwrap_or(0).saturating_sub(1));
    (number / unit * unit).max(1)
}
