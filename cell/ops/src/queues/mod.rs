//! Sends, awaits and encrypts messages for SQS, SNS and bucket notifications. Callers authorise first.

pub mod access;
pub mod attributes;
pub(crate) mod blocked;
pub mod content;
pub mod render;
mod wait;

pub use wait::{Receive, Waiters, receive};

use super::{Caller, NodeContext, OpError, context::replayed, upgrade};
use bulkhead_cell_index::{
    command::{Command, Done, Refusal},
    format::V14,
    index::Origin,
    queue::{
        Destination, MessageId,
        command::{NewMessage, QueueCommand, QueueRefusal},
    },
};
use bulkhead_model::Timestamp;
use content::Content;

impl From<QueueRefusal> for OpError {
    fn from(refusal: QueueRefusal) -> Self {
        Refusal::Queue(refusal).into()
    }
}

/// # Errors
/// [`OpError::NotUpgraded`] until all nodes of the cell have queues.
pub async fn require_upgrade(cell: &NodeContext, caller: &Caller, feature: &'static str) -> Result<(), OpError> {
    upgrade::require(cell, caller, V14, feature).await
}

/// Sends messages, each with its delay, to a queue or topic of `caller.account` that was created at the given time. Returns their ids. A retry of the
/// request gets the same ids and sends nothing.
///
/// # Errors
/// [`QueueRefusal`], [`OpError::DiskFull`], and those of any command.
pub async fn send(
    cell: &NodeContext,
    caller: &Caller,
    (to, created): (Destination, Timestamp),
    messages: &[(Content, Option<u32>)],
) -> Result<Vec<MessageId>, OpError> {
    if cell.chunks.is_room_scarce() && replayed(&cell.index.local(), caller)?.is_none() {
        return Err(OpError::DiskFull);
    }
    let key = cell.account_key(caller, caller.account).await?;
    let seal = |(at, (content, delay_seconds)): (usize, &(Content, _))| NewMessage {
        id: MessageId(caller.nth_request(at).0.to_be_bytes()),
        delay_seconds: *delay_seconds,
        sealed: content.seal(&cell.env.rng, &key),
    };
    let messages: Vec<_> = messages.iter().enumerate().map(seal).collect();
    let ids = messages.iter().map(|message| message.id).collect();
    let command = Command::Queue(caller.account, QueueCommand::Send { to, created, key: key.id, messages });
    cell.execute(caller, caller.request, command, caller.deadline).await?;
    Ok(ids)
}

/// Executes a command that is safe to repeat, without recording its outcome.
///
/// # Errors
/// [`QueueRefusal`], and those of any command.
pub async fn execute(cell: &NodeContext, caller: &Caller, command: QueueCommand) -> Result<Done, OpError> {
    let origin = Origin { request: None, routed: caller.routed };
    Ok(cell.index.execute(origin, Command::Queue(caller.account, command), cell.commit_deadline()).await??)
}
