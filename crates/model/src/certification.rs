//! What a cell must show before it may take tenants: its latency objectives, and the certification run that tests them.
//!
//! The load test reads these figures, measures, and writes a certificate. Without them no cell can be certified.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The longest a phase may take. Milliseconds.
pub const PHASE_MS_MAX: u64 = 24 * 60 * 60 * 1000;

/// Latency objectives for load up to the declared capacity: the 99th percentile from when a request was due to the end of its response,
/// measured at the cell itself. Milliseconds; 0 is not declared.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Slo {
    pub put_p99_ms: u64,
    pub get_p99_ms: u64,
    pub list_p99_ms: u64,
    /// How many of a million requests may fail. Left out unless stated, so that older blueprints keep their hash.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failed_per_million: Option<u64>,
}

impl Slo {
    /// How many of a million requests may fail: by default 1,000, which is an availability of 99.9%.
    pub fn failures_allowed(&self) -> u64 {
        self.failed_per_million.unwrap_or(1_000)
    }
}

/// How thorough a certification run is. Each profile includes what those before it show.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Profile {
    /// Every phase for a second or two. Shows that nothing is broken, and little about performance.
    #[default]
    Quick,
    /// Every phase for as long as the blueprint says.
    Full,
}

impl fmt::Display for Profile {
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
    /// Increases the load until the cell no longer keeps up (its knee).
    Ramp,
    /// Declared capacity. The objectives must hold.
    Hold,
    /// More load than the cell can serve.
    Overload,
    /// Load below capacity again. The objectives must soon hold, without intervention.
    Recovery,
    /// Declared capacity while an AZ is down, and its return.
    AzLoss,
    /// Kills one leader after the other.
    Failover,
    /// Slows every flush of one node's disk.
    SlowDisk,
    /// One account sends ten times its limit.
    Isolation,
    /// Deletes and overwrites much, so that compaction and scrub have work.
    Background,
    /// Fills the cell to its capacity: writes must be refused clearly, and deletions must make room.
    Full,
    /// Reads back every acknowledged object.
    Verify,
}

impl Phase {
    /// All phases, in order.
    pub const ALL: [Self; 12] = [
        Self::WarmUp,
        Self::Ramp,
        Self::Hold,
        Self::Overload,
        Self::Recovery,
        Self::AzLoss,
        Self::Failover,
        Self::SlowDisk,
        Self::Isolation,
        Self::Background,
        Self::Full,
        Self::Verify,
    ];

    /// Its name in files and reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::WarmUp => "warm_up",
            Self::Ramp => "ramp",
            Self::Hold => "hold",
            Self::Overload => "overload",
            Self::Recovery => "recovery",
            Self::AzLoss => "az_loss",
            Self::Failover => "failover",
            Self::SlowDisk => "slow_disk",
            Self::Isolation => "isolation",
            Self::Background => "background",
            Self::Full => "full",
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
pub struct Timetable {
    /// Fill level in thousandths of the declared bytes. At least [`Certification::keys_min`] objects are written in any case.
    pub fill_permille: u64,
    pub warm_up_ms: u64,
    pub ramp_ms: u64,
    pub hold_ms: u64,
    pub overload_ms: u64,
    pub recovery_ms: u64,
    /// How long the AZ is down. Waiting for its return takes extra time.
    pub az_loss_ms: u64,
    /// For each killed leader.
    pub failover_ms: u64,
    pub failovers: u64,
    pub slow_disk_ms: u64,
    pub isolation_ms: u64,
    pub background_ms: u64,
    pub full_ms: u64,
}

impl Timetable {
    /// A second or two for each phase; 20 s in total, with the time between phases.
    pub const QUICK: Self = Self {
        fill_permille: 0,
        warm_up_ms: 700,
        ramp_ms: 2_000,
        hold_ms: 1_500,
        overload_ms: 800,
        recovery_ms: 2_200,
        az_loss_ms: 1_000,
        failover_ms: 2_000,
        failovers: 1,
        slow_disk_ms: 800,
        isolation_ms: 1_200,
        background_ms: 1_000,
        full_ms: 1_000,
    };

    /// The durations for blueprints that set none.
    pub const FULL: Self = Self {
        fill_permille: 100,
        warm_up_ms: 60_000,
        ramp_ms: 120_000,
        hold_ms: 600_000,
        overload_ms: 60_000,
        recovery_ms: 60_000,
        az_loss_ms: 120_000,
        failover_ms: 15_000,
        failovers: 5,
        slow_disk_ms: 60_000,
        isolation_ms: 60_000,
        background_ms: 120_000,
        full_ms: 30_000,
    };

    /// The planned duration of a phase, in milliseconds. `Verify` has none and takes as long as it needs.
    pub fn lasts_ms(&self, phase: Phase) -> u64 {
        match phase {
            Phase::WarmUp => self.warm_up_ms,
            Phase::Ramp => self.ramp_ms,
            Phase::Hold => self.hold_ms,
            Phase::Overload => self.overload_ms,
            Phase::Recovery => self.recovery_ms,
            Phase::AzLoss => self.az_loss_ms,
            Phase::Failover => self.failover_ms * self.failovers,
            Phase::SlowDisk => self.slow_disk_ms,
            Phase::Isolation => self.isolation_ms,
            Phase::Background => self.background_ms,
            Phase::Full => self.full_ms,
            Phase::Verify => 0,
        }
    }
}

impl Default for Timetable {
    fn default() -> Self {
        Self::FULL
    }
}

/// The certification run and its tolerances.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Certification {
    /// The least thorough profile after which a cell may take tenants.
    pub profile: Profile,
    /// How long a certificate is valid. Days.
    pub valid_days: u64,
    /// The minimum number of objects in the working set.
    pub keys_min: u64,
    /// Load during the overload, in percent of the knee or the declared capacity, whichever is larger.
    pub overload_percent: u64,
    /// Minimum goodput during the overload, in percent of the declared capacity.
    pub goodput_percent: u64,
    /// Load during the recovery, in percent of the declared capacity.
    pub recovery_percent: u64,
    /// The time after an overload within which the objectives must hold again, without intervention. Seconds.
    pub recovery_seconds: u64,
    /// Allowed latency while an AZ is down, a disk is slow or compaction runs, in percent of the objectives.
    pub degraded_percent: u64,
    /// Allowed p99 of the other accounts while one account sends ten times its limit, in percent of their p99 without it. Meeting the
    /// objective is enough, too.
    pub neighbour_percent: u64,
    /// The longest allowed time without an acknowledged write after a leader was killed. Milliseconds.
    pub failover_gap_ms: u64,
    /// Allowed difference from the figures of the reference certificate, in percent either way.
    pub band_percent: u64,
    /// Durations of the quick profile.
    pub quick: Timetable,
    /// Durations of the full profile.
    pub full: Timetable,
}

impl Default for Certification {
    fn default() -> Self {
        Self {
            profile: Profile::Full,
            valid_days: 90,
            keys_min: 200,
            overload_percent: 150,
            goodput_percent: 90,
            recovery_percent: 80,
            recovery_seconds: 60,
            degraded_percent: 200,
            neighbour_percent: 150,
            failover_gap_ms: 3_000,
            band_percent: 10,
            quick: Timetable::QUICK,
            full: Timetable::FULL,
        }
    }
}

/// One of the figures above, with its bounds.
pub(crate) struct Bound {
    pub what: &'static str,
    pub found: u64,
    pub min: u64,
    pub max: u64,
    pub why: &'static str,
}

impl Certification {
    /// The durations of a profile.
    pub fn timetable(&self, profile: Profile) -> &Timetable {
        match profile {
            Profile::Quick => &self.quick,
            Profile::Full => &self.full,
        }
    }

    /// Every figure with its bounds.
    pub(crate) fn bounds(&self) -> Vec<Bound> {
        let bound = |what, found, min, max, why| Bound { what, found, min, max, why };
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
                self.degraded_percent,
                100,
                1_000,
                "the latency limit during a fault cannot be stricter than the normal limit",
            ),
            bound(
                "certification.neighbour_percent",
                self.neighbour_percent,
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
                self.band_percent,
                1,
                100,
                "results may differ from the reference by at most a factor of two",
            ),
        ];
        for timetable in [&self.quick, &self.full] {
            bounds.push(bound("fill_permille", timetable.fill_permille, 0, 900, "later phases need free space"));
            bounds.push(bound("failovers", timetable.failovers, 1, 1_000, "leader loss must be tested"));
            for phase in Phase::ALL.into_iter().filter(|phase| *phase != Phase::Verify) {
                let why = "a phase must be long enough to measure";
                bounds.push(bound(phase.name(), timetable.lasts_ms(phase), 200, PHASE_MS_MAX, why));
            }
        }
        bounds
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_the_default_is_within_its_bounds() {
        for bound in Certification::default().bounds() {
            assert!((bound.min..=bound.max).contains(&bound.found), "{}", bound.what);
        }
    }

    #[test]
    fn the_phases_of_a_quick_run_leave_a_fifth_of_twenty_seconds_for_what_lies_between() {
        let all: u64 = Phase::ALL.into_iter().map(|phase| Timetable::QUICK.lasts_ms(phase)).sum();
        assert!(all <= 16_000, "{all} ms");
    }

    #[test]
    fn a_phase_is_named_alike_everywhere() {
        for phase in Phase::ALL {
            assert_eq!(serde_json::to_value(phase).expect("plain"), phase.name());
        }
    }
}
