//! Limits and timeouts of a transfer worker and its connection to the control plane's leader.

use std::time::Duration;

/// The maximum length of the region name or build name that a worker reports.
pub const REGION_OR_BUILD_BYTES_MAX: usize = 128;
/// The lifetime and the renewal interval of tickets, a worker's temporary permissions to call cells. A job survives a
/// control plane outage that is no longer than their difference.
pub const TICKET_LIFETIME: Duration = Duration::from_secs(30 * 60);
pub const TICKET_RENEWAL_INTERVAL: Duration = Duration::from_secs(10 * 60);
/// How long the leader waits before it responds to a poll if it has no orders (to start, renew or stop jobs) for the
/// worker.
pub const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout of a worker's request to one control plane node, and the pause after all nodes have failed.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
pub const RECONNECT_PAUSE: Duration = Duration::from_millis(250);
/// After this long without a response from the leader, a worker stops the jobs that must not run without the control
/// plane.
pub const LEADER_CONTACT_TIMEOUT: Duration = Duration::from_secs(5);
/// After this long without a poll, the leader reassigns a worker's jobs.
pub const WORKER_DOWN_TIMEOUT: Duration = Duration::from_secs(7);
const _: () = assert!(LEADER_CONTACT_TIMEOUT.as_secs() + LONG_POLL_TIMEOUT.as_secs() < WORKER_DOWN_TIMEOUT.as_secs());
/// How far a worker's clock may be ahead of the leader's for jobs that store timestamps. Includes the time to deliver
/// the job to the worker.
pub const CLOCK_AHEAD_MAX: Duration = Duration::from_secs(60);
/// The maximum size of one job's progress report, and the maximum size and number of the reports in one batch.
pub const REPORT_BYTES_MAX: usize = 8 << 20;
pub const REPORT_BATCH_BYTES: usize = 1 << 20;
pub const REPORTS_PER_BATCH: usize = 256;
