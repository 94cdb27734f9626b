//! The blueprint of a temporary cell, which runs beside other cells during a rollout or a drill.

use bulkhead_model::{
    Blueprint, EffectiveLimits,
    blueprint::{
        AccountQuota, BackgroundIntervals, CAPACITY_BYTES_MAX, Capacity, Isolation, NodeSizes, Redundancy, Topology,
        feasibility::OBJECTS_MAX, hardware::Hardware,
    },
    certification::{Certification, CertificationProfile, PhaseSchedule, Slo},
};

/// The start of the name of every temporary blueprint. No other new blueprint may use it.
pub const NAME_PREFIX: &str = "temporary-";
const NAME_HASH_CHARS: usize = 12;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
/// The capacity that certification needs for its own data.
const CERTIFICATION_BYTES: u64 = 256 * MIB;
const CERTIFICATION_OBJECTS: u64 = 20_000;
/// Extents grow with the capacity, so that a node has about this many.
const EXTENTS_PER_NODE: u64 = 4096;
/// The latency objective and the time allowed for a failover. A busy machine can meet both.
const LATENCY_MS: u64 = 10_000;

/// Returns a small replicated blueprint with room for `bytes` and `objects`, up to the limits of a cell. It has the AZs
/// and the chunk size of `template`. Its name is derived from its content.
///
/// The load of a certification is a multiple of the declared rates, so the low rates also protect other cells.
pub fn blueprint(template: &Blueprint, bytes: u64, objects: u64) -> Blueprint {
    let bytes = with_margin(bytes, CERTIFICATION_BYTES).min(CAPACITY_BYTES_MAX);
    let objects = with_margin(objects, CERTIFICATION_OBJECTS).min(OBJECTS_MAX);
    let extent_bytes_min = (4 * u64::from(template.sizes.chunk_bytes)).max(16 * MIB);

    let mut blueprint = Blueprint {
        name: "temporary".into(),
        topology: Topology { azs: template.topology.azs.clone(), nodes_per_az: 1, voters: None },
        redundancy: Redundancy::Replicate { copies: 3 },
        sizes: NodeSizes {
            chunk_bytes: template.sizes.chunk_bytes,
            inline_bytes_max: template.sizes.inline_bytes_max,
            extent_bytes: (bytes / EXTENTS_PER_NODE).next_power_of_two().clamp(extent_bytes_min, 4 * GIB),
            index_cache_bytes: 32 * MIB,
            body_budget_bytes: 128 * MIB,
            checkpoint_log_bytes: 64 * MIB,
        },
        capacity: Capacity {
            bytes,
            objects,
            accounts: 1_000,
            inline_bytes: Some((bytes / 4).min(GIB)),
            puts_per_second: 5,
            gets_per_second: 5,
            lists_per_second: 1,
            bytes_per_second: MIB / 4,
        },
        background: BackgroundIntervals { grace_seconds: 60, ..BackgroundIntervals::default() },
        isolation: Isolation::default(),
        account_limits: EffectiveLimits::default(),
        account_quota: AccountQuota { bytes: Some(bytes), objects: Some(objects) },
        slo: Slo { put_p99_ms: LATENCY_MS, get_p99_ms: LATENCY_MS, list_p99_ms: LATENCY_MS, failed_per_million: None },
        certification: Certification {
            profile: CertificationProfile::Quick,
            keys_min: 400,
            overload_percent: 110,
            goodput_percent: 50,
            failover_gap_ms: LATENCY_MS,
            tolerance_percent: 100,
            quick: PhaseSchedule { overload_ms: 5_000, recovery_ms: 5_000, ..PhaseSchedule::QUICK },
            ..Certification::default()
        },
        hardware: Hardware { cores: Some(1), ..Hardware::default() },
        machine: None,
    };

    blueprint.name = format!("{NAME_PREFIX}{}", &blueprint.hash()[..NAME_HASH_CHARS]);
    blueprint
}

/// Returns whether [`blueprint`] generates names of this form. The prefix alone is not enough, because an operator may
/// have used it before it was reserved.
pub fn is_generated_name(name: &str) -> bool {
    name.strip_prefix(NAME_PREFIX)
        .is_some_and(|hash| hash.len() == NAME_HASH_CHARS && hash.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Adds a quarter, so that the cell is not nearly full, and then `extra`.
fn with_margin(amount: u64, extra: u64) -> u64 {
    amount.saturating_add(amount / 4).saturating_add(extra)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::provision::blueprints::BUILT_IN;
    use bulkhead_hosting::files::to_toml;

    #[test]
    fn blueprint_is_feasible_for_every_template_and_size() {
        for (_, text) in BUILT_IN {
            let template = Blueprint::parse(text).expect("valid");
            for (bytes, objects) in [(0, 0), (5 * GIB, 100_000), (1 << 45, 1), (CAPACITY_BYTES_MAX, OBJECTS_MAX)] {
                let temporary = blueprint(&template, bytes, objects);
                temporary.check_feasible().expect("feasible");
                assert!(temporary.is_certifiable());
                assert!(temporary.capacity.bytes >= bytes && temporary.capacity.objects >= objects);
                assert!(bytes > 5 * GIB || temporary.memory_bytes() <= 512 * MIB);
                assert_eq!(Blueprint::parse(&to_toml(&temporary)).expect("valid"), temporary);
            }
        }
    }

    #[test]
    fn name_depends_only_on_content() {
        let template = Blueprint::parse(BUILT_IN[0].1).expect("valid");
        assert_eq!(blueprint(&template, 1, 1).name, blueprint(&template, 1, 1).name);
        assert_ne!(blueprint(&template, 1, 1).name, blueprint(&template, 2, 1).name);
        assert!(is_generated_name(&blueprint(&template, 1, 1).name));
        assert!(!is_generated_name("temporary-storage"));
    }
}
