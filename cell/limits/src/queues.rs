//! Bounds of message queues and topics.

use super::moves::PAGE_BYTES_MAX;
use bulkhead_raft_store::limits::RAFT_ENTRY_BYTES_MAX;
use std::time::Duration;

/// The body and attributes of a message, and of all messages in a batch.
pub const MESSAGE_BYTES_MAX: usize = 1 << 20;
const _: () = assert!(
    3 * PAGE_BYTES_MAX + 2 * MESSAGE_BYTES_MAX <= RAFT_ENTRY_BYTES_MAX,
    "a message must fit in a transfer page"
);
/// The same limit before data format 15. Internal queues still record it, so that replicas write the same bytes.
pub const MESSAGE_BYTES_MAX_V14: usize = 256 << 10;
/// A receive returns no further message once it has this many bytes. All builds in a cell must agree on the value.
pub const RECEIVED_BYTES_MAX: usize = 256 << 10;
/// The maximum length of a `MessageGroupId`, as in SQS.
pub const GROUP_ID_BYTES_MAX: usize = 128;
/// Messages in one request, as in SQS.
pub const BATCH_MESSAGES_MAX: usize = 10;
/// The maximum numbers of queues and topics of one account. The internal queues of webhooks and of event listeners
/// count too.
pub const QUEUES_PER_ACCOUNT_MAX: usize = 1_000;
pub const TOPICS_PER_ACCOUNT_MAX: usize = 100;
/// Subscriptions of one topic. One command copies a message to all of them.
pub const SUBSCRIPTIONS_MAX: usize = 32;

/// The bytes of the two index row keys of a message, and of RocksDB's overhead. They count against the quota together
/// with the message's record.
pub const MESSAGE_OVERHEAD_BYTES: u64 = 80;
/// An account's messages may use its byte quota divided by this number, and a cell's messages may use its capacity
/// divided by this number. This is in addition to the space for objects.
pub const MESSAGE_QUOTA_DIVISOR: u64 = 10;
/// The maximum size of all messages in a cell. Every node stores every message.
pub const CELL_MESSAGE_BYTES_MAX: u64 = 16 << 30;
/// An account's message quota is at most the cell's message quota divided by this number.
pub const ACCOUNT_SHARE_DIVISOR: u64 = 4;
/// Bucket events cannot be rejected, so they are stored until the account or the cell reaches this multiple of its
/// message quota.
pub const EVENT_QUOTA_FACTOR: u64 = 2;

/// A command stops once it has examined this many messages, or this many bytes of messages.
pub const EXAMINED_MESSAGES_MAX: usize = 256;
pub const EXAMINED_BYTES_MAX: usize = 1 << 20;
/// The maximum number of invisible (delayed or in-flight) messages that are counted for a queue's attributes.
pub const INVISIBLE_MESSAGES_COUNTED_MAX: u64 = 120_000;

/// The longest wait of a receive, as in SQS.
pub const RECEIVE_WAIT_MAX: Duration = Duration::from_secs(20);
/// The maximum number of requests that wait for messages on one node, in total and per account. Each occupies a
/// connection, and the limit leaves half of the node's connections for S3 requests.
pub const WAITERS_MAX: usize = 2_048;
pub const WAITERS_PER_ACCOUNT_MAX: usize = 256;
/// The interval at which a node checks a queue for which requests are waiting. With many such queues, the interval is
/// [`POLL_INTERVAL_PER_QUEUE`] times their number instead.
pub const POLL_INTERVAL: Duration = Duration::from_millis(10);
pub const POLL_INTERVAL_PER_QUEUE: Duration = Duration::from_micros(200);
