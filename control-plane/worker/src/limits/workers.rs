//! Limits and timeouts of a worker and its connection to the leader.

use std::time::Duration;

/// The longest region or build that a worker may report.
pub const LABEL_BYTES_MAX: usize = 128;
/// A ticket's lifetime, less the renewal interval, is the control plane outage that every job survives.
pub const TICKET_LIFETIME: Duration = Duration::from_secs(30 * 60);
pub const TICKET_RENEWAL: Duration = Duration::from_secs(10 * 60);
/// How long the leader holds a poll if it has no orders.
pub const POLL_WAIT: Duration = Duration::from_secs(1);
/// The timeout of a worker's request to one control plane node, and the pause after all nodes have failed.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
pub const RECONNECT_PAUSE: Duration = Duration::from_millis(250);
/// After this long without a leader, a worker stops the jobs that must not run unattended.
pub const UNATTENDED_AFTER: Duration = Duration::from_secs(5);
/// After this long without a poll, the leader reassigns a worker's jobs.
pub const DOWN_AFTER: Duration = Duration::from_secs(7);
const _: () = assert!(UNATTENDED_AFTER.as_secs() + POLL_WAIT.as_secs() < DOWN_AFTER.as_secs());
/// How far a worker's clock may be ahead of the leader's if it stores dates. Includes the time to deliver an order.
pub const CLOCK_AHEAD_MAX: Duration = Duration::from_secs(60);
/// The size of one report, and the size and count at which a batch of reports is sent.
pub const REPORT_BYTES_MAX: usize = 8 << 20;
pub const REPORT_BATCH_BYTES: usize = 1 << 20;
pub const REPORTS_PER_BATCH: usize = 256;
