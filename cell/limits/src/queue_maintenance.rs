//! Bounds of the job that expires and redrives messages and reports the problems of queues.

use std::time::Duration;

/// The job reads one page of accounts in this interval. A page includes no further account after this many rows.
pub const QUEUE_SCAN_INTERVAL: Duration = Duration::from_secs(1);
pub const QUEUE_SCAN_ROWS_PER_PAGE: usize = 2 * super::queues::QUEUES_PER_ACCOUNT_MAX;
/// Queues of one account that the job works on at once.
pub const DUE_QUEUES_PER_ACCOUNT_MAX: usize = 64;
/// The pause between two commands.
pub const COMMAND_PAUSE: Duration = Duration::from_millis(5);
/// Expired messages are deleted this much later, so that one command deletes many. They are not delivered meanwhile.
pub const MESSAGE_CLEANUP_DELAY: Duration = Duration::from_secs(1);
/// How long a loss of messages is reported.
pub const LOSS_REPORT_DURATION: Duration = Duration::from_secs(3600);
/// The maximum number of queue problems that a cell lists, in total and per account. Further problems are only counted.
pub const PROBLEMS_MAX: usize = 20;
pub const PROBLEMS_PER_ACCOUNT_MAX: usize = 4;
