//! Limits and timeouts of transfer workers.

use bulkhead_worker::limits::workers::{REPORT_BATCH_BYTES, REPORT_BYTES_MAX};
use std::time::Duration;

pub const WORKERS_MAX: usize = 1_024;

/// The pause before a job's tickets (its temporary permissions to call cells) are requested again after a failure, or
/// from a cell that did not support them.
pub const TICKET_RETRY_PAUSE: Duration = Duration::from_secs(30);

pub const ORDERS_PER_POLL: usize = 256;
/// A worker is disconnected once it has this many unacknowledged orders to start, renew or stop jobs.
pub const ORDERS_QUEUED_MAX: usize = 1 << 18;
/// The maximum size of a worker's request to the control plane. It allows for JSON escaping, which can double the size
/// of a batch of job reports.
pub const WORKER_REQUEST_BYTES_MAX: usize = 3 * (REPORT_BYTES_MAX + REPORT_BATCH_BYTES);
