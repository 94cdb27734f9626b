//! Bounds of requests to SQS. Unless stated otherwise, they are those of AWS.

use super::queues::{BATCH_MESSAGES_MAX, MESSAGE_BYTES_MAX, RECEIVE_WAIT_MAX};
use std::ops::RangeInclusive;

/// Our own bounds on the values in one request to SQS or SNS, and on their nesting.
pub const PARAMETERS_MAX: usize = 2_000;
pub const PARAMETER_DEPTH_MAX: usize = 12;

/// The maximum length of a queue name, and of the id of an entry in a batch.
pub const NAME_BYTES_MAX: usize = 80;
pub const MESSAGE_ATTRIBUTES_MAX: usize = 10;
/// The maximum length of the name and of the data type of a message attribute.
pub const ATTRIBUTE_NAME_BYTES_MAX: usize = 256;
pub const NUMBER_DIGITS_MAX: usize = 38;
/// Our own bound on `AWSTraceHeader`, which does not count towards the size of a message.
pub const TRACE_HEADER_BYTES_MAX: usize = 1 << 10;

pub const DELAY_SECONDS_RANGE: RangeInclusive<u32> = 0..=900;
pub const VISIBILITY_SECONDS_RANGE: RangeInclusive<u32> = 0..=12 * 3600;
pub const RETENTION_SECONDS_RANGE: RangeInclusive<u32> = 60..=14 * 24 * 3600;
pub const WAIT_SECONDS_RANGE: RangeInclusive<u32> = 0..=RECEIVE_WAIT_MAX.as_secs() as u32;
pub const DATA_KEY_REUSE_SECONDS_RANGE: RangeInclusive<u32> = 60..=24 * 3600;
pub const MESSAGE_BYTES_RANGE: RangeInclusive<u32> = 1 << 10..=MESSAGE_BYTES_MAX as u32;
pub const RECEIVED_MESSAGES_RANGE: RangeInclusive<u32> = 1..=BATCH_MESSAGES_MAX as u32;
pub const LISTED_QUEUES_RANGE: RangeInclusive<u32> = 1..=1_000;

/// `maxReceiveCount` in a redrive policy.
pub const MAX_RECEIVE_COUNT_RANGE: RangeInclusive<u32> = 1..=1_000;
pub const MAX_RECEIVE_COUNT_DEFAULT: u32 = 10;
/// Source queues in a redrive allow policy.
pub const REDRIVE_SOURCES_MAX: usize = 10;
/// Our own bound on the text of a redrive policy or a redrive allow policy.
pub const REDRIVE_POLICY_BYTES_MAX: usize = 4 << 10;
pub const REDRIVE_MESSAGES_PER_SECOND_RANGE: RangeInclusive<u32> = 1..=500;
pub const LISTED_MOVE_TASKS_RANGE: RangeInclusive<u32> = 1..=10;
