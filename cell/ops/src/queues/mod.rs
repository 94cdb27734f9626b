//! Sends, receives and encrypts messages for SQS, SNS and bucket notifications. The functions here check no
//! permissions, so callers must authorise the request first.

pub mod access;
pub(crate) mod blocked_sources;
pub mod content;
mod long_poll;
pub mod message_validation;
pub mod render;

pub use long_poll::{LongPollWaiters, ReceiveOptions, receive};

use super::{Caller, NodeContext, OpError, context::recorded_outcome, space_wait};
use bulkhead_cell_index::{
    command::{Command, CommandResponse, Rejection},
    index::RequestMetadata,
    queue::{
        MessageDestination, MessageId,
        command::{NewMessage, QueueCommand, QueueRejection},
    },
};
use bulkhead_model::Timestamp;
use content::MessageContent;

impl From<QueueRejection> for OpError {
    fn from(rejection: QueueRejection) -> Self {
        Rejection::Queue(rejection).into()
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
    let account_key = node.get_or_create_account_key(caller, caller.account).await?;
    let encrypt_message = |(index, (content, delay_seconds)): (usize, &(MessageContent, _))| NewMessage {
        id: MessageId(caller.nth_request_id(index).0.to_be_bytes()).with_uuid_bits(),
        delay_seconds: *delay_seconds,
        encrypted_body: content.encrypt(&node.env.rng, &account_key),
    };

    let messages: Vec<_> = messages.iter().enumerate().map(encrypt_message).collect();
    let bytes = messages.iter().map(|message| message.encrypted_body.len() as u64).sum();
    // A retry must get the outcome of its first attempt, even if there is no space.
    if let Err(error) = caller.await_input_before_commit(space_wait::wait_for_index_space(node, caller, bytes)).await
        && recorded_outcome(&node.index.local_view(), caller)?.is_none()
    {
        return Err(error);
    }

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
