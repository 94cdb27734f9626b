//! Bounds of rollouts of builds.

use std::time::Duration;

/// The share of the largest record that a new rollout may need. The rest is for processes that join before it ends.
pub const RECORD_PERCENT_MAX: usize = 75;
/// Bytes that the record needs for an upgraded process, in addition to its name. The boot id takes 37 of them.
pub const REACHED_BYTES: usize = 50;
/// Proofs of builds that are kept.
pub const PROOFS_KEPT: usize = 256;
/// The shares of all cells, in percent, that have the build after the second and the third wave of cells.
pub const WAVE_PERCENTS: [usize; 2] = [5, 25];

pub const WAVE_REQUESTS_MAX: u64 = 10_000_000;
/// How often the directory is told the progress within a wave.
pub const PROGRESS_EVERY: Duration = Duration::from_secs(2);

/// The chances that a harmless build is stopped for its errors, and for its latency.
pub const FALSE_ALARMS_BY_ERRORS: f64 = 0.01;
pub const FALSE_ALARMS_BY_LATENCY: f64 = 0.001;
/// With this much evidence against a build, a wave needs so many times its requests.
pub const SUSPICIOUS_EVIDENCE: f64 = 10.0;
pub const SUSPICIOUS_REQUESTS_TIMES: u64 = 4;
/// A request is slower than another if it takes so many times as long, and so much more.
pub const SLOWER_TIMES: f64 = 1.25;
pub const SLOWER_BY: Duration = Duration::from_millis(5);
/// Pairs of requests that one look counts as. Requests of one moment are not independent: one stall delays them all.
pub const PAIRS_PER_LOOK_MAX: f64 = 4.0;
/// A node leaks if it has so many times the memory of the largest old node, and so much more.
pub const LEAK_TIMES: u64 = 2;
pub const LEAK_BYTES: u64 = 256 << 20;

/// A process may take so many times as long to be ready as the slowest of the last restarts, within these bounds. Before the first, the maximum holds.
pub const RESTART_TIMES: u32 = 3;
pub const RESTARTS_KEPT: usize = 10;
pub const RESTART_PATIENCE_MIN: Duration = Duration::from_secs(60);
pub const RESTART_PATIENCE_MAX: Duration = Duration::from_secs(600);
/// A rollout waits this long for a router whose supervisor is silent. Then its machine counts as replaced.
pub const SILENT_ROUTER_AWAITED: Duration = Duration::from_secs(900);
// So a build that silences its machine is taken back first.
const _: () = assert!(SILENT_ROUTER_AWAITED.as_secs() > RESTART_PATIENCE_MAX.as_secs());
/// `bulkhead health` names a build that was taken back for this long.
pub const ROLLBACK_SHOWN: Duration = Duration::from_secs(24 * 60 * 60);
/// For this long the new process of a local control plane is watched by the one that has started it.
pub const SWITCH_WATCHED: Duration = Duration::from_secs(10);

/// The load with known answers: rounds of four requests at each node in one pass, and the time after which no further round begins.
pub const LOAD_ROUNDS_MAX: usize = 25;
pub const LOAD_TIME: Duration = Duration::from_secs(1);
/// A cell endpoint that does not respond within this time is considered unreachable from the control plane.
pub const ENDPOINT_REACH_TIMEOUT: Duration = Duration::from_secs(2);
/// The sizes of its objects, in turn: one lies in the index, one in the chunk store.
pub const LOAD_OBJECT_BYTES: [usize; 2] = [1 << 10, 32 << 10];
/// A cell that is closed for its build counts as headroom for this long, so that a rollout can begin before another cell is stamped.
pub const UNPROVEN_GRACE: Duration = Duration::from_secs(60);
