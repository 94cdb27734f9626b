//! Limits and thresholds for rollouts of builds. A rollout updates the fleet in stages (waves), and compares the errors
//! and latency of the new build with those of the old one.

use std::time::Duration;

/// The percentage of the maximum size of a directory record that a rollout's record may need when the rollout starts.
/// The rest is left for processes that join the fleet during the rollout.
pub const INITIAL_RECORD_SIZE_PERCENT_MAX: usize = 75;
/// The bytes that the rollout's record needs for an updated process, in addition to the process's name. The boot id of
/// its machine takes 37 of them.
pub const RECORD_BYTES_PER_UPDATED_PROCESS: usize = 50;
/// The number of records of proven builds that are kept.
pub const BUILD_PROOFS_KEPT: usize = 256;
/// The percentages of all cells that run the new build after the second and the third wave of cells.
pub const WAVE_PERCENTS: [usize; 2] = [5, 25];

pub const WAVE_REQUESTS_MAX: u64 = 10_000_000;
/// How often the progress within a wave is written to the directory.
pub const PROGRESS_WRITE_INTERVAL: Duration = Duration::from_secs(2);

/// The probabilities that the rollout of a good build is wrongly stopped because of the build's errors, and because of
/// its latency.
pub const ERROR_FALSE_ALARM_PROBABILITY: f64 = 0.01;
pub const LATENCY_FALSE_ALARM_PROBABILITY: f64 = 0.001;
/// Once the statistical evidence (the e-value) that a build has more errors reaches this level, a wave requires
/// [`SUSPECTED_REGRESSION_REQUEST_FACTOR`] times as many requests before it finishes.
pub const SUSPECTED_REGRESSION_THRESHOLD: f64 = 10.0;
pub const SUSPECTED_REGRESSION_REQUEST_FACTOR: u64 = 4;
/// A request counts as slower than another if it takes this many times as long, and at least [`SLOWDOWN_DURATION_MIN`]
/// longer.
pub const SLOWDOWN_FACTOR_MIN: f64 = 1.25;
pub const SLOWDOWN_DURATION_MIN: Duration = Duration::from_millis(5);
/// The maximum weight of one sample in the latency comparison, counted in pairs of requests to the old and the new
/// build. It is capped because concurrent requests are not independent: one stall delays them all.
pub const LATENCY_SAMPLE_WEIGHT_MAX: f64 = 4.0;
/// A node is leaking memory if it uses this many times the memory of the largest node on the old build, and at least
/// [`MEMORY_LEAK_MARGIN_BYTES`] more.
pub const MEMORY_LEAK_FACTOR: u64 = 2;
pub const MEMORY_LEAK_MARGIN_BYTES: u64 = 256 << 20;

/// A restarted process may take this many times as long to become ready as the slowest recent restart, within the
/// bounds below. The maximum applies until the duration of a restart has been measured.
pub const RESTART_TIMEOUT_FACTOR: u32 = 3;
pub const RESTART_DURATIONS_KEPT: usize = 10;
pub const RESTART_TIMEOUT_MIN: Duration = Duration::from_secs(60);
pub const RESTART_TIMEOUT_MAX: Duration = Duration::from_secs(600);
/// A rollout waits this long for a router whose supervisor does not report. After that, the router's machine counts as
/// replaced.
pub const UNREACHABLE_ROUTER_TIMEOUT: Duration = Duration::from_secs(900);
// The restart must time out first. Otherwise a build that makes its machine unreachable would be taken for a replaced
// machine, and would not be rolled back.
const _: () = assert!(UNREACHABLE_ROUTER_TIMEOUT.as_secs() > RESTART_TIMEOUT_MAX.as_secs());
/// How long `bulkhead health` reports a build that was rolled back.
pub const ROLLBACK_REPORT_DURATION: Duration = Duration::from_secs(24 * 60 * 60);
/// After a locally provisioned control plane has switched to another build, how long the process that started the new
/// build monitors it.
pub const BUILD_SWITCH_MONITOR_DURATION: Duration = Duration::from_secs(10);

/// Limits of the synthetic load that a rollout sends to nodes. The load is sent in rounds of four requests. These are
/// the number of rounds that each node gets in one pass of the rollout controller, and the time after which the pass
/// starts no further round.
pub const SYNTHETIC_LOAD_ROUNDS_MAX: usize = 25;
pub const SYNTHETIC_LOAD_PASS_DURATION: Duration = Duration::from_secs(1);
/// A cell endpoint that does not respond within this time is considered unreachable from the control plane.
pub const ENDPOINT_RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The object sizes that the synthetic load alternates between. The first is stored inline in the index, and the second
/// in the chunk store.
pub const SYNTHETIC_LOAD_OBJECT_BYTES: [usize; 2] = [1 << 10, 32 << 10];
/// A cell that is closed because its build has not been proven for its blueprint still counts as free capacity for this
/// long. This leaves time to start a rollout before another cell is stamped automatically.
pub const UNPROVEN_BUILD_GRACE: Duration = Duration::from_secs(60);
/// How long `rollout finish` waits for a standalone server to switch to the new formats.
pub const FORMAT_SWITCH_TIMEOUT: Duration = Duration::from_secs(10);
