//! The commands that change queued messages, and their outcomes. A redrive moves the messages of a dead-letter queue to
//! other queues, like an SQS message move task.

use super::{Message, MessageDestination, MessageId, QueueId};
use crate::encryption::AccountKeyId;
use bulkhead_model::Timestamp;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueueCommand {
    /// Stores all messages or none. They are encrypted with `account_key_id`. `destination_created_at` is the creation
    /// time of the destination queue or topic, so that a newer one with the same name does not match.
    Send {
        destination: MessageDestination,
        destination_created_at: Timestamp,
        account_key_id: AccountKeyId,
        messages: Vec<NewMessage>,
    },
    /// Receives up to `messages_max` messages, and returns [`QueueResponse::Received`]. Submit it without a request id.
    /// Otherwise the received messages would be stored in the index as the request's recorded outcome.
    Receive {
        queue: QueueRef,
        messages_max: u32,
        visibility_seconds: Option<u32>,
    },
    /// Deletes messages. Any receipt of a message is accepted, even one from an earlier receive. Messages that are no
    /// longer in the queue are ignored.
    Delete {
        queue: QueueRef,
        receipts: Vec<Receipt>,
    },
    /// Makes each in-flight message visible after the given number of seconds. Returns
    /// [`QueueResponse::VisibilityChanged`].
    ChangeVisibility {
        queue: QueueRef,
        changes: Vec<(Receipt, u32)>,
    },
    /// Deletes a batch of expired messages, or of the messages of a queue that was deleted or emptied with PurgeQueue.
    CleanUpMessages {
        queue_id: QueueId,
    },
    StartRedrive {
        queue: QueueRef,
        destination: Option<String>,
        allowed_queues: Vec<String>,
        messages_per_second: Option<u32>,
    },
    /// Moves as many messages as the rate of the running redrive permits.
    ContinueRedrive {
        queue: QueueRef,
    },
    CancelRedrive {
        queue: QueueRef,
        started_at: Timestamp,
    },
    /// Stores a message that had not reached the standby before a failover, unless this cell already has it. An
    /// encrypted message uses `account_key_id`.
    SaveUnsentMessage {
        queue: QueueRef,
        account_key_id: Option<AccountKeyId>,
        message_number: u64,
        message: Box<Message>,
    },
}

/// The queue for which a request was authorised. A newer queue of the same name does not match.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueRef {
    pub name: String,
    pub created_at: Timestamp,
}

impl From<&super::Queue> for QueueRef {
    fn from(queue: &super::Queue) -> Self {
        Self { name: queue.name.clone(), created_at: queue.created_at }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewMessage {
    pub id: MessageId,
    /// `None` selects the queue's default delay.
    pub delay_seconds: Option<u32>,
    pub encrypted_body: Bytes,
}

/// The contents of a receipt handle, which identifies one delivery of a message. It remains valid if the account moves
/// to another cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    pub message_number: u64,
    pub message_id: MessageId,
    pub receive_count: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueueResponse {
    Received(Vec<(Receipt, Message)>),
    VisibilityChanged(Vec<Result<(), QueueRejection>>),
    /// The redrive that was started or cancelled.
    Redrive(super::Redrive),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum QueueRejection {
    #[error("the queue does not exist")]
    NoSuchQueue,
    #[error("the topic does not exist")]
    NoSuchTopic,
    #[error("the account's queues hold {used} of at most {max} bytes")]
    AccountQuotaExceeded { used: u64, max: u64 },
    #[error("the cell has no room for more messages")]
    CellFull,
    #[error("the message was deleted or received again")]
    StaleReceipt,
    #[error("the message is not in flight")]
    NotInFlight,
    #[error("a redrive of the queue is already running")]
    RedriveInProgress,
    #[error("the redrive is not running")]
    NoSuchRedrive,
    #[error("the account still has queued messages")]
    AccountHasMessages,
}
