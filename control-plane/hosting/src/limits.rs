//! Timeouts and limits that the control plane, the host agent and the CLI share.

use std::time::Duration;

/// Three intervals of the host agent: between its attempts to bring the host to its desired state, between its checks
/// for a changed status report, and before it retries a failed download of a build.
pub const RECONCILE_INTERVAL: Duration = Duration::from_millis(500);
pub const REPORT_POLL_INTERVAL: Duration = Duration::from_millis(500);
pub const DOWNLOAD_RETRY_PAUSE: Duration = Duration::from_secs(10);
/// Timeout of an HTTP request that the host agent sends.
pub const AGENT_REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
pub const READINESS_RESPONSE_BYTES_MAX: usize = 64 << 10;
/// A host sends its status reports as long polls. The control plane delays its response for this long while the host's
/// desired state is unchanged, so an idle host reports this often.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
/// The delay before a host resends its status report to a control plane node after a failed attempt.
pub const REPORT_RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How long a program may take to check its configuration, and the pause before an invalid configuration is checked
/// again.
pub const CONFIG_CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum length of a build's name.
pub const BUILD_NAME_LEN_MAX: usize = 64;
/// The maximum size of a build's executable, and the timeout for fetching it.
pub const BUILD_BYTES_MAX: usize = 1 << 30;
pub const BUILD_DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// The number of unused builds that a host keeps for rollbacks.
pub const UNUSED_BUILDS_KEPT: usize = 3;

/// The pause before a crashed node process is restarted. It doubles with each consecutive crash.
pub const RESTART_PAUSE: Duration = Duration::from_secs(1);
/// The longest pause before a restart.
pub const RESTART_PAUSE_MAX: Duration = Duration::from_secs(30);
/// A process that has exited this many times in a row is reported as crash-looping, together with the last lines of its
/// log.
pub const CRASH_LOOP_THRESHOLD: u32 = 3;
/// How long a process may take to exit after SIGTERM before it is killed.
pub const PROCESS_STOP_TIMEOUT: Duration = Duration::from_secs(15);
/// Clocks that differ by more than this are reported as a problem. S3 rejects a signed request whose time is wrong by
/// 15 minutes.
pub const CLOCK_SKEW_MAX: Duration = Duration::from_secs(10);
/// The interval at which a condition is polled, such as the exit of a process.
pub const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Days for which a deleted account can be undeleted in a new fleet.
pub const DEFAULT_UNDELETE_DAYS: u64 = 7;
