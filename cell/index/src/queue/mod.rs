//! Message queues and topics. All of these records need format 14.
//!
//! A message is one row of its account, and names the queue that holds it. Every change of a message, including a move to a dead-letter queue, changes
//! only that row. So a standby that is behind has each message either in its old state or in its new one.
//!
//! Queues and topics are created and changed like users, through [`IdentityChange`](crate::identity::IdentityChange).

pub mod blocked;
pub mod command;
pub mod read;
pub mod topic;
pub mod usage;

use crate::{digest::Sum, notification::Event, version::Tags};
use bulkhead_model::Timestamp;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use topic::Published;

/// Ties messages to a queue. It is random, and the same in every cell. A purge gives the queue a new id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct QueueId(pub u64);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Queue {
    /// The names of hidden queues contain a slash, which SQS does not allow.
    pub name: String,
    pub id: QueueId,
    pub created: Timestamp,
    pub modified: Timestamp,
    pub delay_seconds: u32,
    pub visibility_seconds: u32,
    pub retention_seconds: u32,
    pub wait_seconds: u32,
    pub message_bytes_max: u32,
    pub dead_letters: Option<DeadLetters>,
    /// The retention of older messages counts from this time. A restore sets it, so that restored messages do not expire at once.
    pub restored: Timestamp,
    /// Attributes that `apply` does not interpret, such as `Policy`, by their names in SQS.
    pub attributes: Tags,
    pub tags: Tags,
}

impl Queue {
    /// Starts the name of a webhook's hidden queue.
    pub const WEBHOOK_PREFIX: &str = "webhook/";
    /// The value of `restored` after a message has entered with a stale time. Nothing expires until a sweep sets the real time.
    pub const RETENTION_HELD: Timestamp = Timestamp(u64::MAX);

    /// A queue with the defaults of SQS.
    pub fn new(name: String, id: QueueId, now: Timestamp) -> Self {
        Self {
            name,
            id,
            created: now,
            modified: now,
            delay_seconds: 0,
            visibility_seconds: 30,
            retention_seconds: 4 * 24 * 3600,
            wait_seconds: 0,
            message_bytes_max: u32::try_from(bulkhead_cell_limits::queues::MESSAGE_BYTES_MAX).unwrap_or(u32::MAX),
            dead_letters: None,
            restored: Timestamp::default(),
            attributes: Tags::new(),
            tags: Tags::new(),
        }
    }

    /// Whether the queue belongs to a webhook or a listener. SQS does not show such queues.
    pub fn is_hidden(&self) -> bool {
        self.name.contains('/')
    }

    /// Whether the retention of a message that entered the queue at `entered` is over.
    pub fn has_expired(&self, entered: Timestamp, now: Timestamp) -> bool {
        self.restored != Self::RETENTION_HELD && after(entered.max(self.restored), self.retention_seconds) <= now
    }
}

pub(crate) fn after(time: Timestamp, seconds: u32) -> Timestamp {
    time.plus(Duration::from_secs(seconds.into()))
}

/// A redrive policy. While the dead-letter queue does not exist, messages stay where they are.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetters {
    pub queue: String,
    pub receives_max: u32,
}

/// A queue or a topic of the same account, by name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Destination {
    Queue(String),
    Topic(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    pub place: Place,
    pub id: MessageId,
    pub sent: Timestamp,
    /// When the message entered its current queue. Retention counts from here.
    pub entered: Timestamp,
    pub receives: u32,
    pub first_received: Option<Timestamp>,
    /// The queue from which a dead letter came.
    pub source: Option<String>,
    /// Present if the message came through a topic.
    pub published: Option<Published>,
    pub body: Body,
}

impl Message {
    /// Whether both are states of one message. The id of an event derives from its number, so two cells can give it to different events.
    pub fn is_same(&self, other: &Self) -> bool {
        self.id == other.id && (matches!(self.body, Body::Sealed(_)) || self.body == other.body)
    }
}

/// The front of a [`Message`], which determines its entry in the schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    pub queue: QueueId,
    pub visible: Timestamp,
    /// Distinguishes a message in flight from a delayed one.
    pub is_received: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageId(pub [u8; 16]);

impl std::fmt::Display for MessageId {
    /// Clients see a UUID.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        crate::encryption::NamedKeyId(self.0).fmt(f)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Body {
    /// Encrypted by the proposer with the account's key.
    Sealed(Bytes),
    /// Written by `apply`, which has no keys. Like the rest of the index, it is metadata.
    Event(Box<Event>),
}

/// The losses and the latest redrive of a queue. The row with an empty name counts messages whose destination did not exist.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Activity {
    /// Messages that could not be stored, and the time of the last one.
    pub dropped: u64,
    pub last_dropped: Option<Timestamp>,
    /// Messages that nobody deleted within the retention period, and the time of the last one.
    pub expired: u64,
    pub last_expired: Option<Timestamp>,
    /// The latest redrive out of the queue.
    pub redrive: Option<Redrive>,
}

/// A message move task of SQS.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Redrive {
    pub started: Timestamp,
    /// `None` returns each message to its source.
    pub destination: Option<String>,
    /// The queues that the caller may send to.
    pub allowed: Vec<String>,
    pub per_second: Option<u32>,
    pub total: u64,
    pub moved: u64,
    pub state: RedriveState,
}

impl Redrive {
    /// How many messages may have been moved by `now`.
    pub fn due(&self, now: Timestamp) -> u64 {
        let seconds = now.0.saturating_sub(self.started.0) / 1000 + 1;
        self.per_second.map_or(u64::MAX, |rate| seconds.saturating_mul(rate.into())).min(self.total)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RedriveState {
    Running,
    Completed,
    Cancelled,
    /// The next message has no source, or its destination does not exist or is not allowed. It stays in the queue.
    Failed {
        destination: Option<String>,
    },
}

/// The totals of one queue id. Each cell derives them from the queues and messages.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    /// `None` after the queue was deleted or purged, until its messages are swept.
    pub name: Option<String>,
    pub messages: u64,
    pub bytes: u64,
    /// No entry of the schedule is before this time and message number. Scans start here, to skip RocksDB's tombstones.
    pub head: (Timestamp, u64),
}

/// The totals of all messages of an account, derived in the same way.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageTotals {
    pub messages: u64,
    pub bytes: u64,
    /// Proves two copies equal: see [`crate::digest`].
    pub sum: Sum,
}

/// The part of the cell's state that concerns queues.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CellQueues {
    /// Some account has had a queue, a topic or a notification rule. Until then, `apply` does not look for any.
    pub is_used: bool,
    pub bytes: u64,
    /// The last message number or event sequencer.
    pub last_number: u64,
}

impl CellQueues {
    /// The next number. Its upper bits are the time, so an account's numbers keep increasing when it moves to another cell.
    pub fn next_number(&mut self, now: Timestamp) -> u64 {
        self.last_number = self.last_number.saturating_add(1).max(now.0.saturating_mul(1 << 16));
        self.last_number
    }
}
