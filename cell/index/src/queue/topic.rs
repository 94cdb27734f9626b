//! The records of SNS topics. A message that is published to a topic is copied to a queue for each subscription.

use super::MessageId;
use crate::version::Tags;
use bulkhead_model::Timestamp;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topic {
    pub name: String,
    pub created_at: Timestamp,
    pub subscriptions: Vec<Subscription>,
    /// Attributes that the state machine does not interpret, such as `Policy`, by their names in SNS.
    pub attributes: Tags,
    pub tags: Tags,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscription {
    pub id: MessageId,
    /// The subscribed queue. For a webhook, this is the internal queue that buffers its messages.
    pub queue: String,
    /// An unconfirmed subscription gets no messages.
    pub is_confirmed: bool,
    #[serde(rename = "is_raw")]
    pub is_raw_delivery: bool,
    /// The queue that receives the messages while `queue` does not exist.
    pub dead_letter_queue: Option<String>,
    /// Attributes that the state machine does not interpret.
    pub attributes: Tags,
}

impl Subscription {
    /// The attribute that holds a webhook's encrypted `Authorization` header. It is not shown to clients.
    pub const AUTHORIZATION_ATTRIBUTE: &str = "BulkheadAuthorization";
}

/// The origin of a message that came through a topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicOrigin {
    pub topic: String,
    pub subscription_id: MessageId,
    /// The SNS message id, which is the same in the copies for all subscriptions.
    pub sns_message_id: MessageId,
    pub is_raw_delivery: bool,
}
