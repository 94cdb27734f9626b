//! Bounds of SNS requests and of webhook delivery.

use std::time::Duration;

pub const TOPIC_NAME_BYTES_MAX: usize = 256;
/// The maximum length of a message's subject and of a topic's display name.
pub const SUBJECT_CHARACTERS_MAX: usize = 100;
/// The maximum size of a subscription's endpoint, delivery policy or redrive policy. They are part of the topic's
/// record, which every publish reads.
pub const ATTRIBUTE_BYTES_MAX: usize = 2_048;
/// The default of a topic's `MaximumMessageSize`, as in SNS.
pub const TOPIC_MESSAGE_BYTES_DEFAULT: usize = 256 << 10;
/// Subscriptions in one page of a listing, as in SNS.
pub const LISTED_SUBSCRIPTIONS_MAX: usize = 100;

/// The bounds of a delivery policy, as in SNS.
pub const RETRIES_MAX: u32 = 100;
pub const RETRY_DELAY_SECONDS_MAX: u32 = 3_600;
pub const WEBHOOK_RETENTION_SECONDS: u32 = 14 * 24 * 3_600;

/// The time within which an endpoint must send the header of its response, and the maximum size of that header.
pub const WEBHOOK_TIMEOUT: Duration = Duration::from_secs(15);
pub const WEBHOOK_RESPONSE_HEAD_BYTES_MAX: usize = 32 << 10;
/// A message is sent again after this time if its node failed to record the result.
pub const WEBHOOK_VISIBILITY_SECONDS: u32 = 25;
const _: () = assert!(WEBHOOK_TIMEOUT.as_secs() < WEBHOOK_VISIBILITY_SECONDS as u64);

/// Concurrent requests to one subscription.
pub const WEBHOOK_BATCH_MAX: u32 = 8;
/// The maximum number of subscriptions that a node delivers to at once, in total and per account. Each has one worker.
/// Half of the workers are reserved for accounts that have none.
pub const WORKERS_MAX: usize = 128;
pub const WORKERS_PER_ACCOUNT_MAX: usize = 16;
/// A worker starts no batch after this time, so that waiting subscriptions are served too.
pub const WORKER_TIME_SLICE: Duration = Duration::from_secs(5);

/// The leader checks this many queues for due webhook messages at this interval.
pub const SCANNED_QUEUES_MAX: usize = 4_096;
pub const SCAN_INTERVAL: Duration = Duration::from_millis(250);
