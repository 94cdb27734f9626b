//! The records of SQS queues and SNS topics. All of them require data format 14.
//!
//! A message is one row of its account, and contains the id of its queue. Every change to a message, including a move
//! to a dead-letter queue, changes only that row. A standby that lags behind therefore has each message either in its
//! old state or in its new one.
//!
//! Each queue has a schedule: an index of its messages, ordered by the time at which they become visible.
//!
//! Queues and topics are created and changed like IAM users, through
//! [`AccountConfigChange`](crate::identity::AccountConfigChange).

pub mod blocked_sources;
pub mod command;
pub mod read;
pub mod topic;
pub mod usage;

use crate::{digest::HashSum, legacy::StoredMessageBody, notification::BucketEvent, version::Tags};
use bulkhead_model::Timestamp;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use topic::TopicOrigin;

/// Identifies the queue to which a message belongs. The id is random, and is the same in every cell. Purging a queue
/// gives it a new id, which detaches all existing messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct QueueId(pub u64);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Queue {
    /// The name of the queue. The internal queues of webhooks and of ListenBucketNotification requests have a slash in
    /// their names, which SQS does not allow.
    pub name: String,
    pub id: QueueId,
    pub created_at: Timestamp,
    pub modified_at: Timestamp,
    pub delay_seconds: u32,
    pub visibility_seconds: u32,
    pub retention_seconds: u32,
    pub receive_wait_seconds: u32,
    pub message_bytes_max: u32,
    pub redrive_policy: Option<RedrivePolicy>,
    /// The retention period of messages that entered the queue before this time is counted from this time. A restore
    /// sets it, so that restored messages do not expire immediately.
    pub retention_started_at: Timestamp,
    /// Attributes that the state machine does not interpret, such as `Policy`, by their names in SQS.
    pub attributes: Tags,
    pub tags: Tags,
}

impl Queue {
    /// The prefix of the name of a webhook's internal queue.
    pub const WEBHOOK_PREFIX: &str = "webhook/";
    /// A special value of `retention_started_at`, which is set if a message is added while the index's time is out of
    /// date, for example after an outage. No message expires until the next `CleanUpMessages` command replaces it with
    /// the actual time.
    pub const RETENTION_SUSPENDED: Timestamp = Timestamp(u64::MAX);

    /// A queue with the defaults of SQS, except that its message size is one that every data format allows.
    pub fn new(name: String, id: QueueId, now: Timestamp) -> Self {
        Self {
            name,
            id,
            created_at: now,
            modified_at: now,
            delay_seconds: 0,
            visibility_seconds: 30,
            retention_seconds: 4 * 24 * 3600,
            receive_wait_seconds: 0,
            message_bytes_max: u32::try_from(bulkhead_cell_limits::queues::MESSAGE_BYTES_MAX_V14).unwrap_or(u32::MAX),
            redrive_policy: None,
            retention_started_at: Timestamp::default(),
            attributes: Tags::new(),
            tags: Tags::new(),
        }
    }

    /// Whether this is the internal queue of a webhook or of a ListenBucketNotification request. SQS clients cannot see
    /// such queues.
    pub fn is_internal(&self) -> bool {
        self.name.contains('/')
    }

    /// Whether the retention period of a message that entered the queue at `enqueued_at` is over.
    pub fn has_expired(&self, enqueued_at: Timestamp, now: Timestamp) -> bool {
        self.retention_started_at != Self::RETENTION_SUSPENDED
            && add_seconds(enqueued_at.max(self.retention_started_at), self.retention_seconds) <= now
    }
}

pub(crate) fn add_seconds(time: Timestamp, seconds: u32) -> Timestamp {
    time.plus(Duration::from_secs(seconds.into()))
}

/// A redrive policy, which moves a message to a dead-letter queue after too many receives. If the dead-letter queue
/// does not exist, messages stay in their queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RedrivePolicy {
    pub dead_letter_queue: String,
    pub receives_max: u32,
}

/// A queue or a topic of the same account, by name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MessageDestination {
    Queue(String),
    Topic(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    pub placement: MessagePlacement,
    pub id: MessageId,
    pub sent_at: Timestamp,
    /// When the message entered its current queue. Retention counts from here.
    pub enqueued_at: Timestamp,
    pub receive_count: u32,
    pub first_received_at: Option<Timestamp>,
    /// For a message in a dead-letter queue, the name of the queue from which it was moved.
    pub source_queue: Option<String>,
    /// Present if the message came through a topic.
    pub topic_origin: Option<TopicOrigin>,
    pub body: MessageBody,
}

impl Message {
    /// Whether `self` and `other` are the same message, possibly in different states. For bucket events the bodies are
    /// compared too, because an event's id is derived from its message number, and two cells can assign the same number
    /// to different events.
    pub fn is_same_message(&self, other: &Self) -> bool {
        self.id == other.id && (matches!(self.body, MessageBody::Encrypted(_)) || self.body == other.body)
    }
}

/// The first fields of a [`Message`], which determine its entry in the schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessagePlacement {
    pub queue: QueueId,
    pub visible_at: Timestamp,
    /// Distinguishes a message in flight from a delayed one.
    pub is_received: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageId(pub [u8; 16]);

impl MessageId {
    /// Sets the version and variant bits of a random UUID, which some clients check.
    #[must_use]
    pub fn with_uuid_bits(mut self) -> Self {
        self.0[6] = (self.0[6] & 0x0f) | 0x40;
        self.0[8] = (self.0[8] & 0x3f) | 0x80;
        self
    }
}

impl std::fmt::Display for MessageId {
    /// Formats the id as a UUID.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        crate::encryption::NamedKeyId(self.0).fmt(f)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredMessageBody", into = "StoredMessageBody")]
pub enum MessageBody {
    /// A body that was encrypted with the account's key by the node that proposed the command.
    Encrypted(Bytes),
    /// A bucket event. It is stored unencrypted, like all other metadata in the index, because the state machine that
    /// generates it has no encryption keys.
    Event(Box<BucketEvent>),
}

/// A queue's counts of dropped and expired messages, and its latest [`Redrive`]. The row with an empty queue name
/// counts the messages whose destination did not exist.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueActivity {
    /// Messages that could not be stored, and the time of the last one.
    pub dropped_count: u64,
    pub last_dropped_at: Option<Timestamp>,
    /// The number of messages that were not deleted within the retention period, and when the last one expired.
    pub expired_count: u64,
    pub last_expired_at: Option<Timestamp>,
    /// The latest redrive out of the queue.
    pub redrive: Option<Redrive>,
}

/// Moves the messages of a dead-letter queue to other queues. SQS calls this a message move task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Redrive {
    pub started_at: Timestamp,
    /// `None` returns each message to its source queue.
    pub destination: Option<String>,
    /// The queues to which the principal that started the redrive may send messages.
    pub allowed_queues: Vec<String>,
    pub messages_per_second: Option<u32>,
    pub total_count: u64,
    pub moved_count: u64,
    pub state: RedriveState,
}

impl Redrive {
    /// Returns the total number of messages that the rate limit allows the redrive to have moved by `now`.
    pub fn moved_count_limit(&self, now: Timestamp) -> u64 {
        let seconds = now.0.saturating_sub(self.started_at.0) / 1000 + 1;
        self.messages_per_second.map_or(u64::MAX, |rate| seconds.saturating_mul(rate.into())).min(self.total_count)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RedriveState {
    Running,
    Completed,
    Cancelled,
    /// The next message has no source queue, or its destination does not exist or is not allowed. It stays in the
    /// queue.
    Failed {
        destination: Option<String>,
    },
}

/// The number and total size of the messages with one queue id. These totals are not copied in a move, because each
/// cell calculates them itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueBacklog {
    /// The queue's name. `None` after the queue was deleted or purged, while its messages are still being removed.
    pub queue_name: Option<String>,
    pub messages: u64,
    pub bytes: u64,
    /// A lower bound for the time and message number of the entries in the schedule. Scans start here, to skip
    /// RocksDB's tombstones.
    pub schedule_start: (Timestamp, u64),
}

/// The totals of all messages of an account. Each cell derives them from the messages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageTotals {
    pub messages: u64,
    pub bytes: u64,
    /// A checksum of all messages, which is used to verify that two copies of the account are equal: see
    /// [`crate::digest`].
    pub checksum: HashSum,
}

/// The part of the cell's state that concerns queues.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CellQueueState {
    /// Whether any account has ever had a queue, a topic or a notification rule. While this is false, the state machine
    /// skips the lookups for them.
    pub has_ever_been_used: bool,
    pub bytes: u64,
    /// The last number that was assigned to a message, or to the `sequencer` field of a bucket event.
    pub last_message_number: u64,
}

impl CellQueueState {
    /// Assigns the next number. Its upper bits are the time, so an account's numbers keep increasing when it moves to
    /// another cell.
    pub fn allocate_message_number(&mut self, now: Timestamp) -> u64 {
        self.last_message_number = self.last_message_number.saturating_add(1).max(now.0.saturating_mul(1 << 16));
        self.last_message_number
    }
}
