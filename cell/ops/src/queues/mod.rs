//! Sends, receives and encrypts messages for SQS, SNS and bucket notifications. The functions here check no
//! permissions, so callers must authorise the request first.

pub mod access;
pub(crate) mod blocked_sources;
pub mod content;
mod long_poll;
pub mod message_validation;
pub mod render;

pub use long_poll::{LongPollWaiters, ReceiveOptions, receive};

use super::{Caller, NodeContext, OpError, context::recorded_outcome, upgrade};
use bulkhead_cell_index::{
    command::{Command, CommandResponse, Rejection},
    format::{V14, V15},
    index::RequestMetadata,
    queue::{
        MessageDestination, MessageId,
        command::{NewMessage, QueueCommand, QueueRejection},
    },
};
use bulkhead_cell_limits::queues::MESSAGE_BYTES_MAX_V14;
use bulkhead_model::Timestamp;
use content::{GROUP_ID_ATTRIBUTE, MessageContent};

impl From<QueueRejection> for OpError {
    fn from(rejection: QueueRejection) -> Self {
        Rejection::Queue(rejection).into()
    }
}

/// # Errors
/// Fails with [`OpError::UpgradeRequired`] until all nodes of the cell support queues.
pub async fn require_queue_support(node: &NodeContext, caller: &Caller, feature: &'static str) -> Result<(), OpError> {
    upgrade::require_data_format(node, caller, V14, feature).await
}

/// Returns the feature of these messages, if any, that nodes with data format 14 do not support.
fn feature_of_format_15(messages: &[(MessageContent, Option<u32>)]) -> Option<&'static str> {
    let contents = || messages.iter().map(|(content, _)| content);
    if contents().map(MessageContent::size).sum::<usize>() > MESSAGE_BYTES_MAX_V14 {
        Some("A message or batch of more than 256 KiB")
    } else if contents().any(|content| content.system_attributes.contains_key(GROUP_ID_ATTRIBUTE)) {
        Some(GROUP_ID_ATTRIBUTE)
    } else {
        contents().any(|content| content.protocol_texts().next().is_some()).then_some("A message for each protocol")
    }
}

/// Sends messages, each with an optional delay in seconds, to a queue or topic of `caller.account`. `created_at` is the
/// creation time of that queue or topic, which distinguishes it from a later one of the same name. Returns the ids of
/// the messages. A retry of the request gets the same ids and sends nothing.
///
/// # Errors
/// Fails with a [`QueueRejection`] or [`OpError::DiskFull`], or if the command cannot be committed.
pub async fn send(
    node: &NodeContext,
    caller: &Caller,
    (destination, created_at): (MessageDestination, Timestamp),
    messages: &[(MessageContent, Option<u32>)],
) -> Result<Vec<MessageId>, OpError> {
    if node.chunks.is_space_scarce() && recorded_outcome(&node.index.local_view(), caller)?.is_none() {
        return Err(OpError::DiskFull);
    }

    if let Some(feature) = feature_of_format_15(messages) {
        upgrade::require_data_format(node, caller, V15, feature).await?;
    }

    // Every build in the cell must derive the same ids, because another node can answer the retry.
    let uses_uuids = node.index.replica().format_version() >= V15;
    let message_id = |index| {
        let id = MessageId(caller.nth_request_id(index).0.to_be_bytes());
        if uses_uuids { id.with_uuid_bits() } else { id }
    };

    let account_key = node.get_or_create_account_key(caller, caller.account).await?;
    let encrypt_message = |(index, (content, delay_seconds)): (usize, &(MessageContent, _))| NewMessage {
        id: message_id(index),
        delay_seconds: *delay_seconds,
        encrypted_body: content.encrypt(&node.env.rng, &account_key),
    };

    let messages: Vec<_> = messages.iter().enumerate().map(encrypt_message).collect();
    let ids = messages.iter().map(|message| message.id).collect();
    let command = Command::Queue(
        caller.account,
        QueueCommand::Send {
            destination,
            destination_created_at: created_at,
            account_key_id: account_key.id,
            messages,
        },
    );

    node.execute(caller, caller.request_id, command, caller.deadline).await?;
    Ok(ids)
}

/// Executes a command that is safe to retry, without recording its outcome.
///
/// # Errors
/// Fails with a [`QueueRejection`], or if the command cannot be committed.
pub async fn execute_idempotent(
    node: &NodeContext,
    caller: &Caller,
    command: QueueCommand,
) -> Result<CommandResponse, OpError> {
    let request_metadata =
        RequestMetadata { request_id: None, routed_account_and_epoch: caller.routed_account_and_epoch };
    Ok(node.index.execute(request_metadata, Command::Queue(caller.account, command), node.commit_deadline()).await??)
}
