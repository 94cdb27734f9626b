//! The latency objectives of a cell and the parameters of certification, the load test that a cell must pass before it
//! accepts tenants.
//!
//! The load test reads these values from the blueprint, measures the cell and writes a certificate. A cell cannot be
//! certified without them.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The maximum duration of a phase, in milliseconds.
pub const PHASE_MS_MAX: u64 = 24 * 60 * 60 * 1000;

/// Latency objectives for load up to the declared capacity. Each is the 99th percentile of the time from a request's
/// scheduled start to the end of its response, measured at the cell, in milliseconds. 0 means that no objective is
/// declared.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Slo {
    pub put_p99_ms: u64,
    pub get_p99_ms: u64,
    pub list_p99_ms: u64,
    /// How many requests per million may fail. Not serialized unless set, so that older blueprints keep their hash.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failed_per_million: Option<u64>,
}

impl Slo {
    /// How many of a million requests may fail: by default 1,000, which is an availability of 99.9%.
    pub fn failures_per_million_max(&self) -> u64 {
        self.failed_per_million.unwrap_or(1_000)
    }
}

/// How thorough a certification run is. The profiles are ordered, and each tests everything that the ones before it
/// test.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CertificationProfile {
    /// Runs every phase for a second or two. Tests correctness, but gives little information about performance.
    #[default]
    Quick,
    /// Runs every phase for the duration set in the blueprint.
    Full,
}

impl fmt::Display for CertificationProfile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Quick => "quick",
            Self::Full => "full",
        })
    }
}

/// The phases of a certification run, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// Fills the cell to the configured level, under light load.
    WarmUp,
    /// Increases the load until the cell no longer keeps up. The highest load that it sustains is called the knee.
    Ramp,
    /// Runs at the declared capacity. The objectives must be met.
    #[serde(rename = "hold")]
    SteadyLoad,
    /// Applies more load than the cell can serve.
    Overload,
    /// Reduces the load below capacity. The objectives must soon be met again, without intervention.
    Recovery,
    /// Runs at the declared capacity while an AZ goes down and comes back.
    AzLoss,
    /// Kills the current leader repeatedly.
    #[serde(rename = "failover")]
    LeaderFailover,
    /// Slows every flush of one node's disk.
    SlowDisk,
    /// One account sends ten times its limit.
    Isolation,
    /// Deletes and overwrites many objects to create work for compaction and scrub.
    Background,
    /// Fills the cell to its capacity. Writes must be rejected with a clear error, and deletions must free space.
    #[serde(rename = "full")]
    CellFull,
    /// Reads back every acknowledged object.
    Verify,
}

impl Phase {
    /// All phases, in order.
    pub const ALL: [Self; 12] = [
        Self::WarmUp,
        Self::Ramp,
        Self::SteadyLoad,
        Self::Overload,
        Self::Recovery,
        Self::AzLoss,
        Self::LeaderFailover,
        Self::SlowDisk,
        Self::Isolation,
        Self::Background,
        Self::CellFull,
        Self::Verify,
    ];

    /// The name of the phase in files and reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::WarmUp => "warm_up",
            Self::Ramp => "ramp",
            Self::SteadyLoad => "hold",
            Self::Overload => "overload",
            Self::Recovery => "recovery",
            Self::AzLoss => "az_loss",
            Self::LeaderFailover => "failover",
            Self::SlowDisk => "slow_disk",
            Self::Isolation => "isolation",
            Self::Background => "background",
            Self::CellFull => "full",
            Self::Verify => "verify",
        }
    }
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// The durations of a profile's phases, and how full the cell is during them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct PhaseSchedule {
    /// The fill level, in thousandths of the declared bytes. At least [`Certification::keys_min`] objects are always
    /// written.
    pub fill_permille: u64,
    pub warm_up_ms: u64,
    pub ramp_ms: u64,
    #[serde(rename = "hold_ms")]
    pub steady_load_ms: u64,
    pub overload_ms: u64,
    pub recovery_ms: u64,
    /// How long the AZ is down. This does not include the time that its nodes need to rejoin.
    pub az_loss_ms: u64,
    /// The duration of each leader failover.
    pub failover_ms: u64,
    #[serde(rename = "failovers")]
    pub leader_kills: u64,
    pub slow_disk_ms: u64,
    pub isolation_ms: u64,
    pub background_ms: u64,
    #[serde(rename = "full_ms")]
    pub cell_full_ms: u64,
}

impl PhaseSchedule {
    /// A second or two for each phase; 20 s in total, with the time between phases.
    pub const QUICK: Self = Self {
        fill_permille: 0,
        warm_up_ms: 700,
        ramp_ms: 2_000,
        steady_load_ms: 1_500,
        overload_ms: 800,
        recovery_ms: 2_200,
        az_loss_ms: 1_000,
        failover_ms: 2_000,
        leader_kills: 1,
        slow_disk_ms: 800,
        isolation_ms: 1_200,
        background_ms: 1_000,
        cell_full_ms: 1_000,
    };

    /// The durations for blueprints that set none.
    pub const FULL: Self = Self {
        fill_permille: 100,
        warm_up_ms: 60_000,
        ramp_ms: 120_000,
        steady_load_ms: 600_000,
        overload_ms: 60_000,
        recovery_ms: 60_000,
        az_loss_ms: 120_000,
        failover_ms: 15_000,
        leader_kills: 5,
        slow_disk_ms: 60_000,
        isolation_ms: 60_000,
        background_ms: 120_000,
        cell_full_ms: 30_000,
    };

    /// The planned duration of a phase, in milliseconds. `Verify` has none and takes as long as it needs.
    pub fn duration_ms(&self, phase: Phase) -> u64 {
        match phase {
            Phase::WarmUp => self.warm_up_ms,
            Phase::Ramp => self.ramp_ms,
            Phase::SteadyLoad => self.steady_load_ms,
            Phase::Overload => self.overload_ms,
            Phase::Recovery => self.recovery_ms,
            Phase::AzLoss => self.az_loss_ms,
            Phase::LeaderFailover => self.failover_ms * self.leader_kills,
            Phase::SlowDisk => self.slow_disk_ms,
            Phase::Isolation => self.isolation_ms,
            Phase::Background => self.background_ms,
            Phase::CellFull => self.cell_full_ms,
            Phase::Verify => 0,
        }
    }
}

impl Default for PhaseSchedule {
    fn default() -> Self {
        Self::FULL
    }
}

/// The certification run and its tolerances.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Certification {
    /// The least thorough profile after which a cell may take tenants.
    pub profile: CertificationProfile,
    /// How long a certificate is valid, in days.
    pub valid_days: u64,
    /// The minimum number of objects in the working set.
    pub keys_min: u64,
    /// The load during the overload phase, in percent of the highest load sustained in the ramp phase or of the
    /// declared capacity, whichever is larger.
    pub overload_percent: u64,
    /// Minimum goodput during the overload, in percent of the declared capacity.
    pub goodput_percent: u64,
    /// Load during the recovery, in percent of the declared capacity.
    pub recovery_percent: u64,
    /// The number of seconds after an overload within which the objectives must be met again, without intervention.
    pub recovery_seconds: u64,
    /// Allowed latency while an AZ is down, a disk is slow or compaction runs, in percent of the objectives.
    #[serde(rename = "degraded_percent")]
    pub degraded_latency_percent: u64,
    /// The allowed p99 of the other accounts while one account sends ten times its limit, in percent of their p99
    /// without that load. A higher p99 also passes if it meets the objective.
    #[serde(rename = "neighbour_percent")]
    pub neighbour_latency_percent: u64,
    /// The longest allowed time without an acknowledged write after a leader was killed, in milliseconds.
    pub failover_gap_ms: u64,
    /// The allowed difference from the results of an earlier certificate that serves as the reference, in percent
    /// either way.
    #[serde(rename = "band_percent")]
    pub tolerance_percent: u64,
    /// Durations of the quick profile.
    pub quick: PhaseSchedule,
    /// Durations of the full profile.
    pub full: PhaseSchedule,
}

impl Default for Certification {
    fn default() -> Self {
        Self {
            profile: CertificationProfile::Full,
            valid_days: 90,
            keys_min: 200,
            overload_percent: 150,
            goodput_percent: 90,
            recovery_percent: 80,
            recovery_seconds: 60,
            degraded_latency_percent: 200,
            neighbour_latency_percent: 150,
            failover_gap_ms: 3_000,
            tolerance_percent: 10,
            quick: PhaseSchedule::QUICK,
            full: PhaseSchedule::FULL,
        }
    }
}

/// A certification parameter with its value and its allowed range.
pub(crate) struct BoundedParameter {
    pub name: &'static str,
    pub value: u64,
    pub min: u64,
    pub max: u64,
    pub reason: &'static str,
}

impl Certification {
    /// The durations of a profile.
    pub fn phase_schedule(&self, profile: CertificationProfile) -> &PhaseSchedule {
        match profile {
            CertificationProfile::Quick => &self.quick,
            CertificationProfile::Full => &self.full,
        }
    }

    /// Returns every parameter with its allowed range.
    pub(crate) fn bounds(&self) -> Vec<BoundedParameter> {
        let bound = |name, value, min, max, reason| BoundedParameter { name, value, min, max, reason };
        let mut bounds = vec![
            bound("certification.valid_days", self.valid_days, 1, 3_660, "hardware must be retested as it ages"),
            bound("certification.keys_min", self.keys_min, 10, 100_000_000, "the test needs enough keys"),
            bound(
                "certification.overload_percent",
                self.overload_percent,
                110,
                1_000,
                "the overload must exceed the declared capacity",
            ),
            bound(
                "certification.goodput_percent",
                self.goodput_percent,
                50,
                100,
                "a cell must sustain most of its throughput under overload",
            ),
            bound("certification.recovery_percent", self.recovery_percent, 10, 100, "recovery needs spare capacity"),
            bound(
                "certification.recovery_seconds",
                self.recovery_seconds,
                1,
                600,
                "a cell must recover quickly on its own",
            ),
            bound(
                "certification.degraded_percent",
                self.degraded_latency_percent,
                100,
                1_000,
                "the latency limit during a fault cannot be stricter than the normal limit",
            ),
            bound(
                "certification.neighbour_percent",
                self.neighbour_latency_percent,
                100,
                1_000,
                "the latency limit with a noisy neighbour cannot be stricter than the normal limit",
            ),
            bound(
                "certification.failover_gap_ms",
                self.failover_gap_ms,
                500,
                60_000,
                "the limit must allow for a leader election, but not for an outage",
            ),
            bound(
                "certification.band_percent",
                self.tolerance_percent,
                1,
                100,
                "results may differ from the reference by at most a factor of two",
            ),
        ];

        for schedule in [&self.quick, &self.full] {
            bounds.push(bound("fill_permille", schedule.fill_permille, 0, 900, "later phases need free space"));
            bounds.push(bound("failovers", schedule.leader_kills, 1, 1_000, "leader loss must be tested"));
            for phase in Phase::ALL.into_iter().filter(|phase| *phase != Phase::Verify) {
                let reason = "a phase must be long enough to measure";
                bounds.push(bound(phase.name(), schedule.duration_ms(phase), 200, PHASE_MS_MAX, reason));
            }
        }

        bounds
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_within_bounds() {
        for bound in Certification::default().bounds() {
            assert!((bound.min..=bound.max).contains(&bound.value), "{}", bound.name);
        }
    }

    #[test]
    fn quick_profile_phases_total_at_most_16_seconds() {
        let total_ms: u64 = Phase::ALL.into_iter().map(|phase| PhaseSchedule::QUICK.duration_ms(phase)).sum();
        assert!(total_ms <= 16_000, "{total_ms} ms");
    }

    #[test]
    fn phase_name_matches_serialized_name() {
        for phase in Phase::ALL {
            assert_eq!(serde_json::to_value(phase).expect("serializable"), phase.name());
        }
    }
}
