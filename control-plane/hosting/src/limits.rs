//! The bounds that the control plane, the agent and the command line must agree on.

use std::time::Duration;

/// The pauses of an agent between two passes, two checks for a changed report, and after a build could not be fetched.
pub const AGENT_INTERVAL: Duration = Duration::from_millis(500);
pub const REPORT_INTERVAL: Duration = Duration::from_millis(500);
pub const FETCH_PAUSE: Duration = Duration::from_secs(10);
/// Timeout of an agent's call.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(2);
pub const READINESS_BYTES_MAX: usize = 64 << 10;
/// How long the control plane delays its answer to a report while the orders are unchanged. An idle host reports this often.
pub const HEARTBEAT: Duration = Duration::from_secs(10);
/// The pause before a report is sent again to a node that failed.
pub const REPORT_RETRY: Duration = Duration::from_secs(1);
/// How long a program may take to check its configuration, and the pause before a wrong one is checked again.
pub const CONFIG_CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// The length of a build's name.
pub const BUILD_NAME_MAX: usize = 64;
/// The size of a program, and the time for fetching it.
pub const BUILD_BYTES_MAX: usize = 1 << 30;
pub const BUILD_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// Builds that a host keeps beside those it needs, to go back to.
pub const BUILDS_KEPT: usize = 3;

/// Pause before a dead node process is restarted. It doubles with each death in a row.
pub const RESTART_PAUSE: Duration = Duration::from_secs(1);
/// The longest pause before a restart.
pub const RESTART_PAUSE_MAX: Duration = Duration::from_secs(30);
/// A process that has ended so often in a row is reported with its last words.
pub const RESTARTS_TOLD: u32 = 3;
/// How long a stopped process may take to exit before it is killed.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(15);
/// Clocks that differ by more are a problem. S3 refuses signatures that are 15 minutes off.
pub const CLOCK_APART: Duration = Duration::from_secs(10);
/// Pause between two checks of an awaited condition on this machine.
pub const POLL_PAUSE: Duration = Duration::from_millis(100);
/// Days for which a deleted account can be undeleted in a new fleet.
pub const RESTORE_DAYS: u64 = 7;
