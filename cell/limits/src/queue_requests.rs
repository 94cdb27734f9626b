//! Bounds of requests to SQS and SNS.

use std::time::Duration;

/// The maximum size of the policy of a queue or topic, as in SNS.
pub const POLICY_BYTES_MAX: usize = 30 << 10;
/// The maximum length of the label in AddPermission, as in SQS.
pub const LABEL_BYTES_MAX: usize = 80;
/// Memory of a node for request bodies whose signatures are not verified yet.
pub const UNVERIFIED_BYTES_MAX: u64 = 32 << 20;
/// How long a long-polling request counts as a possible cause if the node crashes. After this time it is only waiting
/// for messages.
pub const LONG_POLL_CRASH_TRACKING_DURATION: Duration = Duration::from_millis(100);
