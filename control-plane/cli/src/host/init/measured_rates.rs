//! Decides whether a cell failed its load test only because the machines are slow, and derives a blueprint for them.

use crate::{
    limits::{
        MEASURED_FAILOVER_GAP_MS, MEASURED_OBJECTIVE_MS, MEASURED_OVERLOAD_PHASE_MS, MEASURED_RATES_MIN,
        MEASURED_RECOVERY_PHASE_MS,
    },
    output::render_table,
};
use bulkhead_api::certificate::{CertificateStatement, Criterion};
use bulkhead_model::{
    Blueprint,
    certification::{CertificationProfile, Phase},
};

/// Follows the original name in the name of a derived blueprint.
const NAME_INFIX: &str = "-measured-";
/// The criteria that measure speed, apart from latency percentiles.
const SPEED_CRITERIA: [&str; 10] = [
    "knee_per_second",
    "answered_per_second",
    "refused",
    "crowded_quiet_refused",
    "recovered_after_ms",
    "rejoin_ms",
    "write_gap_ms",
    "last_writes_per_second",
    "coded_read_bytes_per_second",
    "load_test_was_the_bottleneck",
];
/// The criteria that timeouts cause an overloaded cell to miss as well. By themselves, they do not show slowness.
const TIMEOUT_CRITERIA: [&str; 3] = ["failed", "crowded_quiet_failed", "completed"];

fn missed(criteria: &[Criterion]) -> impl Iterator<Item = &Criterion> {
    criteria.iter().filter(|criterion| !criterion.threshold.is_met_by(criterion.measured))
}

/// Whether the cell was too slow, but gave no wrong answer and passed the final verification of its data.
pub fn failed_only_on_speed(criteria: &[Criterion]) -> bool {
    let measures_speed = |criterion: &Criterion| {
        criterion.quantity.ends_with("_p99_us") || SPEED_CRITERIA.contains(&criterion.quantity.as_str())
    };
    let may_be_timeout = |criterion: &Criterion| {
        criterion.phase != Phase::Verify && TIMEOUT_CRITERIA.contains(&criterion.quantity.as_str())
    };

    criteria.iter().any(|criterion| criterion.phase == Phase::Verify)
        && missed(criteria).any(measures_speed)
        && missed(criteria).all(|criterion| measures_speed(criterion) || may_be_timeout(criterion))
}

/// Returns the requests per second that the cell served when it was sent the declared load.
pub fn served_rate(statement: &CertificateStatement) -> u64 {
    statement.measurement(Phase::SteadyLoad, "done_per_second").unwrap_or(0)
}

pub fn format_missed_criteria(criteria: &[Criterion]) -> String {
    let row = |criterion: &Criterion| {
        let Criterion { phase, quantity, measured, threshold, .. } = criterion;
        [phase.to_string(), quantity.clone(), measured.to_string(), threshold.to_string()]
    };
    render_table(["phase", "quantity", "measured", "required"], missed(criteria).map(row), "No criterion was missed.")
}

/// Returns the name of the blueprint from which the named one was derived, or else the name itself.
pub fn original_name(name: &str) -> &str {
    name.split_once(NAME_INFIX).map_or(name, |(original, _)| original)
}

/// Returns a blueprint with the same storage that declares half of the served rate. The margin and the loose limits
/// are needed because the same machines must pass again, for example after an upgrade.
pub fn derive_blueprint(failed: &Blueprint, served_rate: u64) -> Blueprint {
    let mut blueprint = failed.clone();
    let declared_rate = failed.capacity.requests_per_second().max(1);

    let capacity = &mut blueprint.capacity;
    let rates = [
        &mut capacity.puts_per_second,
        &mut capacity.gets_per_second,
        &mut capacity.lists_per_second,
        &mut capacity.bytes_per_second,
    ];
    for (rate, minimum) in rates.into_iter().zip(MEASURED_RATES_MIN) {
        let scaled = rate.saturating_mul(served_rate.min(declared_rate)) / declared_rate / 2;
        *rate = scaled.max(minimum).min(*rate);
    }

    let slo = &mut blueprint.slo;
    for objective_ms in [&mut slo.put_p99_ms, &mut slo.get_p99_ms, &mut slo.list_p99_ms] {
        *objective_ms = MEASURED_OBJECTIVE_MS.max(*objective_ms);
    }

    // The three percentages are the loosest that a blueprint may have.
    let certification = &mut blueprint.certification;
    certification.profile = CertificationProfile::Quick;
    certification.overload_percent = 110;
    certification.goodput_percent = 50;
    certification.tolerance_percent = 100;
    certification.failover_gap_ms = certification.failover_gap_ms.max(MEASURED_FAILOVER_GAP_MS);
    certification.quick.overload_ms = certification.quick.overload_ms.max(MEASURED_OVERLOAD_PHASE_MS);
    certification.quick.recovery_ms = certification.quick.recovery_ms.max(MEASURED_RECOVERY_PHASE_MS);

    blueprint.name = format!("{}{NAME_INFIX}{}", original_name(&failed.name), blueprint.capacity.requests_per_second());
    blueprint
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_api::certificate::Threshold;
    use bulkhead_hosting::files::to_toml;
    use std::path::Path;

    fn qualifies(failures: &[(Phase, &str)]) -> bool {
        let failures = failures.iter().map(|(phase, name)| Criterion::new(*phase, *name, 1, Threshold::AtMost(0)));
        let verified = Criterion::new(Phase::Verify, "keys_wrong", 0, Threshold::AtMost(0));
        failed_only_on_speed(&failures.chain([verified]).collect::<Vec<_>>())
    }

    #[test]
    fn only_failures_of_speed_qualify() {
        let slow = (Phase::SteadyLoad, "put_p99_us");
        let timeout = (Phase::Overload, "failed");
        assert!(qualifies(&[slow]) && qualifies(&[slow, timeout]));
        assert!(!qualifies(&[]) && !qualifies(&[timeout]));

        for other in [
            (Phase::Ramp, "wrong_answers"),
            (Phase::SteadyLoad, "copies_missing"),
            (Phase::SlowDisk, "chunks_lost"),
            (Phase::Verify, "keys_unreadable"),
            (Phase::Verify, "completed"),
            (Phase::Background, "unknown_to_this_build"),
        ] {
            assert!(!qualifies(&[slow, other]), "{other:?}");
        }
    }

    #[test]
    fn derived_blueprint_is_valid_and_keeps_the_storage() {
        let small = crate::blueprint::read(Path::new("small")).expect("built in");
        let halved = derive_blueprint(&small, u64::MAX);
        assert_eq!(halved.capacity.puts_per_second, small.capacity.puts_per_second / 2);

        let slowest = derive_blueprint(&halved, 0);
        assert_eq!(slowest.name, "small-measured-11");

        for blueprint in [halved, slowest] {
            Blueprint::parse(&to_toml(&blueprint)).expect("valid").check_feasible().expect("feasible");
            assert!(blueprint.is_certifiable());
            assert_eq!(blueprint.capacity.bytes, small.capacity.bytes);
        }
    }
}
